//! Allocator options for nodes with a small memory limit (`docs/design/memory.md`).

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    os::unix::{ffi::OsStrExt, process::CommandExt},
    process::Command,
};

use anyhow::{Context, Result};

/// Below this limit, the memory plan has no room for what large requests free in 100 ms, which can be over 100 MiB.
const PURGE_AT_ONCE_BELOW_BYTES: u64 = 1 << 30;

/// Carries the name of the process across `exec`, which would replace the name of a symbolic link with that of its target.
const NAME_VARIABLE: &str = "RESTARTED_PROCESS_NAME";
const NAME_FILE: &str = "/proc/thread-self/comm";

/// Re-executes this process with the [`options`] in its environment, because mimalloc reads them before `main`.
///
/// Variables that are already set keep their values; if all are set, this does nothing. The caller must exit on an error,
/// because a failed `exec` resets `SIGPIPE` to its default action.
pub(super) fn configure_for_small_node(limit_bytes: u64) -> Result<()> {
    if let Some(name) = env::var_os(NAME_VARIABLE) {
        let _ = fs::write(NAME_FILE, name.as_bytes()); // the node works under any name
    }
    let missing: Vec<_> =
        options(limit_bytes).into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    // `current_exe` fails if /proc is not mounted. The node then runs with the allocator's defaults.
    let Some(binary) = env::current_exe().ok().filter(|_| !missing.is_empty()) else {
        return Ok(());
    };
    let mut command = Command::new(binary);
    let mut args = original_args().into_iter();
    if let Ok(name) = fs::read(NAME_FILE) {
        command.env(NAME_VARIABLE, OsStr::from_bytes(name.trim_ascii_end()));
    }
    let error = command.arg0(args.next().unwrap_or_default()).args(args).envs(missing).exec();
    let options = options(limit_bytes).map(|(name, value)| format!("{name}={value}")).join(" and ");
    Err(error).context(format!(
        "cannot restart with the allocator options for a small memory limit; set {options}"
    ))
}

/// By default, mimalloc keeps freed blocks for a second, in huge pages. With large requests, that can double resident memory.
const fn options(limit_bytes: u64) -> [(&'static str, &'static str); 2] {
    let delay_ms = if limit_bytes < PURGE_AT_ONCE_BELOW_BYTES { "0" } else { "100" };
    [("MIMALLOC_PURGE_DELAY", delay_ms), ("MIMALLOC_ALLOW_THP", "0")]
}

/// The arguments that belong to [`env::current_exe`]. If that is `ld.so`, they include its own, which it hides from `main`.
fn original_args() -> Vec<OsString> {
    match fs::read("/proc/self/cmdline").unwrap_or_default().strip_suffix(&[0]) {
        Some(line) => line.split(|it| *it == 0).map(|it| OsStr::from_bytes(it).into()).collect(),
        None => env::args_os().collect(),
    }
}
