//! The parts of the peer message and the store operation that read many keys at once (`docs/design/ring-and-quorums.md`).

use quorate_record::{Key, Record, Stamp, Timestamp, Version};

/// The maximum number of keys in a batch.
pub const MAX_BATCHED_READS: usize = 256;

/// A batch skips larger records, because drivers reserve memory for each of them.
pub const MAX_BATCHED_RECORD_BYTES: usize = 64 << 10;

/// One key of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    /// The key.
    pub key: Key,
    /// The part of its record that the coordinator needs.
    pub wanted: Wanted,
}

/// The part of a record that a [`Lookup`] requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The whole record.
    Record,
    /// Its version.
    Version,
    /// Only whether it has this stamp.
    Comparison(Stamp),
}

/// The result of a [`Lookup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupResult {
    /// The replica holds the record with the given stamp.
    Same,
    /// It does not hold that record, or its copy is damaged.
    Different,
    /// It has no record of the key.
    Absent,
    /// The version of its record.
    Version(Version),
    /// Its record.
    Record(Record),
    /// The key must be read alone: its record is large, damaged or not cached, or the response is full.
    Skipped,
}

/// A replica's response to a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupResults {
    /// One result for each lookup, in order.
    pub results: Vec<LookupResult>,
    /// The replica's purge horizon: older versions of the [absent](LookupResult::Absent) keys were deleted. A store leaves it zero.
    pub horizon: Timestamp,
}

impl LookupResults {
    /// The size of the values that were found.
    pub fn value_bytes(&self) -> usize {
        let bytes = |result: &LookupResult| match result {
            LookupResult::Record(record) => super::peer::value_bytes(record),
            _ => 0,
        };
        self.results.iter().map(bytes).sum()
    }
}
