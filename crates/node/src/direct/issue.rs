//! The first phase of a write with a context: one owner [adds it to the key's sibling set](crate::replica::issuer).
//!
//! The set that it returns is then written like any other record. The next owner is tried only after a certain rejection,
//! because a second dot would store the value twice. An owner that hangs would therefore fail the write, so a peer gets the
//! write only after it has responded to a ping.
//!
//! An issuer becomes a new writer after every start, change of membership and repair of a damaged set. It also raises the
//! set's base to its purge horizon, below which tombstones are gone, so that a late copy of a deleted value cannot return.

use std::{collections::VecDeque, time::Duration};

use quorate_planted::planted;
use quorate_quorum::{Failure, Outcome, PutError};
use quorate_record::{CausalContext, NodeId, Record};

use super::{
    Direct, Entry, max_wait_for_node,
    write::{Write, certainty},
};
use crate::{
    Capacity, KeyAction, LargeCollection, PeerRequest, PeerResponse, Refusal, Rejection, Reply,
    RequestFailure, SiblingWrite,
    api::{peer::value_bytes, roots::root_value},
    context::{Context, local_owners, quorums::Resize, waiters::DirectCall},
    request::{
        header::{ClientOperation, Header},
        participants::is_too_far_ahead,
        report::Report,
    },
};

#[derive(Debug)]
pub(super) struct Issue {
    pub(super) write: ClientOperation,
    context: CausalContext,
    /// The owners that have not been tried, and are not known to respond.
    to_ping: Vec<NodeId>,
    /// The number of pings without a response so far.
    pings: usize,
    /// The owners that have not been tried and have responded, in that order. This node needs no ping.
    responsive: VecDeque<NodeId>,
    /// Whether an owner has the write and has not responded.
    is_sent: bool,
    reason: Option<Refusal>,
    /// The large collection that an owner has. The next owner may have a later write that replaced it.
    collection: Option<LargeCollection>,
}

impl Issue {
    /// Starts over with the current owners.
    fn list_owners(&mut self, cx: &Context<'_>) {
        let (mut own, mut peers): (Vec<_>, Vec<_>) =
            issuers(&self.write.header, cx).into_iter().partition(|it| *it == cx.id);
        let Header { key, quorum, .. } = &self.write.header;
        if is_too_far_ahead(key, *quorum, cx) && own.pop().is_some() {
            self.reason = Some(Refusal::ClockAhead);
        }
        planted!(IssuerNotPinged, own.append(&mut peers));
        self.responsive = own.into();
        self.to_ping = peers;
    }

    fn ping_owners(&mut self, id: u64, timeout: Duration, cx: &mut Context<'_>) {
        for owner in self.to_ping.drain(..) {
            let ping = PeerRequest::Ping { wall_ms: cx.clock().reported_ms(cx.now) };
            cx.call_within(timeout, owner, ping, DirectCall::IssuerPing { id });
            self.pings += 1;
        }
    }

    fn send(&mut self, id: u64, owner: NodeId, timeout: Duration, cx: &mut Context<'_>) {
        let key = self.write.header.key.clone();
        let mut write = SiblingWrite::new(key, self.context.clone(), None, timeout);
        if let KeyAction::Put { value, media_type } = &self.write.operation.action {
            write.value = Some(value.clone());
            write.media_type = media_type.clone();
        }
        cx.call_within(
            timeout,
            owner,
            PeerRequest::Issue(Box::new(write)),
            DirectCall::Issue { id },
        );
        self.is_sent = true;
    }
}

impl Direct {
    pub(crate) fn start_issue(
        &mut self,
        write: ClientOperation,
        context: CausalContext,
        cx: &mut Context<'_>,
    ) {
        let mut issue = Box::new(Issue {
            write,
            context,
            to_ping: Vec::new(),
            pings: 0,
            responsive: VecDeque::new(),
            is_sent: false,
            reason: None,
            collection: None,
        });
        issue.list_owners(cx);
        let id = cx.fresh_id();
        self.try_next_owner(id, issue, cx);
    }

    /// Adapts a write to a new layout. Its pending requests stay valid.
    pub(super) fn relocate_issue(&mut self, id: u64, resize: Resize, cx: &Context<'_>) {
        if let Some(issue) = self.issues.get_mut(&id) {
            issue.write.header.quorum = resize.quorum(issue.write.header.quorum);
            issue.list_owners(cx);
        }
    }

    /// Handles the end of a ping to an owner.
    pub(crate) fn issuer_pinged(
        &mut self,
        id: u64,
        owner: NodeId,
        has_responded: bool,
        cx: &mut Context<'_>,
    ) {
        let Some(mut issue) = self.issues.remove(&id) else { return };
        issue.pings -= 1;
        issue.responsive.extend(has_responded.then_some(owner));
        self.try_next_owner(id, issue, cx);
    }

    pub(crate) fn issuer_responded(
        &mut self,
        id: u64,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(mut issue) = self.issues.remove(&id) else { return };
        issue.is_sent = false;
        let failure = match outcome {
            Ok(PeerResponse::Issued(record)) if !self.has_room_for(&record, cx) => {
                issue.reason = Some(Refusal::Overloaded);
                Failure::Unknown
            }
            Ok(PeerResponse::Issued(record)) => {
                let ClientOperation { header, wait_for_owners, .. } = issue.write;
                let write = Write::new(header, record, wait_for_owners, Entry::New, cx);
                return self.begin_write(write, cx);
            }
            Ok(PeerResponse::TooManySiblings(overflow)) => {
                return self.reports.reply(
                    issue.write.header.request,
                    Rejection::TooManySiblings(overflow),
                    cx,
                );
            }
            Ok(PeerResponse::Found(Some(record))) => {
                let version = record.clone().into_written().0.version;
                issue.collection =
                    root_value(&record).and_then(|it| LargeCollection::of(it, version));
                Failure::Refused
            }
            Ok(PeerResponse::Refused(why)) => certainty(issue.reason.insert(why)),
            Ok(PeerResponse::Unsupported) => Failure::Refused,
            Ok(_) => Failure::Unknown,
            Err(failure) => failure,
        };
        match failure {
            Failure::Refused => self.try_next_owner(id, issue, cx),
            Failure::Unknown => self.fail_issue(*issue, Outcome::Indeterminate, cx),
        }
    }

    /// Whether another set may be replicated. Small ones are bounded by the limit on requests.
    fn has_room_for(&self, set: &Record, cx: &mut Context<'_>) -> bool {
        let used = || self.writes.values().map(|write| write.sibling_bytes()).sum();
        value_bytes(set) <= cx.limits.sibling_bytes / cx.options.max_requests.max(1)
            || !cx.is_full(Capacity::SiblingBytes, used())
    }

    /// Sends the write to the first owner that has responded, unless one has it. Pings the owners if none has responded.
    fn try_next_owner(&mut self, id: u64, mut issue: Box<Issue>, cx: &mut Context<'_>) {
        let timeout = issue.write.header.time_left(cx.now.instant);
        if !issue.is_sent && !timeout.is_zero() {
            match issue.responsive.pop_front() {
                Some(owner) => issue.send(id, owner, timeout, cx),
                None => issue.ping_owners(id, max_wait_for_node(timeout), cx),
            }
        }
        if issue.is_sent || (issue.pings > 0 && !timeout.is_zero()) {
            self.issues.insert(id, issue);
        } else {
            self.fail_issue(*issue, Outcome::Rejected, cx);
        }
    }

    fn fail_issue(&mut self, issue: Issue, outcome: Outcome, cx: &mut Context<'_>) {
        if let Some(collection) = issue.collection.filter(|_| outcome == Outcome::Rejected) {
            let rejection = Rejection::LargeCollection(Box::new(collection));
            return self.reports.reply(issue.write.header.request, rejection, cx);
        }
        let needed = issue.write.header.quorum.w();
        let acked = 0;
        let error = if cx.now.instant < issue.write.header.deadline {
            PutError::TooFewReplicas { needed, acked, outcome }
        } else {
            self.reports.push(Report::TimedOut);
            PutError::TimedOut { needed, acked, outcome }
        };
        let failure = RequestFailure::new(error, issue.reason, false);
        let reply = Reply::WriteFailed { failure, version: None, is_conditional: false };
        self.reports.reply(issue.write.header.request, reply, cx);
    }
}

/// The owners that may issue the dot of a write. During a layout change, these are the earlier owners, which have the data.
fn issuers(header: &Header, cx: &Context<'_>) -> Vec<NodeId> {
    let owners = cx.ring.owners_of_key(header.key.as_bytes()).copied();
    let mut owners: Vec<NodeId> =
        owners.filter(|it| !cx.is_down(*it) && cx.owns(*it, &header.key)).collect();
    if header.quorum.is_local() {
        let local = local_owners(cx.ring, cx.zone(), quorate_ring::token(header.key.as_bytes()));
        owners.retain(|owner| local.contains(owner));
    }
    if !owners.iter().all(|owner| cx.health.is_stalled(*owner)) {
        owners.retain(|owner| !cx.health.is_stalled(*owner));
    }
    owners
}
