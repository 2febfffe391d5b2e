//! The file system abstraction. The log and the store do all their I/O through [`Fs`].

use std::{
    fs, io,
    ops::Range,
    os::unix::fs::{DirBuilderExt, FileExt},
    path::Path,
    sync::Arc,
};

use rustix::io::Errno;

/// The read limit for small text files such as `meta`. All valid ones are shorter.
const MAX_TEXT_BYTES: usize = 4 << 20;

/// An open file that supports positioned reads and writes from multiple threads.
pub trait File: Send + Sync {
    /// Reads from `offset` until `buf` is full or the file ends, and returns the number of bytes read.
    ///
    /// # Errors
    /// Any I/O error. The contents of `buf` are then unspecified.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buf` from `offset`, but only if that does not have to wait for the device. The default implementation
    /// calls [`read_at`](Self::read_at), which suits files in memory.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if `buf` was not filled, which includes the end of the file.
    /// [`io::ErrorKind::Unsupported`] if the file system cannot tell whether a read would wait. Any other I/O error.
    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let is_filled = self.read_at(buf, offset)? == buf.len();
        if is_filled { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    /// Writes all of `bytes` at `offset`, extending the file if necessary.
    ///
    /// # Errors
    /// Any I/O error. Any part of `bytes` may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Allocates disk space for a range within the file, without changing its contents.
    ///
    /// # Errors
    /// Any I/O error. The default implementation returns [`io::ErrorKind::Unsupported`].
    #[doc(hidden)]
    fn allocate(&self, _range: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Truncates the file, or extends it with a hole that reads as zeros.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&self, bytes: u64) -> io::Result<()>;

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;

    /// Makes all previous writes durable, so that they survive a power failure. The file's *name* is durable only
    /// after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// After a failed sync, the unsynced data may be lost even if a later sync succeeds, because the kernel may have
    /// marked the pages clean (Rebello et al., "Can Applications Recover from fsync Failures?", 2020).
    ///
    /// Linux reports an error once per open file description. Threads that sync the same file concurrently must each
    /// open it separately, or one thread may consume the error for another's data.
    fn sync_data(&self) -> io::Result<()>;

    /// Disables copy-on-write for an empty file, on file systems that support this (btrfs). A file that already has
    /// data keeps its setting.
    ///
    /// Returns `false` if the file uses copy-on-write and a newly created one would not, in which
    /// case the caller should replace the file.
    fn avoid_copy_on_write(&self) -> bool {
        true
    }
}

/// A file system. [`RealFs`] is the real one, and [`FaultFs`](crate::fault::FaultFs) is an in-memory one with fault
/// injection.
pub trait Fs: Send + Sync {
    /// Creates an empty file, or truncates an existing one.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the file does not exist, or any other I/O error.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Renames a file, replacing any file at `to`. The rename is durable only after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. The removal is durable only after [`Fs::sync_dir`].
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes an empty directory. The default implementation does nothing and returns
    /// [`io::ErrorKind::Unsupported`].
    ///
    /// # Errors
    /// If the directory is not empty, or any other I/O error.
    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        let _ = dir;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the sorted names of the files in `dir`. Names that are not valid Unicode are omitted; this crate never
    /// creates such names.
    ///
    /// # Errors
    /// If `dir` cannot be read.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes the directory entries of `dir` durable, so that they survive a power failure.
    ///
    /// # Errors
    /// See [`File::sync_data`]. If the error is that no file descriptor is available, the sync was not attempted and
    /// can be retried.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates `dir` and any missing parents. The result is not durable; see [`create_dir_durably`].
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// The size of the file system that contains `dir`; `None` if it is not known.
    #[doc(hidden)]
    fn space(&self, _dir: &Path) -> Option<DiskSpace> {
        None
    }
}

/// The size of a file system, and the part that this process can still use.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
}

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFs;

impl RealFs {
    /// The numbers of free and of all inodes. `None` if the file system has no limit, like btrfs.
    #[doc(hidden)]
    #[must_use]
    pub fn inodes(dir: &Path) -> Option<(u64, u64)> {
        let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_files > 0)?;
        Some((disk.f_favail, disk.f_files))
    }
}

impl Fs for RealFs {
    fn space(&self, dir: &Path) -> Option<DiskSpace> {
        // A file system without a limit, such as ramfs, reports no blocks.
        let disk = rustix::fs::statvfs(dir).ok().filter(|disk| disk.f_blocks > 0)?;
        let [total_bytes, free_bytes] =
            [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Some(DiskSpace { total_bytes, free_bytes })
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let file =
            fs::OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Arc::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(fs::OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_file() {
                names.extend(entry.file_name().into_string());
            }
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        create_private_dirs(dir)
    }
}

/// Creates `dir` and any missing parents with mode 0700, so that other local users cannot bypass the node's
/// authentication by reading its files.
pub(crate) fn create_private_dirs(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

impl File for fs::File {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buf.len() {
            match FileExt::read_at(self, &mut buf[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(n) => filled += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        use rustix::io::{ReadWriteFlags, preadv2};
        let len = buf.len();
        match preadv2(self, &mut [io::IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) {
            Ok(read) if read == len => Ok(()),
            // The file system or the kernel lacks the flag, or a seccomp filter rejects the call.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL | Errno::PERM) => {
                Err(io::ErrorKind::Unsupported.into())
            }
            // A short read does not prove that the file ends: only a part may be cached, and Linux 5.9 and 5.10 may
            // return 0 instead of `EAGAIN` (readv(2)). The blocking read that follows finds any real error.
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    #[cfg(not(target_os = "linux"))]
    fn read_cached_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        Ok(fallocate(self, FallocateFlags::empty(), range.start, range.end - range.start)?)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        fs::File::set_len(self, bytes)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn sync_data(&self) -> io::Result<()> {
        fs::File::sync_data(self)
    }

    #[cfg(target_os = "linux")]
    fn avoid_copy_on_write(&self) -> bool {
        use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
        /// `BTRFS_SUPER_MAGIC` in `linux/magic.h`.
        const BTRFS: u32 = 0x9123_683e;
        // The type of `f_type` depends on the architecture.
        if !fstatfs(self).is_ok_and(|stat| stat.f_type == BTRFS as _) {
            return true;
        }
        let Ok(flags) = ioctl_getflags(self) else { return true };
        // Compression requires copy-on-write, and a new file would inherit it from the directory.
        if flags.intersects(IFlags::NOCOW | IFlags::COMPRESSED) {
            return true;
        }
        // Btrfs ignores the flag on a file that already has data.
        if self.metadata().is_ok_and(|metadata| metadata.len() > 0) {
            return false;
        }
        // Ignore errors: the log works without the flag, but needs more disk space.
        let _ = ioctl_setflags(self, flags | IFlags::NOCOW);
        true
    }
}

/// Renames `from` to `to` and syncs the directory. After a power failure, `to` is either the old file or the new one.
/// `from` must already be synced, and both paths must be in the same directory.
///
/// # Errors
/// If the rename fails, nothing has changed. If the directory sync fails, a crash may undo the rename.
pub fn durable_replace(fs: &dyn Fs, from: &Path, to: &Path) -> io::Result<()> {
    fs.rename(from, to)?;
    fs.sync_dir(folder_of(to))
}

/// Replaces a text file atomically: after a power failure, it has either its old content or all of `text`. The text
/// is first written to `path` with the extension `.tmp`, so `path` must not have an extension.
///
/// # Errors
/// If the temporary file cannot be written, `path` is unchanged. Otherwise see [`durable_replace`].
pub fn write_anew(fs: &dyn Fs, path: &Path, text: &str) -> io::Result<()> {
    let unfinished = path.with_extension("tmp");
    let file = fs.create(&unfinished)?;
    file.write_at(text.as_bytes(), 0)?;
    file.sync_data()?;
    durable_replace(fs, &unfinished, path)
}

/// Reads up to [`MAX_TEXT_BYTES`] of a text file, or returns `None` if it does not exist. Invalid UTF-8 becomes
/// replacement characters, which never match valid content.
///
/// # Errors
/// Any I/O error.
pub(crate) fn read_text(fs: &dyn Fs, path: &Path) -> io::Result<Option<String>> {
    let file = match fs.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = vec![
        0;
        usize::try_from(file.size()?)
            .map_or(MAX_TEXT_BYTES, |len| len.min(MAX_TEXT_BYTES))
    ];
    let len = file.read_at(&mut bytes, 0)?;
    bytes.truncate(len);
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Removes a file and syncs its directory.
///
/// # Errors
/// Any I/O error. The file may then reappear after a crash.
pub fn durable_remove(fs: &dyn Fs, path: &Path) -> io::Result<()> {
    fs.remove(path)?;
    fs.sync_dir(folder_of(path))
}

/// Creates `dir` and any missing parents, and syncs their directory entries.
///
/// # Errors
/// Any I/O error.
pub fn create_dir_durably(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && fs.list(path).is_err();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    fs.create_dir_all(dir)?;
    // Always sync the entry of `dir` itself: an earlier process may have created it and exited before syncing.
    for path in missing.into_iter().chain([dir]) {
        match fs.sync_dir(folder_of(path)) {
            Err(error) if is_unsyncable(&error) => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Whether an error means that a directory cannot be synced at all, rather than that entries were lost. Either the
/// process may not read the directory, or the file system does not support directory syncs, usually because it is
/// read-only (squashfs and erofs return `EINVAL`). A failed write-back returns `EIO`, `ENOSPC` or `EDQUOT` instead
/// (fsync(2)).
fn is_unsyncable(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), PermissionDenied | InvalidInput | ReadOnlyFilesystem)
}

/// Whether an error means that the disk or quota is full, which is temporary, unlike a device failure.
#[must_use]
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Whether an error means that the process or the system is out of file descriptors, which is temporary.
#[must_use]
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    code.is_some_and(|code| [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error).contains(&code))
}

/// Whether an error means that memory is exhausted, which is temporary.
#[must_use]
pub(crate) fn is_out_of_memory(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::OutOfMemory
}

/// Whether an error is a temporary shortage of disk space, file descriptors or memory.
#[must_use]
pub(crate) fn is_passing(error: &io::Error) -> bool {
    is_full(error) || is_out_of_descriptors(error) || is_out_of_memory(error)
}

fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_reads_as_the_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("value");
        let new = dir.path().join("value.tmp");
        RealFs.create(&old).unwrap().write_at(b"old", 0).unwrap();
        RealFs.create(&new).unwrap().write_at(b"new", 0).unwrap();
        durable_replace(&RealFs, &new, &old).unwrap();
        let mut buf = [0; 8];
        assert_eq!(RealFs.open(&old).unwrap().read_at(&mut buf, 0).unwrap(), 3);
        assert_eq!(&buf[..3], b"new");
        assert_eq!(RealFs.list(dir.path()).unwrap(), ["value"]);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_folder_below_one_that_cannot_be_synced_is_used() {
        // Like squashfs, procfs does not support directory syncs.
        let error = RealFs.sync_dir("/proc".as_ref()).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(Errno::INVAL.raw_os_error()));
        create_dir_durably(&RealFs, "/proc/self".as_ref()).unwrap();
    }

    #[test]
    fn new_folders_are_private_and_others_stay_as_they_are() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        create_dir_durably(&RealFs, &dir.path().join("data/n1")).unwrap();
        let mode =
            |path: &str| fs::metadata(dir.path().join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!(["", "data", "data/n1"].map(mode), [0o755, 0o700, 0o700]);
    }

    #[test]
    fn a_cached_read_fills_the_buffer_or_fails() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.create(&dir.path().join("short")).unwrap();
        file.write_at(b"abc", 0).unwrap();
        let mut buf = [0; 2];
        match file.read_cached_at(&mut buf, 1).map_err(|error| error.kind()) {
            Err(io::ErrorKind::Unsupported) => return,
            outcome => assert_eq!((outcome, &buf), (Ok(()), b"bc")),
        }
        for offset in [2, 3] {
            let error = file.read_cached_at(&mut buf, offset).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        }
    }

    #[test]
    fn a_read_past_the_end_is_short() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealFs.create(&dir.path().join("short")).unwrap();
        file.write_at(b"abc", 1).unwrap();
        assert_eq!(file.read_at(&mut [0; 8], 2).unwrap(), 2);
        assert_eq!(file.size().unwrap(), 4);
    }
}
