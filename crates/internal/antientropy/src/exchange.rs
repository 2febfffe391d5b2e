//! An anti-entropy exchange with one peer that compares digests and record listings.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use quorate_planted::buggify;
use quorate_record::Digest;

use crate::difference::{Listing, Transfer, by_direction, difference};
use crate::ranges::{Ranges, Span};
use crate::sketch_exchange::{GroupSketch, Overview};

/// The maximum number of spans (token ranges) in one digest request.
pub const MAX_SPANS: usize = 64;

/// The number of parts into which a span with differences is divided.
const FANOUT: usize = 16;

/// A smaller difference between two record counts is not worth a special case.
const MIN_MISSING_RECORDS: u64 = 256;

/// Limits on the work of one [`Exchange`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// If neither replica has more records than this in a span, the span's records are listed
    /// instead of subdividing it further.
    pub leaf_records: u64,
    /// The maximum number of records transferred, in both directions combined. The exchange then
    /// ends, and the next one resumes where it stopped. Must be at least 1. Keys that share a token
    /// are transferred together and may exceed the limit.
    pub max_records: usize,
}

impl Default for Limits {
    /// Lists spans of up to 256 records, and transfers up to 200 records per exchange.
    fn default() -> Self {
        Self { leaf_records: 256, max_records: 200 }
    }
}

/// The result of the most recent action of an [`Exchange`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeEvent<S> {
    /// The digests of the requested spans, in the same order.
    Digests {
        /// The digests of this node.
        local: Vec<Digest>,
        /// The digests of the peer.
        remote: Vec<Digest>,
    },
    /// The records in the requested span.
    Listed {
        /// The records of this node.
        local: Listing<S>,
        /// The records of the peer.
        remote: Listing<S>,
    },
    /// The digests of all buckets.
    Overview {
        /// This node's digest of each of [`Ranges::buckets`]; may be empty if the replicas are equal.
        local: Vec<Digest>,
        /// The peer's overview, computed with the requested salt.
        remote: Overview,
    },
    /// The sketches of the requested groups, in the same order.
    Sketches {
        /// The sketches of this node.
        local: Vec<GroupSketch>,
        /// The sketches of the peer.
        remote: Vec<GroupSketch>,
    },
    /// The pulled records have been merged into this replica.
    Pulled {
        /// How many records were pulled.
        records: usize,
        /// How many requested records were skipped, because the peer could not read them or this
        /// node rejected them.
        left: usize,
    },
    /// The peer has merged the pushed records.
    Pushed {
        /// How many records were pushed.
        records: usize,
        /// How many records were skipped, because this node could not read them or the peer
        /// rejected them.
        left: usize,
    },
    /// The action failed: the connection was lost, or either replica has corrupt or unreadable
    /// records. Never report a failure as an empty result, which would mean that the replica has no
    /// records.
    Aborted,
}

/// A request to the driver (the code that performs the I/O), which reports the result as the
/// matching [`ExchangeEvent`]. At most one request is outstanding at a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeAction {
    /// Get a digest of each span from both replicas. It covers the records in [`Ranges::within`] the span.
    Digests {
        /// 1 to [`MAX_SPANS`] disjoint spans.
        spans: Vec<RangeInclusive<u64>>,
    },
    /// Get the token and the stamp of each record in [`Ranges::within`] the span from both replicas.
    List {
        /// The span.
        span: RangeInclusive<u64>,
        /// The maximum number of records in each listing. A truncated listing must be marked as
        /// incomplete.
        limit: usize,
    },
    /// Get an [`Overview`] of all ranges from the peer.
    Overview {
        /// The salt of the short digests.
        salt: u64,
    },
    /// Get a sketch of [`SKETCH_CELLS`](crate::SKETCH_CELLS) cells for each group of buckets from both
    /// replicas. It covers those records of the buckets that are in the ranges.
    Sketches {
        /// 1 to [`MAX_GROUPS`](crate::MAX_GROUPS) disjoint groups of buckets.
        groups: Vec<Vec<u16>>,
    },
    /// Fetch all records at these tokens from the peer and merge them into this replica, in as many
    /// messages as necessary.
    Pull {
        /// Distinct tokens in the ranges.
        tokens: Vec<u64>,
    },
    /// Send all records at these tokens to the peer, which merges them, in as many messages as
    /// necessary.
    Push {
        /// Distinct tokens in the ranges.
        tokens: Vec<u64>,
    },
    /// The exchange has ended. This action comes exactly once, and last.
    Done(Summary),
}

/// How an [`Exchange`] ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExchangeOutcome {
    /// All ranges were compared, and all differing records were transferred.
    #[default]
    Complete,
    /// All ranges were compared, but some differing records could not be transferred; see
    /// [`Summary::left`].
    Partial,
    /// [`Limits::max_records`] was reached; more records may differ.
    Truncated,
    /// The driver reported [`ExchangeEvent::Aborted`], or the peer's response did not match the
    /// request.
    Aborted,
}

/// The result of an [`Exchange`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// How it ended.
    pub outcome: ExchangeOutcome,
    /// The number of records compared, by digest or individually. Where the replicas have different
    /// counts, the larger one is used.
    pub compared: u64,
    /// Records pulled.
    pub pulled: usize,
    /// Records pushed.
    pub pushed: usize,
    /// The number of records (or tokens with records) that were skipped because they were
    /// unreadable or rejected.
    pub left: usize,
    /// The number of spans whose digests differed although their listings were equal. A write
    /// between the digest and the listing can cause this. If it keeps happening for the same spans,
    /// a stored digest does not match its records.
    pub unexplained: u64,
    /// The token at which the next exchange with this peer should start. Resuming there ensures
    /// that every range is eventually compared, even with many differences or an unreadable record.
    pub resume_at: u64,
}

impl Summary {
    /// Counts the records that a pull moved, and those that it did not.
    pub(crate) fn count_pulled(&mut self, records: usize, left: usize) {
        self.pulled = self.pulled.saturating_add(records);
        self.left = self.left.saturating_add(left);
    }

    /// Counts the records that a push moved, and those that it did not.
    pub(crate) fn count_pushed(&mut self, records: usize, left: usize) {
        self.pushed = self.pushed.saturating_add(records);
        self.left = self.left.saturating_add(left);
    }

    /// Returns the final summary. `Complete` becomes `Partial` if any records were skipped.
    pub(crate) fn ended(self, outcome: ExchangeOutcome, resume_at: u64) -> Self {
        let outcome = match outcome {
            ExchangeOutcome::Complete if self.left > 0 => ExchangeOutcome::Partial,
            outcome => outcome,
        };
        Self { outcome, resume_at, ..self }
    }

    fn moved(&self) -> usize {
        self.pulled.saturating_add(self.pushed)
    }
}

#[derive(Clone, Copy, Debug)]
enum Work {
    Compare(Span),
    List(Span),
}

impl Work {
    fn first_token(self) -> u64 {
        match self {
            Self::Compare(span) | Self::List(span) => span.first,
        }
    }
}

/// The response that an exchange is waiting for.
#[derive(Clone, Debug)]
enum Awaited {
    Digests(Vec<Span>),
    Listing(Span),
    Pulling { push: Vec<u64>, cut_at: Option<u64>, span: Span },
    Pushing { cut_at: Option<u64>, span: Span },
    Nothing,
}

/// An anti-entropy exchange between this node and one peer. It compares digests and record listings
/// of the token ranges that both own.
///
/// This node sends all requests; the peer only responds. If the replicas are equal, one digest is
/// enough. `S` is a record's stamp, such as its version: a greater stamp is newer, and equal stamps
/// mean the same record.
#[derive(Clone, Debug)]
pub struct Exchange<S> {
    ranges: Ranges,
    limits: Limits,
    start_at: u64,
    whole: bool, // true until the first response, which is one digest of all ranges
    work: VecDeque<Work>, // in token order, starting at `start_at` and wrapping around
    awaited: Awaited,
    sum: Summary,
    actions: VecDeque<ExchangeAction>,
    stamps: std::marker::PhantomData<S>,
}

impl<S: Clone + Ord> Exchange<S> {
    /// Starts an exchange over all `ranges`, in token order, beginning at `resume_at` and wrapping
    /// around. Pass the [`Summary::resume_at`] of the previous exchange with this peer, or any
    /// token if there was none.
    ///
    /// # Panics
    /// If [`Limits::max_records`] is zero.
    #[must_use]
    pub fn start(ranges: Ranges, limits: Limits, resume_at: u64) -> Self {
        assert!(limits.max_records > 0, "max_records is zero");
        let work = ranges.hull().map(Work::Compare).into_iter().collect();
        let mut exchange = Self {
            ranges,
            limits,
            start_at: resume_at,
            whole: true,
            work,
            awaited: Awaited::Nothing,
            sum: Summary::default(),
            actions: VecDeque::new(),
            stamps: std::marker::PhantomData,
        };
        exchange.ask();
        exchange
    }

    /// Handles the result of the most recent action. Any other event is ignored.
    pub fn handle(&mut self, event: ExchangeEvent<S>) {
        let event = if buggify!(AbortExchange) { ExchangeEvent::Aborted } else { event };
        match (std::mem::replace(&mut self.awaited, Awaited::Nothing), event) {
            (Awaited::Nothing, _) => {}
            (awaited, ExchangeEvent::Aborted) => self.abort(&awaited),
            (Awaited::Digests(spans), ExchangeEvent::Digests { local, remote }) => {
                self.compare(spans, &local, &remote);
            }
            (Awaited::Listing(span), ExchangeEvent::Listed { local, remote }) => {
                self.plan(span, local, remote);
            }
            (Awaited::Pulling { push, cut_at, span }, ExchangeEvent::Pulled { records, left }) => {
                self.sum.count_pulled(records, left);
                self.push(push, cut_at, span);
            }
            (Awaited::Pushing { cut_at, .. }, ExchangeEvent::Pushed { records, left }) => {
                self.sum.count_pushed(records, left);
                self.go_on(cut_at);
            }
            (awaited, _) => self.awaited = awaited,
        }
    }

    /// The next action; `None` until the next event.
    pub fn poll_action(&mut self) -> Option<ExchangeAction> {
        self.actions.pop_front()
    }

    fn compare(&mut self, spans: Vec<Span>, local: &[Digest], remote: &[Digest]) {
        if local.len() != spans.len() || remote.len() != spans.len() {
            return self.abort(&Awaited::Digests(spans));
        }
        let mut finer = Vec::new();
        for (&span, (local, remote)) in spans.iter().zip(local.iter().zip(remote)) {
            if local == remote {
                self.sum.compared = self.sum.compared.saturating_add(local.count);
            } else if local.count.max(remote.count) <= self.limits.leaf_records {
                finer.push(Work::List(span));
            } else if is_mostly_missing(local, remote) {
                finer.extend(self.divide_for_transfer(span, local.count.max(remote.count)));
            } else {
                finer.extend(self.divide(span, FANOUT));
            }
        }
        self.whole = false;
        self.put_first(finer);
        self.ask();
    }

    fn plan(&mut self, span: Span, local: Listing<S>, remote: Listing<S>) {
        let as_requested = |items: &[(u64, S)]| {
            items.iter().all(|&(token, _)| {
                (span.first..=span.last).contains(&token) && self.ranges.contains(token)
            })
        };
        if !as_requested(&local.items) || !as_requested(&remote.items) {
            return self.abort(&Awaited::Listing(span));
        }
        let complete = local.complete && remote.complete;
        if !complete && span.first != span.last {
            let finer = self.divide(span, FANOUT);
            self.put_first(finer);
            return self.ask();
        }
        let listed = local.items.len().max(remote.items.len());
        self.sum.compared = self.sum.compared.saturating_add(listed as u64);
        let mut transfers = if complete {
            difference(local.items, remote.items)
        } else {
            // One token has more keys than a listing may have, and cannot be divided further.
            vec![Transfer::everything(span.first, local.items.len(), remote.items.len())]
        };
        if transfers.is_empty() {
            self.sum.unexplained += 1;
            return self.ask();
        }
        transfers.sort_unstable_by_key(|m| m.token.wrapping_sub(self.start_at));
        let cut_at = self.cut(&mut transfers);
        let (pull, push) = by_direction(&transfers);
        if pull.is_empty() {
            return self.push(push, cut_at, span);
        }
        self.awaited = Awaited::Pulling { push, cut_at, span };
        self.actions.push_back(ExchangeAction::Pull { tokens: pull });
    }

    /// Keeps the transfers that the limit allows; returns the token of the first one that was cut.
    fn cut(&self, transfers: &mut Vec<Transfer>) -> Option<u64> {
        let moved = self.sum.moved();
        let allowed = self.limits.max_records.saturating_sub(moved);
        let mut records = 0;
        let fit = transfers.iter().take_while(|m| {
            records += m.records();
            records <= allowed
        });
        // The keys of one token can exceed the limit. The first transfer always runs, or they would never move.
        let kept = fit.count().max(usize::from(moved == 0));
        let cut_at = transfers.get(kept).map(|m| m.token);
        transfers.truncate(kept);
        cut_at
    }

    fn push(&mut self, tokens: Vec<u64>, cut_at: Option<u64>, span: Span) {
        if tokens.is_empty() {
            return self.go_on(cut_at);
        }
        self.awaited = Awaited::Pushing { cut_at, span };
        self.actions.push_back(ExchangeAction::Push { tokens });
    }

    fn go_on(&mut self, cut_at: Option<u64>) {
        match cut_at {
            Some(token) => self.finish(ExchangeOutcome::Truncated, token),
            None => self.ask(),
        }
    }

    /// Sends the next request, or ends the exchange if there is none or the limit is reached.
    fn ask(&mut self) {
        let Some(&next) = self.work.front() else {
            return self.finish(ExchangeOutcome::Complete, self.start_at);
        };
        if self.sum.moved() >= self.limits.max_records {
            return self.finish(ExchangeOutcome::Truncated, next.first_token());
        }
        if let Work::List(span) = next {
            self.work.pop_front();
            self.awaited = Awaited::Listing(span);
            let limit = usize::try_from(self.max_listed()).unwrap_or(usize::MAX);
            self.actions.push_back(ExchangeAction::List { span: span.to_range(), limit });
            return;
        }
        let mut spans = Vec::new();
        while spans.len() < MAX_SPANS {
            let Some(&Work::Compare(span)) = self.work.front() else { break };
            self.work.pop_front();
            spans.push(span);
        }
        let asked = spans.iter().map(|span| span.to_range()).collect();
        self.awaited = Awaited::Digests(spans);
        self.actions.push_back(ExchangeAction::Digests { spans: asked });
    }

    /// The parts of a span to compare; a single token is listed.
    fn divide(&self, span: Span, parts: usize) -> Vec<Work> {
        let Some(parts) = self.ranges.split(span, parts) else { return vec![Work::List(span)] };
        let parts = if self.whole { rotate(parts, self.start_at) } else { parts };
        parts.into_iter().map(Work::Compare).collect()
    }

    /// Divides a span with this many records, most of which must be transferred. Each list costs several round trips and
    /// a sync, so the lists should be nearly full.
    fn divide_for_transfer(&self, span: Span, records: u64) -> Vec<Work> {
        let max_listed = self.max_listed();
        if records <= max_listed - max_listed / 16 {
            return vec![Work::List(span)];
        }
        let lists = records.div_ceil(max_listed - max_listed / 4);
        // Leave a full division for the last level.
        let parts = if lists > FANOUT as u64 { lists.div_ceil(FANOUT as u64) } else { lists };
        self.divide(span, usize::try_from(parts).map_or(FANOUT, |parts| parts.clamp(2, FANOUT)))
    }

    /// The limit of a list. It exceeds the size of a leaf, because records may be added after they were counted.
    fn max_listed(&self) -> u64 {
        self.limits.leaf_records.saturating_mul(2).max(16)
    }

    fn put_first(&mut self, finer: Vec<Work>) {
        for work in finer.into_iter().rev() {
            self.work.push_front(work);
        }
    }

    fn abort(&mut self, during: &Awaited) {
        let failed = match during {
            // The first request is for all ranges, so the span with the problem is unknown.
            Awaited::Nothing => None,
            Awaited::Digests(_) if self.whole => None,
            Awaited::Digests(spans) => spans.first().copied(),
            Awaited::Listing(span)
            | Awaited::Pulling { span, .. }
            | Awaited::Pushing { span, .. } => Some(*span),
        };
        self.finish(
            ExchangeOutcome::Aborted,
            failed.map_or(self.start_at, |s| s.last.wrapping_add(1)),
        );
    }

    fn finish(&mut self, outcome: ExchangeOutcome, resume_at: u64) {
        self.awaited = Awaited::Nothing;
        self.work.clear();
        self.actions.push_back(ExchangeAction::Done(self.sum.ended(outcome, resume_at)));
    }
}

/// Orders the spans by token, beginning at `start_at` and wrapping around. The span that contains
/// `start_at` is split there.
fn rotate(spans: Vec<Span>, start_at: u64) -> Vec<Span> {
    let mut after = Vec::new();
    let mut before = Vec::new();
    for Span { first, last } in spans {
        if first >= start_at {
            after.push(Span { first, last });
        } else if last < start_at {
            before.push(Span { first, last });
        } else {
            after.push(Span { first: start_at, last });
            before.push(Span { first, last: start_at - 1 });
        }
    }
    after.append(&mut before);
    after
}

/// Whether one side lacks at least half of the other's records, as during a rebuild.
fn is_mostly_missing(local: &Digest, remote: &Digest) -> bool {
    let missing = local.count.abs_diff(remote.count);
    missing >= MIN_MISSING_RECORDS.max(local.count.min(remote.count))
}

#[cfg(test)]
mod tests;
