//! Signals during `quorate backup --all FILE`.

use std::{
    fs,
    net::TcpListener,
    process::{Command, Stdio},
};

use quorate_tests::{Finished, PATIENCE, eventually_some, program, signal};
use rustix::process::Signal;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and GNU env")]
fn a_signal_leaves_no_partial_file_and_an_ignored_one_stays_ignored() {
    for (disposition, sent, is_interrupted) in [
        ("--default-signal", Signal::HUP, true),
        ("--default-signal", Signal::INT, true),
        ("--ignore-signal=HUP", Signal::TERM, true),
        ("--ignore-signal=HUP", Signal::HUP, false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
        unresponsive.set_nonblocking(true).unwrap();
        let addr = unresponsive.local_addr().unwrap().to_string();
        let mut command = Command::new("env");
        command.arg(disposition).arg(program()).args(["backup", "--all", "file", "--node", &addr]);
        let child = command.current_dir(directory.path()).stderr(Stdio::piped()).spawn().unwrap();
        let connection = eventually_some("the backup connects", PATIENCE, || unresponsive.accept());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(signal(child.id(), sent));
        // Without the signal, only a failure of the node ends the backup.
        let _node = is_interrupted.then_some((unresponsive, connection));
        let Finished { code, stderr, .. } = child.wait_with_output().unwrap().into();
        assert_eq!((code, stderr.contains("interrupted")), (Some(1), is_interrupted), "{stderr}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
