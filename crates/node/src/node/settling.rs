//! Tells the events that concern only client requests from those that may give work to other parts.
//!
//! Running all parts after each event would cost more than the request itself.

use super::Node;
use crate::{
    Now, PeerRequest, PeerResponse, PutOutcome, StoreResult,
    context::{
        Environment,
        routing::{Internal, Origin},
        waiters::{ReplicaStore, StepWaiter, StoreWaiter},
    },
    coordinator::fast::is_fast,
};

impl Node {
    /// Handles a result of the store. Returns whether it concerns one client request and nothing else.
    pub(super) fn stored(&mut self, id: u64, reply: StoreResult, now: Now) -> bool {
        let reply = if is_fast(id) {
            self.fast.stored(id, reply, fast_context!(self, now))
        } else {
            Some(reply)
        };
        self.pass_fast_events(now);
        let Some(reply) = reply else { return true };
        let Some(waiter) = self.environment.routing.end_store(id) else { return false };
        let concerns_one_request = match &waiter {
            StoreWaiter::Replica(
                ReplicaStore::Put { origin, .. }
                | ReplicaStore::ReadBatch { origin, .. }
                | ReplicaStore::Get { origin, .. }
                | ReplicaStore::Version { origin, .. },
            ) => !matches!(origin, Origin::Outside { .. }),
            StoreWaiter::Replica(
                ReplicaStore::Condition { .. }
                | ReplicaStore::Promise { .. }
                | ReplicaStore::PutAndPromise { .. }
                | ReplicaStore::DeltaBase { .. }
                | ReplicaStore::Promised { .. },
            ) => true,
            _ => false,
        };
        let is_refused = matches!(
            reply,
            StoreResult::Read(PeerResponse::Refused(_))
                | StoreResult::Written(PutOutcome::Refused(_))
        );
        self.store_completed(waiter, reply, now);
        concerns_one_request && !is_refused
    }

    /// Whether only the coordinator waits for the response to a call.
    pub(super) fn is_call_of_request(&self, call: u64) -> bool {
        self.environment.routing.call_with(call).is_some_and(|it| it.waiter.concerns_one_request())
    }

    /// A cheaper [`settle`](Self::settle) for events that concern only one request. It runs the other parts only if the event may
    /// have given them work; otherwise they run on their own timers and events.
    pub(crate) fn settle_request(&mut self, now: Now) {
        self.begin_step_reads(now);
        while let Some(next) = self.environment.routing.next_internal() {
            let concerns_one_request = match next {
                Internal::Request { body, .. } => concerns_one_request(body),
                Internal::Response { call, .. } => self.is_call_of_request(*call),
                Internal::Tree(_) | Internal::Reply { waiter: StepWaiter::Tree, .. } => true,
                _ => false,
            };
            if !concerns_one_request {
                return self.settle(now);
            }
            let next = self.environment.routing.poll_internal().expect("there is one");
            self.handle_internal(next, now);
            self.begin_step_reads(now);
        }
        let Environment { peers, epoch, absent_deletes, .. } = &self.environment;
        let is_quiet = !self.parts_have_work
            && !self.promises.has_had_many_requests()
            && !self.large_requests.has_work(&self.environment.memory)
            && !peers.has_action()
            && !absent_deletes.is_report_due(now.instant)
            && epoch.change.is_none();
        if self.admission.queued() > 0 || !is_quiet {
            self.settle(now);
        }
    }
}

/// Whether serving a request involves only the replica or the coordinator. A hint also concerns the handoff.
pub(super) const fn concerns_one_request(body: &PeerRequest) -> bool {
    matches!(
        body,
        PeerRequest::Put { hint_for: None, .. }
            | PeerRequest::Get { .. }
            | PeerRequest::Version { .. }
            | PeerRequest::ReadBatch(_)
            | PeerRequest::Prepare(_)
            | PeerRequest::PutAndPromise { .. }
            | PeerRequest::PutDelta(_)
            | PeerRequest::Announce { .. }
            | PeerRequest::LeaveRounds { .. }
            | PeerRequest::Delegate(_)
            | PeerRequest::ProposeCommit(_)
            | PeerRequest::KeepResult(_)
            | PeerRequest::Sync(_)
            | PeerRequest::Forward(_)
            | PeerRequest::ForwardWithTicket(..)
    )
}
