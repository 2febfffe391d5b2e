//! The two kinds of records that transactions add: locked records, and journals (`docs/design/transactions.md`).
//!
//! To storage, both are live values without an expiry, so they are never purged or stripped. Clients see the value of a locked
//! record as it was before the lock, and no value in a journal.

use bytes::{Buf, Bytes};

use crate::{
    Attributes, Key, NodeId, RESERVED_PREFIX, Record, RecordView, SiblingSet, Timestamp, Version,
    Writer, attributes::TIME_BITS, decode_version, encode_version_with_length,
};

/// The flag that a lock adds to those of a record with results.
pub(crate) const LOCKED: u64 = 0x0400 << 48;
const LOCKED_VALUE: u64 = 0x9400 << 48;
pub(crate) const LOCKED_ABSENT: u64 = 0xb400 << 48;
/// Those of a [sibling set](crate::SiblingSet) with a lock, with and without values.
pub(crate) const LOCKED_SET: u64 = 0xc400 << 48;
pub(crate) const LOCKED_EMPTY_SET: u64 = 0xe400 << 48;
const EMPTY_JOURNAL: u64 = 0x8200 << 48;
const JOURNAL_WITH_WRITES: u64 = 0x8300 << 48;

/// The part of a journal's key after [`RESERVED_PREFIX`].
const JOURNAL_INFIX: &[u8] = b"journal/";

/// The incarnation of a transaction's version has this bit, so the version differs from that of any record.
const TRANSACTION_WRITER: u64 = 1 << 62;
/// The incarnation of the version of an atomic write, or of a round, has this bit.
const ATOMIC_WRITER: u64 = 1 << 61;
/// The incarnation of the version that an expired value leaves behind has this bit.
const EXPIRED_WRITER: u64 = 1 << 60;
/// From level 8 on, the incarnation of the version of a round also has this bit.
const ROUND_WRITER: u64 = 1 << 59;

/// Identifies one of the journals of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalId {
    /// The node that commits to it.
    pub node: NodeId,
    /// Its number on that node.
    pub number: u16,
}

/// The attempt of a transaction that holds or requests a lock. Older attempts are ordered first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockHolder {
    /// When its oldest transaction arrived.
    pub age: Timestamp,
    /// The journal that decides whether it has committed.
    pub journal: JournalId,
    /// Its number in that journal.
    pub attempt: u64,
}

/// The lock of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lock {
    /// The version at which it was granted. No other lock of the key has this version.
    pub version: Version,
    /// The attempt that holds it.
    pub holder: LockHolder,
}

impl JournalId {
    /// The key under which the journal is stored.
    #[must_use]
    pub fn key(&self) -> Key {
        let name = format!("{}/{}", self.node, self.number);
        Key::new([RESERVED_PREFIX, JOURNAL_INFIX, name.as_bytes()].concat()).expect("it is short")
    }

    /// Whether a key is in the range of the journals.
    #[must_use]
    pub fn is_key(key: &Key) -> bool {
        key.as_bytes().strip_prefix(RESERVED_PREFIX).is_some_and(|it| it.starts_with(JOURNAL_INFIX))
    }
}

impl LockHolder {
    /// Appends the encoded form to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let node = self.journal.node.as_str().as_bytes();
        out.extend(self.age.bits().to_le_bytes());
        out.extend(self.attempt.to_le_bytes());
        out.extend(self.journal.number.to_le_bytes());
        out.push(u8::try_from(node.len()).expect("node ids are short"));
        out.extend_from_slice(node);
    }

    /// Decodes the holder at the start of `input`, and advances past it.
    pub fn decode(input: &mut &[u8]) -> Option<Self> {
        let age = Timestamp::from_bits(input.try_get_u64_le().ok()?);
        let attempt = input.try_get_u64_le().ok()?;
        let number = input.try_get_u16_le().ok()?;
        let node = NodeId::from_bytes(take_counted(input)?)?;
        Some(Self { age, journal: JournalId { node, number }, attempt })
    }
}

impl Lock {
    /// Appends the encoded form to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_version_with_length(&self.version, out);
        self.holder.encode(out);
    }

    /// Decodes the lock at the start of `input`, and advances past it.
    pub fn decode(input: &mut &[u8]) -> Option<Self> {
        let version = decode_version(take_counted(input)?).ok()?;
        Some(Self { version, holder: LockHolder::decode(input)? })
    }
}

fn take_counted<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::from(*input.split_off_first()?);
    input.split_off(..len)
}

pub(crate) const fn is_locked(expires_ms: Option<u64>) -> bool {
    is_locked_value(expires_ms)
        || matches!(expires_ms, Some(bits) if bits & !TIME_BITS == LOCKED_SET || bits == LOCKED_EMPTY_SET)
}

/// Whether a record is locked, and is not a sibling set.
pub(crate) const fn is_locked_value(expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(bits) if bits & !TIME_BITS == LOCKED_VALUE || bits == LOCKED_ABSENT)
}

pub(crate) const fn is_journal(expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(EMPTY_JOURNAL | JOURNAL_WITH_WRITES))
}

/// Whether clients see no value in a record that is not a tombstone.
pub(crate) const fn hides_value(expires_ms: Option<u64>) -> bool {
    matches!(expires_ms, Some(LOCKED_ABSENT | LOCKED_EMPTY_SET)) || is_journal(expires_ms)
}

const fn is_unfinished(expires_ms: Option<u64>) -> bool {
    is_locked(expires_ms) || matches!(expires_ms, Some(JOURNAL_WITH_WRITES))
}

#[doc(hidden)]
impl Version {
    /// The client-visible version of the writes of a transaction that `writer` has run.
    #[must_use]
    pub const fn of_transaction(timestamp: Timestamp, mut writer: Writer) -> Self {
        writer.incarnation |= TRANSACTION_WRITER;
        Self { timestamp, writer }
    }

    /// Whether this comes from [`of_transaction`](Self::of_transaction).
    #[must_use]
    pub const fn is_of_transaction(&self) -> bool {
        self.writer.incarnation & TRANSACTION_WRITER != 0
    }

    /// Marks this as the version of an atomic write or a round. Transactions use the mark to choose which keys to lock.
    #[must_use]
    pub const fn to_atomic(mut self) -> Self {
        self.writer.incarnation |= ATOMIC_WRITER;
        self
    }

    /// Marks this as the version of a round. If such a record only stores an earlier write again, it replaces no more than that write did.
    #[must_use]
    pub const fn to_round(mut self) -> Self {
        self.writer.incarnation |= ATOMIC_WRITER | ROUND_WRITER;
        self
    }

    /// Whether this comes from [`to_round`](Self::to_round), and is not the version of a sibling set.
    #[must_use]
    pub const fn is_of_round(&self) -> bool {
        self.to_round().writer.incarnation == self.writer.incarnation && !self.is_dot()
    }

    /// The client-visible version of a key after the value with this version has expired. It is greater than this one, and
    /// less than that of any later write.
    #[must_use]
    pub const fn to_expired(mut self) -> Self {
        self.writer.incarnation |= EXPIRED_WRITER;
        self
    }

    /// Whether this comes from [`to_atomic`](Self::to_atomic) or from a transaction. Releases before 0.1.3 mark no version.
    #[must_use]
    pub const fn is_atomic(&self) -> bool {
        self.writer.incarnation & (ATOMIC_WRITER | TRANSACTION_WRITER) != 0
    }
}

#[doc(hidden)]
impl Record {
    /// The record of a journal with this encoded content.
    #[must_use]
    pub fn journal(version: Version, content: &[u8], has_writes: bool) -> Self {
        let bits = if has_writes { JOURNAL_WITH_WRITES } else { EMPTY_JOURNAL };
        // The first byte stands for empty attributes.
        Self { version, expires_ms: Some(bits), value: Some([&[0], content].concat().into()) }
    }

    /// The encoded content, if this is a journal.
    #[must_use]
    pub fn journal_content(&self) -> Option<Bytes> {
        let bytes = self.value.as_ref().filter(|it| self.is_journal() && !it.is_empty())?;
        Some(bytes.slice(1..))
    }

    #[must_use]
    pub const fn is_journal(&self) -> bool {
        is_journal(self.expires_ms)
    }

    #[must_use]
    pub const fn is_locked(&self) -> bool {
        is_locked(self.expires_ms)
    }

    /// Whether a transaction has left work in this record: a lock, or the writes of a commit.
    #[must_use]
    pub const fn is_unfinished(&self) -> bool {
        is_unfinished(self.expires_ms)
    }

    #[must_use]
    pub fn lock(&self) -> Option<Lock> {
        let bytes = self.value.as_ref().filter(|_| self.is_locked())?;
        Lock::decode(&mut &bytes[Attributes::decode(bytes)?.1..])
    }

    /// The same state for clients under another stored version, with this lock and without results.
    #[must_use]
    pub fn rewritten(&self, version: Version, lock: Option<&Lock>) -> Self {
        if self.is_sibling_set() {
            return SiblingSet::from(self).with_lock(version, lock.copied()).to_record();
        }
        let (written, media_type) = self.clone().into_written();
        let absent_since = self.absent_since();
        let attributes =
            Attributes { name: Some(written.version), over: Vec::new(), media_type, absent_since };
        Self { version, ..written }.with_lock_and_results(&attributes, lock, &[])
    }
}

#[doc(hidden)]
impl RecordView<'_> {
    /// See [`Record::is_unfinished`].
    #[must_use]
    pub const fn is_unfinished(&self) -> bool {
        is_unfinished(self.expires_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        MAX_NODE_ID_BYTES, MAX_VALUE_BYTES, MediaType, SiblingSet, decode_record,
        decode_record_head, encode_record, internal::MAX_RESULTS_BYTES,
    };

    fn version(bits: u64) -> Version {
        format!("{bits:016x}-n1.1").parse().unwrap()
    }

    fn lock() -> Lock {
        let journal = JournalId { node: NodeId::new("n2").unwrap(), number: 3 };
        let holder = LockHolder { age: Timestamp::from_bits(4), journal, attempt: 5 };
        Lock { version: version(8), holder }
    }

    fn encoded(record: &Record) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_record(&Key::new("k").unwrap(), record, &mut bytes);
        bytes
    }

    #[test]
    fn an_expiry_is_ordered_between_its_value_and_the_next_write() {
        for value in [version(7), version(7).to_atomic()] {
            assert!(value < value.to_expired() && value.to_expired() < version(8));
        }
    }

    #[test]
    fn a_lock_changes_nothing_for_clients_and_keeps_the_record_alive() {
        let attributes = Attributes { media_type: MediaType::new("a/b"), ..Attributes::default() };
        let value = Record { expires_ms: Some(9), ..Record::live(version(7), "meow") };
        for record in [value.with_attributes(&attributes), Record::tombstone(version(7))] {
            let mut locked = record.rewritten(version(8), Some(&lock()));
            assert_eq!((locked.lock(), locked.is_unfinished()), (Some(lock()), true));
            assert_eq!(locked.clone().into_written(), record.clone().into_written());
            assert_eq!(locked.is_absent(), record.is_absent());
            assert_eq!(locked.visible_expiry_ms(), record.expiry_ms());
            let bytes = encoded(&locked);
            let before = encoded(&record);
            let [head, before] = [&bytes, &before].map(|it| decode_record_head(it).unwrap());
            assert_eq!((head.name, head.expiry_ms), (before.name, before.expiry_ms));

            assert!(!locked.is_tombstone() && !locked.stamp().is_tombstone());
            locked.strip_if_expired(u64::MAX);
            assert_eq!((locked.expiry_ms(), encoded(&locked)), (None, bytes));

            let unlocked = locked.rewritten(version(9), None);
            assert_eq!((unlocked.lock(), unlocked.is_tombstone()), (None, record.is_tombstone()));
            assert_eq!(unlocked.expiry_ms(), record.expiry_ms());
            assert_eq!(unlocked.into_written(), record.into_written());
        }
    }

    #[test]
    fn a_sibling_set_takes_a_locked_value_without_its_lock() {
        let set = |record: Record| SiblingSet::from(&record.rewritten(version(8), Some(&lock())));
        assert!(set(Record::tombstone(version(7))).is_empty());
        let expiring = Record { expires_ms: Some(9), ..Record::live(version(7), "meow") };
        assert_eq!(set(expiring).first_expiry_ms(), Some(9));
    }

    #[test]
    fn a_journal_is_kept_but_has_no_value() {
        for has_writes in [false, true] {
            let journal = Record::journal(version(7), b"abc", has_writes);
            assert_eq!(journal.journal_content(), Some("abc".into()));
            assert_eq!((journal.is_unfinished(), journal.is_tombstone()), (has_writes, false));
            assert_eq!(decode_record_head(&encoded(&journal)).unwrap().name, None);
            assert_eq!(journal.as_written(), Record::tombstone(version(7)));
        }
        assert!(JournalId::is_key(&lock().holder.journal.key()));
    }

    #[test]
    fn the_bytes_are_frozen_and_the_longest_value_has_room_for_them() {
        let locked = Record::live(version(7), "v").rewritten(version(8), Some(&lock()));
        let hex: String = locked.value.unwrap().iter().map(|it| format!("{it:02x}")).collect();
        let [name, granted] =
            [7, 8].map(|it| format!("13 0{it}00000000000000 0100000000000000 026e31"));
        let holder = "0400000000000000 0500000000000000 0300 026e32";
        assert_eq!(hex, format!("01 {name} {granted} {holder} 0000 76").replace(' ', ""));
        assert_eq!(locked.expires_ms, Some(0x9400 << 48));

        let mut longest = lock();
        let node = NodeId::new(&"n".repeat(MAX_NODE_ID_BYTES)).unwrap();
        longest.version.writer.node = node;
        longest.holder.journal.node = node;
        let media_type = MediaType::new(&"x".repeat(255));
        let attributes =
            Attributes { name: Some(longest.version), media_type, ..Attributes::default() };
        let record = Record::live(version(7), vec![0; MAX_VALUE_BYTES]).with_lock_and_results(
            &attributes,
            Some(&longest),
            &vec![0; MAX_RESULTS_BYTES],
        );
        assert_eq!(decode_record(&encoded(&record).into()).unwrap().1.lock(), Some(longest));
    }
}
