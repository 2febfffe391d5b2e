//! Single-decree Paxos (Lamport): the state of a voter (acceptor).

use std::sync::Arc;

use quorate_record::NodeId;

use crate::Epoch;

/// A Paxos ballot number, which uniquely identifies one attempt to decide an epoch. Higher ballots
/// win.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    /// Higher than the round of any ballot that the proposer had seen.
    pub round: u64,
    /// The proposer.
    pub node: NodeId,
    /// The proposer's incarnation. It keeps ballots unique if the proposer loses its data and
    /// reuses a round.
    pub incarnation: u64,
}

/// One node's Paxos acceptor state in the vote on the next epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The highest ballot that the node has promised. It rejects proposals with lower ballots.
    pub promised: Option<Ballot>,
    /// The last proposal that the node accepted, with its ballot. That proposal may have been
    /// decided.
    pub accepted: Option<(Ballot, Arc<Epoch>)>,
}

impl Vote {
    /// Promises not to accept ballots below `ballot`. Returns `false` if an equal or higher ballot
    /// was already promised.
    pub(crate) fn promise(&mut self, ballot: Ballot) -> bool {
        let is_later = Some(ballot) > self.promised;
        self.promised = self.promised.max(Some(ballot));
        is_later
    }

    /// Accepts a proposal. Returns `false`, and changes nothing, if a higher ballot was promised.
    pub(crate) fn accept(&mut self, ballot: Ballot, document: Arc<Epoch>) -> bool {
        let is_in_time = Some(ballot) >= self.promised;
        if is_in_time {
            *self = Self { promised: Some(ballot), accepted: Some((ballot, document)) };
        }
        is_in_time
    }

    /// Merges another voter's vote into this one, to recover a vote that was lost.
    pub(crate) fn take_over(&mut self, told: Self) {
        self.promised = self.promised.max(told.promised);
        later(&mut self.accepted, told.accepted);
    }
}

/// Keeps whichever accepted proposal has the higher ballot.
pub(crate) fn later(known: &mut Option<(Ballot, Arc<Epoch>)>, told: Option<(Ballot, Arc<Epoch>)>) {
    let ballot = |accepted: &Option<(Ballot, Arc<Epoch>)>| accepted.as_ref().map(|it| it.0);
    if ballot(&told) > ballot(known) {
        *known = told;
    }
}

/// The size of the smallest majority of `voters` nodes.
pub(crate) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}
