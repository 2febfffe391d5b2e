//! Runs the transactions of an attempt on the values of a pass. The driver does this on another thread if it may take long.

use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

use quorate_planted::planted;
use quorate_quorum::Quorum;
use quorate_record::{Key, Record, Timestamp, Writer};
use quorate_redis::{Environment, MultiOperation};

use super::{
    program::{Effect, redis::limit_size},
    values::{Values, Writes, size_bytes},
    write_groups::WriteGroups,
};
use crate::{
    MAX_TRANSACTION_BYTES, Refusal, Reply,
    api::{
        peer::value_bytes,
        roots::{has_full_root, must_wait_for_flush, pages_out, root_value},
    },
    context::{
        Context,
        absent_deletes::DeleteRecorder,
        clock::UnixTime,
        pages::{PageAccess, PageUsage, Validity},
    },
    request::{
        program::Program,
        redis::{MAX_INLINE_BYTES, redis_environment},
    },
    rounds::evaluation::{ROUND_DURATION, ROUND_REPLY_BYTES},
};

/// Even a command on a small value takes about as long as a pass over this many bytes.
const COMMAND_BYTES: usize = 128;
/// The number of results of `TIME` that a run keeps for later runs.
const MAX_KEPT_TIMES: usize = 1_024;

/// The result of a pass, and the transactions that run on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pass {
    pub(super) attempt: u64,
    /// With the ids of their requests, in order.
    pub(super) programs: Vec<(u64, Arc<Program>)>,
    /// An absent key has a tombstone with the version of its last change.
    pub(super) values: Arc<BTreeMap<Key, Record>>,
    /// The locked keys whose values have an expiry time. The atomic read has judged that of the other keys.
    pub(super) expiring: Vec<Key>,
    /// The timestamp that its writes must exceed: that of the newest record that it has read, or of the latest arrival.
    pub(super) greatest: Timestamp,
    pub(super) writer: Writer,
    pub(crate) time: UnixTime,
    pub(super) max_value_bytes: usize,
    pub(super) records_absent_deletes: bool,
    /// Whether the run computes [`WriteGroups`].
    pub(super) has_groups: bool,
    pub(super) pages: PageAccess,
    /// See [`Context::page_out_bytes`].
    pub(super) page_out_bytes: Option<u32>,
    /// The size of writes above which their collections are paged out.
    pub(super) transaction_bytes: usize,
}

/// The result of running the transactions of an attempt.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Run {
    pub(super) attempt: u64,
    pub(super) results: Vec<MemberResult>,
    /// The transactions for which the journal has no room, or the run no time.
    pub(super) deferred: Vec<u64>,
    /// Those among them that wait for the flush of a root, each with its key.
    pub(super) full_roots: Vec<(u64, Key)>,
    /// The transactions that write too much, each with the collections to page out.
    pub(super) oversized: Vec<(u64, Vec<Key>)>,
    pub(super) writes: Writes,
    pub(super) groups: WriteGroups,
    pub(super) pages: PageUsage,
    pub(super) greatest: Timestamp,
    pub(super) has_skipped_delete: bool,
    pub(super) has_skipped_large_delete: bool,
}

// No reply to a transaction has a float that differs from itself.
impl Eq for Run {}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct MemberResult {
    pub(super) request: u64,
    pub(super) reply: Reply,
    pub(super) has_written: bool,
    pub(super) write_bytes: usize,
    /// See [`Effect::used`].
    pub(super) used: Vec<(Key, bool)>,
    /// The first results of `TIME`.
    pub(super) times_us: Vec<u64>,
}

impl Pass {
    /// A pass without locks, whose transactions write nothing.
    pub(super) fn new(
        attempt: u64,
        programs: Vec<(u64, Arc<Program>)>,
        values: Arc<BTreeMap<Key, Record>>,
        cx: &Context<'_>,
    ) -> Self {
        Self {
            attempt,
            has_groups: programs.len() > 1
                || programs
                    .iter()
                    .filter_map(|(_, it)| it.redis())
                    .any(|it| !it.request_lengths().is_empty()),
            programs,
            values,
            expiring: Vec::new(),
            greatest: Timestamp::ZERO,
            writer: cx.clock().writer(),
            time: cx.unix_time(Quorum::majority(cx.ring.owners())),
            max_value_bytes: cx.requests.max_value_bytes,
            records_absent_deletes: cx.absent_deletes.are_recorded(cx.now.instant),
            pages: cx.page_access(attempt),
            page_out_bytes: cx.page_out_bytes(),
            transaction_bytes: cx
                .requests
                .trees
                .transaction_bytes
                .min(cx.transaction_limits().write_bytes()),
        }
    }

    pub(crate) fn redis_operations(&self) -> impl Iterator<Item = &MultiOperation> {
        self.programs.iter().filter_map(|(_, program)| program.redis())
    }

    /// Whether [`run`](Self::run) is quick enough for the event loop.
    pub(super) fn is_quick(&self) -> bool {
        let is_bounded = |(_, it): &(u64, Arc<Program>)| it.is_independent_of_size();
        let has_root = || self.values.values().any(|it| root_value(it).is_some());
        if !self.programs.iter().all(is_bounded) && has_root() {
            return false;
        }
        let mut passes = 0_usize;
        let mut bytes = 0;
        for operation in self.redis_operations() {
            let Some(more) = operation.passes_over_values() else { return false };
            passes += more;
            bytes += COMMAND_BYTES * operation.commands().len();
            bytes += if more > 0 { operation.size_bytes() } else { 0 };
        }
        let largest = || self.values.values().map(value_bytes).max().unwrap_or(0);
        let pass_bytes = if passes > 0 { passes.saturating_mul(largest()) } else { 0 };
        pass_bytes.saturating_add(bytes) <= MAX_INLINE_BYTES
    }

    /// Runs the transactions in order. Those that are not quick need the interpreter and the clocks of a `worker`.
    pub(crate) fn run(&self, worker: Option<&Environment<'_>>) -> Run {
        let deletes = DeleteRecorder::new(self.records_absent_deletes);
        let mut values = Values::new(&self.values, self.greatest, self.writer, self.time, &deletes);
        let expiring = |has_expired| {
            let expiry_ms = |key: &Key| self.values[key].visible_expiry_ms();
            self.expiring
                .iter()
                .filter(move |key| self.time.has_expired(expiry_ms(key)) == has_expired)
        };
        // Otherwise a node whose clock is behind would return the value again.
        let new_version = values.next_version();
        let delete = |key: &Key| {
            planted!(CommitExpiryRenames, return Record::tombstone(new_version));
            Record::tombstone(self.values[key].name().to_expired())
        };
        let expired = expiring(Some(true)).map(|key| (key.clone(), delete(key))).collect();
        values.write(expired, MAX_TRANSACTION_BYTES);
        let disputed = Vec::from_iter(expiring(None));

        let mut environment = redis_environment(worker, self.time, self.max_value_bytes);
        // A value that a read has found alive must not expire before the commands run.
        let alive = self.values.iter().filter_map(|(key, it)| {
            it.visible_expiry_ms().and_then(|_| values.get(key)?.visible_expiry_ms())
        });
        environment.now_ms =
            alive.map(|ms| ms.saturating_sub(1)).fold(environment.now_ms, u64::min);
        let mut run = Run { attempt: self.attempt, ..Run::default() };
        let mut reply_bytes = 0;
        let started = (environment.elapsed)();
        for (request, program) in &self.programs {
            let is_over = reply_bytes >= ROUND_REPLY_BYTES
                || values.write_bytes() > MAX_TRANSACTION_BYTES
                || run.pages.is_full(&self.pages)
                || (environment.elapsed)().saturating_sub(started) > ROUND_DURATION;
            if is_over && (!run.results.is_empty() || run.pages.has_missed) {
                run.deferred.push(*request);
                continue;
            }
            let ((mut effect, times_us), validity) =
                self.pages.run(&environment, &mut run.pages, |it| {
                    self.run_one(*request, program, &values, it)
                });
            let full = self.full_root(program, &effect, &values);
            let validity = match (validity, full.as_ref().and_then(|key| values.get(key))) {
                (Ok(Validity::Valid), Some(root)) => self.pages.check_flush(root).and(validity),
                _ => validity,
            };
            match (validity, full) {
                (Ok(Validity::Valid), None) => {}
                (Ok(_), full) => {
                    run.full_roots.extend(full.map(|key| (*request, key)));
                    run.deferred.push(*request);
                    continue;
                }
                (Err(fault), _) => {
                    effect =
                        Effect { reply: program.page_failure(fault), ..effect }.without_writes()
                }
            }
            let is_used = |key: &&Key| {
                program.keys().contains_key(key) || effect.used.iter().any(|it| it.0 == **key)
            };
            if disputed.iter().any(is_used) {
                effect = Effect { reply: Refusal::ClockAhead.into(), ..effect }.without_writes();
            }
            let Effect { reply, writes, used } = effect;
            let request = *request;
            let has_written = !writes.is_empty();
            let write_bytes = size_bytes(writes.iter());
            let spared_bytes = self.spared_bytes(program, &writes);
            if spared_bytes > 0 {
                run.oversized.push((request, writes.keys().cloned().collect()));
            }
            // Paging out takes far less memory than a large commit.
            let fits_when_paged_out = write_bytes > MAX_TRANSACTION_BYTES
                && write_bytes - spared_bytes <= MAX_TRANSACTION_BYTES;
            let max_bytes = match program.redis() {
                Some(_) => self.pages.limits.write_bytes(),
                None => MAX_TRANSACTION_BYTES,
            };
            if write_bytes > max_bytes || fits_when_paged_out {
                run.deferred.push(request);
                continue;
            }
            reply_bytes += redis_bytes(&reply);
            if has_written && self.has_groups {
                run.groups.add_program(program, &writes);
            }
            // A larger journal has no entry for write groups, so it must have the writes of only one transaction.
            let is_first_writer = run.results.iter().all(|it| !it.has_written);
            let journal_bytes = if is_first_writer {
                max_bytes.max(MAX_TRANSACTION_BYTES)
            } else {
                MAX_TRANSACTION_BYTES
            };
            if values.write(writes, journal_bytes) {
                run.results.push(MemberResult {
                    request,
                    reply,
                    has_written,
                    write_bytes,
                    used,
                    times_us,
                })
            } else {
                run.deferred.push(request)
            }
        }
        (run.writes, run.greatest) = values.into_writes();
        run.has_skipped_delete = deletes.has_skipped();
        run.has_skipped_large_delete = deletes.has_skipped_large();
        planted!(
            ExpiredLeftByCommit,
            run.writes
                .retain(|key, it| !expiring(Some(true)).any(|it| it == key) || *it != delete(key))
        );
        run
    }

    /// A key whose root must be flushed before the transaction with this effect can run.
    fn full_root(&self, program: &Program, effect: &Effect, values: &Values<'_>) -> Option<Key> {
        let full_bytes = self.pages.full_root_bytes;
        if matches!(&effect.reply, Reply::Redis(it) if it.completion.exceeds_root()) {
            let mut used = program.declared_keys().chain(effect.used.iter().map(|it| &it.0));
            return used
                .find(|key| values.get(key).is_some_and(|it| has_full_root(it, full_bytes)))
                .cloned();
        }
        let must_wait = |(key, new): &(&Key, &Record)| {
            values.get(key).is_some_and(|old| must_wait_for_flush(old, new, full_bytes))
        };
        effect.writes.iter().find(must_wait).map(|(key, _)| key.clone())
    }

    /// How much of the writes of a transaction that is too large would be gone if its collections were in pages.
    fn spared_bytes(&self, program: &Program, writes: &Writes) -> usize {
        let is_too_large = |_: &u32| {
            program.redis().is_some() && size_bytes(writes.iter()) > self.transaction_bytes
        };
        let Some(min_bytes) = self.page_out_bytes.filter(is_too_large) else { return 0 };
        let spared = |(key, new): (&Key, &Record)| {
            let old = self.values.get(key).filter(|it| pages_out(it, min_bytes))?;
            pages_out(new, min_bytes).then(|| value_bytes(old).min(value_bytes(new)))
        };
        writes.iter().filter_map(spared).sum()
    }

    /// Runs one transaction. Returns its effect, and the first results of `TIME`.
    fn run_one(
        &self,
        request: u64,
        program: &Program,
        values: &Values<'_>,
        shared: &Environment<'_>,
    ) -> (Effect, Vec<u64>) {
        let times_us = RefCell::new(Vec::new());
        let clock_us = || {
            let mut times_us = times_us.borrow_mut();
            let fixed_us = program.fixed_times_us.get(times_us.len()).copied();
            let time_us = fixed_us.unwrap_or_else(|| shared.time_us());
            if times_us.len() < MAX_KEPT_TIMES {
                times_us.push(time_us);
            }
            time_us
        };
        let mut environment = *shared;
        environment.clock_us = Some(&clock_us);
        // Every run of a request has the same seed, so that it chooses the same keys.
        let node = quorate_ring::token(self.writer.node.as_str().as_bytes());
        environment.seed =
            quorate_ring::token(&(node ^ request).to_le_bytes()) ^ self.writer.incarnation;
        let mut effect = program.run(values, &environment);
        if let Some(operation) = program.redis() {
            let spared_bytes = self.spared_bytes(program, &effect.writes);
            effect = limit_size(effect, operation, self.pages.limits, spared_bytes);
        }
        (effect, times_us.take())
    }
}

fn redis_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Redis(crate::RedisReply {
            completion: quorate_redis::Completion::Applied(it),
            ..
        }) => it.iter().map(quorate_redis::Reply::size_bytes).sum(),
        _ => 0,
    }
}
