//! Commands whose output is closed, on a full disk, or a terminal without colours.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Read,
    path::Path,
    process::{Command, Output, Stdio},
};

use quorate_tests::{
    Cluster, PATIENCE, eventually, eventually_some, free_ports, program, request, run, signal,
};
use rustix::{
    fs::{CWD, Mode, OFlags, openat},
    process::Signal,
    pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt},
};

/// The exit code of Rust programs after a panic.
const PANICKED: Option<i32> = Some(101);

fn full() -> Stdio {
    File::options().write(true).open("/dev/full").unwrap().into()
}

fn closed() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

/// All commands in the help.
fn listed() -> BTreeSet<String> {
    let help = run(&["--help"]).stdout;
    let (_, commands) = help.split_once("Commands:\n").unwrap();
    let lines = commands.lines().take_while(|line| !line.is_empty());
    let names = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

#[test]
#[ignore = "slow"]
#[cfg(target_os = "linux")]
fn no_command_panics_if_its_output_is_closed_or_on_a_full_disk() {
    let cluster = Cluster::of(1).start();
    cluster.node("n1").put("cat", "meow").expect_status(204);
    let addr = cluster.node("n1").addr().to_string();
    let commands = [
        &["get", "cat"][..],
        &["get", "cat", "--verbose"],
        &["get", "no-such-cat"],
        &["put", "dog", "woof", "--verbose"],
        &["delete", "dog", "--verbose"],
        &["add", "visits", "--verbose"],
        &["expire", "visits", "60s", "--verbose"],
        &["transaction", "add", "visits", "1", "get", "cat"],
        &["list"],
        &["status"],
        &["status", "--json"],
        &["top"],
        &["init", "127.0.0.1"],
        &["ok-to-stop", "n1"],
        &["converge"],
        &["backup", "monday"],
        &["restore", "nowhere", "new"],
        &["history", "nowhere"],
        &["undo", "--from", "1m ago", "--to", "now", "nowhere"],
        &["gone", "n9"],
        &["layout"],
        &["upgrade", "finish"],
        &["probe"],
        &["export", "--quick"],
        &["import"],
        &["doctor", "nowhere"],
        &["bench", "--secs", "100ms", "--warm-up", "0", "--nodes", &addr, "--progress"],
        &["bench", "--secs", "100ms", "--warm-up", "0", "--nodes", &addr, "--json"],
        // The next test has the commands that run until they are stopped.
        &["serve", "--id", "n1", "--config", "nowhere"],
        &["cluster", "--config", "nowhere"],
        &["watch", "--after", "nowhere"],
        &["completions", "bash"],
        &["help"],
        &["--help"],
        &["--version"],
        &["no-such-command"],
    ];
    let tried = commands.iter().map(|args| args[0].to_owned()).collect();
    let missing: Vec<_> = listed().difference(&tried).cloned().collect();
    assert!(missing.is_empty(), "commands without a test: {missing:?}");

    let folder = tempfile::tempdir().unwrap();
    let run = |args: &[&str], stdout: Stdio, stderr: Stdio| {
        let mut command = Command::new(program());
        command.args(args).env("QUORATE_NODE", &addr).current_dir(folder.path());
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).output().unwrap()
    };
    for args in commands {
        for (what, stdout) in [("full", full()), ("closed", closed())] {
            let Output { status, stderr, .. } = run(args, stdout, Stdio::piped());
            let stderr = String::from_utf8_lossy(&stderr);
            assert!(status.code().is_some(), "{args:?}, stdout {what}: {status}");
            assert!(
                status.code() != PANICKED && !stderr.contains("panicked"),
                "{args:?}: {stderr}"
            );
            if args == ["get", "cat"] {
                // A reader may close the pipe early, as `head` does. A full disk is an error.
                assert_eq!(status.success(), what == "closed", "{what}: {stderr}");
            }
        }
        for (what, stderr) in [("full", full()), ("closed", closed())] {
            let status = run(args, Stdio::piped(), stderr).status;
            assert!(
                status.code().is_some_and(|code| Some(code) != PANICKED),
                "{args:?}, stderr {what}: {status}"
            );
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn a_cluster_serves_requests_although_its_output_is_closed_or_on_a_full_disk() {
    for (stdout, stderr) in [(full(), full()), (closed(), closed())] {
        let folder = tempfile::tempdir().unwrap();
        let port = free_ports(1)[0];
        let mut child = Command::new(program())
            .args(["cluster", "--show-logs", "--nodes", "1", "--base-port", &port.to_string()])
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .unwrap();
        eventually("the node serves", PATIENCE, || {
            assert!(child.try_wait().unwrap().is_none(), "the command has ended");
            request(([127, 0, 0, 1], port).into(), "PUT", "/kv/cat", b"meow")
                .is_ok_and(|reply| reply.status == 204)
        });
        assert!(signal(child.id(), Signal::TERM));
        let status = eventually_some("the command ends", PATIENCE, || {
            child.try_wait().unwrap().ok_or("it still runs")
        });
        assert!(status.success(), "{status}");
    }
}

/// The outer and the inner side of a new terminal.
pub(crate) fn open_terminal() -> (File, File) {
    let terminal = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&terminal).unwrap();
    unlockpt(&terminal).unwrap();
    let name = ptsname(&terminal, Vec::new()).unwrap();
    let inner = openat(CWD, &*name, OFlags::RDWR | OFlags::NOCTTY, Mode::empty()).unwrap();
    (terminal.into(), inner.into())
}

/// The output of a command on a terminal.
fn on_terminal(folder: &Path, args: &[&str], env: &[(&str, &str)]) -> String {
    let (mut terminal, inner) = open_terminal();
    let mut command = Command::new(program());
    command.args(args).current_dir(folder).env("TERM", "xterm").env_remove("NO_COLOR");
    command.envs(env.iter().copied()).stdin(Stdio::null());
    command.stdout(inner.try_clone().unwrap()).stderr(inner);
    let mut child = command.spawn().unwrap();
    drop(command); // closes this process's copies of the inner side
    let mut output = Vec::new();
    // On Linux, reading ends with an error when the inner side is closed.
    drop(terminal.read_to_end(&mut output));
    child.wait().unwrap();
    String::from_utf8_lossy(&output).into_owned()
}

#[test]
fn terminals_without_colour_support_get_no_escape_codes() {
    let cluster = Cluster::of(1).start();
    let addr = cluster.node("n1").addr().to_string();
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("nodes.json"), "not a configuration").unwrap();
    let bench = ["bench", "--secs", "100ms", "--warm-up", "0", "--nodes", &addr];
    // The second one logs a warning about the file.
    for args in [
        &["--help"][..],
        &["status", "--node", &addr],
        &bench,
        &[&bench[..], &["--progress"]].concat(),
    ] {
        let output = |env| on_terminal(folder.path(), args, env);
        // The help has no colours in every build.
        assert!(
            output(&[]).contains('\x1b') || args == ["--help"],
            "{args:?}: no escape codes on a terminal with colours"
        );
        // Escape codes of colours end with an m, unlike those that clear a line.
        let coloured = |output: &str| {
            output.split("\x1b[").skip(1).any(|rest| {
                rest.trim_start_matches(|it: char| it.is_ascii_digit() || it == ';')
                    .starts_with('m')
            })
        };
        assert!(!coloured(&output(&[("NO_COLOR", "1")])), "{args:?}");
        let dumb = output(&[("TERM", "dumb")]);
        assert!(!dumb.contains('\x1b'), "{args:?}: {dumb:?}");
    }
}
