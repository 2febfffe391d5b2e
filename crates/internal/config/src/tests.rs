use std::{path::Path, time::Duration};

use quorate_runtime::{Access, ClientToken};

use super::*;

mod addresses;
mod reference;
mod saved;
mod tokens;

const NODES: &str = r#""nodes": [{"id": "n1", "addr": "127.0.0.1:9001"},
        {"id": "n2", "addr": "127.0.0.1:9002"}, {"id": "n3", "addr": "localhost:9003"}]"#;

fn with(fields: &str) -> Result<ClusterConfig, ConfigErrors> {
    ClusterConfig::parse(&format!("{{{NODES}{fields}}}"))
}

/// Parses an invalid configuration, and returns the field and message of each problem.
fn problems(text: &str) -> Vec<(String, String)> {
    let error = ClusterConfig::parse(text).unwrap_err();
    error.problems.into_iter().map(|problem| (problem.field, problem.what)).collect()
}

fn problem_of(fields: &str) -> (String, String) {
    let mut found = problems(&format!("{{{NODES}{fields}}}"));
    assert_eq!(found.len(), 1, "{found:?}");
    found.remove(0)
}

#[test]
fn all_nodes_need_a_group_of_n_members_if_one_has_a_group() {
    let grouped = |count| format!("{{{}}}", NODES.replacen('{', r#"{"group": "a", "#, count));
    let config = ClusterConfig::parse(&grouped(3)).unwrap();
    assert_ne!(crate::fingerprint(&config), crate::fingerprint(&with("").unwrap()));
    assert!(problems(&grouped(2))[0].1.contains(r#"node "n3" has no group"#));
    let split = grouped(3).replacen(r#""a""#, r#""b""#, 1);
    assert!(problems(&split)[0].1.contains(r#"group "a" needs 3 members"#));
}

#[test]
fn only_nodes_are_required_and_the_rest_has_defaults() {
    let config = with("").unwrap();
    assert_eq!(
        config.nodes.iter().map(|node| node.id.to_string()).collect::<Vec<_>>(),
        ["n1", "n2", "n3"]
    );
    assert_eq!(config.nodes[2].addr, "127.0.0.1:9003".parse().unwrap());
    assert_eq!((config.vnodes, config.n, config.r, config.w, config.sloppy), (64, 3, 2, 2, true));
    assert_eq!(config.timeout, Duration::from_millis(800));
    assert_eq!(config.hint_ttl, Duration::from_hours(3));
    assert_eq!(config.hint_max_bytes, 1_073_741_824);
    assert!(config.anti_entropy);
    assert_eq!(config.anti_entropy_interval, Duration::from_millis(1500));
    assert_eq!(config.anti_entropy_max_per_tick, 200);
    assert_eq!((config.sync, config.snapshot_interval), (SyncPolicy::Always, None));
    assert_eq!(config.scrub_interval, Some(Duration::from_hours(7 * 24)));
    assert_eq!((config.max_value_bytes, config.max_in_flight), (8_388_608, 4096));
    assert_eq!((config.max_connections, config.max_clock_skew_ms), (4096, 10_000));
    assert_eq!(config.access, Access::default());
    assert!(!config.insecure);
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn quorums_default_to_majorities_of_what_there_is() {
    let one =
        ClusterConfig::parse(r#"{"nodes": [{"id": "n1", "addr": "127.0.0.1:9001"}]}"#).unwrap();
    assert_eq!((one.n, one.r, one.w), (1, 1, 1));
    let two = with(r#", "n": 2"#).unwrap();
    assert_eq!((two.n, two.r, two.w), (2, 2, 2));
}

#[test]
fn the_plain_form_of_the_file_is_valid() {
    let config = with(r#", "vnodes": 128, "n": 3, "r": 1, "w": 3"#).unwrap();
    assert_eq!((config.vnodes, config.n, config.r, config.w), (128, 3, 1, 3));
}

#[test]
fn every_field_is_read() {
    let config = with(
            r#", "sloppy": false, "read_repair": "blocking", "timeout_ms": 100, "hint_ttl_s": 0,
            "hint_max_bytes": 7, "anti_entropy": false, "anti_entropy_interval_ms": 20,
            "anti_entropy_max_per_tick": 3, "sync": "25ms", "snapshot_interval_s": 9, "scrub_interval_s": 0,
            "max_value_bytes": 10, "max_in_flight": 11, "max_connections": 12,
            "max_clock_skew_ms": 13, "cluster": "cats", "allowed_hosts": ["a.test", "b.test:80"], "client_auth": "token",
            "client_tokens": ["abc"], "admin_auth": "peer",
            "cluster_secret": "0123456789abcdef0123456789abcdef""#,
        )
        .unwrap();
    assert!(!config.sloppy && !config.anti_entropy);
    assert_eq!(config.read_repair, ReadRepair::Blocking);
    assert_eq!(config.timeout, Duration::from_millis(100));
    assert_eq!((config.hint_ttl, config.hint_max_bytes), (Duration::ZERO, 7));
    assert_eq!(config.anti_entropy_interval, Duration::from_millis(20));
    assert_eq!(config.anti_entropy_max_per_tick, 3);
    assert_eq!(config.sync, SyncPolicy::Interval(Duration::from_millis(25)));
    assert_eq!(config.snapshot_interval, Some(Duration::from_secs(9)));
    assert_eq!(config.scrub_interval, None);
    assert_eq!((config.max_value_bytes, config.max_in_flight), (10, 11));
    assert_eq!((config.max_connections, config.max_clock_skew_ms), (12, 13));
    assert_eq!(config.cluster.as_deref(), Some("cats"));
    assert_eq!(config.allowed_hosts, ["a.test", "b.test:80"]);
    assert_eq!(config.access.clients, Some(vec![ClientToken::new("abc")]));
    assert!(!format!("{config:?}").contains("0123456789"), "a secret is never shown");
    assert_eq!(config.access.cluster_secrets, ["0123456789abcdef0123456789abcdef"]);
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn everything_that_is_wrong_is_told_at_once_with_its_place() {
    let text = r#"{
  "nodes": [
    {"id": "n1", "addr": "127.0.0.1:9001"},
    {"id": "n1", "addr": "127.0.0.1:9001", "zoen": "a"},
    {"id": "n 3", "addr": "10.0.0.1:9001", "weight": -1}
  ],
  "n": 4, "r": 0, "w": 3,
  "vnodes": 0,
  "sink": "always",
  "sync": "never"
}"#;
    let fields: Vec<_> = problems(text).into_iter().map(|(field, _)| field).collect();
    let expected = [
        "nodes[1].id",
        "nodes[1].addr",
        "nodes[1].zoen",
        "nodes[2].id",
        "nodes[2].addr",
        "nodes[2].weight",
        "n",
        "r",
        "vnodes",
        "sink",
        "sync",
    ];
    assert_eq!(fields, expected);
    let shown = ClusterConfig::parse(text).unwrap_err().to_string();
    assert!(shown.contains("nodes[1].zoen (line 4, column 44): unknown field"), "{shown}");
    assert!(shown.contains("sink (line 9, column 3): unknown field"), "{shown}");
    assert!(shown.contains("nodes[0] has the same id"), "{shown}");
}

#[cfg(not(feature = "tls"))]
#[test]
fn a_program_without_tls_says_so() {
    let (field, what) = problem_of(r#", "tls": {"cert": "a", "key": "b", "ca": "c"}"#);
    assert_eq!(field, "tls");
    assert!(what.contains("built without TLS"), "{what}");
}

#[cfg(feature = "tls")]
#[test]
fn certificates_are_files_beside_nodes_json_and_open_all_addresses() {
    use quorate_record::NodeId;
    use quorate_transport::TlsFiles;

    use super::load::parse;

    let tls = r#""tls": {"cert": "{id}.crt", "key": "/k", "ca": "ca"}"#;
    let nodes = r#""nodes": [{"id": "n1", "addr": "10.0.0.1:9001"}]"#;
    let config = parse(&format!("{{{nodes}, {tls}}}"), "x", Path::new("etc")).unwrap();
    let of_n1 = config.tls.unwrap().of(NodeId::new("n1").unwrap());
    let expected = TlsFiles { cert: "etc/n1.crt".into(), key: "/k".into(), ca: "etc/ca".into() };
    assert_eq!(of_n1, expected);
}

#[cfg(feature = "tls")]
#[test]
fn certificates_must_be_able_to_name_every_node() {
    let tls = r#""tls": {"cert": "a", "key": "b", "ca": "c"}"#;
    for (ids, field) in [(["n1", "N1"], "nodes[1].id"), (["7", "n1"], "nodes[0].id")] {
        let [a, b] = ids.map(|id| format!(r#"{{"id": "{id}", "addr": "127.0.0.1:"#));
        let found = problems(&format!(r#"{{"nodes": [{a}1"}}, {b}2"}}], {tls}}}"#));
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].0, field);
    }
    let (field, what) = problem_of(r#", "tls": {"cert": "a", "ca": "b"}"#);
    assert_eq!((&*field, &*what), ("tls", "has no \"key\""));
}

#[test]
fn an_address_that_is_not_loopback_is_refused_with_the_remedy() {
    let found = problems(r#"{"nodes": [{"id": "n1", "addr": "0.0.0.0:9001"}]}"#);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].0, "nodes[0].addr");
    assert!(found[0].1.contains("without a cluster secret every program"), "{}", found[0].1);
    assert!(found[0].1.contains("give all nodes the same cluster_secret"), "{}", found[0].1);
    assert!(found[0].1.contains("write 127.0.0.1:9001"), "{}", found[0].1);
}

#[test]
fn a_short_secret_is_refused_and_not_shown() {
    let (field, what) = problem_of(r#", "cluster_secret": "xyzzy""#);
    assert_eq!(field, "cluster_secret");
    assert!(what.contains("at least 32") && !what.contains("xyzzy"), "{what}");
}

#[test]
fn a_secret_is_a_string_or_a_list_of_two_and_opens_the_node_to_others() {
    let a = "a".repeat(32);
    let b = "b".repeat(32);
    let text = |secret: &str| {
        let nodes = r#""nodes": [{"id": "n1", "addr": "10.0.0.1:9001"}]"#;
        ClusterConfig::parse(&format!("{{{nodes}, \"cluster_secret\": {secret}}}"))
    };
    let both = text(&format!(r#"["{a}", "{b}"]"#)).unwrap();
    assert_eq!(both.access.cluster_secrets, [a.as_str(), b.as_str()]);
    assert_eq!(text(&format!(r#""{a}""#)).unwrap().access.cluster_secrets.len(), 1);
    for bad in ["[]", "7", "[1]", &format!(r#"["{a}", "{a}", "{a}"]"#), &format!(r#""{a} {b}""#)] {
        let error = text(bad).unwrap_err();
        assert_eq!(error.problems.len(), 1, "{error}");
        assert_eq!(error.problems[0].field, "cluster_secret");
        assert!(!error.to_string().contains(&a), "a secret is never shown");
    }
}

#[test]
fn quorums_that_do_not_meet_are_allowed_with_a_warning() {
    let warnings = with(r#", "r": 1, "w": 1"#).unwrap().warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("may miss the latest acknowledged write"), "{warnings:?}");
    assert_eq!(with(r#", "r": 1, "w": 2"#).unwrap().warnings.len(), 1);
}

#[test]
fn wrong_types_repetitions_and_bad_json_are_told_with_their_place() {
    let (field, what) = problem_of(r#", "sloppy": "yes""#);
    assert_eq!(field, "sloppy");
    assert!(what.contains("must be true or false, not a quoted string"), "{what}");
    let (field, what) = problem_of(r#", "n": 3, "n": 2"#);
    assert_eq!((field.as_str(), what.as_str()), ("n", "appears more than once"));

    let error = ClusterConfig::parse("{\n  \"nodes\": [,]\n}").unwrap_err();
    assert_eq!(error.problems[0].place, Some(Place { line: 2, column: 13 }));
    assert!(error.problems[0].what.starts_with("not JSON"));
    assert_eq!(problems("[]")[0].1, "must be an object in { }, not a list");
    let deep = format!("{{\"nodes\": {}{}}}", "[".repeat(20), "]".repeat(20));
    assert_eq!(problems(&deep)[0].1, "nested too deep");
}

#[test]
fn limits_have_limits() {
    for field in [
        r#""max_value_bytes": 8388609"#,
        r#""max_value_bytes": 0"#,
        r#""timeout_ms": 0"#,
        r#""timeout_ms": 60001"#,
        r#""vnodes": 4097"#,
        r#""max_in_flight": 0"#,
        r#""max_connections": 0"#,
        r#""anti_entropy_interval_ms": 0"#,
        r#""hint_ttl_s": -1"#,
        r#""anti_entropy_max_per_tick": 0"#,
        r#""max_clock_skew_ms": 0"#,
        r#""w": 4"#,
        r#""allowed_hosts": ["a b"]"#,
        r#""cluster": "a b""#,
        r#""read_repair": "never""#,
    ] {
        problem_of(&format!(", {field}"));
    }
}

#[test]
fn a_file_that_is_too_large_is_not_read() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("nodes.json");
    std::fs::write(&path, format!("{{{NODES}{}}}", " ".repeat(MAX_CONFIG_BYTES))).unwrap();
    let error = ClusterConfig::load(&path).unwrap_err();
    assert_eq!(error.problems[0].what, "larger than 65536 bytes");
    let missing = ClusterConfig::load(folder.path().join("none.json")).unwrap_err().to_string();
    assert!(missing.contains("none.json") && missing.contains("No such file"), "{missing}");
}

#[test]
fn zones_that_look_alike_are_refused_for_a_new_cluster_and_warned_about_in_others() {
    let zones = |a: &str, b: &str| {
        let node = |id, port, zone| {
            format!(r#"{{"id": "{id}", "addr": "127.0.0.1:{port}", "zone": "{zone}"}}"#)
        };
        let nodes = [node("n1", 1, a), node("n2", 2, b)].join(",");
        ClusterConfig::parse(&format!("{{\"nodes\": [{nodes}]}}")).unwrap()
    };
    let config = zones("rack-a", "Rack-A");
    assert_eq!(config.nodes[1].zone.as_deref(), Some("Rack-A"), "the ring hashes its bytes");
    let [warning] = &config.warnings[..] else { panic!("{:?}", config.warnings) };
    assert!(warning.contains(r#""Rack-A" (n2) and "rack-a" (n1) differ only in"#), "{warning}");
    let error = config.check_new_cluster(Path::new("nodes.json")).unwrap_err().to_string();
    assert!(error.contains(warning) && error.contains("without --new-cluster"), "{error}");

    let config = zones("rack-a", "rack-b");
    assert_eq!(config.warnings, [""; 0]);
    config.check_new_cluster(Path::new("nodes.json")).unwrap();
}

#[test]
fn plain_or_atomic_requests_can_be_the_default_and_no_other_level_can() {
    let parse = |fields: &str| {
        let text = format!(r#"{{"nodes": [{{"id": "n1", "addr": "127.0.0.1:1"}}]{fields}}}"#);
        ClusterConfig::parse(&text).unwrap()
    };
    let default = parse("");
    let plain = parse(r#", "consistency": "plain""#);
    assert!(plain.is_plain_by_default && !default.is_plain_by_default);
    assert_eq!(parse(r#", "consistency": "default""#), default);
    assert_eq!(default.changes_needing_restart(&plain, plain.nodes[0].id), ["consistency"]);
    let atomic = parse(r#", "consistency": "atomic""#);
    assert!(atomic.is_atomic_by_default && !atomic.is_plain_by_default);
    assert_eq!(default.changes_needing_restart(&atomic, plain.nodes[0].id), ["consistency"]);
    assert_eq!(problem_of(r#", "consistency": "eventual""#).0, "consistency");
}

#[test]
fn the_time_limit_of_scripts_has_a_range() {
    for ms in [0, 20_001] {
        let problem = problem_of(&format!(r#", "redis_script_time_limit_ms": {ms}"#));
        assert_eq!(problem.0, "redis_script_time_limit_ms");
    }
}

#[test]
fn the_size_of_transactions_has_a_range_and_needs_a_restart() {
    for bytes in [0, (8 << 20) - 1, (64 << 20) + 1] {
        let problem = problem_of(&format!(r#", "max_transaction_bytes": {bytes}"#));
        assert_eq!(problem.0, "max_transaction_bytes");
    }
    let parse = |fields: &str| {
        let text = format!(r#"{{"nodes": [{{"id": "n1", "addr": "127.0.0.1:1"}}]{fields}}}"#);
        ClusterConfig::parse(&text).unwrap()
    };
    let raised = parse(r#", "max_transaction_bytes": "64MiB""#);
    assert_eq!(raised.max_transaction_bytes, Some(64 << 20));
    assert_eq!(
        parse("").changes_needing_restart(&raised, raised.nodes[0].id),
        ["max_transaction_bytes"]
    );
}
