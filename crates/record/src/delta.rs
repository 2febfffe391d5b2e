//! A record, expressed as its differences from an earlier record of its key (`docs/design/rounds.md`).
//!
//! A delta compares stored bytes. It knows nothing of attributes, results or collections, so it covers any change to them.
//!
//! Sending operations instead would make every owner run scripts, with the same time, random numbers and release as the
//! coordinator. Deltas in the log would save disk writes, but reads, compaction and recovery would have to follow chains of
//! frames.

mod matcher;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use quorate_planted::planted;

use self::matcher::Matcher;
use crate::{Record, Stamp, Version};

/// The maximum number of pieces in a delta. It bounds the time that the search for them takes.
pub const MAX_PIECES: usize = 2_048;

/// The largest encoded size of a piece, apart from the bytes that it inserts.
const PIECE_BYTES: usize = 9;

/// The instructions that turn one record into another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The version of the record that the pieces copy from.
    pub base: Version,
    /// The stamp of the resulting record.
    pub stamp: Stamp,
    /// The [`Record::expires_ms`] of the resulting record.
    pub expires_ms: Option<u64>,
    /// The parts of the resulting value, in order.
    pub pieces: Vec<Piece>,
}

/// A part of the value that a [`Delta`] produces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece {
    /// These bytes of the base's value.
    Copy(Range<usize>),
    /// New bytes.
    Insert(Bytes),
}

impl Piece {
    fn len(&self) -> usize {
        match self {
            Self::Copy(range) => range.len(),
            Self::Insert(bytes) => bytes.len(),
        }
    }
}

impl Delta {
    /// Compares two records, in time proportional to their size. A changed part ends where `anchor_bytes` consecutive bytes match
    /// again. Returns `None` unless both are single values.
    #[must_use]
    pub fn between(base: &Record, record: &Record, anchor_bytes: usize) -> Option<Self> {
        let pieces = Matcher::new(single_value(base)?, single_value(record)?, anchor_bytes).run();
        let stamp = record.stamp();
        let expires_ms = record.expires_ms;
        Some(Self { base: base.version, stamp, expires_ms, pieces })
    }

    /// The size of the resulting value.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.pieces.iter().map(Piece::len).fold(0, usize::saturating_add)
    }

    /// An upper bound on the encoded size of the pieces.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        let inserted = self.pieces.iter().filter(|piece| matches!(piece, Piece::Insert(_)));
        PIECE_BYTES * self.pieces.len() + inserted.map(Piece::len).sum::<usize>()
    }

    /// Builds the record. Returns `None` if `base` is not the record that the delta was made from.
    ///
    /// The version alone does not show that, because an expired value keeps its stamp when its contents are stripped.
    #[must_use]
    pub fn apply(&self, base: &Record) -> Option<Record> {
        let mut is_base = base.version == self.base;
        planted!(DeltaOnWrongBase, is_base = true);
        let old = single_value(base).filter(|_| is_base)?;
        let mut value = Vec::with_capacity(self.value_bytes());
        for piece in &self.pieces {
            value.extend_from_slice(match piece {
                Piece::Copy(range) => old.get(range.clone())?,
                Piece::Insert(bytes) => bytes,
            });
        }
        let record =
            Record { expires_ms: self.expires_ms, ..Record::live(self.stamp.version, value) };
        planted!(DeltaOnWrongBase, return Some(record));
        (single_value(&record).is_some() && record.stamp() == self.stamp).then_some(record)
    }
}

/// The stored bytes of a record, unless it is a tombstone, whose content hash does not cover them, or a sibling set.
fn single_value(record: &Record) -> Option<&Bytes> {
    record.value.as_ref().filter(|_| !record.is_tombstone() && !record.is_sibling_set())
}
