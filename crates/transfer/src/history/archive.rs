//! Reads an archive, and names the files that are missing or damaged.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::SystemTime,
};

use quorate_history::internal::{Catalog, HistoryRecords, NotRestorable, Span};
use quorate_record::{Key, Record, Sibling};

use super::files::{BaseFile, BaseLines, FileHeader, Name, check_size, invalid, read_records};
use crate::{TransferError, entry::exported_values};

/// An archive up to this size is verified even without `--verify`, which takes a few seconds.
const SMALL_BYTES: u64 = 128 << 20;
/// The number of lines of a base between two reports of progress.
const LINES_PER_REPORT: u64 = 4_096;

/// Why an archive cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The operating system has reported an error, or a later release has written the file.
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

/// A file of an archive that is missing or damaged, or a run of missing ones.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {problem}", path.display())]
pub struct Damage {
    path: PathBuf,
    problem: String,
}

/// The progress of reading the files that a command needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadProgress {
    /// The number of bytes that have been read.
    pub read_bytes: u64,
    /// The total size of the files.
    pub total_bytes: u64,
}

/// The directory of an archive, as it was when it was opened.
#[derive(Debug)]
pub struct Archive {
    pub(super) directory: PathBuf,
    pub(super) catalog: Catalog,
    /// The size of each file in the directory.
    pub(super) sizes: BTreeMap<Name, u64>,
    /// The size and checksum that each base must have according to the headers, by its number.
    pub(super) base_files: BTreeMap<u64, BaseFile>,
    /// The header of the last intact file, and its checksum.
    pub(super) last: Option<(FileHeader, u32)>,
    /// The files whose cluster or follower differs from that of the previous file, as when two archives were copied to
    /// the same place. Numbers may jump there without a file being missing.
    origin_changes: BTreeSet<u64>,
    damages: Vec<Damage>,
}

impl Archive {
    /// Reads the headers of all files, and checks their sizes.
    ///
    /// # Errors
    /// [`ArchiveError::Io`] or [`ArchiveError::Empty`]. Damage is not an error.
    pub fn open(directory: &Path) -> Result<Self, ArchiveError> {
        let archive = Self::open_or_empty(directory)?;
        if archive.sizes.is_empty() && !directory.join(super::writer::LOCK_FILE).exists() {
            return Err(ArchiveError::Empty(directory.to_owned()));
        }
        Ok(archive)
    }

    pub(super) fn open_or_empty(directory: &Path) -> Result<Self, ArchiveError> {
        let sizes = list(directory)
            .map_err(|source| ArchiveError::Io { path: directory.into(), source })?;
        let (catalog, base_files, origin_changes, damages) = Default::default();
        let mut archive = Self {
            directory: directory.to_owned(),
            catalog,
            sizes,
            base_files,
            last: None,
            origin_changes,
            damages,
        };
        for number in archive.numbers().collect::<Vec<_>>() {
            match archive.add_file(number) {
                Ok(()) => {}
                // The retention of a running follower has deleted the file since the directory was listed.
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    _ = archive.sizes.remove(&Name::Changes(number))
                }
                Err(error) => _ = archive.note_failure(Name::Changes(number), error)?,
            }
        }
        for number in archive.catalog.retired_bases().collect::<Vec<_>>() {
            archive.check_base(number).unwrap_or_else(|_| archive.catalog.lose_base(number));
        }
        for number in archive.catalog.bases().map(|base| base.number).collect::<Vec<_>>() {
            let checked = archive.check_base(number);
            checked.or_else(|error| archive.note_failure(Name::Base(number), error).map(drop))?;
        }
        archive.note_missing_files();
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
        let has_last_file = self.catalog.files().last() == self.numbers().next_back();
        let last_s = self.catalog.last().map(|last| last.chain.complete_s());
        let latest_s = self.spans().iter().map(|span| span.to_s).max();
        !self.damages.is_empty() && (!has_last_file || latest_s < last_s)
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

    /// When the last file was written.
    #[must_use]
    pub fn last_written(&self) -> Option<SystemTime> {
        fs::metadata(self.path(Name::Changes(self.numbers().next_back()?))).ok()?.modified().ok()
    }

    /// Reads every file, and adds those with a wrong checksum to the [damages](Self::damages).
    ///
    /// # Errors
    /// [`ArchiveError::Io`].
    pub fn verify(&mut self, progress: &mut dyn FnMut(ReadProgress)) -> Result<(), ArchiveError> {
        let bases = self.catalog.intact_bases().map(|base| Name::Base(base.number));
        let names: Vec<Name> = bases.chain(self.catalog.files().map(Name::Changes)).collect();
        let mut reader = Reader::new(self, names.iter().copied(), progress);
        for name in names {
            let read = match name {
                Name::Base(number) => reader.read_base(number, |_, _| Ok(())),
                Name::Changes(number) => reader.read_changes(number, |_, _, _| Ok(())),
            };
            if !matches!(read, Err(ArchiveError::Damaged(_))) {
                read?;
            }
        }
        Ok(())
    }

    pub(super) fn path(&self, name: Name) -> PathBuf {
        self.directory.join(name.to_string())
    }

    /// The numbers of the change files in the directory, intact or not.
    pub(super) fn numbers(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.sizes.keys().filter_map(|name| match name {
            Name::Changes(number) => Some(*number),
            Name::Base(_) => None,
        })
    }

    fn check_base(&self, number: u64) -> io::Result<()> {
        check_size(
            fs::metadata(self.path(Name::Base(number)))?.len(),
            self.base_files[&number].bytes,
        )
    }

    fn add_file(&mut self, number: u64) -> io::Result<()> {
        let (file, checksum, _) = FileHeader::read(&self.path(Name::Changes(number)))?;
        if file.header.number != number {
            return Err(invalid(format!(
                "it has the contents of {}",
                Name::Changes(file.header.number)
            )));
        }
        let previous = self.last.as_ref().filter(|(last, _)| last.header.number + 1 == number);
        if previous.zip(file.previous).is_some_and(|((_, actual), named)| *actual != named) {
            return Err(invalid(
                "it does not continue the previous file, so two archives were mixed",
            ));
        }
        let origin = |it: &FileHeader| (it.follower, it.header.chain.cluster);
        if self.last.as_ref().is_some_and(|(last, _)| origin(last) != origin(&file)) {
            self.origin_changes.insert(number);
        }
        self.add(file, checksum);
        Ok(())
    }

    pub(super) fn add(&mut self, file: FileHeader, checksum: u32) {
        let mut header = file.header.clone();
        header.base = header.base.filter(|_| file.base_file.is_some());
        if let Some((base, base_file)) = header.base.zip(file.base_file) {
            self.base_files.entry(base.number).or_insert(base_file);
        }
        self.catalog.add(header);
        self.last = Some((file, checksum));
    }

    /// Records the change files that are missing, from the first one that a base needs.
    fn note_missing_files(&mut self) {
        let present: BTreeSet<u64> = self.numbers().collect();
        let Some(mut next) = self.catalog.first_needed().or(present.first().copied()) else {
            return;
        };
        for &number in present.range(next..) {
            if self.origin_changes.contains(&number) {
                let needed =
                    self.catalog.bases().map(|base| base.first_file).filter(|it| *it >= next);
                next = needed.fold(number, u64::min);
            }
            let problem = match number - next {
                0 => None,
                1 => Some("is missing".to_owned()),
                _ => Some(format!("to {} are missing", Name::Changes(number - 1))),
            };
            let path = self.path(Name::Changes(next));
            self.damages.extend(problem.map(|problem| Damage { path, problem }));
            next = number + 1;
        }
    }

    /// Records a file as damaged, and stops using it. Fails instead if `error` does not indicate damage, as with a missing
    /// permission.
    fn note_failure(&mut self, name: Name, error: io::Error) -> Result<Damage, ArchiveError> {
        let (path, is_bad_sector) =
            (self.path(name), error.raw_os_error() == Some(rustix::io::Errno::IO.raw_os_error()));
        let problem = match error.kind() {
            ErrorKind::NotFound => "is missing".to_owned(),
            ErrorKind::UnexpectedEof => "is truncated".to_owned(),
            ErrorKind::InvalidData | ErrorKind::InvalidInput => format!("is damaged: {error}"),
            _ if is_bad_sector => format!("is unreadable: {error}"),
            _ => return Err(ArchiveError::Io { path, source: error }),
        };
        match name {
            Name::Changes(number) => self.catalog.lose_file(number),
            Name::Base(number) => self.catalog.lose_base(number),
        }
        let damage = Damage { path, problem };
        self.damages.push(damage.clone());
        Ok(damage)
    }
}

/// Reads the contents of some files, and reports its progress.
pub(super) struct Reader<'a> {
    pub(super) archive: &'a mut Archive,
    done: ReadProgress,
    progress: &'a mut dyn FnMut(ReadProgress),
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        archive: &'a mut Archive,
        names: impl Iterator<Item = Name>,
        progress: &'a mut dyn FnMut(ReadProgress),
    ) -> Self {
        let total_bytes = names.filter_map(|name| archive.sizes.get(&name)).sum();
        Self { archive, done: ReadProgress { read_bytes: 0, total_bytes }, progress }
    }

    /// Calls `each` with the values of every key of a base. The checksum is verified only at the end, so the values may
    /// be corrupt if this fails.
    pub(super) fn read_base(
        &mut self,
        number: u64,
        mut each: impl FnMut(Key, Vec<Sibling>) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let (name, before) = (Name::Base(number), self.done.read_bytes);
        let lines = BaseLines::open(&self.archive.path(name), self.archive.base_files[&number]);
        let mut lines = self.checked(name, lines)?;
        for count in 1_u64.. {
            let parse = |line| exported_values(line).map_err(|error| invalid(error.to_string()));
            let values = lines.next().and_then(|line| line.map(parse).transpose());
            let Some((key, values)) = self.checked(name, values)? else { break };
            each(key, values)?;
            if count.is_multiple_of(LINES_PER_REPORT) {
                self.report(before + lines.read_bytes());
            }
        }
        self.report(before + lines.read_bytes());
        Ok(())
    }

    /// Verifies the checksum of a change file, and then calls `each` with every record, both decoded and encoded.
    pub(super) fn read_changes(
        &mut self,
        number: u64,
        mut each: impl FnMut(Key, Record, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let name = Name::Changes(number);
        let records = read_records(&self.archive.path(name));
        for decoded in HistoryRecords(self.checked(name, records)?) {
            let decoded = decoded.ok_or_else(|| invalid("a record is malformed"));
            let (key, record, encoded) = self.checked(name, decoded)?;
            each(key, record, &encoded)?;
        }
        self.report(self.done.read_bytes + self.archive.sizes.get(&name).unwrap_or(&0));
        Ok(())
    }

    fn checked<T>(&mut self, name: Name, result: io::Result<T>) -> Result<T, ArchiveError> {
        result.or_else(|error| Err(ArchiveError::Damaged(self.archive.note_failure(name, error)?)))
    }

    fn report(&mut self, read_bytes: u64) {
        self.done.read_bytes = read_bytes.min(self.done.total_bytes);
        (self.progress)(self.done);
    }
}

fn list(directory: &Path) -> io::Result<BTreeMap<Name, u64>> {
    let mut sizes = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().and_then(Name::parse) {
            sizes.insert(name, fs::metadata(entry.path()).map_or(0, |it| it.len()));
        }
    }
    Ok(sizes)
}
