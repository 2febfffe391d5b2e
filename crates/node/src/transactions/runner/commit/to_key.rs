//! Commits the only write of an attempt to its key, which saves the sync of the journal.
//!
//! The write is stored only while the key has the attempt's lock, so it either precedes a resolver's unlock or has no effect. If it
//! fails, the attempt commits to its journal as usual. That is safe even if the write has been stored: both carry the same value for
//! the same lock.

use std::{mem, time::Duration};

use quorate_planted::planted;
use quorate_quorum::Outcome;

use super::phase::Phase;
use crate::{
    Level,
    api::{
        peer::value_bytes,
        step::{JournalState, LockedWrite, Step, StepOutcome, StepReply, StepResult},
    },
    context::Context,
    transactions::runner::{Purpose, Runner, large::LARGE_WORK_BYTES},
};

/// One in this many attempts uses its journal anyway. Its numbers must stay within the 2³² that a take closes.
const JOURNAL_INTERVAL: u64 = 1 << 20;

/// Whether a commit must go to the journal. A large write does, because it may outlast the stored results of its key.
pub(super) fn needs_journal(commit: &JournalState, level: Level) -> bool {
    let [write] = &commit.writes[..] else { return true };
    level < Level::KEY_COMMITS
        || value_bytes(&write.record) > LARGE_WORK_BYTES
        || commit.committed.is_multiple_of(JOURNAL_INTERVAL)
}

impl Runner {
    pub(super) fn commit_to_key(&mut self, id: u64, commit: JournalState, cx: &mut Context<'_>) {
        let finishing = self.finishing.get_mut(&id).expect("it is finishing");
        let LockedWrite { key, lock, record, .. } = commit.writes[0].clone();
        let above = commit.greatest;
        finishing.phase = Phase::CommittingToKey { commit };
        // The transactions have taken effect at the start of the pass, if at all, so the other keys need not wait for the outcome.
        for (other, lock) in mem::take(&mut finishing.locks).into_iter().filter(|it| it.0 != key) {
            self.steps.send(other, Step::Unlock { lock, above, write: None }, Purpose::Cleanup, cx);
        }
        let step = Step::CommitToKey { lock, above, write: record };
        // Only this step can learn whether it has stored the write, so it lasts as long as any of the transactions may.
        let members = finishing.requests.iter().filter_map(|it| self.members.get(it));
        let timeout = members
            .map(|it| it.time_to_commit(cx.now.instant))
            .fold(finishing.timeout, Duration::max);
        self.steps.send_within(timeout, key, step, Purpose::Finish(id), cx);
        self.dispatch(cx);
    }

    /// The step is never repeated, because a new ticket would not find the result of the old one.
    pub(super) fn key_commit_ended(
        &mut self,
        id: u64,
        outcome: &StepOutcome,
        cx: &mut Context<'_>,
    ) {
        let finishing = self.finishing.get_mut(&id).expect("it waits for this step");
        let Phase::CommittingToKey { commit } =
            mem::replace(&mut finishing.phase, Phase::Committing)
        else {
            unreachable!("an attempt commits to its key only once");
        };
        if let Ok(StepReply::Applied(StepResult::Delivered { was_stored: true })) = outcome {
            let finished = self.finishing.remove(&id).expect("it is finishing");
            self.acknowledge(finished.requests, cx);
            self.release_journal(finished.holder.journal.number, None, cx);
            return self.dispatch(cx);
        }
        finishing.is_in_doubt =
            outcome.as_ref().is_err_and(|it| it.error.outcome() != Outcome::Rejected);
        planted!(UnknownKeyCommitRetried, finishing.is_in_doubt = false);
        finishing.locks.extend(commit.writes.iter().map(|it| (it.key.clone(), it.lock)));
        for request in &finishing.requests {
            if let Some(member) = self.members.get_mut(request) {
                member.failure = outcome.as_ref().err().cloned();
            }
        }
        self.send_commit(id, commit, cx);
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Record;

    use super::*;
    use crate::testing::{key, version};

    #[test]
    fn only_one_write_of_ordinary_size_skips_the_journal_and_only_from_level_9() {
        for (writes, bytes, attempt, level, expected) in [
            (1, LARGE_WORK_BYTES, 7, 9, false),
            (2, 1, 7, 9, true),
            (1, LARGE_WORK_BYTES + 1, 7, 9, true),
            (1, 1, 3 * JOURNAL_INTERVAL, 9, true),
            (1, 1, 7, 8, true),
        ] {
            let record = Record::live(version(3), vec![0; bytes]);
            let write = LockedWrite { key: key("k"), lock: version(2), record, group: 0 };
            let writes = vec![write; writes];
            let commit = JournalState { committed: attempt, writes, ..JournalState::default() };
            assert_eq!(needs_journal(&commit, Level::new(level)), expected);
        }
    }
}
