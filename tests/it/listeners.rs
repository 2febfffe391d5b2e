//! Separate addresses for peers and operators.

use quorate_tests::{Cluster, free_ports, request, run_in};

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the loopback address 127.0.0.2")]
fn peers_and_operators_can_have_separate_addresses() {
    let ports = free_ports(3);
    let addrs = (1..=3).map(|host| ([127, 0, 0, host], ports[0]).into()).collect();
    let cluster = Cluster::of(3)
        .addrs(addrs)
        .field("peer_addr", format!(":{}", ports[1]))
        .field("admin_addr", format!(":{}", ports[2]))
        .start();
    let put = cluster.node("n1").request("PUT", "/kv/cat?w=3&sloppy=false", "meow");
    put.expect_status(204); // needs all three nodes

    for (method, path, at) in [
        ("GET", "/metrics", 2),
        ("GET", "/admin/status", 2),
        ("GET", "/debug/peers", 2),
        ("POST", "/internal/keys", 1),
    ] {
        for (i, port) in ports.iter().enumerate() {
            let status = request(([127, 0, 0, 2], *port).into(), method, path, b"").unwrap().status;
            assert_eq!(status, if i == at { 200 } else { 404 }, "{path} on port {i}");
        }
    }
    let admin = format!("127.0.0.1:{}", ports[2]);
    let status = run_in(cluster.folder(), &["status", "--node", &admin], &[]);
    assert!(status.code == Some(0) && status.stdout.matches("ready").count() == 3, "{status:?}");
}
