//! A small write that shows whether a disk responds, and takes writes.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
    path::Path,
};

use rustix::io::Errno;

/// Writes and syncs one byte in the data directory `dir`, and so blocks while its disk hangs.
///
/// # Errors
/// If the disk rejects the write. Other failures to open the file, such as a wrong owner, say nothing about the disk, and are ignored.
pub fn probe_disk(dir: &Path) -> io::Result<()> {
    // A directory that has been emptied for a restore must stay empty.
    let has_log = dir.join("log").exists();
    match File::options().write(true).create(has_log).truncate(false).open(dir.join("probe")) {
        // A sync without a write may never reach the device.
        Ok(file) => file.write_all_at(b"\n", 0).and_then(|()| file.sync_data()),
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => Err(error),
        Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => Err(error),
        Err(_) => Ok(()),
    }
}
