//! Converts a client's request to an operation for the queue of its key, and the outcome of that operation to a reply.

use std::time::Instant;

use quorate_quorum::{GetError, GetReceipt, PutError, PutReceipt, Round};
use quorate_record::Key;

use super::{
    Coordinator, Report, retry::RetryState, swap::majorities, take_back::SLOW_ROUND_TRIPS,
};
use crate::{
    Expiry, KeyAction, KeyOperation, Operation, OperationOutcome, OperationResult, PeerResponse,
    ReadReply, RedisReply, Refusal, Reply, RequestFailure, UpdateReply, WriteReply,
    context::{Context, routing::Origin},
    request::{KeyRequest, WriteExtras},
};

/// A larger value is not returned to a peer, because drivers account only for the memory of values that replicas send.
const MAX_FORWARDED_READ_BYTES: usize = 64 << 10;

/// An operation whose sender waits for the reply.
#[derive(Clone, Debug)]
pub(super) struct PendingOperation {
    pub(super) sender: Sender,
    pub(super) key: Key,
    pub(super) operation: KeyOperation,
    pub(super) began: Instant,
    pub(super) deadline: Instant,
    pub(super) retry: RetryState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sender {
    /// A client of this node, whose request was admitted.
    Client { request: u64 },
    /// A peer that has forwarded the operation.
    Peer(Origin),
}

impl PendingOperation {
    /// The operation of a client's request whose TTL has been resolved.
    pub(super) fn of(request: u64, body: KeyRequest, now: Instant) -> Self {
        let extras = body.extras.map(|extras| *extras).unwrap_or_default();
        let expires_ms = extras.expires_ms();
        let action = match (extras.update, body.operation) {
            (Some(update), _) => KeyAction::Update(update),
            (None, Operation::Put(value)) => {
                KeyAction::Put { value, media_type: extras.media_type }
            }
            (None, Operation::Delete) => KeyAction::Delete,
            (None, Operation::Get) => KeyAction::Read,
        };
        Self {
            sender: Sender::Client { request },
            key: body.key,
            operation: KeyOperation { action, condition: extras.condition, expires_ms },
            began: now,
            deadline: now + body.timeout,
            retry: RetryState::default(),
        }
    }

    /// Converts a blind write back to the request for an atomic write.
    pub(super) fn into_atomic_write(self, cx: &Context<'_>) -> KeyRequest {
        let (operation, media_type) = match self.operation.action {
            KeyAction::Put { value, media_type } => (Operation::Put(value), media_type),
            KeyAction::Delete => (Operation::Delete, None),
            KeyAction::Read | KeyAction::Update(_) | KeyAction::Unknown => {
                unreachable!("it is a blind write")
            }
        };
        let expiry = self.operation.expires_ms.map(Expiry::AtMs);
        KeyRequest {
            key: self.key,
            operation,
            quorum: majorities(cx),
            atomic: true,
            wait_for_owners: false,
            timeout: self.deadline.saturating_duration_since(cx.now.instant),
            extras: Some(Box::new(WriteExtras { expiry, media_type, ..WriteExtras::default() })),
        }
    }

    fn reply(&self, outcome: OperationOutcome, cx: &Context<'_>) -> Reply {
        let (result, acks, needed, n) = match outcome {
            OperationOutcome::Decided { result, acks, needed, n } => (result, acks, needed, n),
            OperationOutcome::Failed { failure, .. } if self.operation.is_read() => {
                return Reply::ReadFailed(read_failure(failure));
            }
            OperationOutcome::Failed { failure, version } => {
                let is_conditional = !self.operation.is_blind_write();
                let version = version.filter(|_| is_conditional);
                return Reply::WriteFailed { failure, version, is_conditional };
            }
        };
        let changing_owners = cx.changing_owners(&self.key);
        match result {
            OperationResult::Read(found) => {
                let (from, repaired) = (acks, Vec::new());
                let receipt = GetReceipt { found, r: needed, n, from, repaired, sloppy: false };
                Reply::Read(ReadReply { changing_owners, ..ReadReply::new(receipt) })
            }
            OperationResult::Written { version, expires_ms, value } => {
                let receipt = PutReceipt {
                    version,
                    w: needed,
                    n,
                    acks,
                    hinted: Vec::new(),
                    sloppy: false,
                    lacking: Vec::new(),
                    round: Round::First,
                };
                let written =
                    WriteReply { expires_ms, changing_owners, ..WriteReply::new(receipt) };
                match self.operation.action {
                    KeyAction::Update(_) => Reply::Updated(UpdateReply { written, value }),
                    _ => Reply::Written(written),
                }
            }
            OperationResult::ConditionFailed { current } => Reply::ConditionFailed { current },
            OperationResult::AppliedIn { .. } => {
                unreachable!("only the sender of a copy gets this")
            }
            OperationResult::NotUpdated(error) => Reply::NotUpdated(error),
            OperationResult::Redis { completion, written } => {
                Reply::Redis(RedisReply { completion, written })
            }
        }
    }
}

impl Coordinator {
    /// Sends the outcome of an operation to its sender. A refusal means that the operation has no effect.
    pub(super) fn finish(
        &mut self,
        pending: PendingOperation,
        outcome: Result<OperationOutcome, Refusal>,
        cx: &mut Context<'_>,
    ) {
        let outcome = pending.final_outcome(outcome, cx);
        let pending = match &outcome {
            Ok(outcome) if cx.now.instant < pending.deadline => {
                self.retry_or_await_copies(pending, outcome, cx)
            }
            _ => Some(pending),
        };
        let Some(pending) = pending else { return };
        self.end_ticket(&pending);
        let request = match pending.sender {
            Sender::Client { request } => request,
            Sender::Peer(origin) => {
                let response = match outcome {
                    Ok(it)
                        if pending.operation.is_read()
                            && it.value_bytes() > MAX_FORWARDED_READ_BYTES =>
                    {
                        PeerResponse::Declined
                    }
                    // The sender may run a later release.
                    Ok(OperationOutcome::Decided {
                        result: OperationResult::Redis { completion, written: None },
                        ..
                    }) if completion.has_unknown_command() => PeerResponse::Declined,
                    Ok(outcome) => PeerResponse::Forwarded(Box::new(outcome)),
                    Err(why) => PeerResponse::Refused(why),
                };
                return self.forwarding.respond(origin, response, cx);
            }
        };
        match &outcome {
            Ok(OperationOutcome::Decided { acks, .. }) => {
                let took = cx.now.instant.saturating_duration_since(pending.began);
                let took = cx.distances.delay(took, SLOW_ROUND_TRIPS, acks);
                self.reports.push_back(Report::Succeeded { took });
            }
            Ok(OperationOutcome::Failed { failure, .. })
                if matches!(failure.error, PutError::TimedOut { .. }) =>
            {
                self.reports.push_back(Report::TimedOut);
            }
            _ => {}
        }
        let reply = outcome.map_or_else(Reply::from, |outcome| pending.reply(outcome, cx));
        match (reply, self.extra_owners.remove(&request)) {
            (Reply::Written(written), Some(extra)) => {
                self.wait_after_round(request, pending.key, written, extra, pending.deadline, cx);
            }
            (reply, _) => self.reply(request, reply, cx),
        }
    }

    /// Returns an undecided operation to the peer that has forwarded it.
    pub(super) fn hand_back(
        &mut self,
        pending: &PendingOperation,
        response: PeerResponse,
        cx: &mut Context<'_>,
    ) {
        let Sender::Peer(origin) = pending.sender else { unreachable!("it was forwarded") };
        self.end_ticket(pending);
        self.forwarding.respond(origin, response, cx);
    }

    pub(super) fn end_ticket(&mut self, pending: &PendingOperation) {
        if let Some(ticket) = &pending.retry.ticket {
            self.tickets.end(pending.token(), ticket);
            self.overdue.forget_copies(pending);
        }
    }
}

fn read_failure(failure: RequestFailure<PutError>) -> RequestFailure<GetError> {
    let error = match failure.error {
        PutError::TimedOut { needed, acked: answered, .. } => {
            GetError::TimedOut { needed, answered }
        }
        PutError::TooFewReplicas { needed, acked: answered, .. }
        | PutError::ClockTooFar { needed, acked: answered, .. } => {
            GetError::TooFewReplicas { needed, answered }
        }
    };
    RequestFailure { error, reason: failure.reason }
}
