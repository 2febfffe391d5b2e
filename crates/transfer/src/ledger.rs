//! The ledger: a record of imported keys, stored in the cluster under reserved keys, that makes
//! imports safe to repeat.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_record::{Key, Timestamp};
use quorate_ring::token;
use twox_hash::XxHash3_64;

use crate::entry::WrittenAt;

/// The prefix of the keys in which a cluster records its imports.
pub const PREFIX: &str = "quorate-import/";

/// The number of leading token bits that select a key's part of the ledger. Each part is stored as
/// one value, which is about 8 MiB for 200 million keys.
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

impl Noted {
    /// Whether an entry written at `at` was already handled or superseded, and can be skipped.
    pub(crate) fn covers(self, at: WrittenAt) -> bool {
        at < self.at || (at == self.at && self.state != State::Begun)
    }
}

/// One part of the ledger.
///
/// An expiry is stored as a second record, under [`Id::of_expiry`], so that releases that do not
/// know it can read the part and carry the record along. That record has the expiry in place of the
/// nanoseconds, and repeats the state: if such a release updates the key, the states differ and the
/// expiry is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Part(BTreeMap<Id, (WrittenAt, State)>);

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

    /// The id under which this key's expiry is stored.
    const fn of_expiry(self) -> Self {
        Self { check: !self.check, ..self }
    }

    /// The number of the ledger part that contains this key.
    pub(crate) fn part(self) -> u64 {
        self.token >> (u64::BITS - PARTS_BITS)
    }
}

/// The key under which a part is stored.
pub(crate) fn key_of(part: u64) -> String {
    format!("{PREFIX}{part:03x}")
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

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(1 + self.0.len() * ENTRY_BYTES);
        bytes.push(FORMAT);
        for (id, (at, state)) in &self.0 {
            let state = match state {
                State::Begun => BEGUN,
                State::Deleted => DELETED,
                State::Left => LEFT,
                State::Written(version) => version.bits(),
            };
            for number in [id.token, id.check, at.timestamp.bits(), state, at.ns] {
                bytes.extend_from_slice(&number.to_be_bytes());
            }
        }
        bytes.into()
    }

    /// Looks up the record for a key, given the write time `at` of the entry being imported. A
    /// record without nanoseconds is taken to be for that same entry if the timestamps match.
    pub(crate) fn get(&self, id: Id, at: WrittenAt) -> Option<Noted> {
        let (noted_at, state) = *self.0.get(&id)?;
        let expiry = self.0.get(&id.of_expiry()).filter(|(_, of)| *of == state);
        let noted = Noted { at: noted_at, state, expires_ms: expiry.map(|(expiry, _)| expiry.ns) };
        let is_same = noted.at == WrittenAt { ns: 0, ..at };
        Some(if is_same { Noted { at, ..noted } } else { noted })
    }

    pub(crate) fn note(&mut self, id: Id, noted: Noted) {
        self.0.insert(id, (noted.at, noted.state));
        match noted.expires_ms {
            Some(ns) => {
                self.0.insert(id.of_expiry(), (WrittenAt { ns, ..WrittenAt::UNKNOWN }, noted.state))
            }
            None => self.0.remove(&id.of_expiry()),
        };
    }
}

fn entry(bytes: &[u8]) -> (Id, (WrittenAt, State)) {
    let number = |at: usize| bytes[at..].first_chunk().copied().map_or(0, u64::from_be_bytes);
    let state = match number(24) {
        BEGUN => State::Begun,
        DELETED => State::Deleted,
        LEFT => State::Left,
        version => State::Written(Timestamp::from_bits(version)),
    };
    let id = Id { token: number(0), check: number(8) };
    let at = WrittenAt { timestamp: Timestamp::from_bits(number(16)), ns: number(32) };
    (id, (at, state))
}

/// Whether to write an entry whose source write time is `at`. `noted` is the ledger's record from
/// an earlier import, and `held` is the timestamp of the key's current version in the cluster.
pub(crate) fn is_wanted(at: WrittenAt, noted: Option<Noted>, held: Option<Timestamp>) -> bool {
    let Some(noted) = noted else { return held.is_none_or(|held| held < at.timestamp) };
    match noted.state {
        // The earlier import was interrupted, and may or may not have written the key.
        State::Begun if at == noted.at => held.is_none_or(|held| held < at.timestamp),
        State::Begun => at > noted.at,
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
        assert_eq!(noted, Some(Noted { at: written(7), state: State::Deleted, expires_ms: None }));
    }

    #[test]
    fn a_part_survives_being_stored() {
        let mut part = Part::default();
        let states = [State::Begun, State::Written(time(9)), State::Deleted, State::Left];
        for (token, state) in (0..).zip(states) {
            part.note(
                Id { token, check: 3 },
                Noted { at: written(7), state, expires_ms: Some(token) },
            );
        }
        let stored = Part::from_bytes(&part.to_bytes()).unwrap();
        assert_eq!(stored.0, part.0);
        assert!(Part::from_bytes(b"damaged").is_none());
    }

    #[test]
    fn an_expiry_is_ignored_once_an_earlier_release_has_written_the_key_again() {
        let (mut part, id) = (Part::default(), Id { token: 1, check: 3 });
        let noted = Noted { at: written(7), state: State::Written(time(9)), expires_ms: Some(11) };
        part.note(id, noted);
        assert_eq!(Part::from_bytes(&part.to_bytes()).unwrap().get(id, written(7)), Some(noted));
        part.0.insert(id, (written(8), State::Written(time(10))));
        assert_eq!(part.get(id, written(8)).unwrap().expires_ms, None);
    }

    #[test]
    fn the_newest_entry_wins_and_clients_win_over_all() {
        let noted = |state| Some(Noted { at: written(5), state, expires_ms: None });
        // The import wrote at 100; a client wrote at 200.
        let (imported, clients) = (Some(time(100)), Some(time(200)));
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
            (6, noted(State::Begun), imported, true),
            (4, noted(State::Begun), None, false),
            (6, noted(State::Left), clients, false),
        ] {
            assert_eq!(is_wanted(written(at), noted, held), expected, "{at} {noted:?} {held:?}");
        }
    }
}
