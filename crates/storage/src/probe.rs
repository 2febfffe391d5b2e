//! A small write that shows whether a disk responds.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

/// Writes and syncs one byte in the data directory `dir`, and so blocks while its disk hangs. An error counts as a response.
pub fn probe_disk(dir: &Path) {
    // A directory that has been emptied for a restore must stay empty.
    let has_log = dir.join("log").exists();
    let file = File::options().write(true).create(has_log).truncate(false).open(dir.join("probe"));
    // A sync without a write may never reach the device.
    drop(file.and_then(|file| file.write_all_at(b"\n", 0).and_then(|()| file.sync_data())));
}
