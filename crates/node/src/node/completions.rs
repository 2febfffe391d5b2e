//! Routes the results of the local store to the parts that wait for them.

use quorate_record::{Key, Timestamp};

use super::Node;
use crate::{
    Capacity, Notes, Now, PeerResponse, Refusal, StoreResult,
    context::{
        Context,
        waiters::{
            ClusterStore, LogsStore, Question, RepairStore, ReplicaStore, SavedFor, StoreWaiter,
        },
    },
    logs::Bounds,
    repair::anti_entropy,
    replica::{
        promises::{
            adoption, {self},
        },
        {self},
    },
};

/// The content of a result, which must be of this kind.
macro_rules! content {
    ($result:ident, $kind:ident) => {
        match $result {
            StoreResult::$kind(content) => content,
            other => panic!("the store answered with {other:?} instead of {}", stringify!($kind)),
        }
    };
}

impl Node {
    pub(super) fn store_completed(&mut self, waiter: StoreWaiter, result: StoreResult, now: Now) {
        match waiter {
            StoreWaiter::Replica(waiter) => self.replica_completed(waiter, result, now),
            StoreWaiter::Repair(waiter) => self.repair_completed(waiter, result, now),
            StoreWaiter::Cluster(waiter) => self.cluster_completed(waiter, result, now),
            StoreWaiter::Logs(waiter) => self.logs_completed(waiter, result, now),
            StoreWaiter::Ceiling { ceiling } => {
                let outcome = content!(result, Written).into_result();
                self.environment.clock.reserved(ceiling, outcome.is_ok());
                if let Err(why) = &outcome {
                    self.issuer.refuse_waiting(why, context!(self, now));
                }
                self.coordinate(now, |it, cx| match outcome {
                    Ok(()) => it.resume_writes(cx),
                    Err(why) => it.refuse_waiting(&why, cx),
                });
            }
            StoreWaiter::Sweep => self.coordinate(now, |it, cx| it.sweep_read(read(result), cx)),
            StoreWaiter::Watch { id } => {
                self.waits.first_read(id, &read(result), context!(self, now))
            }
            StoreWaiter::Keys { origin } => {
                let horizon = self.incarnations.purge_horizon();
                self.lists.found(origin, content!(result, Keys), horizon, context!(self, now));
            }
        }
    }

    fn replica_completed(&mut self, waiter: ReplicaStore, result: StoreResult, now: Now) {
        let cx = context!(self, now);
        match waiter {
            ReplicaStore::Put { origin, votes } | ReplicaStore::WriteBack { origin, votes } => {
                cx.respond_as_replica(votes, origin, PeerResponse::Put(content!(result, Written)));
            }
            ReplicaStore::Response(origin) => {
                cx.respond(origin, replica::for_sending(read(result), cx))
            }
            ReplicaStore::ReadBatch { origin, votes } => {
                let horizon = self.incarnations.purge_horizon();
                replica::batch_read(origin, votes, horizon, read(result), cx);
            }
            ReplicaStore::Get { origin, token, votes } => {
                let response = read(result);
                if is_damaged(&response) {
                    self.repair.add([token], cx);
                    return cx.respond(origin, response);
                }
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                replica::found(origin, votes, horizon, response, cx);
            }
            ReplicaStore::Version { origin, is_announcement, token, votes } => {
                if let StoreResult::VersionInRounds { is_locked, .. } = result
                    && is_announcement
                    && cx.recent_rounds.may_have_forgotten(token, is_locked, now.instant)
                {
                    return cx.respond(origin, PeerResponse::Contended);
                }
                let response = read(result);
                if is_damaged(&response) {
                    self.repair.add([token], cx);
                    return cx.respond(origin, response);
                }
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                replica::found_version(origin, votes, horizon, response, cx);
            }
            ReplicaStore::Condition { request } => {
                let held = read(result);
                if is_damaged(&held) {
                    self.repair.add([quorate_ring::token(request.key.as_bytes())], cx);
                    return promises::promise_read(&request, held, Timestamp::ZERO, cx);
                }
                let status =
                    self.incarnations.replica_status(&request.key, request.version.timestamp, cx);
                promises::condition_read(request, held, status, cx);
            }
            ReplicaStore::Promise { request } => {
                promises::promised(request, content!(result, Written), cx)
            }
            ReplicaStore::Promised { request } => {
                let held = read(result);
                let token = quorate_ring::token(request.key.as_bytes());
                if is_damaged(&held) {
                    self.repair.add([token], cx);
                    return promises::promise_read(&request, held, Timestamp::ZERO, cx);
                }
                let horizon = self.incarnations.purge_horizon_at(token, cx);
                promises::promise_read(&request, held, horizon, cx);
            }
            ReplicaStore::PutAndPromise { id, is_promise } => {
                self.promises_ahead.stored(id, is_promise, content!(result, Written), cx);
            }
            ReplicaStore::Merge { batch, place } => {
                self.replica.merged(batch, place, content!(result, Written), cx);
            }
            ReplicaStore::DeltaBase { origin, put, epoch } => {
                self.delta_base_read(origin, *put, epoch, &read(result), now);
            }
            ReplicaStore::IssuerRead { key } => self.issuer_read(key, read(result), now),
            ReplicaStore::IssuerWrite { key } => {
                self.issuer.key_stored(key, &content!(result, Written), cx)
            }
            ReplicaStore::PromiseList { origin } => {
                adoption::page_read(origin, content!(result, Promises), cx)
            }
            ReplicaStore::PromisesTended => {
                let table = content!(result, PromiseTable);
                self.promises_reviewed(*table, now);
            }
            ReplicaStore::PromiseAdopted { from, page } => {
                let outcome = content!(result, Written);
                let progress = self.adoptions.promise_stored(from, page, &outcome, cx);
                self.adoption_progressed(from, progress, now);
            }
        }
    }

    fn repair_completed(&mut self, waiter: RepairStore, result: StoreResult, now: Now) {
        let cx = context!(self, now);
        match waiter {
            RepairStore::Hint { id } => {
                self.handoff.persisted(id, &content!(result, Written).into_result(), cx);
            }
            RepairStore::HintLookUp { id } => {
                self.handoff.looked_up(id, content!(result, Hint).map(|it| it.map(|hint| *hint)));
            }
            RepairStore::HintBatch { batch } => {
                let found = content!(result, Hints);
                cx.note_usage(Capacity::HintBatch, found.as_ref().map_or(0, |it| it.hints.len()));
                self.handoff.batch_read(batch, found, now.instant);
            }
            RepairStore::HintExpiry => {
                let found = content!(result, Hints);
                cx.note_usage(Capacity::HintSweep, found.as_ref().map_or(0, |it| it.hints.len()));
                self.handoff.expiry_read(found, now.instant);
            }
            RepairStore::Exchange { id } => {
                self.anti_entropy.answered(id, Question::Local, Ok(read(result)), cx)
            }
            RepairStore::SharedDigest { origin, salt, expected } => {
                self.anti_entropy.shared_digest_read(origin, salt, expected, read(result), cx);
            }
            RepairStore::SharedBuckets { origin, salt } => {
                anti_entropy::buckets_digested(origin, salt, read(result), cx);
            }
            RepairStore::SiblingSet { token } => {
                self.issuer.change_writer();
                self.repair.replaced(token, &content!(result, Written), cx);
            }
            RepairStore::TombstoneCount => {
                let count =
                    content!(result, Counted) + u64::from(self.issuer.take_wants_purge_round());
                self.purge.counted(count, self.incarnations.durable_horizon(), cx);
            }
            RepairStore::TombstonesDropped => match result {
                StoreResult::Purged { next } => self.purge.dropped(next, now.instant),
                other => panic!("the store answered a purge with {other:?}"),
            },
        }
    }

    fn cluster_completed(&mut self, waiter: ClusterStore, result: StoreResult, now: Now) {
        let cx = context!(self, now);
        match waiter {
            ClusterStore::State { state, saved_for } => {
                self.state_saved(*state, saved_for, content!(result, Written).into_result(), now);
            }
            ClusterStore::LogFrames { peer } => {
                self.incarnations.frames_counted(peer, content!(result, Counted), cx)
            }
            ClusterStore::Levels { levels } => {
                self.level.saved(levels, &content!(result, Written).into_result(), cx);
            }
            ClusterStore::Layout => {
                self.layout.persisted(content!(result, Written).into_result().is_ok(), now.instant);
            }
            ClusterStore::Forgotten { epoch } => {
                self.forgotten(epoch, content!(result, Forgotten), now)
            }
        }
    }

    fn logs_completed(&mut self, waiter: LogsStore, result: StoreResult, now: Now) {
        let cx = context!(self, now);
        match waiter {
            LogsStore::Log { id } => {
                let bounds = Bounds {
                    // A node that is being rebuilt learns its floor from its peers after every start.
                    write_floor: if self.incarnations.is_voting() {
                        self.incarnations.durable_floor()
                    } else {
                        self.incarnations.latest_floor()
                    },
                    oldest_hint: self.handoff.oldest_hint(),
                    horizon: self.incarnations.purge_horizon(),
                };
                self.log_reads.page_read(id, content!(result, Log), bounds, cx);
            }
            LogsStore::History { id } => match result {
                StoreResult::OpenWork(work) => self.history.open_work_listed(id, work, cx),
                result => self.history.records_read(id, content!(result, History), cx),
            },
        }
    }

    pub(super) fn run_issuer(&mut self, now: Now) {
        let status = |key: &Key, cx: &Context<'_>| {
            self.incarnations.replica_status(key, Timestamp::ZERO, cx)
        };
        self.issuer.run(status, context!(self, now));
    }

    fn issuer_read(&mut self, key: Key, held: PeerResponse, now: Now) {
        let settings = self.environment.requests;
        let cx = context!(self, now);
        if held == PeerResponse::Refused(Refusal::Damaged) {
            self.repair.add([quorate_ring::token(key.as_bytes())], cx);
        }
        let status = self.incarnations.replica_status(&key, Timestamp::ZERO, cx);
        self.issuer.key_read(key, held, status, &settings, cx);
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
                self.incarnations.respond_with_status(origin, frames, 0, cx);
            }
            (SavedFor::Report { origin }, Ok(())) => self.report_floor(origin, now),
            (SavedFor::Status { origin, .. } | SavedFor::Report { origin }, Err(why)) => {
                cx.respond(origin, PeerResponse::Refused(why));
            }
            (SavedFor::History { id }, _) => self.continue_history_status(id, now),
            (SavedFor::PurgeHorizon, _) => self.purge.horizon_saved(is_saved, cx),
            (SavedFor::Voting { epoch }, _) => {
                // In a later epoch this node may own data that it has not received.
                let is_saved =
                    is_saved && self.layout.epochs().is_none_or(|it| it.epoch().number == epoch);
                self.incarnations.recovery_saved(is_saved, now.instant);
                if is_saved {
                    self.layout.recovered();
                    // A peer that considers this node recovering requests its status when it is pinged.
                    self.environment.peers.end_rests(now.instant);
                }
            }
            (SavedFor::EndOfNewCluster | SavedFor::Floor | SavedFor::Retry, _) => {}
        }
    }
}

/// The result of a read. Any other kind of result is a fault of the driver.
fn read(result: StoreResult) -> PeerResponse {
    match result {
        StoreResult::Read(response) => response,
        StoreResult::VersionInRounds { version: None, .. } => PeerResponse::Found(None),
        StoreResult::VersionInRounds { version, .. } => PeerResponse::Version(version),
        other => panic!("the store answered a read with {other:?}"),
    }
}

fn is_damaged(response: &PeerResponse) -> bool {
    matches!(response, PeerResponse::Refused(Refusal::Damaged))
}
