//! The Paxos proposer: one node's attempt to get the next epoch decided.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{NodeId, Timestamp};

use super::{ASK_AGAIN, Epochs, STAGGER};
use crate::{
    Ballot, Epoch, Question, Vote,
    vote::{later, majority},
};

/// How long a node keeps retrying a proposal that an operator requested.
const MAX_ATTEMPT: Duration = Duration::from_secs(10);

/// The value that a node proposes as the next epoch.
#[derive(Clone, Debug)]
pub(super) enum Aim {
    /// A layout change, or the current layout again. The write floor and incarnations are filled in
    /// later.
    Layout(Box<Epoch>),
    /// Completion of the layout change. All nodes must be ready when the proposal is sent.
    End,
    /// A proposal that this node accepted earlier, unchanged.
    Accepted(Arc<Epoch>),
}

#[derive(Debug)]
pub(super) struct Attempt {
    aim: Aim,
    ballot: Ballot,
    /// The epoch sent in the accept phase; `None` until a majority has promised.
    sent: Option<Arc<Epoch>>,
    found: Option<(Ballot, Arc<Epoch>)>,
    floor: Timestamp,
    /// The voters that have responded in the current phase, each with its incarnation.
    voices: BTreeMap<NodeId, u64>,
    began: Instant,
    ballot_since: Instant,
}

impl Epochs {
    pub(super) fn propose(&mut self, aim: Aim, began: Instant, now: Instant) {
        let promised = self.state.vote.promised.map_or(0, |ballot| ballot.round);
        self.state.round = self.state.round.max(promised) + 1;
        self.changes += 1; // the same ballot must never be used again
        let node = self.own.node;
        let incarnation = self.own.incarnation;
        let ballot = Ballot { round: self.state.round, node, incarnation };
        self.attempt = Some(Attempt {
            aim,
            ballot,
            sent: None,
            found: None,
            floor: self.state.epoch.floor,
            voices: BTreeMap::new(),
            began,
            ballot_since: now,
        });
        self.ask_voters(&Question::Prepare(ballot), true);
    }

    /// Starts a new ballot if the last one did not reach a majority in time.
    pub(super) fn try_again(&mut self, now: Instant) {
        let patience = ASK_AGAIN + self.stagger() / 2;
        let Some(attempt) = &self.attempt else { return };
        if now < attempt.ballot_since + patience {
            return;
        }
        let aim = attempt.aim.clone();
        let began = attempt.began;
        self.attempt = None;
        // Giving up is safe: if the proposal may have been decided, the voters finish the vote.
        let is_over = matches!(aim, Aim::Layout(_)) && now >= began + MAX_ATTEMPT;
        if !is_over {
            self.propose(aim, began, now);
        }
    }

    /// Takes over a vote that has stalled, possibly because its proposer stopped.
    pub(super) fn end_vote(&mut self, now: Instant) {
        let aim = match &self.state.vote.accepted {
            Some((_, document)) => Aim::Accepted(Arc::clone(document)),
            None if self.state.epoch.is_changing() => {
                self.voting_since = None; // completing the change will decide this vote
                return;
            }
            None => Aim::Layout(Box::new(self.state.epoch.repeated())),
        };
        self.propose(aim, now, now);
    }

    pub(super) fn promised(
        &mut self,
        voice: (NodeId, u64),
        ballot: Ballot,
        vote: Vote,
        floor: Timestamp,
        now: Instant,
    ) {
        let is_asked = |it: &&mut Attempt| it.ballot == ballot && it.sent.is_none();
        let Some(attempt) = self.attempt.as_mut().filter(is_asked) else { return };
        later(&mut attempt.found, vote.accepted);
        attempt.floor = attempt.floor.max(floor);
        attempt.voices.insert(voice.0, voice.1);
        if self.has_majority() {
            self.send_document(now);
        }
    }

    /// Starts the accept phase after a majority has promised. Proposes the latest value that one of
    /// them accepted, since it may have been decided, or else this node's own value.
    fn send_document(&mut self, now: Instant) {
        let Some(mut attempt) = self.attempt.take() else { return };
        let found = attempt.found.take().map(|(_, document)| document);
        let document = match (found, &attempt.aim) {
            (Some(document), _) => document,
            (None, Aim::Accepted(document)) => Arc::clone(document),
            (None, Aim::Layout(layout)) => self.completed((**layout).clone(), attempt.floor),
            (None, Aim::End) => {
                let is_ended = self.waits_for().next().is_none();
                let Some(ended) = self.state.epoch.ended().filter(|_| is_ended) else {
                    return; // a node has lost its data since it was ready
                };
                self.completed(ended, attempt.floor)
            }
        };
        attempt.sent = Some(Arc::clone(&document));
        attempt.voices.clear();
        attempt.ballot_since = now;
        let question = Question::Accept(attempt.ballot, document);
        self.attempt = Some(attempt);
        self.ask_voters(&question, true);
    }

    /// Fills in the voters' write floor and the latest known incarnations of a proposed epoch.
    pub(super) fn completed(&self, mut document: Epoch, mut floor: Timestamp) -> Arc<Epoch> {
        planted!(EpochWithoutFloor, floor = Timestamp::ZERO);
        document.floor = document.floor.max(floor);
        for node in document.members() {
            let known = if node == self.own.node {
                self.own.incarnation
            } else {
                self.state.known.get(&node).copied().unwrap_or(0)
            };
            let incarnation = document.incarnations.entry(node).or_default();
            *incarnation = known.max(*incarnation);
        }
        document.incarnations.retain(|_, incarnation| *incarnation > 0);
        Arc::new(document)
    }

    pub(super) fn accepted(&mut self, voice: (NodeId, u64), ballot: Ballot) {
        let is_asked = |it: &&mut Attempt| it.ballot == ballot && it.sent.is_some();
        let Some(attempt) = self.attempt.as_mut().filter(is_asked) else { return };
        attempt.voices.insert(voice.0, voice.1);
        if !self.has_majority() {
            return;
        }
        if let Some(decided) = self.attempt.take().and_then(|attempt| attempt.sent) {
            self.announce_decided(decided);
        }
    }

    /// Sends a decided epoch to its members and to the members of the previous epoch.
    pub(super) fn announce_decided(&mut self, decided: Arc<Epoch>) {
        let mut nodes = self.state.epoch.members();
        nodes.extend(decided.members());
        nodes.remove(&self.own.node);
        for node in nodes {
            self.ask(node, Question::Learn(Arc::clone(&decided)));
        }
        self.find(decided);
    }

    /// Whether a majority of the voters has responded. A response from before a node lost its data does not count.
    fn has_majority(&self) -> bool {
        let Some(attempt) = &self.attempt else { return false };
        let is_current = |node: &NodeId| {
            let known = self.state.known.get(node).copied().unwrap_or(0);
            let voice = attempt.voices.get(node);
            planted!(PastVotesCount, return voice.is_some());
            voice.is_some_and(|voice| *voice >= known)
        };
        let count = self.state.epoch.voters().filter(is_current).count();
        count >= majority(self.state.epoch.voters().count())
    }
}

const _: () = assert!(STAGGER.as_millis() > ASK_AGAIN.as_millis());
