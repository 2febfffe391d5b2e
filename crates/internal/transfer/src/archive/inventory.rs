//! Opens an archive, and names the files that are missing or damaged.

mod missing;
mod reader;
mod scan;

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
    thread::sleep,
    time::Duration,
};

use quorate_history::{Catalog, NotRestorable, Span};

pub(super) use self::reader::Reader;
use self::scan::Scan;
use super::{
    base::BaseFile,
    files::{FileHeader, Name, check_size},
    lock::MAX_SILENCE,
    pack::Entry,
};
use crate::{
    TransferError,
    store::{Identities, LOCK_FILE, Rejection, Store, UNLISTED_CAUSES, invalid},
};

/// An archive up to this size is verified even without `--verify`, which takes a few seconds.
const SMALL_BYTES: u64 = 128 << 20;
/// Damage counts once two listings in a row show it, or after this many.
const MAX_LISTINGS: usize = 5;
/// A follower writes the change file of a base within this time.
const SAVE_PAUSE: Duration = Duration::from_millis(700);

/// Why an archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The store has reported an error, a key is missing, or a later release has written the file.
    #[error("cannot use {}", path.display())]
    Io {
        /// The file or the directory.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The directory has no files of an archive.
    #[error("{} has no archive; `quorate backup --follow` writes one", .0.display())]
    Empty(PathBuf),
    /// Another follower uses the directory.
    #[error("another follower is writing to {}", .0.display())]
    Locked(PathBuf),
    /// A follower without recipients would continue an encrypted archive.
    #[error("{} is encrypted, so the follower needs --recipient; to archive without encryption, name a new place", .0.display())]
    NeedsRecipients(PathBuf),
    /// A file that is needed cannot be used.
    #[error(transparent)]
    Damaged(Damage),
    /// A requested time cannot be restored.
    #[error(transparent)]
    NotRestorable(#[from] NotRestorable),
    /// A temporary file cannot be written or read.
    #[error("cannot use a temporary file in {}; set TMPDIR to a directory with enough space", directory.display())]
    Scratch {
        /// Its directory.
        directory: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// The cluster cannot be followed at all.
    #[error("{0}")]
    Source(String),
    /// A request to the cluster has failed.
    #[error(transparent)]
    Transfer(#[from] TransferError),
}

impl ArchiveError {
    pub(super) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }

    /// The message with its cause, for a log.
    pub(super) fn with_cause(&self) -> String {
        std::error::Error::source(self)
            .map_or_else(|| self.to_string(), |it| format!("{self}: {it}"))
    }
}

/// A file of an archive that is missing or damaged, or a run of missing ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {problem}", path.display())]
pub struct Damage {
    path: PathBuf,
    problem: Problem,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum Problem {
    #[error("is missing")]
    Missing,
    #[error("is unreadable: {0}")]
    Unreadable(String),
    #[error("{0}")]
    Other(String),
}

/// The progress of reading the files that a command needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadProgress {
    /// The number of bytes that have been read.
    pub read_bytes: u64,
    /// The total size of the files.
    pub total_bytes: u64,
}

/// An archive, as it was when it was opened.
#[derive(Debug)]
pub struct Archive {
    pub(super) store: Arc<dyn Store>,
    identities: Identities,
    pub(super) catalog: Catalog,
    /// The size of each file in the store.
    pub(super) sizes: BTreeMap<Name, u64>,
    /// Where each change file with an intact header is, by its number.
    pub(super) places: BTreeMap<u64, Place>,
    /// The file that each base must have according to the headers, and its recipients, by the base's number.
    pub(super) base_files: BTreeMap<u64, (BaseFile, Vec<String>)>,
    /// The header of the last intact file, and its checksum.
    pub(super) last: Option<(FileHeader, u32)>,
    /// The files whose cluster or follower differs from that of the previous file, as when two archives were copied to
    /// the same place. Numbers may jump there without a file being missing.
    origin_changes: BTreeSet<u64>,
    /// The number before each jump, by the number after it.
    jumps: BTreeMap<u64, u64>,
    /// Whether a base shows that the newest change files are missing.
    pub(super) lacks_end: bool,
    /// The last change file that cannot be read, and may therefore belong to another cluster.
    pub(super) last_unidentified: Option<u64>,
    has_lock: bool,
    /// The number of the first encrypted file. Anyone could have written a later one that is not.
    first_encrypted: Option<u64>,
    silence: Option<Duration>,
    damages: Vec<Damage>,
}

/// The bytes of a change file: all of a file, or a part of a pack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    pub(super) file: Name,
    offset: u64,
    pub(super) bytes: u64,
    /// The checksum of its header.
    pub(super) checksum: u32,
}

impl Place {
    pub(super) const fn alone(entry: &Entry) -> Self {
        let file = Name::Changes(entry.summary.number);
        Self { file, offset: 0, bytes: entry.bytes, checksum: entry.checksum }
    }

    fn in_pack(file: Name, entries: &[Entry]) -> Vec<Self> {
        let place = |end: &mut u64, entry: &Entry| {
            *end += entry.bytes;
            Some(Self { file, offset: *end - entry.bytes, ..Self::alone(entry) })
        };
        entries.iter().scan(0, place).collect()
    }
}

impl Archive {
    /// Reads the headers of all files, and checks their sizes. That needs none of the `identities`.
    ///
    /// # Errors
    /// [`ArchiveError::Io`] or [`ArchiveError::Empty`]. Damage is not an error.
    pub fn open(store: &Arc<dyn Store>, identities: &Identities) -> Result<Self, ArchiveError> {
        let archive = Self::open_or_empty(store, identities)?;
        if archive.sizes.is_empty() && !archive.has_lock {
            let path = store.location().to_owned();
            return Err(match store.size(LOCK_FILE) {
                Ok(Some(_)) if store.is_remote() => {
                    let reason = format!("its files exist, but are not listed; {UNLISTED_CAUSES}");
                    ArchiveError::Io { path, source: io::Error::other(reason) }
                }
                // A directory of backups has no lock.
                _ => match store.check_name(LOCK_FILE) {
                    Ok(()) => ArchiveError::Empty(path),
                    Err(source) => ArchiveError::Io { path, source },
                },
            });
        }
        Ok(archive)
    }

    /// Opens the same archive again.
    ///
    /// # Errors
    /// Like [`open`](Self::open).
    pub fn reopen(&self) -> Result<Self, ArchiveError> {
        Self::open(&self.store, &self.identities)
    }

    pub(super) fn open_or_empty(
        store: &Arc<dyn Store>,
        identities: &Identities,
    ) -> Result<Self, ArchiveError> {
        let mut scan = Scan::default();
        let mut suspected = Vec::new();
        let mut listings = 1..MAX_LISTINGS;
        // A listing is no snapshot, so a running follower can make an intact archive look damaged.
        loop {
            scan.refresh(&**store)?;
            let archive = Self::from_scan(store, identities, &scan)?;
            let is_confirmed = archive.damages.is_empty() || archive.damages == suspected;
            if is_confirmed || listings.next().is_none() {
                return Ok(archive);
            }
            if archive.lacks_end {
                sleep(SAVE_PAUSE);
            }
            suspected = archive.damages;
        }
    }

    fn from_scan(
        store: &Arc<dyn Store>,
        identities: &Identities,
        scan: &Scan,
    ) -> Result<Self, ArchiveError> {
        let (catalog, places, base_files, origin_changes, jumps, damages) = Default::default();
        let mut archive = Self {
            store: Arc::clone(store),
            identities: identities.clone(),
            catalog,
            sizes: scan.sizes.clone(),
            places,
            base_files,
            last: None,
            origin_changes,
            jumps,
            lacks_end: false,
            last_unidentified: scan.last_unidentified(),
            has_lock: scan.has_lock,
            first_encrypted: None,
            silence: None,
            damages,
        };
        for (name, problem) in &scan.problems {
            archive.damages.push(Damage { path: archive.path(*name), problem: problem.clone() });
        }
        for (number, (place, entry)) in &scan.entries {
            let previous = entry.summary.follows.and_then(|it| archive.places.get(&it));
            if previous.zip(entry.previous).is_some_and(|(actual, named)| actual.checksum != named)
            {
                let error = invalid(
                    "it does not continue the previous file, which was changed or is of another archive",
                );
                archive.note_failure(Name::Changes(*number), error)?;
            } else if entry.header.as_deref().is_some_and(|it| archive.must_be_encrypted(it)) {
                let error = invalid("it is not encrypted, although an earlier file is");
                archive.note_failure(Name::Changes(*number), error)?;
            } else {
                archive.add(*place, entry);
            }
        }
        for number in archive.catalog.retired_bases().collect::<Vec<_>>() {
            let (file, _) = archive.base_files[&number];
            if archive.sizes.get(&file.name(number)) != Some(&file.bytes) {
                archive.catalog.lose_base(number);
            }
        }
        for number in archive.catalog.bases().map(|base| base.number).collect::<Vec<_>>() {
            let checked = archive.check_base(number);
            checked.or_else(|error| archive.note_failure(Name::Base(number), error).map(drop))?;
        }
        archive.note_missing_files(scan);
        archive.note_missing_end();
        // A file without an age was added during the listing, or has a time in the future.
        let age = |number| scan.ages.get(&Name::Changes(number)).copied().unwrap_or_default();
        archive.silence = archive.last_number().map(age);
        Ok(archive)
    }

    /// The seconds that can be restored.
    #[must_use]
    pub fn spans(&self) -> Vec<Span> {
        self.catalog.spans()
    }

    /// The damage that has been found so far.
    #[must_use]
    pub fn damages(&self) -> &[Damage] {
        &self.damages
    }

    /// Whether damage may hide seconds after the last one that can be restored.
    #[must_use]
    pub fn is_cut_short(&self) -> bool {
        let has_last_file = !self.lacks_end && self.catalog.files().last() == self.last_number();
        let last_s = self.catalog.last().map(|last| last.chain.complete_s());
        let latest_s = self.spans().iter().map(|span| span.to_s).max();
        !self.damages.is_empty() && (!has_last_file || latest_s < last_s)
    }

    /// Whether some files are encrypted, and the archive was opened without keys.
    #[must_use]
    pub const fn lacks_keys(&self) -> bool {
        self.is_encrypted() && self.identities.is_empty()
    }

    /// Whether the files are encrypted, at least from some time on.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        self.first_encrypted.is_some()
    }

    /// The size of all files.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.sizes.values().sum()
    }

    /// Whether [`verify`](Self::verify) is quick.
    #[must_use]
    pub fn is_small(&self) -> bool {
        self.size_bytes() <= SMALL_BYTES
    }

    /// How old the last file was when the archive was opened.
    pub(super) const fn silence(&self) -> Option<Duration> {
        self.silence
    }

    /// Whether a follower may be running. One that has restarted on a bucket first waits for its predecessor.
    #[must_use]
    pub fn may_have_follower(&self) -> bool {
        let limit = if self.store.is_remote() { 3 * MAX_SILENCE } else { MAX_SILENCE };
        self.silence.is_some_and(|it| it <= limit)
    }

    /// Reads every file, and adds those with wrong contents to the [damages](Self::damages). If the archive
    /// [lacks keys](Self::lacks_keys), encrypted files are only compared with their checksums.
    ///
    /// # Errors
    /// [`ArchiveError::Io`].
    pub fn verify(&mut self, progress: &mut dyn FnMut(ReadProgress)) -> Result<(), ArchiveError> {
        let bases = self.catalog.intact_bases().map(|base| Name::Base(base.number));
        let names: Vec<Name> = bases.chain(self.catalog.files().map(Name::Changes)).collect();
        let mut reader = Reader::new(self, names.iter().copied(), progress);
        let mut found = Vec::new();
        for name in names {
            match reader.verify(name) {
                Err(ArchiveError::Damaged(damage)) => found.push((name, damage)),
                read => read?,
            }
        }
        // Retention may have deleted files in the meantime. Only the newest headers tell.
        if found.iter().any(|(_, damage)| damage.problem == Problem::Missing) {
            *self = self.reopen()?;
            for (name, damage) in found {
                // Opening does not read bases, and a store can list one that it has lost.
                let is_kept = self.catalog.bases().any(|it| name == Name::Base(it.number));
                if damage.problem != Problem::Missing
                    || (is_kept && !self.damages.contains(&damage))
                {
                    self.lose(name, damage);
                }
            }
        }
        Ok(())
    }

    /// Opens the archive again if its only damage is missing files, and a base has been retired since. Returns whether it has.
    pub(super) fn reopen_if_pruned(&mut self) -> Result<bool, ArchiveError> {
        if self.damages.is_empty() || self.damages.iter().any(|it| it.problem != Problem::Missing) {
            return Ok(false);
        }
        let current = self.reopen()?;
        let is_pruned = self.catalog.bases().any(|old| current.catalog.bases().all(|it| it != old));
        if is_pruned {
            *self = current;
        }
        Ok(is_pruned)
    }

    pub(super) fn path(&self, name: Name) -> PathBuf {
        self.store.path(&name.to_string())
    }

    /// The number of the last change file in the store, intact or not.
    pub(super) fn last_number(&self) -> Option<u64> {
        self.sizes.keys().filter_map(|name| name.last_file()).max()
    }

    fn check_base(&mut self, number: u64) -> io::Result<()> {
        let (file, _) = self.base_files[&number];
        let name = file.name(number);
        let bytes = match self.sizes.get(&name) {
            Some(bytes) => *bytes,
            // It may have been added during the listing.
            None => self.store.size(&name.to_string())?.ok_or(ErrorKind::NotFound)?,
        };
        self.sizes.insert(name, bytes);
        check_size(bytes, file.bytes)
    }

    /// Adds the next change file.
    pub(super) fn add(&mut self, place: Place, entry: &Entry) {
        let number = entry.summary.number;
        self.places.insert(number, place);
        let Some(file) = entry.header.as_deref() else {
            return self.catalog.add_summary(entry.summary);
        };
        let origin = |it: &FileHeader| (it.follower, it.header.chain.cluster);
        if self.last.as_ref().is_some_and(|(last, _)| origin(last) != origin(file)) {
            self.origin_changes.insert(number);
        }
        let mut header = file.header.clone();
        header.base = header.base.filter(|_| file.base_file.is_some());
        if let Some((base, base_file)) = header.base.zip(file.base_file) {
            self.base_files
                .entry(base.number)
                .or_insert_with(|| (base_file, file.recipients().to_vec()));
            if base_file.partial {
                self.catalog.note_partial_base(base.number);
            }
        }
        self.jumps.extend(header.jump.map(|jump| (jump.to, jump.from)));
        self.first_encrypted = self.first_encrypted.or(file.encryption.as_ref().map(|_| number));
        self.catalog.add(header);
        self.last = Some((file.clone(), entry.checksum));
    }

    /// Reads these change files from a new pack from now on.
    pub(super) fn add_pack(&mut self, name: Name, bytes: u64, entries: &[Entry]) {
        self.sizes.insert(name, bytes);
        for (new, entry) in Place::in_pack(name, entries).into_iter().zip(entries) {
            if let Some(place) = self.places.get_mut(&entry.summary.number) {
                *place = Place { checksum: place.checksum, ..new };
            }
        }
    }

    fn must_be_encrypted(&self, file: &FileHeader) -> bool {
        file.encryption.is_none() && self.first_encrypted.is_some_and(|it| it < file.header.number)
    }

    /// Whether the plans have been made with what the header of the file `number` says.
    fn agrees_with(&self, number: u64, file: &FileHeader) -> bool {
        let own_base =
            file.base_file.filter(|_| file.header.base.is_some_and(|it| it.number == number));
        file.header.number == number
            && !self.must_be_encrypted(file)
            && self.catalog.agrees_with(&file.header)
            && own_base.is_none_or(|own| self.base_files.get(&number).is_some_and(|it| it.0 == own))
    }

    /// Records a base or a change file of the catalog as damaged, and stops using it. Fails instead if `error` does not
    /// indicate damage.
    pub(super) fn note_failure(
        &mut self,
        name: Name,
        error: io::Error,
    ) -> Result<Damage, ArchiveError> {
        let file = match name {
            Name::Changes(number) => self.places.get(&number).map_or(name, |it| it.file),
            Name::Base(number) => self.base_files[&number].0.name(number),
            _ => name,
        };
        let mut problem = problem_of(&*self.store, file, error)?;
        if let (Name::Pack(..), Problem::Other(text)) = (file, &mut problem) {
            *text += &format!(" (in {name})");
        }
        let damage = Damage { path: self.path(file), problem };
        self.lose(name, damage.clone());
        Ok(damage)
    }

    fn lose(&mut self, name: Name, damage: Damage) {
        match name {
            Name::Changes(number) => self.catalog.lose_file(number),
            _ => name.base_number().into_iter().for_each(|it| self.catalog.lose_base(it)),
        }
        if self.damages.last() != Some(&damage) {
            self.damages.push(damage);
        }
    }
}

/// What is wrong with a file. Fails if `error` does not indicate damage, as with a missing permission or key.
fn problem_of(store: &dyn Store, name: Name, error: io::Error) -> Result<Problem, ArchiveError> {
    let is_bad_sector = error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error());
    Ok(Problem::Other(match error.kind() {
        ErrorKind::NotFound => return Ok(Problem::Missing),
        ErrorKind::UnexpectedEof => "is truncated".to_owned(),
        ErrorKind::InvalidData | ErrorKind::InvalidInput => format!("is damaged: {error}"),
        _ if Rejection::Cold.matches(&error) => format!("is in cold storage: {error}"),
        _ if is_bad_sector => format!("is unreadable: {error}"),
        _ => return Err(ArchiveError::Io { path: store.path(&name.to_string()), source: error }),
    }))
}
