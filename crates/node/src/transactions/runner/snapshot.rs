//! The fast path of a read-only transaction: it reads its keys, and then checks that their versions are unchanged.
//!
//! This is an [attempt](super::attempt) without the state that each key needs for locks and retries, which would cost more than the
//! reads. After a lock, a change or a failure, the transaction starts again as an attempt.
//!
//! Pipelined reads need only their order. Such a batch instead drops its commands from the first of those keys on.

use std::{collections::BTreeSet, mem, sync::Arc, time::Duration};

use quorate_planted::planted;
use quorate_record::{Key, Record, Timestamp, Version};

use quorate_redis::Completion;

use super::{Runner, attempt::has_recent_commit, memory::max_open_steps};
use crate::{
    MAX_TRANSACTION_READ_BYTES, RedisReply,
    api::{
        delegation::MAX_DELEGATED_KEYS,
        peer::value_bytes,
        step::{StepOutcome, StepReply},
    },
    context::Context,
    request::{
        TimeoutScale,
        header::{Header, Mode},
        participants::majorities,
    },
    transactions::{
        StepReads,
        member::{Member, Place},
        pass::Pass,
    },
};

/// A reader whose timeout has fewer round trips has no time to lock its keys in stages.
const STAGED_ROUND_TRIPS: u32 = 32;
/// The keys of a snapshot are hot if transactions have recently written one in this many.
const HOT_KEYS_DIVISOR: usize = 4;

#[derive(Debug)]
pub(super) struct Snapshot {
    request: u64,
    /// In the order of the keys. Each has the result of its first read once that has ended.
    reads: Vec<(Key, Record)>,
    /// The number of steps without a result. Their ids are consecutive.
    open: usize,
    is_confirming: bool,
    /// Whether a read has found a lock or a change. The snapshot then only serves to choose the locks.
    has_conflict: bool,
    /// For pipelined reads, the keys at which the batch must end.
    unusable: BTreeSet<Key>,
    read_bytes: usize,
    epoch: u64,
}

impl Runner {
    /// Starts a transaction that needs no locks yet, and has its memory.
    pub(super) fn begin_reading(&mut self, request: u64, cx: &mut Context<'_>) {
        let member = &self.members[&request];
        // A snapshot reads all of its keys at once.
        let is_too_large = cx.memory.sizes.has_large_values()
            && member.keys.keys().map(|it| cx.large_bytes(it)).sum::<usize>()
                > MAX_TRANSACTION_READ_BYTES;
        if is_too_large
            || !(1..=max_open_steps(cx)).contains(&member.keys.len())
            || !member.program.only_reads()
        {
            return self.begin(vec![request], None, cx);
        }
        let reads: Vec<_> = member.keys.keys().map(|key| (key.clone(), never_written())).collect();
        self.counters.attempts += 1;
        let open = 0;
        let epoch = cx.epoch.number;
        self.read_all(
            Snapshot {
                request,
                reads,
                open,
                is_confirming: false,
                has_conflict: false,
                unusable: BTreeSet::new(),
                read_bytes: 0,
                epoch,
            },
            cx,
        );
    }

    fn read_all(&mut self, mut snapshot: Snapshot, cx: &mut Context<'_>) {
        let member = self.members.get_mut(&snapshot.request).expect("it is open");
        let quorum = majorities(cx);
        let began = cx.now.instant;
        let deadline = member.deadline;
        let header = |(key, _): &(Key, Record)| Header {
            scale: TimeoutScale::FIXED,
            commit_time: Duration::ZERO,
            request: cx.fresh_id(),
            key: key.clone(),
            quorum,
            mode: Mode::Atomic,
            began,
            deadline,
        };
        let headers: Vec<Header> = snapshot.reads.iter().map(header).collect();
        let first_step = headers[0].request;
        snapshot.open = headers.len();
        member.place = Place::Reading { first_step };
        self.reads.push(StepReads { headers, needs_only_versions: snapshot.is_confirming });
        self.snapshots.insert(first_step, snapshot);
    }

    /// Handles the end of a step. Returns its outcome if it belongs to no snapshot.
    pub(in crate::transactions) fn snapshot_step_ended(
        &mut self,
        id: u64,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) -> Option<StepOutcome> {
        let found = self.snapshots.range_mut(..=id).next_back();
        let Some((&first_step, snapshot)) =
            found.filter(|(first, it)| id - **first < it.reads.len() as u64)
        else {
            return Some(outcome);
        };
        let index = usize::try_from(id - first_step).expect("it is an index");
        snapshot.open -= 1;
        let mut can_continue = match outcome {
            Ok(StepReply::Found(found)) => {
                cx.learn_size(&snapshot.reads[index].0, found.as_ref().map_or(0, value_bytes));
                snapshot.note(index, found.unwrap_or_else(never_written))
            }
            _ => false,
        };
        if (!can_continue || snapshot.has_conflict)
            && self.members[&snapshot.request].program.pipelined_reads().is_some()
        {
            snapshot.exclude(index);
            can_continue = true;
        }
        let Snapshot { request, read_bytes, open, is_confirming, has_conflict, .. } = *snapshot;
        let may_lock_all =
            can_continue && has_conflict && should_skip_stages(&self.members[&request], cx);
        if may_lock_all && snapshot.has_hot_keys(cx) {
            self.snapshots.remove(&first_step);
            self.lock_all_keys(request, cx);
            return None;
        }
        // The remaining first reads may still show that the keys are hot.
        let is_undecided = may_lock_all && !is_confirming && open > 0;
        let can_continue = is_undecided || (can_continue && !has_conflict);
        if can_continue && (!self.hold_total(request, read_bytes, cx) || open > 0) {
            return None;
        }
        let mut snapshot = self.snapshots.remove(&first_step).expect("it was found");
        if !self.drop_unusable(&mut snapshot, cx) {
            return None;
        }
        if can_continue && !is_confirming {
            self.read_all(Snapshot { is_confirming: true, ..snapshot }, cx);
            return None;
        }
        let run = can_continue.then(|| self.pass_of(snapshot, cx)).flatten().map(|it| it.run(None));
        // Only an attempt can wait for pages, or for the memory of a reply that was built from them.
        match run.filter(|it| it.pages.needed.is_empty()).and_then(|mut it| it.results.pop()) {
            Some(result) => self.end(request, result.reply, cx),
            None => self.begin(vec![request], None, cx),
        }
        None
    }

    /// Cuts a batch of pipelined reads before the first key that it cannot use. Returns `false` if that has ended it.
    fn drop_unusable(&mut self, snapshot: &mut Snapshot, cx: &mut Context<'_>) -> bool {
        let unusable = mem::take(&mut snapshot.unusable);
        if !unusable.is_empty() {
            let member = self.members.get_mut(&snapshot.request).expect("it is open");
            member.cut_reads(|key| unusable.contains(key));
            snapshot.reads.retain(|(key, _)| member.keys.contains_key(key));
        }
        if snapshot.reads.is_empty() {
            self.end_without_reads(snapshot.request, cx);
        }
        !snapshot.reads.is_empty()
    }

    /// Ends a batch of pipelined reads without a reply to any of them. Its connection then reads the first key by itself.
    pub(super) fn end_without_reads(&mut self, request: u64, cx: &mut Context<'_>) {
        self.end(request, RedisReply::unwritten(Completion::Applied(Vec::new())), cx);
    }

    /// Queues a reader for an attempt that locks all of its keys.
    fn lock_all_keys(&mut self, request: u64, cx: &mut Context<'_>) {
        let member = self.members.get_mut(&request).expect("it is open");
        member.contended = member.keys.keys().cloned().collect();
        member.has_conflict = true;
        self.wait(request, cx);
        self.dispatch(cx);
    }

    /// Returns `None` if the transaction needs an attempt after all.
    fn pass_of(&self, snapshot: Snapshot, cx: &Context<'_>) -> Option<Pass> {
        let Snapshot { request, reads, epoch, .. } = snapshot;
        let programs = vec![(request, Arc::clone(&self.members[&request].program))];
        let visible = |(key, it): (Key, Record)| {
            (key, if it.is_absent() { it.to_bare_tombstone() } else { it })
        };
        let pass = Pass::new(0, programs, Arc::new(reads.into_iter().map(visible).collect()), cx);
        // A version does not show that its value has expired since the first read.
        let is_alive = |it: &Record| pass.time.has_expired(it.visible_expiry_ms()) == Some(false);
        (epoch == cx.epoch.number && pass.values.values().all(is_alive) && pass.is_quick())
            .then_some(pass)
    }
}

/// Whether a reader has few keys, and its timeout has few round trips because of distance.
fn should_skip_stages(member: &Member, cx: &Context<'_>) -> bool {
    member.keys.len() <= MAX_DELEGATED_KEYS
        && member.timeout < STAGED_ROUND_TRIPS * cx.distances.to_majority(cx.id)
        && !cx.distances.are_due_to_load(cx.load.is_slow)
}

impl Snapshot {
    /// Whether further passes are likely to fail too. Locks do not count, or readers would keep making each other lock.
    fn has_hot_keys(&self, cx: &Context<'_>) -> bool {
        let written = self.reads.iter().filter(|(_, it)| has_recent_commit(it, cx)).count();
        HOT_KEYS_DIVISOR * written >= self.reads.len()
    }

    /// Continues without one key, whose read has failed or found a conflict.
    fn exclude(&mut self, index: usize) {
        self.has_conflict = false;
        planted!(
            ReadBatchIgnoresChange,
            if self.is_confirming {
                return;
            }
        );
        let (key, record) = &mut self.reads[index];
        self.read_bytes -= value_bytes(&mem::replace(record, never_written()));
        self.unusable.insert(key.clone());
    }

    /// Notes the result of a read, and any conflict. Returns `false` for a record that only an attempt can handle.
    fn note(&mut self, index: usize, mut found: Record) -> bool {
        planted!(
            PassIgnoresHorizon,
            if found.version.is_buried() {
                found = never_written()
            }
        );
        let first = &mut self.reads[index].1;
        if self.is_confirming {
            planted!(SnapshotIgnoresChange, return true);
            self.has_conflict |= found.version != first.version;
            return true;
        }
        self.read_bytes += value_bytes(&found);
        *first = found;
        planted!(SnapshotIgnoresLock, return !first.is_sibling_set());
        self.has_conflict |= first.is_locked();
        !first.is_sibling_set() && self.read_bytes <= MAX_TRANSACTION_READ_BYTES
    }
}

/// The record that stands for a key with neither a record nor a purge horizon.
pub(crate) fn never_written() -> Record {
    Record::tombstone(Version::buried(Timestamp::ZERO))
}
