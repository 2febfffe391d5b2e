//! The ledger: a record of imported keys, stored in the cluster under reserved keys, that makes
//! imports safe to repeat.

mod keys;
mod namespace;
mod stored;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_record::{Key, MAX_EXPIRY_MS, Timestamp};
use quorate_ring::token;
use twox_hash::XxHash3_64;

#[cfg(feature = "redis")]
pub(crate) use self::keys::{MARKER_MAGIC, MARKER_PREFIX, MARKERS, part_of};
pub use self::namespace::Namespace;
#[cfg(any(feature = "redis", feature = "history"))]
pub(crate) use self::namespace::is_user_key;
pub(crate) use self::{
    keys::{Location, is_ledger_data, is_used_by_imports},
    namespace::is_team_record,
    stored::{StoredPart, vacate},
};
use crate::entry::WrittenAt;

/// The prefix of the keys in which a cluster records its imports.
pub const PREFIX: &str = "quorate-import/";
/// The prefix of the markers of `import --once`. They are outside [`PREFIX`], so that they survive the deletion of the ledger.
pub(crate) const ONCE_PREFIX: &[u8] = b"\xffquorate/once/";
/// The prefix of the announcements of `ok-to-stop --pre-stop`. Like the ledger, they are neither backed up nor restored.
pub const STOPPING_PREFIX: &[u8] = b"\xffquorate/stopping/";
/// The name in a [`Namespace`] of the lock that an import, an undo or the pruning of backups holds.
pub(crate) const LEASE_NAME: &[u8] = b"\xffquorate/lease";
/// The name of the key that an import or an undo writes before it changes keys. The value has a line for each unfinished one.
pub(crate) const LAST_CHANGE_NAME: &[u8] = b"\xffquorate/last-change";
/// The name of the key that has the paths of the last import of files that has begun.
pub(crate) const LAST_SOURCE_NAME: &[u8] = b"\xffquorate/last-source";

/// The number of leading token bits that select a key's part of the ledger. Each of a part's two
/// values has at most [`ENTRY_BYTES`] per key, which is about 8 MiB for 200 million keys.
const PARTS_BITS: u32 = 10;

/// The ledger's record of how an import handled a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Noted {
    /// When the entry was written in the source cluster.
    pub(crate) at: WrittenAt,
    pub(crate) state: State,
    /// The expiry of the value that an import last wrote or saw. It distinguishes a key that has
    /// expired from one that was deleted.
    pub(crate) expires_ms: Option<u64>,
    pub(crate) intent: Option<Intent>,
}

/// A write that an import was about to make, and whose outcome it has not recorded. It lets the
/// next import distinguish that write from a client's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Intent {
    /// When the entry was written in the source cluster.
    pub(crate) at: WrittenAt,
    /// The [digest](crate::entry::digest) of the value; `None` for a delete.
    pub(crate) digest: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The import started to write the entry; the outcome is unknown.
    Begun,
    /// The entry was written, and its version has this timestamp.
    Written(Timestamp),
    /// The entry was a deletion, and was applied.
    Deleted,
    /// The entry was skipped, because the cluster had a newer write.
    Left,
}

impl State {
    const fn bits(self) -> u64 {
        match self {
            Self::Begun => BEGUN,
            Self::Deleted => DELETED,
            Self::Left => LEFT,
            Self::Written(version) => version.bits(),
        }
    }
}

impl Noted {
    pub(crate) const fn new(at: WrittenAt, state: State) -> Self {
        Self { at, state, expires_ms: None, intent: None }
    }

    /// Whether an entry written at `at` was already handled or superseded, and can be skipped.
    pub(crate) fn covers(self, at: WrittenAt) -> bool {
        at < self.at || (at == self.at && self.state != State::Begun)
    }
}

/// One part of the ledger.
///
/// It is stored as two values. The *records* have each key's time and state, in a format that
/// earlier releases read and write. The *details* have the expiries and intents. They are never
/// larger than the records, so they fit within the cluster's `max_value_bytes` if the records do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Part(BTreeMap<Id, Noted>);

/// Identifies a key in the ledger by its token, plus a second hash in case tokens collide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    pub(crate) token: u64,
    pub(crate) check: u64,
}

impl Id {
    pub(crate) fn of(key: &Key) -> Self {
        const CHECK_SEED: u64 = 0x696d_706f_7274; // "import"
        let check = XxHash3_64::oneshot_with_seed(CHECK_SEED, key.as_bytes());
        Self { token: token(key.as_bytes()), check }
    }

    /// Identifies this key's details. They apply to one state only, so they are ignored once an
    /// earlier release has changed that.
    fn tag(self, state: State) -> u64 {
        let numbers = [self.token, self.check, state.bits()].map(u64::to_be_bytes);
        XxHash3_64::oneshot(numbers.as_flattened())
    }

    /// The number of the ledger part that contains this key.
    pub(crate) fn part(self) -> u64 {
        self.token >> (u64::BITS - PARTS_BITS)
    }
}

/// The format version, which is the first byte of a part. It makes the length odd, unlike in the
/// first format.
const FORMAT: u8 = 2;
const ENTRY_BYTES: usize = 40;
/// The entry size in the first format, which has no version byte and no nanoseconds.
const FIRST_ENTRY_BYTES: usize = 32;
/// Sentinel values stored in place of a version timestamp. Real timestamps are far larger.
const BEGUN: u64 = 0;
const DELETED: u64 = 1;
const LEFT: u64 = 2;
/// Sentinel values in the details, stored in place of an expiry or a digest.
const NO_EXPIRY: u64 = u64::MAX;
const NO_INTENT: u64 = 0;
const DELETE_INTENT: u64 = 1;

impl Part {
    /// Parses the output of [`to_bytes`](Self::to_bytes), or the first format; `None` if the bytes
    /// are malformed.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let entries = match bytes {
            [FORMAT, entries @ ..] if bytes.len() % 2 == 1 => entries.chunks_exact(ENTRY_BYTES),
            entries => entries.chunks_exact(FIRST_ENTRY_BYTES),
        };
        entries.remainder().is_empty().then(|| Self(entries.map(entry).collect()))
    }

    /// Serializes the records.
    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(1 + self.0.len() * ENTRY_BYTES);
        bytes.push(FORMAT);
        for (id, Noted { at, state, .. }) in &self.0 {
            for number in [id.token, id.check, at.timestamp.bits(), state.bits(), at.ns] {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
        }
        bytes.into()
    }

    /// Adds the output of [`details`](Self::details) to the records; `None` if it is malformed.
    fn with_details(mut self, bytes: &[u8]) -> Option<Self> {
        let (entries, []) = bytes.as_chunks::<ENTRY_BYTES>() else { return None };
        let by_tag: BTreeMap<_, _> =
            entries.iter().map(|entry| (number(entry, 0), entry)).collect();
        for (id, noted) in &mut self.0 {
            let Some(&entry) = by_tag.get(&id.tag(noted.state)) else { continue };
            let [expiry, timestamp, ns, digest] = [8, 16, 24, 32].map(|at| number(entry, at));
            let at = WrittenAt { timestamp: Timestamp::from_bits(timestamp), ns };
            let intent = Intent { at, digest: (digest != DELETE_INTENT).then_some(digest) };
            noted.expires_ms = (expiry != NO_EXPIRY).then_some(expiry);
            noted.intent = (digest != NO_INTENT).then_some(intent);
        }
        Some(self)
    }

    /// Serializes the expiries and intents. The result is empty if there are none.
    fn details(&self) -> Bytes {
        let mut bytes = Vec::new();
        for (id, noted) in &self.0 {
            let (at, digest) = match noted.intent {
                Some(Intent { at, digest }) => (at, digest.unwrap_or(DELETE_INTENT)),
                None if noted.expires_ms.is_some() => (WrittenAt::UNKNOWN, NO_INTENT),
                None => continue,
            };
            let expiry = noted.expires_ms.map_or(NO_EXPIRY, |ms| ms.min(MAX_EXPIRY_MS));
            for number in [id.tag(noted.state), expiry, at.timestamp.bits(), at.ns, digest] {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
        }
        bytes.into()
    }

    /// Looks up the record for a key, given the write time `at` of the entry being imported. A
    /// record without nanoseconds is taken to be for that same entry if the timestamps match.
    pub(crate) fn get(&self, id: Id, at: WrittenAt) -> Option<Noted> {
        let noted = *self.0.get(&id)?;
        let is_same = noted.at == WrittenAt { ns: 0, ..at };
        Some(if is_same { Noted { at, ..noted } } else { noted })
    }

    #[cfg(any(feature = "redis", feature = "history"))]
    pub(crate) fn records(&self) -> impl Iterator<Item = (&Id, &Noted)> {
        self.0.iter()
    }

    pub(crate) fn note(&mut self, id: Id, noted: Noted) {
        self.0.insert(id, noted);
    }
}

/// Reads the number at offset `at`; 0 at the end of `bytes`.
fn number(bytes: &[u8], at: usize) -> u64 {
    bytes[at..].first_chunk().copied().map_or(0, u64::from_be_bytes)
}

fn entry(bytes: &[u8]) -> (Id, Noted) {
    let [token, check, timestamp, state, ns] = [0, 8, 16, 24, 32].map(|at| number(bytes, at));
    let state = match state {
        BEGUN => State::Begun,
        DELETED => State::Deleted,
        LEFT => State::Left,
        version => State::Written(Timestamp::from_bits(version)),
    };
    let at = WrittenAt { timestamp: Timestamp::from_bits(timestamp), ns };
    (Id { token, check }, Noted::new(at, state))
}

/// Whether to write an entry whose source write time is `at`. `noted` is the ledger's record from
/// an earlier import, and `held` is the timestamp of the key's current version in the cluster.
pub(crate) fn is_wanted(at: WrittenAt, noted: Option<Noted>, held: Option<Timestamp>) -> bool {
    let Some(noted) = noted else { return held.is_none_or(|held| held < at.timestamp) };
    match noted.state {
        // The earlier import was interrupted, and nothing shows that it wrote the current value.
        State::Begun => at >= noted.at && held.is_none_or(|held| held < at.timestamp),
        // Overwrite only the version that the import wrote. Any other is a client's write, and
        // takes precedence.
        State::Written(version) => at > noted.at && held == Some(version),
        State::Deleted => at > noted.at && held.is_none(),
        State::Left => at > noted.at && held.is_none_or(|held| held < at.timestamp),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(ms: u64) -> Timestamp {
        Timestamp::from_wall_ms(ms)
    }

    fn written(ms: u64) -> WrittenAt {
        WrittenAt { timestamp: time(ms), ns: ms * 1_000_000 }
    }

    #[test]
    fn a_part_of_the_first_format_is_read() {
        let token = u64::from(FORMAT) << 56;
        let bytes = [token, 3, time(7).bits(), DELETED].map(u64::to_be_bytes).concat();
        let noted = Part::from_bytes(&bytes).unwrap().get(Id { token, check: 3 }, written(7));
        assert_eq!(noted, Some(Noted::new(written(7), State::Deleted)));
    }

    fn reloaded(records: &Part, details: &Part) -> Part {
        Part::from_bytes(&records.to_bytes()).unwrap().with_details(&details.details()).unwrap()
    }

    #[test]
    fn a_part_survives_being_stored_in_values_of_40_bytes_per_key() {
        let mut part = Part::default();
        let intent = |digest| Some(Intent { at: written(8), digest });
        for (token, state, expires_ms, intent) in [
            (0, State::Begun, None, intent(Some(77))),
            (1, State::Written(time(9)), Some(11), intent(None)),
            (2, State::Deleted, Some(0), None),
            (3, State::Left, Some(12), intent(Some(78))),
        ] {
            part.note(Id { token, check: 3 }, Noted { at: written(7), state, expires_ms, intent });
        }
        assert_eq!(reloaded(&part, &part), part);
        assert_eq!((part.to_bytes().len(), part.details().len()), (161, 160));
        assert!(Part::from_bytes(b"damaged").is_none());
        assert!(part.with_details(b"damaged").is_none());
    }

    #[test]
    fn an_expiry_is_ignored_once_an_earlier_release_has_written_the_key_again() {
        let mut before = Part::default();
        let mut after = Part::default();
        let id = Id { token: 1, check: 3 };
        let noted = Noted::new(written(7), State::Written(time(9)));
        before.note(id, Noted { expires_ms: Some(11), ..noted });
        after.note(id, Noted::new(written(8), State::Written(time(10))));
        assert_eq!(reloaded(&after, &before), after);
    }

    #[test]
    fn the_newest_entry_wins_and_clients_win_over_all() {
        let noted = |state| Some(Noted::new(written(5), state));
        // The import wrote at 100; a client wrote at 200.
        let imported = Some(time(100));
        let clients = Some(time(200));
        for (at, noted, held, expected) in [
            (5, None, None, true),
            (5, None, Some(time(4)), true),
            (5, None, clients, false),
            (5, noted(State::Written(time(100))), imported, false),
            (6, noted(State::Written(time(100))), imported, true),
            (6, noted(State::Written(time(100))), clients, false),
            (6, noted(State::Written(time(100))), None, false),
            (4, noted(State::Deleted), None, false),
            (6, noted(State::Deleted), None, true),
            (6, noted(State::Deleted), clients, false),
            (5, noted(State::Begun), None, true),
            (5, noted(State::Begun), imported, false),
            (6, noted(State::Begun), clients, false),
            (6, noted(State::Begun), None, true),
            (4, noted(State::Begun), None, false),
            (6, noted(State::Left), clients, false),
        ] {
            assert_eq!(is_wanted(written(at), noted, held), expected, "{at} {noted:?} {held:?}");
        }
    }
}
