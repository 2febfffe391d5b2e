use quorate_tests::{Cluster, Finished, Node, PATIENCE, eventually, run};
use serde_json::json;

fn addr(node: &Node) -> String {
    node.addr().to_string()
}

#[test]
fn converge_waits_until_all_replicas_are_equal() {
    let cluster = Cluster::of(3).option("--anti-entropy-interval", "100ms").start();
    for i in 0..30 {
        cluster.node(["n1", "n2", "n3"][i % 3]).plant(&format!("key-{i}"), Some("x"));
    }
    let args = ["converge", "--wait", "--node", &addr(cluster.node("n2"))];
    let Finished { code, stdout, stderr } = run(&args);
    assert_eq!((code, stdout.as_str()), (Some(0), "all replicas are equal\n"), "{stderr}");
    for i in 0..30 {
        let key = format!("key-{i}");
        assert!(cluster.nodes().iter().all(|node| node.held(&key).is_some()), "{key}");
    }
    let page = cluster.node("n1").json("/admin/convergence");
    assert_eq!(page["ranges"].as_array().map(Vec::len), Some(1), "{page}");
    assert_eq!(page["ranges"][0]["peers"], json!(["n2", "n3"]));
    let peer = &page["peers"]["n3"];
    assert!(peer["since_unix_ms"].as_u64() <= peer["as_of_unix_ms"].as_u64(), "{page}");
    assert_eq!(cluster.node("n1").json("/admin/status")["differs"], 0);
}

#[test]
fn converge_does_not_wait_for_the_turn_of_each_pair() {
    let cluster = Cluster::of(3).option("--anti-entropy-interval", "1h").start();
    cluster.node("n1").plant("cat", Some("x"));
    let args = ["converge", "--wait", "--node", &addr(cluster.node("n2"))];
    let Finished { code, stdout, stderr } = run(&args);
    assert_eq!((code, stdout.as_str()), (Some(0), "all replicas are equal\n"), "{stderr}");
    assert!(cluster.nodes().iter().all(|node| node.held("cat").is_some()));
}

#[test]
fn converge_reports_why_replicas_are_not_equal() {
    let mut cluster = Cluster::of(3).option("--anti-entropy", "false").start();
    cluster.kill("n3");
    cluster.node("n1").put("cat", "meow").expect_status(204);
    eventually("a hint is stored", PATIENCE, || cluster.hints() > 0);
    let args = ["converge", "--wait", "--timeout", "1s", "--node", &addr(cluster.node("n1"))];
    let Finished { code, stdout, .. } = run(&args);
    assert_eq!(code, Some(1));
    let expected = [
        "not equal after 1s:",
        "n3 does not answer",
        "n1 holds hints that are not delivered",
        "n1 and n2 were not compared again",
        "n1 and n3 were not compared again",
        "n2 and n3 were not compared again",
    ];
    assert_eq!(stdout.lines().map(str::trim).collect::<Vec<_>>(), expected);

    let unused = format!("127.0.0.1:{}", quorate_tests::free_ports(1)[0]);
    let Finished { code, stderr, .. } = run(&["converge", "--node", &unused]);
    assert_eq!(code, Some(1));
    assert!(stderr.contains(&unused), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn a_write_with_wait_owners_names_the_owners_that_lack_it_after_a_timeout() {
    let mut cluster = Cluster::of(3).start();
    let reply = cluster.node("n1").request("PUT", "/kv/cat?wait=owners&w=1", "meow");
    let receipt = reply.expect_status(204).header("quorate-receipt").to_owned();
    assert!(receipt.contains(" owners=all "), "{receipt}");
    assert!(cluster.nodes().iter().all(|node| node.held_value("cat") == Some(b"meow".into())));

    cluster.kill("n3");
    let path = "/kv/cat?wait=owners&timeout_ms=3000";
    let reply = cluster.node("n1").request("PUT", path, "purr").expect_status(504);
    assert!(reply.header("quorate-receipt").contains(" lacking=n3 "), "{reply:?}");
    let problem = reply.json();
    assert_eq!(
        (&problem["lacking"], &problem["outcome"]),
        (&json!(["n3"]), &json!("acknowledged"))
    );
    assert_eq!(cluster.node("n2").get("cat").expect_status(200).text(), "purr");

    let node = addr(cluster.node("n2"));
    // Only the last tenth of the timeout is left for connecting and for the response.
    let args = ["put", "cat", "hiss", "--wait-owners", "--timeout", "20s", "--node", &node];
    let Finished { code, stderr, .. } = run(&args);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("acknowledged, but not held by n3"), "{stderr}");
}

#[test]
fn a_write_with_wait_owners_succeeds_after_the_hint_is_delivered() {
    let mut cluster = Cluster::of(3).option("--anti-entropy", "false").start();
    cluster.kill("n3");
    let node = addr(cluster.node("n1"));
    let waiting = std::thread::spawn(move || {
        run(&["put", "cat", "meow", "--wait-owners", "--timeout", "50s", "--node", &node])
    });
    eventually("the write has started", PATIENCE, || cluster.node("n2").held("cat").is_some());
    assert!(!waiting.is_finished());
    cluster.start("n3");
    let Finished { code, stderr, .. } = waiting.join().unwrap();
    assert_eq!(code, Some(0), "{stderr}");
    assert_eq!(cluster.node("n3").held_value("cat"), Some(b"meow".into()));
}
