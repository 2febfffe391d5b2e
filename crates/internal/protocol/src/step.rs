//! The steps of transactions (`docs/design/transactions.md`) and of flushes (`docs/design/collections.md`), and the delivery of a pending
//! write. Each is an operation on one key, which can be
//! repeated and can take effect late.

use bytes::{Buf, BufMut, Bytes};
use quorate_planted::planted;
use quorate_quorum::{PutError, internal::Journal};
use quorate_record::{
    Key, Record, Timestamp, Version, decode_record, decode_version, encode_record,
    encode_version_with_length,
    internal::{Lock, LockHolder, share_or_copy},
};
use quorate_tree::{FlushId, Publication};

use crate::{MAX_TRANSACTION_BYTES, OperationResult, RequestFailure, peer::value_bytes, roots};

/// The most that a write takes in a journal, besides its key, value and media type.
const WRITE_OVERHEAD_BYTES: usize = 128;
const _: () = assert!(
    MAX_TRANSACTION_BYTES + 64
        < quorate_record::MAX_VALUE_BYTES + quorate_record::internal::MAX_RESULTS_BYTES
);

/// The key of the entry that ends a journal with several groups.
const GROUPS_KEY: &[u8] = b"\xffquorate/journal/groups";

/// The content of a journal.
pub type JournalState = Journal<Timestamp, LockedWrite>;

/// A committed write, which takes effect when its lock is released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedWrite {
    /// The key.
    pub key: Key,
    /// The version of the lock.
    pub lock: Version,
    /// The value or the tombstone, with the version that clients see.
    pub record: Record,
    /// The write group. Transactions that write the same key share a group. Always 0 below level 8.
    pub group: u8,
}

/// A step of a transaction, a delivery or a flush.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Reads the stored record, without waiting for a lock. An absent key is a tombstone at the purge horizon, if there is one.
    Read,
    /// Locks the key, after any other attempt has released it.
    Lock(LockHolder),
    /// Releases exactly this lock, and stores the write if there is one.
    Unlock {
        /// The version of the lock.
        lock: Version,
        /// The step needs a version above this.
        above: Timestamp,
        /// The [committed write](LockedWrite::record).
        write: Option<Record>,
    },
    /// Takes a journal, and returns it.
    Take,
    /// Commits the attempt that this state of the journal describes.
    Commit(JournalState),
    /// Closes a journal to the holder of a lock, and returns the write for that lock if there is one.
    Close {
        /// The locked key.
        key: Key,
        /// Its lock.
        lock: Lock,
    },
    /// Clears the writes of this attempt.
    Clear(u64),
    /// Stores a pending write, unless the key has that write or a later one. The value keeps the version of the write.
    Deliver(Record),
    /// Opens a flush of the key's root.
    Seal {
        /// The open flush that the root must have, if any.
        replaces: Option<FlushId>,
        /// Makes the id of a new tree unique.
        salt: u64,
        /// The current [era](super::tree_keys::Home::era), which becomes a part of that id.
        era: u32,
        /// If set, the step applies only to a record above this size, which may also be a flat collection.
        page_out_bytes: Option<u32>,
    },
    /// Replaces the sealed edits of the key's root with pages, if their flush is still open.
    Publish {
        /// The result of the flush.
        publication: Publication,
        /// The greatest timestamp of the pages. A restore that has the new root must have them too.
        above: Timestamp,
    },
}

/// The result of a [`Step`] other than a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResult {
    /// The attempt holds the lock with this version.
    Locked(Version),
    /// The key no longer has the lock.
    Unlocked,
    /// The journal after the step, with only the writes that the step has asked for.
    Journal(JournalState),
    /// The key has the pending write, or a later one.
    Delivered {
        /// Whether this step has stored it.
        was_stored: bool,
    },
    /// The root after a seal.
    Sealed(Bytes),
    /// The root has the pages from this version on.
    Published(Version),
    /// The step has changed nothing, because the root has this open flush, or there is none.
    OtherFlush(Option<FlushId>),
}

impl LockedWrite {
    /// The key, and the step that carries the write to it. `above` is the greatest timestamp of the commit.
    pub fn into_unlock(self, above: Timestamp) -> (Key, Step) {
        (self.key, Step::Unlock { lock: self.lock, above, write: Some(self.record) })
    }

    /// The size of a write for [`MAX_TRANSACTION_BYTES`]. `value_bytes` includes the media type.
    pub fn size_bytes(key: &Key, value_bytes: usize) -> usize {
        key.as_bytes().len() + value_bytes + WRITE_OVERHEAD_BYTES
    }
}

impl Step {
    /// Whether the step must wait until this lock is released.
    pub fn waits_for(&self, lock: &Lock) -> bool {
        match self {
            Self::Lock(holder) => *holder != lock.holder,
            Self::Deliver(_) | Self::Seal { .. } | Self::Publish { .. } => true,
            _ => false,
        }
    }

    /// The step is valid only under a version above this.
    pub fn above(&self) -> Timestamp {
        planted!(UnlockBelowVersion, return Timestamp::ZERO);
        match self {
            Self::Unlock { above, .. } | Self::Publish { above, .. } => *above,
            Self::Deliver(write) => write.version.timestamp,
            _ => Timestamp::ZERO,
        }
    }

    /// The size of the values that the step carries.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Unlock { write: Some(record), .. } | Self::Deliver(record) => value_bytes(record),
            Self::Commit(journal) => journal_bytes(journal),
            _ => 0,
        }
    }

    /// Applies a step that does not have to wait. `latest` is the version of the last change of a key without a record, and a new
    /// record gets `version`.
    pub fn apply(
        &self,
        record: &mut Option<Record>,
        latest: Option<Version>,
        version: Version,
    ) -> OperationResult {
        let held = record.as_ref().and_then(Record::lock);
        let (result, new) = match self {
            Self::Read => {
                return OperationResult::Read(record.clone().or(latest.map(Record::tombstone)));
            }
            Self::Lock(holder) => match held {
                Some(own) => (StepResult::Locked(own.version), None),
                None => {
                    let absent =
                        Record::tombstone(latest.unwrap_or(Version::buried(Timestamp::ZERO)));
                    let lock = Lock { version, holder: *holder };
                    let locked = record.as_ref().unwrap_or(&absent).rewritten(version, Some(&lock));
                    (StepResult::Locked(version), Some(locked))
                }
            },
            // A write with a context has erased the lock. It may be older than the transaction, which must then not be lost.
            Self::Unlock { lock, write: Some(write), .. }
                if let Some(set) = record.as_ref().filter(|it| it.is_sibling_set())
                    && held.is_none_or(|it| it.version != *lock) =>
            {
                let new = match held {
                    // Replacing the set would erase the lock of another transaction.
                    Some(_) => with_sibling(set, write),
                    None => deliver(write, Some(set), latest, version),
                };
                (StepResult::Unlocked, new)
            }
            Self::Unlock { lock, write, .. } => {
                let mut is_held = held.is_some_and(|it| it.version == *lock);
                planted!(UnlockTakesAnyLock, is_held = held.is_some());
                let mut write = write.as_ref();
                planted!(
                    SiblingsNotLocked,
                    write.take_if(|_| record.iter().any(Record::is_sibling_set))
                );
                let content = write.or(record.as_ref()).filter(|_| is_held);
                (StepResult::Unlocked, content.map(|it| it.rewritten(version, None)))
            }
            Self::Deliver(write) => {
                let new = deliver(write, record.as_ref(), latest, version);
                (StepResult::Delivered { was_stored: new.is_some() }, new)
            }
            Self::Seal { replaces, salt, era, page_out_bytes } => {
                roots::seal(record.as_ref(), *replaces, (*salt, *era), *page_out_bytes, version)
            }
            Self::Publish { publication, .. } => {
                roots::publish(record.as_ref(), publication, version)
            }
            _ => {
                let (journal, new) = self.apply_to_journal(record.as_ref(), version);
                (StepResult::Journal(journal), new)
            }
        };
        let written = new.map(|new| record.insert(new).version);
        OperationResult::Step { result: Box::new(result), written }
    }

    /// Returns the result, and the new record if the journal has changed.
    fn apply_to_journal(
        &self,
        record: Option<&Record>,
        version: Version,
    ) -> (JournalState, Option<Record>) {
        let mut journal = record.and_then(journal_of).unwrap_or_default();
        let has_changed = match self {
            Self::Take => journal.take(),
            Self::Commit(new) => journal.commit(new.committed, new.greatest, new.writes.clone()),
            Self::Close { lock, .. } => journal.close(lock.holder.attempt),
            Self::Clear(attempt) => journal.clear(*attempt),
            _ => unreachable!("it is for a key"),
        };
        let new = has_changed.then(|| {
            planted!(
                JournalDeleted,
                if let Self::Clear(_) = self {
                    return Record::tombstone(version);
                }
            );
            let mut content = Vec::with_capacity(32 + journal_bytes(&journal));
            encode_journal(&journal, &mut content);
            Record::journal(version, &content, !journal.writes.is_empty())
        });
        journal.writes.retain(|write| match self {
            Self::Close { key, lock } => {
                planted!(WriteForAnyLock, return write.key == *key);
                write.key == *key && write.lock == lock.version
            }
            _ => *self == Self::Take,
        });
        (journal, new)
    }
}

impl StepResult {
    /// The size of the values in the result.
    pub fn value_bytes(&self) -> usize {
        match self {
            Self::Journal(journal) => journal_bytes(journal),
            Self::Sealed(root) => root.len(),
            _ => 0,
        }
    }
}

/// The record that adds an acknowledged write to a key; `None` if the key has that write, or one that has replaced it.
fn deliver(
    write: &Record,
    held: Option<&Record>,
    latest: Option<Version>,
    version: Version,
) -> Option<Record> {
    let mut is_latest = held.map(Record::name).or(latest) < Some(write.version);
    planted!(DeliveryAlwaysStores, is_latest = true);
    held.and_then(|it| with_sibling(it, write))
        .or_else(|| is_latest.then(|| write.rewritten(version, None)))
}

/// Adds a write to a later sibling set; `None` if `held` is no such set, or knows the write.
pub fn with_sibling(held: &Record, write: &Record) -> Option<Record> {
    held.merge_siblings(write).filter(|merged| merged != held && merged.is_within_limit())
}

fn journal_bytes(journal: &JournalState) -> usize {
    journal.writes.iter().map(|it| LockedWrite::size_bytes(&it.key, value_bytes(&it.record))).sum()
}

/// The journal in a record; `None` if it has none.
#[must_use]
pub fn journal_of(record: &Record) -> Option<JournalState> {
    decode_journal(record.journal_content()?)
}

/// Appends the form of a journal in records and messages; see `docs/format.md`.
///
/// # Panics
/// If a write has 4 GiB.
pub fn encode_journal(journal: &JournalState, out: &mut Vec<u8>) {
    out.put_u64_le(journal.closed);
    out.put_u64_le(journal.committed);
    out.put_u64_le(journal.greatest.bits());
    let groups = groups_entry(journal, journal.writes.iter().map(|it| it.group));
    for LockedWrite { key, lock, record, .. } in journal.writes.iter().chain(&groups) {
        encode_version_with_length(lock, out);
        out.put_u32_le(0);
        let start = out.len();
        encode_record(key, record, out);
        let length = u32::try_from(out.len() - start).expect("a record is below 4 GiB");
        out[start - 4..start].copy_from_slice(&length.to_le_bytes());
    }
}

/// Decodes the output of [`encode_journal`]. Large writes share memory with `input`.
#[must_use]
pub fn decode_journal(mut input: Bytes) -> Option<JournalState> {
    let whole = input.clone();
    let take = |input: &mut Bytes, length| {
        (length <= input.len()).then(|| share_or_copy(&whole, &input.split_to(length)))
    };
    let closed = input.try_get_u64_le().ok()?;
    let committed = input.try_get_u64_le().ok()?;
    let greatest = Timestamp::from_bits(input.try_get_u64_le().ok()?);
    let mut writes = Vec::new();
    while let Ok(length) = input.try_get_u8() {
        let lock = decode_version(&take(&mut input, usize::from(length))?).ok()?;
        let length = usize::try_from(input.try_get_u32_le().ok()?).ok()?;
        let (key, record) = decode_record(&take(&mut input, length)?).ok()?;
        writes.push(LockedWrite { key, lock, record, group: 0 });
    }
    let last = writes.pop_if(|it| it.key.as_bytes() == GROUPS_KEY);
    let mut journal = Journal { closed, committed, greatest, writes };
    if let Some(last) = last {
        let groups = last.record.value.as_ref().filter(|it| it.len() == journal.writes.len())?;
        groups_entry(&journal, groups.iter().copied()).filter(|it| *it == last)?;
        journal.writes.iter_mut().zip(groups).for_each(|(write, group)| write.group = *group);
    }
    Some(journal)
}

/// The entry with the group of each write; `None` if there is only one group, or no room.
///
/// It has the form of a write for a lock that never exists, so the tools of earlier releases still restore the journal.
fn groups_entry(
    journal: &JournalState,
    groups: impl Iterator<Item = u8> + Clone,
) -> Option<LockedWrite> {
    groups.clone().find(|it| *it != 0)?;
    let key = Key::new(GROUPS_KEY).ok()?;
    let lock = Version::buried(Timestamp::ZERO);
    let bytes = journal_bytes(journal) + LockedWrite::size_bytes(&key, journal.writes.len());
    let record = Record::live(lock, Vec::from_iter(groups));
    (bytes <= MAX_TRANSACTION_BYTES).then_some(LockedWrite { key, lock, record, group: 0 })
}

/// Why a step has failed. It may still take effect.
pub type StepFailure = RequestFailure<PutError>;

/// How a step has ended.
pub type StepOutcome = Result<StepReply, StepFailure>;

/// The result of a step that has succeeded.
#[derive(Debug)]
pub enum StepReply {
    /// The stored record, after a [`Step::Read`].
    Found(Option<Record>),
    /// The step was applied, with this result.
    Applied(StepResult),
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_record::{Attributes, MAX_NODE_ID_BYTES, MediaType, NodeId, internal::JournalId};

    use super::*;
    use crate::testing::{id, key, record, version};

    fn holder(attempt: u64) -> LockHolder {
        let journal = JournalId { node: id("n2"), number: 0 };
        LockHolder { age: Timestamp::ZERO, journal, attempt }
    }

    fn apply(step: &Step, record: &mut Option<Record>, ms: u64) -> StepResult {
        match step.apply(record, None, version(ms)) {
            OperationResult::Step { result, .. } => *result,
            other => panic!("{other:?}"),
        }
    }

    fn unlock(lock_ms: u64, write: Option<Record>) -> Step {
        Step::Unlock { lock: version(lock_ms), above: Timestamp::ZERO, write }
    }

    #[test]
    fn a_repeated_lock_returns_the_first_and_an_unlock_affects_only_the_lock_that_it_names() {
        let mut stored = Some(record(1));
        for ms in [2, 3] {
            assert_eq!(
                apply(&Step::Lock(holder(1)), &mut stored, ms),
                StepResult::Locked(version(2))
            );
        }
        let locked = stored.clone();
        let new = Record::live(version(4), "new");
        apply(&unlock(3, Some(new.clone())), &mut stored, 5);
        assert_eq!(stored, locked);
        for ms in [6, 7] {
            apply(&unlock(2, Some(new.clone())), &mut stored, ms);
        }
        let stored = stored.unwrap();
        assert_eq!((stored.version, stored.lock(), stored.as_written()), (version(6), None, new));
    }

    #[test]
    fn closing_a_journal_returns_only_the_write_for_that_very_lock() {
        let write =
            |name| LockedWrite { key: key(name), lock: version(2), record: record(3), group: 0 };
        let writes = vec![write("a"), write("b")];
        let commit = Journal { closed: 1, committed: 1, greatest: version(3).timestamp, writes };
        let mut stored = None;
        apply(&Step::Commit(commit.clone()), &mut stored, 4);
        for (lock_ms, writes) in [(2, vec![write("a")]), (5, Vec::new())] {
            let lock = Lock { version: version(lock_ms), holder: holder(1) };
            let result = apply(&Step::Close { key: key("a"), lock }, &mut stored, 6);
            assert_eq!(result, StepResult::Journal(Journal { writes, ..commit.clone() }));
        }
        assert!(stored.as_ref().unwrap().is_unfinished());
        apply(&Step::Clear(1), &mut stored, 7);
        assert!(!stored.unwrap().is_unfinished());
    }

    #[test]
    fn no_write_takes_more_room_than_it_is_counted_for() {
        let mut lock = version(1);
        lock.writer.node = NodeId::new(&"n".repeat(MAX_NODE_ID_BYTES)).unwrap();
        let mut attributes = Attributes::default();
        attributes.media_type = MediaType::new("a/b");
        let record = Record::live(lock, "v").with_attributes(&attributes);
        let writes = vec![LockedWrite { key: key("k"), lock, record, group: 0 }];
        let mut bytes = Vec::new();
        encode_journal(&Journal { writes, ..Journal::default() }, &mut bytes);
        assert!(bytes.len() - 24 <= LockedWrite::size_bytes(&key("k"), "va/b".len()));
    }

    #[test]
    fn groups_are_stored_after_the_writes_if_the_journal_has_room() {
        let encoded = |group, value_bytes| {
            let record = Record::live(version(3), vec![0; value_bytes]);
            let writes = vec![LockedWrite { key: key("k"), lock: version(2), record, group }];
            let journal = Journal { writes, ..Journal::default() };
            let mut bytes = Vec::new();
            encode_journal(&journal, &mut bytes);
            (journal, Bytes::from(bytes))
        };
        let (journal, bytes) = encoded(7, 1);
        assert!(bytes.starts_with(&encoded(0, 1).1));
        assert_eq!(decode_journal(bytes), Some(journal));
        let full = MAX_TRANSACTION_BYTES - 2 * WRITE_OVERHEAD_BYTES;
        assert_eq!(encoded(7, full).1.len(), encoded(0, full).1.len());
    }

    proptest! {
        #[test]
        fn a_changed_journal_is_rejected_or_survives_a_round_trip(at: prop::sample::Index, flip: u8) {
            let writes = vec![LockedWrite { key: key("k"), lock: version(2), record: record(3), group: 0 }];
            let mut bytes = Vec::new();
            encode_journal(&Journal { writes, ..Journal::default() }, &mut bytes);
            *at.get_mut(&mut bytes) ^= flip;
            if let Some(journal) = decode_journal(bytes.clone().into()) {
                let mut again = Vec::new();
                encode_journal(&journal, &mut again);
                prop_assert_eq!(again, bytes);
            } else {
                prop_assert_ne!(flip, 0);
            }
        }
    }
}
