//! Persists when expired values were purged.
//!
//! A purge changes only the index, so the log would bring its values back after a restart. They would take memory, and could
//! even look alive after the clocks were corrected.
//!
//! A starting node cannot yet tell what has expired. It therefore persists the horizon and the time of its purges, and repeats them when it
//! opens the store.

use quorate_node::{Notes, NotesError};
use quorate_record::Timestamp;
use quorate_storage::Store;

/// The first byte of notes that start with purges. Plain notes start with 1.
const FORMAT: u8 = 2;
const MAX_PURGES: u8 = 8;

/// The horizon and the time of the latest purge, and of the earlier ones that had a later time. There is more than one only after
/// the clocks were set back.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Purges(Vec<(Timestamp, u64)>);

impl Purges {
    pub(crate) fn add(&mut self, horizon: Timestamp, at_ms: u64) {
        self.0.retain(|&(other_horizon, other_ms)| other_ms > at_ms || other_horizon > horizon);
        if self.0.len() >= usize::from(MAX_PURGES) {
            self.0.remove(0);
        }
        self.0.push((horizon, at_ms));
    }

    pub(crate) fn repeat(&self, store: &Store) {
        self.0.iter().for_each(|&(horizon, at_ms)| store.repeat_purge(horizon, at_ms));
    }

    /// Encodes the notes of a store. Without purges, every release can read them.
    pub(crate) fn encode(&self, notes: &Notes) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let Ok(count @ 1..) = u8::try_from(self.0.len()) {
            bytes.extend([FORMAT, count]);
            bytes.extend(
                self.0
                    .iter()
                    .flat_map(|(horizon, at_ms)| [horizon.bits(), *at_ms])
                    .flat_map(u64::to_le_bytes),
            );
        }
        bytes.extend(notes.encode());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, Notes), NotesError> {
        let (purges, notes) = match bytes {
            [FORMAT, count, rest @ ..] => {
                rest.split_at_checked(16 * usize::from(*count)).ok_or(NotesError)?
            }
            notes => (&[][..], notes),
        };
        let purges = purges.as_chunks().0.as_chunks().0.iter();
        let purges = purges.map(|&[horizon, at_ms]| {
            (Timestamp::from_bits(u64::from_le_bytes(horizon)), u64::from_le_bytes(at_ms))
        });
        Ok((Self(purges.collect()), Notes::decode(notes)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_purge_is_kept_until_a_later_one_includes_it() {
        let mut purges = Purges::default();
        let notes = Notes::default();
        let ms = Timestamp::from_wall_ms;
        assert_eq!(purges.encode(&notes), notes.encode());
        for (horizon, at_ms) in [(10, 5), (900, 890), (910, 20), (920, 30)] {
            purges.add(ms(horizon), at_ms);
        }
        assert_eq!(purges.0, [(ms(900), 890), (ms(920), 30)]);
        assert_eq!(Purges::decode(&purges.encode(&notes)), Ok((purges, notes)));
    }
}
