//! Recognizes the writes of a job queue's workers, which may use the reserve of a full node (`docs/design/redis.md`).
//!
//! A worker adds data before it frees any: it moves a job to another list, or notes it in a hash. If that were rejected, the backlog that
//! has filled the node could never shrink.
//!
//! A transaction gets the first quarter of the reserve. The small single writes with which Celery and RQ start a worker get half of that
//! quarter, because other applications send the same commands. The reserves of a majority are enough, since the smallest disk has usually
//! lost its own by then. Replaced records do not count while compaction can free them. Replicas accept roots and pages beyond their own
//! limit, because a pop frees space only after a flush.

use quorate_record::Record;
use quorate_redis::{ValueType, element_count};

use crate::api::{peer::value_bytes, roots::written_value};

/// A string that expires counts as a lock up to this size.
const MAX_LOCK_BYTES: usize = 256;
/// The most that a [note](is_note) adds to its key.
pub(crate) const MAX_NOTE_BYTES: usize = 1 << 10;

/// Whether the writes of a transaction, each with the record that it replaces, are those of a consumer: they take an element from a
/// collection, or add none to a list or a stream.
pub(crate) fn is_consumer<'a>(
    writes: impl Iterator<Item = (Option<&'a Record>, &'a Record)>,
) -> bool {
    let mut is_bookkeeping = true;
    for (old, new) in writes {
        let [old, new] = [old, Some(new)].map(|it| it.and_then(written_value));
        let [old_count, new_count] = [&old, &new].map(|it| it.as_ref().map_or(0, element_count));
        if new_count < old_count {
            return true;
        }
        is_bookkeeping &= new.is_none_or(|new| match ValueType::of(new.media_type.as_ref()) {
            ValueType::Hash | ValueType::Set | ValueType::SortedSet => true,
            ValueType::String => {
                let is_lock = new.expires_ms.is_some() && new.bytes.len() <= MAX_LOCK_BYTES;
                is_lock || old.is_some_and(|old| new.bytes.len() <= old.bytes.len())
            }
            _ => new_count == old_count,
        });
    }
    is_bookkeeping
}

/// Whether a write of one key may be a worker's note: it registers itself, records a job's state, or takes a lock.
pub(crate) fn is_note(old: Option<&Record>, new: &Record) -> bool {
    value_bytes(new) <= old.map_or(0, value_bytes) + MAX_NOTE_BYTES
        && is_consumer([(old, new)].into_iter())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_record::{Key, Timestamp, Version};
    use quorate_redis::{Change, Command, Database, Environment, MultiOperation, Rights};

    use super::*;
    use crate::api::operation::live;

    /// Runs a transaction, and returns whether it is a consumer's.
    fn run(records: &mut BTreeMap<Key, Record>, lines: &str) -> bool {
        let words = |line: &str| line.split(' ').map(|it| it.to_owned().into()).collect();
        let commands = lines.split("; ").map(|line| Command::new(words(line)).unwrap()).collect();
        let scope = (Database::default(), Rights { prefix: Default::default(), may_write: true });
        let operation = MultiOperation::new(scope, commands, Vec::new());
        let outcome =
            operation.apply(&|key| written_value(records.get(key)?), &Environment::new(1, 0));
        let version = Version::buried(Timestamp::ZERO);
        let writes = Vec::from_iter(outcome.keys.into_iter().map(|(key, change)| match change {
            Change::Put(it) => (key, live(version, it.bytes, it.expires_ms, it.media_type)),
            _ => (key, Record::tombstone(version)),
        }));
        let result = is_consumer(writes.iter().map(|(key, new)| (records.get(key), new)));
        records.extend(writes);
        result
    }

    #[test]
    fn a_transaction_that_adds_jobs_or_values_must_also_take_an_element() {
        let mut records = BTreeMap::new();
        for (lines, expected) in [
            ("SADD queues jobs; LPUSH jobs a b", false),
            ("HSET job data 1; XADD events * added 1", false),
            ("MSET a 1 b 2", false),
            ("LMOVE jobs active RIGHT LEFT; XADD events * active 1", true),
            ("ZADD unacked_index 1 tag; HSET unacked tag job; SET lock owner PX 9000", true),
            ("XGROUP CREATE events g 0; XREADGROUP GROUP g c STREAMS events >; SET a 2", true),
        ] {
            assert_eq!(run(&mut records, lines), expected, "{lines}");
        }
    }
}
