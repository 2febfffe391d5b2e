//! The bytes on disk and between nodes.

use std::sync::Arc;

use quorate_layout::{Epoch, EpochState, Grouping, Vote};
use quorate_record::Timestamp;

use crate::world::{id, layout};

fn state() -> EpochState {
    let mut founding = Epoch::founding(layout(0..2, 1));
    founding.floor = Timestamp::from_bits(5);
    founding.incarnations.insert(id(0), 3);
    let after = Some(layout(0..3, 3));
    let change = founding.followed_by(founding.before.clone(), after, [id(1)].into());
    let mut state = EpochState::joining(founding);
    state.filled_for = Some(2);
    state.known.insert(id(1), 9);
    let mut vote = Vote::default();
    let ballot = quorate_layout::Ballot { round: 4, node: id(0), incarnation: 3 };
    vote.promised = Some(ballot);
    vote.accepted = Some((ballot, Arc::new(change)));
    state.vote = vote;
    state
}

#[test]
fn a_state_is_read_back_and_what_is_cut_is_refused() {
    let bytes = state().encode();
    assert_eq!(EpochState::decode(&bytes), Ok(state()));
    for len in 0..bytes.len() {
        assert!(EpochState::decode(&bytes[..len]).is_err(), "{len} bytes");
    }
    assert!(EpochState::decode(&[&bytes[..], &[0]].concat()).is_err());
}

#[test]
fn the_bytes_of_a_document_are_frozen() {
    let mut epoch = Epoch::founding(layout(0..1, 1));
    epoch.incarnations.insert(id(0), 3);
    let hex: String = epoch.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    let long = |number: u64| {
        number.to_le_bytes().iter().map(|byte| format!("{byte:02x}")).collect::<String>()
    };
    let node = format!("026e30{}{}{}", "00", long(1.0_f64.to_bits()), "00");
    let sizes = [4, 1, 1, 1, 1].map(long).concat();
    let rest = [long(0), long(0), long(1)].concat();
    let expected = format!("{}{sizes}{node}00{rest}026e30{}", long(0), long(3));
    assert_eq!(hex, expected);
}

#[test]
fn groups_add_a_flag_and_a_name_after_each_node() {
    let plain = layout(0..1, 1);
    let grouped = Epoch::founding(plain.regrouped(&plain, &Grouping::On([].into())).unwrap());
    let mut expected = Epoch::founding(plain).encode();
    expected[12] = 2;
    expected.splice(61..61, *b"\x02g1");
    assert_eq!(grouped.encode(), expected);
    assert_eq!(Epoch::decode(&expected), Ok(grouped));
}
