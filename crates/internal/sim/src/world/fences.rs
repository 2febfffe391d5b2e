//! Checks that a member is not suspended while the others hear from it (`docs/design/membership.md`).

use quorate_layout::{Epoch, Question};
use quorate_node::{Output, PeerMessage, PeerRequest};

use super::{World, name};

/// How long nodes may take to learn that another member hears from a node.
const REPORTED_WITHIN_US: u64 = 2_000_000;

impl World {
    /// Notes the first vote on the successor of an epoch. No proposal for that epoch is older.
    pub(super) fn note_vote(&mut self, output: &Output) {
        if let Output::Send { envelope, .. } = output
            && let PeerMessage::Request { body: PeerRequest::Layout(letter), .. } =
                &envelope.message
            && matches!(letter.body, Question::Prepare(_))
        {
            self.votes_us.entry(letter.epoch).or_insert(self.now_us);
        }
    }

    /// Checks a new epoch: if it fences a member, no node has been connected to all members since before the vote.
    pub(super) fn check_fence(&mut self, epoch: &Epoch) {
        let Some(fenced) = epoch.fenced() else { return };
        let Some(vote_us) = self.votes_us.get(&(epoch.number - 1)) else { return };
        let since_us = vote_us.saturating_sub(REPORTED_WITHIN_US);
        let members = self.members();
        let reaches_all =
            |node: &&usize| members.iter().all(|it| self.are_connected(**node, *it, since_us));
        if let Some(witness) = members.iter().find(reaches_all).map(|it| name(*it)) {
            self.breaks(format!("[fence] {fenced} is fenced, and {witness} reaches all members"));
        }
    }
}
