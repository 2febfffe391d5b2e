//! The phases of an attempt after its last pass, and the decisions between them, without effects.

use std::mem;

use quorate_quorum::internal::CommitOutcome;

use crate::api::step::JournalState;

/// How far an attempt has come with its commit. One without delegated transactions skips the first phase, and one without
/// writes skips two.
#[derive(Debug, PartialEq)]
pub(super) enum Phase {
    /// The commit waits until the senders of its delegated transactions have allowed it.
    Proposing { commit: JournalState, open_proposals: usize },
    /// The commit has no outcome yet, so the attempt must keep its locks.
    Committing,
    /// The outcome is fixed, and the locks are being released.
    Unlocking,
}

/// A sender's response to a proposal. No response counts as a denial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
    Allowed,
    Denied,
}

/// What follows the response to a proposal.
#[derive(Debug, PartialEq)]
pub(super) enum AfterProposal {
    Nothing,
    Commit(JournalState),
    Abort(JournalState),
}

impl Phase {
    pub(super) fn proposal_answered(&mut self, permission: Permission) -> AfterProposal {
        // A response can arrive after another sender's denial has aborted the attempt.
        let Self::Proposing { commit, open_proposals } = self else {
            return AfterProposal::Nothing;
        };
        let next = match permission {
            Permission::Denied => AfterProposal::Abort(mem::take(commit)),
            Permission::Allowed if *open_proposals == 1 => AfterProposal::Commit(mem::take(commit)),
            Permission::Allowed => {
                *open_proposals -= 1;
                return AfterProposal::Nothing;
            }
        };
        *self = Self::Committing;
        next
    }
}

/// Who knows the journal and the number of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    ThisNode,
    /// The commit was proposed to peers, which may read its outcome from the journal.
    Senders,
}

/// What follows a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AfterCommit {
    /// Unlock with the writes. The journal stays in use until they have reached their keys.
    Apply,
    /// Unlock without writes.
    GiveUp(MemberFate, JournalFate),
}

/// What happens to the transactions of an attempt that is not known to have committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberFate {
    Retry,
    /// They may have taken effect, so they must not run again.
    FailIndeterminate,
}

/// What happens to the journal of such an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JournalFate {
    Reuse,
    /// Someone else has closed it beyond this attempt, so it must be taken again.
    Forget,
    /// It is left alone for a while, because the senders would mistake its next commit for this attempt's.
    Retire,
}

/// `closed` is the number up to which the journal was found closed, or zero if the commit was never sent.
pub(super) const fn after_commit(
    outcome: CommitOutcome,
    audience: Audience,
    attempt: u64,
    closed: u64,
) -> AfterCommit {
    let members = match outcome {
        CommitOutcome::Committed => return AfterCommit::Apply,
        CommitOutcome::Aborted => MemberFate::Retry,
        CommitOutcome::Unknown => MemberFate::FailIndeterminate,
    };
    let journal = match audience {
        Audience::Senders => JournalFate::Retire,
        Audience::ThisNode if closed > attempt => JournalFate::Forget,
        Audience::ThisNode => JournalFate::Reuse,
    };
    AfterCommit::GiveUp(members, journal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_is_sent_only_after_all_senders_have_allowed_it() {
        use AfterProposal::{Abort, Commit, Nothing};
        use Permission::{Allowed, Denied};
        let commit = || JournalState { closed: 7, committed: 7, ..JournalState::default() };
        let proposing = |open_proposals| Phase::Proposing { commit: commit(), open_proposals };
        for (mut phase, permission, next, next_phase) in [
            (proposing(2), Allowed, Nothing, proposing(1)),
            (proposing(1), Allowed, Commit(commit()), Phase::Committing),
            (proposing(2), Denied, Abort(commit()), Phase::Committing),
            (proposing(1), Denied, Abort(commit()), Phase::Committing),
            (Phase::Unlocking, Allowed, Nothing, Phase::Unlocking),
            (Phase::Unlocking, Denied, Nothing, Phase::Unlocking),
        ] {
            assert_eq!(phase.proposal_answered(permission), next);
            assert_eq!(phase, next_phase);
        }
    }

    #[test]
    fn the_outcome_of_a_commit_decides_about_its_transactions_and_its_journal() {
        use AfterCommit::{Apply, GiveUp};
        use Audience::{Senders, ThisNode};
        use CommitOutcome::{Aborted, Committed, Unknown};
        use JournalFate::{Forget, Retire, Reuse};
        use MemberFate::{FailIndeterminate, Retry};
        for (outcome, audience, closed, expected) in [
            (Committed, ThisNode, 7, Apply),
            (Committed, Senders, 9, Apply),
            (Aborted, ThisNode, 0, GiveUp(Retry, Reuse)),
            (Aborted, ThisNode, 7, GiveUp(Retry, Reuse)),
            (Aborted, ThisNode, 9, GiveUp(Retry, Forget)),
            (Aborted, Senders, 0, GiveUp(Retry, Retire)),
            (Unknown, ThisNode, 9, GiveUp(FailIndeterminate, Forget)),
            (Unknown, Senders, 9, GiveUp(FailIndeterminate, Retire)),
        ] {
            assert_eq!(after_commit(outcome, audience, 7, closed), expected);
        }
    }
}
