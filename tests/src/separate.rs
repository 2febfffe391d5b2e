//! Runs existing tests again on clusters whose nodes have separate addresses for peers and operators.

use std::{
    env,
    net::SocketAddr,
    path::PathBuf,
    process::{Command, Stdio},
    sync::{Mutex, PoisonError},
};

use crate::Finished;

/// If this variable is set, every cluster has separate addresses.
const VARIABLE: &str = "QUORATE_TEST_SEPARATE_ADDRS";

/// The client address and the `nodes.json` of each node that was created while [`VARIABLE`] is set.
static CONFIGS: Mutex<Vec<(String, PathBuf)>> = Mutex::new(Vec::new());

/// Runs the first-tier tests of this binary whose names contain one of `filters` in a new process, in which every cluster has
/// separate addresses. Commands that name a node by its client address get the cluster's `nodes.json`.
///
/// # Panics
/// If a test fails, or none matches.
pub fn rerun_with_separate_addrs(filters: &[&str]) {
    assert!(!is_default(), "the filters {filters:?} match the test that uses them");
    let mut command = Command::new(env::current_exe().expect("a test binary has a path"));
    command.args(filters).arg("--test-threads=1").env(VARIABLE, "1").stdin(Stdio::null());
    let Finished { code, stdout, stderr } = command.output().expect("the tests start").into();
    assert!(code == Some(0) && !stdout.contains("running 0 tests"), "{stdout}{stderr}");
}

pub(crate) fn is_default() -> bool {
    env::var_os(VARIABLE).is_some()
}

pub(crate) fn register(addr: SocketAddr, config: PathBuf) {
    if is_default() {
        CONFIGS.lock().unwrap_or_else(PoisonError::into_inner).push((addr.to_string(), config));
    }
}

/// Returns the `nodes.json` of the registered node whose address ends one of `words`.
pub(crate) fn config_for<'a>(words: impl Iterator<Item = &'a str> + Clone) -> Option<PathBuf> {
    let configs = CONFIGS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut named = configs.iter().filter(|(addr, _)| words.clone().any(|it| it.ends_with(addr)));
    named.next_back().map(|(_, config)| config.clone())
}
