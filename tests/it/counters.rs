//! Adds and expires through the command line, the Rust client and the load generator.

use std::time::Duration;

use quorate_client::{BatchItem, Client, ClientOptions, Expires, PutOptions};
use quorate_tests::{Cluster, Finished, PATIENCE, run_in};
use serde_json::Value;

/// Runs a command, whose arguments are separated by spaces.
fn quorate(cluster: &Cluster, line: &str) -> Finished {
    let args: Vec<_> = line.split(' ').chain(["--timeout", "30s"]).collect();
    run_in(cluster.folder(), &args, &[])
}

#[test]
fn the_commands_add_and_expire() {
    let cluster = Cluster::of(1).start();
    let succeeds = |line: &str| {
        let finished = quorate(&cluster, line);
        assert_eq!(finished.code, Some(0), "{line}: {finished:?}");
        finished
    };
    let read = |header| cluster.node("n1").get("n").header(header).to_owned();
    assert_eq!(succeeds("add n --ttl 1h").stdout, "1\n");
    let first = read("quorate-version");
    let expires = read("quorate-expires");
    let added = succeeds("add n -8 -v --ttl 2h");
    assert_eq!((added.stdout.as_str(), read("quorate-expires")), ("-7\n", expires.clone()));
    assert!(added.stderr.contains(&read("quorate-version")), "{added:?}");

    succeeds(&format!("expire n 2h --if-match {}", read("etag")));
    assert!(read("quorate-expires") > expires);
    succeeds(&format!("expire n @{expires}"));
    assert_eq!(read("quorate-expires"), expires);
    succeeds("expire n none");
    assert_eq!(read("quorate-expires"), "");

    succeeds("put text meow");
    for (line, code, reason) in [
        (&*format!("expire n 1h --if-match {first}"), 1, "the current value has the version"),
        ("expire absent 1h", 1, "the key has no value"),
        ("expire n @1700000000", 1, "milliseconds since the Unix epoch"),
        ("expire n soon", 2, "expected a duration such as 60s"),
        ("add text", 1, "not a decimal 64-bit integer"),
        ("add n -9223372036854775808", 1, "overflow"),
        ("add n 1.5", 2, "invalid digit"),
    ] {
        let done = quorate(&cluster, line);
        assert!(done.code == Some(code) && done.stderr.contains(reason), "{line}: {done:?}");
    }
    assert_eq!(cluster.node("n1").get("n").text(), "-7");
}

#[tokio::test]
async fn batches_add_and_expire() {
    let cluster = Cluster::of(1).start();
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    let client = Client::new([cluster.node("n1").addr()], options).unwrap();
    let hour = Expires::After(Duration::from_hours(1));
    let put = &PutOptions::default();
    let counter = client.add(b"a", 1, hour, put).await.unwrap();
    assert!(counter.expires_ms.is_some());
    client.put(b"text", "meow", put).await.unwrap();
    let items = [
        BatchItem::add(b"b", -3, hour),
        BatchItem::expire(b"a", Expires::Never).if_match(&counter.version),
        BatchItem::expire(b"absent", hour),
        BatchItem::add(b"text", 1, Expires::Never),
    ];
    let results = client.batch(items, put).await.unwrap();
    let seen = results.iter().map(|it| (it.status, it.counter(), it.expires_ms.is_some()));
    assert_eq!(
        seen.collect::<Vec<_>>(),
        [(200, Some(-3), true), (204, None, false), (404, None, false), (409, None, false)]
    );
}

#[test]
fn bench_adds_to_one_counter_and_checks_the_sum() {
    let cluster = Cluster::of(3).start();
    let bench = "bench --mix add --connections 12 --secs 300ms --warm-up 100ms";
    assert_eq!(quorate(&cluster, "add bench-counter-0 1000").code, Some(0));
    let finished = quorate(&cluster, &format!("{bench} --json"));
    assert_eq!(finished.code, Some(0), "{finished:?}");
    let report: Value = serde_json::from_str(&finished.stdout).unwrap();
    let setup = &report["setup"];
    let sum = &report["sum"];
    assert!(setup["mix"] == "add" && setup["keys"] == 1 && sum["is_correct"] == true, "{report}");
    assert_eq!(report["operations"]["add"], report["total"]);
    let expected = 1000 + sum["increase"].as_i64().unwrap();
    assert_eq!(quorate(&cluster, "add bench-counter-0 0").stdout, format!("{expected}\n"));

    assert_eq!(quorate(&cluster, "put bench-counter-39 meow --consistency atomic").code, Some(0));
    let finished = quorate(&cluster, &format!("{bench} --keys 40"));
    assert_eq!(finished.code, Some(1));
    assert!(finished.stderr.contains("bench-counter-39 is not an integer"), "{finished:?}");
}
