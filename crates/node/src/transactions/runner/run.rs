//! Runs the transactions of an attempt after each pass, and decides whether that run counts.

use std::{sync::Arc, time::Instant};

use quorate_planted::planted;
use quorate_quorum::internal::RunVerdict;
use quorate_record::{Key, Timestamp};

use super::{Runner, large::LARGE_WORK_BYTES};
use crate::{
    MAX_TRANSACTION_BYTES,
    api::roots::pages_out,
    context::{
        Context,
        pages::{PageUsage, PageUser},
        trees::{Event, RootChange},
    },
    jobs::EvaluationJob,
    request::TimeoutScale,
    transactions::{
        member::Member,
        pass::{MemberResult, Pass, Run},
        values::size_bytes,
        waiting::{MAX_SHARED_KEYS, counted_bytes, room_beside},
    },
};

/// A flush takes about as long as this many keys of a transaction.
const KEYS_PER_FLUSH: usize = 8;

impl Runner {
    /// Runs the transactions after a pass, or passes them to the driver if that may take long.
    pub(super) fn run(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get(&id) else { return };
        let members = || running.requests.iter().map(|request| (*request, &self.members[request]));
        let locked = running.machine.locks().map(|(key, _)| key);
        let expires =
            |key: &&_| running.values.get(*key).is_some_and(|it| it.visible_expiry_ms().is_some());
        let programs = members().map(|(request, it)| (request, Arc::clone(&it.program))).collect();
        let arrived = members().map(|(_, it)| it.arrived).max().unwrap_or(running.began);
        let mut pass = Pass {
            expiring: locked.filter(expires).cloned().collect(),
            greatest: running.greatest.max(earliest_date(arrived, cx)),
            ..Pass::new(id, programs, Arc::clone(&running.values), cx)
        };
        pass.pages =
            pass.pages.with_deleted(members().flat_map(|(_, it)| it.deleted_pages.iter().copied()));
        pass.time = running.read_time.unwrap_or(pass.time);
        if pass.is_quick() {
            let run = pass.run(None);
            drop(pass); // otherwise the values would be copied when they change
            return self.judge(run, cx);
        }
        let deadline = members().map(|(_, it)| it.deadline).max().unwrap_or(cx.now.instant);
        cx.evaluate(EvaluationJob::of_pass(pass, deadline, cx.clock()));
        self.running.get_mut(&id).expect("it is running").evaluating_since = Some(cx.now.instant);
    }

    /// Continues an attempt with the result of its job.
    pub(crate) fn evaluated(&mut self, mut run: Run, cx: &mut Context<'_>) {
        let (id, Some(running)) = (run.attempt, self.running.get_mut(&run.attempt)) else { return };
        running.evaluating_since = None;
        let is_member = |request: &u64| running.requests.contains(request);
        // A transaction that has timed out meanwhile was reported to have no effect.
        let mut is_outdated =
            run.results.iter().any(|it| it.has_written && !is_member(&it.request));
        planted!(TimedOutTransactionCommitted, is_outdated = false);
        if is_outdated {
            self.run(id, cx);
        } else {
            run.results.retain(|it| is_member(&it.request));
            run.deferred.retain(is_member);
            self.judge(run, cx);
        }
        self.carry_out_actions(id, cx);
    }

    /// Keeps an attempt with its locks until it has the pages that its run has missed. The keys that this has found do not count.
    fn wait_for_pages(&mut self, id: u64, usage: PageUsage, cx: &mut Context<'_>) {
        let requests = self.running[&id].requests.clone();
        // A delegate would decline them after the run anyway, and their senders would repeat all of it.
        if usage.bytes > LARGE_WORK_BYTES {
            let mut has_declined = false;
            for request in &requests {
                has_declined |= self.decline(*request, cx);
            }
            if has_declined {
                cx.release_pages(id);
                return self.run(id, cx);
            }
        }
        self.note_work(usage.bytes, cx);
        for request in &requests {
            self.extend_timeout(*request, TimeoutScale::for_bytes(usage.bytes), cx);
        }
        let deadline = requests.iter().map(|it| self.members[it].deadline).max();
        cx.load_pages(
            id,
            PageUser::Attempt,
            usage.needed,
            Some(deadline.unwrap_or(cx.now.instant)),
        );
    }

    pub(crate) fn pages_loaded(&mut self, id: u64, cx: &mut Context<'_>) {
        if self.running.contains_key(&id) {
            self.run(id, cx)
        } else {
            cx.release_pages(id)
        }
        self.carry_out_actions(id, cx);
    }

    /// Keeps the transactions that have met a full root from locking it again at once. They may not have started a round of its key,
    /// so this also asks for the flush.
    fn pause_for_flushes(&mut self, id: u64, run: &Run, cx: &mut Context<'_>) {
        for (request, key) in &run.full_roots {
            if let Some(member) = self.members.get_mut(request) {
                member.is_paused = true;
            }
            let stored = self.running[&id].values.get(key);
            if let Some(change) = RootChange::of(None, stored, &cx.requests.trees) {
                let change = change.awaited(true);
                cx.report_to_trees(Event::RootChanged { key: key.clone(), change });
            }
        }
    }

    /// Starts to move the collections among these keys into pages, and pauses their transaction until that is done. Roots are
    /// small, so it may fit then. Returns `false` if no value that the attempt has read would shrink.
    pub(super) fn page_out(
        &mut self,
        id: u64,
        request: u64,
        mut keys: Vec<Key>,
        cx: &mut Context<'_>,
    ) -> bool {
        let values = &self.running[&id].values;
        let member = self.members.get_mut(&request);
        let Some((member, min_bytes)) = member.zip(cx.page_out_bytes()) else { return false };
        keys.retain(|key| values.get(key).is_none_or(|it| pages_out(it, min_bytes)));
        if member.program.redis().is_none() || !keys.iter().any(|key| values.contains_key(key)) {
            return false;
        }
        member.is_paused = true;
        self.extend_timeout(request, TimeoutScale::for_keys(KEYS_PER_FLUSH * keys.len()), cx);
        cx.report_to_trees(Event::PageOut(keys));
        true
    }

    /// Commits a run if the pass has confirmed all keys that it has used.
    fn judge(&mut self, mut run: Run, cx: &mut Context<'_>) {
        let id = run.attempt;
        if !self.running.contains_key(&id) {
            return cx.release_pages(id);
        }
        if run.pages.has_missed {
            return self.wait_for_pages(id, run.pages, cx);
        }
        let members = self.running[&id].requests.iter().map(|it| &self.members[it]);
        let mut deleted =
            cx.unconfirmed_losses(id, &run.pages, members.flat_map(|it| &it.deleted_pages));
        planted!(AttemptTrustsMissingPage, deleted.clear());
        cx.end_page_usage(id, &run.pages);
        if !deleted.is_empty() {
            return self.requeue(id, |member| member.deleted_pages.extend(&deleted), cx);
        }
        if self.decline_unproposable(&run, cx)
            || !self.hold_replies(&run, cx)
            || !self.hold_writes(&run, cx)
        {
            return self.run(id, cx);
        }
        let max_keys = cx.transaction_limits().keys();
        let mut has_new_keys = false;
        for MemberResult { request, used, times_us, .. } in &run.results {
            let member = self.members.get_mut(request).expect("it is open");
            if member.note_used(used, max_keys) {
                member.note_discovery(times_us);
                let needed = TimeoutScale::for_keys(member.keys.len());
                self.extend_timeout(*request, needed, cx);
                has_new_keys = true;
            }
        }
        // The queue could not order the attempt by keys that were unknown. Its transactions can share the next one with the older.
        if has_new_keys && self.has_found_key_of_older(id, &run) {
            return self.requeue(id, |_| {}, cx);
        }
        let running = self.running.get_mut(&id).expect("it is running");
        if has_new_keys {
            running.update_keys(&self.members);
        }
        let is_shared = running.requests.len() > 1;
        if running.keys.len() > if is_shared { MAX_SHARED_KEYS } else { max_keys } {
            // The queue forms smaller attempts.
            return self.requeue(id, |_| {}, cx);
        }
        let used = running.keys.keys().map(|key| (key.clone(), run.writes.contains_key(key)));
        match running.machine.ran(used) {
            RunVerdict::Valid => {
                cx.note_lost_page(&run.pages);
                if run.has_skipped_delete {
                    cx.note_skipped_delete();
                }
                if run.has_skipped_large_delete {
                    cx.absent_deletes.pause(cx.now.instant);
                }
                if run.pages.has_too_many
                    && let [MemberResult { request, .. }] = run.results[..]
                    && let Some(operation) = self.members[&request].program.redis()
                {
                    cx.note_oversized(operation, true);
                }
                for result in run.results.iter().filter(|it| it.has_written) {
                    self.written_keys.learn(&self.members[&result.request].program, &result.used);
                }
                self.pause_for_flushes(id, &run, cx);
                for (request, keys) in std::mem::take(&mut run.oversized) {
                    self.page_out(id, request, keys, cx);
                }
                self.finish_if_room(id, run, cx);
            }
            RunVerdict::Again if has_new_keys => self.reserve_for_found_keys(id, cx),
            RunVerdict::Again => {}
            RunVerdict::NeedsLocks
                if self.members[&running.requests[0]].program.pipelined_reads().is_some() =>
            {
                let request = running.requests[0];
                self.end_without_reads(request, cx);
                self.members_left(id, cx);
            }
            RunVerdict::NeedsLocks => {
                let contended: Vec<_> = running.machine.keys_to_lock().cloned().collect();
                let passes = running.machine.passes_with_changes();
                let note_changes = |member: &mut Member| {
                    member.contended.extend(contended.iter().cloned());
                    member.passes_with_changes = passes;
                };
                self.requeue(id, note_changes, cx);
            }
        }
    }

    /// Whether a run has made a new use of a key that conflicts with an older transaction, which waits or runs on this node.
    fn has_found_key_of_older(&self, id: u64, run: &Run) -> bool {
        let running = &self.running[&id];
        let Some(holder) = running.holder else { return false };
        let waiting = self.waiting.requests().map(|it| &self.members[&it]);
        let waiting = waiting.take_while(|it| it.age < holder.age).filter(|it| !it.is_paused);
        let attempts = self.locking.values().map(|id| &self.running[id]);
        let attempts = attempts.filter(|it| it.holder.is_some_and(|it| it.age < holder.age));
        let mut older = waiting.map(|it| &it.keys).chain(attempts.map(|it| &it.keys));
        let used = run.results.iter().flat_map(|it| &it.used);
        let found = used
            .filter(|(key, writes)| running.keys.get(key).is_none_or(|it| *writes && !it.writes));
        older.any(|keys| {
            found.clone().any(|(key, writes)| keys.get(key).is_some_and(|it| *writes || it.writes))
        })
    }

    /// Commands such as `COPY` write more than their size shows. If there is no room for that, they wait like a large request.
    fn finish_if_room(&mut self, id: u64, run: Run, cx: &mut Context<'_>) {
        // A reply can name one value many times.
        if let [MemberResult { request, ref reply, .. }] = run.results[..]
            && run.deferred.is_empty()
            && !self.hold_total(request, reply.value_bytes(), cx)
        {
            return;
        }
        let expected = self.running[&id].write_bytes;
        let bytes = size_bytes(run.writes.iter());
        if bytes > expected {
            // A commit above the whole budget runs when no other one uses any of it.
            if bytes.min(MAX_TRANSACTION_BYTES)
                > room_beside(self.open_bytes() - counted_bytes(expected))
            {
                for result in run.results.iter().filter(|it| it.has_written) {
                    let member = self.members.get_mut(&result.request).expect("it is open");
                    member.expect_writes(result.write_bytes);
                }
                return self.requeue(id, |_| {}, cx);
            }
            self.running.get_mut(&id).expect("it is running").write_bytes = bytes;
        }
        for result in &run.results {
            self.extend_timeout(result.request, TimeoutScale::for_bytes(bytes), cx);
        }
        let running = &self.running[&id];
        if let [request] = running.requests[..]
            && !self.members[&request].has_time_to_commit(
                bytes,
                cx.requests.timeout,
                cx.now.instant,
            )
        {
            let member = self.remove(request, cx).expect("it is open");
            self.members_left(id, cx);
            return self.reply(request, member.into_late_reply(false, cx), cx);
        }
        self.note_work(bytes, cx);
        self.finish(id, run, cx);
    }
}

/// The lowest timestamp for the writes of a transaction, so that they win against all that were acknowledged before it `arrived`
/// (`docs/design/rounds.md`). Its locks can be older, because they may use promises from earlier rounds.
///
/// A wrong clock must not decide this: the owners would reject the unlocks.
fn earliest_date(arrived: Instant, cx: &Context<'_>) -> Timestamp {
    planted!(TransactionDatedByLocks, return Timestamp::ZERO);
    let arrival_ms = cx.clock().time_ms_at(arrived, cx.now);
    Timestamp::from_wall_ms(match cx.clock().agreed_ms(cx.now) {
        // Most nodes are down, but not the owners.
        0 if cx.clock().is_accepted_by_all(cx.now) => arrival_ms,
        // The agreed time lags by the delay of a message.
        agreed_ms if arrival_ms <= agreed_ms + cx.options.max_clock_skew_ms / 2 => arrival_ms,
        agreed_ms => agreed_ms,
    })
}
