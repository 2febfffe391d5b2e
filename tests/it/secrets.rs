//! Clusters with a secret, and client tokens.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    os::unix::fs::{PermissionsExt, symlink},
};

use rustix::process::Signal;
use serde_json::json;

use quorate_tests::{
    Cluster, PATIENCE, Reply, can_mount, eventually, eventually_some, free_ports, request,
    request_with, run_in, signal,
};

const A: &str = "a-secret-of-32-characters-or-more";
const B: &str = "the-next-secret-of-that-cluster--";
const OTHER: &str = "the-secret-of-some-other-cluster-";

/// Waits until a write to each node is acknowledged by all three replicas.
fn wait_until_connected(cluster: &Cluster, value: &str) {
    for node in cluster.nodes() {
        eventually_some(&format!("{value}: {} reaches all", node.id()), PATIENCE, || {
            let reply = node.request("PUT", "/kv/cat?w=3&sloppy=false&timeout_ms=1000", value);
            if reply.status == 204 { Ok(()) } else { Err(reply.text()) }
        });
        assert_eq!(node.get("cat").body, value.as_bytes());
    }
}

fn with_bearer(cluster: &Cluster, line: &str, secret: &str, body: &str) -> Reply {
    let (method, path) = line.split_once(' ').unwrap();
    let bearer = format!("Authorization: Bearer {secret}");
    request_with(cluster.node("n1").addr(), method, path, &[&bearer], body.as_bytes()).unwrap()
}

#[test]
fn a_cluster_with_a_secret_works_and_does_not_log_it() {
    let cluster = Cluster::of(3).secret(A).start();
    wait_until_connected(&cluster, "meow");
    let status = cluster.node("n1").request("GET", "/admin/status", "").json();
    assert_eq!((&status["authenticated"], &status["insecure"]), (&true.into(), &false.into()));
    for node in cluster.nodes() {
        node.wait_for_log("connected to a peer");
        assert!(!node.log().contains(A), "{}", node.log());
    }
}

#[test]
fn commands_send_the_client_token() {
    let cluster =
        Cluster::of(3).field("client_auth", "token").field("client_tokens", json!([A])).start();
    let addr = cluster.node("n1").addr().to_string();
    let run = |args: &[&str], env: &[(&str, &str)]| {
        run_in(cluster.folder(), &[args, &["--node", &addr]].concat(), env)
    };
    let put = &["put", "cat", "meow"];
    assert_eq!(run(put, &[]).code, Some(1), "without a token");
    assert_eq!(run(put, &[("QUORATE_TOKEN", OTHER)]).code, Some(1), "with a wrong token");
    assert_eq!(run(put, &[("QUORATE_TOKEN", A)]).code, Some(0));
    let got = run(&["get", "cat", "--token", &format!("{A}\n")], &[]);
    assert_eq!((got.code, got.stdout.as_str()), (Some(0), "meow"));
    let exported = run(&["export", "--quick", "--token", A], &[]);
    assert_eq!((exported.code, exported.stdout.lines().count()), (Some(0), 1), "{exported:?}");
    let commented = format!("# for the shop\n{A}\n");
    assert_eq!(run(put, &[("QUORATE_TOKEN", &commented)]).code, Some(0));
    assert_eq!(run(&["delete", "cat", "--token", A], &[]).code, Some(0));
}

#[test]
fn peer_and_operator_paths_require_the_secret() {
    let cluster = Cluster::of(1).secret(&format!("{A} {B}")).start();
    let addr = cluster.node("n1").addr();
    let calls = [("POST /internal/get", r#"{"key":"cat"}"#), ("GET /debug/hints", "")];
    for (line, body) in calls {
        let (method, path) = line.split_once(' ').unwrap();
        let refused = request(addr, method, path, body.as_bytes()).unwrap().expect_status(401);
        let wrong = with_bearer(&cluster, line, OTHER, body).expect_status(401);
        assert_eq!(refused.body, wrong.body);
        with_bearer(&cluster, line, A, body).expect_status(200);
        with_bearer(&cluster, line, B, body).expect_status(200);
    }
    for path in ["/health", "/ready"] {
        request(addr, "GET", path, b"").unwrap().expect_status(200);
    }
    request(addr, "PUT", "/kv/cat", b"meow").unwrap().expect_status(204);
}

#[test]
fn the_status_command_sends_the_secret_of_the_environment_or_configuration() {
    let cluster = Cluster::of(2).secret(A).start();
    let addr = cluster.node("n1").addr().to_string();
    let status = |env: &[(&str, &str)], more: &[&str]| {
        run_in(cluster.folder(), &[&["status", "--node", &addr], more].concat(), env)
    };
    let refused = status(&[], &[]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    let allowed = status(&[("QUORATE_CLUSTER_SECRET", A)], &[]);
    assert!(allowed.code == Some(0) && allowed.stdout.matches("ready").count() == 2, "{allowed:?}");

    let file = cluster.folder().join("other.json");
    let nodes = r#"{"nodes": [{"id": "n1", "addr": "127.0.0.1:1"}], "cluster_secret": "#;
    fs::write(&file, format!("{nodes}\"{A}\"}}")).unwrap();
    let allowed = status(&[], &["--config", "other.json"]);
    assert!(allowed.code == Some(0) && allowed.stdout.matches("ready").count() == 2, "{allowed:?}");
}

#[test]
fn a_node_with_a_wrong_secret_is_refused_and_both_nodes_log_the_reason() {
    let mut cluster = Cluster::of(3).secret(A).start();
    wait_until_connected(&cluster, "before");
    cluster.stop("n3");
    cluster.give_secret("n3", OTHER);
    cluster.spawn("n3");
    let wait_for_log = |id: &str, text: &str| cluster.node(id).wait_for_log(text);
    wait_for_log("n3", "node n1 proves none of the cluster secrets of node n3");
    wait_for_log("n3", "node n2 proves none of the cluster secrets of node n3");
    wait_for_log("n1", "node n3 proves none of the cluster secrets of node n1");
    wait_for_log("n1", "the peer ended the handshake when it was to prove");
    assert!(!cluster.node("n3").is_ready(), "n3 has no quorum");
    cluster.node("n1").put("cat", "after").expect_status(204);
    assert_eq!(cluster.node("n2").get("cat").body, b"after");
    for id in ["n1", "n3"] {
        let log = cluster.node(id).log();
        assert!(!log.contains(A) && !log.contains(OTHER), "{log}");
    }

    cluster.kill("n3");
    cluster.give_secret("n3", A);
    cluster.start("n3");
    wait_until_connected(&cluster, "again");
}

#[test]
#[ignore = "slow"]
fn a_secret_can_be_replaced_by_a_rolling_restart() {
    let mut cluster = Cluster::of(3).secret(A).start();
    for step in [format!("{A} {B}"), format!("{B} {A}"), B.to_owned()] {
        for id in ["n1", "n2", "n3"] {
            cluster.stop(id);
            cluster.give_secret(id, &step);
            cluster.start(id);
            wait_until_connected(&cluster, id);
        }
    }
    with_bearer(&cluster, "GET /debug/hints", A, "").expect_status(401);
}

#[test]
fn with_a_secret_a_node_may_listen_on_a_public_address() {
    let port = free_ports(1)[0];
    let config = format!(
        r#"{{"nodes": [{{"id": "n1", "addr": "127.0.0.1:{port}"}}, {{"id": "n2", "addr": "192.0.2.1:1"}}], "client_auth": "none"}}"#
    );
    let listen = format!("0.0.0.0:{port}");
    let mut cluster = Cluster::of(1).option("--listen", &listen).secret(A).lay_out();
    fs::write(cluster.folder().join("nodes.json"), config).unwrap();
    cluster.spawn("n1");
    eventually("n1 listens", PATIENCE, || {
        cluster.node("n1").log().contains(&format!("n1 listening on http://{listen}"))
    });
    let addr = ([127, 0, 0, 1], port).into();
    request(addr, "GET", "/health", b"").unwrap().expect_status(200);
    request(addr, "GET", "/admin/status", b"").unwrap().expect_status(401);
}

#[test]
fn the_option_insecure_is_shown_in_the_log_and_the_status() {
    let cluster = Cluster::of(1).flag("--insecure").start();
    let status = cluster.node("n1").request("GET", "/admin/status", "").json();
    assert_eq!((&status["authenticated"], &status["insecure"]), (&false.into(), &true.into()));
    cluster.node("n1").wait_for_log("--insecure: every program that reaches this node");
}

#[test]
fn a_secret_file_that_others_can_read_is_refused() {
    let mut cluster = Cluster::of(2).field("cluster_secret_file", "secret").lay_out();
    let secret = cluster.folder().join("secret");
    fs::write(&secret, format!("{A}\n{B}\n")).unwrap();
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    let data_dir = cluster.node("n1").data_dir().to_str().unwrap().to_owned();
    let args = ["serve", "--id", "n1", "--data-dir", &data_dir];
    let refused = run_in(cluster.folder(), &args, &[]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("chmod 600"), "{refused:?}");

    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.start_all();
    with_bearer(&cluster, "GET /debug/hints", B, "").expect_status(200);
}

/// Mounts a secret in the folder `$0` as container runtimes do, with the mode `$1`, and runs a command as a user who has only group
/// access to the secret.
const IN_A_CONTAINER: &str = r#"
set -e
volume=$0/volume
mkdir "$volume"
mount -t tmpfs -o mode=755 tmpfs "$volume"
mkdir "$volume/..1"
cp "$0/secret" "$volume/..1/secret"
chown 0:2000 "$volume/..1/secret"
chmod "$1" "$volume/..1/secret"
ln -s ..1 "$volume/..data"
ln -s ..data/secret "$volume/secret"
mount -o remount,ro "$volume"
cp "$2" "$0/quorate" # because the user may not have access to the original
shift 2
exec setpriv --reuid 1999 --regid 1999 --groups 2000 "$0/quorate" "$@"
"#;

#[test]
fn secrets_are_accepted_as_kubernetes_and_docker_mount_them() {
    if !can_mount() {
        eprintln!("skipped: mounting a secret needs Linux and root");
        return;
    }
    for (what, mode) in [
        ("Kubernetes, with defaultMode and fsGroup", "0440"),
        ("Kubernetes by default", "0644"),
        ("Docker by default", "0444"),
    ] {
        let mut cluster = Cluster::of(1).field("cluster_secret_file", "volume/secret").lay_out();
        let folder = cluster.folder().to_owned();
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
        fs::write(folder.join("secret"), A).unwrap();
        let launcher =
            ["unshare", "--mount", "sh", "-c", IN_A_CONTAINER, folder.to_str().unwrap(), mode];
        cluster.launch_by("n1", launcher.map(str::to_owned).into());
        cluster.start("n1");
        assert_eq!(with_bearer(&cluster, "GET /debug/hints", A, "").status, 200, "{what}");
    }
}

/// Runs the binary as the user of the container image.
const AS_THE_IMAGES_USER: &str = r#"
cp "$0" quorate # because the user may not have access to the original
exec setpriv --reuid 65532 --regid 65532 --clear-groups ./quorate "$@"
"#;

#[test]
fn the_advice_for_a_compose_secret_makes_it_readable() {
    if !can_mount() {
        eprintln!("skipped: running as another user needs Linux and root");
        return;
    }
    // Compose mounts the file with the owner and mode that it has on the host.
    for mode in [0o644, 0o600] {
        let mut cluster = Cluster::of(1).field("cluster_secret_file", "secret").lay_out();
        let folder = cluster.folder().to_owned();
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();
        fs::write(folder.join("secret"), A).unwrap();
        fs::set_permissions(folder.join("secret"), fs::Permissions::from_mode(mode)).unwrap();
        std::os::unix::fs::chown(folder.join("secret"), Some(1000), Some(1000)).unwrap();
        let script = format!("cd '{}'{AS_THE_IMAGES_USER}", folder.display());
        cluster.launch_by("n1", vec!["sh".to_owned(), "-c".to_owned(), script]);
        cluster.spawn("n1");
        eventually("the node exits", PATIENCE, || cluster.ended("n1").is_some());

        let log = cluster.node("n1").log();
        let advice = &log[log.find("chown ").expect(&log)..];
        let (command, _) = advice.split_once(" (for a Compose secret").expect(&log);
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-c", command]).current_dir(&folder).status().unwrap().success());
        cluster.start("n1");
        assert_eq!(with_bearer(&cluster, "GET /debug/hints", A, "").status, 200, "{mode:o}");
    }
}

#[test]
fn sighup_reloads_secrets_and_tokens() {
    let mut cluster = Cluster::of(3)
        .field("cluster_secret_file", "secret")
        .field("client_auth", "token")
        .field("client_tokens", json!([{ "file": "token" }]))
        .lay_out();
    let folder = cluster.folder().to_owned();
    let write = |file: &str, text: &str| {
        fs::write(folder.join(file), text).unwrap();
        fs::set_permissions(folder.join(file), fs::Permissions::from_mode(0o600)).unwrap();
    };
    write("secret", A);
    let [old, new] = ["the-old-client-token", "the-new-client-token"];
    write("token", old);
    cluster.start_all();

    let mut reloads = 0;
    let mut reload = |cluster: &Cluster| {
        reloads += 1;
        for node in cluster.nodes() {
            assert!(signal(node.pid(), Signal::HUP));
            eventually("the files are reloaded", PATIENCE, || {
                node.log().matches("read the tokens and secrets again").count() == reloads
            });
        }
    };
    // Which of the two tokens and the two secrets are accepted.
    let accepted = |cluster: &Cluster| {
        let status = |line, credential| with_bearer(cluster, line, credential, "").status;
        let [old, new] = [old, new].map(|token| status("GET /kv/cat", token) != 401);
        [old, new, status("GET /debug/hints", A) == 200, status("GET /debug/hints", B) == 200]
    };
    assert_eq!(accepted(&cluster), [true, false, true, false]);

    write("secret", &format!("{A}\n{B}\n"));
    write("token", &format!("{old}\n{new}\n"));
    reload(&cluster);
    assert_eq!(accepted(&cluster), [true; 4]);

    write("secret", &format!("{B}\n{A}\n"));
    reload(&cluster);
    write("secret", B);
    write("token", new);
    reload(&cluster);
    assert_eq!(accepted(&cluster), [false, true, false, true]);

    // New connections between nodes use the new secret.
    cluster.kill("n3");
    cluster.start("n3");
    eventually("n1 reaches all nodes", PATIENCE, || {
        let put = "PUT /kv/cat?w=3&sloppy=false";
        with_bearer(&cluster, put, new, "meow").status == 204
    });

    write("secret", "short");
    assert!(signal(cluster.node("n1").pid(), Signal::HUP));
    eventually("the invalid secret is reported", PATIENCE, || {
        cluster.node("n1").log().contains("still using the old tokens and secrets")
    });
    assert_eq!(accepted(&cluster), [false, true, false, true]);
}

#[test]
fn emptying_a_token_file_ends_polls_and_watches_and_keeps_the_node_closed() {
    let mut cluster = Cluster::of(1)
        .field("client_auth", "token")
        .field("client_tokens", json!([{ "file": "token" }]))
        .field("operator_tokens", json!([{ "file": "token" }]))
        .flag("--new-cluster")
        .lay_out();
    let file = cluster.folder().join("token");
    fs::write(&file, A).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    cluster.start("n1");
    let node = cluster.node("n1");
    let addr = cluster.node("n1").addr();
    eventually("polls are served", PATIENCE, || {
        with_bearer(&cluster, "GET /kv/cat?wait_ms=1", A, "").status == 404
    });
    let open = |path: &str| {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = format!("GET {path} HTTP/1.0\r\nAuthorization: Bearer {A}\r\n\r\n");
        socket.write_all(head.as_bytes()).unwrap();
        BufReader::new(socket).lines().map(Result::unwrap)
    };
    let mut poll = open("/kv/cat?wait_ms=60000");
    let mut watch = open("/watch");
    assert_eq!(watch.next().unwrap(), "HTTP/1.0 200 OK");

    fs::write(&file, "").unwrap();
    assert!(signal(node.pid(), Signal::HUP));
    assert_eq!(poll.next().unwrap(), "HTTP/1.0 401 Unauthorized");
    assert!(watch.nth(100).is_none(), "the stream ends");
    node.wait_for_log("contains no token");
    for path in ["/kv/cat", "/admin/status", "/debug/hints"] {
        with_bearer(&cluster, &format!("GET {path}"), A, "").expect_status(401);
        request(addr, "GET", path, b"").unwrap().expect_status(401);
    }
}

#[test]
fn a_swapped_token_file_is_reloaded_without_a_signal_and_an_edited_configuration_is_not() {
    let mut cluster = Cluster::of(1)
        .field("client_auth", "token")
        .field("client_tokens", json!([{ "file": "..data/token" }]))
        .lay_out();
    let root = cluster.folder().to_owned();
    // The kubelet updates a mounted Secret in this way.
    let mount = |token: &str| {
        let file = root.join(token).join("token");
        fs::create_dir(root.join(token)).unwrap();
        fs::write(&file, token).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        symlink(token, root.join("..new")).unwrap();
        fs::rename(root.join("..new"), root.join("..data")).unwrap();
    };
    mount("old");
    cluster.start_all();
    let accepted =
        || ["old", "new"].map(|it| with_bearer(&cluster, "GET /kv/cat", it, "").status != 401);

    fs::write(root.join("nodes.json"), r#"{"field_of_a_later_release": 1}"#).unwrap();
    fs::remove_dir_all(root.join("old")).unwrap();
    cluster.node("n1").wait_for_log("still using the old tokens");
    assert_eq!(accepted(), [true, false]);
    mount("new");
    eventually("the token is replaced", PATIENCE, || accepted() == [false, true]);
}

#[test]
fn a_public_client_address_needs_tokens_or_an_explicit_choice() {
    let public = format!("0.0.0.0:{}", free_ports(1)[0]);
    let cluster = Cluster::of(1).lay_out();
    for option in ["--listen", "--redis-addr"] {
        let args = ["serve", "--id", "n1", option, &public];
        let refused = run_in(cluster.folder(), &args, &[("QUORATE_CLUSTER_SECRET", A)]);
        assert!(refused.code == Some(2) && refused.stderr.contains("client_tokens"), "{refused:?}");
    }
    let builder = || Cluster::of(1).option("--listen", &public).secret(A);
    for builder in [builder().flag("--insecure"), builder().field("client_tokens", json!([B]))] {
        let mut cluster = builder.lay_out();
        cluster.spawn("n1");
        cluster.node("n1").wait_for_log("n1 listening on");
    }
}

#[test]
#[ignore = "slow"]
fn a_missing_token_file_fails_the_check_but_does_not_block_a_revocation() {
    let mut cluster = Cluster::of(1)
        .field("client_tokens", json!([{ "file": "reports" }, { "file": "shop" }]))
        .lay_out();
    let folder = cluster.folder().to_owned();
    let write = |file: &str, text: &str| {
        let new = folder.join("new");
        fs::write(&new, text).unwrap();
        fs::set_permissions(&new, fs::Permissions::from_mode(0o600)).unwrap();
        fs::rename(new, folder.join(file)).unwrap();
    };
    write("reports", OTHER);
    write("shop", A);
    cluster.start_all();
    let accepted =
        || [OTHER, A, B].map(|it| with_bearer(&cluster, "GET /kv/k", it, "").status != 401);
    let check = || run_in(&folder, &["status", "--check"], &[]);
    request(cluster.node("n1").addr(), "GET", "/kv/k", b"").unwrap().expect_status(401);

    fs::remove_file(folder.join("reports")).unwrap();
    write("shop", B);
    eventually("the token is replaced", PATIENCE, || accepted() == [true, false, true]);
    eventually("the check fails", PATIENCE, || {
        let checked = check();
        checked.code == Some(1) && checked.stderr.contains("reload of n1")
    });
    write("reports", OTHER);
    eventually("the check passes", PATIENCE, || check().code == Some(0));
}

#[test]
fn an_error_does_not_repeat_the_password_in_the_address_of_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let addr = format!("127.0.0.1:{}", free_ports(1)[0]);
    for node in [
        format!("http://default:{A}@{addr}"),
        format!("{A}@{addr}"),
        format!("http://{A}@{addr},http://{A}@{addr}"),
    ] {
        for failed in [
            run_in(folder.path(), &["get", "cat"], &[("QUORATE_NODE", &node)]),
            run_in(folder.path(), &["get", "cat", "--node", &node], &[]),
        ] {
            assert!(failed.code != Some(0) && !failed.stderr.contains(A), "{failed:?}");
        }
    }
}

#[test]
fn a_client_token_does_not_show_where_the_archives_are() {
    let cluster = Cluster::of(1).secret(A).field("client_tokens", json!([B])).start();
    for name in ["private-one", "private-two"] {
        let report = format!("POST /admin/last-backup?complete_s=1000&follower=1&archive={name}");
        assert!(with_bearer(&cluster, &report, A, "").status < 300);
    }
    let page = |line, token| with_bearer(&cluster, line, token, "").expect_status(200).text();
    assert!(page("GET /admin/cluster", A).contains("The archive private-one"));
    let for_clients = page("GET /cluster", B);
    assert!(for_clients.contains("archive_stalled"), "{for_clients}");
    assert!(!for_clients.contains("private-"), "{for_clients}");
}

#[test]
fn a_failed_request_does_not_log_its_key() {
    let mut cluster = Cluster::of(2).start();
    cluster.kill("n2");
    let node = cluster.node("n1");
    assert!(node.request("PUT", "/kv/session-4711?w=2&sloppy=false", "meow").status >= 500);
    node.wait_for_log("/kv/{key}");
    assert!(!node.log().contains("session-4711"), "{}", node.log());
}
