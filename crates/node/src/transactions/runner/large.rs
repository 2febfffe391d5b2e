//! Gets a large transaction the time that it needs.
//!
//! Waiters abort an attempt that keeps a lock for long, or whose node responds late. The next worker would then repeat the same large
//! work, and be aborted too. So the node announces in its facts how long it expects to be busy, and waiters spare its locks meanwhile.

use std::time::{Duration, Instant};

use quorate_record::Key;

use super::Runner;
use crate::{
    context::Context,
    request::{TimeoutScale, report::Report},
    transactions::resolver::Resolver,
};

/// Work on more than this many bytes is announced, with one timeout for each such amount.
pub(super) const LARGE_WORK_BYTES: usize = 4 << 20;

impl Runner {
    /// Announces that an attempt is about to load, read or commit this many bytes.
    pub(super) fn note_work(&mut self, bytes: usize, cx: &mut Context<'_>) {
        if bytes > LARGE_WORK_BYTES {
            let scale = TimeoutScale::clamped(bytes.div_ceil(LARGE_WORK_BYTES));
            self.announce_busy(scale.timeout(cx.requests.timeout), cx);
        }
    }

    /// Gives an attempt time for a value that it replaces or deletes. Its lock stores that value again, and its pass reads it.
    pub(super) fn note_unread_value(
        &mut self,
        id: u64,
        key: &Key,
        bytes: usize,
        cx: &mut Context<'_>,
    ) {
        let Some(running) = self.running.get_mut(&id).filter(|_| bytes > 0) else { return };
        // Repeated passes are contention, which must not earn time.
        if running.values.contains_key(key) || running.keys.get(key).is_none_or(|it| it.reads_value)
        {
            return;
        }
        running.unread_bytes += bytes;
        let total_bytes = running.unread_bytes;
        if total_bytes <= LARGE_WORK_BYTES {
            return;
        }
        let takes_locks = running.holder.is_some();
        for request in running.requests.clone() {
            self.extend_timeout(request, TimeoutScale::for_bytes(total_bytes), cx);
        }
        if takes_locks {
            self.note_work(total_bytes, cx);
        }
    }

    /// Gives more time to an attempt whose commands are still running, if the limits allow them more than the usual CPU time.
    pub(super) fn review_long_run(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(running) = self.running.get(&id) else { return };
        let Some(since) = running.evaluating_since else { return };
        let elapsed = cx.now.instant.saturating_duration_since(since);
        let timeout = cx.requests.timeout;
        let factor = cx.transaction_limits().time_factor();
        let allowed = cx.requests.script_time_limit.saturating_mul(factor);
        if factor <= 1 || elapsed < timeout / 8 || elapsed > allowed {
            return;
        }
        // The locks have taken up to one timeout, and the commit needs another.
        let timeouts = elapsed.as_millis().div_ceil(timeout.as_millis().max(1)) + 2;
        let needed = TimeoutScale::clamped(usize::try_from(timeouts).unwrap_or(usize::MAX));
        // The deadline of a Redis command has room for such a run, and its client may send it again once that has passed.
        let is_ordinary = elapsed <= cx.requests.script_time_limit;
        for request in running.requests.clone() {
            match self.members.get_mut(&request) {
                Some(member) if is_ordinary && member.program.redis().is_some() => {
                    member.outlast_run(request, cx);
                }
                _ => self.extend_timeout(request, needed, cx),
            }
        }
        self.announce_busy(timeout, cx);
    }

    /// Keeps the time by which a review is late from counting as the work of running commands. The whole process may have hung.
    pub(super) fn discount_delay(&mut self, delay: Duration, now: Instant) {
        for id in self.locking.values() {
            let running = self.running.get_mut(id).expect("it is running");
            running.evaluating_since = running.evaluating_since.map(|it| now.min(it + delay));
        }
    }

    /// Extends the default timeout of a transaction at its deadline, if one of its keys has a large root, or a lasting lock of a busy node.
    /// Returns whether it has time left.
    pub(super) fn waits_for_large_work(
        &mut self,
        request: u64,
        resolver: &Resolver,
        cx: &mut Context<'_>,
    ) -> bool {
        let Some(member) = self.members.get(&request) else { return false };
        let is_held_up = |key: &Key| {
            cx.stored_large_root(key).is_some() || resolver.has_lasting_busy_lock(key, cx)
        };
        let deadline = member.deadline;
        if member.needs_locks() && member.keys.keys().any(is_held_up) {
            self.extend_timeout(request, TimeoutScale::MAX, cx);
        }
        self.members[&request].deadline > deadline
    }

    fn announce_busy(&mut self, duration: Duration, cx: &mut Context<'_>) {
        let sizes = &mut cx.memory.transactions;
        // Each announcement costs a message to every peer.
        if sizes.busy_for(cx.id, cx.now.instant) + cx.requests.timeout / 2 < duration {
            sizes.note_busy(cx.id, cx.now.instant + duration);
            self.reports.push(Report::Busy);
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::{
        Timestamp,
        internal::{JournalId, Lock, LockHolder},
    };

    use quorate_redis::{Command, Database, MultiOperation, Rights};

    use super::*;
    use crate::{
        ItemAction, TransactionItem,
        api::delegation::Body,
        request::program::Program,
        testing::{MS, Surroundings, id, key, version},
        transactions::member::{Member, Place},
    };

    const TIMEOUT: Duration = Duration::from_millis(800);

    fn scope() -> (Database, Rights) {
        (Database::default(), Rights { prefix: "".into(), may_write: true })
    }

    /// Adds a script as request 1, whose command's deadline is `commit_time` after its timeout.
    fn add_script<'a>(
        runner: &'a mut Runner,
        commit_time: Duration,
        cx: &mut Context<'_>,
    ) -> &'a mut Member {
        let words = ["EVAL", "return 1", "2", "a", "b"].map(Into::into).to_vec();
        let commands = vec![Command::new(words).unwrap()];
        let operation = MultiOperation::new(scope(), commands, Vec::new());
        let program = Program { commit_time, ..Program::new(Body::Redis(operation.into())) };
        runner.add_member(1, program, TIMEOUT, TimeoutScale::DEFAULT, cx)
    }

    #[test]
    fn an_ordinary_run_gets_more_time_only_within_the_deadline_of_its_command() {
        let mut node = Surroundings::new(3);
        let mut runner = Runner::default();
        let member = add_script(&mut runner, MS * 1_000, &mut node.context());
        let first_deadline = member.deadline;
        for added_ms in [300, 600, 600] {
            node.pass(MS * 300);
            member.outlast_run(1, &mut node.context());
            assert_eq!(member.deadline - first_deadline, MS * added_ms);
        }
        assert!(member.use_commit_time(1, &mut node.context()));
        assert_eq!(member.deadline - first_deadline, MS * 1_000);
    }

    #[test]
    fn deleted_values_count_as_read_only_while_a_disk_is_low() {
        for (name, is_disk_low, counts) in
            [("DEL", false, false), ("DEL", true, true), ("EXISTS", true, false)]
        {
            let mut node = Surroundings::new(3);
            let cx = &mut node.context();
            cx.memory.transactions.is_disk_low = is_disk_low;
            let command = Command::new([name, "a", "b"].map(Into::into).to_vec()).unwrap();
            let operation = MultiOperation::new(scope(), vec![command], Vec::new());
            let program = Program::new(Body::Redis(operation.into()));
            let mut runner = Runner::default();
            let member = runner.add_member(1, program, TIMEOUT, TimeoutScale::DEFAULT, cx);
            assert!(
                member.keys.values().all(|it| it.reads_value == counts),
                "{name} {is_disk_low}"
            );
        }
    }

    #[test]
    fn an_abandoned_transaction_ends_unless_it_is_committing_and_then_never_runs_again() {
        let committing = Place::Committing { reply: crate::Reply::Done, has_written: true };
        for (place, ends_at_once) in [(Place::Waiting, true), (committing, false)] {
            let mut node = Surroundings::new(3);
            let mut runner = Runner::default();
            add_script(&mut runner, MS * 1_000, &mut node.context()).place = place;
            runner.abandon(1, &mut node.context());
            assert_eq!(runner.members.is_empty(), ends_at_once);
            runner.retry_after_abort(1, &mut node.context());
            assert!(runner.members.is_empty());
        }
    }

    #[test]
    fn only_a_transaction_whose_key_is_held_up_by_a_large_one_gets_more_time() {
        for (locked_key, holder_node, held_ms, stored_mib, expected) in [
            ("queue", "n2", 400, 0, true),
            ("queue", "n2", 399, 0, false),
            ("other", "n2", 400, 32, true),
            ("other", "n2", 400, 0, false),
            ("queue", "n3", 400, 0, false),
        ] {
            let mut node = Surroundings::new(3);
            node.enable_index().set_mib(stored_mib);
            node.announce_busy("n2");
            let journal = JournalId { node: id(holder_node), number: 0 };
            let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
            let mut resolver = Resolver::default();
            resolver.watch(
                key(locked_key),
                Lock { version: version(1), holder },
                false,
                &mut node.context(),
            );
            node.pass(MS * held_ms);
            let cx = &mut node.context();
            let items = vec![TransactionItem::new(key("queue"), ItemAction::Delete)];
            let mut runner = Runner::default();
            runner.add_member(
                1,
                Program::new(Body::Items(items)),
                TIMEOUT,
                TimeoutScale::DEFAULT,
                cx,
            );
            assert_eq!(runner.waits_for_large_work(1, &resolver, cx), expected);
            assert!(!runner.waits_for_large_work(1, &resolver, cx), "it is extended only once");
        }
    }
}
