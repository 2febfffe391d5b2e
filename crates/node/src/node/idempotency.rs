//! Runs a write with an idempotency key as a transaction, and gives it the reply that it would have without the key.

use quorate_quorum::{PutReceipt, Quorum, Round};

use super::Node;
use crate::{
    Command, ItemError, ItemResult, Now, Rejection, Reply, UpdateError, UpdateReply, WriteReply,
    api::idempotency::IdempotentCommand,
    context::waiters::{SingleWrite, StepWaiter},
};

impl Node {
    /// Admits, queues or rejects the command. Returns whether it has started.
    pub(super) fn submit_idempotent(
        &mut self,
        request: u64,
        idempotent: IdempotentCommand,
        now: Now,
    ) -> Result<bool, Rejection> {
        let single = match &idempotent.command {
            Command::Write(write) if write.condition.is_none() => Some(SingleWrite::Blind),
            Command::Write(_) => Some(SingleWrite::Conditional),
            Command::Update(_) => Some(SingleWrite::Update),
            _ => None,
        };
        let body = self.rules().idempotent(idempotent, || self.unix_ms(now))?;
        let ttl = self.environment.requests.idempotency_ttl;
        if self.coordinator.transactions().pauses.may_be_outdated(now, ttl) {
            return Err(Rejection::JustResumed);
        }
        if let Some(single) = single {
            context!(self, now).capture_replies(request, StepWaiter::Idempotent(single));
        }
        Ok(self.submit_program(request, body, now))
    }

    pub(super) fn idempotent_write_ended(
        &mut self,
        request: u64,
        single: SingleWrite,
        reply: Reply,
    ) {
        let reply = reply_of_single(single, reply, self.environment.ring.owners());
        self.environment.routing.final_reply(request, Box::new(reply));
    }
}

/// Converts the reply of a transaction with one item. Each key has `n` owners.
fn reply_of_single(single: SingleWrite, reply: Reply, n: usize) -> Reply {
    match reply {
        Reply::Replayed(first) => Reply::Replayed(Box::new(reply_of_single(single, *first, n))),
        Reply::Committed(mut results) => {
            let Some(ItemResult::Written { version, expires_ms, value }) = results.pop() else {
                return Rejection::IdempotencyKeyReused.into(); // by a request with the same digest
            };
            // A majority has the write, but the steps of a transaction do not report which one.
            let receipt = PutReceipt {
                version,
                w: Quorum::majority(n),
                n,
                acks: Vec::new(),
                hinted: Vec::new(),
                sloppy: false,
                lacking: Vec::new(),
                round: Round::First,
            };
            let written = WriteReply { expires_ms, ..WriteReply::new(receipt) };
            match single {
                SingleWrite::Update => Reply::Updated(UpdateReply { written, value }),
                SingleWrite::Blind | SingleWrite::Conditional => Reply::Written(written),
            }
        }
        Reply::ItemFailed { error, .. } => match error {
            ItemError::ConditionFailed { current } => Reply::ConditionFailed { current },
            ItemError::NotUpdated(error) => Reply::NotUpdated(error),
            ItemError::Siblings => Reply::NotUpdated(UpdateError::Siblings),
            ItemError::TooLarge { .. } | ItemError::LargeCollection => {
                Rejection::invalid("key", error.to_string()).into()
            }
        },
        Reply::WriteFailed { failure, version, .. } => {
            Reply::WriteFailed { failure, version, is_conditional: single != SingleWrite::Blind }
        }
        other => other,
    }
}
