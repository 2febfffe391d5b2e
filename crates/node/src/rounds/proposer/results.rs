//! Checks the members of a round against the results in the key's record, and adds their own results.

use quorate_planted::planted;
use quorate_quorum::internal::{StoredResult, Verdict};
use quorate_record::{NodeId, Timestamp};

use super::{
    Proposer, Return,
    round::Round,
    swap::{Purpose, RunningSwap},
};
use crate::{
    OperationOutcome, OperationResult, RequestFailure,
    context::Context,
    request::stored_results::{Results, decode_reply, encode_reply, room_bytes},
    rounds::evaluation::Evaluation,
};

impl Proposer {
    /// Decides which members the attempt with this timestamp applies.
    pub(super) fn judge_members(
        &mut self,
        swapping: &mut RunningSwap,
        mut results: Results,
        timestamp: Timestamp,
    ) {
        self.note_failed_attempts(swapping);
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        let queued = self.queues.open(&round.members).chain(self.queues.waiting_for(&swapping.key));
        results.drop_ended(queued.filter_map(|(_, it)| it.retry.ticket));
        round.verdicts.clear();
        let mut applied = Vec::with_capacity(round.members.len());
        for (id, pending) in self.queues.open(&round.members) {
            let Some(ticket) = &pending.retry.ticket else { continue };
            if ticket.needs_write() {
                swapping.swap.write_in_any_case();
            }
            planted!(
                OutbidWriteNotRetried,
                if pending.is_in_doubt() && !pending.retry.attempts.is_empty() {
                    round.verdicts.push((id, Verdict::Unknown));
                    continue;
                }
            );
            match results.judge(ticket, &applied, timestamp) {
                Verdict::Apply => applied.push(ticket.id),
                verdict => round.verdicts.push((id, verdict)),
            }
        }
        round.found_results = results.results.len();
        round.results = Some(results);
    }

    /// Lets the members remember the attempts that have not reached a majority.
    pub(super) fn note_failed_attempts(&mut self, swapping: &mut RunningSwap) {
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        for Evaluation { version, results, .. } in round.failed_evaluations() {
            let may_be_stored = !swapping.swap.was_rejected(version);
            for (id, result) in results {
                if let (Some(pending), Ok(result)) = (self.queues.get_mut(*id), result) {
                    pending.note_attempt(version.timestamp, result, may_be_stored);
                }
            }
        }
    }

    /// Adds the results of an evaluation to those that its record lists. Returns the forwarded members whose replies do not fit.
    pub(super) fn list_results(&self, round: &mut Round, evaluation: &Evaluation) -> Vec<u64> {
        let Some(list) = &mut round.results else { return Vec::new() };
        let mut room_bytes = room_bytes(list);
        let mut unstored = Vec::new();
        for (id, result) in &evaluation.results {
            if let (Some(pending), Ok(result)) = (self.queues.get(*id), result)
                && let Some(ticket) = &pending.retry.ticket
                && ticket.needs_result(result.written().is_some())
            {
                // The reply for a client of this node is useless once this node has failed.
                let reply = pending.is_copy().then(|| encode_reply(result)).flatten();
                let reply = reply.filter(|it| it.len() <= room_bytes);
                room_bytes -= reply.as_ref().map_or(0, |it| it.len());
                unstored.extend((pending.is_copy() && reply.is_none()).then_some(*id));
                list.add(ticket, evaluation.version.timestamp, reply);
            }
        }
        unstored
    }

    /// Ends the members that a successful round has not applied.
    pub(super) fn end_by_verdicts(
        &mut self,
        round: &mut Round,
        majority: (&[NodeId], usize, usize),
        cx: &mut Context<'_>,
    ) {
        let mut results = Vec::new();
        for (id, verdict) in round.verdicts.drain(..) {
            match verdict {
                Verdict::Apply | Verdict::Wait => {}
                Verdict::Applied(StoredResult { hop, round, reply, .. }) => {
                    let stored = reply.and_then(decode_reply);
                    results.push((
                        id,
                        Ok(stored.unwrap_or(OperationResult::AppliedIn { hop, round })),
                    ));
                }
                Verdict::Resend { since } => self.give_back(id, Return::Outdated { since }, cx),
                Verdict::Overwritten => {
                    let failure = RequestFailure::without_version(majority.0.len());
                    self.end(id, Ok(OperationOutcome::Failed { failure, version: None }), cx);
                }
                Verdict::Unknown => self.give_back(id, Return::Undecided(None), cx),
            }
        }
        self.end_decided(results, majority, cx);
    }
}
