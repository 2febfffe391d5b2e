//! Explores all short schedules of a delegate that has proposed a commit, and of the sender that recovers its outcome.

use super::{CommitOutcome, Journal};

const PROPOSED: u64 = 1;
const MAX_STEPS: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    /// The commit arrives, which may happen late and more than once.
    Commit,
    /// The delegate learns the outcome, or gives up before it has sent the commit.
    End,
    /// The delegate takes the journal again, also after a restart.
    Take,
    CommitNext,
    Recover,
}

#[derive(Clone, Default)]
struct Model {
    journal: Journal<u64, ()>,
    has_committed: bool,
    is_given_up: bool,
    /// The delegate's next attempt, once it may start one.
    next: Option<u64>,
    recovered: Option<CommitOutcome>,
}

impl Model {
    fn after(mut self, step: Step, retires: bool) -> Self {
        match (step, self.next) {
            (Step::Commit, _) if !self.is_given_up => {
                self.has_committed |= self.journal.commit(PROPOSED, 0, Vec::new());
            }
            (Step::End, None) => {
                self.is_given_up = !self.has_committed;
                self.next = (self.has_committed || !retires).then_some(PROPOSED + 1);
            }
            (Step::Take, _) => {
                self.journal.take();
                self.next = Some(self.journal.closed + 1);
            }
            (Step::CommitNext, Some(attempt)) => {
                self.journal.commit(attempt, 0, Vec::new());
                self.next = Some(attempt + 1);
            }
            (Step::Recover, _) => {
                self.journal.close(PROPOSED);
                self.recovered = Some(self.journal.outcome_of_proposal(PROPOSED));
            }
            _ => {}
        }
        self
    }

    fn can_go_wrong(&self, steps: usize, retires: bool) -> bool {
        let wrong =
            if self.has_committed { CommitOutcome::Aborted } else { CommitOutcome::Committed };
        let mut next =
            [Step::Commit, Step::End, Step::Take, Step::CommitNext, Step::Recover].into_iter();
        self.recovered == Some(wrong)
            || (steps > 0
                && next.any(|it| self.clone().after(it, retires).can_go_wrong(steps - 1, retires)))
    }
}

#[test]
fn a_recovered_outcome_is_right_only_because_a_failed_proposal_retires_its_journal() {
    assert!(!Model::default().can_go_wrong(MAX_STEPS, true));
    assert!(Model::default().can_go_wrong(MAX_STEPS, false));
}
