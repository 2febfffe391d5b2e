//! Less common ways to start `quorate serve`.

use std::fs;

use quorate_tests::{Cluster, PATIENCE, eventually, free_ports, make_fifo, run_in};

#[test]
fn the_nodes_of_a_process_share_a_piped_configuration() {
    let mut cluster = Cluster::of(3).nodes_per_process(3).lay_out();
    let file = cluster.folder().join("nodes.json");
    let text = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    make_fifo(&file);
    let writer = std::thread::spawn(move || fs::write(file, text).unwrap());
    cluster.start_all();
    writer.join().unwrap();
    cluster.node("n3").put("cat", "meow").expect_status(204);
}

#[test]
fn a_node_joins_through_a_configured_member_if_the_named_one_is_down() {
    let mut cluster = crate::expiry::cluster(3);
    cluster.kill("n1");
    let config = serde_json::from_slice(&fs::read(cluster.folder().join("nodes.json")).unwrap());
    let addr = ([127, 0, 0, 1], free_ports(1)[0]).into();
    cluster.lay_out_node("n4", addr, &config.unwrap());
    let options = [format!("--join={}", cluster.node("n1").addr()), format!("--join-as={addr}")];
    cluster.give_options("n4", &options);
    cluster.spawn("n4");
    eventually("n4 is ready to join", PATIENCE, || {
        run_in(cluster.folder(), &["layout"], &[]).stdout.contains("ready to join: n4")
    });
}
