//! Routes the responses of nodes to the parts that wait for them.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{NodeId, Timestamp};
use quorate_redis::Deadline;

use super::Node;
use crate::{
    Now, PeerResponse, Refusal, Standing,
    context::{
        Environment,
        routing::Call,
        waiters::{ClusterCall, ListsCall, RepairCall, RoundsCall, TransactionsCall, Waiter},
    },
    coordinator::Coordinator,
    lists::LockedKeys,
    request::timeout,
};

impl Node {
    pub(super) fn is_call_to(&self, id: u64, node: NodeId) -> bool {
        self.environment.routing.call_with(id).is_some_and(|call| call.to == node)
    }

    /// Handles a response. Late and unexpected ones are ignored.
    pub(super) fn answered(&mut self, from: NodeId, id: u64, response: PeerResponse, now: Now) {
        if !self.is_call_to(id, from) {
            return;
        }
        let is_past = from != self.environment.id && self.incarnations.is_past(from);
        let is_disputed = self.environment.routing.is_disputed(from);
        let outcome = match is_past {
            true => Err(Failure::Unknown),
            false if is_disputed => Ok(response.uncounted()),
            false => Ok(response),
        };
        self.end_call(id, outcome, now);
    }

    /// Passes the response to a call, or its failure, to the part that waits for it.
    pub(super) fn end_call(&mut self, id: u64, outcome: Result<PeerResponse, Failure>, now: Now) {
        let Some(call) = self.environment.routing.end_call(id) else { return };
        let Call { to, waiter, sent, .. } = call;
        if outcome.is_ok()
            && !waiter.is_watch()
            && !matches!(
                waiter,
                Waiter::Rounds(RoundsCall::Forward { .. })
                    | Waiter::Transactions(TransactionsCall::Delegation { .. })
            )
        {
            let took = now.instant.saturating_duration_since(sent);
            self.environment.routing.add_call_time(to, took);
        }
        match waiter {
            Waiter::Direct(call) => {
                self.coordinate(now, |it, cx| it.direct_call_ended(call, to, sent, outcome, cx))
            }
            Waiter::Rounds(call) => {
                self.coordinate(now, |it, cx| it.rounds_call_ended(call, to, outcome, cx))
            }
            Waiter::Transactions(call) => {
                self.coordinate(now, |it, cx| it.transactions_call_ended(call, to, outcome, cx))
            }
            Waiter::Repair(call) => self.repair_call_ended(call, to, outcome, now),
            Waiter::Cluster(call) => self.cluster_call_ended(call, to, sent, outcome, now),
            Waiter::Lists(call) => self.lists_call_ended(call, to, outcome, now),
            Waiter::Promises => {
                let progress = self.adoptions.page_received(to, outcome, context!(self, now));
                self.adoption_progressed(to, progress, now);
            }
            Waiter::Wait { id } => self.waits.finish(id, context!(self, now)),
            Waiter::Log { stream } => {
                self.streams.responded(stream, to, outcome, context!(self, now))
            }
            Waiter::Tree { id } => {
                self.with_trees(now, |it, cx| it.call_ended(id, to, outcome, cx))
            }
            Waiter::Relay => self.pubsub.responded(to, outcome.ok(), context!(self, now)),
            Waiter::Nothing => {}
        }
    }

    fn repair_call_ended(
        &mut self,
        call: RepairCall,
        to: NodeId,
        outcome: Result<PeerResponse, Failure>,
        now: Now,
    ) {
        match call {
            RepairCall::Handoff { batch } => {
                self.handoff.delivered(batch, to, outcome, context!(self, now));
            }
            RepairCall::Exchange { id, question } => {
                self.anti_entropy.answered(id, question, outcome, context!(self, now));
            }
            RepairCall::PurgeReport { round } => {
                let cx = context!(self, now);
                let co_owners = self.anti_entropy.co_owners();
                let horizon = self.incarnations.durable_horizon();
                let new = self.purge.reported(round, to, outcome, horizon, co_owners, cx);
                self.raise_horizon(new, now);
            }
            RepairCall::DamagedRecord { token } => {
                self.repair.answered(token, outcome, context!(self, now))
            }
        }
    }

    fn cluster_call_ended(
        &mut self,
        call: ClusterCall,
        to: NodeId,
        sent: Instant,
        outcome: Result<PeerResponse, Failure>,
        now: Now,
    ) {
        match call {
            ClusterCall::Status => self.status_responded(to, sent, outcome, now),
            ClusterCall::RaiseLevel { id } => {
                self.level.confirmed(id, to, outcome, context!(self, now))
            }
            ClusterCall::Inspection { request } => {
                crate::cluster::inspection::finish(request, outcome.ok(), context!(self, now));
            }
            ClusterCall::Usage { id } => {
                self.layout.usages.answered(id, to, outcome.ok(), context!(self, now));
            }
            ClusterCall::Layout => match outcome {
                Ok(PeerResponse::Layout(letter)) => self.layout.answered(to, *letter, now.instant),
                Ok(PeerResponse::Unsupported) => self.layout.unsupported(to, now.instant),
                _ => {}
            },
            ClusterCall::Report { request } => {
                self.reports.responded(request, to, outcome.ok(), context!(self, now))
            }
            ClusterCall::Scripts { request } => {
                self.scripts.responded(request, outcome.ok(), context!(self, now));
            }
        }
    }

    fn lists_call_ended(
        &mut self,
        call: ListsCall,
        to: NodeId,
        outcome: Result<PeerResponse, Failure>,
        now: Now,
    ) {
        match call {
            ListsCall::Page { id } => {
                let cx = context!(self, now);
                let is_voting =
                    if to == cx.id { cx.is_voting } else { !self.incarnations.is_recovering(to) };
                self.lists.answered(id, to, is_voting, outcome, cx);
                while let Some(LockedKeys { list, keys, deadline }) = self.lists.poll_locked_keys()
                {
                    self.coordinate(now, |it, cx| it.read_committed(list, keys, deadline, cx));
                }
            }
            ListsCall::Key { id, key } => {
                self.lists.key_read(id, key, to, outcome.ok(), context!(self, now));
            }
        }
    }

    fn status_responded(
        &mut self,
        peer: NodeId,
        sent: Instant,
        outcome: Result<PeerResponse, Failure>,
        now: Now,
    ) {
        let was_late = matches!(outcome, Ok(PeerResponse::Refused(Refusal::TooLate)));
        let (wall_ms, status) = match outcome {
            Ok(PeerResponse::Status { wall_ms, standing }) => (Some(wall_ms), Some(*standing)),
            Ok(PeerResponse::Pong { wall_ms }) => (Some(wall_ms), None),
            _ => (None, None),
        };
        if let Some(wall_ms) = wall_ms {
            let Environment { id, peers, clock, distances, .. } = &mut self.environment;
            peers.ponged(peer, sent, now.instant);
            distances.update(*id, peers, now.instant);
            self.instances.answered(peer, sent);
            clock.peer_reported(peer, wall_ms, sent, peers, now);
            self.follow_distance(now);
            self.coordinate(now, Coordinator::resume_writes);
        }
        match status {
            Some(status) => self.status_received(peer, &status, sent, now),
            None => self.incarnations.status_missed(peer),
        }
        if was_late {
            self.incarnations.repeat_status_request(peer, context!(self, now));
        }
    }

    /// The deadline of a Redis command. A timeout that the operator has set does not grow with distance, so a raised one could
    /// shorten the deadline. It is therefore at least that of the `standard` timeout at the current distance.
    #[doc(hidden)]
    #[must_use]
    pub fn redis_deadline(&self, standard: Duration, has_script: bool) -> Deadline {
        let Environment { id, peers, distances, requests, .. } = &self.environment;
        let mut timeout = requests.timeout;
        if self.configured_timeout > standard {
            let round_trip = distances.longest_to_majority(*id, peers);
            timeout = timeout.max(timeout::for_distance(standard, round_trip));
        }
        timeout::command_deadline(requests, timeout, has_script)
    }

    /// Adapts the default timeout, and the durations that must outlast a request, to the distance between the nodes.
    fn follow_distance(&mut self, now: Now) {
        let Environment { id, peers, distances, requests, options, recent_rounds, .. } =
            &mut self.environment;
        if !requests.timeout_follows_distance {
            return;
        }
        // More time would only lengthen the queues of an overloaded cluster.
        let timeout = if distances.are_due_to_load(self.admission.load(now.instant).is_slow) {
            self.configured_timeout
        } else {
            timeout::for_distance(
                self.configured_timeout,
                distances.longest_to_majority(*id, peers),
            )
        };
        options.write_grace = options.write_grace + timeout * 2 - requests.timeout * 2;
        recent_rounds.set_timeout(timeout);
        requests.timeout = timeout;
    }

    fn status_received(&mut self, peer: NodeId, status: &Standing, sent: Instant, now: Now) {
        self.incarnations.status_received(peer, status, context!(self, now));
        if self.adoptions.status_received(peer, sent) {
            self.incarnations.promises_adopted(peer);
            self.layout.promises_listed(peer);
        }
        let mut floor = status.floor;
        planted!(EpochFloorIgnored | HeldBelowFloorStored, floor = Timestamp::ZERO);
        if self.layout.floor_reported(peer, floor, !status.is_recovering) {
            self.incarnations.persist_floor(floor, context!(self, now));
        }
        for &(node, incarnation) in &status.lives {
            self.learn(node, incarnation, now);
        }
        let cx = context!(self, now);
        self.incarnations.compare_log(peer, status.noted, status.remembered, cx);
        let (released, are_more_held) = self.incarnations.release(peer);
        for (call, response) in released {
            self.answered(peer, call, response, now);
        }
        if are_more_held {
            self.incarnations.request_status(peer, context!(self, now));
        }
        self.incarnations.end_recovery(context!(self, now));
    }
}
