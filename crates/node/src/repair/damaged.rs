//! Repairs damaged records by fetching them from the other owners at once.
//!
//! Anti-entropy would restore them too, because digests leave out damaged records. But it runs only periodically, and in limited
//! batches.
//!
//! A replica with a damaged sibling set waits for the sets of all other owners, because the newest one may lack some values.
//!
//! The key may be unreadable, so the replica requests the record by its token. It asks all other owners that are up, because any
//! of them may be the only one with the lost version. The store keeps reporting a corrupt record until it is replaced, so repair
//! needs no persistent state.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    time::{Duration, Instant},
};

use quorate_quorum::Failure;
use quorate_record::{Key, NodeId, Record};

use crate::{
    Capacity, PeerRequest, PeerResponse, PutOutcome, Refusal, StoreOp,
    context::{
        Context,
        waiters::{RepairCall, RepairStore},
    },
};

/// A token that no owner had is not requested again for this long.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The timeout of a request to an owner.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The damaged records, by token, and the progress of their repair.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    waiting: VecDeque<u64>,
    requested: BTreeMap<u64, Requested>,
    missed: BTreeMap<u64, Instant>,
    damaged_segments: u64,
    /// The peers with which this node has completed a full exchange since it started.
    compared: BTreeSet<NodeId>,
}

/// A repair in progress.
#[derive(Debug, Default)]
struct Requested {
    responses_due: usize,
    is_repaired: bool,
    /// The other owners that have not returned their records.
    missing: usize,
    /// The merge of the records that have been returned.
    fetched: BTreeMap<Key, Record>,
    /// Whether the store has rejected a record because it would have to merge that with the damaged one.
    needs_merge: bool,
    /// Whether the store has rejected the merged record for a reason that passes, such as a promise for its key.
    was_blocked: bool,
}

impl Repair {
    /// Sets the number of log segments that were found damaged at startup.
    pub(crate) fn expect_refill(&mut self, damaged_segments: u64) {
        self.damaged_segments = damaged_segments;
    }

    pub(crate) fn damaged_segments(&self) -> u64 {
        self.damaged_segments
    }

    /// The number of damaged segments that are restored: all after a full exchange with each of these peers, and none before.
    pub(crate) fn refilled_segments(&self, mut co_owners: impl Iterator<Item = NodeId>) -> u64 {
        if co_owners.all(|peer| self.compared.contains(&peer)) { self.damaged_segments } else { 0 }
    }

    /// Notes an exchange that has covered all ranges that this node shares with `peer`.
    pub(crate) fn compared(&mut self, peer: NodeId) {
        if self.damaged_segments > 0 {
            self.compared.insert(peer);
        }
    }

    /// The number of repairs that are running or queued.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len() + self.requested.len()
    }

    /// The tokens whose last repair has failed. They may have been overwritten since.
    pub(crate) fn failed(&self) -> impl Iterator<Item = u64> {
        self.missed.keys().copied()
    }

    /// Queues the repair of the records with these tokens.
    pub(crate) fn add(&mut self, tokens: impl IntoIterator<Item = u64>, cx: &mut Context<'_>) {
        for token in tokens {
            if cx.owns_token(cx.id, token) {
                self.add_token(token, cx);
            }
        }
    }

    /// Has no effect if the token is being repaired, its repair has recently failed, or the queue is full.
    fn add_token(&mut self, token: u64, cx: &mut Context<'_>) {
        let is_recent = |at: &Instant| cx.now.instant < *at + RETRY_AFTER;
        let is_known = self.requested.contains_key(&token)
            || self.missed.get(&token).is_some_and(is_recent)
            || self.waiting.contains(&token);
        if !is_known && !cx.is_full(Capacity::QueuedRepairs, self.waiting.len()) {
            self.waiting.push_back(token);
        }
    }

    fn next(&mut self, cx: &mut Context<'_>) -> Option<u64> {
        if self.waiting.is_empty() || cx.is_full(Capacity::RunningRepairs, self.requested.len()) {
            return None;
        }
        self.waiting.pop_front()
    }

    fn miss(&mut self, token: u64, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        if self.missed.len() >= cx.limits.failed_repairs {
            self.missed.retain(|_, at| now < *at + RETRY_AFTER);
        }
        if !cx.is_full(Capacity::FailedRepairs, self.missed.len()) {
            self.missed.insert(token, now);
        }
    }

    /// Starts queued repairs. An overloaded node runs one at a time, because clients and pending writes wait for them.
    pub(crate) fn run(&mut self, cx: &mut Context<'_>) {
        while (!cx.load.is_overloaded || self.requested.is_empty())
            && let Some(token) = self.next(cx)
        {
            let mut others = cx.owners(token);
            others.retain(|&owner| owner != cx.id);
            let missing = others.iter().filter(|owner| !cx.is_lost(**owner)).count();
            others.retain(|&owner| cx.peers.is_up(owner));
            if others.is_empty() {
                self.miss(token, cx);
                continue;
            }
            cx.counters.heals += 1;
            let requested =
                Requested { responses_due: others.len(), missing, ..Requested::default() };
            self.requested.insert(token, requested);
            for peer in others {
                let body = PeerRequest::Fetch { tokens: vec![token] };
                cx.call_within(RESPONSE_TIMEOUT, peer, body, RepairCall::DamagedRecord { token });
            }
        }
    }

    /// Handles an owner's records, or the result of storing them. All owners are asked, because the first to respond may be
    /// stale.
    pub(crate) fn answered(
        &mut self,
        token: u64,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        match outcome {
            Ok(PeerResponse::Fetched(records)) => {
                let is_it = |(key, _): &(Key, Record)| quorate_ring::token(key.as_bytes()) == token;
                let records: Vec<_> = records.into_iter().filter(is_it).collect();
                if let Some(requested) = self.requested.get_mut(&token) {
                    requested.add(&records);
                }
                if !records.is_empty() {
                    let body = PeerRequest::Merge { records };
                    let waiter = RepairCall::DamagedRecord { token };
                    cx.call_within(RESPONSE_TIMEOUT, cx.id, body, waiter);
                    return;
                }
            }
            Ok(PeerResponse::Merged(outcomes)) => {
                if let Some(requested) = self.requested.get_mut(&token) {
                    requested.is_repaired |= outcomes.contains(&PutOutcome::Stored);
                    requested.needs_merge |=
                        outcomes.contains(&PutOutcome::Refused(Refusal::Damaged));
                }
            }
            Ok(_) | Err(Failure::Refused | Failure::Unknown) => {}
        }
        self.step_ended(token, cx);
    }

    /// Handles the result of replacing a damaged sibling set.
    pub(crate) fn replaced(&mut self, token: u64, outcome: &PutOutcome, cx: &mut Context<'_>) {
        if let Some(requested) = self.requested.get_mut(&token) {
            requested.is_repaired |=
                matches!(outcome, PutOutcome::Stored | PutOutcome::Superseded(_));
            requested.was_blocked |= *outcome == PutOutcome::Refused(Refusal::Overloaded);
        }
        self.step_ended(token, cx);
    }

    fn step_ended(&mut self, token: u64, cx: &mut Context<'_>) {
        let Some(requested) = self.requested.get_mut(&token) else { return };
        requested.responses_due -= 1;
        // Only all other owners together are sure to have every value of a sibling set that was acknowledged here.
        if requested.responses_due == 0 && requested.needs_merge && requested.missing == 0 {
            for (key, record) in mem::take(&mut requested.fetched) {
                requested.responses_due += 1;
                cx.store(StoreOp::Repair { key, record }, RepairStore::SiblingSet { token });
            }
        }
        if requested.responses_due == 0 {
            // After a fixed delay, the repair would meet the same step of the periodic review of promises again.
            let is_missed = !requested.is_repaired && !requested.was_blocked;
            self.requested.remove(&token);
            if is_missed {
                self.miss(token, cx);
            } else {
                self.missed.remove(&token);
            }
        }
    }
}

impl Requested {
    /// Notes the response of an owner.
    fn add(&mut self, records: &[(Key, Record)]) {
        self.missing = self.missing.saturating_sub(1);
        for (key, record) in records.iter().cloned() {
            let known = self.fetched.remove(&key);
            self.fetched.insert(key, known.into_iter().fold(record, Record::merge));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Surroundings, id, key, record};

    #[test]
    fn all_other_owners_are_asked_and_what_one_sends_is_stored() {
        let mut surroundings = Surroundings::new(3);
        let mut repair = Repair::default();
        let token = quorate_ring::token(b"cat");
        repair.add([token], &mut surroundings.context());
        repair.run(&mut surroundings.context());
        let body = PeerRequest::Fetch { tokens: vec![token] };
        let expected = [(id("n2"), body.clone()), (id("n3"), body)];
        let mut requests = surroundings.requests();
        requests.sort_by_key(|(to, _)| *to);
        assert_eq!(requests, expected);

        let records = vec![(key("cat"), record(0))];
        let fetched = Ok(PeerResponse::Fetched(records.clone()));
        repair.answered(token, fetched, &mut surroundings.context());
        assert_eq!(surroundings.requests(), [(id("n1"), PeerRequest::Merge { records })]);
        let merged = Ok(PeerResponse::Merged(vec![PutOutcome::Stored]));
        repair.answered(token, merged, &mut surroundings.context());
        assert_eq!(repair.len(), 1, "n3 may have a later record");
        repair.answered(token, Err(Failure::Unknown), &mut surroundings.context());
        assert_eq!((repair.len(), repair.missed.len()), (0, 0));
    }

    #[test]
    fn an_overloaded_node_repairs_one_record_at_a_time() {
        let mut repair = Repair::default();
        let mut surroundings = Surroundings::new(3);
        surroundings.load.is_overloaded = true;
        repair.add(0..3, &mut surroundings.context());
        repair.run(&mut surroundings.context());
        assert_eq!((repair.requested.len(), repair.waiting.len()), (1, 2));
    }

    #[test]
    fn a_repair_that_a_promise_has_blocked_may_be_retried_at_once() {
        for (refusal, may_retry) in [(Refusal::Overloaded, true), (Refusal::DiskFull, false)] {
            let mut repair = Repair::default();
            let mut surroundings = Surroundings::new(3);
            let cx = &mut surroundings.context();
            repair.requested.insert(7, Requested { responses_due: 1, ..Requested::default() });
            repair.replaced(7, &PutOutcome::Refused(refusal), cx);
            repair.add_token(7, cx);
            assert_eq!(repair.next(cx).is_some(), may_retry);
        }
    }

    #[test]
    fn a_token_waits_once_and_a_missed_one_is_requested_again_later() {
        let mut repair = Repair::default();
        let mut surroundings = Surroundings::new(3);
        let cx = &mut surroundings.context();
        (0..3).for_each(|_| repair.add_token(7, cx));
        assert_eq!((repair.next(cx), repair.next(cx)), (Some(7), None));
        repair.miss(7, cx);
        for expected in [None, Some(7)] {
            surroundings.pass(RETRY_AFTER / 2);
            repair.add_token(7, &mut surroundings.context());
            assert_eq!(repair.next(&mut surroundings.context()), expected);
        }
    }

    #[test]
    fn the_tables_are_bounded_however_many_records_are_damaged() {
        let mut repair = Repair::default();
        let mut surroundings = Surroundings::new(3);
        let limits = surroundings.limits();
        limits.queued_repairs = 5;
        limits.running_repairs = 2;
        limits.failed_repairs = 3;
        let cx = &mut surroundings.context();
        repair.add(0..10, cx);
        repair.run(cx);
        assert_eq!((repair.waiting.len(), repair.requested.len()), (3, 2));
        (0..10).for_each(|token| repair.miss(token, cx));
        assert_eq!(repair.missed.len(), 3);
        let all = [Capacity::QueuedRepairs, Capacity::RunningRepairs, Capacity::FailedRepairs];
        assert_eq!(all.map(|capacity| surroundings.times_full(capacity)), [5, 1, 7]);

        surroundings.pass(RETRY_AFTER);
        repair.miss(11, &mut surroundings.context());
        assert_eq!(repair.missed.len(), 1, "the others have expired");
    }
}
