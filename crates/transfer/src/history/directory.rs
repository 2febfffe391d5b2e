//! Syncs the directory of an archive or an export.

use std::{fs::File, io, path::Path};

use rustix::io::Errno;

/// Makes the names in a directory durable, if its file system supports that. Some network and FUSE file systems do not.
///
/// This is for archives and exports. A node's data needs a sync that cannot be skipped.
///
/// # Errors
/// If the directory cannot be opened, or the sync fails for any other reason.
pub fn sync_directory_if_supported(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all().or_else(ignore_unsupported)
}

fn ignore_unsupported(error: io::Error) -> io::Result<()> {
    // The last two differ on macOS.
    let unsupported = [Errno::INVAL, Errno::NOTSUP, Errno::OPNOTSUPP];
    match Errno::from_io_error(&error) {
        Some(errno) if unsupported.contains(&errno) => Ok(()),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_errors_of_an_unsupported_sync_are_ignored() {
        let is_ignored = |errno: Errno| {
            ignore_unsupported(io::Error::from_raw_os_error(errno.raw_os_error())).is_ok()
        };
        assert_eq!([Errno::INVAL, Errno::NOTSUP].map(is_ignored), [true; 2]);
        assert_eq!([Errno::IO, Errno::NOSPC, Errno::ROFS].map(is_ignored), [false; 3]);
    }
}
