//! TLS that is set in code.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use quorate_client::{Client, ClientOptions, ClientTls, Token};
use quorate_kv::{BackupOptions, ClientToken, Config, LayoutChange, Node, TlsFiles};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

use crate::{
    clusters::{IDS, LONG, start},
    node::free_addrs,
    security::status,
};

/// Creates a new CA and the certificates of all nodes.
fn issue(dir: &Path) -> TlsFiles {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let [cert, key, ca_path] = ["{id}.crt", "{id}.key", "ca.crt"].map(|name| dir.join(name));
    let files = TlsFiles { cert, key, ca: ca_path };
    fs::write(&files.ca, ca.pem()).unwrap();
    for id in IDS {
        let own = files.of(id.parse().unwrap());
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new([id.to_owned(), "127.0.0.1".to_owned()]).unwrap();
        fs::write(own.cert, params.signed_by(&key, &ca).unwrap().pem()).unwrap();
        fs::write(&own.key, key.serialize_pem()).unwrap();
        fs::set_permissions(own.key, fs::Permissions::from_mode(0o600)).unwrap();
    }
    files
}

fn client(addr: &str, files: &TlsFiles, token: &str) -> Client {
    let tls = Some(ClientTls::new(&fs::read(&files.ca).unwrap()).unwrap());
    Client::fixed([addr], ClientOptions { tls, token: Token::new(token), ..Default::default() })
        .unwrap()
}

#[tokio::test]
async fn a_node_joins_over_tls_and_clients_need_tls_and_a_token() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let files = issue(dir.path());
    let secure = |config: Config| {
        config.with_tls(files.clone()).with_client_token(ClientToken::new("sesame"))
    };
    let first = start(dir.path(), "n1", secure(Config::new("n1", [("n1", &addrs[0])]))).await;
    first.put("cat", "meow").await.unwrap();
    let second = start(dir.path(), "n2", secure(Config::join("n2", &addrs[1], &addrs[0]))).await;
    first.change_layout(&LayoutChange::new().add_node("n2").with_n(2)).await.unwrap();
    first.wait_for_layout(LONG).await.unwrap();
    let backup = second.backup(dir.path().join("backup"), &BackupOptions::default()).await;
    assert_eq!(backup.unwrap().values, 1);

    let addr = &addrs[1];
    let options = &Default::default();
    let found = client(addr, &files, "sesame").get(b"cat", options).await;
    assert_eq!(found.unwrap().unwrap().value, "meow");
    assert_eq!(status(client(addr, &files, "").get(b"cat", options).await), 401);
    let plain = ClientOptions { token: Token::new("sesame"), ..Default::default() };
    assert!(Client::fixed([addr], plain).unwrap().get(b"cat", options).await.is_err());
}

#[tokio::test]
async fn certificates_are_reloaded_unless_they_are_invalid() {
    let dir = tempfile::tempdir().unwrap();
    let files = issue(dir.path());
    let node = start(dir.path(), "n1", Config::single().with_tls(files.clone())).await;
    let addr = node.addr().unwrap().to_string();
    let is_trusted = async || client(&addr, &files, "").get_text(&addr, "/health").await.is_ok();

    issue(dir.path());
    assert!(!is_trusted().await);
    node.reload_tls().unwrap();
    assert!(is_trusted().await);

    fs::write(dir.path().join("n1.crt"), "damaged").unwrap();
    assert!(node.reload_tls().is_err());
    assert!(is_trusted().await);
    let error =
        Node::start(dir.path().join("other"), Config::single().with_tls(files.clone())).await;
    assert!(error.err().unwrap().to_string().contains("n1.crt"));
}
