//! Builds the record that an attempt of a swap writes, acts on its success, and leaves hints for the owners that have missed it.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::SwapRecord;
use quorate_record::{
    Attributes, Hint, HintKind, Key, NodeId, Record, SiblingSet, Timestamp, Version,
    internal::Delta,
};

use super::{
    Proposer,
    round::Round,
    spare_versions::VERSIONS_PER_LOCK,
    swap::{Purpose, RunningSwap, reserve_versions},
};
use crate::{
    PeerRequest,
    api::peer::PutDelta,
    context::{
        Context,
        recent_rounds::HOLD,
        waiters::{HintWaiter, Waiter},
    },
    request::{
        participants::participants,
        report::Report,
        stored_results::{
            Results, results_of, {self},
        },
        timeout::command_deadline,
    },
};

/// The write of one attempt.
#[derive(Debug)]
pub(super) struct SentRecord {
    /// The swap's number for this phase.
    pub(super) phase: u32,
    pub(super) record: Record,
    at: Instant,
    /// The promise that it requests for the next round.
    next: Option<Version>,
    /// The voting owners that have made that promise.
    pub(super) promised_by: Vec<NodeId>,
    delta: Option<Delta>,
    /// The owners that were sent the delta, and not yet the whole record.
    delta_sent_to: Vec<NodeId>,
}

impl SentRecord {
    fn whole_request(&self, key: Key) -> PeerRequest {
        PeerRequest::of_round(key, self.record.clone(), self.next.map(|it| it.timestamp))
    }
}

impl Proposer {
    /// The request that carries the record of `phase` to an owner.
    pub(super) fn write_request(
        &mut self,
        swapping: &mut RunningSwap,
        to: NodeId,
        phase: u32,
        record: SwapRecord<Version, Record>,
        cx: &mut Context<'_>,
    ) -> PeerRequest {
        let key = swapping.key.clone();
        let sent = swapping.sent.take().filter(|sent| sent.phase == phase).unwrap_or_else(|| {
            if let SwapRecord::Again { found, .. } = &record {
                swapping.base.record = found.as_ref().map(|found| found.payload.clone());
            }
            let record = stored_form(swapping, record, cx);
            let replaced = swapping.base.record.as_ref();
            let asks_ahead = swapping.round().is_some_and(|it| {
                self.held_promises.is_worthwhile(&key, &record, replaced, it.is_key_reused, cx)
            });
            let delta = swapping.base.take_delta(&record, cx);
            // The versions of the transactions that hold a lock must fit below those of the round that releases it.
            let room = if record.is_locked() { VERSIONS_PER_LOCK } else { 0 };
            let count = cx.limits.round_operations + room;
            let reserved = asks_ahead.then(|| reserve_versions(count, cx).ok()?).flatten();
            if let Some((first, _)) = reserved
                && let Some(lock) = record.lock()
            {
                self.spare_versions.insert(lock.holder, first, cx);
            }
            // The owners take the writer of the promise from the record.
            let next =
                reserved.map(|(_, last)| Version { timestamp: last.timestamp, ..record.version });
            SentRecord {
                phase,
                record,
                at: cx.now.instant,
                next,
                promised_by: Vec::new(),
                delta,
                delta_sent_to: Vec::new(),
            }
        });
        let sent = swapping.sent.insert(sent);
        let delta = sent.delta.as_ref().filter(|delta| {
            to != cx.id
                && !self.delta_misses.remove(to, &key)
                && !swapping.base.is_missing_on(to, delta)
        });
        let Some(delta) = delta.cloned() else { return sent.whole_request(key) };
        sent.delta_sent_to.push(to);
        let next = sent.next.map(|it| it.timestamp);
        PeerRequest::PutDelta(Box::new(PutDelta { key, delta, next }))
    }

    /// Sends the whole record to an owner that could not apply its delta. Returns `false` if no such delta is outstanding.
    pub(super) fn resend_whole(
        &mut self,
        id: u64,
        to: NodeId,
        phase: u32,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(swapping) = self.swaps.get_mut(&id) else { return false };
        let Some(sent) = swapping.sent.as_mut().filter(|it| it.phase == phase) else {
            return false;
        };
        let Some(at) = sent.delta_sent_to.iter().position(|it| *it == to) else { return false };
        sent.delta_sent_to.swap_remove(at);
        self.delta_misses.insert(to, &swapping.key);
        let body = sent.whole_request(swapping.key.clone());
        swapping.send_write(id, to, phase, body, cx);
        true
    }

    /// Keeps the promise for the next round, after a round has succeeded.
    pub(super) fn round_succeeded(&mut self, swapping: &RunningSwap, cx: &mut Context<'_>) {
        let results = swapping.round().and_then(|round| round.results.as_ref());
        let (Some(sent), Some(results)) = (&swapping.sent, results) else { return };
        let key = &swapping.key;
        let record = &sent.record;
        cx.note_promise(key, record.version);
        if let Some(next) = sent.next.filter(|_| swapping.swap.has_majority(&sent.promised_by)) {
            let is_key_reused = swapping.round().is_some_and(|it| it.is_key_reused);
            self.held_promises.insert(key, next, record.clone(), sent.at, is_key_reused, cx);
        }
        self.erasures.note_round(key, record, stored_results::has_data(results), cx);
    }

    /// Keeps a hint for each of the `lacking` owners.
    ///
    /// If the round has applied an unconditional write, fallbacks get one too, as they would have without the round. A sloppy read
    /// needs them once a further owner fails.
    pub(super) fn leave_hints(
        &mut self,
        id: u64,
        swapping: &RunningSwap,
        lacking: &[NodeId],
        cx: &mut Context<'_>,
    ) {
        let Some(sent) = &swapping.sent else { return };
        let mut fallbacks = fallbacks(swapping, cx).into_iter();
        for &target in lacking {
            let key = swapping.key.clone();
            let record = sent.record.clone();
            if let Some(fallback) = fallbacks.next() {
                let body = PeerRequest::Put {
                    key: key.clone(),
                    record: record.clone(),
                    hint_for: Some(target),
                };
                cx.call_within(cx.requests.timeout, fallback, body, Waiter::Nothing);
            }
            let hint =
                Hint { target, key, record, kind: HintKind::BEST_EFFORT, added_ms: cx.now.wall_ms };
            // No write has this id, so nothing waits for the outcome.
            let waiter =
                HintWaiter::Write { id, replica: target, phase: quorate_quorum::Round::First };
            self.reports.push(Report::KeepHint { hint, waiter });
        }
    }
}

/// The fallbacks that should get the record of a swap, in ring order.
fn fallbacks(swapping: &RunningSwap, cx: &Context<'_>) -> Vec<NodeId> {
    let quorum = cx.requests.quorum;
    let has_blind_write = swapping.round().is_some_and(|it| it.has_blind_write);
    if !(has_blind_write && quorum.sloppy()) {
        return Vec::new();
    }
    let nodes = participants(&swapping.key, quorum, true, cx);
    nodes.fallbacks().iter().copied().filter(|it| !cx.is_down(*it)).collect()
}

fn stored_form(
    swapping: &mut RunningSwap,
    record: SwapRecord<Version, Record>,
    cx: &Context<'_>,
) -> Record {
    let mut attributes = Attributes::default();
    let is_rewrite = matches!(record, SwapRecord::Again { .. });
    let (version, content) = match record {
        SwapRecord::New { version, .. } => {
            (version, swapping.round().and_then(Round::record).cloned())
        }
        SwapRecord::Again { version, found: Some(found) } => {
            attributes.name = found.name;
            (version, Some(found.payload))
        }
        SwapRecord::Again { version, found: None } => (version, None),
    };
    // An ordinary record would replace the concurrent values that this majority lacks.
    if let Some(mut set) = content.as_ref().filter(|it| it.is_sibling_set()).map(SiblingSet::from) {
        set.raise_version(version);
        return set.to_record();
    }
    if let Some(journal) = content.as_ref().filter(|it| it.is_journal()) {
        return Record { version, ..journal.clone() };
    }
    // Locking and unlocking keep the version that clients see, even that of an absent key.
    attributes.name = attributes.name.or_else(|| content.as_ref()?.attributes().name);
    attributes.absent_since = content.as_ref().and_then(Record::absent_since);
    let mut names_absent_key = is_rewrite;
    planted!(RewriteRenamesAbsent, names_absent_key = false);
    if names_absent_key && attributes.name.is_none() {
        // A key without a record has its purge horizon. The epoch's floor could be above a pending write.
        let absent = Version::buried(Timestamp::ZERO);
        attributes.name = Some(content.as_ref().map_or(absent, |it| it.version));
    }
    planted!(ExpiryRenames, attributes.name.take_if(|name| *name == name.to_expired()));
    let mut lock = content.as_ref().and_then(Record::lock);
    planted!(RewriteDropsLock, lock.take_if(|_| is_rewrite));
    let results = match &mut swapping.purpose {
        Purpose::Round(Round { results: Some(results), .. }) => trim_and_encode(results, cx),
        _ => trim_and_encode(&mut results_of(content.as_ref(), cx.epoch.floor), cx),
    };
    let (written, media_type) = content.unwrap_or(Record::tombstone(version)).into_written();
    let written = Record { version, ..written };
    attributes.media_type = media_type;
    planted!(
        TombstoneWithoutResults,
        if written.is_tombstone() {
            return written.with_attributes(&attributes);
        }
    );
    written.with_lock_and_results(&attributes, lock.as_ref(), &results)
}

/// How long a retry usually may need a stored result: until the deadline of a Redis command. Its round may have used a held promise.
pub(super) fn usual_result_age(cx: &Context<'_>) -> Duration {
    HOLD + command_deadline(cx.requests, cx.requests.timeout, true).total()
}

/// How long results are kept now. That is longer while a pop is in doubt, or a node is cut off.
pub(super) fn max_result_age(cx: &Context<'_>) -> Duration {
    usual_result_age(cx).max(cx.recent_rounds.retention(cx.now.instant))
}

/// The age of a result goes by the majority's clock, so that one clock that is ahead does not empty the list.
fn trim_and_encode(results: &mut Results, cx: &Context<'_>) -> Vec<u8> {
    let max_age_ms = u64::try_from(max_result_age(cx).as_millis()).unwrap_or(u64::MAX);
    let oldest_ms = cx.clock().agreed_ms(cx.now).saturating_sub(max_age_ms);
    let oldest = Timestamp::from_wall_ms(oldest_ms);
    let limit = stored_results::max_results(cx.limits.round_operations);
    results.trim(oldest, usize::MAX);
    results.trim_active_sessions(limit);
    results.trim(oldest, limit);
    stored_results::encode(results)
}
