//! Lists the versions that keys have had.

use std::{collections::BTreeMap, ops::RangeInclusive};

use quorate_history::{Commit, CommitId, is_expiry};
use quorate_protocol::root_of;
use quorate_record::{
    Key, Record, Sibling, SiblingSet, Timestamp, Version, internal::STRIPPED_EXPIRY_MS,
};
use quorate_redis::{CollectionSize, Value, ValueType};

use super::{Archive, ArchiveError, ReadProgress, Selection, files::Name, inventory::Reader};
use crate::{
    entry::BaseLine,
    ledger::{self, LEASE_NAME, is_ledger_data, is_team_record},
};

/// A write or a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyVersion {
    /// The key.
    pub key: Key,
    /// The version that clients saw.
    pub version: Version,
    /// Its Unix time.
    pub at_ms: u64,
    /// The values that the key had then, newest first. A collection that was stored in pages has its root.
    pub values: Vec<Sibling>,
    /// If a transaction has written it, the id that it shares with the other writes of that commit.
    pub commit: Option<CommitId>,
}

/// Buffers changes to sort them by version, and drops duplicates. A write can be archived several times, also under a
/// later version.
#[derive(Default)]
struct Window {
    /// A change becomes `None` once it has been reported. Its entry remains for detecting duplicates.
    versions: BTreeMap<(Version, Key), Option<KeyVersion>>,
    /// The commits of the changes. A journal can be archived before or after its writes.
    commits: BTreeMap<(Version, Key), CommitId>,
    /// Changes below this timestamp are ignored, because they have all been reported.
    since: Timestamp,
}

/// Calls `each` once for every version of the selected keys within `times_s`, until it returns `false`.
///
/// For each chain, the values of its first base come first, and then its changes in the order of their versions. Damaged
/// files are skipped, and added to [`Archive::damages`].
///
/// # Errors
/// [`ArchiveError::Io`].
pub fn each_version(
    archive: &mut Archive,
    selection: &Selection,
    times_s: &RangeInclusive<u64>,
    progress: &mut dyn FnMut(ReadProgress),
    mut each: impl FnMut(&KeyVersion) -> bool,
) -> Result<(), ArchiveError> {
    let files = archive.catalog.files_within(times_s);
    let mut bases = archive.catalog.first_bases();
    bases.retain(|(base, _)| base.since.wall_ms() / 1_000 >= *times_s.start());
    let names = files.iter().map(|it| Name::Changes(it.number));
    let names = names.chain(bases.iter().map(|(base, _)| Name::Base(base.number)));
    let mut reader = Reader::new(archive, names, progress);
    let mut window = Window::default();
    let mut wants_more = true;
    let mut bases = bases.into_iter().peekable();
    let mut report = |it: &KeyVersion| {
        wants_more = wants_more && (!times_s.contains(&(it.at_ms / 1_000)) || each(it));
        wants_more
    };
    for file in files.iter().map(Some).chain([None]) {
        let is_due = |first_file| file.is_none_or(|file| first_file <= file.number);
        while let Some((base, ahead_s)) = bases.next_if(|(base, _)| is_due(base.first_file)) {
            window.flush(base.since, &mut report);
            window.since = base.since;
            skip_damaged(reader.read_base(base.number, |line| {
                let BaseLine::Values(key, values) = line else { return Ok(()) };
                let version =
                    values.first().map(|it| it.version).filter(|it| it.timestamp < base.since);
                if let Some(version) = version.filter(|_| selection.contains(&key)) {
                    report(&KeyVersion::new(key, version, values, ahead_s));
                }
                Ok(())
            }))?;
        }
        let Some(file) = file else { break };
        skip_damaged(reader.read_changes(file.number, |key, record, _| {
            if record.is_journal() {
                window.add_journal(&key, &record, selection);
            } else if selection.contains(&key) {
                window.add(&key, &record, file.ahead_s);
            }
            Ok(())
        }))?;
        if !window.flush(file.complete, &mut report) {
            return Ok(());
        }
        window.forget_below(file.since);
    }
    window.flush(Timestamp::from_bits(u64::MAX), &mut report);
    Ok(())
}

impl KeyVersion {
    /// The type and the size of a collection that was stored in pages. The only value is then its root, which means nothing to a client.
    #[must_use]
    pub fn paged_collection(&self) -> Option<(ValueType, CollectionSize)> {
        let Sibling { value, media_type, .. } = self.values.first()?;
        let root =
            Some(Value::new(value.clone(), media_type.clone(), None)).filter(Value::is_root)?;
        Some((ValueType::of(media_type.as_ref()), root.collection_size()?))
    }

    fn new(key: Key, version: Version, values: Vec<Sibling>, ahead_s: i64) -> Self {
        let at_ms = unix_ms(version, ahead_s);
        let commit = CommitId::of_version(version);
        Self { key, version, at_ms, values, commit }
    }
}

impl Window {
    /// Adds the write that a record shows to clients. That includes a locked record: if an unlock shares its round with the
    /// next lock, no other record has its write.
    fn add(&mut self, key: &Key, record: &Record, ahead_s: i64) {
        let version = if record.is_sibling_set() { record.version } else { record.name() };
        // These are not writes of clients.
        let is_internal = record.expiry_ms() == Some(STRIPPED_EXPIRY_MS)
            || version.is_buried()
            || is_expiry(version)
            || key.as_bytes().strip_prefix(ledger::PREFIX.as_bytes()) == Some(LEASE_NAME)
            || is_team_record(key.as_bytes());
        if is_internal || version.timestamp < self.since {
            return;
        }
        // Copy the bytes, so that the window does not keep the whole file's buffer alive.
        let key = key.detached();
        let values = SiblingSet::from(&record.detached());
        let mut values: Vec<Sibling> = values.siblings().collect();
        // A race can put a root among siblings.
        let has_root = values.first().and_then(root_of).is_some();
        values.retain(|it| has_root || root_of(it).is_none());
        values.truncate(if has_root { 1 } else { usize::MAX });
        if !values.iter().any(|it| is_ledger_data(&key, &it.value)) {
            let change = KeyVersion::new(key.clone(), version, values, ahead_s);
            self.versions.entry((version, key)).or_insert(Some(change));
        }
    }

    fn add_journal(&mut self, key: &Key, record: &Record, selection: &Selection) {
        for Commit { id, writes, .. } in Commit::all_in(key, record) {
            let selected = writes.into_iter().filter(|(key, _)| selection.contains(key));
            self.commits.extend(selected.map(|(key, version)| ((version, key.detached()), id)));
        }
    }

    /// Reports the changes below `until`. Returns `false` if `each` wants no more.
    fn flush(&mut self, until: Timestamp, each: &mut impl FnMut(&KeyVersion) -> bool) -> bool {
        let due =
            self.versions.iter_mut().take_while(|((version, _), _)| version.timestamp < until);
        due.filter_map(|(write, change)| Some((write, change.take()?))).all(|(write, change)| {
            let commit = self.commits.remove(write).or(change.commit);
            each(&KeyVersion { commit, ..change })
        })
    }

    fn forget_below(&mut self, since: Timestamp) {
        self.since = self.since.max(since);
        self.versions.retain(|(version, _), change| change.is_some() || version.timestamp >= since);
        self.commits.retain(|(version, _), _| version.timestamp >= since);
    }
}

const fn unix_ms(version: Version, ahead_s: i64) -> u64 {
    version.timestamp.wall_ms().saturating_add_signed(ahead_s.saturating_mul(-1_000))
}

fn skip_damaged(read: Result<(), ArchiveError>) -> Result<(), ArchiveError> {
    if matches!(read, Err(ArchiveError::Damaged(_))) { Ok(()) } else { read }
}
