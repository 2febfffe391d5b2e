//! Handling of epoch requests and responses from other nodes.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use quorate_planted::planted;
use quorate_record::NodeId;

use super::{EpochAction, Epochs, Joining};
use crate::{EpochAnswer, Letter, Question, Vote, vote::majority};

impl Epochs {
    pub(super) fn asked(
        &mut self,
        from: NodeId,
        call: u64,
        letter: Letter<Question>,
        now: Instant,
    ) {
        let Letter { epoch, incarnation, known, body } = letter;
        self.meet(from, epoch, incarnation, &known);
        let answer = match body {
            Question::Learn(decided) => {
                self.find(decided);
                EpochAnswer::Noted
            }
            Question::Join(addr) if epoch >= self.state.epoch.number => {
                self.joining.insert(from, Joining { incarnation, addr, at: now });
                EpochAnswer::Noted
            }
            _ if epoch < self.state.epoch.number => {
                EpochAnswer::Epoch(Arc::clone(&self.state.epoch))
            }
            _ if epoch > self.state.epoch.number => {
                self.heard_of(from, epoch, now);
                EpochAnswer::Noted
            }
            question => self.answer(from, incarnation, question, now),
        };
        let letter = self.letter(answer);
        self.release(EpochAction::Answer { call, letter });
    }

    /// Returns the response to a request whose sender is in the same epoch.
    fn answer(
        &mut self,
        from: NodeId,
        incarnation: u64,
        question: Question,
        now: Instant,
    ) -> EpochAnswer {
        let is_voter = self.state.is_voter(self.own.node);
        let votes = is_voter && self.knows_vote();
        match question {
            Question::Prepare(ballot) if votes => {
                if !self.state.vote.promise(ballot) {
                    return self.outvoted();
                }
                self.voted(ballot.round, now);
                EpochAnswer::Promised(ballot, self.state.vote.clone(), self.floor)
            }
            Question::Accept(ballot, document) if votes => {
                if !self.state.vote.accept(ballot, document) {
                    return self.outvoted();
                }
                self.voted(ballot.round, now);
                EpochAnswer::Accepted(ballot)
            }
            Question::Votes if is_voter => {
                // Persist the sender's incarnation before responding, so that votes of its earlier
                // incarnations are ignored even after this node restarts.
                self.note_incarnation(from, incarnation);
                self.changes += 1;
                EpochAnswer::Votes(self.state.vote.clone(), votes)
            }
            Question::Restored(restore) => {
                self.restore_reported(from, *restore, now);
                EpochAnswer::Noted
            }
            Question::Progress if self.is_member() => {
                let own = self.reports.get(&self.own.node);
                EpochAnswer::Progress(own.map(|(_, progress)| progress.clone()).unwrap_or_default())
            }
            _ => EpochAnswer::Noted,
        }
    }

    fn outvoted(&self) -> EpochAnswer {
        self.state.vote.promised.map_or(EpochAnswer::Noted, EpochAnswer::Outvoted)
    }

    fn voted(&mut self, round: u64, now: Instant) {
        self.state.round = self.state.round.max(round);
        self.voting_since.get_or_insert(now);
        self.changes += 1;
    }

    pub(super) fn answered(&mut self, from: NodeId, letter: Letter<EpochAnswer>, now: Instant) {
        let Letter { epoch, incarnation, known, body } = letter;
        self.meet(from, epoch, incarnation, &known);
        if let EpochAnswer::Epoch(latest) = body {
            self.compare_document(&latest);
            return self.find(latest);
        }
        if epoch > self.state.epoch.number {
            return self.heard_of(from, epoch, now);
        }
        if epoch < self.state.epoch.number {
            // The peer never catches up if its cluster has abandoned the epoch of this node's backup.
            if epoch > 0 && self.needs_comparison() && !self.knows_vote() {
                self.request_document(from, epoch);
            }
            return;
        }
        match body {
            EpochAnswer::Promised(ballot, vote, floor) => {
                self.promised((from, incarnation), ballot, vote, floor, now);
            }
            EpochAnswer::Accepted(ballot) => self.accepted((from, incarnation), ballot),
            EpochAnswer::Outvoted(ballot) => {
                self.state.round = self.state.round.max(ballot.round);
            }
            EpochAnswer::Votes(vote, knows) => self.told_votes(from, vote, knows, now),
            EpochAnswer::Progress(progress) => {
                self.reports.insert(from, (incarnation, progress));
                self.seek_end(now);
            }
            EpochAnswer::Epoch(_) | EpochAnswer::Noted => {}
        }
    }

    /// Records the epoch number and incarnations that every message carries.
    fn meet(&mut self, from: NodeId, epoch: u64, incarnation: u64, known: &BTreeMap<NodeId, u64>) {
        let noted = self.noted.entry(from).or_default();
        *noted = epoch.max(*noted);
        self.note_incarnation(from, incarnation);
        known.iter().for_each(|(&node, &incarnation)| self.note_incarnation(node, incarnation));
    }

    /// Merges another voter's reported vote into this node's vote, which was lost or never existed.
    pub(super) fn told_votes(&mut self, from: NodeId, vote: Vote, knows: bool, now: Instant) {
        if self.knows_vote() || !self.state.epoch.is_voter(from) {
            return;
        }
        if knows && self.needs_comparison() {
            return self.request_document(from, self.state.epoch.number);
        }
        self.has_any_voted |= vote.promised.is_some();
        self.told_votes.insert(from, knows);
        self.state.vote.take_over(vote);
        self.take_over_votes(now);
    }

    /// The voters that have yet to report their votes, while this node recovers its own. Suspended members are voters too.
    pub fn awaited_voters(&self) -> impl Iterator<Item = NodeId> {
        let is_waiting = self.state.is_voter(self.own.node) && !self.knows_vote();
        self.state.epoch.voters().filter(move |voter| is_waiting && !self.has_reported_vote(*voter))
    }

    fn has_reported_vote(&self, voter: NodeId) -> bool {
        voter == self.own.node || self.told_votes.contains_key(&voter) || self.gone.contains(&voter)
    }

    /// Resumes voting once enough peers have reported their votes. Every majority that this node
    /// may have been part of must include at least one of those peers.
    pub(super) fn take_over_votes(&mut self, now: Instant) {
        if !self.state.is_voter(self.own.node) {
            return;
        }
        let voters = self.state.epoch.voters().count();
        let knowing = self.told_votes.values().filter(|knows| **knows).count();
        let mut enough = voters - majority(voters) + 1;
        planted!(VotesAfterOneAnswer, enough = 1);
        let has_all = self.state.epoch.voters().all(|voter| self.has_reported_vote(voter));
        // In a cluster that has never voted, no node has an intact vote to report. Responses from
        // all voters prove that there was no vote.
        let is_first = self.state.epoch.number == 0 && !self.has_any_voted;
        if knowing >= enough
            || (has_all && (knowing > 0 || is_first || voters == 1))
            || self.is_cluster_restored(now)
        {
            self.state.votes_in = self.own.incarnation;
            self.voting_since = self.state.vote.promised.map(|_| now);
            self.changes += 1;
        }
    }
}
