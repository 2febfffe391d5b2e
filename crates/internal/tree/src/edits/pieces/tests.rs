//! Compares pieces with a vector of decoded elements.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::Index};

use super::*;
use crate::edits::element::{Element, is_below};

const MAX_ANCHOR: usize = 1 << 20;

/// An anchor, a key and a value.
type Entry = (usize, Vec<u8>, Vec<u8>);

#[derive(Clone, Debug)]
enum Change {
    Insert(Entry),
    Remove { start: Index, len: usize },
    Reload,
}

/// Keys of two symbols, which often share their first eight bytes, or are prefixes of each other.
fn key() -> impl Strategy<Value = Vec<u8>> {
    vec(prop_oneof![3 => Just(0), 1 => Just(0xff)], 1..20)
}

/// Distances and lengths take one byte or several.
fn entry() -> impl Strategy<Value = Entry> {
    let anchor = prop_oneof![0..300_usize, 0..=MAX_ANCHOR];
    let value = (any::<u8>(), prop_oneof![4 => 0..4_usize, 1 => 120..140_usize]);
    (anchor, key(), value.prop_map(|(byte, len)| vec![byte; len]))
}

fn model(max_len: usize) -> impl Strategy<Value = Vec<Entry>> {
    vec(entry(), 0..max_len).prop_map(|mut entries| {
        entries.sort_by(|a, b| a.1.cmp(&b.1));
        entries.dedup_by(|a, b| a.1 == b.1);
        let mut anchors = Vec::from_iter(entries.iter().map(|it| it.0));
        anchors.sort_unstable();
        entries.iter_mut().zip(anchors).for_each(|(entry, anchor)| entry.0 = anchor);
        entries
    })
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        8 => entry().prop_map(Change::Insert),
        3 => (any::<Index>(), 0..40_usize).prop_map(|(start, len)| Change::Remove { start, len }),
        1 => Just(Change::Reload),
    ]
}

fn borrowed((anchor, key, value): &Entry) -> Added<'_> {
    Added { anchor: *anchor, element: Element { key, value } }
}

fn owned(Added { anchor, element }: Added<'_>) -> Entry {
    (anchor, element.key.to_vec(), element.value.to_vec())
}

fn encode_model(model: &[Entry]) -> Bytes {
    let mut out = Encoder::with_capacity(0);
    out.count(model.len());
    let mut previous = 0;
    for (anchor, key, value) in model {
        [anchor - previous, key.len(), value.len()].into_iter().for_each(|it| out.count(it));
        out.raw(key);
        out.raw(value);
        previous = *anchor;
    }
    out.finish()
}

fn encode(pieces: &Pieces) -> Bytes {
    let mut out = Encoder::with_capacity(0);
    pieces.encode(&mut out);
    out.finish()
}

fn decode(encoded: &Bytes) -> Result<Pieces, DecodeError> {
    Decoder::whole(encoded, |input| Pieces::decode(input, MAX_ANCHOR))
}

fn apply(change: Change, pieces: &mut Pieces, model: &mut Vec<Entry>) {
    match change {
        Change::Insert((anchor, key, value)) => {
            let Err(index) = model.binary_search_by(|it| it.1.cmp(&key)) else { return };
            let lowest = model[..index].last().map_or(0, |it| it.0);
            let highest = model.get(index).map_or(MAX_ANCHOR, |it| it.0);
            model.insert(index, (anchor.clamp(lowest, highest), key, value));
            pieces.insert(index, borrowed(&model[index]));
        }
        Change::Remove { start, len } => {
            let start = start.index(model.len() + 1);
            let indexes = start..model.len().min(start + len);
            model.drain(indexes.clone());
            pieces.remove(indexes);
        }
        Change::Reload => *pieces = decode(&encode(pieces)).unwrap(),
    }
}

/// Checks every kind of search and a short range at each index.
fn check_reads(pieces: &Pieces, model: &[Entry]) {
    assert_eq!(Vec::from_iter(pieces.iter().map(owned)), model);
    assert!(pieces.range(0..usize::MAX).rev().map(owned).eq(model.iter().rev().cloned()));
    let offset = |index| model[..index].iter().map(|it| borrowed(it).element.extent()).sum();
    let check = |(extent, next): (Extent, Option<Added<'_>>), index: usize| {
        assert_eq!((extent, next.map(owned).as_ref()), (offset(index), model.get(index)));
    };
    check(pieces.search(|_, _| true), model.len());
    assert_eq!(pieces.extent(), offset(model.len()));
    for (index, (anchor, key, _)) in model.iter().enumerate() {
        check(pieces.search(|other, _| other < index), index);
        let anchored = model.partition_point(|it| it.0 <= *anchor);
        check(pieces.search(|_, it| it.anchor <= *anchor), anchored);
        for key in [key, &key[1..], &[key, &[1][..]].concat()] {
            let below = model.partition_point(|it| *it.1 < *key);
            check(pieces.search(|_, it| is_below(it.element.key, key)), below);
        }

        let indexes = index..model.len().min(index + index % 37);
        let mut actual = pieces.range(indexes.clone()).map(owned);
        let mut expected = model[indexes].iter().cloned();
        assert_eq!(actual.next_back(), expected.next_back());
        assert_eq!(Vec::from_iter(actual), Vec::from_iter(expected));
    }
}

proptest! {
    #[test]
    fn keys_compare_as_bytes_do(left in key(), right in key()) {
        prop_assert_eq!(is_below(&left, &right), left < right);
    }

    #[test]
    #[ignore = "slow"]
    fn changed_pieces_match_the_model(
        mut model in model(200),
        is_decoded: bool,
        changes in vec(change(), 0..60),
    ) {
        let mut pieces = Pieces::default();
        if is_decoded { pieces = decode(&encode_model(&model)).unwrap() } else { model.iter().for_each(|it| pieces.push(borrowed(it))) }
        for change in changes {
            apply(change, &mut pieces, &mut model);
            prop_assert_eq!(encode(&pieces), encode_model(&model));
        }
        check_reads(&pieces, &model);
    }

    #[test]
    fn damaged_bytes_are_rejected_or_are_a_valid_list(model in model(50), at: Index, byte: u8) {
        let mut bytes = encode_model(&model).to_vec();
        let at = at.index(bytes.len());
        prop_assert!(decode(&Bytes::copy_from_slice(&bytes[..at])).is_err());
        bytes[at] = byte;
        if let Ok(pieces) = decode(&bytes.into()) {
            let model = Vec::from_iter(pieces.iter().map(owned));
            prop_assert!(model.is_sorted_by(|a, b| a.1.is_empty() || a.1 < b.1));
            prop_assert!(model.iter().all(|it| it.0 <= MAX_ANCHOR));
            // A valid sequence has no empty key beside others, but a decoder accepts those at its start.
            if model.iter().all(|it| !it.1.is_empty()) {
                check_reads(&pieces, &model);
            }
        }
    }
}

fn numbered(len: u16) -> Vec<Entry> {
    (0..len).map(|number| (number.into(), number.to_be_bytes().to_vec(), vec![7; 28])).collect()
}

#[test]
fn a_search_crosses_the_chunks_of_a_long_list() {
    let model = numbered(2_500);
    check_reads(&decode(&encode_model(&model)).unwrap(), &model);
}

#[test]
fn keys_out_of_order_are_rejected_within_and_between_pieces() {
    for index in 1..40 {
        let mut model = numbered(40);
        model[index].1 = model[index - 1].1.clone();
        assert_eq!(
            decode(&encode_model(&model)).err(),
            Some(DecodeError("the keys do not ascend"))
        );
    }
}

#[test]
fn decoding_short_elements_adds_an_eighth_to_their_memory_at_most() {
    let encoded = encode_model(&numbered(530));
    assert!(decode(&encoded).unwrap().memory_bytes() <= encoded.len() / 8);
}
