//! What the cluster remembers of imports, in keys of its own, so that they can be repeated.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_record::{Key, Timestamp};
use quorate_ring::token;
use twox_hash::XxHash3_64;

use crate::entry::WrittenAt;

/// What the keys of the ledger begin with.
pub(crate) const PREFIX: &str = "quorate-import/";

/// Into so many parts keys are divided by their tokens, each with a value in the ledger. Of 200 million keys a part has 8 MiB.
const PARTS_BITS: u32 = 10;

/// What an import has done with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Noted {
    /// When the entry was written, in the cluster that it is from.
    pub(crate) at: WrittenAt,
    pub(crate) state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The import began to write it.
    Begun,
    /// It was written, and got this version.
    Written(Timestamp),
    /// It was a deletion.
    Deleted,
    /// The cluster had something newer.
    Left,
}

impl Noted {
    /// Whether an import of an entry from that time has nothing left to do.
    pub(crate) fn covers(self, at: WrittenAt) -> bool {
        at < self.at || (at == self.at && self.state != State::Begun)
    }
}

/// One part of the ledger.
#[derive(Debug, Default)]
pub(crate) struct Part(BTreeMap<Id, Noted>);

/// What stands for a key: its token, and another hash for the case that two tokens are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id {
    token: u64,
    check: u64,
}

impl Id {
    pub(crate) fn of(key: &Key) -> Self {
        const CHECK_SEED: u64 = 0x696d_706f_7274; // "import"
        let check = XxHash3_64::oneshot_with_seed(CHECK_SEED, key.as_bytes());
        Self { token: token(key.as_bytes()), check }
    }

    /// The part of the ledger that has it.
    pub(crate) fn part(self) -> u64 {
        self.token >> (u64::BITS - PARTS_BITS)
    }
}

/// The key under which a part is stored.
pub(crate) fn key_of(part: u64) -> String {
    format!("{PREFIX}{part:03x}")
}

/// A part begins with this byte, so its length is odd.
const FORMAT: u8 = 2;
const ENTRY_BYTES: usize = 40;
/// Parts of the first format have no such byte, and their entries no nanoseconds.
const FIRST_ENTRY_BYTES: usize = 32;
/// Versions of the cluster are far from these.
const BEGUN: u64 = 0;
const DELETED: u64 = 1;
const LEFT: u64 = 2;

impl Part {
    /// Reads what [`to_bytes`](Self::to_bytes) has written; `None` if it is something else.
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
        for (id, Noted { at, state }) in &self.0 {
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

    /// What was done with a key, for which there is an entry from this time now. A note without nanoseconds may be of that entry.
    pub(crate) fn get(&self, id: Id, at: WrittenAt) -> Option<Noted> {
        let noted = *self.0.get(&id)?;
        let is_same = noted.at == WrittenAt { ns: 0, ..at };
        Some(if is_same { Noted { at, ..noted } } else { noted })
    }

    pub(crate) fn note(&mut self, id: Id, noted: Noted) {
        self.0.insert(id, noted);
    }
}

fn entry(bytes: &[u8]) -> (Id, Noted) {
    let number = |at: usize| bytes[at..].first_chunk().copied().map_or(0, u64::from_be_bytes);
    let state = match number(24) {
        BEGUN => State::Begun,
        DELETED => State::Deleted,
        LEFT => State::Left,
        version => State::Written(Timestamp::from_bits(version)),
    };
    let id = Id { token: number(0), check: number(8) };
    let at = WrittenAt { timestamp: Timestamp::from_bits(number(16)), ns: number(32) };
    (id, Noted { at, state })
}

/// Whether an entry is to be written that is from the time `at`. `noted` is what an earlier import did with the key, and `held` the
/// version that the cluster has of it now.
pub(crate) fn is_wanted(at: WrittenAt, noted: Option<Noted>, held: Option<Timestamp>) -> bool {
    let Some(noted) = noted else { return held.is_none_or(|held| held < at.timestamp) };
    match noted.state {
        // That import was interrupted; it may have written the key or not.
        State::Begun if at == noted.at => held.is_none_or(|held| held < at.timestamp),
        State::Begun => at > noted.at,
        // What the import wrote is still there. Anything else is from clients, and newer.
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
        assert_eq!(noted, Some(Noted { at: written(7), state: State::Deleted }));
    }

    #[test]
    fn a_part_survives_being_stored() {
        let mut part = Part::default();
        let states = [State::Begun, State::Written(time(9)), State::Deleted, State::Left];
        for (token, state) in (0..).zip(states) {
            part.note(Id { token, check: 3 }, Noted { at: written(7), state });
        }
        let stored = Part::from_bytes(&part.to_bytes()).unwrap();
        assert_eq!(stored.0, part.0);
        assert!(Part::from_bytes(b"damaged").is_none());
    }

    #[test]
    fn the_newest_entry_wins_and_clients_win_over_all() {
        let noted = |state| Some(Noted { at: written(5), state });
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
