//! Routes the answers of nodes and of the local store to the parts that wait for them.

use std::time::Instant;

use quorate_quorum::Failure;
use quorate_record::{NodeId, Timestamp};

use super::Node;
use crate::{
    Notes, Now, Refusal, Response, Standing, StoreReply,
    anti_entropy::{self, Question},
    context::Environment,
    coordinator::Coordinator,
    incarnation::SavedFor,
    layout::planted::taken_over,
    promises, replica,
    routing::{Answer, Call, StoreWaiter, Waiter},
};

/// Answers of other nodes and of this one.
impl Node {
    pub(super) fn is_call_to(&self, id: u64, node: NodeId) -> bool {
        self.environment.routing.call_with(id).is_some_and(|call| call.to == node)
    }

    /// `from` has answered a request. Late and unexpected answers change nothing.
    pub(super) fn answered(&mut self, from: NodeId, id: u64, answer: Answer, now: Now) {
        if !self.is_call_to(id, from) {
            return;
        }
        let is_past = from != self.environment.id && self.incarnations.is_past(from);
        let is_disputed = self.environment.routing.is_disputed(from);
        let outcome = match is_past {
            true => Err(Failure::Unknown),
            false if is_disputed => Ok(answer.uncounted()),
            false => Ok(answer),
        };
        self.end_call(id, outcome, now);
    }

    /// A request is answered, or there will be no answer.
    pub(super) fn end_call(&mut self, id: u64, outcome: Result<Answer, Failure>, now: Now) {
        let Some(call) = self.environment.routing.end_call(id) else { return };
        let Call { to, waiter, sent, .. } = call;
        if outcome.is_ok() && !matches!(waiter, Waiter::Wait { .. }) {
            let took = now.instant.saturating_duration_since(sent);
            self.environment.routing.add_call_time(to, took);
        }
        if let Waiter::Swap { id, round } = waiter {
            return self.coordinate(now, |it, cx| it.swap_answered(id, to, round, outcome, cx));
        }
        let outcome = match outcome {
            Ok(Answer::Message(response)) => Ok(response),
            Ok(Answer::Extension(response)) => {
                return self.extension_ended(to, waiter, Ok(response), now);
            }
            Err(failure) => Err(failure),
        };
        match waiter {
            Waiter::Write { id, round } => {
                self.coordinate(now, |it, cx| it.write_answered(id, to, round, outcome, cx));
            }
            Waiter::Read { id } => {
                self.coordinate(now, |it, cx| it.read_answered(id, to, sent, outcome, cx));
            }
            Waiter::ReadRepair { id } => {
                self.coordinate(now, |it, cx| it.read_repair_answered(id, to, &outcome, cx));
            }
            Waiter::WaitForOwners { id } => {
                self.coordinate(now, |it, cx| it.owner_told(id, to, &outcome, cx));
            }
            Waiter::Handoff { batch } => {
                self.handoff.delivered(batch, to, outcome, context!(self, now));
            }
            Waiter::Exchange { id, question } => {
                self.anti_entropy.answered(id, question, outcome, context!(self, now));
            }
            Waiter::PurgeReport { round } => {
                let (cx, co_owners) = (context!(self, now), self.anti_entropy.co_owners());
                let horizon = self.incarnations.durable_horizon();
                let new = self.purge.reported(round, to, outcome, horizon, co_owners, cx);
                self.raise_horizon(new, now);
            }
            Waiter::Repair { token } => self.repair.answered(token, outcome, context!(self, now)),
            Waiter::Status => self.status_answered(to, sent, outcome, now),
            Waiter::RaiseLevel { .. }
            | Waiter::Promises
            | Waiter::Swap { .. }
            | Waiter::Layout
            | Waiter::List { .. }
            | Waiter::Usage { .. }
            | Waiter::Wait { .. } => {
                let failure = outcome.err().unwrap_or(Failure::Unknown);
                self.extension_ended(to, waiter, Err(failure), now);
            }
            Waiter::Nothing => {}
        }
    }

    fn status_answered(
        &mut self,
        peer: NodeId,
        sent: Instant,
        outcome: Result<Response, Failure>,
        now: Now,
    ) {
        let (wall_ms, status) = match outcome {
            Ok(Response::Met { wall_ms, standing }) => (Some(wall_ms), Some(*standing)),
            Ok(Response::Pong { wall_ms }) => (Some(wall_ms), None),
            _ => (None, None),
        };
        if let Some(wall_ms) = wall_ms {
            let Environment { peers, clock, .. } = &mut self.environment;
            peers.ponged(peer, sent, now.instant);
            self.instances.answered(peer, sent);
            clock.peer_told(peer, wall_ms, sent, peers, now);
            self.coordinate(now, Coordinator::resume_writes);
        }
        match status {
            Some(status) => self.status_told(peer, &status, sent, now),
            None => self.incarnations.status_missed(peer),
        }
    }

    fn status_told(&mut self, peer: NodeId, status: &Standing, sent: Instant, now: Now) {
        self.incarnations.status_told(peer, status, context!(self, now));
        if self.adoptions.status_received(peer, sent) {
            self.incarnations.promises_told(peer);
            self.layout.promises_listed(peer);
        }
        let floor = taken_over(status.floor);
        if self.layout.floor_told(peer, floor, !status.is_recovering) {
            self.incarnations.persist_floor(floor, context!(self, now));
        }
        for &(node, incarnation) in &status.lives {
            self.learn(node, incarnation, now);
        }
        let cx = context!(self, now);
        self.incarnations.compare_log(peer, status.noted, status.remembered, cx);
        let (released, are_more_held) = self.incarnations.release(peer);
        for (call, answer) in released {
            self.answered(peer, call, answer, now);
        }
        if are_more_held {
            self.incarnations.request_status(peer, context!(self, now));
        }
        self.incarnations.end_recovery(context!(self, now));
    }
}

/// Answers of the local store.
impl Node {
    pub(super) fn store_answered(&mut self, waiter: StoreWaiter, reply: StoreReply, now: Now) {
        let cx = context!(self, now);
        match (waiter, reply) {
            (StoreWaiter::Put { origin, votes }, StoreReply::Applied(outcome)) => {
                cx.respond_as_replica(votes, origin, Response::Put(outcome));
            }
            (StoreWaiter::Response(origin), StoreReply::Read(response)) => {
                cx.respond(origin, replica::within_limits(response));
            }
            (
                StoreWaiter::Get { origin, token, .. } | StoreWaiter::Version { origin, token, .. },
                StoreReply::Read(response @ Response::Refused(Refusal::Damaged)),
            ) => {
                self.repair.add([token], cx);
                cx.respond(origin, response);
            }
            (StoreWaiter::Watch { id }, StoreReply::Read(held)) => {
                self.waits.looked(id, &held, cx);
            }
            (StoreWaiter::Get { origin, votes, token }, StoreReply::Read(response)) => {
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                replica::found(origin, votes, horizon, response, cx);
            }
            (StoreWaiter::Version { origin, votes, token }, StoreReply::Read(response)) => {
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                replica::found_version(origin, votes, horizon, response, cx);
            }
            (
                StoreWaiter::Condition { request } | StoreWaiter::Promised { request },
                StoreReply::Read(response @ Response::Refused(Refusal::Damaged)),
            ) => {
                self.repair.add([quorate_ring::token(request.key.as_bytes())], cx);
                promises::promise_read(&request, response, Timestamp::ZERO, cx);
            }
            (StoreWaiter::Condition { request }, StoreReply::Read(held)) => {
                let token = quorate_ring::token(request.key.as_bytes());
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                promises::condition_read(request, held, horizon, cx);
            }
            (StoreWaiter::Promised { request }, StoreReply::Read(held)) => {
                let token = quorate_ring::token(request.key.as_bytes());
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                promises::promise_read(&request, held, horizon, cx);
            }
            (StoreWaiter::Merge { batch, place }, StoreReply::Applied(outcome)) => {
                self.replica.merged(batch, place, outcome, cx);
            }
            (StoreWaiter::Ceiling { ceiling }, StoreReply::Persisted(outcome)) => {
                self.environment.clock.reserved(ceiling, outcome.is_ok());
                self.coordinate(now, |it, cx| match outcome {
                    Ok(()) => it.resume_writes(cx),
                    Err(why) => it.refuse_waiting(&why, cx),
                });
            }
            (StoreWaiter::State { state, saved_for }, StoreReply::Persisted(outcome)) => {
                self.state_saved(*state, saved_for, outcome, now);
            }
            (StoreWaiter::LogFrames { peer }, StoreReply::Counted(frames)) => {
                self.incarnations.frames_counted(peer, frames, cx);
            }
            (StoreWaiter::TombstoneCount, StoreReply::Counted(count)) => {
                self.purge.counted(count, self.incarnations.durable_horizon(), cx);
            }
            (StoreWaiter::TombstonesDropped, StoreReply::Dropped { next }) => {
                self.purge.dropped(next, now.instant);
            }
            (StoreWaiter::Hint { id }, StoreReply::Persisted(outcome)) => {
                self.handoff.persisted(id, &outcome, cx);
            }
            (StoreWaiter::HintLookUp { id }, StoreReply::Hint(held)) => {
                self.handoff.looked_up(id, held);
            }
            (StoreWaiter::HintBatch { batch }, StoreReply::Hints(found)) => {
                self.handoff.batch_read(batch, found, now.instant);
            }
            (StoreWaiter::HintExpiry, StoreReply::Hints(found)) => {
                self.handoff.expiry_read(found, now.instant);
            }
            (StoreWaiter::Exchange { id }, StoreReply::Read(response)) => {
                self.anti_entropy.answered(id, Question::Local, Ok(response), cx);
            }
            (StoreWaiter::SharedDigest { origin, salt, expected }, StoreReply::Read(response)) => {
                self.anti_entropy.whole_digested(origin, salt, expected, response, cx)
            }
            (StoreWaiter::SharedBuckets { origin, salt }, StoreReply::Read(response)) => {
                anti_entropy::buckets_digested(origin, salt, response, cx);
            }
            (waiter, reply) => panic!("the store answered {waiter:?} with {reply:?}"),
        }
    }

    fn state_saved(
        &mut self,
        state: Notes,
        saved_for: SavedFor,
        outcome: Result<(), Refusal>,
        now: Now,
    ) {
        let is_saved = outcome.is_ok();
        if !is_saved {
            self.incarnations.not_saved();
        } else if self.incarnations.saved(state) {
            self.environment.routing.raise_fence();
        }
        let cx = context!(self, now);
        match (saved_for, outcome) {
            (SavedFor::Status { origin, frames }, Ok(())) => {
                self.incarnations.answer_status(origin, frames, 0, cx);
            }
            (SavedFor::Report { origin }, Ok(())) => self.answer_report(origin, now),
            (SavedFor::Status { origin, .. } | SavedFor::Report { origin }, Err(why)) => {
                cx.respond(origin, Response::Refused(why));
            }
            (SavedFor::PurgeHorizon, _) => self.purge.horizon_saved(is_saved, cx),
            (SavedFor::Voting { epoch }, _) => {
                // In a later epoch this node may lack data that it was not filled with.
                let is_saved =
                    is_saved && self.layout.epochs().is_none_or(|it| it.epoch().number == epoch);
                self.incarnations.recovery_saved(is_saved, now.instant);
                if is_saved {
                    self.layout.recovered();
                    // A peer that is pinged by a node which it takes for recovering asks for its status.
                    self.environment.peers.end_rests(now.instant);
                }
            }
            (SavedFor::EndOfNewCluster | SavedFor::Floor | SavedFor::Retry, _) => {}
        }
    }
}
