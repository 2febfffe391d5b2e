//! An anti-entropy exchange with one peer that compares sketches. Its cost is proportional to the
//! number of differences.
//!
//! The 2-byte digests of the buckets are salted, so the next pass reveals a difference that a collision has hidden. The sketches
//! of several differing buckets are added up, aiming at 26 differences per sum, which can be decoded 99% of the time. A sum that
//! cannot be decoded is split, and if even single buckets fail, their records are listed. A decoded entry has a token and a
//! timestamp, which shows the newer side without a round trip.
//!
//! Streaming a sketch in pieces, as Yang, Gilad and Alizadeh do, would save a fifth of the bytes, but add a round trip per
//! piece.

use std::collections::{BTreeSet, VecDeque};

use quorate_planted::{buggify, planted};
use quorate_record::{Difference, Digest, Sketch, Symbol};

use crate::buckets::{BUCKETS, bucket_of, bucket_span, short_digest};
use crate::difference::{Transfer, by_direction};
use crate::exchange::{Exchange, ExchangeAction, ExchangeEvent, ExchangeOutcome, Limits, Summary};
use crate::ranges::Ranges;

/// The number of cells in the sketches of an exchange. A store should maintain sketches of this size.
pub const SKETCH_CELLS: usize = 64;

/// The maximum number of bucket groups in one sketch request.
pub const MAX_GROUPS: usize = 128;

/// The target number of differing symbols per group. At this number, 99% of sketches can be
/// decoded.
const GROUP_SYMBOLS: f64 = 26.0;

/// A key that is stale on one side contributes two symbols.
const KEY_SYMBOLS: f64 = 2.0;

/// The maximum number of buckets to list before fetching a new overview, because concurrent
/// exchanges with other nodes may have repaired the rest.
const LISTED_BUCKETS: usize = 64;

/// [`Limits::leaf_records`] of the lists.
const LEAF_RECORDS: u64 = 512;

/// One replica's digests of the ranges that it shares with its peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overview {
    /// The digest of all ranges.
    pub whole: Digest,
    /// The [short digest](short_digest) of each of [`Ranges::buckets`]. Empty if the requester's
    /// digest of all ranges equals `whole`.
    pub short: Vec<u16>,
}

/// A replica's summary of a group of buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSketch {
    /// The digest of their records.
    pub digest: Digest,
    /// The sketch of their records.
    pub sketch: Sketch,
}

/// The number of keys in which the replicas differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Differing {
    /// The number of keys.
    pub keys: u64,
    /// `true` if `keys` is an exact count, `false` if it is an estimate.
    pub counted: bool,
}

/// The progress with one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BucketState {
    Open,
    /// Its short digests were equal under one salt, which may be a collision.
    OnceEqual,
    /// Its short digests were equal with two salts, or its differing records were transferred.
    Settled,
}

#[derive(Clone, Debug)]
/// The response that an exchange is waiting for.
enum Awaited<S> {
    Overview,
    Sketches(Vec<Vec<u16>>),
    Pulling {
        push: Vec<u64>,
    },
    Pushing,
    /// A response for the nested exchange that compares listings.
    Listing(Box<Exchange<S>>),
    Nothing,
}

/// An anti-entropy exchange between this node and one peer over the ranges that both own. It finds
/// the differing records by comparing sketches of the buckets whose digests differ. Buckets with
/// too many differences for a sketch fall back to an [`Exchange`].
///
/// The exchange runs in passes until every bucket is either equal or repaired. Each pass begins by
/// requesting an overview (the digests of all buckets). If the replicas are equal, that is the only
/// request, and the response is a single digest.
#[derive(Clone, Debug)]
pub struct SketchExchange<S> {
    ranges: Ranges,
    buckets: Vec<u16>,
    states: Vec<BucketState>,
    start_at: u64,
    seed: u64,
    passes: u64,
    awaited: Awaited<S>,
    /// The buckets of this pass.
    batch: Vec<u16>,
    /// Groups of these buckets whose sketches are still to be requested.
    groups: VecDeque<Vec<u16>>,
    transfers: Vec<Transfer>,
    /// The digests of both sides outside of the batch, if the batch has all differing buckets.
    rest: Option<(Digest, Digest)>,
    to_list: Vec<u16>,
    prefers_lists: bool,
    /// The purge horizons of this node and of the peer.
    purge_horizons: (u64, u64),
    /// Whether no record is pulled that this node lacks below its horizon.
    skips_deleted: bool,
    /// The expected number of symbols in a differing bucket.
    bucket_symbols: f64,
    differing: Option<Differing>,
    sum: Summary,
    actions: VecDeque<ExchangeAction>,
}

impl<S: Clone + Ord> SketchExchange<S> {
    /// Starts an exchange over all `ranges`, beginning with the bucket that contains the token
    /// `resume_at`; see [`Summary::resume_at`]. Use a different `seed` for each exchange: the salts
    /// of the short digests are derived from it.
    #[must_use]
    pub fn start(ranges: Ranges, resume_at: u64, seed: u64) -> Self {
        let buckets = ranges.buckets();
        let first = buckets.partition_point(|bucket| *bucket < bucket_of(resume_at));
        let states = vec![BucketState::Open; buckets.len()];
        let mut exchange = Self {
            ranges,
            start_at: buckets.get(first).map_or(0, |bucket| *bucket_span(*bucket).start()),
            buckets,
            states,
            seed,
            passes: 0,
            awaited: Awaited::Nothing,
            batch: Vec::new(),
            groups: VecDeque::new(),
            transfers: Vec::new(),
            rest: None,
            to_list: Vec::new(),
            prefers_lists: false,
            purge_horizons: (0, 0),
            skips_deleted: false,
            bucket_symbols: 0.0,
            differing: None,
            sum: Summary::default(),
            actions: VecDeque::new(),
        };
        exchange.next_pass();
        exchange
    }

    /// Sets the purge horizons of this node (`here`) and the peer (`there`); zero means none. A
    /// node may have purged tombstones older than its horizon, so such a tombstone is not treated
    /// as a difference if only the other node has it. The driver must omit these tombstones from
    /// listings itself.
    #[must_use]
    pub fn leaving_out_forgotten(self, here: u64, there: u64) -> Self {
        Self { purge_horizons: (here, there), ..self }
    }

    /// Updates the purge horizons. From now on, values are treated like tombstones if this node lacks them below its horizon. It
    /// would reject them, and only the peer can tell whether they have expired or must be deleted.
    pub fn set_purge_horizons(&mut self, here: u64, there: u64) {
        self.purge_horizons = (here, there);
        self.skips_deleted = true;
    }

    /// Handles the result of the most recent action. Any other event is ignored.
    pub fn handle(&mut self, event: ExchangeEvent<S>) {
        let event = if buggify!(AbortExchange) { ExchangeEvent::Aborted } else { event };
        match (std::mem::replace(&mut self.awaited, Awaited::Nothing), event) {
            (Awaited::Nothing, _) => {}
            (Awaited::Listing(mut listing), event) => {
                listing.handle(event);
                self.follow(listing);
            }
            (_, ExchangeEvent::Aborted) => self.finish(ExchangeOutcome::Aborted),
            (Awaited::Overview, ExchangeEvent::Overview { local, remote }) => {
                self.select_buckets(&local, &remote);
            }
            (Awaited::Sketches(groups), ExchangeEvent::Sketches { local, remote }) => {
                self.decode(groups, local, remote);
            }
            (Awaited::Pulling { push }, ExchangeEvent::Pulled { records, left }) => {
                self.sum.count_pulled(records, left);
                self.push(push);
            }
            (Awaited::Pushing, ExchangeEvent::Pushed { records, left }) => {
                self.sum.count_pushed(records, left);
                self.list();
            }
            (awaited, _) => self.awaited = awaited,
        }
    }

    /// The next action; `None` until the next event.
    pub fn poll_action(&mut self) -> Option<ExchangeAction> {
        self.actions.pop_front()
    }

    /// The number of keys that differed when the exchange started; `None` until the first overview
    /// arrives.
    #[must_use]
    pub fn differing(&self) -> Option<Differing> {
        self.differing
    }

    fn next_pass(&mut self) {
        self.passes += 1;
        if self.buckets.is_empty() {
            return self.finish(ExchangeOutcome::Complete);
        }
        self.awaited = Awaited::Overview;
        self.actions.push_back(ExchangeAction::Overview { salt: self.salt() });
    }

    fn salt(&self) -> u64 {
        self.seed.wrapping_add(self.passes.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn select_buckets(&mut self, local: &[Digest], remote: &Overview) {
        if self.passes == 1 {
            self.sum.compared = remote.whole.count;
        }
        if remote.short.is_empty() {
            self.differing.get_or_insert(Differing { keys: 0, counted: true });
            return self.finish(ExchangeOutcome::Complete);
        }
        if local.len() != self.buckets.len() || remote.short.len() != self.buckets.len() {
            return self.finish(ExchangeOutcome::Aborted);
        }
        let salt = self.salt();
        let mut differing = Vec::new();
        let mut seem_equal = Digest::default();
        let mut all_open = true;
        for (at, (digest, short)) in local.iter().zip(&remote.short).enumerate() {
            let state = &mut self.states[at];
            if short_digest(digest, salt) == *short {
                seem_equal = seem_equal.combine(*digest);
                *state = if *state == BucketState::Open {
                    BucketState::OnceEqual
                } else {
                    BucketState::Settled
                };
            } else if *state == BucketState::Settled {
                all_open = false; // changed by a write after it was compared
            } else {
                differing.push(self.buckets[at]);
            }
        }
        let keys = estimate(differing.len(), self.buckets.len());
        if self.differing.is_none() {
            #[expect(clippy::cast_possible_truncation, reason = "some tens of thousands at most")]
            let rounded = keys.round() as u64;
            self.differing = Some(Differing { keys: rounded, counted: false });
        }
        let start = differing.partition_point(|b| *b < bucket_of(self.start_at));
        differing.rotate_left(start);
        self.rest = None;
        if self.prefers_lists {
            differing.truncate(LISTED_BUCKETS);
            self.to_list.clone_from(&differing);
            self.batch = differing;
            return self.list();
        }
        // Buckets left over from an earlier pass still have the density that was estimated then.
        let symbols = KEY_SYMBOLS * keys / differing.len().max(1) as f64;
        self.bucket_symbols = self.bucket_symbols.max(symbols);
        #[expect(clippy::cast_possible_truncation, reason = "at most GROUP_SYMBOLS")]
        let size = ((GROUP_SYMBOLS / self.bucket_symbols).round() as usize).clamp(1, BUCKETS);
        let is_all = all_open && differing.len() <= MAX_GROUPS * size;
        differing.truncate(MAX_GROUPS * size);
        self.rest = is_all.then_some((seem_equal, remote.whole));
        self.groups = differing.chunks(size).map(<[u16]>::to_vec).collect();
        planted!(StreamSkipsRange, self.groups.pop_back());
        self.batch = differing;
        self.ask_for_sketches();
    }

    fn ask_for_sketches(&mut self) {
        if self.groups.is_empty() {
            return self.move_records();
        }
        let most = self.groups.len().min(MAX_GROUPS);
        let groups: Vec<Vec<u16>> = self.groups.drain(..most).collect();
        self.awaited = Awaited::Sketches(groups.clone());
        self.actions.push_back(ExchangeAction::Sketches { groups });
    }

    fn decode(&mut self, groups: Vec<Vec<u16>>, local: Vec<GroupSketch>, remote: Vec<GroupSketch>) {
        let as_requested = |of: &[GroupSketch]| {
            let full = |it: &GroupSketch| it.sketch.cells().len() == SKETCH_CELLS;
            of.len() == groups.len() && of.iter().all(full)
        };
        if !as_requested(&local) || !as_requested(&remote) {
            return self.finish(ExchangeOutcome::Aborted);
        }
        let asked = groups.len();
        let mut failed = Vec::new();
        for ((group, here), there) in groups.into_iter().zip(local).zip(remote) {
            let mut sketch = here.sketch;
            sketch.subtract(&there.sketch);
            let decoded = if buggify!(SketchFails) { None } else { sketch.decode() };
            match decoded.filter(|it| self.is_within(&group, it)) {
                None => failed.push(group),
                Some(found) => {
                    if let Some((_, rest)) = &mut self.rest {
                        rest.xor ^= there.digest.xor;
                        rest.count = rest.count.wrapping_sub(there.digest.count);
                    }
                    if found == Difference::default() && here.digest != there.digest {
                        // The sketch does not match its records, or a write came between the two.
                        self.to_list.extend(group);
                    } else {
                        self.transfers.extend(transfers(&self.without_purged(found)));
                    }
                }
            }
        }
        if failed.len() > 8 && 2 * failed.len() > asked {
            // There are many more differences than estimated, so further sketches would fail too.
            self.prefers_lists = true;
            self.to_list.extend(failed.into_iter().flatten());
        } else {
            for group in failed {
                match group.len() {
                    1 => self.to_list.extend(group),
                    len => self.groups.extend(group.chunks(len.div_ceil(3)).map(<[u16]>::to_vec)),
                }
            }
        }
        self.ask_for_sketches();
    }

    fn without_purged(&self, mut found: Difference) -> Difference {
        let (here, there) = self.purge_horizons;
        let tokens = |of: &[Symbol]| of.iter().map(|it| it.token).collect::<BTreeSet<_>>();
        let on_both = tokens(&found.local);
        let others = tokens(&found.remote);
        let is_purged = |it: &Symbol, by: u64, has: &BTreeSet<u64>| {
            it.timestamp < by && !has.contains(&it.token)
        };
        found.local.retain(|it| !(it.is_tombstone() && is_purged(it, there, &others)));
        found.remote.retain(|it| {
            !((it.is_tombstone() || self.skips_deleted) && is_purged(it, here, &on_both))
        });
        found
    }

    /// Whether all decoded tokens are in the requested group.
    fn is_within(&self, group: &[u16], found: &Difference) -> bool {
        let mut tokens = found.local.iter().chain(&found.remote).map(|symbol| symbol.token);
        tokens.all(|token| group.contains(&bucket_of(token)) && self.ranges.contains(token))
    }

    fn move_records(&mut self) {
        let transfers = std::mem::take(&mut self.transfers);
        if self.passes == 1 && self.rest.is_some() && self.to_list.is_empty() {
            self.differing = Some(Differing { keys: transfers.len() as u64, counted: true });
        }
        let (pull, push) = by_direction(&transfers);
        if pull.is_empty() {
            return self.push(push);
        }
        self.awaited = Awaited::Pulling { push };
        self.actions.push_back(ExchangeAction::Pull { tokens: pull });
    }

    fn push(&mut self, tokens: Vec<u64>) {
        if tokens.is_empty() {
            return self.list();
        }
        self.awaited = Awaited::Pushing;
        self.actions.push_back(ExchangeAction::Push { tokens });
    }

    /// Lists the buckets whose sketches could not be decoded, or ends the pass.
    fn list(&mut self) {
        if self.to_list.is_empty() {
            return self.end_pass();
        }
        self.rest = None;
        // A request covers a contiguous span, so it also compares the buckets between the ones to
        // list. Taking an ascending run that does not wrap around keeps those extra buckets few.
        let first = bucket_of(self.start_at);
        self.to_list.sort_unstable_by_key(|bucket| (*bucket < first, *bucket));
        let ascending = self.to_list.windows(2).take_while(|pair| pair[0] < pair[1]).count() + 1;
        let rest = self.to_list.split_off(ascending.min(LISTED_BUCKETS));
        let buckets = std::mem::replace(&mut self.to_list, rest);
        let first = buckets[0];
        let last = buckets[buckets.len() - 1];
        let span = *bucket_span(first).start()..=*bucket_span(last).end();
        let parts: Vec<_> = self.ranges.within(&span).collect();
        let leaf_records = if buggify!(SmallLeaf) { 1 } else { LEAF_RECORDS };
        let limits = Limits { leaf_records, max_records: usize::MAX };
        self.follow(Box::new(Exchange::start(Ranges::new(parts), limits, 0)));
    }

    fn follow(&mut self, mut listing: Box<Exchange<S>>) {
        match listing.poll_action() {
            Some(ExchangeAction::Done(of_listing)) => {
                self.sum.count_pulled(of_listing.pulled, of_listing.left);
                self.sum.count_pushed(of_listing.pushed, 0);
                self.sum.unexplained += of_listing.unexplained;
                match of_listing.outcome {
                    ExchangeOutcome::Aborted => self.finish(ExchangeOutcome::Aborted),
                    _ => self.list(),
                }
            }
            // `None` if the listing ignored the event.
            action => {
                self.actions.extend(action);
                self.awaited = Awaited::Listing(listing);
            }
        }
    }

    fn end_pass(&mut self) {
        let batch: BTreeSet<u16> = std::mem::take(&mut self.batch).into_iter().collect();
        for (bucket, state) in self.buckets.iter().zip(&mut self.states) {
            if batch.contains(bucket) {
                *state = BucketState::Settled;
            }
        }
        let others_equal = self.rest.take().is_some_and(|(local, remote)| local == remote);
        if others_equal || self.states.iter().all(|state| *state == BucketState::Settled) {
            return self.finish(ExchangeOutcome::Complete);
        }
        self.next_pass();
    }

    fn finish(&mut self, outcome: ExchangeOutcome) {
        let last = self.batch.last().map(|bucket| bucket_span(*bucket).end().wrapping_add(1));
        self.awaited = Awaited::Nothing;
        let resume_at = match outcome {
            ExchangeOutcome::Aborted => last.unwrap_or(self.start_at),
            _ => self.start_at,
        };
        self.actions.push_back(ExchangeAction::Done(self.sum.ended(outcome, resume_at)));
    }
}

/// The expected number of uniformly distributed keys that occupy `touched` of all buckets (coupon
/// collector's problem).
fn estimate(touched: usize, buckets: usize) -> f64 {
    (0..touched).map(|before| buckets as f64 / (buckets - before) as f64).sum()
}

/// The transfers that a decoded difference requires, by token. Two records with the same timestamp move
/// in both directions, and the receiver compares them.
fn transfers(found: &Difference) -> impl Iterator<Item = Transfer> {
    let all: BTreeSet<u64> =
        found.local.iter().chain(&found.remote).map(|symbol| symbol.token).collect();
    all.into_iter().map(|token| {
        let of = |symbols: &[crate::Symbol]| {
            let from = symbols.partition_point(|symbol| symbol.token < token);
            let to = symbols.partition_point(|symbol| symbol.token <= token);
            (to - from, symbols[from..to].first().map(|symbol| symbol.timestamp))
        };
        planted!(AbsentIsEqual, {
            if of(&found.local).0 + of(&found.remote).0 == 1 {
                return Transfer { token, pull: 0, push: 0 };
            }
        });
        match (of(&found.local), of(&found.remote)) {
            ((0 | 1, here), (0 | 1, there)) if here < there => Transfer { token, pull: 1, push: 0 },
            ((0 | 1, here), (0 | 1, there)) if here > there => Transfer { token, pull: 0, push: 1 },
            ((local, _), (remote, _)) => Transfer::everything(token, local, remote),
        }
    })
}

#[cfg(test)]
mod tests;
