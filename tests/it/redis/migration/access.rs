//! Passwords, restricted users and TLS.

use std::{fs, process::Command};

use quorate_tests::{free_ports, skip};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

use super::server::{Redis, assert_has, pair, quorate, quorate_with};
use crate::redis::cluster_of;

/// The rules of the user for imports in the manual.
pub(super) fn documented_rules() -> String {
    let manual = fs::read_to_string(quorate_tests::root().join("docs/redis-migration.md")).unwrap();
    manual
        .lines()
        .find_map(|line| line.strip_prefix("ACL SETUSER migration on >PASSWORD "))
        .unwrap()
        .to_owned()
}

#[test]
fn the_clusters_token_is_not_sent_and_no_error_shows_a_password() {
    const PASSWORD: &str = "se/c#r?e@t";
    let Some((redis, cluster)) = pair("") else { return };
    let addr = redis.addr;
    let import = format!("import {}", redis.url());
    let profile = [("QUORATE_TOKEN", "token"), ("REDISCLI_AUTH", "token")];
    quorate_with(&cluster, &import, &profile, 0);
    let mut admin = redis.connect();
    admin.expect(
        &format!("CONFIG SET requirepass {PASSWORD}; AUTH {PASSWORD}; CONFIG RESETSTAT"),
        "+OK",
    );
    assert_has(&quorate_with(&cluster, &import, &profile, 1), &["QUORATE_REDIS_PASSWORD"]);
    assert!(!admin.run("INFO commandstats").to_string().contains("cmdstat_auth"));

    quorate_with(&cluster, &import, &[("REDISCLI_AUTH", PASSWORD)], 0);
    quorate_with(
        &cluster,
        &import,
        &[("QUORATE_REDIS_PASSWORD", PASSWORD), ("REDISCLI_AUTH", "other")],
        0,
    );
    quorate(&cluster, &format!("import redis://:{PASSWORD}@{addr}"), 0);
    for (line, code) in [
        (format!("import redis://:wrong-secret@{addr}"), 1),
        (format!("import reddis://:secret@{addr}"), 1),
        (format!("import redis://:secret@{addr}/x"), 2),
        (format!("export redis://{addr} redis://:secret@{addr}"), 2),
    ] {
        let output = quorate(&cluster, &line, code);
        assert!(!output.contains("secret"), "{output}");
    }
}

#[test]
fn a_forbidden_key_is_named_and_a_forbidden_command_is_reported_once() {
    let Some((redis, cluster)) = pair("") else { return };
    let import = format!("import redis://app:pw@{}", redis.addr);
    let mut admin = redis.connect();
    admin.expect(
        "MSET shop:1 1 shop:2 2 billing 3; ACL SETUSER app on >pw ~shop:* +@all -@dangerous",
        "+OK",
    );
    assert_has(&quorate(&cluster, &import, 1), &["2 created", "cannot copy billing"]);
    admin.expect("ACL SETUSER app ~* -@all +scan +pttl +dump", "+OK");
    assert_has(&quorate(&cluster, &import, 1), &["SELECT", "/0"]);
    assert_has(&quorate(&cluster, &format!("{import}/0"), 0), &["1 created"]);
    admin.expect("ACL SETUSER app -dump", "+OK");
    assert_eq!(quorate(&cluster, &format!("{import}/0"), 1).matches("NOPERM").count(), 1);
}

#[test]
fn a_self_signed_certificate_is_accepted_if_it_is_trusted_and_names_no_other_host() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    for (name, hosts) in [("named", vec!["127.0.0.1".to_owned()]), ("plain", Vec::new())] {
        let mut params = CertificateParams::new(hosts).unwrap();
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        fs::write(path(name), params.self_signed(&key).unwrap().pem()).unwrap();
        fs::write(path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    let cluster = cluster_of(1).start();
    for (own, host, trusted, code) in [
        ("named", "127.0.0.1", "named", 0),
        ("named", "127.0.0.1", "plain", 1),
        ("named", "localhost", "named", 1),
        ("plain", "localhost", "plain", 0),
    ] {
        let port = free_ports(1)[0];
        let own = path(own);
        let options = format!(
            "--tls-port {port} --tls-auth-clients no --tls-cert-file {own} --tls-key-file {own}.key"
        );
        let Some(redis) = Redis::start(&options) else { return };
        redis.connect().expect("PING", "+PONG");
        let import = format!("import rediss://{host}:{port}");
        let output = quorate_with(&cluster, &import, &[("SSL_CERT_FILE", &path(trusted))], code);
        assert_eq!(output.contains("certificate"), code == 1, "{output}");
    }
}

#[test]
fn a_certificate_without_extensions_is_accepted_only_if_it_is_trusted() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    fs::write(path("key"), KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let script = "for name in own other; do \
                  openssl req -new -key key -subj /CN=$name | openssl x509 -req -signkey key -out $name; done";
    let output = Command::new("sh").args(["-ec", script]).current_dir(&directory).output();
    if !output.unwrap().status.success() {
        return skip("openssl is not installed");
    }
    let port = free_ports(1)[0];
    let own = path("own");
    let key = path("key");
    let options = format!(
        "--tls-port {port} --tls-auth-clients no --tls-cert-file {own} --tls-key-file {key}"
    );
    let Some((_redis, cluster)) = pair(&options) else { return };
    let import = format!("import rediss://127.0.0.1:{port}");
    for (trusted, code) in [("own", 0), ("other", 1)] {
        quorate_with(&cluster, &import, &[("SSL_CERT_FILE", &path(trusted))], code);
    }
}

#[test]
fn a_dry_run_warns_if_the_server_forbids_tracking() {
    let Some((redis, cluster)) = pair("") else { return };
    let dry_run =
        |redis: &Redis| quorate(&cluster, &format!("import --dry-run {}", redis.url()), 0);
    let output = dry_run(&redis);
    assert!(!output.contains("TRACKING") && !output.contains("caching"), "{output}");

    let warning = ["warning", "CLIENT TRACKING", "without --follow"];
    redis.connect().expect("SET a 1; ACL SETUSER default -client|tracking", "+OK");
    assert_has(&dry_run(&redis), &warning);
    for command in ["CLIENT", "HELLO"] {
        let redis = Redis::start(&format!("--rename-command {command} hidden")).unwrap();
        assert_has(&dry_run(&redis), &warning);
    }
}

#[test]
fn a_team_copies_its_prefix_from_a_server_and_back() {
    let Some(redis) = super::server::Redis::start("") else { return };
    let tokens = serde_json::json!([{"token": "shop-token", "key_prefix": "shop/"}]);
    let builder = crate::redis::cluster_of(1).field("client_auth", "token");
    let cluster = builder.field("client_tokens", tokens).start();
    let mut app = redis.connect();
    let long = format!("shop/{}", "k".repeat(1_000));
    app.expect(&format!("XADD shop/jobs 1 f v; MSET shop/cat meow {long} 1 blog/dog woof"), "+OK");
    let run = |command: &str| {
        quorate(
            &cluster,
            &format!("{command} {} --prefix shop/ --token shop-token", redis.url()),
            0,
        )
    };
    assert_has(&run("import"), &["3 created"]);
    assert_has(&run("import"), &["3 kept"]);
    run("import --verify");
    app.expect("FLUSHALL", "+OK");
    run("export");
    app.expect("DBSIZE", ":3");
}
