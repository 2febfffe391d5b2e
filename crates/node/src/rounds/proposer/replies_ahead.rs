//! Sends a reply that does not fit in the key's record to the client's node, before that record is stored (`docs/design/rounds.md`).
//!
//! If this node fails afterward, the record shows which attempt has applied the operation, and the client's node has the reply of
//! that attempt. Otherwise a popped element would be gone from its list, and known to nobody.

use super::{Proposer, Return, cut_off::patience, round::Round, swap::Purpose};
use crate::{
    PeerRequest, PeerResponse, Refusal,
    api::operation::{AttemptResult, KeepResult},
    context::{Context, routing::Origin, waiters::RoundsCall},
    rounds::{
        evaluation::{Attempt, Evaluation},
        pending::{PendingOperation, Sender},
    },
};

/// An evaluation whose record waits until the senders of some members have their replies.
#[derive(Debug)]
pub(super) struct RepliesAhead {
    attempt: Attempt,
    evaluation: Evaluation,
    /// The number of calls that have not ended.
    open_calls: usize,
    /// Whether a sender has not confirmed its reply.
    has_failed: bool,
}

impl Proposer {
    /// Sends the replies of the members in `unstored`, which peers have forwarded.
    pub(super) fn send_replies_ahead(
        &self,
        unstored: Vec<u64>,
        attempt: Attempt,
        evaluation: Evaluation,
        round: &mut Round,
        cx: &mut Context<'_>,
    ) {
        let (id, phase) = attempt.id;
        let mut sent_bytes = 0;
        for &(member, ref result) in evaluation.results.iter().filter(|it| unstored.contains(&it.0))
        {
            let Some(PendingOperation { sender, retry, .. }) = self.queues.get(member) else {
                unreachable!("it has just been listed");
            };
            let (Sender::Peer(Origin::Peer { node, .. }), Some(ticket), Ok(result)) =
                (*sender, retry.ticket, result)
            else {
                unreachable!("it was forwarded with a ticket, and applied");
            };
            sent_bytes += result.value_bytes();
            let result = AttemptResult {
                hop: ticket.hop,
                round: evaluation.version.timestamp,
                result: result.clone(),
            };
            let keep = KeepResult { id: ticket.id, number: cx.fresh_id(), attempt: result };
            let body = PeerRequest::KeepResult(Box::new(keep));
            cx.call_within(
                patience(node, sent_bytes, cx),
                node,
                body,
                RoundsCall::KeepResult { id, phase, member },
            );
        }
        let open_calls = unstored.len();
        round.replies_ahead =
            Some(Box::new(RepliesAhead { attempt, evaluation, open_calls, has_failed: false }));
    }

    /// Handles the response of a member's sender, or its absence. Unless the sender has the reply, the member leaves the round.
    pub(crate) fn reply_ahead_ended(
        &mut self,
        (id, phase): (u64, u32),
        member: u64,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let Some(mut swapping) = self.swaps.remove(&id) else { return };
        if let Purpose::Round(round) = &mut swapping.purpose
            && !round.has_ended
            && let Some(mut ahead) = round.replies_ahead.take_if(|it| it.attempt.id.1 == phase)
        {
            ahead.open_calls -= 1;
            if response != Some(PeerResponse::CommitAllowed) {
                ahead.has_failed = true;
                self.give_back(member, Return::Undecided(Some(Refusal::TooLate)), cx);
            }
            if ahead.open_calls > 0 {
                round.replies_ahead = Some(ahead);
            } else if ahead.has_failed || self.has_lost_writer(&ahead.evaluation) {
                round.results.iter_mut().for_each(|it| it.results.truncate(round.found_results));
                self.evaluate(ahead.attempt, &mut swapping, cx);
            } else {
                self.propose(phase, ahead.evaluation, &mut swapping, cx);
            }
        }
        self.run_swap(id, swapping, cx);
    }
}
