//! The first phase of a write with a context: one owner [adds it to the key's sibling set](crate::replica::issuer).
//!
//! The set that it returns is then written like any other record. The next owner is tried only after a certain rejection,
//! because a second dot would store the value twice.

use std::{collections::VecDeque, time::Instant};

use quorate_quorum::{Failure, Outcome, PutError};
use quorate_record::{CausalContext, NodeId, Record};

use super::{Coordinator, Report, write::certainty};
use crate::{
    Capacity, Operation, PeerRequest, PeerResponse, Refusal, Rejection, Reply, RequestFailure,
    SiblingWrite,
    api::peer::value_bytes,
    context::{Context, local_owners, quorums::Resize, routing::Waiter},
    request::KeyRequest,
};

#[derive(Debug)]
pub(super) struct Issue {
    pub(super) request: u64,
    body: KeyRequest,
    context: CausalContext,
    deadline: Instant,
    /// The owners that have not been tried, best first.
    owners: VecDeque<NodeId>,
    reason: Option<Refusal>,
}

impl Coordinator {
    pub(super) fn start_issue(
        &mut self,
        request: u64,
        body: KeyRequest,
        context: CausalContext,
        cx: &mut Context<'_>,
    ) {
        cx.counters.writes += 1;
        let (deadline, owners) = (cx.now.instant + body.timeout, issuers(&body, cx));
        let issue = Issue { request, body, context, deadline, owners, reason: None };
        self.try_next_owner(Box::new(issue), cx);
    }

    /// Adapts a write to a new layout. Its pending request stays valid.
    pub(super) fn relocate_issue(&mut self, id: u64, resize: Resize, cx: &Context<'_>) {
        if let Some(issue) = self.issues.get_mut(&id) {
            issue.body.quorum = resize.quorum(issue.body.quorum);
            issue.owners = issuers(&issue.body, cx);
        }
    }

    pub(crate) fn issuer_responded(
        &mut self,
        id: u64,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(mut issue) = self.issues.remove(&id) else { return };
        let failure = match outcome {
            Ok(PeerResponse::Issued(record)) if !self.has_room_for(&record, cx) => {
                issue.reason = Some(Refusal::Overloaded);
                Failure::Unknown
            }
            Ok(PeerResponse::Issued(record)) => {
                return self.write_record(
                    issue.request,
                    issue.body,
                    record,
                    issue.deadline,
                    super::write::Entry::New,
                    cx,
                );
            }
            Ok(PeerResponse::TooManySiblings(overflow)) => {
                return self.reply(issue.request, Rejection::TooManySiblings(overflow), cx);
            }
            Ok(PeerResponse::Refused(why)) => certainty(issue.reason.insert(why)),
            Ok(PeerResponse::Unsupported) => Failure::Refused,
            Ok(_) => Failure::Unknown,
            Err(failure) => failure,
        };
        match failure {
            Failure::Refused => self.try_next_owner(issue, cx),
            Failure::Unknown => self.fail_issue(*issue, Outcome::Indeterminate, cx),
        }
    }

    /// Whether another set may be replicated. Small ones are bounded by the limit on requests.
    fn has_room_for(&self, set: &Record, cx: &mut Context<'_>) -> bool {
        let used = || self.writes.values().map(|write| write.sibling_bytes()).sum();
        value_bytes(set) <= cx.limits.sibling_bytes / cx.options.max_requests.max(1)
            || !cx.is_full(Capacity::SiblingBytes, used())
    }

    fn try_next_owner(&mut self, mut issue: Box<Issue>, cx: &mut Context<'_>) {
        let timeout = issue.deadline.saturating_duration_since(cx.now.instant);
        let Some(owner) = issue.owners.pop_front().filter(|_| !timeout.is_zero()) else {
            return self.fail_issue(*issue, Outcome::Rejected, cx);
        };
        let KeyRequest { key, operation, extras, .. } = &issue.body;
        let value = match operation {
            Operation::Put(value) => Some(value.clone()),
            Operation::Delete | Operation::Get => None,
        };
        let mut write = SiblingWrite::new(key.clone(), issue.context.clone(), value, timeout);
        write.media_type = extras.as_ref().and_then(|extras| extras.media_type.clone());
        let id = cx.fresh_id();
        cx.call_within(timeout, owner, PeerRequest::Issue(Box::new(write)), Waiter::Issue { id });
        self.issues.insert(id, issue);
    }

    fn fail_issue(&mut self, issue: Issue, outcome: Outcome, cx: &mut Context<'_>) {
        let (needed, acked) = (issue.body.quorum.w(), 0);
        let error = if cx.now.instant < issue.deadline {
            PutError::TooFewReplicas { needed, acked, outcome }
        } else {
            self.reports.push_back(Report::TimedOut);
            PutError::TimedOut { needed, acked, outcome }
        };
        let failure = RequestFailure::new(error, issue.reason, false);
        let reply = Reply::WriteFailed { failure, version: None, is_conditional: false };
        self.reply(issue.request, reply, cx);
    }
}

/// The owners that may issue the dot of a write: this node first, then prompt and near peers. During a layout change, these are the
/// earlier owners, which have the data.
fn issuers(body: &KeyRequest, cx: &Context<'_>) -> VecDeque<NodeId> {
    let owners = cx.ring.owners_of_key(body.key.as_bytes()).copied();
    let mut owners: Vec<NodeId> =
        owners.filter(|it| !cx.is_down(*it) && cx.owns(*it, &body.key)).collect();
    if body.quorum.is_local() {
        let local = local_owners(cx.ring, cx.zone(), quorate_ring::token(body.key.as_bytes()));
        owners.retain(|owner| local.contains(owner));
    }
    owners.sort_by_key(|&owner| {
        (owner != cx.id).then(|| (!cx.peers.is_prompt(owner), cx.distances.to(owner)))
    });
    owners.into()
}
