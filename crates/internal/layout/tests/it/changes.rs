//! Which changes are refused, and which votes count.

use std::{sync::Arc, time::Instant};

use quorate_layout::{
    Ballot, ChangeError, Epoch, EpochAction, EpochAnswer, EpochEvent, EpochState, Epochs,
    LayoutChange, Letter, Question, Vote,
};
use quorate_record::Writer;

use crate::world::{id, layout};

/// The node n0 of three, which knows its vote.
#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn voter(epoch: Epoch) -> (Epochs, Instant) {
    let now = Instant::now();
    let number = epoch.number;
    let own = Writer { node: id(0), incarnation: 1 };
    let mut state = EpochState::new(epoch);
    state.votes_in = 1;
    let mut epochs = Epochs::new(own, None, state, now);
    let known = [(id(1), 1), (id(2), 1)].into();
    let letter = Letter::new(number, 1, known, EpochAnswer::Votes(Vote::default(), true));
    epochs.handle(EpochEvent::Answered { from: id(1), letter }, now);
    (epochs, now)
}

#[test]
fn a_change_must_fit_to_the_epoch_and_its_new_nodes_must_be_ready() {
    let (mut epochs, now) = voter(Epoch::founding(layout(0..3, 3)));
    let mut change = |change| epochs.change(change, &[id(1)], now);
    let grown = LayoutChange::new(0, layout(0..4, 3));
    let other = change(LayoutChange::new(7, layout(0..4, 3)));
    assert_eq!(other, Err(ChangeError::OtherEpoch { planned: 7, now: 0 }));
    assert_eq!(change(grown), Err(ChangeError::NotReady(vec![id(3)])));
    assert_eq!(change(LayoutChange::new(0, layout(0..3, 3))), Err(ChangeError::Same));
    let stays = LayoutChange::new(0, layout(0..3, 3)).without([id(2)]);
    assert_eq!(change(stays), Err(ChangeError::NotLost(id(2))));
}

#[test]
fn only_so_many_nodes_may_be_lost_that_every_acknowledged_write_is_left() {
    let (mut epochs, now) = voter(Epoch::founding(layout(0..5, 3)));
    let lost = |lost: &[usize]| {
        let rest = (0..5).filter(|node| !lost.contains(node));
        LayoutChange::new(0, layout(rest, 3)).without(lost.iter().copied().map(id))
    };
    let recovering = epochs.change(lost(&[4]), &[id(1)], now);
    assert_eq!(recovering, Err(ChangeError::Recovering(vec![id(1)])));
    let two = epochs.change(lost(&[3, 4]), &[], now);
    assert_eq!(two, Err(ChangeError::TooManyLost { lost: 2, limit: 1 }));
    assert_eq!(epochs.change(lost(&[4]), &[id(4)], now), Ok(()));
}

#[test]
fn there_is_one_change_at_a_time() {
    let founding = Epoch::founding(layout(0..4, 3));
    let changing = founding.followed_by(layout(0..4, 3), Some(layout(0..3, 3)), Default::default());
    let (mut epochs, now) = voter(changing);
    let change = epochs.change(LayoutChange::new(1, layout(0..4, 4)), &[], now);
    assert_eq!(change, Err(ChangeError::InProgress));
    assert_eq!(epochs.abort(1, now), Ok(()));
    let (mut epochs, now) = voter(founding);
    assert_eq!(epochs.abort(0, now), Err(ChangeError::NoChange));
}

/// The answer to a question of n1, once the state is durable.
fn answer(epochs: &mut Epochs, question: Question, now: Instant) -> EpochAnswer {
    let letter = Letter::new(epochs.epoch().number, 1, Default::default(), question);
    epochs.handle(EpochEvent::Asked { from: id(1), call: 7, letter }, now);
    loop {
        match epochs.poll_action().expect("there is an answer") {
            EpochAction::Persist(_) => epochs.handle(EpochEvent::Persisted(true), now),
            EpochAction::Answer { call: 7, letter } => return letter.body,
            _ => {}
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn a_voter_that_lost_its_disk_takes_its_vote_over_from_enough_others() {
    let now = Instant::now();
    let mut epoch = Epoch::founding(layout(0..3, 3)).repeated();
    epoch.incarnations.extend((0..3).map(|node| (id(node), 1)));
    let decided = Arc::new(epoch.repeated());
    let own = Writer { node: id(0), incarnation: 2 };
    let mut epochs = Epochs::new(own, None, EpochState::new(epoch), now);
    assert!(epochs.is_recovering() && !epochs.may_rejoin());
    let ballot = |round| Ballot { round, node: id(1), incarnation: 1 };
    let ask = |epochs: &mut Epochs| answer(epochs, Question::Prepare(ballot(9)), now);

    assert_eq!(ask(&mut epochs), EpochAnswer::Noted);
    let mut vote = Vote::default();
    for (from, accepted) in [(1, None), (2, Some((ballot(5), Arc::clone(&decided))))] {
        vote.promised = Some(ballot(5));
        vote.accepted = accepted;
        let letter = Letter::new(1, 1, Default::default(), EpochAnswer::Votes(vote.clone(), true));
        assert_eq!(
            ask(&mut epochs),
            EpochAnswer::Noted,
            "one other may not be of the same majority"
        );
        epochs.handle(EpochEvent::Answered { from: id(from), letter }, now);
    }
    vote.promised = Some(ballot(9));
    assert_eq!(ask(&mut epochs), EpochAnswer::Promised(ballot(9), vote, epochs.epoch().floor));
    assert!(!epochs.may_rejoin(), "the next epoch may have been decided");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn a_node_may_join_with_its_folder_after_an_aborted_change_but_not_after_it_was_removed() {
    let now = Instant::now();
    let founding = Epoch::founding(layout(0..3, 3));
    let joining = founding.followed_by(layout(0..3, 3), Some(layout(0..4, 3)), Default::default());
    let ended = joining.ended().expect("there is a change");
    let removing = ended.followed_by(layout(0..4, 3), Some(layout(0..3, 3)), Default::default());
    let removed = removing.ended().expect("there is a change");
    // The state of the new node after these epochs, of which it may miss some, and whether it was filled in the first one.
    let removed_by = |is_filled: bool, later: &[&Epoch]| {
        let own = Writer { node: id(3), incarnation: 1 };
        let mut epochs = Epochs::new(own, None, EpochState::joining(founding.clone()), now);
        epochs.learn(Arc::new(joining.clone()), now);
        assert!(epochs.is_member());
        if is_filled {
            epochs.filled();
        }
        later.iter().for_each(|epoch| epochs.learn(Arc::new((*epoch).clone()), now));
        assert!(!epochs.is_member());
        epochs.is_removed()
    };
    let own = Writer { node: id(4), incarnation: 1 };
    let mut other = Epochs::new(own, None, EpochState::untold(founding.clone()), now);
    for epoch in [&joining, &ended, &removing] {
        other.learn(Arc::new(epoch.clone()), now);
        assert!(!other.is_member() && !other.is_removed(), "it waits until a change has it");
    }
    let aborted = joining.repeated();
    assert!(!removed_by(false, &[&aborted]) && !removed_by(true, &[&aborted]));
    assert!(!removed_by(false, &[&removed]), "the change cannot have ended without its data");
    assert!(removed_by(true, &[&removed]) && removed_by(true, &[&ended, &removing, &removed]));
}
