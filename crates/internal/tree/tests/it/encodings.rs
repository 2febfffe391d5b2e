//! The stored bytes stay the same, and no other bytes cause a panic.

use std::sync::Arc;

use bytes::Bytes;
use quorate_tree::*;

use crate::{
    models::{Command, Modelled, VERBS, Verb},
    store::{Pages, Store, TREE},
};

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn the_formats_do_not_change() {
    let a = &b"a"[..];
    let b = &b"b"[..];
    let mut store = Store::flushed(&List::from_iter([a, b]), Sizes::DEFAULT);
    store.warm(|it| it.set(1, b"c"));
    store.seal();
    let encodings = [
        Set::from_iter([a]).encode(),
        Hash::from_iter([(a, b)]).encode(),
        SortedSet::from_iter([(1.0, a)]).encode(),
        store.pages.values().next().unwrap().encoded().clone(),
        store.root,
    ];
    let expected = [
        "02 02 00 000000 0000 0001 000800 0407448d2b89b1 61",
        "02 01 08 0000000000000001 000000 0000 0001 000809 0407448d2b89b1 61 0000000000000000 62",
        "02 03 00 000000 0000 0002 000808 0407448d2b89b1 61 bff0000000000000 000a00 20 bff0000000000000 61",
        "02 00 0002 000001 61 000001 62",
        "02 00 00 01 07000000000000000000000000000000 01 02000000000000000000000000000000 \
         01 01000000000000000000000000000000 00 00 00 0202 0c 0c 1bccb16c 01 0101 0101 01 020001 63 0000",
    ];
    assert_eq!(encodings.map(|it| hex(&it)), expected.map(|it| it.replace(' ', "")));
}

#[test]
fn an_address_has_one_spelling() {
    let address = PageAddress { tree: TREE, id: PageId { flush: FlushId(0xab), number: 16 } };
    let tree = "00000000000000000000000000000007";
    assert_eq!(tree.parse(), Ok(TREE));
    assert_eq!(format!("{tree}/ab/10").parse(), Ok(address));
    for rest in ["", "/ab", "/AB/10", "/ab/010", "/ab/+10", "/ab/10/"] {
        assert!(format!("{tree}{rest}").parse::<PageAddress>().is_err(), "{rest}");
    }
}

fn command(verb: Verb, a: usize, b: usize) -> Command {
    Command { verb, a, b, end: End::Front, width: 16 }
}

/// A tree with edits in its pages, and with sealed and open ones.
fn sample<C: Modelled>() -> Store<C> {
    let mut store = Store::new(&C::default(), Sizes::TINY);
    store.round(|it| _ = it.execute(command(Verb::AddMany, 0, 16)));
    let steps: [fn(&mut Store<C>); 3] = [Store::flush, |it| _ = it.seal(), Store::sweep];
    for (number, step) in steps.into_iter().enumerate() {
        store.warm(|it| it.execute(command(Verb::Remove, 4 * number, 1)));
        store.warm(|it| it.execute(command(Verb::Add, 20 + number, 5)));
        step(&mut store);
    }
    store
}

fn mutations(bytes: &[u8]) -> impl Iterator<Item = Bytes> {
    (0..bytes.len()).flat_map(move |at| {
        let before = &bytes[..at];
        let byte = bytes[at];
        let after = &bytes[at + 1..];
        let largest_number = &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f][..];
        [&[byte ^ 1], &[byte ^ 2], &[byte ^ 0x20], &[byte ^ 0x80], largest_number]
            .map(|new| [before, new, after].concat().into())
    })
}

fn check_damaged_roots<C: Modelled>() {
    let store = sample::<C>();
    assert!(Root::is_root(&store.root) && store.root().encode() == store.root);
    assert!((0..store.root.len()).all(|len| Root::decode(store.root.slice(..len)).is_err()));
    assert!(Root::decode([&store.root[..], &[0]].concat().into()).is_err());
    for mut root in mutations(&store.root).flat_map(Root::decode) {
        if let Ok(mut it) = C::open(root.clone(), &Reader::new(store.pages.clone(), 1 << 20)) {
            it.content();
            VERBS.into_iter().for_each(|verb| _ = it.execute(command(verb, 3, 6)));
            _ = it.encode();
        }
        root.seal(TREE, FlushId(99));
        let mut flush = Flush::new(&root, Sizes::TINY).unwrap();
        while let Ok(FlushAction::Store(..)) = flush.poll(&*store.pages) {}
    }
}

#[test]
fn a_damaged_root_causes_no_panic() {
    check_damaged_roots::<List>();
    check_damaged_roots::<Set>();
    check_damaged_roots::<Hash>();
    check_damaged_roots::<SortedSet>();
}

#[test]
fn a_damaged_page_is_never_used() {
    let store = sample::<Set>();
    for (address, page) in store.pages.iter() {
        for damaged in mutations(page.encoded()).flat_map(Page::decode) {
            let mut pages = Pages::clone(&store.pages);
            pages.insert(*address, Arc::new(damaged));
            let mut sweep = Sweep::new(store.listed(), &store.root());
            assert_eq!(sweep.poll(&pages), Err(PageError::Damaged(*address)));
        }
    }
}

#[test]
fn a_root_opens_only_as_its_own_type() {
    let store = sample::<Set>();
    assert!(List::open(store.root(), &Reader::new(store.pages.clone(), 0)).is_err());
}
