//! The messages that nodes exchange about epochs and votes.

use std::{collections::BTreeMap, sync::Arc};

use quorate_record::{NodeId, Timestamp};

use crate::{Ballot, Epoch, Restore, Vote};

/// A message envelope: a request or response, with the sender's epoch and the node incarnations
/// that it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Letter<B> {
    /// The number of the latest epoch that the sender knows. A recipient with a newer epoch
    /// responds to a request with that epoch.
    pub epoch: u64,
    /// The incarnation of the sender.
    pub incarnation: u64,
    /// The latest incarnation of each node that the sender knows of. Votes of earlier ones do not count.
    pub known: BTreeMap<NodeId, u64>,
    /// The request or response.
    pub body: B,
}

impl<B> Letter<B> {
    /// Creates a message from a sender with the given epoch number and incarnation.
    #[must_use]
    pub const fn new(epoch: u64, incarnation: u64, known: BTreeMap<NodeId, u64>, body: B) -> Self {
        Self { epoch, incarnation, known, body }
    }
}

/// A request about epochs, which a node sends to a peer or to itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Requests the recipient's latest epoch. The response is [`EpochAnswer::Epoch`] if that is
    /// newer than the sender's.
    Latest,
    /// Announces a decided epoch. The response is [`EpochAnswer::Noted`].
    Learn(Arc<Epoch>),
    /// Paxos phase 1: asks the voter to promise not to accept lower ballots. The response is
    /// [`EpochAnswer::Promised`] or [`EpochAnswer::Outvoted`].
    Prepare(Ballot),
    /// Paxos phase 2: asks the voter to accept this proposal as the next epoch. The response is
    /// [`EpochAnswer::Accepted`] or [`EpochAnswer::Outvoted`].
    Accept(Ballot, Arc<Epoch>),
    /// Requests the recipient's vote, so that a sender that lost its own vote can recover it. The
    /// recipient persists the sender's incarnation, then responds with [`EpochAnswer::Votes`].
    Votes,
    /// Requests the recipient's progress in the layout change. The response is
    /// [`EpochAnswer::Progress`].
    Progress,
    /// Announces that the sender, which is not a member, is ready to join and listens on this
    /// address. The response is [`EpochAnswer::Noted`].
    Join(Option<String>),
    /// Reports that the sender was restored from a backup after its epoch was decided. The response
    /// is [`EpochAnswer::Noted`].
    Restored(Box<Restore>),
}

/// The response to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EpochAnswer {
    /// The request came from an older epoch and had no effect. Contains the responder's latest
    /// epoch.
    Epoch(Arc<Epoch>),
    /// A plain acknowledgement of [`Question::Latest`], [`Question::Learn`] or [`Question::Join`].
    /// It is also the response to other requests if the responder is not a voter, has lost its
    /// vote, or does not know the sender's epoch yet.
    Noted,
    /// The voter promised the ballot in [`Question::Prepare`]. Contains the ballot, the voter's
    /// vote and its write floor.
    Promised(Ballot, Vote, Timestamp),
    /// The voter accepted the proposal in [`Question::Accept`] with this ballot.
    Accepted(Ballot),
    /// The voter rejected the request, because it has already promised this ballot, which is at
    /// least as high.
    Outvoted(Ballot),
    /// The response to [`Question::Votes`]: the voter's vote, and whether that vote is intact
    /// (`false` if the voter is still recovering it).
    Votes(Vote, bool),
    /// The response to [`Question::Progress`].
    Progress(ChangeProgress),
}

/// One node's progress in a layout change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeProgress {
    /// Whether the change can complete as far as this node is concerned: it has received all its
    /// new data and, if it is leaving, has delivered its hints.
    pub is_ready: bool,
    /// The number of hints that the node holds.
    pub hints: u64,
    /// The previous owners from which the node has finished streaming data.
    pub done: Vec<NodeId>,
    /// The previous owners from which the node still has to stream data.
    pub missing: Vec<NodeId>,
    /// The number of records that the node has received.
    pub records: u64,
}
