use std::collections::BTreeMap;

use proptest::prelude::*;
use quorate_record::{NodeId, Timestamp, Writer};

use super::{super::WriterId, *};

/// A simple reference model of a shard, which computes all totals on demand.
#[derive(Default)]
struct Model(BTreeMap<Position, Entry>);

impl Model {
    fn merge(&mut self, entry: Entry, writers: &Writers) -> Merged {
        match self.0.get(&entry.position()) {
            Some(old) if old.stamp(writers) > entry.stamp(writers) => Merged::Lost(*old),
            Some(old)
                if old.stamp(writers) == entry.stamp(writers)
                    && !old.is_damaged()
                    && old.place() > entry.place() =>
            {
                Merged::Lost(*old)
            }
            _ => self.put(entry).map_or(Merged::Added, Merged::Replaced),
        }
    }

    fn put(&mut self, entry: Entry) -> Option<Entry> {
        self.0.insert(entry.position(), entry)
    }

    fn change(
        &mut self,
        position: Position,
        place: LogAddress,
        change: impl Fn(Entry) -> Entry,
    ) -> Option<Entry> {
        let entry = self.0.get_mut(&position)?;
        let old = *entry;
        (old.place() == place && !old.is_damaged()).then(|| *entry = change(old))?;
        Some(old)
    }

    fn digest(&self, tokens: &RangeInclusive<u64>, writers: &Writers) -> Digest {
        let mut digest = Digest::default();
        self.0
            .values()
            .filter(|entry| tokens.contains(&entry.token()) && !entry.is_damaged())
            .for_each(|entry| digest.add(entry.digest_hash(writers)));
        digest
    }

    fn sketch(&self, cells: usize, tokens: &RangeInclusive<u64>, writers: &Writers) -> Sketch {
        let mut sketch = Sketch::new(cells);
        let entries = self.0.values().filter(|entry| tokens.contains(&entry.token()));
        sketches::scan(&mut sketch, entries, writers);
        sketch
    }

    fn counts(&self) -> Counts {
        let count =
            |is: fn(&Entry) -> bool| self.0.values().filter(|entry| is(entry)).count() as u64;
        Counts {
            entries: count(|_| true),
            tombstones: count(Entry::is_tombstone),
            damaged: count(Entry::is_damaged),
            live_bytes: self.0.values().map(Entry::live_bytes).sum(),
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put(Entry),
    Merge(Entry),
    Remove(Position),
    Relocate(Position, LogAddress, LogAddress),
    MarkDamaged(Position, LogAddress),
    /// Inserts this many entries starting at the position, to force leaf splits.
    PutRow(Position, u64),
    /// Removes this many entries starting at the position, to force leaf merges.
    RemoveRow(Position, usize),
    Purge(Timestamp, usize),
}

const NUMBER: usize = 0xa5;

fn first_token() -> u64 {
    *Shard::new(NUMBER).tokens().start()
}

fn writers() -> (Writers, [WriterId; 3]) {
    let writers = Writers::new();
    let ids = [("b", 1), ("a", 2), ("a", 1)].map(|(name, incarnation)| {
        writers.intern(&Writer { node: NodeId::new(name).unwrap(), incarnation }).unwrap()
    });
    (writers, ids)
}

fn place(number: u64) -> LogAddress {
    LogAddress { segment: 1 + number % 2, offset: 8 * (number / 2) }
}

fn entry_at(position: Position) -> Entry {
    let entry = Entry::new(position, Timestamp::from_bits(1), writers().1[0], 1, false);
    entry.at(place(0), 64)
}

fn next(position: Position, steps: u64) -> Position {
    // Small steps stay within one token; larger ones move across the shard's tokens.
    let check = position.check.wrapping_add(steps * 5);
    let token = (position.token + steps / 100 * 3).min(first_token() + SHARD_SPAN);
    Position { token, check }
}

/// Generates tokens of one shard: identical ones, ones at bucket boundaries, and arbitrary ones.
fn any_token() -> impl Strategy<Value = u64> {
    let border = (0_u64..16, 0_u64..3).prop_map(|(bucket, off)| {
        let border = first_token() + bucket * (BUCKET_SPAN + 1);
        (border + off).saturating_sub(1).max(first_token())
    });
    prop_oneof![
        Just(first_token() + SHARD_SPAN),
        Just(first_token() + 77),
        border,
        any::<u64>().prop_map(|token| first_token() + (token & SHARD_SPAN)),
    ]
}

fn any_position() -> impl Strategy<Value = Position> {
    let check = prop_oneof![0_u64..4, Just(u64::MAX)];
    (any_token(), check).prop_map(|(token, check)| Position { token, check })
}

fn any_entry() -> impl Strategy<Value = Entry> {
    let stamp = (0_u64..3, 0_usize..3, 0_u64..3);
    (any_position(), stamp, any::<bool>(), 0_u64..4, 1_u64..4).prop_map(
        |(position, (time, writer, content), dead, at, units)| {
            let (_, ids) = writers();
            Entry::new(position, Timestamp::from_bits(time), ids[writer], content, dead)
                .at(place(at), units * 8)
        },
    )
}

fn any_step() -> impl Strategy<Value = Step> {
    let places = || (0_u64..4).prop_map(place);
    prop_oneof![
        3 => any_entry().prop_map(Step::Put),
        3 => any_entry().prop_map(Step::Merge),
        1 => any_position().prop_map(Step::Remove),
        2 => (any_position(), places(), places()).prop_map(|(at, a, b)| Step::Relocate(at, a, b)),
        2 => (any_position(), places()).prop_map(|(at, a)| Step::MarkDamaged(at, a)),
        1 => (any_position(), 0_u64..500).prop_map(|(at, count)| Step::PutRow(at, count)),
        1 => (any_position(), 0_usize..400).prop_map(|(at, count)| Step::RemoveRow(at, count)),
        2 => (0_u64..4, 0_usize..4).prop_map(|(below, limit)| Step::Purge(Timestamp::from_bits(below), limit)),
    ]
}

fn take(step: Step, shard: &mut Shard, model: &mut Model, writers: &Writers) {
    match step {
        Step::Put(entry) => assert_eq!(shard.put(entry, writers), model.put(entry)),
        Step::Merge(entry) => {
            assert_eq!(shard.merge(entry, writers), model.merge(entry, writers));
        }
        Step::Remove(at) => assert_eq!(shard.remove(at, writers), model.0.remove(&at)),
        Step::Relocate(at, from, to) => {
            let expected = model.change(at, from, |entry| entry.at(to, 24));
            assert_eq!(shard.relocate(at, from, to, 24), expected);
        }
        Step::MarkDamaged(at, from) => {
            let expected = model.change(at, from, Entry::damaged);
            assert_eq!(shard.mark_damaged(at, from, writers), expected);
        }
        Step::PutRow(from, count) => (0..count).for_each(|steps| {
            let entry = entry_at(next(from, steps * 7 % count));
            assert_eq!(shard.put(entry, writers), model.put(entry));
        }),
        Step::RemoveRow(from, count) => {
            let row: Vec<_> = model.0.range(from..).map(|(at, _)| *at).take(count).collect();
            for at in row {
                assert_eq!(shard.remove(at, writers), model.0.remove(&at));
            }
        }
        Step::Purge(horizon, limit) => {
            let is_past = |it: &&Entry| it.is_tombstone() && it.timestamp() < horizon;
            let past: Vec<_> = model.0.values().filter(is_past).copied().take(limit).collect();
            model.0.retain(|_, entry| !past.contains(entry));
            assert_eq!(shard.purge(horizon, limit, writers), past);
        }
    }
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn a_shard_is_a_sorted_map_that_knows_its_sums(
        steps in prop::collection::vec(any_step(), 0..60),
        asked in prop::collection::vec((any_position(), any_position()), 8),
        tokens in prop::collection::vec((any::<u64>(), any_token(), any::<bool>()), 8),
        kept in prop_oneof![Just(0_usize), Just(4), Just(8)],
    ) {
        let (writers, _) = writers();
        let mut shard = Shard::new(NUMBER).keeping_sketches(kept);
        let mut model = Model::default();
        for step in steps {
            take(step, &mut shard, &mut model, &writers);
            prop_assert_eq!(shard.counts(), model.counts());
        }
        prop_assert!(shard.range(..).eq(model.0.values()));
        let damaged = model.0.values().filter(|entry| entry.is_damaged()).map(Entry::position);
        prop_assert!(shard.damaged(Position::first_of(0)).eq(damaged));
        prop_assert!(shard.fences.is_sorted() && shard.fences.len() == shard.leaves.len());
        for (a, b) in asked {
            prop_assert_eq!(shard.get(a), model.0.get(&a));
            let (a, b) = (a.min(b), a.max(b));
            prop_assert!(shard.range(a..=b).eq(model.0.range(a..=b).map(|(_, entry)| entry)));
            let behind = (Bound::Excluded(a), Bound::Unbounded);
            prop_assert!(shard.range(behind).eq(model.0.range(behind).map(|(_, entry)| entry)));
        }
        for (a, b, both_within) in tokens {
            let a = if both_within { first_token() + (a & SHARD_SPAN) } else { a };
            let range = a.min(b)..=a.max(b);
            prop_assert_eq!(shard.digest(&range, &writers), model.digest(&range, &writers));
            let buckets = shard.bucket_digests(&range, &writers).map(|(bucket, _)| bucket);
            let last = first_token() + SHARD_SPAN;
            let ours = first_token().max(*range.start())..=last.min(*range.end());
            let number = |token: u64| NUMBER * BUCKETS + bucket(token);
            let expected = number(*ours.start())..=number(*ours.end());
            prop_assert!(buckets.eq(expected.filter(|_| !ours.is_empty())));
            let mut sum = Sketch::new(6);
            shard.add_to_sketch(&mut sum, &range, &writers);
            prop_assert_eq!(sum, model.sketch(6, &range, &writers));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_shard_built_in_one_go_is_like_one_built_step_by_step(
        entries in prop::collection::vec(any_entry(), 0..300),
        (row, count) in (any_position(), 0_u64..500),
        at_once in 1_usize..200,
        later in prop::collection::vec(any_step(), 0..10),
    ) {
        let (writers, _) = writers();
        let mut shard = Shard::new(NUMBER).keeping_sketches(8);
        let mut model = Model::default();
        for entry in entries {
            let _ = model.merge(entry, &writers);
        }
        for steps in 0..count {
            model.put(entry_at(next(row, steps)));
        }
        let sorted: Vec<Entry> = model.0.values().copied().collect();
        for entries in sorted.chunks(at_once) {
            prop_assert_eq!(shard.append(entries, &writers), Ok(()));
        }
        for step in later {
            take(step, &mut shard, &mut model, &writers);
        }
        prop_assert_eq!(shard.counts(), model.counts());
        prop_assert!(shard.range(..).eq(model.0.values()));
        let all = 0..=u64::MAX;
        prop_assert_eq!(shard.digest(&all, &writers), model.digest(&all, &writers));
        let mut sum = Sketch::new(8);
        shard.add_to_sketch(&mut sum, &all, &writers);
        prop_assert_eq!(sum, model.sketch(8, &all, &writers));
    }
}

#[test]
fn shards_cover_the_token_space_without_gaps() {
    assert_eq!(Shard::new(0).tokens().start(), &0);
    assert_eq!(Shard::new(SHARDS - 1).tokens().end(), &u64::MAX);
    for number in 1..SHARDS {
        let (start, end) = Shard::new(number).tokens().into_inner();
        assert_eq!((shard_of(start), shard_of(end)), (number, number));
        assert_eq!(*Shard::new(number - 1).tokens().end() + 1, start);
        assert_eq!((bucket(start), bucket(end)), (0, BUCKETS - 1));
    }
}

#[test]
fn ranges_may_begin_and_end_in_other_shards() {
    let (writers, _) = writers();
    let mut shard = Shard::new(NUMBER);
    // The range bounds lie in other shards, so they differ from these tokens in the bits that leaves ignore.
    let tokens = [first_token() + 1, first_token() + SHARD_SPAN / 2, first_token() + SHARD_SPAN];
    for token in tokens {
        shard.put(entry_at(Position::first_of(token)), &writers);
    }
    for (from, to) in [(0, u64::MAX), (SHARD_SPAN, u64::MAX - 1), (1, u64::MAX - SHARD_SPAN)] {
        let range = Position::first_of(from)..=Position::last_of(to);
        assert!(shard.range(range).map(Entry::token).eq(tokens));
    }
    assert_eq!(shard.range(..=Position::last_of(first_token() - 1)).count(), 0);
    assert_eq!(shard.range(Position::first_of(first_token() + SHARD_SPAN + 1)..).count(), 0);
}

#[test]
fn entries_out_of_order_or_of_another_shard_are_not_built_upon() {
    let (writers, _) = writers();
    let entry = |off: u64| entry_at(Position::first_of(first_token().wrapping_add(off)));
    let mut shard = Shard::new(NUMBER);
    assert_eq!(shard.append(&[entry(5), entry(6)], &writers), Ok(()));
    for bad in [[entry(6), entry(7)], [entry(8), entry(7)], [entry(7), entry(SHARD_SPAN + 1)]] {
        assert_eq!(shard.append(&bad, &writers), Err(OutOfOrder));
    }
    assert_eq!(shard.counts().entries, 2);
}

#[test]
fn of_equal_records_the_place_that_lies_furthest_stays() {
    let (writers, _) = writers();
    let mut shard = Shard::new(NUMBER);
    let first = entry_at(Position::first_of(first_token()));
    let again = first.at(place(3), 32);
    assert_eq!(shard.merge(first, &writers), Merged::Added);
    assert_eq!(shard.merge(again, &writers), Merged::Replaced(first));
    assert_eq!(shard.merge(first, &writers), Merged::Lost(again));
    assert_eq!(shard.get(first.position()), Some(&again));
    shard.mark_damaged(again.position(), again.place(), &writers).unwrap();
    assert_eq!(shard.merge(first, &writers), Merged::Replaced(again.damaged()));
}

#[test]
fn what_is_damaged_is_in_no_digest_but_still_orders_writes() {
    let (writers, ids) = writers();
    let mut shard = Shard::new(NUMBER);
    let position = Position::first_of(first_token());
    let old = entry_at(position);
    let new = Entry::new(position, Timestamp::from_bits(2), ids[0], 1, false).at(place(2), 64);
    shard.put(new, &writers);
    assert_eq!(shard.mark_damaged(position, old.place(), &writers), None);
    assert_eq!(shard.mark_damaged(position, new.place(), &writers), Some(new));
    assert_eq!(shard.digest(&(0..=u64::MAX), &writers), Digest::default());
    let counts = Counts { entries: 1, tombstones: 0, damaged: 1, live_bytes: 0 };
    assert_eq!(shard.counts(), counts);
    assert_eq!(shard.merge(old, &writers), Merged::Lost(new.damaged()));
    assert_eq!(shard.relocate(position, new.place(), place(1), 64), None);
    // Receiving the same record from another replica repairs the entry.
    assert_eq!(shard.merge(new.at(place(3), 64), &writers), Merged::Replaced(new.damaged()));
    assert_eq!((shard.counts().damaged, shard.counts().live_bytes), (0, 64));
}
