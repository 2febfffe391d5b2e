//! Who owns what while a layout changes.

use std::collections::BTreeSet;

use quorate_layout::{Epoch, Placement, gained, lacks_data};
use quorate_record::{NodeId, Writer};

use crate::world::{id, layout};

fn ids(nodes: impl IntoIterator<Item = usize>) -> BTreeSet<NodeId> {
    nodes.into_iter().map(id).collect()
}

fn changing(before: &[usize], after: &[usize], lost: &[usize]) -> Epoch {
    let founding = Epoch::founding(layout(before.iter().copied(), 3));
    let after = layout(after.iter().copied(), 3);
    founding.followed_by(founding.before.clone(), Some(after), ids(lost.iter().copied()))
}

#[test]
fn a_node_that_joins_receives_its_ranges_from_all_earlier_owners() {
    let placement = Placement::new(&changing(&[0, 1, 2], &[0, 1, 2, 3], &[]));
    assert_eq!(placement.receivers(), ids([3]));
    assert_eq!(placement.sources_of(id(3)), ids([0, 1, 2]));
    let received = placement.received_by(id(3));
    assert_eq!(received, placement.after().unwrap().owned_by(&id(3)));
    let token = *received[0].start();
    assert!(placement.moves(token) && placement.receives(id(3), token));
    assert_eq!(placement.owners(token).collect::<BTreeSet<_>>(), ids([0, 1, 2, 3]));
}

#[test]
fn a_lost_node_owns_nothing_and_its_ranges_come_from_the_others() {
    let placement = Placement::new(&changing(&[0, 1, 2], &[0, 1, 3], &[2]));
    assert_eq!(placement.sources_of(id(3)), ids([0, 1]));
    assert_eq!(placement.most_lost(), 1);
    assert!(placement.co_owned(id(0), id(2)).is_empty());
    assert_eq!(placement.co_owned(id(0), id(3)), [0..=u64::MAX]);
}

#[test]
fn all_owners_are_compared_if_their_number_changes() {
    let founding = Epoch::founding(layout(0..5, 3));
    let resized = founding.followed_by(layout(0..5, 3), Some(layout(0..5, 5)), BTreeSet::new());
    let placement = Placement::new(&resized);
    assert_eq!(placement.receivers(), ids(0..5));
    assert_eq!(placement.received_by(id(0)), [0..=u64::MAX]);
}

#[test]
fn a_node_lacks_what_it_was_never_given() {
    let change = changing(&[0, 1, 2], &[0, 1, 2, 3], &[]);
    let mut ended = change.ended().unwrap();
    ended.incarnations.extend((0..4).map(|node| (id(node), 7)));
    let node = |node, incarnation| Writer { node: id(node), incarnation };
    assert!(!lacks_data(node(3, 7), &change, true, &ended));
    assert!(lacks_data(node(3, 7), &change, false, &ended), "it was not filled");
    assert!(lacks_data(node(3, 8), &change, true, &ended), "it has lost its disk since");
    assert!(!lacks_data(node(0, 7), &change, false, &ended), "it had everything before");
    let founding = Epoch::founding(layout(0..3, 3));
    let known = Placement::new(&founding);
    let next = Placement::new(&change);
    assert_eq!(gained(id(3), &known, &next), next.received_by(id(3)));
    assert!(gained(id(0), &known, &next).is_empty());
}
