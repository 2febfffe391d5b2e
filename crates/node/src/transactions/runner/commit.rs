//! Commits the writes of an attempt to its journal, and carries them to their keys.
//!
//! [`phase`] has the states and the decisions. This file sends the steps, and counts them.

mod phase;

use std::{collections::BTreeMap, mem, time::Duration};

use quorate_planted::planted;
use quorate_quorum::Outcome;
use quorate_record::{Key, NodeId, Record, Timestamp, Version, internal::LockHolder};

use self::phase::{
    AfterCommit, AfterProposal, Audience, JournalFate, MemberFate, Permission, Phase, after_commit,
};
use super::{Purpose, Runner, memory::window_steps, stuck_locks::is_stuck};
use crate::{
    PeerResponse, RequestFailure,
    api::step::{JournalState, LockedWrite, Step, StepOutcome, StepReply, StepResult},
    context::{Context, memory::Share},
    request::{
        report::Report,
        steps::{MAX_RECOVERY_UNLOCKS, OpenStep, without_majority},
    },
    transactions::{
        member::{Place, failure_reply},
        pass::{MemberResult, Run},
        waiting::is_large,
    },
};

/// An attempt that is committing or unlocking.
#[derive(Debug)]
pub(super) struct Finishing {
    /// The transactions that wait for it.
    pub(super) requests: Vec<u64>,
    pub(super) holder: LockHolder,
    pub(super) write_bytes: usize,
    /// Whether it had a [large](is_large) number of keys, even if it has timed out with few locks.
    pub(super) is_large: bool,
    /// The locks whose unlocks have not been sent yet.
    locks: BTreeMap<Key, Version>,
    /// The committed writes for those locks.
    writes: BTreeMap<Key, Record>,
    /// The greatest timestamp of the commit.
    above: Timestamp,
    /// The number of open unlocks with a write. The journal is in use until they have succeeded.
    open_writes: usize,
    /// The number of all open unlocks.
    open_unlocks: usize,
    /// The number of those that have been sent, and have not failed yet.
    sent_unlocks: usize,
    timeout: Duration,
    phase: Phase,
    audience: Audience,
}

impl Finishing {
    /// Whether its commit has been sent, and has no outcome yet.
    pub(super) const fn is_committing(&self) -> bool {
        matches!(self.phase, Phase::Committing)
    }

    /// The next attempt may ask for a key once its unlock is on the way. The two then often share a round.
    pub(super) fn busy_keys(&self) -> &BTreeMap<Key, Version> {
        &self.locks
    }
}

impl Runner {
    /// Ends the locking and reading of an attempt, with a run that counts. A run without transactions gives the attempt up.
    pub(super) fn finish(&mut self, id: u64, run: Run, cx: &mut Context<'_>) {
        let Some(running) = self.running.remove(&id) else { return };
        let Run { results, deferred, writes, groups, greatest, .. } = run;
        deferred.into_iter().for_each(|request| self.wait(request, cx));
        let mut requests = Vec::new();
        for MemberResult { request, reply, has_written, .. } in results {
            match self.members.get_mut(&request).filter(|_| !writes.is_empty()) {
                Some(member) => {
                    member.place = Place::Committing { reply, has_written };
                    requests.push(request);
                }
                None => self.end(request, reply, cx),
            }
        }
        let Some(holder) = running.holder else {
            // It may have turned out to need locks.
            if running.requests.is_empty() {
                self.dispatch(cx);
            }
            return;
        };
        cx.memory.release((Share::Attempts, id));
        let LockHolder { journal, attempt, .. } = holder;
        self.locking.remove(&journal.number);
        let locks: BTreeMap<Key, Version> =
            running.machine.locks().map(|(key, lock)| (key.clone(), lock)).collect();
        let with_lock =
            |(key, record)| LockedWrite { lock: locks[&key], group: groups.of(&key), key, record };
        let writes: Vec<LockedWrite> = writes.into_iter().map(with_lock).collect();
        let finishing = Finishing {
            requests,
            holder,
            write_bytes: running.write_bytes,
            is_large: is_large(running.keys.len().max(locks.len())),
            locks,
            writes: BTreeMap::new(),
            above: Timestamp::ZERO,
            open_writes: 0,
            open_unlocks: 0,
            sent_unlocks: 0,
            timeout: running.timeout,
            phase: Phase::Committing,
            audience: Audience::ThisNode,
        };
        self.finishing.insert(id, finishing);
        if writes.is_empty() {
            self.release_journal(journal.number, None, cx);
            return self.unlock(id, JournalState::default(), cx);
        }
        let commit = JournalState { closed: attempt, committed: attempt, greatest, writes };
        match self.propose_commit(id, cx) {
            0 => self.send_commit(id, commit, cx),
            open_proposals => {
                let finishing = self.finishing.get_mut(&id).expect("it is finishing");
                finishing.phase = Phase::Proposing { commit, open_proposals };
                finishing.audience = Audience::Senders;
            }
        }
        // Otherwise a new script would overtake those that wait for this token's share of the attempts.
        if running.script_token.is_some() {
            self.dispatch(cx);
        }
    }

    /// Commits an attempt once all senders have allowed that, and aborts it if one does not.
    pub(crate) fn proposal_answered(
        &mut self,
        id: u64,
        peer: NodeId,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        if response.is_none() {
            self.reports.push(Report::Unresponsive { peer });
        }
        let mut is_allowed = response == Some(PeerResponse::CommitAllowed);
        planted!(CommitWithoutPermission, is_allowed = true);
        let Some(finishing) = self.finishing.get_mut(&id) else { return };
        let permission = if is_allowed { Permission::Allowed } else { Permission::Denied };
        match finishing.phase.proposal_answered(permission) {
            AfterProposal::Nothing => {}
            AfterProposal::Commit(commit) => self.send_commit(id, commit, cx),
            AfterProposal::Abort(commit) => {
                self.commit_ended(id, commit, &JournalState::default(), cx)
            }
        }
    }

    fn send_commit(&mut self, id: u64, commit: JournalState, cx: &mut Context<'_>) {
        let Finishing { holder, timeout, .. } = self.finishing[&id];
        debug_assert!(
            self.finishing[&id].is_committing(),
            "a commit is sent with all its locks, and no open proposal"
        );
        // Once a commit is sent, only the journal can release the locks. Until then, the transactions can move to another one.
        if is_stuck(holder, cx) {
            return self.commit_ended(id, commit, &JournalState::default(), cx);
        }
        self.send(timeout, holder.journal.key(), Step::Commit(commit), Purpose::Finish(id), cx);
    }

    pub(super) fn finish_step_ended(
        &mut self,
        id: u64,
        step: OpenStep<Purpose>,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) {
        // An unlock that has to be repeated leaves the window too, so that a key without a majority holds no others back.
        if matches!(step.step, Step::Unlock { .. })
            && step.failures == 0
            && let Some(finishing) = self.finishing.get_mut(&id)
        {
            finishing.sent_unlocks -= 1;
            self.send_unlocks(id, cx);
        }
        match (outcome, &step.step) {
            (Ok(StepReply::Applied(StepResult::Journal(journal))), Step::Commit(_)) => {
                let Step::Commit(commit) = step.step else { unreachable!("it has matched") };
                self.commit_ended(id, commit, &journal, cx);
            }
            (Ok(_), Step::Unlock { write, .. }) => self.unlock_ended(id, write.is_some(), cx),
            // No write depends on this unlock, so a resolver can finish it.
            (Err(_), Step::Unlock { write: None, .. }) if step.failures > 0 => {
                self.unlock_ended(id, false, cx);
            }
            (outcome, _) => {
                planted!(
                    CommitNotRepeated,
                    if let Step::Commit(commit) = step.step {
                        return self.commit_ended(id, commit, &JournalState::default(), cx);
                    }
                );
                planted!(
                    JournalReusedEarly,
                    if let Step::Unlock { write: Some(_), .. } = step.step {
                        return self.unlock_ended(id, true, cx);
                    }
                );
                for request in self.finishing.get(&id).into_iter().flat_map(|it| &it.requests) {
                    if let Some(member) = self.members.get_mut(request) {
                        member.failure = outcome.as_ref().err().cloned();
                    }
                }
                self.repeat(step, cx);
            }
        }
    }

    /// `journal` is the state after the commit. For a commit that was never sent it is empty, which reads as an abort.
    fn commit_ended(
        &mut self,
        id: u64,
        commit: JournalState,
        journal: &JournalState,
        cx: &mut Context<'_>,
    ) {
        let Some(finishing) = self.finishing.get_mut(&id) else { return };
        debug_assert!(finishing.is_committing(), "an attempt has only one outcome");
        let number = finishing.holder.journal.number;
        let attempt = finishing.holder.attempt;
        let next =
            after_commit(journal.outcome(attempt), finishing.audience, attempt, journal.closed);
        let AfterCommit::GiveUp(member_fate, journal_fate) = next else {
            for request in &finishing.requests {
                if let Some(member) = self.members.get_mut(request)
                    && let Place::Committing { reply, .. } =
                        mem::replace(&mut member.place, Place::Waiting)
                {
                    member.place = Place::Committed(reply);
                }
            }
            return self.unlock(id, commit, cx);
        };
        self.counters.aborted += 1;
        let longest_timeout = finishing.timeout.max(cx.requests.timeout);
        for request in mem::take(&mut finishing.requests) {
            match member_fate {
                MemberFate::Retry => self.retry_after_abort(request, cx),
                MemberFate::FailIndeterminate => {
                    let failure = RequestFailure::new(without_majority(cx), None, true);
                    self.end(request, failure_reply(failure, Outcome::Indeterminate), cx);
                }
            }
        }
        match journal_fate {
            JournalFate::Retire => self.journals.retire(number, cx.now.instant + longest_timeout),
            JournalFate::Forget => self.journals.forget(number),
            JournalFate::Reuse => self.release_journal(number, None, cx),
        }
        self.unlock(id, JournalState::default(), cx);
    }

    /// Releases all locks of an attempt, with the writes that it has committed.
    fn unlock(&mut self, id: u64, commit: JournalState, cx: &mut Context<'_>) {
        let Some(finishing) = self.finishing.get_mut(&id) else { return };
        finishing.phase = Phase::Unlocking;
        finishing.writes = commit.writes.into_iter().map(|it| (it.key, it.record)).collect();
        finishing.above = commit.greatest;
        finishing.open_writes = finishing.writes.len();
        finishing.open_unlocks = finishing.locks.len();
        if finishing.locks.is_empty() {
            self.finishing.remove(&id);
        }
        self.send_unlocks(id, cx);
        self.dispatch(cx);
    }

    /// Fills the window of unlocks. All of a large attempt at once would stall the node's other clients.
    fn send_unlocks(&mut self, id: u64, cx: &mut Context<'_>) {
        while let Some(finishing) = self.finishing.get_mut(&id)
            && finishing.sent_unlocks < window_steps(finishing.is_large, cx)
            && let Some((key, lock)) = finishing.locks.pop_first()
        {
            finishing.sent_unlocks += 1;
            debug_assert_eq!(
                finishing.phase,
                Phase::Unlocking,
                "an attempt keeps its locks until it has an outcome"
            );
            let timeout = finishing.timeout;
            let write = finishing.writes.remove(&key);
            let unlock = Step::Unlock { lock, above: finishing.above, write };
            self.send(timeout, key, unlock, Purpose::Finish(id), cx);
        }
    }

    /// Replies once all writes have reached their keys, so that plain reads and lists see them.
    fn unlock_ended(&mut self, id: u64, has_write: bool, cx: &mut Context<'_>) {
        let Some(finishing) = self.finishing.get_mut(&id) else { return };
        finishing.open_writes -= usize::from(has_write);
        finishing.open_unlocks -= 1;
        let LockHolder { journal, attempt, .. } = finishing.holder;
        let was_last_write = has_write && finishing.open_writes == 0;
        let mut requests = Vec::new();
        if was_last_write {
            debug_assert!(
                finishing.writes.is_empty(),
                "a journal is reused only after its writes have reached their keys"
            );
            requests = mem::take(&mut finishing.requests);
        }
        if finishing.open_unlocks == 0 {
            self.finishing.remove(&id);
        }
        if !was_last_write {
            return;
        }
        for request in requests {
            if let Some(mut member) = self.remove(request, cx)
                && let Place::Committed(reply) = mem::replace(&mut member.place, Place::Waiting)
            {
                self.reply_to_member(request, &member, reply, cx);
            }
        }
        self.release_journal(journal.number, Some(attempt), cx);
        self.dispatch(cx);
    }

    fn release_journal(&mut self, number: u16, committed: Option<u64>, cx: &mut Context<'_>) {
        self.journals.release(number, committed, cx.now.instant);
        self.schedule_review(cx);
    }

    /// Sends up to `count` further unlocks for the writes that a take has found.
    fn send_found_unlocks(&mut self, number: u16, count: usize, cx: &mut Context<'_>) {
        for (key, unlock) in std::iter::from_fn(|| self.journals.next_unlock(number)).take(count) {
            self.steps.send(key, unlock, Purpose::Take(number), cx);
        }
    }

    /// Continues taking a journal. The next commit will replace the writes of an earlier process, so those are finished first.
    pub(super) fn take_step_ended(
        &mut self,
        number: u16,
        step: OpenStep<Purpose>,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) {
        if matches!(step.step, Step::Unlock { .. }) && step.failures == 0 {
            self.send_found_unlocks(number, 1, cx);
        }
        match outcome {
            Ok(StepReply::Applied(StepResult::Journal(mut journal))) => {
                planted!(TakeDropsWrites, journal.writes.clear());
                self.journals.taken(number, journal);
                self.send_found_unlocks(number, MAX_RECOVERY_UNLOCKS, cx);
            }
            Ok(StepReply::Applied(StepResult::Unlocked)) => {}
            outcome => {
                for request in self.waiting.requests() {
                    let member = self.members.get_mut(&request).expect("it is waiting");
                    member.failure = outcome.as_ref().err().cloned();
                }
                return self.repeat(step, cx);
            }
        }
        if self.journals.take_progressed(number, cx.now.instant) {
            self.schedule_review(cx);
            self.dispatch(cx);
        }
    }
}
