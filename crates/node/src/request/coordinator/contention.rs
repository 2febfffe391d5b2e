//! Remembers which keys have recently had conditional writes or updates, below level 5.

use std::time::{Duration, Instant};

use quorate_record::Key;

use crate::context::ids::IdMap;

/// How long a key counts as contended after such a write.
const CONTENDED_FOR: Duration = Duration::from_secs(1);
/// The size of the table. A key replaces the one in its slot, and a hot key soon returns.
const SLOTS: u64 = 4_096;

/// The keys whose atomic writes would probably meet a promise. A wrong entry, or a missing one, only costs time.
#[derive(Debug, Default)]
pub(super) struct Contention {
    /// The token of a key and the end of its contention, by slot.
    slots: IdMap<(u64, Instant)>,
}

impl Contention {
    pub(super) fn note(&mut self, key: &Key, now: Instant) {
        let token = quorate_ring::token(key.as_bytes());
        self.slots.insert(token % SLOTS, (token, now + CONTENDED_FOR));
    }

    pub(super) fn has(&self, key: &Key, now: Instant) -> bool {
        let token = quorate_ring::token(key.as_bytes());
        self.slots.get(&(token % SLOTS)).is_some_and(|&(it, until)| it == token && now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{key, origin};

    #[test]
    fn a_key_is_contended_for_a_while_and_the_table_is_bounded() {
        let (mut contention, now) = (Contention::default(), origin());
        (0..3 * SLOTS).for_each(|number| contention.note(&key(&number.to_string()), now));
        assert!(contention.slots.len() as u64 <= SLOTS);
        assert!(!contention.has(&key("cat"), now));
        contention.note(&key("cat"), now);
        assert!(contention.has(&key("cat"), now));
        assert!(!contention.has(&key("cat"), now + CONTENDED_FOR));
    }
}
