//! Sends reads and unconditional writes to the replicas, feeds the responses to the [`Put`](quorate_quorum::Put) and
//! [`Get`](quorate_quorum::Get) state machines, and replies.
//!
//! An atomic write first reads the versions of a majority, and then sends its record with a greater version to all owners. It
//! replies once its quorum has acknowledged that. If an owner is down, a fallback stores a hint instead. A read hedges if a
//! response is late, and repairs the owners that are behind.
//!
//! | module | job |
//! |---|---|
//! | `read`, `write` | run one request each |
//! | `issue` | gets the dot for a write with a context |
//! | `wait_for_owners`, `extra_owners` | delay a reply until further owners hold the write |
//!
//! # Invariants
//!
//! - Each request gets one reply. It may stay open after that, to finish its writes and repairs.
//! - A receipt is strict only if owners formed the quorum.
//! - This part never runs a round. An atomic request that meets one leaves through an `Event`, and the coordinator queues it for
//!   its key.
//!
//! See `docs/design/ring-and-quorums.md`.

mod extra_owners;
mod issue;
mod read;
mod wait_for_owners;
mod write;

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use quorate_planted::buggify;
use quorate_quorum::{GetEvent, PutEvent};
use quorate_record::{Key, NodeId, Version};

pub(crate) use self::{
    extra_owners::ExtraOwners,
    read::HandedOverRead,
    wait_for_owners::{PlainRetry, WrittenInRound},
    write::{Entry, HandedOverWrite, Unprotected},
};
use self::{issue::Issue, read::Read, wait_for_owners::OwnersWait, write::Write};
use crate::{
    PendingWriteStatus, Refusal, Reply,
    api::step::StepOutcome,
    context::{
        Context,
        ids::{IdMap, sorted},
        quorums::Resize,
        waiters::DirectCall,
    },
    request::{
        header::{ClientOperation, Earlier},
        report::{Report, Reports},
    },
};

/// The requests that this node sends to the replicas itself, without a round.
#[derive(Debug, Default)]
pub(crate) struct Direct {
    writes: IdMap<Box<Write>>,
    reads: IdMap<Box<Read>>,
    /// Writes with a context that wait for their dot.
    issues: IdMap<Box<Issue>>,
    /// Writes that have met their quorum and whose clients wait for all owners.
    owners_waits: IdMap<OwnersWait>,
    unprotected: Unprotected,
    events: VecDeque<Event>,
    reports: Reports,
}

/// Something that another part of the coordinator must handle.
#[derive(Debug)]
pub(crate) enum Event {
    /// An atomic request has met a round, and must continue in the queue of its key.
    NeedsRound(Box<ClientOperation>, Earlier),
    /// An owner has a newer record than the version that an atomic write has announced. The write must start again.
    VersionTooLow(Box<ClientOperation>),
    /// A write cannot start until the clock issues versions.
    NeedsFirstVersion(Box<ClientOperation>, Entry),
    /// A plain write must start again. Its earlier attempt may take effect too.
    Repeat(Box<ClientOperation>),
    /// A running write waits for [`Direct::issue_next_version`].
    NeedsNextVersion { write: u64 },
    /// A record is being written outside the key's rounds.
    Writes { key: Key, version: Version },
    /// A read for a transaction has ended.
    StepEnded { id: u64, outcome: Box<StepOutcome> },
    /// An owner lacks the record of a round that a client waits for. The record should be stored again, above `version`.
    OwnerLags { key: Key, version: Version },
}

impl Direct {
    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }

    /// The number of open requests, including those that are still finishing after their reply.
    pub(crate) fn len(&self) -> usize {
        self.writes.len() + self.reads.len() + self.issues.len() + self.owners_waits.len()
    }

    /// The id of the client request that a call belongs to.
    pub(crate) fn request_of(&self, call: DirectCall) -> Option<u64> {
        match call {
            DirectCall::Write { id, .. } | DirectCall::PendingWrite { id } => {
                self.writes.get(&id).map(|it| it.header.request)
            }
            DirectCall::Issue { id } | DirectCall::IssuerPing { id } => {
                self.issues.get(&id).map(|it| it.write.header.request)
            }
            DirectCall::Read { id } => {
                self.reads.get(&id).filter(|it| !it.is_step).map(|it| it.header.request)
            }
            DirectCall::ReadRepair { .. } | DirectCall::WaitForOwners { .. } => None,
        }
    }

    /// The requests that will get their reply from this part, in no particular order.
    pub(crate) fn requests(&self) -> impl Iterator<Item = u64> {
        let writes = self.writes.values().filter(|it| !it.has_replied).map(|it| it.header.request);
        let reads = self
            .reads
            .values()
            .filter(|it| !it.has_replied && !it.is_step)
            .map(|it| it.header.request);
        (writes.chain(reads))
            .chain(self.issues.values().map(|it| it.write.header.request))
            .chain(self.owners_waits.values().map(|it| it.request))
    }

    /// Rejects a request that has not begun.
    pub(crate) fn reject(&mut self, request: u64, why: Refusal, cx: &mut Context<'_>) {
        self.reports.reply(request, why, cx);
    }

    /// Replies to a plain read whose blocking repair has failed.
    pub(crate) fn reply_unrepaired(
        &mut self,
        request: u64,
        mut reply: Reply,
        cx: &mut Context<'_>,
    ) {
        if let Reply::Read(read) = &mut reply {
            read.receipt.sloppy = true;
        }
        self.reports.reply(request, reply, cx);
    }

    /// Adds what this part has counted since the start.
    pub(crate) fn add_counts(&self, status: &mut PendingWriteStatus, now: Instant) {
        self.unprotected.add_to(status, now);
    }

    /// Restarts the current phase of each request with the new owners.
    pub(crate) fn relocate(&mut self, resize: Resize, cx: &mut Context<'_>) {
        for id in sorted(self.issues.keys()) {
            self.relocate_issue(id, resize, cx);
        }
        for id in sorted(self.writes.keys()) {
            self.relocate_write(id, resize, cx);
        }
        for id in sorted(self.reads.keys()) {
            self.relocate_read(id, resize, cx);
        }
        for id in sorted(self.owners_waits.keys()) {
            self.relocate_owners_wait(id, resize, cx);
        }
    }

    pub(crate) fn void_responses(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.owners_waits.values_mut().for_each(|wait| wait.recount(cx));
        for id in sorted(self.writes.keys()) {
            self.write_event(id, PutEvent::Void { from: node }, cx);
        }
        for id in sorted(self.reads.keys()) {
            self.read_event(id, GetEvent::Void { from: node }, cx);
        }
    }

    pub(crate) fn peer_down(&mut self, cx: &mut Context<'_>) {
        for id in sorted(self.reads.keys()) {
            self.resume_read(id, cx);
        }
    }

    pub(crate) fn verify(&self) {
        assert!(self.events.is_empty(), "an event of a direct request is left");
    }
}

/// Whether the fast path has already sent this request to a node. Returns true only once for each node.
fn was_sent(already_sent: &mut Vec<NodeId>, node: NodeId) -> bool {
    let place = already_sent.iter().position(|asked| *asked == node);
    place.map(|place| already_sent.remove(place)).is_some()
}

/// How long to wait for a node before a fallback is used: long enough that this is rare, and short enough that the fallback can
/// still respond in time.
fn patience(timeout: Duration) -> Duration {
    if buggify!(NoPatience) { Duration::from_millis(1) } else { max_wait_for_node(timeout) }
}

/// The longest wait for one node that leaves as much time for another.
pub(crate) fn max_wait_for_node(time_left: Duration) -> Duration {
    time_left / 2
}

#[cfg(test)]
impl Direct {
    pub(crate) fn write_ids(&self) -> Vec<u64> {
        sorted(self.writes.keys())
    }

    pub(crate) fn owners_wait_ids(&self) -> Vec<u64> {
        sorted(self.owners_waits.keys())
    }

    pub(crate) fn read_ids(&self) -> Vec<u64> {
        sorted(self.reads.keys())
    }
}
