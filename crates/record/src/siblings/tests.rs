use std::collections::BTreeSet;

use proptest::{prelude::*, sample::Index};

use super::*;
use crate::{Attributes, NodeId, Writer, decode_record_head, encode_record};

fn version(node: &str, timestamp: u64) -> Version {
    let writer = Writer { node: NodeId::new(node).unwrap(), incarnation: 1 };
    Version { timestamp: Timestamp::from_bits(timestamp), writer }
}

fn key() -> Key {
    Key::new("cart").unwrap()
}

fn values(set: &SiblingSet) -> Vec<Bytes> {
    set.siblings().map(|sibling| sibling.value).collect()
}

/// Adds a value for a client that has seen nothing.
fn with(mut set: SiblingSet, version: Version, value: &'static str) -> SiblingSet {
    set.write(&CausalContext::default(), Record::live(version, value));
    set
}

#[test]
fn an_ordinary_record_keeps_its_bytes() {
    let expiring = Record { expires_ms: Some(9), ..Record::live(version("a", 1), "x") };
    for record in [Record::live(version("a", 1), ""), Record::tombstone(version("a", 1)), expiring]
    {
        assert!(!record.is_sibling_set());
        assert_eq!(SiblingSet::from(&record).to_record(), record);
    }
}

#[test]
fn the_bytes_of_a_set_and_of_a_context_are_frozen() {
    let set = with((&Record::live(version("a", 1), "x")).into(), version("b", 2), "yz");
    let encoded = |timestamp, flag, node| {
        [18, timestamp, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, flag, 1, node].to_vec()
    };
    let plain = &encoded(1, 0, b'a')[..];
    let dot = &encoded(2, 0x80, b'b')[..];
    let name = [&[1], dot].concat();
    let history = [plain, dot, &[0]].concat();
    let values = [plain, &[0, 1, 0, 0, 0], b"x", dot, &[0, 2, 0, 0, 0], b"yz"].concat();
    let value = Some([name, history, values].concat().into());
    let expires_ms = Some(0xc000 << 48);
    assert_eq!(set.to_record(), Record { version: version("b", 2).to_dot(), expires_ms, value });
    assert_eq!(
        set.context(&key()).to_string(),
        "AYfJPtUSAQAAAAAAAAABAAAAAAAAAAFhEgIAAAAAAAAAAQAAAAAAAIABYgA"
    );
}

#[test]
fn a_dot_does_not_cover_the_ordinary_writes_of_its_node() {
    let set = with(SiblingSet::default(), version("a", 2), "dot");
    let merged = set.to_record().merge(Record::live(version("a", 1), "plain"));
    assert_eq!(values(&(&merged).into()), ["dot", "plain"]);
    let later = Record::live(version("b", 3), "later");
    assert_eq!(merged.merge(later.clone()), later);
}

#[test]
fn a_set_reads_like_its_newest_value_and_like_a_tombstone_without_one() {
    let media_type = MediaType::new("text/plain");
    let attributes = Attributes { media_type: media_type.clone(), ..Attributes::default() };
    let mut set = with(SiblingSet::default(), version("a", 1), "old");
    let typed = Record::live(version("b", 2), "new").with_attributes(&attributes);
    let dot = set.write(&CausalContext::default(), typed);
    set.raise_version(version("c", 3));
    let head = |record: &Record| {
        let mut bytes = Vec::new();
        encode_record(&key(), record, &mut bytes);
        decode_record_head(&bytes).unwrap().name
    };
    let record = set.to_record();
    assert_eq!((record.name(), head(&record), record.is_tombstone()), (dot, Some(dot), false));
    assert_eq!(record.oldest_timestamp(), Timestamp::from_bits(1));
    assert_eq!(record.into_written(), (Record::live(dot, "new"), media_type));

    let dot = set.write(&set.context(&key()), Record::tombstone(version("a", 4)));
    let record = set.to_record();
    assert_eq!((head(&record), record.is_tombstone(), record.expiry_ms()), (None, true, None));
    assert_eq!(record.as_written(), Record::tombstone(dot));
}

#[test]
fn a_set_expires_with_its_last_value() {
    let expiring = Record { expires_ms: Some(9), ..Record::live(version("a", 1), "brief") };
    let mut set = with((&expiring).into(), version("a", 2), "lasting");
    assert_eq!((set.to_record().expiry_ms(), set.first_expiry_ms()), (None, Some(9)));
    let mut alone = SiblingSet::from(&expiring);
    alone.write(&CausalContext::default(), Record::tombstone(version("a", 2)));
    assert_eq!(alone.to_record().expiry_ms(), Some(9));
    set.remove_expired(9);
    assert_eq!(values(&set), ["lasting"]);
}

#[test]
fn a_context_replaces_a_value_that_was_stored_again_since_it_was_read() {
    let first = Record::live(version("a", 1), "x");
    let attributes = Attributes { name: Some(first.version), ..Attributes::default() };
    let again = Record::live(version("b", 2), "x").with_attributes(&attributes);
    let mut set = SiblingSet::from(&again);
    set.write(&SiblingSet::from(&first).context(&key()), Record::live(version("a", 3), "y"));
    assert_eq!(values(&(&set.to_record().merge(again)).into()), ["y"]);
}

/// The record with which a round stores `record` again.
fn rewrite(record: &Record, timestamp: u64) -> Record {
    record.rewritten(version("b", timestamp).to_round(), None)
}

/// Merges records in all rotations of both directions, and returns the values on which those agree.
fn merged_values(records: &[&Record]) -> Vec<Bytes> {
    let mut records = records.to_vec();
    let mut results = BTreeSet::new();
    for turn in 1..=2 * records.len() {
        let merged = records.iter().copied().cloned().reduce(Record::merge).unwrap();
        assert!(records.iter().all(|it| merged.includes(it)));
        results.insert(merged);
        records.rotate_left(1);
        if turn == records.len() {
            records.reverse();
        }
    }
    assert_eq!(results.len(), 1, "{results:?}");
    values(&results.first().unwrap().into())
}

#[test]
fn a_rewrite_neither_erases_a_later_sibling_nor_restores_the_value_that_it_has_replaced() {
    for written in [version("a", 1), version("a", 1).to_round()] {
        let old = Record::live(written, "old");
        let first = rewrite(&old, 3);
        let second = rewrite(&old, 4);
        let beside = with((&old).into(), version("a", 2), "new").to_record();
        assert_eq!(merged_values(&[&old, &beside, &first, &second]), ["new", "old"]);
        assert_eq!(beside.merge(first.clone()).as_written().value.unwrap(), "new");
        for value in [Some(Bytes::from("new")), None] {
            let mut set = SiblingSet::from(&old);
            set.write(
                &set.context(&key()),
                Record { value: value.clone(), ..Record::tombstone(version("a", 2)) },
            );
            assert_eq!(merged_values(&[&old, &set.to_record(), &first, &second]), value.as_slice());
        }
    }
}

#[test]
fn a_client_that_has_read_a_rewrite_does_not_replace_the_siblings_that_it_lacked() {
    for old in [Record::live(version("a", 1), "old"), Record::tombstone(version("a", 1))] {
        let unseen = with((&old).into(), version("a", 2), "unseen");
        let again = rewrite(&old, 3);
        let mut set = SiblingSet::from(&again);
        assert_eq!(set.to_record(), again);
        set.write(&set.context(&key()), Record::live(version("c", 4), "new"));
        assert_eq!(
            merged_values(&[&unseen.to_record(), &again, &set.to_record()]),
            ["new", "unseen"]
        );
    }
}

#[test]
fn a_rewrite_cancels_an_unfinished_write_of_a_round_and_replaces_what_its_own_write_did() {
    let old = Record::live(version("a", 2), "old");
    let earlier = with(SiblingSet::default(), version("a", 1), "x");
    let failed = Record::live(version("a", 3).to_round(), "failed");
    let again = rewrite(&old, 5);
    assert_eq!(earlier.to_record().merge(again.clone()), again);
    let set = with((&failed).into(), version("a", 4), "new").to_record();
    assert_eq!(merged_values(&[&failed, &set, &again]), ["new", "old"]);
}

#[test]
fn a_context_is_only_for_its_key() {
    let context = with(SiblingSet::default(), version("a", 1), "x").context(&key());
    assert!(context.is_for(&key()) && !context.is_for(&Key::new("cars").unwrap()));
    let none = SiblingSet::default().context(&key());
    assert!(none.to_string() == "none" && none.is_for(&Key::new("cars").unwrap()));
    let text = context.to_string();
    for bad in ["", "None", &text[..text.len() - 2], &format!("{text}AA"), &format!("{text}=")] {
        assert_eq!(bad.parse::<CausalContext>(), Err(ContextError), "{bad}");
    }
}

#[test]
fn a_context_stays_within_its_limit_and_still_replaces_the_values() {
    let mut set = with(SiblingSet::default(), version("first", 1), "x");
    for timestamp in 2..200 {
        let delete = Record::tombstone(version(&format!("{timestamp:032}"), timestamp));
        set.write(&CausalContext::default(), delete);
    }
    let context: CausalContext = set.context(&key()).to_string().parse().unwrap();
    set.write(&context, Record::live(version("a", 200), "y"));
    assert_eq!((values(&set), set.writers()), (vec!["y".into()], 200));
    set.raise_base(Timestamp::from_bits(199));
    assert_eq!((values(&set), set.writers()), (vec!["y".into()], 2));
}

#[derive(Clone, Debug)]
enum Step {
    /// A write on a replica, with the context of an earlier state.
    Write {
        replica: usize,
        read: Index,
        is_delete: bool,
    },
    Overwrite {
        replica: usize,
        is_delete: bool,
    },
    Merge {
        replica: usize,
        from: Index,
    },
}

/// A set, with its meaning spelled out: the numbers of the values written, and of those replaced.
#[derive(Clone, Debug, Default)]
struct State {
    set: SiblingSet,
    written: BTreeSet<u64>,
    replaced: BTreeSet<u64>,
}

/// Generates every state that three replicas pass through in a run.
fn states() -> impl Strategy<Value = Vec<State>> {
    let step = (0..3usize, any::<Index>(), prop::bool::weighted(0.2), 0..10).prop_map(
        |(replica, index, is_delete, kind)| match kind {
            0 => Step::Overwrite { replica, is_delete },
            1..=5 => Step::Write { replica, read: index, is_delete },
            _ => Step::Merge { replica, from: index },
        },
    );
    prop::collection::vec(step, 1..24).prop_map(|steps| {
        let mut replicas = vec![State::default(); 3];
        let mut states = vec![State::default()];
        for (number, step) in (1..).zip(steps) {
            let (Step::Write { replica, .. }
            | Step::Overwrite { replica, .. }
            | Step::Merge { replica, .. }) = step;
            let state = &mut replicas[replica];
            let mut record = |is_delete: bool| {
                state.written.extend((!is_delete).then_some(number));
                let value = (!is_delete).then(|| number.to_string().into());
                Record { value, ..Record::tombstone(version(["a", "b", "c"][replica], number)) }
            };
            match step {
                Step::Write { read, is_delete, .. } => {
                    let read = read.get(&states);
                    let record = record(is_delete);
                    state.set.write(&read.set.context(&key()), record);
                    state.replaced.extend(read.written.union(&read.replaced));
                }
                Step::Overwrite { is_delete, .. } => {
                    state.set = (&record(is_delete)).into();
                    state.replaced.extend(0..number);
                }
                Step::Merge { from, .. } => {
                    let from = from.get(&states);
                    state.set = state.set.clone().merge(from.set.clone());
                    state.written.extend(&from.written);
                    state.replaced.extend(&from.replaced);
                }
            }
            states.push(state.clone());
        }
        states
    })
}

proptest! {
    #[test]
    fn a_set_has_exactly_the_values_that_no_known_write_has_replaced(states in states()) {
        for State { set, written, replaced } in states {
            let mut expected: Vec<_> = written.difference(&replaced).map(u64::to_string).collect();
            expected.reverse();
            prop_assert_eq!(values(&set), expected);
        }
    }

    #[test]
    fn merge_is_commutative_associative_idempotent_and_an_upper_bound(
        states in states(), picks in any::<[Index; 3]>(),
    ) {
        let sets = picks.map(|pick| pick.get(&states).set.clone());
        let [a, b, c] = sets.each_ref().map(SiblingSet::to_record);
        let ab = a.clone().merge(b.clone());
        prop_assert_eq!(&ab, &sets[0].clone().merge(sets[1].clone()).to_record());
        prop_assert_eq!(&ab, &b.clone().merge(a.clone()));
        prop_assert_eq!(ab.clone().merge(c.clone()), a.clone().merge(b.clone().merge(c)));
        prop_assert_eq!(&a.clone().merge(a.clone()), &a);
        prop_assert!(ab.includes(&a) && ab.includes(&b));
        prop_assert_eq!(a.includes(&b), a == ab);
    }

    #[test]
    fn decoding_inverts_encoding(states in states()) {
        for State { set, .. } in states {
            prop_assert_eq!(&SiblingSet::from(&set.to_record()), &set);
            let context = set.context(&key());
            prop_assert_eq!(context.to_string().parse(), Ok(context));
        }
    }

    #[test]
    fn a_damaged_set_can_be_merged_and_read(
        states in states(), picks in any::<[Index; 3]>(), flip in 1u8..,
    ) {
        let [mut damaged, other] = [0, 1].map(|it| picks[it].get(&states).set.to_record());
        let mut bytes = damaged.value.as_deref().unwrap_or(b"x").to_vec();
        *picks[2].get_mut(&mut bytes) ^= flip;
        damaged.value = Some(bytes.into());
        let merged = damaged.clone().merge(other.clone());
        prop_assert_eq!(merged.version, damaged.version.max(other.version));
        prop_assert!(!merged.as_written().is_sibling_set());
    }
}
