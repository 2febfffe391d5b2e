//! How the program answers to what it cannot do. What it can do is tested with whole clusters.

use std::process::{Command, Output};

fn quorate(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(args).output().expect("the program starts")
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn bad_usage_exits_with_two() {
    for args in [
        &["serve"][..],
        &["frobnicate"],
        &["get"],
        &["put", "a", "b", "c"],
        &["get", "a", "--node", "?"],
        &[],
    ] {
        let output = quorate(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {}", stderr(&output));
        assert!(output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn a_node_finds_the_configuration_of_the_local_cluster() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("data")).unwrap();
    let text = r#"{ "nodes": [{ "id": "n1", "addr": "127.0.0.1:1" }] }"#;
    std::fs::write(folder.path().join("data/nodes.json"), text).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["serve", "--id", "n1", "--join-as", "127.0.0.1:2"]);
    let output = command.current_dir(folder.path()).output().expect("the program starts");
    assert!(stderr(&output).contains("data/nodes.json has n1"), "{}", stderr(&output));
}

#[test]
fn help_and_version_are_no_failures() {
    for args in [["--help"].as_slice(), &["--version"], &["serve", "--help"], &["help", "cluster"]]
    {
        let output = quorate(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        assert!(!output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn shells_get_completions_and_man_gets_a_page_for_each_command() {
    for shell in ["bash", "fish", "zsh"] {
        let output = quorate(&["completions", shell]);
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        assert!(String::from_utf8_lossy(&output.stdout).contains("converge"), "{shell}");
    }
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.arg("man").arg(folder.path()).env("QUORATE_TOKEN", "a secret of this machine");
    assert!(command.status().unwrap().success());
    let page = std::fs::read_to_string(folder.path().join("quorate-put.1")).unwrap();
    assert!(page.contains("QUORATE_TOKEN") && !page.contains("a secret"), "{page}");
}
