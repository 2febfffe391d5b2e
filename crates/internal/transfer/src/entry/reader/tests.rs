use std::collections::BTreeMap;

use quorate_record::{Timestamp, Version};
use quorate_tree::{Item, Part};

use super::*;
use crate::collection::{lines::PartLines, sorter::ItemSorter};

const MEMBERS: u32 = 3_000;

fn member(number: u32) -> String {
    format!("{number:0600}")
}

/// The parts of a sorted set of about 2 MB, whose members came twice and in descending order.
fn parts() -> Vec<Part> {
    let mut items = ItemSorter::new(Kind::SortedSet);
    let mut assembler = Assembler::default();
    for (number, score) in (0..MEMBERS).rev().flat_map(|it| [(it, it.into()), (it, -1.0)]) {
        items.push(Item::Scored(score, member(number).as_bytes()), &mut assembler).unwrap();
    }
    let collection = items.finish(&mut assembler).unwrap().unwrap().large.unwrap();
    collection.parts().map(|it| it.unwrap().1).collect()
}

fn lines(parts: Vec<Part>, lost_elements: usize) -> Vec<Vec<u8>> {
    let mut writer = PartLines::new(Key::new("board").unwrap());
    let mut lines = Vec::from_iter(parts.into_iter().map(|it| writer.part(it)));
    let mut value = Sibling::new(Version::buried(Timestamp::from_wall_ms(7)), Default::default());
    value.media_type = ValueType::SortedSet.media_type();
    lines.push(writer.end(value, lost_elements));
    lines
}

fn read(lines: &[Vec<u8>]) -> Result<Vec<Entry>, String> {
    let mut reader = EntryReader::default();
    let entries = lines.iter().filter_map(|line| reader.read_line(line).transpose());
    let entries = entries.collect::<Result<_, _>>();
    entries.and_then(|it| reader.finish().map(|()| it)).map_err(|it| it.to_string())
}

fn scores(entry: &Entry) -> BTreeMap<Vec<u8>, f64> {
    let mut scores = BTreeMap::new();
    for (_, part) in entry.collection.as_ref().unwrap().parts().map(Result::unwrap) {
        for element in part.elements() {
            let Some((Item::Scored(score, member), _)) = Item::parse(part.kind(), element) else {
                panic!()
            };
            scores.insert(member.to_vec(), score);
        }
    }
    scores
}

#[test]
#[ignore = "slow"]
fn a_collection_is_one_entry_and_fails_without_any_of_its_lines() {
    let lines = lines(parts(), 0);
    let [entry] = &read(&lines).unwrap()[..] else { panic!("expected one entry") };
    assert_eq!(scores(entry), (0..MEMBERS).map(|it| (member(it).into(), it.into())).collect());
    assert!(!entry.is_partial && entry.at == Timestamp::from_wall_ms(7));

    for missing in 0..lines.len() {
        assert!(Entry::from_line(&lines[missing]).is_err(), "earlier releases must reject it");
        let rest = [&lines[..missing], &lines[missing + 1..]].concat();
        assert!(read(&rest).unwrap_err().starts_with("the collection board lacks its"));
    }
    let plain = br#"{"key": "cat", "value": "meow"}"#.to_vec();
    assert!(read(&[&lines[..1], &[plain], &lines[1..]].concat()).is_err());
}

#[test]
fn discarded_parts_do_not_count() {
    let lines = lines(parts(), 0);
    let discard = TreeLine::Discard(Key::new("board").unwrap()).encode();
    assert_eq!(read(&[&lines[..2], &[discard], &lines].concat()), read(&lines));
}

#[test]
#[ignore = "slow"]
fn a_sorted_set_is_rebuilt_from_either_order_only_if_the_export_has_reported_a_loss() {
    let whole = read(&lines(parts(), 0)).unwrap();
    let mut rest = parts();
    let lost = rest.remove(0).len();
    assert!(read(&lines(rest.clone(), 0)).unwrap_err().contains("the two orders"));
    let rebuilt = read(&lines(rest, lost)).unwrap();
    assert!(rebuilt[0].is_partial && rebuilt[0].value == whole[0].value);
}
