//! Receives the messages of peers, and executes requests as a replica.

use quorate_layout::Epochs;
use quorate_planted::{buggify, planted};
use quorate_quorum::internal::Ticket;
use quorate_record::{Key, NodeId, Timestamp, Version};

use super::{Node, settling};
use crate::{
    Forward, Now, PeerMessage, PeerRequest, PeerResponse, Refusal,
    api::peer::Prepare,
    cluster::layout::{DeferredRequest, EarlyMessage},
    context::{
        routing::Origin,
        waiters::{
            ClusterCall, DirectCall, ReplicaStore, RoundsCall, SavedFor, TransactionsCall, Waiter,
        },
    },
    coordinator::fast::is_fast,
    repair::purge,
    replica::{
        promises::{
            adoption, ahead, {self},
        },
        {self},
    },
};

impl Node {
    /// Receives a message that was sent in `epoch`. Returns whether it concerns one client request and nothing else.
    ///
    /// A message counts only in its own epoch. A request from an earlier epoch is rejected, and one from a later epoch waits
    /// until this node has adopted that.
    pub(super) fn receive_message(
        &mut self,
        mut epoch: u64,
        from: NodeId,
        via: u64,
        message: PeerMessage,
        now: Now,
    ) -> bool {
        if self.level.outdated_peers().any(|it| it == from)
            || self.instances.is_of_other_cluster(from)
        {
            return false;
        }
        let own = self.environment.epoch.number;
        planted!(
            AnswersOfAnyEpoch,
            match &message {
                PeerMessage::Request { body, .. } if body.is_read_or_write() => epoch = own,
                PeerMessage::Response {
                    body: PeerResponse::Put(_) | PeerResponse::Found(_),
                    ..
                } => epoch = own,
                _ => {}
            }
        );
        if (epoch == own && self.accepts_from(from, &message))
            || self.is_valid_in_any_epoch(&message)
        {
            return self.dispatch(epoch, from, via, message, now);
        }
        if epoch > own
            && let Some(epochs) = self.layout.epochs_mut()
        {
            epochs.heard_of(from, epoch, now.instant);
        }
        match message {
            // Failure detection and clocks work across epochs. The rest of a status does not.
            PeerMessage::Request {
                body: PeerRequest::Ping { .. } | PeerRequest::Status { .. },
                ..
            } => return self.dispatch(epoch, from, via, message, now),
            PeerMessage::Response {
                id,
                body: PeerResponse::Status { wall_ms, .. } | PeerResponse::Pong { wall_ms },
                ..
            } => {
                self.environment.peers.heard(from, now.instant);
                self.answered(from, id, PeerResponse::Pong { wall_ms }, now);
            }
            PeerMessage::Request { .. } if epoch > own => {
                self.layout.hold(EarlyMessage { epoch, from, via, message }, context!(self, now));
            }
            PeerMessage::Request { id, body, .. } => {
                let origin = Origin::Peer { node: from, via, id, format: body.format() };
                self.environment.routing.respond(origin, PeerResponse::Refused(Refusal::NotOwner));
            }
            PeerMessage::Response { .. } => {}
        }
        false
    }

    /// Whether `from` may send this message in the current epoch.
    fn accepts_from(&self, from: NodeId, message: &PeerMessage) -> bool {
        let needs_no_member = match message {
            // A node that has left the cluster completes the requests that it started as a member.
            PeerMessage::Request { body, .. } => body.is_for_client(),
            // The fast path checks the sender itself.
            PeerMessage::Response { id, .. } => is_fast(*id),
        };
        needs_no_member
            || self.layout.epochs().is_none()
            || self.environment.peers.state(from).is_some()
    }

    /// Whether a message is valid in any epoch, as those about layouts, levels, disk usage, pub/sub, scripts and locks are. So is the request for a
    /// dot, which cannot be repeated in a new epoch and counts toward no quorum, and a forwarded operation, which the
    /// receiver coordinates in its own epoch, with its result. The responses to a sync are counted in the sender's current
    /// layout, and any copy of a page is valid.
    fn is_valid_in_any_epoch(&self, message: &PeerMessage) -> bool {
        match message {
            PeerMessage::Request { body, .. } => matches!(
                body,
                PeerRequest::Layout(_)
                    | PeerRequest::RaiseLevel { .. }
                    | PeerRequest::Usage { .. }
                    | PeerRequest::Relay(_)
                    | PeerRequest::ChangeScripts(_)
                    | PeerRequest::Issue(_)
                    | PeerRequest::CheckLock { .. }
                    | PeerRequest::Delegate(_)
                    | PeerRequest::ProposeCommit(_)
                    | PeerRequest::KeepResult(_)
                    | PeerRequest::Sync(_)
                    | PeerRequest::Forward(_)
                    | PeerRequest::ForwardWithTicket(..)
            ),
            PeerMessage::Response { id, .. } => matches!(
                self.environment.routing.call_with(*id).map(|call| call.waiter),
                Some(
                    Waiter::Cluster(
                        ClusterCall::Layout
                            | ClusterCall::RaiseLevel { .. }
                            | ClusterCall::Usage { .. }
                            | ClusterCall::Scripts { .. }
                    ) | Waiter::Direct(DirectCall::Issue { .. })
                        | Waiter::Rounds(
                            RoundsCall::Forward { .. } | RoundsCall::KeepResult { .. }
                        )
                        | Waiter::Transactions(
                            TransactionsCall::LockCheck { .. }
                                | TransactionsCall::Delegation { .. }
                                | TransactionsCall::CommitProposal { .. }
                        )
                        | Waiter::Relay
                        | Waiter::Tree { .. }
                )
            ),
        }
    }

    /// Returns whether the message concerns one client request and nothing else.
    fn dispatch(
        &mut self,
        epoch: u64,
        from: NodeId,
        via: u64,
        message: PeerMessage,
        now: Now,
    ) -> bool {
        match message {
            PeerMessage::Request { id, time_left, body } => {
                self.environment.peers.spoke(from, now.instant);
                self.reachability.called_by(from, epoch, &self.environment.peers, now.instant);
                let format = body.format();
                let origin = Origin::Peer { node: from, via, id, format };
                let concerns_one_request = settling::concerns_one_request(&body);
                if time_left.is_zero() || buggify!(RefusePeer) {
                    let refusal = PeerResponse::Refused(Refusal::TooLate);
                    self.environment.routing.respond(origin, refusal);
                } else {
                    self.serve(origin, body, now);
                }
                concerns_one_request
            }
            PeerMessage::Response { id, fence, body, .. } => {
                // Only a response shows that messages pass in both directions.
                self.environment.peers.heard(from, now.instant);
                let body = if is_fast(id) {
                    self.fast.responded(from, id, fence, body, fast_context!(self, now))
                } else {
                    Some(body)
                };
                self.pass_fast_events(now);
                let Some(body) = body else { return true };
                let concerns_one_request =
                    self.is_call_of_request(id) && self.incarnations.counts(from, fence);
                let cx = context!(self, now);
                if let Some(body) = self.incarnations.check_fence(from, id, fence, body, cx) {
                    self.answered(from, id, body, now);
                }
                concerns_one_request
            }
        }
    }

    pub(super) fn serve(&mut self, origin: Origin, body: PeerRequest, now: Now) {
        if body.is_read_or_write() && origin.is_coordinator() {
            self.admission.serves(now.instant);
        }
        let cx = context!(self, now);
        if cx.epoch.change.is_some() && self.lacks_promises(&body, now) {
            return self.layout.defer(DeferredRequest { origin, body }, context!(self, now));
        }
        let cx = context!(self, now);
        match body {
            PeerRequest::Ping { .. } => {
                let wall_ms = cx.clock().reported_ms(now);
                cx.respond(origin, PeerResponse::Pong { wall_ms });
            }
            PeerRequest::Status { incarnation, progress: frames, .. } => {
                let Origin::Peer { node, .. } = origin else {
                    return cx.respond(origin, PeerResponse::Refused(Refusal::Malformed));
                };
                self.learn(node, incarnation, now);
                // The request may signal that the peer votes again, so fetch its status. Two recovering nodes would keep pinging
                // each other.
                if self.incarnations.is_voting() && self.incarnations.is_recovering(node) {
                    self.environment.peers.end_rest(node, now.instant);
                }
                let cx = context!(self, now);
                self.incarnations.status_requested(origin, node, incarnation, frames, cx);
            }
            PeerRequest::RaiseFloor => {
                self.admission.keep_background_running(now.instant);
                // The floor that this node has promised with its vote must stay above all purge horizons.
                let mut has_voted = self.layout.epochs().is_some_and(Epochs::has_promised);
                planted!(ReportsAfterPromise, has_voted = false);
                if has_voted {
                    return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
                }
                let floor = purge::promised_floor(cx);
                if self.incarnations.promise_floor(floor, SavedFor::Report { origin }, cx) {
                    self.report_floor(origin, now);
                }
            }
            PeerRequest::PutAndPromise { key, record, next }
                if !self.incarnations.lacks_promises(&key, cx) =>
            {
                let status = self.incarnations.replica_status(&key, record.version.timestamp, cx);
                if matches!(origin, Origin::Peer { .. }) {
                    self.delta_bases.insert_received(&key, &record, cx);
                }
                self.promises_ahead.serve(origin, key, record, next, status, cx);
            }
            PeerRequest::PutDelta(put) => self.serve_delta(origin, put, now),
            PeerRequest::LeaveRounds { key, timestamp } => {
                if let Origin::Peer { node, .. } = origin {
                    cx.recent_rounds.leave(&key, node, timestamp, now.instant);
                }
                cx.respond(origin, PeerResponse::Released);
            }
            PeerRequest::Release { promises } => ahead::release(origin, promises, cx),
            PeerRequest::Put { key, record, hint_for: None }
            | PeerRequest::PutAndPromise { key, record, .. } => {
                self.coordinator.note_write(&key, record.version);
                let status = self.incarnations.replica_status(&key, record.version.timestamp, cx);
                replica::put(origin, key, record, status, cx);
            }
            PeerRequest::Put { key, record, hint_for: Some(target) } => {
                let version = record.version.timestamp;
                let votes = cx.is_voting;
                let floor = self.incarnations.write_floor(&key, version, votes, cx);
                self.handoff.accept(origin, target, key, record, floor, cx);
            }
            PeerRequest::Get { key, from_hints: true, .. } => replica::get_hint(origin, key, cx),
            PeerRequest::Get { key, from_hints: false, known } => {
                let votes = self.incarnations.votes_for(&key, cx);
                replica::get(origin, key, known, votes, cx);
            }
            PeerRequest::ReadBatch(lookups) => {
                replica::read_batch(origin, lookups, cx);
            }
            PeerRequest::Announce { key, .. } if self.coordinator.is_contended(&key, cx) => {
                cx.respond(origin, PeerResponse::Contended);
            }
            PeerRequest::Announce { key, timestamp } => {
                // A version that is too far ahead is rejected in the second phase, and must not block rounds.
                if cx.observe_version(timestamp).is_ok() {
                    cx.recent_rounds.note_write(&key, timestamp);
                }
                let votes = self.incarnations.votes_for(&key, cx);
                replica::version(origin, key, votes, true, cx);
            }
            PeerRequest::Version { key } => {
                let votes = self.incarnations.votes_for(&key, cx);
                replica::version(origin, key, votes, false, cx);
            }
            // This node's own merges are exempt, so that a rebuild makes progress while an owner is down (`docs/design/rounds.md`).
            PeerRequest::Merge { records }
                if matches!(origin, Origin::Peer { .. })
                    && records.iter().any(|(key, _)| self.incarnations.lacks_promises(key, cx)) =>
            {
                cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
            }
            PeerRequest::Merge { records } => {
                self.replica.merge(origin, records, self.incarnations.purge_horizon(), cx);
            }
            PeerRequest::Overview { .. }
            | PeerRequest::Sketches { .. }
            | PeerRequest::Digests { .. }
            | PeerRequest::ListStamps { .. }
            | PeerRequest::Fetch { .. } => self.anti_entropy.serve(origin, body, cx),
            PeerRequest::RaiseLevel { level } => self.level.raise(origin, level, cx),
            PeerRequest::Layout(letter) => {
                let from = match origin {
                    Origin::Peer { node, .. } => node,
                    _ => cx.id,
                };
                if !self.layout.asked(from, origin, *letter, now.instant) {
                    cx.respond(origin, PeerResponse::Unsupported);
                }
            }
            PeerRequest::CheckLock { key, lock, older_waits } => self.coordinate(now, |it, cx| {
                it.check_lock(origin, (&key, &lock), older_waits, cx);
            }),
            PeerRequest::Delegate(delegation) => {
                let is_starting = self.is_starting(now);
                self.coordinate(now, |it, cx| {
                    it.serve_delegation(origin, *delegation, is_starting, cx)
                });
            }
            PeerRequest::ProposeCommit(proposal) => {
                self.coordinate(now, |it, cx| it.commit_proposed(origin, *proposal, cx));
            }
            PeerRequest::KeepResult(keep) => self.coordinator.keep_result(origin, *keep, cx),
            PeerRequest::Sync(records) => {
                cx.store(crate::StoreOp::Sync(records), ReplicaStore::Response(origin))
            }
            PeerRequest::Relay(batch) => self.pubsub.serve(origin, *batch, cx),
            PeerRequest::Report { kind } => cx.respond(origin, self.reports.response(kind)),
            PeerRequest::ChangeScripts(change) => {
                self.scripts.apply(change);
                cx.respond(origin, PeerResponse::ScriptsChanged);
            }
            PeerRequest::Usage { own } => {
                if let (Origin::Peer { node, .. }, Some(usage)) = (origin, own) {
                    self.layout.usages.told(node, usage, now.instant);
                }
                let own = self.layout.usages.own(self.replica.received_bytes(), now.instant);
                let response = own.map(PeerResponse::Usage);
                cx.respond(origin, response.unwrap_or(PeerResponse::Unsupported));
            }
            PeerRequest::ListKeys { prefix, after, limit } => {
                self.lists.serve(origin, (prefix, after, limit), cx);
            }
            PeerRequest::Watch { key, above, timeout } => {
                self.waits.watch(origin, key, above, timeout, cx);
            }
            PeerRequest::Forward(forward) => self.serve_forward(origin, *forward, None, now),
            PeerRequest::ForwardWithTicket(forward, ticket) => {
                self.serve_forward(origin, *forward, Some(ticket), now);
            }
            PeerRequest::ReadLog(read) => self.log_reads.serve(origin, *read, cx),
            PeerRequest::History(request) => self.serve_history(origin, &request, now),
            PeerRequest::Issue(write) => {
                self.issuer.serve(origin, *write, cx);
            }
            PeerRequest::ListPromises { after } => adoption::serve_page(origin, after, cx),
            PeerRequest::Prepare(prepare) => self.serve_prepare(origin, *prepare, now),
            PeerRequest::PromiseToSettle { key, .. } | PeerRequest::WriteBack { key, .. }
                if self.incarnations.lacks_promises(&key, cx) =>
            {
                cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
            }
            PeerRequest::PromiseToSettle { key, version } => {
                self.promises.count_request();
                let status = self.incarnations.status_for_settling(&key, version.timestamp, cx);
                promises::promise_to_settle(origin, key, version, status, cx);
            }
            PeerRequest::WriteBack { key, record } => {
                let status = self.incarnations.replica_status(&key, record.version.timestamp, cx);
                promises::write_back(origin, key, record, status, cx);
            }
            PeerRequest::Unknown => cx.respond(origin, PeerResponse::Unsupported),
        }
    }

    fn serve_prepare(&mut self, origin: Origin, prepare: Prepare, now: Now) {
        let key = &prepare.key;
        let cx = context!(self, now);
        if self.incarnations.lacks_promises(key, cx) || self.promises.rejects(key, cx) {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        self.promises.count_request();
        let status = self.incarnations.replica_status(key, prepare.version.timestamp, cx);
        promises::promise(origin, prepare, status, cx);
    }

    fn serve_forward(
        &mut self,
        origin: Origin,
        forward: Forward,
        ticket: Option<Ticket<Timestamp, Version>>,
        now: Now,
    ) {
        let is_starting = self.is_starting(now);
        self.coordinate(now, |it, cx| it.serve_forward(origin, forward, ticket, is_starting, cx));
    }

    /// Declines the operations that were forwarded over the connection `via` and have not been applied. A driver calls this
    /// while it has no room for their outcomes, and then polls the outputs.
    #[doc(hidden)]
    pub fn reject_forwarded(&mut self, via: u64, now: Now) {
        self.coordinate(now, |it, cx| it.reject_forwarded(via, cx));
    }

    /// Whether a request must be deferred, because it could store something that earlier owners have promised to reject.
    fn lacks_promises(&mut self, body: &PeerRequest, now: Now) -> bool {
        let records = match body {
            PeerRequest::Put { key, hint_for: None, .. }
            | PeerRequest::PromiseToSettle { key, .. }
            | PeerRequest::PutAndPromise { key, .. }
            | PeerRequest::WriteBack { key, .. } => vec![key],
            PeerRequest::Prepare(prepare) => vec![&prepare.key],
            PeerRequest::Merge { records } => records.iter().map(|(key, _)| key).collect(),
            _ => Vec::new(),
        };
        let floor = self.incarnations.durable_floor();
        let cx = context!(self, now);
        let token = |key: &Key| quorate_ring::token(key.as_bytes());
        records.into_iter().any(|key| self.layout.lacks_promises(token(key), floor, cx))
    }

    /// Reports the write floor once it is durable. The report is lowered to the oldest hint that this node may still deliver.
    pub(super) fn report_floor(&mut self, origin: Origin, now: Now) {
        let floor = self.incarnations.durable_floor();
        let retention = self.environment.requests.watch_retention;
        let is_space_short = self.is_space_short();
        let least = self.handoff.oldest_hint().map_or(floor, |oldest| oldest.min(floor));
        let cx = context!(self, now);
        let least = self.log_reads.limit_report(least, retention, is_space_short, cx);
        cx.respond(origin, PeerResponse::Floor(least));
    }
}
