//! The invariant `causes`: an error names something that has really happened, also if its request had no healthy quorum.

use quorate_node::{Refusal, Rejection, Reply};
use quorate_quorum::{GetError, PutError};

use super::{Request, World, name};
use crate::describe::describe_reply;

/// What an error blames.
#[derive(Clone, Copy, Debug)]
enum Blame {
    Deadline,
    UnreachableReplicas,
    Clocks,
    JournalWithoutMajority,
    Contention,
    Overload,
}

impl World {
    pub(super) fn check_cause(&mut self, id: u64, request: &Request, reply: &Reply) {
        let Some(blame) = blame(reply) else { return };
        // A site lies to the node, and a faulty node may misjudge its peers.
        if request.has_injected_fault
            || request.delayed_steps > 0
            || !self.is_healthy(request.node, request.since_us())
        {
            return;
        }
        self.coverage.count("causes: errors checked");
        if !self.is_justified(blame, request, reply) {
            let node = name(request.node);
            let reply = describe_reply(reply);
            self.breaks(format!("[causes] #{id} at {node} wrongly blames {blame:?}: {reply}"));
        }
    }

    fn is_justified(&self, blame: Blame, request: &Request, reply: &Reply) -> bool {
        let since_us = request.since_us();
        let scope = if request.meets_locks { request.with_key(None) } else { request.clone() };
        let nodes = self.nodes_of(&scope);
        let mut failures = self.failures_behind(request, reply).into_iter();
        match blame {
            Blame::Deadline => request.has_short_timeout || self.is_half_over(request),
            Blame::UnreachableReplicas => !self.are_all_connected(nodes.iter(), since_us),
            Blame::Clocks => {
                self.has_had_clock_skew()
                    || (0..self.nodes()).any(|it| !self.are_connected(request.node, it, since_us))
            }
            Blame::JournalWithoutMajority => {
                !self.reaches_journals(&Request { meets_locks: true, ..request.clone() })
            }
            Blame::Contention => {
                request.meets_locks
                    || failures.any(|it| {
                        it.races.has_raced_with_rounds
                            || it.races.is_beside_write
                            || it.limits.is_below_floor
                            // Its own copies compete after it was taken back.
                            || it.faults.has_failing_node
                    })
            }
            Blame::Overload => {
                // Such a node can be too slow, or unable to serve, and still respond.
                let is_sick = |node: &usize| {
                    !self.is_healthy(*node, since_us)
                        && self.availability.has_had(*node, |it| Some(it.input_us), since_us)
                };
                let has_refused =
                    |node| self.availability.has_had(node, |it| it.busy_store_us, since_us);
                // Any node can be a fallback.
                (0..self.nodes()).any(has_refused)
                    || nodes.iter().any(is_sick)
                    || failures.any(|it| it.limits.is_overloaded())
            }
        }
    }
}

fn blame(reply: &Reply) -> Option<Blame> {
    let of_refusal = |refusal: &Refusal| match refusal {
        Refusal::ClockAhead | Refusal::TooFarAhead => Some(Blame::Clocks),
        Refusal::Overloaded => Some(Blame::Overload),
        Refusal::TooLate => Some(Blame::Deadline),
        _ => None,
    };
    match reply {
        Reply::Rejected(Rejection::StuckLock) => Some(Blame::JournalWithoutMajority),
        Reply::Rejected(Rejection::Refused(refusal)) => of_refusal(refusal),
        Reply::ReadFailed(failure) if failure.is_contended() => Some(Blame::Contention),
        Reply::WriteFailed { failure, .. } if failure.is_contended() => Some(Blame::Contention),
        Reply::ReadFailed(failure) => match (&failure.reason, failure.error) {
            (Some(refusal), _) => of_refusal(refusal),
            (None, GetError::TimedOut { .. }) => Some(Blame::Deadline),
            (None, _) => Some(Blame::UnreachableReplicas),
        },
        Reply::WriteFailed { failure, .. } => match (&failure.reason, failure.error) {
            (Some(refusal), _) => of_refusal(refusal),
            (None, PutError::TimedOut { .. }) => Some(Blame::Deadline),
            (None, PutError::ClockTooFar { .. }) => Some(Blame::Clocks),
            (None, PutError::TooFewReplicas { needed, acked, .. }) => {
                (acked < needed).then_some(Blame::UnreachableReplicas)
            }
        },
        _ => None,
    }
}
