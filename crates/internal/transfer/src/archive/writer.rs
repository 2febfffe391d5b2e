//! Writes an archive: saves a follower's batches and bases as files.

mod presence;
mod retention;
#[cfg(test)]
mod tests;
mod upkeep;

use std::{
    collections::BTreeSet,
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind},
    num::NonZeroUsize,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_history::{Batch, Follower, FollowerOptions, Retention};

use self::{
    presence::{Presence, PresenceCheck, first_missing},
    upkeep::Upkeep,
};
use super::{
    Archive, ArchiveError,
    base::{ExportedBase, NewBase},
    files::{FileHeader, Name},
    inventory::Place,
    lock::{DirectoryLock, wait_for_silence},
    pack::Entry,
    session::now,
};
use crate::{
    entry::now_ms,
    store::{Identities, LOCK_FILE, Purpose, Recipients, Store, UNLISTED_CAUSES},
};

/// The number of change files whose existence is checked before each save. At this rate, those of a day take 25 minutes.
const CHECKED_FILES: usize = 64;
/// In a bucket, files are checked only at this interval. After a pause as long, a follower does not trust its next number.
const CHECK_INTERVAL_MS: u64 = 60_000;

/// Returns whether an import or an undo is running, and may be reading old files. It can block.
pub type RecoveryCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// Where and how a follower writes.
#[derive(Clone)]
pub struct Destination {
    /// The directory or the bucket.
    pub store: Arc<dyn Store>,
    /// The number of bases to keep; `None` to delete nothing.
    pub keep: Option<NonZeroUsize>,
    /// The keys to encrypt for.
    pub recipients: Recipients,
    /// Postpones the deletes of `keep`.
    pub is_recovering: RecoveryCheck,
}

/// Why a batch was not saved.
#[derive(Debug)]
pub(super) enum SaveError {
    /// Another process has removed or added this file. The archive must be opened again.
    Changed(PathBuf),
    /// The store no longer has the exported base. The archive must be opened again.
    BaseLost(io::Error),
    /// The same batch can be saved again.
    Failed(io::Error),
}

/// An archive that is open for writing.
pub(super) struct Writer {
    pub(super) archive: Archive,
    keep: Option<Retention>,
    recipients: Recipients,
    options: FollowerOptions,
    /// The latest export, until a batch has made it a base.
    pub(super) new_base: Option<ExportedBase>,
    /// The change file of a save that has failed. It may have arrived, so the retry must have the same name and bytes.
    pending: Option<(Entry, Bytes)>,
    /// Whether the current chain has an intact base, and every change file since.
    has_base: bool,
    /// Whether the upkeep has found damage since the last call of [`continue_upkeep`](Self::continue_upkeep).
    has_lost_base: bool,
    presence: Option<PresenceCheck>,
    /// Whether the store hides the files from readers. Saving continues, because they are intact once it lists them again.
    is_unlisted: bool,
    saves: usize,
    /// The Unix times of the last save and of the last check of the files; 0 before the first.
    saved_ms: u64,
    checked_ms: u64,
    /// The base of a follower that was killed before it had saved the change file.
    leftovers: Vec<Name>,
    upkeep: Upkeep,
    /// The problems that have not been reported yet.
    pub(super) warnings: Vec<String>,
    /// `None` for a bucket.
    lock: Option<DirectoryLock>,
}

impl From<io::Error> for SaveError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

impl Writer {
    pub(super) fn open(
        Destination { store, keep, recipients, is_recovering }: &Destination,
    ) -> Result<Self, ArchiveError> {
        let location = store.location();
        store.check_name(LOCK_FILE).map_err(ArchiveError::at(location))?;
        let mut warnings = match store.prepare(Purpose::Archive) {
            // Retention may make room.
            Err(error) if store.is_remote() && is_full(&error) => vec![error.to_string()],
            prepared => prepared.map_err(ArchiveError::at(location))?,
        };
        let lock = (!store.is_remote()).then(|| DirectoryLock::take(location)).transpose()?;
        let mut archive = Archive::open_or_empty(store, &Identities::default())?;
        if recipients.is_empty()
            && archive.last.as_ref().is_some_and(|(it, _)| it.encryption.is_some())
        {
            return Err(ArchiveError::NeedsRecipients(location.to_owned()));
        }
        if lock.is_none() {
            archive = wait_for_silence(archive)?;
        }
        if let Err(error) =
            store.discard_drafts(&|name| Name::parse(name).is_some(), Duration::ZERO)
        {
            warnings.push(format!(
                "cannot remove what an earlier follower has left unfinished: {error}"
            ));
        }
        if archive.is_small() {
            match archive.verify(&mut drop) {
                // Saving needs none of these files.
                Err(ArchiveError::Io { path, source }) if source.kind() == ErrorKind::TimedOut => {
                    warnings.push(format!("cannot check {}: {source}", path.display()));
                }
                verified => verified?,
            }
        }
        warnings.extend(archive.damages().iter().map(ToString::to_string));
        let id = archive.last.as_ref().map(|(file, _)| file.follower);
        let options =
            FollowerOptions::new(id.unwrap_or_else(|| RandomState::new().hash_one(location) >> 16));
        Ok(Self {
            keep: keep.map(|it| Retention { bases: it.get(), interval: options.base_interval }),
            recipients: recipients.clone(),
            options,
            new_base: None,
            pending: None,
            has_base: archive.catalog.current_base().is_some(),
            has_lost_base: false,
            presence: None,
            is_unlisted: false,
            saves: 0,
            saved_ms: 0,
            checked_ms: 0,
            leftovers: retention::leftover_bases(&archive),
            upkeep: Upkeep::new(Arc::clone(is_recovering)),
            warnings,
            lock,
            archive,
        })
    }

    /// A follower that continues after the last file, unless that or another one since the base is missing or damaged.
    pub(super) fn follower(&self) -> Follower {
        let catalog = &self.archive.catalog;
        let last = catalog.resumable().filter(|it| Some(it.number) == self.archive.last_number());
        let base_end = last.and(catalog.current_base()).map(|base| base.end);
        let mut follower =
            Follower::new(self.options, last.map(|it| it.chain.clone()), base_end, now());
        if self.has_earlier_keys() {
            follower.renew_base();
        }
        follower
    }

    /// Whether the latest second depends on a file that is not encrypted for the current recipients.
    fn has_earlier_keys(&self) -> bool {
        self.archive.last.as_ref().is_some_and(|(file, _)| {
            let first_file = file.header.base.map_or(file.header.chain_start, |it| it.first_file);
            file.recipients() != self.recipients.hints()
                || file.encryption.as_ref().is_some_and(|it| it.since > first_file)
        })
    }

    pub(super) fn begin_base(&mut self) -> io::Result<NewBase> {
        self.new_base = None;
        let next = self.archive.last_number().map_or(now_ms() / 1_000, |last| last + 1);
        NewBase::create(
            &*self.archive.store,
            next.max(self.last_base_number() + 1),
            &self.recipients,
        )
    }

    fn last_base_number(&self) -> u64 {
        self.archive.sizes.keys().filter_map(|it| it.base_number()).max().unwrap_or(0)
    }

    /// Numbers begin at the Unix time, and rise more slowly. So the current time is a number that no copy of the archive has, even
    /// if this directory was rolled back. In a bucket, two followers must compete for the same number instead.
    fn next_number(&self, may_jump: bool) -> u64 {
        let now_s = now_ms() / 1_000;
        let base = self.last_base_number();
        match self.archive.last_number() {
            None => now_s.max(base + 1),
            Some(last) if may_jump && self.lock.is_some() => now_s.max(last.max(base) + 1),
            // This is an incomplete copy, and the original has the numbers in between.
            Some(last) if base > last + 1 => base + 1,
            Some(last) => last + 1,
        }
    }

    /// Adds a file. If the store is full, this starts to delete what the file would retire, so that a retry can succeed.
    pub(super) fn save(&mut self, batch: &Batch) -> Result<(), SaveError> {
        let saved = self.try_save(batch);
        if matches!(&saved, Err(SaveError::Failed(error)) if is_full(error)) {
            if let Some(keep) = self.keep {
                self.upkeep.retire(retention::retire_early(&mut self.archive, batch, keep));
            }
            if self.lock.is_some() {
                self.upkeep.delete(std::mem::take(&mut self.leftovers));
            }
            self.advance_upkeep();
        }
        saved
    }

    fn try_save(&mut self, batch: &Batch) -> Result<(), SaveError> {
        self.check_files()?;
        let (entry, bytes) = match self.pending.take() {
            Some(pending) => pending,
            None => self.encode(batch)?,
        };
        let name = Name::Changes(entry.summary.number);
        if let Err(error) = self.put(name, &bytes) {
            self.pending = Some((entry, bytes));
            return Err(error);
        }
        self.archive.sizes.insert(name, entry.bytes);
        let retired = self.archive.catalog.retired_bases().count();
        self.archive.add(Place::alone(&entry), &entry);
        if batch.base.is_some() {
            let number = entry.summary.number;
            let (file, _) = &self.archive.base_files[&entry.summary.number];
            self.archive.sizes.insert(file.name(number), file.bytes);
            self.new_base = None;
        }
        // A copy of an archive can have bases that were retired under another retention.
        if self.archive.catalog.retired_bases().count() > retired {
            self.upkeep.retire(retention::take_retired(&mut self.archive));
        }
        // In a bucket, only this save shows that no other follower is about to name them.
        self.upkeep.delete(std::mem::take(&mut self.leftovers));
        self.has_base = batch.base.is_some() || (self.has_base && !batch.is_first);
        self.saves += 1;
        self.saved_ms = now_ms();
        Ok(())
    }

    /// Commits the batch's base if it has one, because the file that names a base must not be durable before the base.
    fn encode(&mut self, batch: &Batch) -> Result<(Entry, Bytes), SaveError> {
        // A process can be rolled back with its machine. It then sees a pause. The number of a base is the same in a retry.
        let has_paused = now_ms().abs_diff(self.saved_ms) >= CHECK_INTERVAL_MS;
        let number = self.next_number(has_paused && batch.base.is_none());
        let base = batch
            .base
            .map(|_| self.new_base.as_mut().expect("a base follows its export").commit(number));
        let base = base.transpose().map_err(|error| match error.kind() {
            ErrorKind::NotFound => SaveError::BaseLost(error),
            _ => self.conflict(Name::Base(number), error),
        })?;
        let last = self.archive.last.as_ref().filter(|_| !batch.is_first);
        let header = self.archive.catalog.header_for(number, batch, self.keep);
        let header = FileHeader::new(self.options.id, header, last, base, &self.recipients);
        let bytes = header.encode(&batch.records, &self.recipients)?;
        let (header, checksum) = FileHeader::read(&bytes, bytes.len() as u64)?;
        Ok((Entry::new(header, checksum, bytes.len() as u64), bytes))
    }

    fn put(&self, name: Name, bytes: &Bytes) -> Result<(), SaveError> {
        let store = &self.archive.store;
        store.put(&name.to_string(), bytes).map_err(|error| self.conflict(name, error))?;
        // Two followers that start on an empty bucket choose different first numbers.
        if self.lock.is_none() && self.archive.last_number().is_none() {
            let names = store.list()?.into_iter().filter_map(|it| Name::parse(&it.name));
            if let Some(other) =
                names.into_iter().find(|it| it.last_file().is_some() && *it != name)
            {
                drop(store.delete(&name.to_string()));
                return Err(SaveError::Changed(self.archive.path(other)));
            }
        }
        Ok(())
    }

    fn conflict(&self, name: Name, error: io::Error) -> SaveError {
        match error.kind() {
            ErrorKind::AlreadyExists | ErrorKind::NotFound => {
                SaveError::Changed(self.archive.path(name))
            }
            _ => SaveError::Failed(error),
        }
    }

    /// Fails if another process has removed the lock, or a file that the latest second needs.
    fn check_files(&mut self) -> Result<(), SaveError> {
        let missing = match &self.lock {
            Some(lock) if lock.is_lost() => {
                return Err(SaveError::Changed(self.archive.store.path(LOCK_FILE)));
            }
            Some(_) => {
                // The places of files are outdated while they are being packed.
                let count = if self.upkeep.is_running() { 0 } else { CHECKED_FILES };
                first_missing(&*self.archive.store, self.needed_files(count))?
            }
            None => self.missing_object()?,
        };
        missing.map_or(Ok(()), |name| Err(SaveError::Changed(self.archive.path(name))))
    }

    /// Returns the result of the background check if it has ended, and starts the next one when it is due.
    fn missing_object(&mut self) -> io::Result<Option<Name>> {
        let presence = self.presence.take_if(|it| it.is_finished()).map(PresenceCheck::result);
        if let Some(Ok(presence)) = &presence {
            self.is_unlisted = matches!(presence, Presence::Unlisted);
        }
        match presence {
            Some(Ok(Presence::Unlisted)) => self.warnings.push(format!(
                "nothing can be restored while the archive's files are not listed; {UNLISTED_CAUSES}"
            )),
            Some(Ok(Presence::Lacks(name))) => {
                // The file may have been packed or retired during the check.
                self.advance_upkeep();
                if self.needed_files(usize::MAX).contains(&name) {
                    return Ok(Some(name));
                }
            }
            Some(Err(error)) => {
                self.warnings.push(format!("cannot check for deleted files: {error}"))
            }
            Some(Ok(Presence::Complete)) | None => {}
        }
        if self.presence.is_none() && now_ms().abs_diff(self.checked_ms) >= CHECK_INTERVAL_MS {
            self.presence =
                Some(PresenceCheck::start(&self.archive.store, self.needed_files(usize::MAX))?);
            self.checked_ms = now_ms();
        }
        // During a pause, another follower may have written, packed and deleted the file with the next number.
        if now_ms().abs_diff(self.saved_ms) >= CHECK_INTERVAL_MS {
            first_missing(&*self.archive.store, self.needed_files(0))
        } else {
            Ok(None)
        }
    }

    /// The last change file and the current base. Unless `count` is 0, also the base's first change file, and a rotating sample
    /// of that many later ones.
    fn needed_files(&self, count: usize) -> BTreeSet<Name> {
        let Archive { catalog, places, base_files, .. } = &self.archive;
        let mut names = BTreeSet::from_iter(places.last_key_value().map(|(_, it)| it.file));
        let Some(base) = catalog.last().and_then(|it| it.base).filter(|_| self.has_base) else {
            return names;
        };
        names.insert(base_files[&base.number].0.name(base.number));
        if count > 0 {
            let mut files: Vec<Name> =
                places.range(base.first_file..).map(|(_, it)| it.file).collect();
            files.dedup();
            names.extend(files.first());
            let start = self.saves * CHECKED_FILES % files.len().max(1);
            names.extend(files.iter().cycle().skip(start).take(count.min(files.len())));
        }
        names
    }

    /// Packs and deletes old files in the background. Returns whether that has found damage that calls for a new base.
    pub(super) fn continue_upkeep(&mut self) -> bool {
        self.advance_upkeep();
        std::mem::take(&mut self.has_lost_base)
    }

    fn advance_upkeep(&mut self) {
        let has_found_damage = self.upkeep.advance(&mut self.archive, &mut self.warnings);
        if has_found_damage && self.has_base && self.archive.catalog.current_base().is_none() {
            self.has_base = false;
            self.has_lost_base = true;
        }
    }

    /// The last second that the current chain can restore.
    pub(super) fn restorable_s(&self) -> Option<u64> {
        let last = self.archive.catalog.last().filter(|_| self.has_base && !self.is_unlisted)?;
        let is_after_base =
            last.chain.complete.wall_ms() / 1_000 > last.base?.end.wall_ms() / 1_000;
        is_after_base.then(|| last.chain.complete_s())
    }
}

pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
