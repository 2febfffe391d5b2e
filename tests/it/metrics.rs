//! The metrics of a node, beside their reference.

use std::collections::BTreeSet;

use quorate_tests::{Cluster, root};

fn names(text: &str, is_name: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| is_name(word)).map(str::to_owned).collect()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "some process metrics need /proc")]
fn the_reference_has_every_metric_and_no_other() {
    let cluster = Cluster::of(2).start();
    let scraped = cluster.node("n1").request("GET", "/metrics", "").expect_status(200).text();
    let samples = scraped.lines().filter(|line| !line.starts_with('#'));
    let scraped: BTreeSet<_> = samples
        .map(|line| line.split(['{', ' ']).next().unwrap())
        .map(|name| {
            ["_bucket", "_count", "_sum"]
                .iter()
                .find_map(|end| name.strip_suffix(end))
                .unwrap_or(name)
        })
        .map(str::to_owned)
        .collect();
    let reference = std::fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let listed =
        names(&reference, |word| word.starts_with("quorate_") || word.starts_with("process_"));
    let listed: BTreeSet<_> = listed
        .into_iter()
        .filter(|name| !name.ends_with("_bucket") && !name.ends_with("_count"))
        // Only a node with a Redis listener has these. The tests of the listener check them.
        .filter(|name| !name.starts_with("quorate_redis_"))
        // A healthy cluster has none.
        .filter(|name| name != "quorate_warning")
        .collect();
    assert_eq!(scraped, listed);
}
