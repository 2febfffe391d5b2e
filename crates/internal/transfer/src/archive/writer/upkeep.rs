//! Packs old change files and deletes files on a thread of its own, so that the follower keeps up meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind, Read},
    sync::{
        Arc,
        mpsc::{self, Receiver, Sender, TryRecvError},
    },
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;

use crate::{
    archive::{
        Archive, RecoveryCheck,
        base::BaseFile,
        files::{ChangeFile, Name},
        hold::is_held,
        pack::{Entry, NewPack, read_index},
        session::now,
    },
    store::{ObjectReader, Store, invalid},
};

/// The delay before packing or pruning is retried after a failure, or while a restore is reading from the bucket.
const PACK_RETRY: Duration = Duration::from_mins(2);
/// Files that could not be deleted, as under an object lock, are tried again at this interval.
const DELETE_RETRY: Duration = Duration::from_hours(1);
/// Change files are deleted in groups of this size. After a few failures, the rest of a group is not tried.
const GROUP_FILES: usize = 256;
const MAX_FAILURES_PER_GROUP: usize = 3;

pub(super) struct Upkeep {
    is_recovering: RecoveryCheck,
    /// The files that become garbage once the newest base has been read back.
    retired: BTreeSet<Name>,
    confirm_at: Option<Instant>,
    /// The files that are only left to delete.
    garbage: BTreeSet<Name>,
    /// The files that are left alone until `retry_at`.
    postponed: BTreeSet<Name>,
    retry_at: Option<Instant>,
    pack_at: Option<Instant>,
    /// The outcomes of the running job. It stops once this is dropped.
    outcomes: Option<Receiver<Outcome>>,
}

/// One run of the thread.
struct Job {
    store: Arc<dyn Store>,
    is_recovering: RecoveryCheck,
    garbage: Vec<Vec<Name>>,
    /// The number and the file of the newest base, with the retired files that it replaces.
    replacement: Option<(u64, BaseFile, Vec<Name>)>,
    /// The existing packs whose originals are due to be deleted, each with its size and those files.
    packed: Vec<(Name, u64, Vec<Name>)>,
    /// The number, the size and the header's checksum of the files of each new pack.
    packs: Vec<Vec<(u64, u64, u32)>>,
    /// See [`Catalog::first_recent_file`](quorate_history::Catalog::first_recent_file).
    first_recent: u64,
    outcomes: Sender<Outcome>,
}

enum Outcome {
    Packed(Name, u64, Vec<Entry>),
    /// A base could not be read back, so the retired files remain.
    NotConfirmed(u64, io::Error),
    /// A restore may be reading the retired files.
    Held,
    /// It is unknown whether a restore is reading them.
    NotListed(io::Error),
    /// A pack or a base was read back, so the files that it replaces are garbage.
    Verified(Vec<Name>),
    Deleted(Name),
    NotDeleted(Vec<Name>, io::Error),
    /// A change file could not be read for its pack.
    NotRead(u64, io::Error),
    NotPacked(io::Error),
    /// A pack could not be read back, so its originals remain.
    NotVerified(Name, Vec<Name>, io::Error),
}

impl Upkeep {
    pub(super) fn new(is_recovering: RecoveryCheck) -> Self {
        let (retired, confirm_at, garbage, postponed, retry_at, pack_at, outcomes) =
            Default::default();
        Self { is_recovering, retired, confirm_at, garbage, postponed, retry_at, pack_at, outcomes }
    }

    pub(super) fn delete(&mut self, names: Vec<Name>) {
        self.garbage.extend(names);
    }

    pub(super) fn retire(&mut self, names: Vec<Name>) {
        self.retired.extend(names.into_iter().filter(|it| !self.garbage.contains(it)));
    }

    pub(super) const fn is_running(&self) -> bool {
        self.outcomes.is_some()
    }

    /// Applies what the running job has done, and starts the next one if it has ended. Returns whether it has found damage.
    pub(super) fn advance(&mut self, archive: &mut Archive, warnings: &mut Vec<String>) -> bool {
        let damages = archive.damages().len();
        while let Some(outcomes) = &self.outcomes {
            match outcomes.try_recv() {
                Ok(outcome) => warnings.extend(self.apply(outcome, archive)),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => self.outcomes = None,
            }
        }
        if !self.is_running() {
            self.start(archive);
        }
        archive.damages().len() > damages
    }

    /// Waits for the running job, and starts no other.
    #[cfg(test)]
    pub(super) fn finish_job(&mut self, archive: &mut Archive) {
        for outcome in self.outcomes.take().expect("a job is running") {
            assert_eq!(self.apply(outcome, archive), None);
        }
    }

    /// Returns a warning if the outcome is a failure.
    fn apply(&mut self, outcome: Outcome, archive: &mut Archive) -> Option<String> {
        match outcome {
            Outcome::Packed(name, bytes, entries) => archive.add_pack(name, bytes, &entries),
            Outcome::Verified(replaced) => {
                self.garbage.extend(replaced);
                self.retired.retain(|it| !self.garbage.contains(it));
            }
            Outcome::NotConfirmed(number, error) => {
                self.confirm_at = Some(now() + PACK_RETRY);
                let failure = archive.note_failure(Name::Base(number), error);
                let reason = failure.map_or_else(|it| it.with_cause(), |it| it.to_string());
                return Some(format!(
                    "old files are kept until a newer base can be read back: {reason}"
                ));
            }
            // Each listing of a bucket costs money.
            Outcome::Held => {
                self.confirm_at = archive.store.is_remote().then(|| now() + PACK_RETRY)
            }
            Outcome::NotListed(error) => {
                self.confirm_at = Some(now() + PACK_RETRY);
                return Some(format!(
                    "old files are kept until the archive can be listed: {error}"
                ));
            }
            Outcome::Deleted(name) => {
                self.garbage.remove(&name);
                archive.sizes.remove(&name);
            }
            Outcome::NotDeleted(names, error) => {
                let is_first = self.postponed.is_empty();
                let path = archive.path(*names.first()?);
                self.postpone(names);
                return is_first.then(|| {
                    format!("cannot delete {}, and will retry in an hour: {error}", path.display())
                });
            }
            Outcome::NotRead(number, error) => match archive
                .note_failure(Name::Changes(number), error)
            {
                Ok(damage) => return Some(damage.to_string()),
                Err(error) => {
                    return self
                        .apply(Outcome::NotPacked(io::Error::other(error.with_cause())), archive);
                }
            },
            Outcome::NotPacked(error) => {
                self.pack_at = Some(now() + PACK_RETRY);
                return Some(format!("cannot pack old files, and will retry: {error}"));
            }
            Outcome::NotVerified(pack, originals, error) => {
                self.postpone(originals);
                let path = archive.path(pack);
                return Some(format!(
                    "cannot verify {}, so the files in it are kept: {error}",
                    path.display()
                ));
            }
        }
        None
    }

    fn postpone(&mut self, names: Vec<Name>) {
        self.postponed.extend(names);
        self.retry_at.get_or_insert(now() + DELETE_RETRY);
    }

    fn start(&mut self, archive: &Archive) {
        if self.retry_at.take_if(|at| now() >= *at).is_some() {
            self.postponed.clear();
        }
        let garbage = groups(self.garbage.difference(&self.postponed));
        let first_recent = archive.catalog.first_recent_file();
        let (sender, outcomes) = mpsc::channel();
        let job = Job {
            store: Arc::clone(&archive.store),
            is_recovering: Arc::clone(&self.is_recovering),
            garbage,
            replacement: self.replacement(archive),
            packed: self.originals(archive, first_recent),
            packs: self.due_packs(archive),
            first_recent,
            outcomes: sender,
        };
        if job.replacement.is_some()
            || !(job.garbage.is_empty() && job.packed.is_empty() && job.packs.is_empty())
        {
            self.outcomes = thread::Builder::new().spawn(move || job.run()).ok().map(|_| outcomes);
        }
    }

    fn replacement(&self, archive: &Archive) -> Option<(u64, BaseFile, Vec<Name>)> {
        if self.retired.is_empty() || self.confirm_at.is_some_and(|at| now() < at) {
            return None;
        }
        let number = archive.catalog.intact_bases().next_back()?.number;
        // An older base belongs to another cluster.
        let is_newer = self.retired.iter().all(|it| it.base_number() < Some(number));
        is_newer.then(|| {
            (number, archive.base_files[&number].0, self.retired.iter().copied().collect())
        })
    }

    fn originals(&self, archive: &Archive, first_recent: u64) -> Vec<(Name, u64, Vec<Name>)> {
        let mut by_pack = BTreeMap::<Name, Vec<Name>>::new();
        let files =
            archive.sizes.range(Name::Changes(0)..Name::Changes(first_recent)).map(|(it, _)| *it);
        for name in files.filter(|it| !self.garbage.contains(it) && !self.postponed.contains(it)) {
            let pack =
                name.last_file().and_then(|number| archive.places.get(&number)).map(|it| it.file);
            if let Some(pack @ Name::Pack(_, last)) = pack
                && last < first_recent
            {
                by_pack.entry(pack).or_default().push(name);
            }
        }
        by_pack
            .into_iter()
            .filter_map(|(pack, files)| Some((pack, *archive.sizes.get(&pack)?, files)))
            .collect()
    }

    fn due_packs(&self, archive: &Archive) -> Vec<Vec<(u64, u64, u32)>> {
        if self.pack_at.is_some_and(|at| now() < at) {
            return Vec::new();
        }
        let place = |number: u64| archive.places[&number];
        let due = archive.catalog.due_packs(|number| place(number).file != Name::Changes(number));
        // A damaged pack keeps its name.
        let is_free =
            |it: &&Vec<u64>| !archive.sizes.contains_key(&Name::Pack(it[0], it[it.len() - 1]));
        let file = |number: &u64| (*number, place(*number).bytes, place(*number).checksum);
        due.iter().filter(is_free).map(|numbers| numbers.iter().map(file).collect()).collect()
    }
}

impl Job {
    /// Returns `None` early if the follower has stopped, or a pack has failed. Deleting comes first, because it makes room.
    fn run(&self) -> Option<()> {
        self.garbage.iter().try_for_each(|names| self.delete(names))?;
        if let Some((number, file, retired)) = &self.replacement
            && self.may_prune()?
        {
            let input = ObjectReader::new(&self.store, &file.name(*number).to_string(), file.bytes);
            if let Err(error) = file.check(input) {
                return self.report(Outcome::NotConfirmed(*number, error));
            }
            // The download can take hours.
            if self.may_prune()? {
                self.report(Outcome::Verified(retired.clone()))?;
                groups(retired.iter()).iter().try_for_each(|names| self.delete(names))?;
            }
        }
        self.packed
            .iter()
            .try_for_each(|(pack, bytes, files)| self.delete_originals(*pack, *bytes, files))?;
        for files in &self.packs {
            let first = files.first()?.0;
            let last = files.last()?.0;
            let name = Name::Pack(first, last);
            let (bytes, entries) =
                self.pack(name, files).map_err(|failure| self.report(failure)).ok()?;
            self.report(Outcome::Packed(name, bytes, entries))?;
            if last < self.first_recent {
                let originals: Vec<_> = files.iter().map(|it| Name::Changes(it.0)).collect();
                self.delete_originals(name, bytes, &originals)?;
            }
        }
        Some(())
    }

    fn may_prune(&self) -> Option<bool> {
        if (self.is_recovering)() {
            return Some(false);
        }
        match is_held(&*self.store) {
            Ok(false) => Some(true),
            Ok(true) => self.report(Outcome::Held).map(|()| false),
            Err(error) => self.report(Outcome::NotListed(error)).map(|()| false),
        }
    }

    fn pack(&self, name: Name, files: &[(u64, u64, u32)]) -> Result<(u64, Vec<Entry>), Outcome> {
        let mut pack = NewPack::create(&*self.store, name).map_err(Outcome::NotPacked)?;
        for &(number, bytes, checksum) in files {
            let mut input =
                ObjectReader::new(&self.store, &Name::Changes(number).to_string(), bytes);
            let (file, bytes) = next_file(&mut input, bytes, checksum)
                .map_err(|it| Outcome::NotRead(number, it))?;
            pack.add(file, &bytes).map_err(Outcome::NotPacked)?;
        }
        match pack.commit() {
            // An earlier attempt, whose outcome was unknown, has written it.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                let bytes = self.store.size(&name.to_string()).and_then(|it| it.ok_or(error));
                bytes.and_then(|bytes| Ok((bytes, read_index(&*self.store, name, bytes)?)))
            }
            committed => committed,
        }
        .map_err(Outcome::NotPacked)
    }

    fn delete_originals(&self, pack: Name, bytes: u64, originals: &[Name]) -> Option<()> {
        let verify = || {
            let entries = read_index(&*self.store, pack, bytes)?;
            let mut input = ObjectReader::new(&self.store, &pack.to_string(), bytes);
            entries
                .iter()
                .try_for_each(|it| next_file(&mut input, it.bytes, it.checksum).map(drop))?;
            let is_packed =
                |name: &Name| entries.iter().any(|it| *name == Name::Changes(it.summary.number));
            if originals.iter().all(is_packed) { Ok(()) } else { Err(invalid("it lacks a file")) }
        };
        match verify() {
            Ok(()) => self
                .report(Outcome::Verified(originals.to_vec()))
                .and_then(|()| self.delete(originals)),
            Err(error) => self.report(Outcome::NotVerified(pack, originals.to_vec(), error)),
        }
    }

    fn delete(&self, names: &[Name]) -> Option<()> {
        let mut failures = 0;
        for (index, name) in names.iter().enumerate() {
            match self.store.delete(&name.to_string()) {
                Ok(()) => self.report(Outcome::Deleted(*name))?,
                Err(error) if failures + 1 == MAX_FAILURES_PER_GROUP => {
                    return self.report(Outcome::NotDeleted(names[index..].to_vec(), error));
                }
                Err(error) => {
                    failures += 1;
                    self.report(Outcome::NotDeleted(vec![*name], error))?;
                }
            }
        }
        Some(())
    }

    fn report(&self, outcome: Outcome) -> Option<()> {
        self.outcomes.send(outcome).ok()
    }
}

/// Divides files into the groups in which they are deleted, with the large ones first.
fn groups<'a>(names: impl Iterator<Item = &'a Name>) -> Vec<Vec<Name>> {
    let (files, others): (Vec<Name>, Vec<Name>) =
        names.partition(|it| matches!(it, Name::Changes(_)));
    others.chunks(1).chain(files.chunks(GROUP_FILES)).map(<[Name]>::to_vec).collect()
}

/// Reads a change file with this size and this checksum of its header, and verifies it without a key.
fn next_file(
    input: &mut ObjectReader,
    bytes: u64,
    checksum: u32,
) -> io::Result<(ChangeFile, Bytes)> {
    let mut contents = Vec::new();
    input.take(bytes).read_to_end(&mut contents)?;
    let contents = Bytes::from(contents);
    let file = ChangeFile::parse(&contents)?;
    file.check()?;
    if file.checksum == checksum { Ok((file, contents)) } else { Err(invalid("it was replaced")) }
}
