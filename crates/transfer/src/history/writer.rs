//! Writes an archive: saves a follower's batches and bases as files, and deletes old ones.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind, Write},
    num::NonZeroUsize,
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use quorate_history::internal::{Batch, Follower, FollowerOptions, Retention};
use rustix::fs::{FlockOperation, flock};
use tempfile::NamedTempFile;

use super::{
    Archive, ArchiveError,
    directory::sync_directory_if_supported,
    files::{BaseFile, FileHeader, Name, UNFINISHED_PREFIX, unfinished_file},
    session::now,
};
use crate::entry::now_ms;

pub(super) const LOCK_FILE: &str = "lock";
/// The number of change files whose existence is checked before each save. At this rate, those of a day take 25 minutes.
const CHECKED_FILES: u64 = 64;

/// An archive that is open for writing, and holds the lock on its directory.
pub(super) struct Writer {
    pub(super) archive: Archive,
    keep: Option<Retention>,
    options: FollowerOptions,
    /// The number of the first file of a new archive. It is the Unix time, so that the files can be copied to the same
    /// place as those of an earlier archive without overwriting them.
    first_number: u64,
    /// The latest export, until a batch makes it a base.
    pub(super) new_base: Option<(NamedTempFile, BaseFile)>,
    /// The new base, from when it has its final name until its change file is saved. A retried save needs it.
    persisted_base: Option<BaseFile>,
    /// Whether a failed save has left the next change file under its final name. The retry replaces it.
    has_unsynced_file: bool,
    /// Whether the current chain has an intact base, and every change file since.
    has_base: bool,
    /// Whether the last file has retired further bases.
    has_retired: bool,
    lock: File,
}

impl Writer {
    pub(super) fn open(directory: &Path, keep: Option<NonZeroUsize>) -> Result<Self, ArchiveError> {
        let failed = |source| ArchiveError::Io { path: directory.to_owned(), source };
        let lock = lock(directory).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => ArchiveError::Locked(directory.to_owned()),
            _ => failed(error),
        })?;
        let mut archive = Archive::open_or_empty(directory)?;
        if archive.is_small() {
            archive.verify(&mut drop)?;
        }
        let id = archive.last.as_ref().map(|(file, _)| file.follower);
        let id = id.unwrap_or_else(|| RandomState::new().hash_one(directory) >> 16);
        let options = FollowerOptions::new(id);
        let has_base = archive.catalog.current_base().is_some();
        let mut writer = Self {
            archive,
            keep: keep.map(|it| Retention { bases: it.get(), interval: options.base_interval }),
            options,
            first_number: now_ms() / 1_000,
            new_base: None,
            persisted_base: None,
            has_unsynced_file: false,
            has_base,
            has_retired: false,
            lock,
        };
        writer.delete_leftovers().map_err(failed)?;
        Ok(writer)
    }

    /// A follower that continues after the last file, unless that or another one since the base is missing or damaged.
    pub(super) fn follower(&self) -> Follower {
        let catalog = &self.archive.catalog;
        let last = catalog.resumable().filter(|it| it.number + 1 == self.next_number());
        let base_end = last.and(catalog.current_base()).map(|base| base.end);
        Follower::new(self.options, last.map(|it| it.chain.clone()), base_end, now())
    }

    fn next_number(&self) -> u64 {
        self.archive.numbers().next_back().map_or(self.first_number, |last| last + 1)
    }

    /// The path of a file that another process has replaced, removed or added. This checks only a sample of the files.
    pub(super) fn changed_file(&self) -> Option<PathBuf> {
        if self.has_lost_lock() {
            return Some(self.archive.directory.join(LOCK_FILE));
        }
        let present = self.files_to_check().map(|name| (self.archive.path(name), true));
        let export = self.new_base.iter().map(|(file, _)| (file.path().to_owned(), true));
        let next = (self.archive.path(Name::Changes(self.next_number())), self.has_unsynced_file);
        let mut expected = present.chain(export).chain([next]);
        expected.find_map(|(path, exists)| {
            path.try_exists().is_ok_and(|it| it != exists).then_some(path)
        })
    }

    fn has_lost_lock(&self) -> bool {
        match fs::metadata(self.archive.directory.join(LOCK_FILE)) {
            Ok(named) => !self.lock.metadata().is_ok_and(|own| own.ino() == named.ino()),
            Err(error) => error.kind() == ErrorKind::NotFound,
        }
    }

    /// The current base, its first change file, the last change file, and a rotating sample of those in between.
    fn files_to_check(&self) -> impl Iterator<Item = Name> {
        let next = self.next_number();
        let base = self.archive.catalog.last().and_then(|it| it.base).filter(|_| self.has_base);
        let of_base = base.into_iter().flat_map(move |base| {
            let (first, count) = (base.first_file, next - base.first_file);
            let middle = (0..CHECKED_FILES.min(count))
                .map(move |it| Name::Changes(first + (next * CHECKED_FILES + it) % count));
            [Name::Base(base.number), Name::Changes(first)].into_iter().chain(middle)
        });
        of_base.chain(self.archive.numbers().next_back().map(Name::Changes))
    }

    /// Adds a file. After a failure, it can be called again with the same batch.
    pub(super) fn save(&mut self, batch: &Batch) -> io::Result<()> {
        self.save_with(batch, sync_directory_if_supported)
    }

    fn save_with(
        &mut self,
        batch: &Batch,
        sync_directory: fn(&Path) -> io::Result<()>,
    ) -> io::Result<()> {
        let number = self.next_number();
        if batch.base.is_some() && self.persisted_base.is_none() {
            let (file, base) = self.new_base.take().expect("a base follows its export");
            if let Err(failed) = file.persist(self.archive.path(Name::Base(number))) {
                self.new_base = Some((failed.file, base));
                return Err(failed.error);
            }
            self.persisted_base = Some(base);
        }
        // The file that names a base must not be durable before the base.
        self.persisted_base.map(|_| sync_directory(&self.archive.directory)).transpose()?;
        let last = self.archive.last.as_ref().filter(|_| !batch.is_first);
        let base_file = self.persisted_base.or(last.and_then(|(file, _)| file.base_file));
        let header = self.archive.catalog.header_for(number, batch, self.keep);
        let header = FileHeader::new(self.options.id, last.map(|(_, it)| *it), base_file, header);
        let (bytes, checksum) = header.encode(&batch.records)?;

        let mut file = unfinished_file(&self.archive.directory)?;
        file.write_all(&bytes)?;
        file.as_file().sync_all()?;
        file.persist(self.archive.path(Name::Changes(number)))?;
        self.has_unsynced_file = true;
        sync_directory(&self.archive.directory)?;
        self.has_unsynced_file = false;

        self.archive.sizes.insert(Name::Changes(number), bytes.len() as u64);
        self.archive
            .sizes
            .extend(self.persisted_base.take().map(|it| (Name::Base(number), it.bytes)));
        let retired = self.archive.catalog.retired_bases().count();
        self.archive.add(header, checksum);
        self.has_retired = self.archive.catalog.retired_bases().count() > retired;
        self.has_base = batch.base.is_some() || (self.has_base && !batch.is_first);
        Ok(())
    }

    /// The last second that the current chain can restore.
    pub(super) fn restorable_s(&self) -> Option<u64> {
        let last = self.archive.catalog.last().filter(|_| self.has_base)?;
        let is_after_base =
            last.chain.complete.wall_ms() / 1_000 > last.base?.end.wall_ms() / 1_000;
        is_after_base.then(|| last.chain.complete_s())
    }

    /// Deletes the retired bases, and the change files that only they need.
    pub(super) fn delete_old_files(&mut self) -> io::Result<()> {
        let Archive { catalog, sizes, .. } = &mut self.archive;
        // A copy of an archive can have bases that were retired under another retention.
        if !std::mem::take(&mut self.has_retired) {
            return Ok(());
        }
        let Some((bases, files)) = catalog.take_retired() else { return Ok(()) };
        let files = sizes.range(Name::Changes(files.start)..Name::Changes(files.end));
        let old = sizes.range(Name::Base(bases.start)..Name::Base(bases.end)).chain(files);
        old.map(|(name, _)| *name)
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|name| self.delete(name))
    }

    /// Cleans up after a follower that was killed: deletes unfinished files, and a base whose change file was not saved.
    fn delete_leftovers(&mut self) -> io::Result<()> {
        for entry in fs::read_dir(&self.archive.directory)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(UNFINISHED_PREFIX.as_bytes()) {
                fs::remove_file(entry.path())?;
            }
        }
        self.delete(Name::Base(self.next_number()))
    }

    fn delete(&mut self, name: Name) -> io::Result<()> {
        match fs::remove_file(self.archive.path(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => self.archive.sizes.remove(&name),
        };
        Ok(())
    }
}

fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // The parent may not be readable. File systems then usually sync the new entry with the first file.
    let _ = File::open(directory.join("..")).and_then(|parent| parent.sync_all());
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(directory.join(LOCK_FILE))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_history::internal::BaseBounds;
    use quorate_record::Timestamp;

    use super::*;
    use crate::{
        Exported,
        history::{files::NewBase, session::BaseWriter},
    };

    fn at(second: u64) -> Timestamp {
        Timestamp::from_wall_ms(1_000 * second)
    }

    /// A batch without records, after which the archive is complete up to `second`.
    fn batch(second: u64) -> Batch {
        let time = format!("{:016x}", at(second).bits());
        let chain = serde_json::json!({
            "cluster": "1", "epoch": 1, "since": time, "complete": time, "newest": time,
            "ahead_s": 0, "copies": 1, "earlier_copies": null, "logs": {}, "gaps": {}
        });
        Batch {
            chain: serde_json::from_value(chain).unwrap(),
            is_first: false,
            records: Bytes::new(),
            count: 0,
            lowest: None,
            highest: at(second),
            base: None,
        }
    }

    /// Saves an empty base that ends at `second`, and returns its path.
    fn save_base(writer: &mut Writer, second: u64) -> PathBuf {
        let export = NewBase::create(&writer.archive.directory).unwrap();
        writer.new_base = Some(export.finish(Exported::default()).unwrap());
        let path = writer.archive.path(Name::Base(writer.next_number()));
        let base = Some(BaseBounds { since: at(second), end: at(second) });
        let is_first = writer.archive.last.is_none();
        writer.save(&Batch { is_first, base, ..batch(second + 10) }).unwrap();
        path
    }

    #[test]
    fn a_file_whose_directory_could_not_be_synced_is_saved_again() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(directory.path(), None).unwrap();
        save_base(&mut writer, 100);
        let number = writer.next_number();

        assert!(writer.save_with(&batch(200), |_| Err(io::Error::other("no sync"))).is_err());
        assert_eq!((writer.changed_file(), writer.next_number()), (None, number));
        writer.save(&batch(200)).unwrap();
        assert_eq!((writer.changed_file(), writer.next_number()), (None, number + 1));

        let foreign = writer.archive.path(Name::Changes(number + 1));
        fs::write(&foreign, "foreign").unwrap();
        assert_eq!(writer.changed_file(), Some(foreign));
    }

    #[test]
    fn an_export_that_has_lost_its_temporary_name_is_a_changed_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut writer = Writer::open(directory.path(), None).unwrap();
        let export =
            NewBase::create(directory.path()).unwrap().finish(Exported::default()).unwrap();
        let path = export.0.path().to_owned();
        writer.new_base = Some(export);
        assert_eq!(writer.changed_file(), None);
        fs::remove_file(&path).unwrap();
        assert_eq!(writer.changed_file(), Some(path));
    }

    #[test]
    fn a_retired_base_is_deleted_only_by_the_follower_that_has_retired_it() {
        for is_reopened in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let mut writer = Writer::open(directory.path(), NonZeroUsize::new(1)).unwrap();
            let (old, new) = (save_base(&mut writer, 100), save_base(&mut writer, 200));
            writer.save(&batch(300)).unwrap();
            assert_eq!(writer.archive.catalog.retired_bases().count(), 1);
            if is_reopened {
                // Like a copy of the archive, the directory still has the retired base.
                drop(writer);
                writer = Writer::open(directory.path(), None).unwrap();
                writer.save(&batch(400)).unwrap();
            }
            writer.delete_old_files().unwrap();
            assert_eq!((old.exists(), new.exists()), (is_reopened, true));
        }
    }
}
