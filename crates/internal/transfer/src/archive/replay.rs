//! Applies changes to a base, and returns each key's values at one or more times, in bounded memory.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_client::internal::split_database;
use quorate_history::{KeyState, OpenLocks, PageSearch, Plan};
use quorate_protocol::{is_marker, root_of, serves_trees};
use quorate_record::{Attributes, Key, Record, Sibling, Timestamp, Version, internal::JournalId};

use super::{
    Archive, ArchiveError, ReadProgress,
    files::Name,
    inventory::Reader,
    sorter::{Part, Sorted, Sorter, decode},
    trees::Trees,
};
use crate::{
    entry::BaseLine,
    ledger::is_ledger_data,
    tape::{Recording, Tape},
};

/// The keys that a command applies to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// The prefix of the stored keys, including that of a Redis database.
    pub prefix: Vec<u8>,
    /// Their Redis database; `None` for any.
    pub database: Option<u8>,
    /// Whether the prefix is the whole key.
    pub is_exact: bool,
}

impl Selection {
    /// The keys of `database` with this stored prefix. Without `database`, an empty prefix selects all databases.
    #[must_use]
    pub fn of_prefix(database: Option<u8>, prefix: &[u8]) -> Self {
        // The stored keys of other databases start with `\xff` too.
        let is_of_first =
            !prefix.is_empty() && !prefix.starts_with(quorate_record::RESERVED_PREFIX);
        let database = database.or(is_of_first.then_some(0));
        Self { prefix: prefix.to_vec(), database, is_exact: false }
    }

    /// Whether the command applies to this stored key. It never applies to the keys of trees: a reverted home would let a sweep delete live pages.
    /// Nor does it apply to markers, so a retry does not repeat a write that was undone.
    #[must_use]
    pub fn contains(&self, key: &Key) -> bool {
        let is_hidden = serves_trees(key) || is_marker(key);
        let key = key.as_bytes();
        !is_hidden
            && key.starts_with(&self.prefix)
            && (!self.is_exact || key.len() == self.prefix.len())
            && self.database.is_none_or(|it| split_database(key).is_some_and(|(own, _)| own == it))
    }
}

/// Collects a base and its changes, in any order.
pub(super) struct Replay {
    pub(super) directory: PathBuf,
    sorter: Sorter,
    /// All journal records. Which of them are needed is known only after the locked keys have been found.
    journals: Tape,
    /// Changes below this are ignored.
    pub(super) since: Timestamp,
    /// The timestamps to restore, in ascending order. Each state includes the records below its cut.
    pub(super) cuts: Vec<Timestamp>,
    pub(super) trees: Trees,
}

/// The values of a key at each cut, newest first. They may have expired.
pub(super) struct KeyValues {
    pub(super) key: Key,
    pub(super) at: Vec<Vec<Sibling>>,
    /// The earliest time with which the key was passed to [`Replay::mark`].
    pub(super) marked_ms: Option<u64>,
}

impl KeyValues {
    /// The newest value at the first cut, if it is alive at this time.
    pub(super) fn first_alive(&self, now_ms: u64) -> Option<&Sibling> {
        self.at[0].first().filter(|it| is_live(it, now_ms))
    }
}

/// A key with its state at every cut, and its [`KeyValues::marked_ms`].
type KeyStates = (Key, Vec<KeyState>, Option<u64>);

/// Iterates over the keys of a [`Replay`] in token order. Keys that were locked at a cut come last, so that the journals
/// are read only once.
pub(super) struct States {
    pub(super) directory: PathBuf,
    sorted: Sorted,
    /// The journal records; `None` once they have been added to `locks`.
    pub(super) journals: Option<Recording>,
    /// The locks at each cut.
    locks: Vec<OpenLocks>,
    /// The keys that were locked at a cut.
    locked: Vec<KeyStates>,
    cuts: Vec<Timestamp>,
    pub(super) trees: Trees,
}

impl Replay {
    /// Temporary files go to `directory`.
    pub(super) fn new(directory: &Path) -> Self {
        let sorter = Sorter::new(directory);
        let journals = Tape::new(directory);
        Self {
            directory: directory.to_owned(),
            sorter,
            journals,
            since: Timestamp::ZERO,
            cuts: Vec::new(),
            trees: Trees::new(directory),
        }
    }

    /// Reads the base and the changes for these Unix times. If a file turns out to be damaged, plans again without it, for
    /// example with an earlier base.
    pub(super) fn load(
        archive: &mut Archive,
        times_ms: &[u64],
        selection: &Selection,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<(Self, Plan), ArchiveError> {
        loop {
            let plan = archive.catalog.plan_ms(times_ms)?;
            let mut replay = Self::new(&std::env::temp_dir());
            match replay.read(archive, &plan, selection, progress) {
                Err(ArchiveError::Damaged(_)) => {}
                read => return read.map(|()| (replay, plan)),
            }
        }
    }

    fn read(
        &mut self,
        archive: &mut Archive,
        plan: &Plan,
        selection: &Selection,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<(), ArchiveError> {
        self.since = plan.base.since;
        self.cuts = plan.cuts.clone();
        let names =
            plan.files.iter().map(|it| Name::Changes(*it)).chain([Name::Base(plan.base.number)]);
        let mut reader = Reader::new(archive, names, progress);
        reader.read_base(plan.base.number, |line| match line {
            BaseLine::Values(key, values) if selection.contains(&key) => {
                self.add_base(&key, values).map_err(scratch(&self.directory))
            }
            _ => Ok(()),
        })?;
        plan.files.iter().try_for_each(|number| {
            reader.read_changes(*number, |key, record, encoded| {
                self.trees.note_in_file(*number, &key);
                if record.is_journal() || selection.contains(&key) {
                    self.add_change(&key, &record, encoded).map_err(scratch(&self.directory))
                } else {
                    Ok(())
                }
            })
        })
    }

    pub(super) fn add_base(&mut self, key: &Key, values: Vec<Sibling>) -> io::Result<()> {
        self.trees.note_values(&values);
        values.into_iter().try_for_each(|value| self.sorter.add(key, Part::Base, &to_record(value)))
    }

    pub(super) fn add_change(
        &mut self,
        key: &Key,
        record: &Record,
        encoded: &[u8],
    ) -> io::Result<()> {
        self.trees.note_change(key, record);
        if JournalId::is_key(key) && record.is_journal() {
            return self.journals.push(encoded);
        }
        let version = record.version.timestamp;
        match (0..).zip(&self.cuts).find(|(_, cut)| (self.since..**cut).contains(&version)) {
            Some((index, _)) => self.sorter.add(key, Part::Below(index), record),
            None => Ok(()),
        }
    }

    /// Marks a key with a time, and includes it in the result even if it has no records. A restore marks the keys that the
    /// cluster has now, and an undo those that were changed after its second cut.
    pub(super) fn mark(&mut self, key: &Key, at_ms: u64) -> io::Result<()> {
        let version = Version::buried(Timestamp::from_wall_ms(at_ms));
        self.sorter.add(key, Part::Mark, &Record::tombstone(version))
    }

    pub(super) fn finish(self) -> Result<States, ArchiveError> {
        let Self { directory, sorter, journals, cuts, trees, .. } = self;
        let sorted = sorter.finish().map_err(scratch(&directory))?;
        let journals = Some(journals.finish().map_err(scratch(&directory))?);
        let locks = cuts.iter().copied().map(OpenLocks::new).collect();
        Ok(States { directory, sorted, journals, locks, locked: Vec::new(), cuts, trees })
    }
}

impl States {
    /// Reads the pages of the roots among the values that `select` returns for each key. Call this before [`next`](Self::next).
    pub(super) fn load_pages(
        &mut self,
        archive: &mut Archive,
        plan: &Plan,
        progress: &mut dyn FnMut(ReadProgress),
        select: impl Fn(&KeyValues) -> Vec<&Sibling>,
    ) -> Result<(), ArchiveError> {
        if !self.trees.has_roots {
            return Ok(());
        }
        let journals = self.journals.clone();
        let mut search = PageSearch::default();
        while let Some(values) = self.next()? {
            select(&values).into_iter().filter_map(root_of).for_each(|it| search.add_root(&it));
        }
        self.journals = journals;
        self.locks = self.cuts.iter().copied().map(OpenLocks::new).collect();
        self.sorted.rewind().map_err(scratch(&self.directory))?;
        self.trees.find_pages(search, archive, plan, progress)
    }

    pub(super) fn next(&mut self) -> Result<Option<KeyValues>, ArchiveError> {
        let next = self.next_states().map_err(scratch(&self.directory))?;
        Ok(next.map(|(key, states, marked_ms)| {
            let mut at: Vec<_> = states.into_iter().map(KeyState::values).collect();
            // The ledger of imports refers to the versions of the original cluster, which a restore does not keep.
            at.iter_mut().for_each(|values| values.retain(|it| !is_ledger_data(&key, &it.value)));
            KeyValues { key, at, marked_ms }
        }))
    }

    fn next_states(&mut self) -> io::Result<Option<KeyStates>> {
        loop {
            let mut states = vec![KeyState::default(); self.locks.len()];
            let mut marked_ms = None;
            let key = self.sorted.next_key(|part, record| match part {
                Part::Base => {
                    states.iter_mut().for_each(|it| it.base.extend(to_sibling(record.clone())))
                }
                Part::Mark => {
                    marked_ms =
                        marked_ms.into_iter().chain([record.version.timestamp.wall_ms()]).min()
                }
                Part::Below(cut) => {
                    states[usize::from(cut)..].iter_mut().for_each(|it| it.add(record.clone()))
                }
            })?;
            let Some(key) = key else { return self.next_locked() };
            if states.iter().all(|state| state.lock().is_none()) {
                return Ok(Some((key, states, marked_ms)));
            }
            for (locks, state) in self.locks.iter_mut().zip(&states) {
                state.lock().into_iter().for_each(|lock| locks.add_lock(&lock));
            }
            self.locked.push((key, states, marked_ms));
        }
    }

    fn next_locked(&mut self) -> io::Result<Option<KeyStates>> {
        let Some((key, mut states, marked_ms)) = self.locked.pop() else { return Ok(None) };
        if let Some(mut journals) = self.journals.take().map(|it| it.items()) {
            while let Some(encoded) = journals.next()? {
                let (key, record) = decode(&encoded)?;
                self.locks.iter_mut().for_each(|locks| locks.add_journal(&key, &record));
            }
        }
        self.locks.iter().zip(&mut states).for_each(|(locks, state)| locks.resolve(&key, state));
        Ok(Some((key, states, marked_ms)))
    }
}

pub(super) fn scratch(directory: &Path) -> impl FnOnce(io::Error) -> ArchiveError {
    move |source| ArchiveError::Scratch { directory: directory.to_owned(), source }
}

pub(super) fn is_live(value: &Sibling, now_ms: u64) -> bool {
    value.expires_ms.is_none_or(|ms| ms > now_ms)
}

pub(super) fn to_record(Sibling { version, value, media_type, expires_ms, .. }: Sibling) -> Record {
    let mut attributes = Attributes::default();
    attributes.media_type = media_type;
    // In a record with attributes, an expiry time of 0 would mean that the value never expires.
    Record { version, expires_ms: expires_ms.map(|ms| ms.max(1)), value: Some(value) }
        .with_attributes(&attributes)
}

pub(super) fn to_sibling(record: Record) -> Option<Sibling> {
    let (Record { version, expires_ms, value }, media_type) = record.into_written();
    let mut sibling = Sibling::new(version, value?);
    sibling.media_type = media_type;
    sibling.expires_ms = expires_ms;
    Some(sibling)
}
