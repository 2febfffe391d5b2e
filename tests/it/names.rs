//! A cluster with host names in `nodes.json`, whose addresses change.

use std::{fs, net::SocketAddr, process::Command};

use quorate_tests::{Cluster, Finished, PATIENCE, can_mount, eventually, free_ports, program};
use serde_json::json;

const SECRET: &str = "a-secret-of-32-characters-or-more";

/// Runs a command with the file in the first argument mounted at `/etc/hosts`.
const WITH_HOSTS: [&str; 5] =
    ["unshare", "--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#];

#[test]
fn a_cluster_with_host_names_works_after_a_change_of_the_hosts_file() {
    if !can_mount() {
        eprintln!("skipped: mounting a hosts file needs Linux and root");
        return;
    }
    let port = free_ports(1)[0];
    let addr = |host: u8| SocketAddr::from(([127, 0, 1, host], port));
    let mut cluster = Cluster::of(3).secret(SECRET).addrs((1..=3).map(addr).collect()).lay_out();
    let names: Vec<_> = (1..=3)
        .map(|i| json!({ "id": format!("n{i}"), "addr": format!("db{i}.example:{port}") }))
        .collect();
    let config = json!({ "nodes": names, "timeout_ms": 10_000 }).to_string();
    fs::write(cluster.folder().join("nodes.json"), config).unwrap();
    let hosts = cluster.folder().join("hosts");
    let set_hosts = |hosts_of: [u8; 3]| {
        let lines =
            hosts_of.iter().zip(1..).map(|(host, i)| format!("127.0.1.{host} db{i}.example\n"));
        fs::write(&hosts, lines.collect::<String>()).unwrap();
    };
    let launcher: Vec<_> =
        WITH_HOSTS.iter().map(|&it| it.to_owned()).chain([hosts.display().to_string()]).collect();
    set_hosts([1, 2, 3]);
    for i in 1..=3 {
        let id = format!("n{i}");
        cluster.launch_by(&id, launcher.clone());
        cluster.move_to(&id, addr(i));
    }
    cluster.start_all();
    let wait_for_writes = |cluster: &Cluster, value: &str| {
        for node in cluster.nodes() {
            eventually("a write reaches all replicas", PATIENCE, || {
                node.request("PUT", "/kv/cat?w=3&sloppy=false&timeout_ms=1000", value).status == 204
            });
        }
    };
    wait_for_writes(&cluster, "meow");

    // Each node restarts with a new address, like a container that is replaced.
    for i in 1..=3 {
        let id = format!("n{i}");
        cluster.stop(&id);
        let moved = |other| if other <= i { other + 10 } else { other };
        set_hosts([1, 2, 3].map(moved));
        cluster.move_to(&id, addr(i + 10));
        cluster.start(&id);
    }
    wait_for_writes(&cluster, "purr");

    // The peers of n1 have cached its old address, while n1 itself resolves all names correctly.
    let own_hosts = cluster.folder().join("hosts-of-n1");
    fs::write(&own_hosts, fs::read_to_string(&hosts).unwrap().replace(".11 ", ".21 ")).unwrap();
    cluster.stop("n1");
    cluster.launch_by("n1", [&launcher[..5], &[own_hosts.display().to_string()]].concat());
    cluster.move_to("n1", addr(21));
    cluster.spawn("n1");
    eventually("n1 reaches its peers, and waits for them", PATIENCE, || {
        let Ok(ready) = cluster.node("n1").try_request("GET", "/ready", b"") else { return false };
        assert_eq!(ready.status, 503, "a rollout would stop the next node");
        ready.text().contains("waiting for n2, n3 to connect to this node")
    });
    set_hosts([21, 12, 13]);
    eventually("n1 is ready", PATIENCE, || cluster.node("n1").is_ready());
    cluster.node("n2").request("PUT", "/kv/cat?w=3&sloppy=false", "hiss").expect_status(204);

    let mut status = Command::new(&launcher[0]);
    status.args(&launcher[1..]).arg(program()).arg("status").current_dir(cluster.folder());
    let status = Finished::from(status.env("QUORATE_CLUSTER_SECRET", SECRET).output().unwrap());
    assert_eq!(status.stdout.matches(" ready ").count(), 3, "{status:?}");
}
