use std::{
    env,
    io::{BufRead, BufReader, Write},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, ChildStdout, Command, Stdio},
};

use quorate_kv::{Config, Node, StartError};

#[test]
fn a_node_keeps_its_data_after_a_restart_and_supports_atomic_mode() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let node = Node::start(dir.path(), Config::single()).await.unwrap();
        let first = node.put(b"cat", b"meow").await.unwrap();
        assert!(node.delete(b"dog").await.unwrap() > first);
        node.stop().await.unwrap();

        let node = Node::start(dir.path(), Config::single().atomic()).await.unwrap();
        assert_eq!(node.get(b"cat").await.unwrap().unwrap(), "meow");
        assert_eq!(node.get(b"dog").await.unwrap(), None);
        assert!(node.put(b"cat", b"purr").await.unwrap() > first);
        assert_eq!(node.get(b"cat").await.unwrap().unwrap(), "purr");
        let second = Node::start(dir.path(), Config::single()).await;
        assert!(matches!(second, Err(StartError::Node(_))), "the directory is in use");
    });
}

#[test]
fn an_invalid_configuration_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    for config in [
        Config::new("n1", [("n1", "no address")]),
        Config::new("n2", [("n1", "127.0.0.1:7001")]),
        Config::new("n1", [("n1", "192.0.2.1:7001")]), // a public address without a secret
        Config::load("n1", dir.path().join("nodes.json")),
    ] {
        let started = runtime.block_on(Node::start(dir.path(), config.clone()));
        assert!(started.is_err(), "{config:?}");
    }
}

/// A process of the example `member`.
struct Member {
    process: Child,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
}

impl Member {
    fn start(id: &str, dir: &Path, addrs: &[String]) -> Self {
        let mut process = Command::new(program())
            .arg(id)
            .arg(dir.join(id))
            .args(addrs)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let requests = process.stdin.take().unwrap();
        let answers = process.stdout.take().unwrap();
        Self { process, requests, answers: BufReader::new(answers) }
    }

    fn ask(&mut self, request: &str) -> String {
        writeln!(self.requests, "{request}").unwrap();
        let mut answer = String::new();
        self.answers.read_line(&mut answer).unwrap();
        answer.trim_end().to_owned()
    }

    fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The path of the example. `cargo test` builds it, but `cargo test --test it` does not.
fn program() -> PathBuf {
    let test = env::current_exe().unwrap();
    // Tests are in `<profile>/build/<package>/<hash>/out`.
    let profile = test.ancestors().nth(5).unwrap();
    let program = profile.join("examples/member");
    if !program.exists() {
        let name =
            if profile.ends_with("debug") { "dev".as_ref() } else { profile.file_name().unwrap() };
        let built = Command::new(env!("CARGO"))
            .args(["build", "--package", "quorate-kv", "--example", "member", "--profile"])
            .arg(name)
            .arg("--target-dir")
            .arg(profile.parent().unwrap())
            .status();
        assert!(built.unwrap().success());
    }
    program
}

/// Unused addresses. All ports are bound at the same time, so that they differ.
pub(crate) fn free_addrs() -> Vec<String> {
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect()
}

#[test]
fn a_cluster_of_three_programs_works_with_any_two_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let addrs = free_addrs();
    let start = |id| Member::start(id, dir.path(), &addrs);
    let [mut first, mut second, mut third] = ["n1", "n2", "n3"].map(start);
    let stored = first.ask("put cat meow");
    assert!(stored.starts_with("stored as "), "{stored}");
    assert_eq!(third.ask("get cat"), "found meow");

    third.kill();
    for number in 0..20 {
        let stored = first.ask(&format!("put key-{number} {number}"));
        assert!(stored.starts_with("stored as "), "{stored}");
        assert_eq!(second.ask(&format!("get key-{number}")), format!("found {number}"));
    }
    assert!(second.ask("delete cat").starts_with("deleted as "));

    let mut third = start("n3");
    assert_eq!(third.ask("get cat"), "found nothing");
    assert_eq!(third.ask("get key-19"), "found 19");
    // Any two of the three nodes are a quorum.
    first.kill();
    assert_eq!(second.ask("get key-7"), "found 7");
    assert!(third.ask("put cat purr").starts_with("stored as "));
}
