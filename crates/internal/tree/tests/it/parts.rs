//! Copies of whole collections: a cursor reads their parts, which are checked and appended to a new root.

use std::sync::Arc;

use quorate_tree::*;

use crate::store::{Store, hash, list, name, sorted_set};

struct Read {
    parts: Vec<Part>,
    lost_elements: usize,
    fetches: Vec<Vec<NeededPage>>,
}

fn read<C: Collection>(store: &Store<C>) -> Read {
    let mut cursor = Cursor::new(store.root());
    let mut parts = Vec::new();
    let mut fetches = Vec::new();
    while let Some(action) = cursor.poll() {
        match action {
            CursorAction::Part(part) => parts.push(Part::decode(part.encode()).unwrap()),
            CursorAction::Fetch(pages) => {
                for NeededPage { address, .. } in &pages {
                    cursor
                        .provide(*address, store.pages.get(address).map(|it| it.encoded().clone()));
                }
                fetches.push(pages);
            }
        }
    }
    Read { parts, lost_elements: cursor.lost_elements(), fetches }
}

fn check(parts: &[Part]) -> Result<Fingerprint, DecodeError> {
    let mut checker = Checker::new(parts[0].kind());
    parts.iter().try_for_each(|part| checker.add(part))?;
    checker.finish()
}

fn fingerprint<C: Collection>(collection: &C) -> Fingerprint {
    check(&read(&Store::flushed(collection, Sizes::TINY)).parts).unwrap()
}

fn part_of<'a>(kind: Kind, elements: impl Iterator<Item = Element<'a>>) -> Part {
    let mut part = Part::new(kind, &kind.header_after(0));
    elements.for_each(|it| assert!(part.push(it).is_none()));
    part
}

#[test]
fn a_copy_has_the_edits_of_all_layers_and_the_order_of_fields() {
    let mut store = Store::flushed(&hash(20_000), Sizes::DEFAULT);
    store.warm(|it| it.remove(&name(7)));
    store.seal();
    store.warm(|it| it.insert(b"new", b"value"));

    let Read { parts, lost_elements: 0, .. } = read(&store) else { panic!("nothing is lost") };
    assert_eq!((parts.len(), check(&parts).unwrap().items), (3, 20_000));
    let root = parts.into_iter().fold(None, |root, part| Some(part.append_to(root).unwrap()));
    let mut copy =
        Hash::open(root.unwrap(), &Reader::new(Arc::new(crate::store::Pages::new()), 0)).unwrap();
    copy.insert(b"last", b"");
    assert!(store.warm(|it| it.insert(b"last", b"") && it.iter().eq(copy.iter())));
}

#[test]
fn a_cursor_holds_few_pages_although_the_sizes_of_elements_differ() {
    let small = [0; 4];
    let large = vec![1; 512 << 10];
    let elements = std::iter::repeat_n(&small[..], 100_000).chain([&large[..]; 48]);
    let store = Store::flushed(&elements.collect::<List>(), Sizes::DEFAULT);

    let Read { parts, fetches, .. } = read(&store);
    assert_eq!(parts.iter().map(Part::len).sum::<usize>(), 100_048);
    assert!(fetches.iter().all(|it| it.iter().map(|it| it.bytes).sum::<usize>() <= 8 << 20));
    assert_eq!(fetches.iter().flatten().count(), store.pages.len());
}

#[test]
fn a_lost_or_wrong_page_costs_only_its_elements() {
    let whole = Store::flushed(&list(200), Sizes::TINY);
    let other = whole.pages.values().next().unwrap();
    for (address, is_wrong) in whole.pages.keys().skip(1).flat_map(|it| [(it, false), (it, true)]) {
        let mut store = whole.clone();
        Arc::make_mut(&mut store.pages).remove(address);
        Arc::make_mut(&mut store.pages).extend(is_wrong.then(|| (*address, other.clone())));

        let Read { parts, lost_elements, .. } = read(&store);
        let rest = Vec::from_iter(parts.iter().flat_map(Part::elements).map(|it| it.value));
        assert!(lost_elements > 0 && lost_elements + rest.len() == 200 && rest.is_sorted());
    }
}

#[test]
fn a_fingerprint_depends_on_the_items_and_not_on_their_insertion() {
    let hash = |fields: [(&'static str, &'static str); 2]| {
        fingerprint(
            &fields.map(|(a, b)| (a.as_bytes(), b.as_bytes())).into_iter().collect::<Hash>(),
        )
    };
    assert_eq!(hash([("a", "1"), ("b", "2")]), hash([("b", "2"), ("a", "1")]));
    assert_ne!(hash([("a", "1"), ("b", "2")]), hash([("a", "2"), ("b", "1")]));
    let list = |elements: [&str; 2]| fingerprint(&List::from_iter(elements.map(str::as_bytes)));
    assert_ne!(list(["a", "b"]), list(["b", "a"]));
    assert_ne!(list(["ab", ""]), list(["a", "b"]));
    assert_eq!(fingerprint(&sorted_set(50)).data_bytes, 50 * 16);
}

#[test]
fn parts_that_no_collection_has_are_rejected() {
    let store = Store::flushed(&sorted_set(50), Sizes::TINY);
    let whole = read(&store).parts.remove(0);
    let some = |range: std::ops::Range<usize>| {
        part_of(Kind::SortedSet, whole.elements().take(range.end).skip(range.start))
    };
    assert!(check(&[some(0..30), some(30..100)]).is_ok());
    assert!(check(&[some(0..30), some(31..100)]).is_err());
    assert!(check(&[some(30..100), some(0..30)]).is_err());
    assert!(some(0..30).append_to(Some(some(30..100).append_to(None).unwrap())).is_err());

    let unhashed = Element { key: b"1234567member", value: b"" };
    assert!(check(&[part_of(Kind::Set, [unhashed].into_iter())]).is_err());
    assert!(Part::decode(store.root.clone()).is_err(), "it names the pages of a tree");
}

#[test]
fn only_hashes_and_streams_have_large_elements() {
    let decode = |kind, bytes| {
        let part = Part::new(kind, &[]).push(Element { key: b"k", value: &vec![0; bytes] });
        Part::decode(part.unwrap().encode())
    };
    assert!(decode(Kind::Hash, 8 << 20).unwrap().has_large_element());
    assert!(decode(Kind::Stream, 8 << 20).is_ok());
    assert!(decode(Kind::Hash, 9 << 20).is_err());
    assert!(decode(Kind::SortedSet, 2 << 20).is_err());
    assert!(!decode(Kind::SortedSet, (1 << 20) + 512).unwrap().has_large_element());
}
