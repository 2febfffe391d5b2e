use std::cmp::Ordering;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use crate::{Timestamp, Version, results::is_tombstone_with_results, siblings::is_empty_set};

/// The hard limit on the size of a value, in bytes. A node's configured limit cannot exceed it.
pub const MAX_VALUE_BYTES: usize = 8 * 1024 * 1024;

/// The maximum size of the value of a journal, a root or a page. Other values stay within [`MAX_VALUE_BYTES`].
pub const MAX_LARGE_VALUE_BYTES: usize = (64 << 20) + (4 << 10);

/// The content hash of a tombstone that never expires.
const TOMBSTONE_HASH: u64 = 0;

/// One version of a key: a value, or a tombstone (a stored delete).
///
/// The records of a key are totally ordered: first by version, then by content hash, and finally by
/// the content itself (the value and the expiry time). The last two only break ties between
/// different records with the same version, which a correct writer never produces. They guarantee
/// that all nodes pick the same winner even then.
///
/// A record can also store a [`SiblingSet`](crate::SiblingSet). Such a record does not replace all
/// lesser ones, so use [`merge`](Self::merge) and [`includes`](Self::includes) instead of the order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The version, which orders the records of a key.
    pub version: Version,
    /// The expiry time in milliseconds since the Unix epoch. The top bit doubles as a format flag:
    /// it is set if the value starts with encoded attributes (metadata such as the media type).
    /// `None` if the record has neither an expiry time nor attributes.
    ///
    /// Use [`expiry_ms`](Self::expiry_ms) to get the time without the flag.
    pub expires_ms: Option<u64>,
    /// The value, or `None` if the record is a tombstone.
    pub value: Option<Bytes>,
}

/// The version and content hash of a record. This is enough to order and identify the record
/// without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The record's version.
    pub version: Version,
    /// The record's [content hash](Record::content_hash).
    pub content: u64,
}

impl Stamp {
    /// Whether the record is a tombstone that never expires.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.content == TOMBSTONE_HASH
    }
}

impl Record {
    /// Creates a record with a value that never expires.
    pub fn live(version: Version, value: impl Into<Bytes>) -> Self {
        Self { version, expires_ms: None, value: Some(value.into()) }
    }

    /// Creates a tombstone that never expires.
    #[must_use]
    pub fn tombstone(version: Version) -> Self {
        Self { version, expires_ms: None, value: None }
    }

    /// Creates a synthetic tombstone that supersedes exactly those records that are older than
    /// `horizon`.
    ///
    /// It stands in for tombstones that have been purged. If a replica has received every
    /// acknowledged write older than `horizon` but has no record of a key, any value that was
    /// written to the key before `horizon` must have been deleted. The replica then responds to
    /// reads with this tombstone.
    #[must_use]
    pub fn buried(horizon: Timestamp) -> Self {
        Self::tombstone(Version::buried(horizon))
    }

    /// Whether this record only marks the key as deleted, so that it can be purged: it is a
    /// tombstone, or a sibling set without values.
    ///
    /// Use [`is_absent`](Self::is_absent) to decide what a client sees.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none() || is_flagged_as_deleted(self.version, self.expires_ms)
    }

    /// Whether clients see no value in this record. This does not check its expiry.
    ///
    /// Besides tombstones, it is true for an absent key that a transaction has locked. Such a record
    /// must not be purged.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.is_tombstone() || crate::lock::hides_value(self.expires_ms)
    }

    /// Returns the greater of the two records (last write wins), or merges them as
    /// [sibling sets](crate::SiblingSet::merge) if the greater one is such a set. Merging is
    /// commutative, associative and idempotent.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        self.merge_siblings(&other).unwrap_or_else(|| self.max(other))
    }

    /// A hash of the record's content: the 64-bit XXH3 hash of the value, or 0 for a tombstone.
    ///
    /// If [`expires_ms`](Self::expires_ms) is set, the result is instead the XXH3 hash of that hash
    /// followed by `expires_ms`, both little-endian.
    #[must_use]
    pub fn content_hash(&self) -> u64 {
        content_hash(self.value.as_deref(), self.expires_ms)
    }

    /// The record's version and content hash.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp { version: self.version, content: self.content_hash() }
    }

    /// Copies the record into its own allocation, so that holding on to it does not keep a whole
    /// receive buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self { value: self.value.as_deref().map(Bytes::copy_from_slice), ..*self }
    }
}

/// Whether a record counts as a tombstone although it has content.
pub(crate) const fn is_flagged_as_deleted(version: Version, expires_ms: Option<u64>) -> bool {
    is_tombstone_with_results(expires_ms) || is_empty_set(version, expires_ms)
}

pub(crate) fn content_hash(value: Option<&[u8]>, expires_ms: Option<u64>) -> u64 {
    // Anti-entropy recognizes a tombstone by its stamp. The version determines the results.
    if is_tombstone_with_results(expires_ms) {
        return TOMBSTONE_HASH;
    }
    if let Some(hash) = crate::stripped::original_hash(value, expires_ms) {
        return hash;
    }
    let hash = value.map_or(TOMBSTONE_HASH, XxHash3_64::oneshot);
    let Some(expires_ms) = expires_ms else { return hash };
    let mut both = [0; 16];
    both[..8].copy_from_slice(&hash.to_le_bytes());
    both[8..].copy_from_slice(&expires_ms.to_le_bytes());
    XxHash3_64::oneshot(&both)
}

impl Stamp {
    /// The hash that represents the record in a [`Digest`](crate::Digest). It covers the token of
    /// the record's key, the version and the content hash.
    #[must_use]
    pub fn digest_hash(&self, token: u64) -> u64 {
        let Version { timestamp, writer } = self.version;
        let mut bytes = [0; 64];
        bytes[..8].copy_from_slice(&token.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.content.to_le_bytes());
        bytes[16..24].copy_from_slice(&timestamp.bits().to_le_bytes());
        bytes[24..32].copy_from_slice(&writer.incarnation.to_le_bytes());
        bytes[32..].copy_from_slice(writer.node.padded());
        XxHash3_64::oneshot(&bytes)
    }
}

impl Ord for Record {
    fn cmp(&self, other: &Self) -> Ordering {
        self.version.cmp(&other.version).then_with(|| {
            if self == other {
                // Records with equal versions are almost always identical, and comparing them is much
                // faster than hashing both.
                Ordering::Equal
            } else {
                self.content_hash()
                    .cmp(&other.content_hash())
                    .then_with(|| self.value.cmp(&other.value))
                    .then_with(|| self.expires_ms.cmp(&other.expires_ms))
            }
        })
    }
}

impl PartialOrd for Record {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{NodeId, Timestamp, Writer};

    fn version(timestamp: u64) -> Version {
        let node = NodeId::new("n1").unwrap();
        Version {
            timestamp: Timestamp::from_bits(timestamp),
            writer: Writer { node, incarnation: 1 },
        }
    }

    #[test]
    fn the_later_version_wins_whatever_it_is() {
        let put = Record::live(version(1), "x");
        let delete = Record::tombstone(version(2));
        let again = Record::live(version(3), "");
        assert_eq!(put.clone().merge(delete.clone()), delete);
        assert_eq!(delete.merge(again.clone()), again);
    }

    #[test]
    fn a_tie_is_decided_by_content_and_so_alike_everywhere() {
        let [a, b] = ["a", "b"].map(|value| Record::live(version(1), value));
        assert_ne!(a.content_hash(), b.content_hash());
        assert_eq!(a.clone().merge(b.clone()), b.merge(a));
    }

    #[test]
    fn a_tie_of_equal_values_is_decided_by_when_they_end() {
        let ending = |expires_ms| Record { expires_ms, ..Record::live(version(1), "x") };
        let records = [None, Some(0), Some(1), Some(u64::MAX)].map(ending);
        for (place, a) in records.iter().enumerate() {
            for b in &records[..place] {
                assert_ne!(a.content_hash(), b.content_hash());
                assert_eq!(a.clone().merge(b.clone()), b.clone().merge(a.clone()));
            }
        }
    }

    #[test]
    fn an_empty_value_is_no_tombstone() {
        let [live, dead] = [Record::live(version(1), ""), Record::tombstone(version(1))];
        assert_ne!(live.content_hash(), dead.content_hash());
        assert_eq!(live.clone().merge(dead.clone()), dead.merge(live));
    }

    #[test]
    fn the_hashes_that_nodes_compare_are_frozen() {
        let record = Record::live(version(0x0191_f3c2_a4b7_0003), "meow");
        assert_eq!(record.content_hash(), CONTENT_GOLDEN);
        assert_eq!(record.stamp().digest_hash(7), DIGEST_GOLDEN);
        assert_eq!(Record::tombstone(version(1)).content_hash(), 0);
        let expiring = Record { expires_ms: Some(9), ..record };
        assert_eq!(expiring.content_hash(), EXPIRING_GOLDEN);
    }
    const CONTENT_GOLDEN: u64 = 505_842_157_505_281_907;
    const EXPIRING_GOLDEN: u64 = 4_174_120_155_883_020_809;
    const DIGEST_GOLDEN: u64 = 14_681_475_826_373_145_333;

    /// Generates records from a few versions and values, so that every kind of tie occurs.
    fn records() -> impl Strategy<Value = Record> {
        let value = prop::option::of(prop::collection::vec(0u8..2, 0..3));
        let expires_ms = prop::option::of(0u64..2);
        let parts = (0u64..3, prop::sample::select(vec!["a", "b"]), 0u64..2, expires_ms, value);
        parts.prop_map(|(timestamp, node, incarnation, expires_ms, value)| Record {
            version: Version {
                timestamp: Timestamp::from_bits(timestamp),
                writer: Writer { node: NodeId::new(node).expect("a good id"), incarnation },
            },
            expires_ms,
            value: value.map(Bytes::from),
        })
    }

    proptest! {
        #[test]
        fn merge_is_commutative_associative_idempotent_and_an_upper_bound(
            a in records(), b in records(), c in records(),
        ) {
            let ab = a.clone().merge(b.clone());
            prop_assert_eq!(&ab, &b.clone().merge(a.clone()));
            prop_assert_eq!(ab.clone().merge(c.clone()), a.clone().merge(b.clone().merge(c)));
            prop_assert_eq!(&a.clone().merge(a.clone()), &a);
            prop_assert!(ab >= a && ab >= b);
            prop_assert!(ab == a || ab == b);
        }

        #[test]
        fn any_order_of_the_same_records_gives_the_same_state(
            (records, shuffled) in prop::collection::vec(records(), 1..8)
                .prop_flat_map(|records| (Just(records.clone()), Just(records).prop_shuffle())),
        ) {
            let state = |records: Vec<Record>| records.into_iter().reduce(Record::merge);
            prop_assert_eq!(state(records), state(shuffled));
        }

        #[test]
        fn stamps_are_ordered_like_their_records(a in records(), b in records()) {
            prop_assert_eq!(a.cmp(&b), a.stamp().cmp(&b.stamp()));
        }
    }
}
