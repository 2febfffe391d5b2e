use super::*;

const SECRET: &str = r#""cluster_secret": "0123456789abcdef0123456789abcdef""#;

#[test]
fn nodes_may_be_named_where_a_secret_guards_them() {
    let nodes = r#"{"nodes": [{"id": "n1", "addr": "db1:9001"}, {"id": "n2", "addr": "DB2:9001"}]"#;
    let config = ClusterConfig::parse(&format!("{nodes}, {SECRET}}}")).unwrap();
    let addrs: Vec<_> = config.nodes.iter().map(|node| node.addr.to_string()).collect();
    assert_eq!(addrs, ["db1:9001", "db2:9001"]);
    let listens = config.nodes[0].listen_addr();
    assert!(listens.ip().is_unspecified() && listens.port() == 9001, "{listens}");

    let found = problems(&format!("{nodes}}}"));
    assert_eq!(found.len(), 2);
    assert!(found[0].1.contains("db1:9001 is a host name, which may resolve to another machine"));
    assert!(found[0].1.contains("give all nodes the same cluster_secret"), "{}", found[0].1);
}

#[test]
fn two_nodes_never_share_an_address_or_a_name() {
    let found = problems(&format!(
        r#"{{"nodes": [{{"id": "n1", "addr": "db:9001"}}, {{"id": "n2", "addr": "DB:9001"}}], {SECRET}}}"#
    ));
    assert_eq!(found, [("nodes[1].addr".to_owned(), "nodes[0] has the same address".to_owned())]);
}

#[test]
fn peers_and_operators_may_have_addresses_of_their_own() {
    let node = r#"{"id": "n1", "addr": "127.0.0.1:9001""#;
    for text in [
        format!(r#"{{"nodes": [{node}}}], "peer_addr": ":9101", "admin_addr": "127.0.0.1:9201"}}"#),
        format!(r#"{{"nodes": [{node}, "peer_addr": "127.0.0.1:9101", "admin_addr": ":9201"}}]}}"#),
    ] {
        let config = ClusterConfig::parse(&text).unwrap();
        let node = &config.nodes[0];
        assert_eq!(node.dialled().to_string(), "127.0.0.1:9101");
        assert_eq!(node.admin_addr.as_ref().unwrap().to_string(), "127.0.0.1:9201");
    }
    let found = problems(&format!(r#"{{"nodes": [{node}, "admin_addr": ":9001"}}]}}"#));
    assert!(
        found[0].0 == "nodes[0].admin_addr" && found[0].1.contains("another port"),
        "{found:?}"
    );
}

#[test]
fn clients_may_reach_a_node_elsewhere() {
    let node = |rest: &str| {
        let text = format!(r#"{{"nodes": [{{"id": "n1", "addr": "127.0.0.1:9001"{rest}}}]}}"#);
        ClusterConfig::parse(&text).unwrap().nodes.remove(0)
    };
    assert_eq!(node("").served_at().to_string(), "127.0.0.1:9001");
    for (addr, expected) in [
        ("db.example:443", "db.example:443"),
        (":8001", "127.0.0.1:8001"),
        (":9001", "127.0.0.1:9001"),
    ] {
        let node = node(&format!(r#", "client_addr": "{addr}""#));
        assert_eq!(node.served_at().to_string(), expected);
        assert_eq!(node.listen_addr().to_string(), "127.0.0.1:9001");
    }
}

#[test]
fn a_further_address_needs_a_port_of_its_own() {
    for (addr, says) in [
        (":9001", "is the same as addr"),
        (":0", "is not a port"),
        ("9101", "is not a valid address"),
        ("10.0.0.1:9101", "is not a loopback address"),
    ] {
        let text = format!(
            r#"{{"nodes": [{{"id": "n1", "addr": "127.0.0.1:9001", "peer_addr": "{addr}"}}]}}"#
        );
        let found = problems(&text);
        assert!(found.iter().any(|(_, what)| what.contains(says)), "{addr}: {found:?}");
    }
}

#[test]
fn the_redis_listener_is_off_unless_it_has_an_address() {
    let config = with("").unwrap();
    assert_eq!(config.nodes[0].redis_addr, None);
    assert!(!config.redis_allow_flush && config.redis_ordered_pipelines);

    let text = r#"{"redis_addr": ":6379", "redis_allow_flush": true, "redis_split_transactions": true, "nodes": [
        {"id": "n1", "addr": "127.0.0.1:9001"},
        {"id": "n2", "addr": "127.0.0.2:9001"},
        {"id": "n3", "addr": "127.0.0.1:9003", "redis_addr": ":6381"}
    ]}"#;
    let config = ClusterConfig::parse(text).unwrap();
    let addrs = config.nodes.iter().map(|node| node.redis_addr.as_ref().unwrap().to_string());
    assert_eq!(addrs.collect::<Vec<_>>(), ["127.0.0.1:6379", "127.0.0.2:6379", "127.0.0.1:6381"]);
    assert!(config.redis_allow_flush);
}

#[test]
fn the_redis_address_needs_its_own_port_and_a_secret_if_it_is_exposed() {
    let node =
        r#"{"id": "n1", "addr": "127.0.0.1:9001", "peer_addr": ":9101", "admin_addr": ":9201""#;
    for (addr, says) in [
        (":9001", "another port"),
        (":9101", "another port"),
        (":9201", "another port"),
        (":0", "is not a port"),
        ("10.0.0.1:6379", "is not a loopback address"),
    ] {
        let found = problems(&format!(r#"{{"nodes": [{node}, "redis_addr": "{addr}"}}]}}"#));
        assert!(found[0].0 == "nodes[0].redis_addr" && found[0].1.contains(says), "{found:?}");
    }
    let found = problems(&format!(r#"{{"nodes": [{node}}}], "redis_addr": ":9001"}}"#));
    assert_eq!(found[0].0, "redis_addr");

    let text = format!(r#"{{"nodes": [{node}}}], "redis_addr": "10.0.0.1:6379", {SECRET}}}"#);
    let config = ClusterConfig::parse(&text).unwrap();
    assert!(config.is_open_to_clients(&config.access));
}
