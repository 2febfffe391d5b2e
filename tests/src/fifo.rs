use std::{path::Path, process::Command};

/// Creates a named pipe. This runs `mkfifo`, because rustix has no `mkfifoat` on macOS.
///
/// # Panics
/// If the pipe cannot be created.
#[track_caller]
pub fn make_fifo(path: &Path) {
    let status = Command::new("mkfifo").args(["-m", "600"]).arg(path).status();
    assert!(status.is_ok_and(|status| status.success()), "cannot create {}", path.display());
}
