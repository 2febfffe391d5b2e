//! Checks the members of a round against the results in the key's record, and adds their own results.

use quorate_quorum::internal::{StoredResult, Verdict};
use quorate_record::{NodeId, Timestamp};

use super::{Coordinator, Purpose, Round, RunningSwap};
use crate::{
    OperationOutcome, OperationResult, PeerResponse, RequestFailure,
    context::Context,
    request::{
        evaluation::Evaluation,
        stored_results::{Results, decode_reply, encode_reply},
    },
};

impl Coordinator {
    /// Decides which members the attempt with this timestamp applies.
    pub(super) fn judge_members(
        &mut self,
        swapping: &mut RunningSwap,
        mut results: Results,
        timestamp: Timestamp,
    ) {
        self.note_failed_attempts(swapping);
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        let waiting = self.queues.waiting.get(&swapping.key).into_iter().flatten();
        let queued =
            round.members.iter().chain(waiting).filter_map(|id| self.queues.operations.get(id));
        results.drop_ended(queued.filter_map(|it| it.pending.retry.ticket));
        round.verdicts.clear();
        let mut applied = Vec::with_capacity(round.members.len());
        for id in &round.members {
            let Some(pending) = self.queues.operations.get_mut(id).map(|it| &mut it.pending) else {
                continue;
            };
            pending.ensure_ticket(&mut self.tickets); // it may have arrived below level 5
            let Some(ticket) = &pending.retry.ticket else { continue };
            if ticket.needs_write() {
                swapping.swap.write_in_any_case();
            }
            match results.judge(ticket, &applied, timestamp) {
                Verdict::Apply => applied.push(ticket.id),
                verdict => round.verdicts.push((*id, verdict)),
            }
        }
        round.results = Some(results);
    }

    /// Lets the members remember the attempts that have not reached a majority.
    pub(super) fn note_failed_attempts(&mut self, swapping: &mut RunningSwap) {
        let Purpose::Round(round) = &mut swapping.purpose else { return };
        for Evaluation { version, results, .. } in round.failed_evaluations() {
            let may_be_stored = !swapping.swap.was_rejected(version);
            for (id, result) in results {
                if let (Some(queued), Ok(result)) = (self.queues.operations.get_mut(id), result) {
                    queued.pending.note_attempt(version.timestamp, result, may_be_stored);
                }
            }
        }
    }

    /// Adds the results of an evaluation to those that its record lists.
    pub(super) fn list_results(&self, round: &mut Round, evaluation: &Evaluation) {
        let Some(list) = &mut round.results else { return };
        for (id, result) in &evaluation.results {
            if let (Some(queued), Ok(result)) = (self.queues.operations.get(id), result)
                && let Some(ticket) = &queued.pending.retry.ticket
                && ticket.needs_result(result.written().is_some())
            {
                // The reply for a client of this node is useless once this node has failed.
                let reply = queued.pending.is_copy().then(|| encode_reply(result)).flatten();
                list.add(ticket, evaluation.version.timestamp, reply);
            }
        }
    }

    /// Replies to the members that a successful round has not applied.
    pub(super) fn reply_by_verdicts(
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
                Verdict::Resend { since } => {
                    if let Some(pending) = self.queues.remove(id, cx) {
                        self.hand_back(&pending, PeerResponse::Below(since), cx);
                    }
                }
                Verdict::Overwritten => {
                    let failure = RequestFailure::without_version(majority.0.len());
                    self.dequeue(id, Ok(OperationOutcome::Failed { failure, version: None }), cx);
                }
                Verdict::Unknown => self.give_up(id, None, cx),
            }
        }
        self.reply_with(results, majority, cx);
    }
}
