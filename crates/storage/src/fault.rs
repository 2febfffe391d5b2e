//! An in-memory file system that injects lost writes, torn writes and I/O errors for tests.
//!
//! It gives weaker guarantees than any real file system. After a crash, any subset of the unsynced writes may be
//! lost, and writes may be torn at 512-byte boundaries. Creating, renaming or removing a file may be undone unless
//! its directory was synced. All choices come from the caller's seeds, so the same calls always produce the same
//! state.
//!
//! A failed sync behaves as on Linux. The data stays readable but may not be on disk, and no later sync writes it.
//! Each open handle to the file reports the error once, at its next sync. Handles opened after the failure do not
//! report it.

mod content;
mod world;

use std::{
    io,
    ops::Range,
    path::Path,
    sync::{Arc, PoisonError, atomic::AtomicU64},
};

use self::{
    content::{Content, to_index},
    world::{Change, Inode, World, is_root},
};
use crate::{
    fs::{DiskSpace, File, Fs},
    log::{
        frame::{ALIGN_BYTES, FrameHeader},
        segment::{DATA_OFFSET, epoch, index},
    },
    sync::{Mutex, MutexGuard},
};

/// The sector size: the unit that the simulated device writes atomically.
pub const SECTOR_BYTES: u64 = 512;

/// Returns the byte range of the last frame in `segment`, the contents of log segment `number`.
///
/// Tests use this range to corrupt data that is still in use. Any bytes after it may be stale
/// frames from the file's previous use. Returns `None` if the segment has no valid frame.
#[must_use]
pub fn last_frame(segment: &[u8], number: u64) -> Option<Range<usize>> {
    let epoch = epoch(number);
    let mut last = None;
    let mut offset = index(DATA_OFFSET);
    while let Some(header) = segment.get(offset..).and_then(<[u8]>::first_chunk) {
        match FrameHeader::decode(header, epoch) {
            Some(header) => {
                let end = segment.len().min(offset + index(header.frame_bytes().into()));
                last = Some(offset..end);
                offset = end;
            }
            None => offset += ALIGN_BYTES,
        }
    }
    last
}

/// An in-memory file system with fault injection. Clones share the same files.
///
/// ```
/// use quorate_storage::fault::{Crash, FaultFs};
/// use quorate_storage::fs::Fs;
/// use std::path::Path;
///
/// let fs = FaultFs::new();
/// fs.create_dir_all(Path::new("/d"))?;
/// let file = fs.create(Path::new("/d/a"))?;
/// file.write_at(b"kept", 0)?;
/// file.sync_data()?;
/// fs.sync_dir(Path::new("/"))?;
/// fs.sync_dir(Path::new("/d"))?;
/// file.write_at(b"lost", 0)?;
///
/// let after = fs.crash(Crash::Nothing);
/// assert_eq!(after.contents(Path::new("/d/a"))?, b"kept");
/// assert_eq!(fs.contents(Path::new("/d/a"))?, b"lost");
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone, Default)]
pub struct FaultFs {
    world: Arc<Mutex<World>>,
}

/// Selects which unsynced changes survive a simulated power failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// No unsynced change survives.
    Nothing,
    /// All unsynced changes survive.
    Everything,
    /// The given number of changes survive, oldest first. If the next change is a write, the first
    /// half of its sectors survives too.
    Prefix(u64),
    /// Each sector and each directory change survives at random, based on this seed.
    Random(u64),
}

/// The way in which an injected fault makes an operation fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// A device error. The operation has no effect, except that a failed sync may still persist part of the data.
    Io,
    /// The disk is full. The operation has no effect.
    NoSpace,
    /// No file descriptor is available. Opening a file or directory fails, but files that are already open keep
    /// working.
    NoDescriptor,
    /// A write stores half of its bytes and then fails. Other operations fail as with [`FaultKind::Io`].
    ShortWrite,
}

/// When disk space is allocated, which determines the operation that fails on a full disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Allocation {
    /// Space is allocated on the first write to a page, as on ext4 and XFS.
    #[default]
    OnWrite,
    /// Space is allocated on the first sync of a page, as on network file systems. On a full disk,
    /// the sync fails.
    OnSync,
    /// Space is allocated on the first write to a page after each sync, as on btrfs. A file behaves
    /// as with [`Allocation::OnWrite`] if [`File::avoid_copy_on_write`] was called while it was
    /// empty.
    CopyOnWriteByDefault,
    /// Space is allocated on the first write to a page after each sync, with no way to opt out, as
    /// on ZFS.
    CopyOnWrite,
}

/// A fault to inject into a future operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The number of the operation that fails, as counted by [`FaultFs::operations`].
    pub at: u64,
    /// How the operation fails.
    pub kind: FaultKind,
    /// Whether all later operations fail too.
    pub sticky: bool,
    /// The seed that selects which data a failed sync still persists.
    pub seed: u64,
}

impl FaultFs {
    /// Creates an empty file system with no capacity limit and no faults.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Schedules a fault for a future operation. `None` cancels the scheduled fault.
    pub fn set_fault(&self, fault: Option<Fault>) {
        self.world().fault = fault;
    }

    /// Limits the total disk space of all files to `bytes`, or removes the limit if `bytes` is
    /// `None`. Space is allocated in 4 KiB pages, and holes in sparse files use none.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.world().capacity_bytes = bytes;
    }

    /// Reports this much free space on a disk of 1 GiB, whatever the capacity is. With `None`, the size is unknown.
    #[doc(hidden)]
    pub fn report_free_bytes(&self, bytes: Option<u64>) {
        self.world().reported_free_bytes = bytes;
    }

    /// Sets the allocation behavior for subsequent operations.
    pub fn set_allocation(&self, allocation: Allocation) {
        self.world().allocation = allocation;
    }

    /// Returns the number of [`Fs`] and [`File`] operations so far, which is also the number of the next operation.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.world().operations
    }

    /// Returns the number of successful file and directory syncs.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.world().syncs
    }

    /// Returns the disk space used by all files, in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.world().used_bytes()
    }

    /// Returns the number of unsynced changes, which a crash could lose.
    #[must_use]
    pub fn unsynced(&self) -> u64 {
        self.world().pending.len() as u64
    }

    /// Returns a new file system, without faults, that holds the state after a power failure. `self` is not affected.
    #[must_use]
    pub fn crash(&self, crash: Crash) -> FaultFs {
        FaultFs { world: Arc::new(Mutex::new(self.world().crash(crash))) }
    }

    /// Returns an independent copy, including unsynced changes and counters.
    #[must_use]
    pub fn fork(&self) -> FaultFs {
        FaultFs { world: Arc::new(Mutex::new(self.world().clone())) }
    }

    /// Returns the contents of a file, bypassing faults and operation counters.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the file does not exist.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let world = self.world();
        let inode = world.look_up(path)?;
        let content = &world.inodes[&inode].seen;
        let mut bytes = vec![0; to_index(content.len)];
        content.read(&mut bytes, 0);
        Ok(bytes)
    }

    /// Modifies a file to simulate bit rot. The change is durable immediately, and bypasses faults and operation
    /// counters.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the file does not exist.
    pub fn tamper(&self, path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut bytes = self.contents(path)?;
        change(&mut bytes);
        let mut world = self.world();
        let inode = world.look_up(path)?;
        let mut content = Content::default();
        content.set_len(bytes.len() as u64);
        content.write(&bytes, 0);
        world.pending.retain(|_, change| change.inode() != Some(inode));
        let inode = world.inodes.get_mut(&inode).expect("a named file has an inode");
        inode.saved = content.clone();
        inode.seen = content;
        Ok(())
    }

    fn world(&self) -> MutexGuard<'_, World> {
        self.world.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An open file handle, equivalent to an open file description on Linux.
struct FaultFile {
    fs: FaultFs,
    inode: u64,
    /// The number of the file's write-back errors that this handle has reported, or that occurred before it was
    /// opened.
    reported: AtomicU64,
}

impl FaultFs {
    fn opened(&self, world: &World, inode: u64) -> Arc<dyn File> {
        let reported = AtomicU64::new(world.inodes[&inode].write_back_errors);
        Arc::new(FaultFile { fs: self.clone(), inode, reported })
    }
}

impl Fs for FaultFs {
    fn space(&self, _dir: &Path) -> Option<DiskSpace> {
        let total_bytes = 1 << 30;
        self.world().reported_free_bytes.map(|free_bytes| DiskSpace { total_bytes, free_bytes })
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut world = self.world();
        world.begin_opening()?;
        let folder = path.parent().unwrap_or(Path::new(""));
        if !is_root(folder) && !world.seen.folders.contains(folder) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let inode = match world.look_up(path) {
            Ok(inode) => {
                world.inodes.get_mut(&inode).expect("a named file has an inode").seen.set_len(0);
                world.log(Change::SetLen { inode, len: 0 });
                inode
            }
            Err(_) => {
                let inode = world.next_inode;
                world.next_inode += 1;
                world.inodes.insert(inode, Inode::default());
                world.seen.files.insert(path.to_path_buf(), inode);
                world.log(Change::Link { path: path.to_path_buf(), inode });
                inode
            }
        };
        Ok(self.opened(&world, inode))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        let mut world = self.world();
        world.begin_opening()?;
        let inode = world.look_up(path)?;
        Ok(self.opened(&world, inode))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.begin_plain()?;
        let inode = world.look_up(from)?;
        world.seen.files.remove(from);
        world.seen.files.insert(to.to_path_buf(), inode);
        world.log(Change::Rename { from: from.to_path_buf(), to: to.to_path_buf(), inode });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.begin_plain()?;
        world.look_up(path)?;
        world.seen.files.remove(path);
        world.log(Change::Unlink { path: path.to_path_buf() });
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut world = self.world();
        world.begin_opening()?;
        if !is_root(dir) && !world.seen.folders.contains(dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let names = world.seen.files.keys().filter(|path| path.parent() == Some(dir));
        Ok(names.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.world().sync_dir(dir)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut world = self.world();
        world.begin_plain()?;
        let mut missing: Vec<&Path> = dir
            .ancestors()
            .filter(|path| !is_root(path) && !world.seen.folders.contains(*path))
            .collect();
        missing.reverse();
        for path in missing {
            world.seen.folders.insert(path.to_path_buf());
            world.log(Change::Folder { path: path.to_path_buf() });
        }
        Ok(())
    }
}

impl File for FaultFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut world = self.fs.world();
        world.begin_plain()?;
        Ok(world.inodes[&self.inode].seen.read(buf, offset))
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.fs.world().write(self.inode, offset, bytes)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        let mut world = self.fs.world();
        let mut bytes =
            vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
        world.inodes[&self.inode].seen.read(&mut bytes, range.start);
        world.write(self.inode, range.start, &bytes)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        let mut world = self.fs.world();
        world.begin_plain()?;
        world.inodes.get_mut(&self.inode).expect("an open file has an inode").seen.set_len(bytes);
        world.log(Change::SetLen { inode: self.inode, len: bytes });
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        let mut world = self.fs.world();
        world.begin_plain()?;
        Ok(world.inodes[&self.inode].seen.len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.fs.world().sync_data(self.inode, &self.reported)
    }

    fn avoid_copy_on_write(&self) -> bool {
        self.fs.world().avoid_copy_on_write(self.inode)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn with_file(path: &str) -> (FaultFs, Arc<dyn File>) {
        let fs = FaultFs::new();
        let file = fs.create(Path::new(path)).unwrap();
        fs.sync_dir(Path::new("/")).unwrap();
        (fs, file)
    }

    #[test]
    fn a_file_is_lost_unless_its_folder_was_synced() {
        let fs = FaultFs::new();
        fs.create(Path::new("/a")).unwrap().sync_data().unwrap();
        assert!(fs.crash(Crash::Nothing).contents(Path::new("/a")).is_err());
        assert!(fs.crash(Crash::Everything).contents(Path::new("/a")).is_ok());
        fs.sync_dir(Path::new("/")).unwrap();
        assert!(fs.crash(Crash::Nothing).contents(Path::new("/a")).is_ok());
    }

    #[test]
    fn a_rename_is_undone_unless_the_folder_was_synced() {
        let (fs, _file) = with_file("/a");
        fs.rename(Path::new("/a"), Path::new("/b")).unwrap();
        assert_eq!(fs.crash(Crash::Nothing).list(Path::new("/")).unwrap(), ["a"]);
        assert_eq!(fs.crash(Crash::Everything).list(Path::new("/")).unwrap(), ["b"]);
    }

    #[test]
    fn an_unsynced_write_is_torn_at_sectors() {
        let (fs, file) = with_file("/a");
        file.write_at(&[7; 4 * 512], 0).unwrap();
        let torn: BTreeSet<Vec<bool>> = (0..200)
            .map(|seed| {
                let mut bytes = fs.crash(Crash::Random(seed)).contents(Path::new("/a")).unwrap();
                bytes.resize(4 * 512, 0);
                bytes
                    .chunks(512)
                    .map(|sector| {
                        assert!(sector.iter().all(|byte| *byte == sector[0]), "a sector is torn");
                        sector[0] == 7
                    })
                    .collect()
            })
            .collect();
        assert_eq!(torn.len(), 16, "every subset of the four sectors comes up");
        assert_eq!(fs.crash(Crash::Prefix(0)).contents(Path::new("/a")).unwrap(), [7; 1024]);
    }

    #[test]
    fn a_failed_sync_leaves_data_readable_that_no_later_sync_saves() {
        let (fs, file) = with_file("/a");
        file.write_at(&[1; 512 * 64], 0).unwrap();
        fs.set_fault(Some(Fault {
            at: fs.operations(),
            kind: FaultKind::Io,
            sticky: false,
            seed: 1,
        }));
        file.sync_data().unwrap_err();
        file.sync_data().unwrap();
        assert_eq!(fs.contents(Path::new("/a")).unwrap(), [1; 512 * 64]);
        let saved = fs.crash(Crash::Everything).contents(Path::new("/a")).unwrap();
        let ones = saved.iter().filter(|byte| **byte == 1).count();
        assert!(ones > 0 && ones < 512 * 64, "some sectors were saved and some were not: {ones}");
    }

    #[test]
    fn a_failed_sync_is_reported_once_to_each_file_that_was_open() {
        let (fs, one) = with_file("/a");
        let other = fs.open(Path::new("/a")).unwrap();
        one.write_at(&[1; 512], 0).unwrap();
        let at = fs.operations();
        fs.set_fault(Some(Fault { at, kind: FaultKind::NoSpace, sticky: false, seed: 0 }));
        assert_eq!(other.sync_data().unwrap_err().kind(), io::ErrorKind::StorageFull);
        let late = fs.open(Path::new("/a")).unwrap();
        assert_eq!(one.sync_data().unwrap_err().kind(), io::ErrorKind::StorageFull);
        for file in [&one, &other, &late] {
            file.sync_data().unwrap();
        }
    }

    #[test]
    fn a_full_disk_takes_what_fits_and_works_again_when_space_is_back() {
        let (fs, file) = with_file("/a");
        fs.set_capacity(Some(8192));
        let error = file.write_at(&[1; 3 * 4096], 0).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        assert_eq!(file.size().unwrap(), 8192);
        file.write_at(&[2; 8192], 0).unwrap();
        fs.set_capacity(None);
        file.write_at(&[1; 3 * 4096], 0).unwrap();
    }

    #[test]
    fn with_copy_on_write_overwriting_takes_room_until_the_next_sync() {
        let (fs, file) = with_file("/a");
        file.write_at(&[1; 2 * 4096], 0).unwrap();
        file.sync_data().unwrap();
        fs.set_allocation(Allocation::CopyOnWrite);
        fs.set_capacity(Some(3 * 4096));
        file.write_at(&[2; 4096], 0).unwrap();
        file.write_at(&[3; 4096], 0).unwrap();
        let error = file.write_at(&[4; 4096], 4096).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        file.sync_data().unwrap();
        file.write_at(&[4; 4096], 4096).unwrap();
    }

    #[test]
    fn a_full_disk_that_allocates_on_sync_refuses_the_sync_and_saves_what_was_there_before() {
        let (fs, file) = with_file("/a");
        file.write_at(&[1; 4096], 0).unwrap();
        file.sync_data().unwrap();
        fs.set_allocation(Allocation::OnSync);
        fs.set_capacity(Some(4096));
        file.write_at(&[2; 4096], 0).unwrap();
        file.sync_data().unwrap();
        file.write_at(&[3; 4096], 4096).unwrap();
        assert_eq!(file.sync_data().unwrap_err().kind(), io::ErrorKind::StorageFull);
        file.sync_data().expect("the page is clean, though it is not on disk");
    }

    #[test]
    fn the_chosen_operation_fails_and_a_short_write_leaves_half() {
        let (fs, file) = with_file("/a");
        fs.set_fault(Some(Fault {
            at: fs.operations() + 1,
            kind: FaultKind::ShortWrite,
            sticky: false,
            seed: 0,
        }));
        file.write_at(&[1; 100], 0).unwrap();
        file.write_at(&[2; 100], 0).unwrap_err();
        file.write_at(&[3; 10], 90).unwrap();
        let contents = fs.contents(Path::new("/a")).unwrap();
        assert_eq!((contents[0], contents[49], contents[50], contents[90]), (2, 2, 1, 3));
    }
}
