use proptest::{collection::vec, prelude::*};
use twox_hash::XxHash3_64;

use super::*;
use crate::{Attributes, MediaType, NodeId, Timestamp, Writer};

const ANCHOR_BYTES: usize = 32;

fn record(timestamp: u64, value: impl Into<Bytes>) -> Record {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    Record::live(Version { timestamp: Timestamp::from_bits(timestamp), writer }, value)
}

fn noise(seed: u64, len: usize) -> Vec<u8> {
    let word = |at: usize| XxHash3_64::oneshot_with_seed(seed, &at.to_le_bytes()).to_le_bytes();
    (0..).flat_map(word).take(len).collect()
}

/// The size of the delta between two records, which must restore the second.
fn delta_bytes(base: &Record, new: &Record) -> usize {
    let delta = Delta::between(base, new, ANCHOR_BYTES).unwrap();
    assert!(delta.apply(base).as_ref() == Some(new));
    assert!(delta.pieces.len() <= MAX_PIECES);
    delta.encoded_bytes()
}

#[test]
fn the_size_of_a_delta_follows_the_edits_wherever_they_are() {
    let elements = (0..1_000).flat_map(|number| format!("{:x<90}{number:010}", "").into_bytes());
    let mut sparse = vec![0; 100_000];
    sparse.iter_mut().step_by(997).for_each(|byte| *byte = 1);
    let added = &noise(2, 100)[..];
    for old in [noise(1, 100_000), elements.collect(), sparse, vec![b'x'; 100_000]] {
        let scattered = old.chunks(10_000).flat_map(|it| [&added[..10], &it[7..]]).collect();
        let edits: [Vec<&[u8]>; 8] = [
            vec![&old],
            vec![&old, added],
            vec![added, &old[..99_900]],
            vec![&old[100..], &old[..100]],
            vec![&old[..50_000], added, &old[50_100..]],
            vec![&old[..100], &old[60_000..]],
            vec![&old[..200], &old[300..90_000], &old[200..300], &old[90_000..]],
            scattered,
        ];
        for (number, parts) in edits.iter().enumerate() {
            let bytes = delta_bytes(&record(1, old.clone()), &record(2, parts.concat()));
            assert!(bytes < 2_000, "edit {number} of {:?} takes {bytes} bytes", &old[..4]);
        }
    }
}

#[test]
fn a_change_of_the_attributes_or_the_expiry_leaves_the_value_out() {
    let base = record(1, noise(1, 100_000));
    let attributes = Attributes { media_type: MediaType::new("a/b"), ..Attributes::default() };
    let expiring = Record { expires_ms: Some(9), ..record(2, noise(1, 100_000)) };
    let new = expiring.with_results(&attributes, &noise(2, 1_000));
    assert!(delta_bytes(&base, &new) < 1_100);
    assert!(delta_bytes(&new, &base) < 100);
}

#[test]
fn the_number_of_pieces_is_limited() {
    let old = noise(1, 500_000);
    let new: Vec<u8> = old.chunks(100).flat_map(|it| &it[1..]).copied().collect();
    assert!(delta_bytes(&record(1, old), &record(2, new)) > 250_000);
}

#[test]
fn a_delta_applies_only_to_its_base() {
    let base = record(1, noise(1, 1_000));
    let delta = Delta::between(&base, &record(2, noise(1, 1_100)), ANCHOR_BYTES).unwrap();
    for other in [
        record(3, noise(1, 1_000)),
        record(1, noise(2, 1_000)),
        record(1, noise(1, 999)),
        Record::tombstone(base.version),
    ] {
        assert_eq!(delta.apply(&other), None);
    }
}

#[test]
fn a_tombstone_has_no_delta() {
    let live = record(1, noise(1, 1_000));
    let deleted = Record::tombstone(live.version).with_results(&Attributes::default(), b"abc");
    assert_eq!(Delta::between(&live, &deleted, 1), None);
    assert_eq!(Delta::between(&deleted, &live, 1), None);
}

proptest! {
    #[test]
    fn a_delta_restores_its_record(
        old in vec(0u8..3, 0..1_200),
        new in vec(0u8..3, 0..1_200),
        anchor_bytes in 0usize..12,
    ) {
        let base = record(1, old);
        let new = record(2, new);
        let delta = Delta::between(&base, &new, anchor_bytes).unwrap();
        prop_assert_eq!(delta.apply(&base), Some(new));
    }
}
