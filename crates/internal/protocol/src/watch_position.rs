//! The place of a watch in the logs of all nodes.

use std::collections::BTreeMap;

use quorate_record::{NodeId, Timestamp};

use crate::watch::LogCursor;

/// The first byte of an encoded position.
const FORMAT: u8 = 1;

/// The maximum number of cursors in an encoded position, which keeps it below 3 KiB. A node whose cursor is left out is read
/// from [`WatchPosition::since`].
const MAX_CURSORS: usize = 120;

/// The point up to which a watch has reported changes. It is valid on every node of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchPosition {
    /// All changes with an earlier timestamp have been reported, or happened before the watch began.
    pub since: Timestamp,
    /// The value of `since` once all logs have been read to their ends again.
    pub next_since: Timestamp,
    /// The epoch in which all logs were last read to their ends.
    pub epoch: u64,
    /// The position in each node's log.
    pub cursors: BTreeMap<NodeHash, NodeCursor>,
}

/// A short name for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeHash(u32);

/// The place of a watch in one node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeCursor {
    /// The low bits of the node's incarnation.
    pub incarnation: u32,
    /// The next change to read.
    pub log: LogCursor,
    /// Whether the watch may have missed a change in this log, so that it depends on the other owners.
    pub has_gap: bool,
}

impl NodeHash {
    /// The short name of this node.
    pub fn of(node: NodeId) -> Self {
        Self(low_bits(quorate_ring::token(node.as_str().as_bytes())))
    }
}

/// The lower half of a hash.
pub fn low_bits(number: u64) -> u32 {
    u32::try_from(number & u64::from(u32::MAX)).expect("masked to 32 bits")
}

impl WatchPosition {
    /// The timestamp below which all changes have been reported.
    #[doc(hidden)]
    #[must_use]
    pub const fn since(&self) -> Timestamp {
        self.since
    }

    /// Encodes the position in at most 3 KiB.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT];
        for number in [self.since.bits(), self.next_since.bits(), self.epoch] {
            out.extend(number.to_le_bytes());
        }
        for (node, cursor) in self.cursors.iter().take(MAX_CURSORS) {
            out.extend(cursor.log.seq.to_le_bytes());
            for number in [cursor.log.offset, cursor.log.checksum, node.0, cursor.incarnation] {
                out.extend(number.to_le_bytes());
            }
            out.push(cursor.has_gap.into());
        }
        out.extend(checksum(&out));
        out
    }

    /// Decodes the output of [`encode`](Self::encode). Returns `None` for any other bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut rest, sum) = bytes.split_last_chunk()?;
        if *sum != checksum(rest) || take(&mut rest)? != [FORMAT] {
            return None;
        }
        let mut long = || take(&mut rest).map(u64::from_le_bytes);
        let since = Timestamp::from_bits(long()?);
        let next_since = Timestamp::from_bits(long()?);
        let mut position = Self { since, next_since, epoch: long()?, cursors: BTreeMap::new() };
        while !rest.is_empty() && position.cursors.len() < MAX_CURSORS {
            let seq = u64::from_le_bytes(take(&mut rest)?);
            let mut word = || take(&mut rest).map(u32::from_le_bytes);
            let log = LogCursor { seq, offset: word()?, checksum: word()? };
            let node = NodeHash(word()?);
            let incarnation = word()?;
            let has_gap = take(&mut rest)? != [0];
            position.cursors.insert(node, NodeCursor { incarnation, log, has_gap });
        }
        rest.is_empty().then_some(position)
    }
}

/// Detects an id that was truncated or mistyped, which would otherwise skip changes.
fn checksum(bytes: &[u8]) -> [u8; 4] {
    low_bits(quorate_ring::token(bytes)).to_le_bytes()
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(nodes: u32) -> WatchPosition {
        let cursor = |node: u32| {
            let log = LogCursor { seq: u64::from(node) << 20, offset: 512, checksum: !node };
            (NodeHash(node), NodeCursor { incarnation: 7, log, has_gap: node == 1 })
        };
        let since = Timestamp::from_wall_ms(5);
        let next_since = Timestamp::from_wall_ms(6);
        WatchPosition { since, next_since, epoch: 2, cursors: (0..nodes).map(cursor).collect() }
    }

    #[test]
    fn decoding_inverts_encoding_and_rejects_truncated_bytes() {
        let bytes = position(3).encode();
        assert_eq!(WatchPosition::decode(&bytes), Some(position(3)));
        assert!((0..bytes.len()).all(|len| WatchPosition::decode(&bytes[..len]).is_none()));
    }

    #[test]
    fn the_position_of_a_large_cluster_leaves_out_cursors() {
        let bytes = position(1_000).encode();
        assert!(bytes.len() <= 3 << 10);
        assert_eq!(WatchPosition::decode(&bytes), Some(position(120)));
    }
}
