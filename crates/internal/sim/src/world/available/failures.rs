//! Collects the circumstances of a failed request, from which [`exceptions`](crate::exceptions) judges it.

use quorate_node::{RedisReply, Refusal, Rejection, Reply};
use quorate_quorum::{Outcome, PutError, Quorum};
use quorate_redis::Completion;

use super::{LEAD_US, Request, World, activity::KeyActivity, quorums::Reached};
use crate::{
    exceptions::{Cause, FailedRequest, Faults, Races, ReachedLimits},
    network::micros,
};

/// How long a node uses a key's latest promise as the lower bound for the operations that it forwards.
const HOLD_US: u64 = 1_000_000;

/// A coordinator whose clock is this far behind can lose every race on a slow network.
const STARVING_SKEW_MS: u64 = 100;

impl World {
    /// The circumstances of a failure; `None` if the request has succeeded.
    pub(super) fn failure(
        &self,
        request: &Request,
        reached: Reached,
        reply: &Reply,
    ) -> Option<FailedRequest> {
        let cause = cause(request, reply)?;
        let idle = KeyActivity::default();
        let key = request.key.as_ref().and_then(|it| self.availability.keys.get(it));
        Some(FailedRequest {
            cause,
            // Forwarded operations time out after seven eighths of their time, and queued requests after three quarters.
            has_timed_out: self.now_us - request.start_us >= self.timeout_us() * 3 / 4,
            is_atomic: request.is_atomic,
            has_context: request.has_context,
            races: self.races(request, key.unwrap_or(&idle)),
            faults: self.faults(request),
            clocks: self.clocks_during(request),
            limits: self.reached_limits(request, reached, key.unwrap_or(&idle)),
        })
    }

    pub(super) fn timeout_us(&self) -> u64 {
        micros(self.config.requests.timeout)
    }

    fn races(&self, request: &Request, key: &KeyActivity) -> Races {
        let others = || self.availability.open.values().filter(|it| it.key == request.key);
        let round_start_us = Some(request.round_start_us);
        let write_since_us = request.round_start_us.saturating_sub(HOLD_US);
        // An owner remembers a round for two timeouts and a second, and a write may take another timeout.
        let round_since_us = write_since_us.saturating_sub(3 * self.timeout_us() + HOLD_US);
        let may_have_forgotten =
            |node: usize| self.availability.has_had(node, |it| it.forgetful_us, round_since_us);
        // Locks and flushes are rounds without a client's request for this key.
        let has_met_step = request.has_context && key.promise_us >= Some(request.start_us);
        Races {
            has_raced_with_rounds: has_met_step
                || (key.promise_us.is_some()
                    && (key.reply_us >= Some(request.start_us) || others().next().is_some())),
            is_beside_write: key.write_us >= round_start_us,
            is_beside_write_of_idle_key: key.idle_write_us >= round_start_us,
            is_beside_forgotten_round: key.write_over_round_us >= Some(write_since_us)
                && self.nodes_of(request).into_iter().any(may_have_forgotten),
            is_beside_plain_write: key.plain_write_us >= round_start_us
                || others().any(Request::is_plain_write),
        }
    }

    fn faults(&self, request: &Request) -> Faults {
        let Request { node, start_us, epoch, .. } = *request;
        let nodes = self.nodes_of(request);
        let since_us = request.since_us();
        let has_run =
            |it: &&usize| self.availability.has_had(**it, |it| Some(it.input_us), since_us);
        let running: Vec<usize> = nodes.iter().filter(has_run).copied().collect();
        let is_cut_off = |it| self.is_cut_off_new_owner(it, request);
        let is_disputed = |it| self.is_disputed_by_cut_off_peer(it, since_us);
        Faults {
            has_faulty_node: !self.are_all_connected(nodes.iter(), since_us),
            has_failing_node: !self.are_all_connected(running.iter(), start_us)
                || self.availability.was_hasty(request),
            has_layout_change: self.latest_epoch() > epoch || self.epoch(epoch).is_changing(),
            has_injected_take_back: self.availability.was_hasty(request),
            competes_behind_clock: self.availability.has_had(node, |it| it.competing_us, start_us)
                && nodes.iter().any(|it| self.wall_ms(*it) > self.wall_ms(node) + STARVING_SKEW_MS),
            has_lost_issuer: request
                .issuers
                .iter()
                .any(|it| !self.are_connected(node, *it, start_us)),
            needs_cut_off_new_owner: (request.is_write || request.is_atomic)
                && self.healthy_quorum(request, &is_cut_off).is_none(),
            needs_disputed_node: is_disputed(node)
                || (nodes.iter().any(|it| is_disputed(*it))
                    && self.healthy_quorum(request, &is_disputed).is_none()),
        }
    }

    /// Whether a node is disputed, and some peer may not have learned of its restart because of a fault between them.
    fn is_disputed_by_cut_off_peer(&self, node: usize, since_us: u64) -> bool {
        let running = || (0..self.machines.len()).filter_map(|it| Some((it, self.node(it)?)));
        running().any(|(_, it)| it.is_disputed(self.machines[node].id))
            && running().any(|(peer, _)| !self.are_connected(node, peer, since_us))
    }

    pub(super) fn are_all_connected<'a>(
        &self,
        nodes: impl Iterator<Item = &'a usize> + Clone,
        since_us: u64,
    ) -> bool {
        nodes
            .clone()
            .all(|one| nodes.clone().all(|other| self.are_connected(*one, *other, since_us)))
    }

    fn reached_limits(
        &self,
        request: &Request,
        reached: Reached,
        key: &KeyActivity,
    ) -> ReachedLimits {
        let Request { node, start_us, round_start_us, queue_start_us, .. } = *request;
        let nodes = self.nodes_of(request);
        let since_us = request.since_us();
        let seen = &self.availability;
        let is_crowded = |owner: &usize| {
            // An owner reviews its table once a second, and needs time to notice that a peer is back.
            let since_us = round_start_us.saturating_sub(LEAD_US);
            let layouts = request.key.iter().flat_map(|key| {
                self.epochs_from(request.epoch).flat_map(|it| self.owners_in(it, key))
            });
            seen.has_had(*owner, |it| it.crowded_table_us, since_us)
                && layouts.into_iter().any(|(layout, owners)| {
                    let reached = owners.filter(|it| self.are_connected(*owner, *it, since_us));
                    reached.count() < Quorum::majority(layout.n())
                })
        };
        let is_full_fallback = |it| {
            seen.has_had(it, |it| it.rejected_hints.last_us, start_us)
                && (it == node || !nodes.contains(&it))
        };
        let needs_full_fallback_without = |is_excluded: &dyn Fn(usize) -> bool| {
            self.healthy_quorum(request, is_excluded) == Some(Reached::WithFallbacks)
                && self
                    .healthy_quorum(request, &|it| is_excluded(it) || is_full_fallback(it))
                    .is_none()
        };
        let waits_since_us = round_start_us.min(queue_start_us).max(since_us);
        // A fallback rejects such a write before it reaches the store.
        let start_ms = self.true_ms() - (self.now_us - start_us) / 1_000;
        let is_below_fallback_floor = request.has_context
            && reached == Reached::WithFallbacks
            && self.availability.follower_floor_ms > start_ms;
        let has_short_grace = self.options.node.write_grace < 2 * self.config.requests.timeout;
        // A forwarded copy is valid from the promise that its coordinator holds, which is up to a second old.
        let valid_ms = self.wall_ms(node).saturating_sub((self.now_us - start_us) / 1_000 + 1_000);
        let has_had_crowded_table =
            nodes.iter().any(|it| seen.has_had(*it, |it| it.crowded_table_us, since_us));
        let mut horizons = nodes.iter().filter_map(|it| Some(self.node(*it)?.horizon().horizon));
        ReachedLimits {
            is_below_horizon: (has_short_grace || has_had_crowded_table)
                && horizons.any(|it| it.wall_ms() > valid_ms),
            is_below_floor: has_short_grace
                && (key.below_floor_us >= Some(start_us) || is_below_fallback_floor),
            has_waited_for_scripts: key.script_time_us(request.held_until_us..self.now_us)
                > (self.now_us - request.held_until_us) / 2,
            has_full_table: key.full_table_us >= Some(round_start_us),
            has_crowded_table: nodes.iter().any(is_crowded),
            // A fallback also stands in for an owner that rejects the version.
            needs_full_fallback: needs_full_fallback_without(&|_| false)
                || needs_full_fallback_without(&self.rejects_versions_of(request)),
            has_full_queue: nodes
                .iter()
                .any(|it| seen.has_had(*it, |it| it.full_queue.last_us, waits_since_us)),
            has_injected_overload: seen.has_had(node, |it| it.injected_overload_us, queue_start_us),
        }
    }
}

/// How a request has failed; `None` if it has succeeded.
fn cause(request: &Request, reply: &Reply) -> Option<Cause> {
    let named = |reason: &Option<Refusal>| match reason {
        Some(Refusal::TooLate) => Cause::Contended,
        Some(refusal) => Cause::Refused(refusal.clone()),
        None => Cause::Unnamed,
    };
    Some(match reply {
        Reply::ReadFailed(failure) => named(&failure.reason),
        Reply::WriteFailed { failure, .. } => match failure.error {
            PutError::ClockTooFar { .. } => Cause::Refused(Refusal::TooFarAhead),
            PutError::TooFewReplicas { needed, outcome: Outcome::Indeterminate, .. }
                if failure.is_contended() && request.is_atomic && !request.has_context =>
            {
                if needed == 0 { Cause::VersionErased } else { Cause::ResultErased }
            }
            _ => named(&failure.reason),
        },
        Reply::Rejected(Rejection::Refused(refusal)) => named(&Some(refusal.clone())),
        Reply::Rejected(Rejection::TooManyPolls | Rejection::NoMemory) => {
            Cause::Refused(Refusal::Overloaded)
        }
        Reply::Listed(list) if list.is_overloaded => Cause::Refused(Refusal::Overloaded),
        Reply::Listed(list) if !list.is_complete => Cause::Unnamed,
        Reply::Rejected(Rejection::NoSpace(_) | Rejection::StuckLock) => Cause::Impossible,
        Reply::Rejected(_)
        | Reply::Redis(RedisReply { completion: Completion::Rejected(_), .. }) => Cause::Unnamed,
        _ => return None,
    })
}
