//! The in-memory index. For each key it stores only the record's version and log address.
//!
//! The token space is divided into [`SHARDS`] equal parts, each with its own lock. Within a shard, [entries](Entry)
//! are sorted by [position](Position).

mod entry;
mod expiries;
mod leaf;
mod position;
mod shard;
mod sketches;
mod writers;

#[cfg(test)]
pub(crate) use self::leaf::VISITED;
pub(crate) use self::{
    entry::{ENTRY_BYTES, Entry},
    expiries::{Expiry, UNFINISHED, indexed_expiry},
    position::{BuildPositionHasher, Position, Secret},
    shard::{BUCKETS, Counts, Merged, SHARDS, Shard, shard_of},
    writers::{TooManyWriters, WriterId, Writers},
};
