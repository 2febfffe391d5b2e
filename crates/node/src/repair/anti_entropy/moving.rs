//! Moves the differing records of an exchange from one side to the other.

use std::{collections::BTreeSet, mem};

use quorate_antientropy::{ExchangeEvent, Limits};
use quorate_hints::GENTLE_WINDOW;
use quorate_planted::planted;
use quorate_record::{Key, NodeId, Record};

use super::{
    RESPONSE_TIMEOUT,
    running::{Direction, Running, SentRequest, Step},
    serving::records_bytes,
};
use crate::{
    MAX_ITEMS, PeerRequest, PutOutcome, Refusal,
    context::{
        Context,
        waiters::{Question, Waiter},
    },
};

/// A rebuild that is not throttled uses batches of this many times the configured size. Each batch costs a round trip and a sync.
const IDLE_REBUILD_FACTOR: usize = 5;

/// Whether this node is neither recovering nor receiving data in a layout change, so that its exchanges can yield to clients.
fn has_its_data(cx: &Context<'_>) -> bool {
    cx.is_voting && cx.is_filled()
}

/// The maximum number of records in the next batch.
fn batch_records(limits: Limits, cx: &Context<'_>) -> usize {
    if cx.is_idle_rebuild() {
        limits.max_records.saturating_mul(IDLE_REBUILD_FACTOR).min(MAX_ITEMS)
    } else if has_its_data(cx) && !cx.load.pause.is_zero() {
        limits.max_records.min(GENTLE_WINDOW)
    } else {
        limits.max_records.min(MAX_ITEMS)
    }
}

/// The sibling sets that the receiver has merged with its own values. They are sent back after all records have moved, so
/// that both sides end up with the merge.
#[derive(Debug, Default)]
pub(super) struct MergedSets {
    tokens: BTreeSet<u64>,
    /// The direction in which the records have moved, once the sets are being sent back.
    first_direction: Option<Direction>,
}

impl MergedSets {
    fn note(&mut self, sent: Option<&SentRequest>, outcomes: &[PutOutcome]) {
        planted!(SetsMoveOneWay, return);
        let Some(SentRequest { body: PeerRequest::Merge { records }, .. }) = sent else { return };
        for ((key, record), outcome) in records.iter().zip(outcomes) {
            let is_merged = matches!(outcome, PutOutcome::Superseded(by) if by.is_dot() || record.is_sibling_set());
            if is_merged && self.first_direction.is_none() {
                self.tokens.insert(quorate_ring::token(key.as_bytes()));
            }
        }
    }
}

impl Direction {
    const fn reversed(self) -> Self {
        match self {
            Self::Pull => Self::Push,
            Self::Push => Self::Pull,
        }
    }
}

impl Running {
    pub(super) fn move_records(
        &mut self,
        direction: Direction,
        mut tokens: Vec<u64>,
        limits: Limits,
        cx: &mut Context<'_>,
    ) {
        tokens.sort_unstable(); // in the order of the responses
        let tokens = tokens.into();
        let records = 0;
        let left = 0;
        let sets = MergedSets::default();
        self.step = Step::Move { direction, tokens, records, left, began: cx.now.instant, sets };
        self.fetch_next(limits, cx);
    }

    /// Fetches the next batch of records, or reports that all have moved.
    pub(super) fn fetch_next(&mut self, limits: Limits, cx: &mut Context<'_>) {
        let max =
            (batch_records(limits, cx) * cx.distances.batches_at_once(self.peer)).min(MAX_ITEMS);
        let Step::Move { direction, tokens, records, left, began, sets } = &mut self.step else {
            return;
        };
        *began = cx.now.instant;
        if tokens.is_empty() && !sets.tokens.is_empty() {
            sets.first_direction = Some(*direction);
            *tokens = mem::take(&mut sets.tokens).into_iter().collect();
            *direction = direction.reversed();
        }
        if tokens.is_empty() {
            let records = *records;
            let left = *left;
            let event = match sets.first_direction.unwrap_or(*direction) {
                Direction::Pull => ExchangeEvent::Pulled { records, left },
                Direction::Push => ExchangeEvent::Pushed { records, left },
            };
            return self.report(event);
        }
        let to = if *direction == Direction::Pull { self.peer } else { cx.id };
        let body = PeerRequest::Fetch { tokens: tokens.iter().copied().take(max).collect() };
        self.ask(SentRequest { to, body, question: Question::Fetch }, cx);
    }

    /// Passes records that were fetched from one side on to the other.
    pub(super) fn forward(
        &mut self,
        mut fetched: Vec<(Key, Record)>,
        limits: Limits,
        cx: &mut Context<'_>,
    ) {
        let asked = self.asked.as_ref().map_or(0, SentRequest::tokens);
        let Step::Move { direction, tokens, left, .. } = &mut self.step else { return };
        let token = |(key, _): &(Key, Record)| quorate_ring::token(key.as_bytes());
        let answered = match fetched.last().map(token) {
            Some(last) => tokens.partition_point(|token| *token <= last),
            None => asked.min(tokens.len()),
        };
        let mut found: Vec<u64> = fetched.iter().map(token).collect();
        found.dedup();
        // The source cannot read the records that it has skipped.
        *left += answered.saturating_sub(found.len());
        tokens.drain(..answered);
        if *direction == Direction::Push {
            let there = self.horizons.1;
            let expired_ms = expired_ms(cx);
            fetched.retain(|(_, record)| {
                record.version.timestamp >= there || !record.has_expired(expired_ms)
            });
        }
        if fetched.is_empty() {
            return self.fetch_next(limits, cx);
        }
        let to = match direction {
            Direction::Pull => cx.id,
            Direction::Push => self.peer,
        };
        if to == cx.id {
            self.bytes_received += records_bytes(&fetched);
        }
        let question = Question::Merge { records: fetched.len() };
        self.ask(SentRequest { to, body: PeerRequest::Merge { records: fetched }, question }, cx);
    }

    /// Handles the outcomes of a batch that one side has merged.
    pub(super) fn moved(
        &mut self,
        count: usize,
        outcomes: &[PutOutcome],
        limits: Limits,
        cx: &mut Context<'_>,
    ) {
        if outcomes.len() != count {
            return self.abort("an answer to something else");
        }
        let refusals = || {
            outcomes.iter().filter_map(|outcome| {
                let PutOutcome::Refused(why) = outcome else { return None };
                planted!(
                    RefusalCompletesExchange,
                    if *why == Refusal::Overloaded {
                        return None;
                    }
                );
                planted!(
                    RebuildIgnoresRejectedPush,
                    if !cx.is_voting
                        && matches!(self.step, Step::Move { direction: Direction::Push, .. })
                    {
                        return None;
                    }
                );
                Some(why)
            })
        };
        let is_of_disk = |why: &&Refusal| matches!(why, Refusal::DiskFull | Refusal::LogFailed);
        if let Some(why) = refusals().find(is_of_disk) {
            return self.abort(&format!("a record was refused: {why}"));
        }
        if refusals().any(|why| *why == Refusal::Overloaded) {
            return self.wait(cx.now.instant);
        }
        let deleted = deleted(self.asked.as_ref(), outcomes, expired_ms(cx));
        let refused = refusals().count();
        if let Some(why) = refusals().next() {
            self.error = Some(format!("{}: a record was refused: {why}", self.peer));
        }
        let sent = self.asked.take();
        let Step::Move { direction, records, left, began, sets, .. } = &mut self.step else {
            return;
        };
        sets.note(sent.as_ref(), outcomes);
        *records += count - refused;
        *left += refused;
        let source = if *direction == Direction::Pull { self.peer } else { cx.id };
        let took = cx.now.instant.saturating_duration_since(*began);
        // A node that is still receiving its data yields at most half of the time to clients.
        let pause = if has_its_data(cx) { cx.load.pause } else { cx.load.pause.min(took) };
        if pause.is_zero() {
            self.fetch_next(limits, cx);
        } else {
            self.paused_until = Some(cx.now.instant + pause);
        }
        bury(source, deleted, cx);
    }
}

/// Values that have expired by this time are left to this node's next purge, if a peer has purged them first. A node that is
/// being rebuilt does not purge.
fn expired_ms(cx: &Context<'_>) -> u64 {
    if has_its_data(cx) { cx.unix_time(1).earliest_ms() } else { 0 }
}

/// Replaces live records at `at` with tombstones. Another owner lacks them, although it holds every acknowledged write below its
/// purge horizon. So they were deleted, or never acknowledged.
fn bury(at: NodeId, records: Vec<(Key, Record)>, cx: &mut Context<'_>) {
    planted!(DeadIsKept, return);
    if !records.is_empty() {
        cx.counters.buried += records.len() as u64;
        // If this fails, the next exchange finds what is left.
        cx.call_within(RESPONSE_TIMEOUT, at, PeerRequest::Merge { records }, Waiter::Nothing);
    }
}

/// Implicit tombstones for the live records that were sent and are below the purge horizon of the receiver.
fn deleted(
    sent: Option<&SentRequest>,
    outcomes: &[PutOutcome],
    expired_ms: u64,
) -> Vec<(Key, Record)> {
    let Some(SentRequest { body: PeerRequest::Merge { records }, .. }) = sent else {
        return Vec::new();
    };
    let deleted =
        records.iter().zip(outcomes).filter_map(|((key, record), outcome)| match outcome {
            PutOutcome::Below(horizon)
                if !record.is_tombstone() && !record.has_expired(expired_ms) =>
            {
                Some((key.clone(), Record::buried(*horizon)))
            }
            _ => None,
        });
    deleted.collect()
}
