//! Allocator options for nodes with a small memory limit (decision 53).

use std::{env, os::unix::process::CommandExt, process::Command};

use anyhow::{Context, Result};

/// By default, mimalloc keeps freed blocks for a second, in huge pages. With large requests, that can double resident memory.
const SMALL_NODE_OPTIONS: [(&str, &str); 2] =
    [("MIMALLOC_PURGE_DELAY", "100"), ("MIMALLOC_ALLOW_THP", "0")];

/// Re-executes this process with [`SMALL_NODE_OPTIONS`] in its environment, because mimalloc reads them before `main`.
///
/// Variables that are already set keep their values; if all are set, this does nothing. The caller must exit on an error,
/// because a failed `exec` resets `SIGPIPE` to its default action.
pub(super) fn configure_for_small_node() -> Result<()> {
    let missing: Vec<_> =
        SMALL_NODE_OPTIONS.into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    // `current_exe` fails if /proc is not mounted. The node then runs with the allocator's defaults.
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
