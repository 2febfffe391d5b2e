//! Keeps the allocator from holding on to memory that a small node cannot spare (decision 53).

use std::{env, os::unix::process::CommandExt, process::Command};

use anyhow::{Context, Result};

/// By default, mimalloc keeps freed blocks for a second, in huge pages. With large requests, that doubles a node's memory.
const SMALL_NODE_OPTIONS: [(&str, &str); 2] =
    [("MIMALLOC_PURGE_DELAY", "100"), ("MIMALLOC_ALLOW_THP", "0")];

/// Executes the same command again in this process, with those options: mimalloc reads them before `main`.
///
/// Returns if the environment has them already, with any values. A failure is fatal, because it leaves `SIGPIPE` enabled.
pub(super) fn configure_for_small_node() -> Result<()> {
    let missing: Vec<_> =
        SMALL_NODE_OPTIONS.into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    // Without /proc, the binary's path is unknown, and so is the limit of its cgroup.
    let Some(binary) = env::current_exe().ok().filter(|_| !missing.is_empty()) else {
        return Ok(());
    };
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    let error = Command::new(binary).arg0(name).args(args).envs(missing).exec();
    let options = SMALL_NODE_OPTIONS.map(|(name, value)| format!("{name}={value}")).join(" and ");
    Err(error).context(format!(
        "cannot restart with the allocator options for a small memory limit; set {options}"
    ))
}
