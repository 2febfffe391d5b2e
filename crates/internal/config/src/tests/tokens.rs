use std::{fs, os::unix::fs::PermissionsExt, path::PathBuf};

use tempfile::TempDir;

use super::*;

const A: &str = "0123456789abcdef0123456789abcdef";
const B: &str = "fedcba9876543210fedcba9876543210";

/// Creates a directory with a `nodes.json` and the given owner-only files.
fn folder(fields: &str, files: &[(&str, &str)]) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o700)).unwrap();
    let path = folder.path().join("nodes.json");
    fs::write(&path, format!("{{{NODES}{fields}}}")).unwrap();
    for (name, text) in files {
        let file = folder.path().join(name);
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    }
    (folder, path)
}

#[test]
fn a_secret_file_lies_beside_the_configuration_and_is_private() {
    let (folder, path) = folder(r#", "cluster_secret_file": "secret""#, &[("secret", A)]);
    let secrets = || ClusterConfig::load(&path).unwrap().access.cluster_secrets;
    assert_eq!(secrets(), [A]);
    let secret = folder.path().join("secret");
    // Two secrets, as during rotation, in the UTF-16 that PowerShell writes.
    let text = format!("\u{feff}{B}\r\n{A}\r\n");
    fs::write(&secret, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
    assert_eq!(secrets(), [B, A]);

    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    let error = ClusterConfig::load(&path).unwrap_err().to_string();
    assert!(error.contains("chmod 600") && error.contains("defaultMode 0440"), "{error}");
}

#[test]
fn clients_need_no_file_that_only_nodes_can_read() {
    let fields = r#", "cluster_secret_file": "secret", "operator_tokens": [{"file": "absent"}]"#;
    let (folder, path) = folder(fields, &[("secret", A)]);
    let secret = folder.path().join("secret");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    assert_eq!(ClusterConfig::load(&path).unwrap_err().problems.len(), 2);
    let config = ClusterConfig::load_for_client(&path).unwrap();
    assert_eq!((config.nodes.len(), config.access), (3, Access::default()));
    let [secret, token] = &config.warnings[..] else { panic!("{:?}", config.warnings) };
    assert!(secret.contains("chmod 600") && token.contains("absent"), "{:?}", config.warnings);

    fs::write(&path, "{}").unwrap();
    assert!(ClusterConfig::load_for_client(&path).is_err(), "there are no nodes");
}

#[test]
fn tokens_and_the_demand_for_them_belong_together() {
    assert_eq!(problem_of(r#", "client_auth": "token""#).0, "client_auth");
    let (field, _) = problem_of(r#", "client_auth": "token", "client_tokens": ["a b"]"#);
    assert_eq!(field, "client_tokens[0]");
    assert_eq!(problem_of(r#", "client_auth": "basic""#).0, "client_auth");
    assert_eq!(problem_of(r#", "client_auth": "none", "client_tokens": ["a"]"#).0, "client_auth");
    assert_eq!(problem_of(r#", "client_tokens": []"#).0, "client_tokens");
    let listed = with(r#", "client_tokens": ["abc"]"#).unwrap();
    assert_eq!(listed.access.clients, Some(vec![ClientToken::new("abc")]));
}

#[test]
fn a_client_token_may_be_limited_and_may_come_from_a_file() {
    let fields = r#", "client_auth": "token", "client_tokens": ["all",
        {"token": "reads", "read_only": true}, {"file": "app", "key_prefix": "app/"}]"#;
    let (_folder, path) = folder(fields, &[("app", &format!("{A}\n{B}\n"))]);
    let expected = vec![
        ClientToken::new("all"),
        ClientToken::new("reads").read_only(),
        ClientToken::new(A).with_key_prefix("app/"),
        ClientToken::new(B).with_key_prefix("app/"),
    ];
    assert_eq!(ClusterConfig::load(&path).unwrap().access.clients, Some(expected));
}

#[test]
fn monitoring_and_operator_tokens_are_as_long_as_secrets() {
    let fields =
        format!(r#", "monitoring_tokens": ["{A}"], "operator_tokens": [{{"token": "{B}"}}]"#);
    let access = with(&fields).unwrap().access;
    assert_eq!((access.monitors, access.operators), (vec![A.to_owned()], vec![B.to_owned()]));
    assert_eq!(access.clients, None);
    let (field, what) = problem_of(r#", "operator_tokens": ["sesame"]"#);
    assert_eq!(field, "operator_tokens[0]");
    assert!(what.contains("at least 32") && !what.contains("sesame"), "{what}");
}

#[test]
fn a_token_that_would_open_something_else_than_it_seems_is_refused() {
    for (tokens, field) in [
        (r#"["a", {"token": "a", "read_only": true}]"#, "client_tokens[1]"),
        (r#"[{"token": "a", "readonly": true}]"#, "client_tokens[0].readonly"),
        (r#"[{"token": "a", "read_only": "true"}]"#, "client_tokens[0].read_only"),
        (r#"[{"read_only": true}]"#, "client_tokens[0]"),
        (r#"[{"token": "a", "file": "/dev/null"}]"#, "client_tokens[0].file"),
        (r#"[12345]"#, "client_tokens[0]"),
    ] {
        let text = format!(r#"{{{NODES}, "client_auth": "token", "client_tokens": {tokens}}}"#);
        let found = problems(&text);
        assert!(found.iter().any(|(at, _)| at == field), "{tokens}: {found:?}");
        assert!(!format!("{found:?}").contains("12345"), "a token is never shown");
    }
}

#[test]
fn a_guarded_cluster_that_lets_every_client_in_is_warned_about_once() {
    let (_folder, path) = folder("", &[]);
    let secret = Some(Secret::new(A));
    let overrides = Overrides { cluster_secret: secret, ..Overrides::default() };
    let token = r#", "client_auth": "token", "client_tokens": ["t"]"#;
    let none = r#", "client_auth": "none""#;
    for (addr, more, expected) in
        [("10.0.0.1:9001", none, 1), ("10.0.0.1:9001", token, 0), ("127.0.0.1:9001", "", 0)]
    {
        let text = format!(r#"{{"nodes": [{{"id": "n1", "addr": "{addr}"}}]{more}}}"#);
        fs::write(&path, text).unwrap();
        let warnings = ClusterConfig::load_with(&path, &overrides).unwrap().warnings;
        let found = warnings.iter().filter(|warning| warning.contains("client_tokens")).count();
        assert_eq!(found, expected, "{addr} {more}: {warnings:?}");
    }
}

#[test]
fn every_credential_file_may_have_comments() {
    let fields = r#", "client_auth": "token", "client_tokens": [{"file": "f"}], "cluster_secret_file": "f",
        "operator_tokens": [{"file": "f"}], "monitoring_tokens": [{"file": "f"}]"#;
    for (text, expected) in [
        (format!("# retired {B}\n{A} # since May\n"), vec![A]),
        (format!("{A} {B}"), vec![A, B]),
        (format!("#{B}\n{A}"), vec![A]),
    ] {
        let (_folder, path) = folder(fields, &[("f", &text)]);
        let ClusterConfig { access, warnings: found, .. } = ClusterConfig::load(&path).unwrap();
        let clients = access.clients.iter().flatten().map(|it| it.text().to_owned()).collect();
        for credentials in [clients, access.operators, access.monitors, access.cluster_secrets] {
            assert_eq!(credentials, expected);
        }
        assert!(found.is_empty(), "{found:?}");
    }
}

#[test]
fn a_reload_may_revoke_the_last_token_of_a_role_which_then_stays_closed() {
    let mut current = Access::default();
    current.operators = vec![A.to_owned()];
    for list in [r#"[{"file": "empty"}]"#, r#"[{"file": "comment"}]"#, "[]"] {
        let fields = format!(
            r#", "client_auth": "token", "client_tokens": {list}, "operator_tokens": {list}"#
        );
        let (_folder, path) = folder(&fields, &[("empty", ""), ("comment", &format!("#{A}"))]);
        assert!(ClusterConfig::load(&path).is_err(), "{list}");
        current =
            ClusterConfig::reload(&path, &Overrides::default(), false, &current).unwrap().access;
        assert_eq!(current.clients, Some(Vec::new()));
        assert!(current.operators.is_empty() && current.requires_operator_token(), "{list}");
    }
}

#[test]
fn a_token_in_two_files_does_not_block_a_reload() {
    let fields = r#", "client_tokens": [{"file": "first"}, {"file": "second"}, {"file": "new"}]"#;
    let (_folder, path) = folder(fields, &[("first", A), ("second", A), ("new", B)]);
    assert!(ClusterConfig::load(&path).is_err());
    let reloaded = ClusterConfig::reload(&path, &Overrides::default(), false, &Access::default());
    let reloaded = reloaded.unwrap();
    assert_eq!(reloaded.access.clients, Some(vec![ClientToken::new(A), ClientToken::new(B)]));
    assert_eq!(reloaded.stale_files.len(), 1);
}

#[test]
fn a_node_starts_with_an_empty_token_file_if_the_role_has_another_token() {
    let fields = r#", "client_auth": "token", "client_tokens": [{"file": "empty"}, "kept"]"#;
    let (_folder, path) = folder(fields, &[("empty", "")]);
    let config = ClusterConfig::load(&path).unwrap();
    assert_eq!(config.access.clients, Some(vec![ClientToken::new("kept")]));
    assert_eq!(config.warnings, ["client_tokens[0].file: contains no token"]);
}

#[test]
fn no_reload_opens_a_role() {
    let fields = format!(r#", "client_tokens": ["a"], "operator_tokens": ["{A}"]"#);
    let current = with(&fields).unwrap().access;
    let reload = |fields| {
        let (_folder, path) = folder(fields, &[]);
        ClusterConfig::reload(&path, &Overrides::default(), false, &current)
    };
    let access = reload("").unwrap().access;
    assert_eq!(access.clients, Some(Vec::new()));
    assert!(access.operators.is_empty() && access.requires_operator_token());
    assert!(reload(r#", "client_auth": "none""#).unwrap_err().to_string().contains("restart"));
}

#[test]
fn a_reference_to_a_credential_is_not_one() {
    let missing = "/run/secrets/a-file-that-is-not-mounted";
    for fields in [
        r#", "client_tokens": ["shop"]"#,
        r#", "client_tokens": [{"token": "shop"}]"#,
        r#", "client_tokens": ["absent.token"]"#,
        r#", "client_tokens": ["${SHOP_TOKEN}"]"#,
        &format!(r#", "operator_tokens": ["{missing}"]"#),
        &format!(r#", "cluster_secret": "{missing}""#),
    ] {
        let (_folder, path) = folder(fields, &[("shop", A)]);
        let error = ClusterConfig::load(&path).unwrap_err().to_string();
        assert!(error.contains("would become the password"), "{error}");
    }
    assert!(with(r#", "client_tokens": ["/3q+7w/base64=="]"#).is_ok());
}

#[test]
fn a_configuration_with_credentials_must_be_private() {
    for (fields, has_credentials) in [
        (format!(r#", "cluster_secret": "{A}""#), true),
        (format!(r#", "operator_tokens": [{{"file": "f"}}, {{"token": "{B}"}}]"#), true),
        (r#", "client_tokens": ["a"]"#.to_owned(), true),
        (r#", "client_tokens": [{"file": "f"}]"#.to_owned(), false),
    ] {
        // Unlike `TMPDIR`, every user can enter this directory.
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let set_mode = |name: &str, mode| {
            let permissions = fs::Permissions::from_mode(mode);
            fs::set_permissions(directory.path().join(name), permissions).unwrap();
        };
        let path = directory.path().join("nodes.json");
        fs::write(&path, format!("{{{NODES}{fields}}}")).unwrap();
        fs::write(directory.path().join("f"), A).unwrap();
        set_mode("f", 0o600);
        for (directory_mode, file_mode, is_exposed) in
            [(0o755, 0o644, true), (0o755, 0o600, false), (0o700, 0o644, false)]
        {
            set_mode("", directory_mode);
            set_mode("nodes.json", file_mode);
            let is_rejected = ClusterConfig::load(&path).is_err();
            assert_eq!(is_rejected, has_credentials && is_exposed, "{fields} {file_mode:o}");
            assert!(ClusterConfig::load_for_client(&path).is_ok());
        }
    }
}

#[test]
fn a_credential_in_the_wrong_field_is_not_repeated() {
    for fields in [
        r#""cluster_secret_file": "SECRET""#,
        r#""client_tokens": [{"file": "SECRET"}]"#,
        r#""client_auth": "SECRET""#,
        r#""admin_auth": "SECRET""#,
        r#""redis_addr": "redis://default:SECRET@localhost:6379""#,
        r#""tls": {"cert": "c", "ca": "c", "key": "-----BEGIN PRIVATE KEY----- SECRET"}"#,
    ] {
        let error = with(&format!(", {}", fields.replace("SECRET", A))).unwrap_err().to_string();
        assert!(!error.contains(A), "{error}");
    }
}
