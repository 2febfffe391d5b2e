//! Collections behave like plain ones, whatever flushes and sweeps do meanwhile.

use std::{collections::BTreeSet, ops::RangeBounds};

use proptest::{collection::vec, prelude::*};
use quorate_tree::*;

use crate::{
    models::{Command, Modelled, bound, commands},
    store::{self, Store, name},
};

#[derive(Clone, Debug)]
enum Event {
    Run(Vec<Command>),
    /// Seals the root, and stores the pages.
    StartFlush,
    /// Publishes the latest flush, or one that is this much older.
    Publish(usize),
    Sweep,
}

#[derive(Clone, Debug)]
struct History {
    sizes: Sizes,
    /// The commands before the collection is stored as a root.
    in_memory: Vec<Command>,
    events: Vec<Event>,
}

fn histories() -> impl Strategy<Value = History> {
    let with = |sizes, width| {
        let event = prop_oneof![
            6 => vec(commands(width), 1..3).prop_map(Event::Run),
            3 => Just(Event::StartFlush),
            3 => Just(Event::Publish(0)),
            1 => Just(Event::Publish(1)),
            1 => Just(Event::Sweep),
        ];
        (vec(commands(width), 0..20), vec(event, 0..80))
            .prop_map(move |(in_memory, events)| History { sizes, in_memory, events })
    };
    prop_oneof![
        with(Sizes::TINY, 16),
        with(Sizes::TINY, 100),
        with(
            Sizes { buffer_bytes: 1_000, leaf_bytes: 200, removed_bytes: 9_000, ..Sizes::TINY },
            16
        ),
        with(Sizes::DEFAULT, 200),
        with(Sizes::DEFAULT, 6_000),
    ]
}

fn assert_same<C: Modelled>(collection: &C, plain: &C::Plain) {
    let content = C::plain_content(plain);
    assert!(collection.content() == content, "the elements differ");
    assert_eq!(collection.len(), content.len());
    assert_eq!(collection.data_bytes(), content.iter().map(|it| it.1.len() as u64).sum());
}

fn check<C: Modelled>(History { sizes, in_memory, events }: History) {
    let mut collection = C::default();
    let mut plain = C::Plain::default();
    for command in in_memory {
        assert!(collection.execute(command) == C::execute_plain(&mut plain, command));
        if command.a % 4 == 0 {
            collection = C::from_plain(&plain);
        }
    }
    assert_same(&collection, &plain);

    let mut store = Store::new(&collection, sizes);
    let mut publications = Vec::new();
    for event in events {
        match event {
            Event::Run(commands) => {
                let run = |it: &mut C| Vec::from_iter(commands.iter().map(|c| it.execute(*c)));
                let expected = commands.iter().map(|it| C::execute_plain(&mut plain, *it));
                assert!(expected.eq(store.try_cold(run).unwrap()), "{commands:?}");
            }
            Event::StartFlush => {
                let mut flush = store.seal();
                publications.push(store.build(&mut flush));
            }
            Event::Publish(age) => {
                let Some(publication) = publications.iter().nth_back(age) else { continue };
                let is_open = age == 0 && store.root().open_flush().is_some();
                assert_eq!(store.publish(publication), is_open);
            }
            Event::Sweep => {
                store.sweep();
                store.warm(|it| assert_same(it, &plain));
            }
        }
    }
    store.flush();
    store.sweep();
    store.warm(|it| assert_same(it, &plain));
    assert_eq!(store.listed(), store.reached());
    assert_eq!(store.stored_bytes(), store.root().tree_bytes());
}

/// Scans a collection with the names 0 to 99, while `change` adds and removes others.
fn check_scan<C: Collection>(
    collection: C,
    step: impl Fn(&C, u64) -> (Vec<&[u8]>, u64),
    change: impl Fn(&mut C, &[u8]) -> bool,
) {
    let mut store = Store::flushed(&collection, Sizes::TINY);
    let mut seen = BTreeSet::new();
    let mut cursor = 0;
    for number in 0.. {
        let run = store.try_cold(|it| {
            let (names, next) = step(it, cursor);
            (Vec::from_iter(names.into_iter().map(<[u8]>::to_vec)), next)
        });
        let (names, next) = run.unwrap();
        assert!(names.len() <= 7 && names.into_iter().all(|name| seen.insert(name)));
        if next == 0 {
            break;
        }
        cursor = next;
        store.round(|it| (0..9).for_each(|n| _ = change(it, &name(100 + (9 * number + n) % 50))));
    }
    assert!((0..100).all(|number| seen.contains(&name(number)[..])));
}

#[test]
fn a_scan_returns_each_lasting_element_once() {
    check_scan(
        Set::from_iter(store::list(100).iter()),
        |set, cursor| {
            let Scan { elements, cursor } = set.scan(cursor, 7);
            (elements, cursor)
        },
        |set, name| set.remove(name) || set.insert(name),
    );
    check_scan(
        store::hash(100),
        |hash, cursor| {
            let Scan { elements, cursor } = hash.scan(cursor, 7);
            (elements.iter().map(|it| it.0).collect(), cursor)
        },
        |hash, name| hash.remove(name) || hash.insert(name, b""),
    );
    check_scan(
        store::sorted_set(100),
        |set, cursor| {
            let Scan { elements, cursor } = set.scan(cursor, 7);
            (elements.iter().map(|it| it.1).collect(), cursor)
        },
        |set, name| set.remove(name) || set.insert(1.0, name),
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_list_agrees_with_a_plain_one(history in histories()) {
        check::<List>(history);
    }

    #[test]
    fn a_set_agrees_with_a_plain_one(history in histories()) {
        check::<Set>(history);
    }

    #[test]
    fn a_hash_agrees_with_a_plain_one(history in histories()) {
        check::<Hash>(history);
    }

    #[test]
    #[ignore = "slow"]
    fn a_sorted_set_agrees_with_a_plain_one(history in histories()) {
        check::<SortedSet>(history);
    }

    #[test]
    fn a_range_of_members_has_ranks_while_the_scores_are_equal(
        members in vec(vec(0..3_u8, 0..4), 2..40),
    ) {
        let set = SortedSet::from_iter(members.iter().map(|it| (-1.0, &it[..])));
        let mut store = Store::flushed(&set, Sizes::TINY);
        for choice in 0..9 {
            let min = bound(choice, &members[0][..]);
            let max = bound(choice / 3, &members[1][..]);
            let ranks = store.try_cold(|it| it.ranks_by_member(min, max)).unwrap().unwrap();
            let is_inside = |it: &(f64, &[u8])| RangeBounds::<[u8]>::contains(&(min, max), it.1);
            prop_assert!(set.range(ranks).eq(set.iter().filter(is_inside)));
            let mut mixed = set.clone();
            mixed.insert(2.0, b"other");
            prop_assert_eq!(mixed.ranks_by_member(min, max), None);
        }
    }
}
