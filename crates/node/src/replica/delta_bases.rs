//! The large records that rounds have recently sent to this replica, as bases for the deltas of their next
//! rounds (`docs/design/rounds.md`).
//!
//! The store returns only durable records, but a round needs only a majority, so its successor often arrives before this replica has
//! synced. An outdated entry is harmless, because a delta recognizes its base.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, Record};

use crate::{
    Capacity,
    api::peer::value_bytes,
    context::{Context, waiters::Timer},
};

/// A smaller value is sent whole, which costs less than reading the base.
pub(crate) const MIN_DELTA_VALUE_BYTES: usize = 2 << 10;
/// A record is dropped after one to two of these intervals.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn is_large(record: &Record) -> bool {
    value_bytes(record) >= MIN_DELTA_VALUE_BYTES
}

#[derive(Debug, Default)]
pub(crate) struct DeltaBases {
    /// Each record with the time of its arrival.
    records: BTreeMap<Key, (Record, Instant)>,
    value_bytes: usize,
    has_timer: bool,
}

impl DeltaBases {
    pub(crate) fn get(&self, key: &Key) -> Option<&Record> {
        self.records.get(key).map(|(record, _)| record)
    }

    /// Keeps a copy of a record that was sent whole, if the next one may be a delta.
    pub(crate) fn insert_received(&mut self, key: &Key, record: &Record, cx: &mut Context<'_>) {
        if is_large(record) && !self.is_up_to_date(key, record) {
            self.insert(key, record.detached(), cx);
        }
    }

    /// Keeps a record, unless its key has a newer one or there is no room. Its value must not be part of a larger buffer.
    pub(crate) fn insert(&mut self, key: &Key, record: Record, cx: &mut Context<'_>) {
        if self.is_up_to_date(key, &record) {
            return;
        }
        self.value_bytes -= self.records.remove(key).map_or(0, |(old, _)| value_bytes(&old));
        if self.value_bytes + value_bytes(&record) > cx.limits.delta_base_bytes {
            return cx.note_full(Capacity::DeltaBaseBytes);
        }
        self.value_bytes += value_bytes(&record);
        self.records.insert(key.detached(), (record, cx.now.instant));
        self.set_timer(cx);
    }

    /// Drops the records of keys that have had no recent round.
    pub(crate) fn sweep(&mut self, cx: &mut Context<'_>) {
        self.records.retain(|_, (_, arrived)| cx.now.instant < *arrived + SWEEP_INTERVAL);
        self.value_bytes = self.records.values().map(|(record, _)| value_bytes(record)).sum();
        self.has_timer = false;
        self.set_timer(cx);
    }

    fn is_up_to_date(&self, key: &Key, record: &Record) -> bool {
        self.get(key).is_some_and(|kept| kept.version >= record.version)
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        if !self.has_timer && !self.records.is_empty() {
            self.has_timer = true;
            cx.set_timer(cx.now.instant + SWEEP_INTERVAL, Timer::DeltaBases);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Surroundings, key, version};

    #[test]
    fn the_newest_record_of_a_key_is_kept_while_it_is_recent_and_fits() {
        let mut surroundings = Surroundings::new(3);
        let half = surroundings.context().limits.delta_base_bytes / 2;
        let mut bases = DeltaBases::default();
        let kept =
            |bases: &DeltaBases| ["a", "b", "c"].map(|it| Some(bases.get(&key(it))?.version));
        for (name, ms) in [("a", 1), ("a", 3), ("a", 2), ("b", 4), ("c", 5)] {
            let record = Record::live(version(ms), vec![0; half]);
            bases.insert(&key(name), record, &mut surroundings.context());
        }
        assert_eq!(kept(&bases), [Some(version(3)), Some(version(4)), None]);

        surroundings.pass(SWEEP_INTERVAL);
        bases.insert(&key("b"), Record::live(version(6), "new"), &mut surroundings.context());
        bases.sweep(&mut surroundings.context());
        assert_eq!((kept(&bases), bases.value_bytes), ([None, Some(version(6)), None], 3));
    }
}
