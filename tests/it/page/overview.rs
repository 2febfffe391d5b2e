//! The overview, and the API behind it.

use quorate_tests::{Cluster, Node, PATIENCE, eventually_some};
use serde_json::Value;

use super::Console;
use crate::{archive_status, layout, moves};

fn row(id: &str) -> String {
    format!("#nodes [data-id={id}]")
}

#[test]
#[ignore = "slow"]
fn the_overview_follows_a_node_that_dies_one_that_joins_and_the_death_of_its_own() {
    let mut cluster = Cluster::of(3).field("max_memory_bytes", 1 << 30).start();
    let origin = format!("http://{}", cluster.node("n1").addr());
    let Some(mut console) = Console::start(origin) else { return };
    moves::wait_until_all_are_connected(&cluster);
    cluster.start_to_join_at("n4", "n1");
    console.open("/");
    console.wait_for("#sentence", "All 3 nodes are up");
    for id in ["n1", "n2", "n3"] {
        console.wait_until(&row(id), "has one key and no empty cell", |text| {
            text.contains(" up 1 ")
                && !text.contains('–')
                && text.contains(env!("CARGO_PKG_VERSION"))
        });
        console.wait_for(&row(id), "MiB of 1.0 GiB keys at 0% of their limit");
    }
    assert_eq!(console.get("#archive", "id"), Value::Null);
    assert_eq!(archive_status::report(cluster.node("n1"), archive_status::LONG_AGO_S), 200);
    console.wait_for("#archive", "The archive is complete up to 2020-09-1");
    console.wait_for(".summary", "The archive has stalled");
    console.tab_to(".plot");
    console.wait_for(".tooltip", "n3 ");
    console.fill("#locate", "<b>cat</b>");
    console.wait_for("#placement", "<b>cat</b> belongs to n");

    cluster.kill("n2");
    console.wait_for("#sentence", "n2 has been down for");
    console.wait_for(&row("n2"), "down for");
    console.wait_for(".tiles", "2 / 3");

    // The change cannot finish while n2 is down.
    console.wait_for("main", "Ready to join: n4");
    layout::wait_until_ready_to_join(cluster.node("n1"), "n4");
    cluster.node("n1").request("POST", "/admin/layout?add=n4", "").expect_status(200);
    console.wait_for(&row("n4"), "joining");
    console.wait_for("#change", "n4: ");

    console.open("/#/key/probe");
    console.wait_for("#replicas [data-id=n2]", "unreachable");
    console.wait_for("#replicas [data-id=n3]", "current");
    cluster.kill("n1");
    console.wait_for("#offline", "n1, which serves this page, is not responding");
    let link = format!("http://{}/ui#/key/probe", cluster.node("n3").addr());
    assert_eq!(console.get("#offline a", "href"), link);
    console.click("#nav-overview");
    console.wait_for(&row("n1"), "not responding");
    console.wait_for(&row("n3"), "unknown");
    console.assert_clean();
}

pub(super) fn figures_of(at: &Node, id: &str) -> Value {
    eventually_some(&format!("{id} has reported its free disk space"), PATIENCE, || {
        let page = at.json("/admin/overview");
        let node = page["nodes"].as_array().unwrap().iter().find(|node| node["id"] == id);
        node.filter(|node| node["disk_free_bytes"].is_u64()).cloned().ok_or(page)
    })
}
