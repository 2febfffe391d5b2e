//! The votes of nodes that were restored from backups.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_layout::{
    Epoch, EpochAction, EpochAnswer, EpochEvent, EpochState, Epochs, Layout, Letter, Question,
    Restore, RestoreWait, Vote,
};
use quorate_record::Writer;

use crate::world::{id, layout};

const RESTORED: u64 = 9;

/// Epoch 1 of n0, n1 and n2, all in this incarnation.
fn epoch(incarnation: u64) -> Epoch {
    let mut epoch = Epoch::founding(layout(0..3, 3)).repeated();
    epoch.incarnations.extend((0..3).map(|node| (id(node), incarnation)));
    epoch
}

fn restore_of(node: usize, epoch: &Epoch) -> Restore {
    Restore::new(RESTORED, id(node), Some(&EpochState::new(epoch.clone())))
}

struct RestoredNode {
    epochs: Epochs,
    now: Instant,
}

impl RestoredNode {
    #[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
    fn new(node: usize, epoch: &Epoch) -> Self {
        let own = Writer { node: id(node), incarnation: RESTORED };
        let now = Instant::now();
        let state = EpochState::new(epoch.clone()).restored(own.node, own.node);
        let mut epochs = Epochs::new(own, None, state, now);
        epochs.set_restore(restore_of(node, epoch));
        Self { epochs, now }
    }

    fn letter<B>(&self, body: B) -> Letter<B> {
        Letter::new(self.epochs.epoch().number, RESTORED, Default::default(), body)
    }

    fn answered(&mut self, from: usize, answer: EpochAnswer) {
        let letter = self.letter(answer);
        self.epochs.handle(EpochEvent::Answered { from: id(from), letter }, self.now);
    }

    fn reported(&mut self, from: usize) {
        let letter =
            self.letter(Question::Restored(Box::new(restore_of(from, self.epochs.epoch()))));
        self.epochs.handle(EpochEvent::Asked { from: id(from), call: 0, letter }, self.now);
    }

    /// Lets a second pass, and returns the node's actions.
    fn tick(&mut self) -> Vec<EpochAction> {
        self.now += Duration::from_secs(1);
        self.epochs.handle(EpochEvent::Woken, self.now);
        let mut actions = Vec::new();
        while let Some(action) = self.epochs.poll_action() {
            match action {
                EpochAction::Persist(_) => {
                    self.epochs.handle(EpochEvent::Persisted(true), self.now)
                }
                other => actions.push(other),
            }
        }
        actions
    }
}

#[test]
fn voting_restarts_only_when_every_member_has_reported_its_restore() {
    let mut node = RestoredNode::new(0, &epoch(1));
    (1..3).for_each(|from| node.answered(from, EpochAnswer::Votes(Vote::default(), false)));
    node.reported(1);
    node.tick();
    assert_eq!(node.epochs.restore_wait(), Some(&RestoreWait::Unreported([id(2)].into())));
    assert!(!node.epochs.may_rejoin(), "n2 has an empty disk");
    node.reported(2);
    node.tick();
    assert!(node.epochs.may_rejoin());
}

#[test]
fn a_node_that_was_declared_gone_is_skipped_until_the_declaration_is_withdrawn() {
    for is_still_gone in [true, false] {
        let mut node = RestoredNode::new(0, &epoch(1));
        node.epochs.declare_gone(id(2), node.now);
        node.reported(1);
        node.tick();
        assert!(node.epochs.may_rejoin());

        // This epoch names another incarnation of the node, so the node has to recover its vote again.
        node.epochs.learn(Arc::new(epoch(1).repeated()), node.now);
        node.epochs.retain_gone(|_| is_still_gone);
        node.reported(1);
        node.tick();
        assert_eq!(node.epochs.may_rejoin(), is_still_gone);
    }
}

#[test]
fn a_node_that_is_being_added_reports_its_restore_even_after_it_has_recovered() {
    let mut changing = epoch(1);
    changing.after = Some(layout(0..4, 3));
    let mut node = RestoredNode::new(3, &changing);
    node.epochs.recovered();
    let is_report = |action: &&EpochAction| matches!(action, EpochAction::Ask { letter, .. } if matches!(letter.body, Question::Restored(_)));
    assert_eq!(node.tick().iter().filter(is_report).count(), 3);
}

#[test]
fn a_restored_node_takes_votes_and_addresses_only_from_peers_with_the_same_epoch() {
    let mut live = epoch(1);
    let nodes = live.before.nodes().iter().map(|node| node.clone().at(Some("db:1".into())));
    live.before = Layout::new(nodes.collect(), live.before.vnodes(), 3, 2, 2).unwrap();
    for (theirs, is_same) in [(live, true), (epoch(5), false)] {
        let mut node = RestoredNode::new(0, &epoch(1));
        let tell_votes = |node: &mut RestoredNode| {
            (1..3).for_each(|from| node.answered(from, EpochAnswer::Votes(Vote::default(), true)));
        };
        tell_votes(&mut node);
        assert!(!node.epochs.may_rejoin());
        node.answered(1, EpochAnswer::Epoch(Arc::new(theirs)));
        tell_votes(&mut node);
        assert_eq!(node.epochs.may_rejoin(), is_same);
        assert_eq!(node.epochs.epoch().addr_of(id(1)), is_same.then_some("db:1"));
        assert_eq!(node.epochs.restore_wait(), (!is_same).then_some(&RestoreWait::OtherHistory));
    }
}

#[test]
fn an_epoch_that_was_abandoned_in_a_restore_is_ignored() {
    for (incarnation, is_adopted) in [(1, false), (RESTORED, true)] {
        let mut node = RestoredNode::new(0, &epoch(RESTORED));
        node.answered(1, EpochAnswer::Epoch(Arc::new(epoch(incarnation).repeated())));
        let is_found = node.tick().iter().any(|action| matches!(action, EpochAction::Found(_)));
        assert_eq!(is_found, is_adopted);
    }
}

#[test]
fn a_node_reports_an_abandoned_epoch_whether_the_cluster_is_behind_or_ahead() {
    let mut own = epoch(1).repeated();
    own.incarnations.insert(id(3), 1);
    let ahead = epoch(5).repeated().repeated();
    for (theirs, is_abandoned) in [(epoch(1), false), (epoch(5), true), (ahead, true)] {
        let mut node = RestoredNode::new(0, &own);
        let letter = Letter::new(theirs.number, 5, Default::default(), EpochAnswer::Noted);
        node.epochs.handle(EpochEvent::Answered { from: id(1), letter }, node.now);
        let requests_epoch = |action: &EpochAction| matches!(action, EpochAction::Ask { letter, .. } if letter.epoch < theirs.number);
        assert!(node.tick().iter().any(requests_epoch));
        node.answered(1, EpochAnswer::Epoch(Arc::new(theirs)));
        assert_eq!(node.epochs.restore_wait() == Some(&RestoreWait::OtherHistory), is_abandoned);
    }
}
