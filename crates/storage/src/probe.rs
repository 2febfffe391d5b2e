//! A small write that shows whether a disk responds.

use std::{fs::File, os::unix::fs::FileExt, path::Path};

/// Writes and syncs one byte in the data directory `dir`, and so blocks while its disk hangs. An error counts as a response.
pub fn probe_disk(dir: &Path) {
    // A sync without a write may never reach the device.
    let file = File::options().write(true).create(true).truncate(false).open(dir.join("probe"));
    drop(file.and_then(|file| file.write_all_at(b"\n", 0).and_then(|()| file.sync_data())));
}
