//! Clusters with TLS.

use std::{
    fs, net::TcpStream, os::unix::fs::PermissionsExt, path::Path, sync::Arc, thread, time::Duration,
};

use quorate_client::{Client, ClientOptions, ClientTls, GetOptions, PutOptions, Replicas};
use quorate_tests::{
    Builder, Cluster, PATIENCE, eventually, eventually_some, request, run_in, signal, talk,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, ExtendedKeyUsagePurpose, IsCa, KeyPair,
};
use rustix::process::Signal;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::CertificateDer,
};
use serde_json::json;

use crate::warnings::set_field;

type Ca = CertifiedIssuer<'static, KeyPair>;

fn ca() -> Ca {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ca::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes a certificate for a node, signed by `ca`, and its key.
fn write_certificate(folder: &Path, ca: &Ca, node: &str, more_names: &[&str]) {
    let names = [&[node, "127.0.0.1"], more_names].concat();
    let names: Vec<_> = names.into_iter().map(str::to_owned).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let key_pair = KeyPair::generate().unwrap();
    let key = folder.join(format!("{node}.key"));
    fs::write(&key, key_pair.serialize_pem()).unwrap();
    fs::set_permissions(key, fs::Permissions::from_mode(0o600)).unwrap();
    let cert = params.signed_by(&key_pair, ca).unwrap();
    fs::write(folder.join(format!("{node}.crt")), cert.pem()).unwrap();
}

/// A cluster with certificates whose nodes have not been started, and its authority.
fn lay_out(nodes: usize) -> (Cluster, Ca) {
    lay_out_with(Cluster::of(nodes))
}

/// The same for a cluster with further settings.
pub(crate) fn lay_out_with(cluster: Builder) -> (Cluster, Ca) {
    let tls = json!({"cert": "{id}.crt", "key": "{id}.key", "ca": "ca.crt"});
    let cluster = cluster.field("tls", tls).lay_out();
    let ca = ca();
    for node in cluster.nodes() {
        write_certificate(cluster.folder(), &ca, node.id(), &[]);
    }
    fs::write(cluster.folder().join("ca.crt"), ca.pem()).unwrap();
    (cluster, ca)
}

/// Starts all nodes, and waits until they are ready.
pub(crate) fn start(cluster: &mut Cluster) {
    let ids: Vec<_> = cluster.nodes().iter().map(|node| node.id().to_owned()).collect();
    ids.iter().for_each(|id| cluster.spawn(id));
    ids.iter().for_each(|id| wait_until_ready(cluster, id));
}

pub(crate) fn wait_until_ready(cluster: &Cluster, id: &str) {
    let addr = cluster.node(id).addr().to_string();
    let client = client(cluster, &[]);
    eventually_some(&format!("{id} is ready"), PATIENCE, || {
        block_on(client.get_text(&addr, "/ready"))
    });
}

fn block_on<T>(call: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(call)
}

/// A client of all nodes. `names` has pairs of a node and the name that its certificate must have.
fn client(cluster: &Cluster, names: &[(&str, &str)]) -> Client {
    let authority = fs::read(cluster.folder().join("ca.crt")).unwrap();
    let mut tls = ClientTls::new(&authority).unwrap();
    for (id, name) in names {
        tls = tls.name(&cluster.node(id).addr().to_string(), name).unwrap();
    }
    let addrs = cluster.nodes().iter().map(|node| node.addr());
    // Each call opens a connection, and so verifies the certificate.
    let options = ClientOptions { tls: Some(tls), idle_connections: 0, ..Default::default() };
    Client::new(addrs, options).unwrap()
}

/// Waits until a write to the node `id` is acknowledged by this number of replicas.
fn wait_for_write(cluster: &Cluster, id: &str, replicas: usize) {
    let tls = ClientTls::new(&fs::read(cluster.folder().join("ca.crt")).unwrap()).unwrap();
    let options = ClientOptions { tls: Some(tls), retries: 0, ..Default::default() };
    let client = Client::new([cluster.node(id).addr()], options).unwrap();
    let everywhere = PutOptions {
        w: Some(Replicas::Count(replicas)),
        sloppy: Some(false),
        ..PutOptions::default()
    };
    eventually_some(&format!("{id} reaches {replicas} replicas"), PATIENCE, || {
        block_on(client.put(b"cat", format!("meow of {id}"), &everywhere))
    });
}

pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// The configuration of a client that trusts only this authority.
pub(crate) fn client_config(authority: CertificateDer<'_>) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(authority).unwrap();
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap();
    Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
}

#[test]
#[ignore = "slow"]
fn a_cluster_with_certificates_refuses_connections_without_tls() {
    let (mut cluster, _ca) = lay_out(3);
    start(&mut cluster);
    for id in ["n1", "n2", "n3"] {
        wait_for_write(&cluster, id, 3);
        cluster.node(id).wait_for_log("listening on https://");
        cluster.node(id).wait_for_log("connected to a peer");
    }
    let found = block_on(client(&cluster, &[]).get(b"cat", &GetOptions::default())).unwrap();
    assert_eq!(&found.unwrap().value[..], b"meow of n3");

    let refused = request(cluster.node("n1").addr(), "GET", "/kv/cat", b"").unwrap();
    assert!(refused.expect_status(400).text().contains("this node speaks TLS only"));
    let wrong_names = client(&cluster, &[("n1", "n2"), ("n2", "n3"), ("n3", "n1")]);
    let refused =
        block_on(wrong_names.get(b"cat", &GetOptions::default())).unwrap_err().to_string();
    assert!(refused.contains("not valid for name"), "{refused}");
}

#[test]
fn a_node_that_stops_waits_for_the_first_bytes_of_a_new_connection() {
    let (mut cluster, _ca) = lay_out(1);
    start(&mut cluster);
    let addr = cluster.node("n1").addr();
    let slow = TcpStream::connect(addr).unwrap();
    slow.set_read_timeout(Some(PATIENCE)).unwrap();
    // Connections are accepted in order, so after this response the node has accepted the first one.
    request(addr, "GET", "/health", b"").unwrap();
    assert!(signal(cluster.node("n1").pid(), Signal::TERM));
    eventually("connections are refused", PATIENCE, || TcpStream::connect(addr).is_err());
    // The client is slower than one on an idle connection may be.
    thread::sleep(Duration::from_millis(300));
    let reply = talk(slow, b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    assert!(reply.expect_status(400).text().contains("this node speaks TLS only"));
}

#[test]
fn certificates_are_read_as_windows_saves_them() {
    let (mut cluster, _) = lay_out(1);
    for file in ["ca.crt", "n1.crt", "n1.key"] {
        let path = cluster.folder().join(file);
        let text = format!("\u{feff}{}", fs::read_to_string(&path).unwrap().replace('\n', "\r\n"));
        fs::write(path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
            .unwrap();
    }
    start(&mut cluster);
    assert_eq!(run_in(cluster.folder(), &["put", "cat", "meow"], &[]).code, Some(0));
}

#[test]
#[ignore = "slow"]
fn commands_trust_the_authority_of_nodes_json_or_of_the_option_ca() {
    let (mut cluster, _ca) = lay_out(3);
    start(&mut cluster);
    let addr = cluster.node("n2").addr().to_string();
    let here = cluster.folder();
    let elsewhere = tempfile::tempdir().unwrap();
    let ca = here.join("ca.crt");
    let quorate =
        |folder: &Path, args: &[&str]| run_in(folder, &[args, &["--node", &addr]].concat(), &[]);
    assert_eq!(quorate(here, &["put", "cat", "meow"]).code, Some(0));
    let found = quorate(elsewhere.path(), &["get", "cat", "--ca", ca.to_str().unwrap()]);
    assert_eq!((found.code, &*found.stdout), (Some(0), "meow"), "{found:?}");
    assert_eq!(quorate(elsewhere.path(), &["get", "cat"]).code, Some(1));

    // In the folder of nodes.json the command sends the node's own certificate, which authenticates an operator.
    let status = quorate(here, &["status"]);
    assert!(status.code == Some(0) && status.stdout.matches("ready").count() == 3, "{status:?}");
    let anonymous = quorate(elsewhere.path(), &["status", "--ca", ca.to_str().unwrap()]);
    assert!(anonymous.stderr.contains("client certificate"), "{anonymous:?}");
    assert_eq!(anonymous.code, Some(1));
}

#[test]
#[ignore = "slow"]
fn a_node_with_a_certificate_of_another_authority_is_refused() {
    let (mut cluster, ca) = lay_out(3);
    start(&mut cluster);
    wait_for_write(&cluster, "n1", 3);
    cluster.stop("n3");
    let folder = cluster.folder().to_owned();
    let other = self::ca();
    write_certificate(&folder, &other, "n3", &[]);
    // n3 trusts both authorities, and the other nodes only the first one.
    let config = fs::read_to_string(folder.join("nodes.json")).unwrap();
    fs::write(folder.join("nodes.json"), config.replace("ca.crt", "both.crt")).unwrap();
    fs::write(folder.join("both.crt"), other.pem() + &ca.pem()).unwrap();
    cluster.spawn("n3");
    eventually("n3 logs that its certificate is refused", PATIENCE, || {
        cluster.node("n3").log().contains("alert")
    });
    wait_for_write(&cluster, "n1", 2);
    eventually("n1 logs why it refuses n3", PATIENCE, || {
        cluster.node("n1").log().contains("invalid peer certificate")
    });
    cluster.kill("n3");
    write_certificate(&folder, &ca, "n3", &[]);
    cluster.spawn("n3");
    wait_until_ready(&cluster, "n3");
    wait_for_write(&cluster, "n1", 3);
}

#[test]
fn sighup_reloads_a_valid_certificate_and_ignores_an_invalid_one() {
    let (mut cluster, ca) = lay_out(1);
    start(&mut cluster);
    let folder = cluster.folder().to_owned();
    let pid = cluster.node("n1").pid();
    let renewed = client(&cluster, &[("n1", "renewed.example")]);
    let get = || block_on(renewed.get(b"cat", &GetOptions::default()));
    assert!(get().is_err(), "the certificate does not have the name yet");

    write_certificate(&folder, &ca, "n1", &["renewed.example"]);
    assert!(signal(pid, Signal::HUP));
    eventually_some("the renewed certificate is used", PATIENCE, get);

    fs::write(folder.join("n1.crt"), "nonsense").unwrap();
    assert!(signal(pid, Signal::HUP));
    eventually("the invalid certificate is reported", PATIENCE, || {
        cluster.node("n1").log().contains("still using the old certificates")
    });
    get().unwrap();
}

#[test]
fn a_renewed_certificate_is_used_without_a_signal_once_its_key_has_arrived() {
    let (mut cluster, ca) = lay_out(1);
    start(&mut cluster);
    let new = tempfile::tempdir().unwrap();
    write_certificate(new.path(), &ca, "n1", &["renewed.example"]);
    let install = |name| fs::copy(new.path().join(name), cluster.folder().join(name)).unwrap();
    let get =
        |name| block_on(client(&cluster, &[("n1", name)]).get(b"cat", &GetOptions::default()));

    install("n1.crt");
    cluster.node("n1").wait_for_log("still using the old certificates");
    get("n1").unwrap();
    install("n1.key");
    eventually_some("the renewed certificate is used", PATIENCE, || get("renewed.example"));
}

#[test]
fn a_node_does_not_start_if_others_can_read_its_private_key() {
    let (cluster, _ca) = lay_out(1);
    let key = cluster.folder().join("n1.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).unwrap();
    let data_dir = cluster.node("n1").data_dir().to_str().unwrap().to_owned();
    let args = ["serve", "--id", "n1", "--data-dir", &data_dir];
    let refused = run_in(cluster.folder(), &args, &[]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    for word in ["tls.key", "n1.key", "chmod 600"] {
        assert!(refused.stderr.contains(word), "{refused:?}");
    }
}

#[test]
#[ignore = "slow"]
fn tls_is_turned_on_one_node_at_a_time() {
    let mut cluster = Cluster::of(3).redis().secret(&"s".repeat(40)).start();
    let ca = ca();
    fs::write(cluster.folder().join("ca.crt"), ca.pem()).unwrap();
    set_field(&cluster, "tls", json!({"cert": "{id}.crt", "key": "{id}.key", "ca": "ca.crt"}));
    for is_optional in [true, false] {
        set_field(&cluster, "tls_optional", is_optional.into());
        for id in ["n1", "n2", "n3"] {
            write_certificate(cluster.folder(), &ca, id, &[]);
            cluster.stop(id);
            cluster.spawn(id);
            wait_until_ready(&cluster, id);
            wait_for_write(&cluster, id, 3);
            let node = cluster.node(id);
            node.redis().expect(
                "PING",
                if is_optional { "+PONG" } else { "-ERR this node speaks TLS only" },
            );
            if is_optional {
                assert!(node.json("/cluster").to_string().contains("Remove tls_optional"));
                eventually("n3 reaches all nodes", PATIENCE, || {
                    cluster.node("n3").request("PUT", "/kv/a?w=all&sloppy=false", "").status == 204
                });
            }
        }
    }
}
