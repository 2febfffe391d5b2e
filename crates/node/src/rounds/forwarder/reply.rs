//! Sends the outcome of an operation to its sender.

use quorate_quorum::{GetError, GetReceipt, Outcome, PutError, PutReceipt, Round};
use quorate_record::{NodeId, Record, Version};

use super::{Event, Forwarder, in_doubt::may_learn_more, take_back::SLOW_ROUND_TRIPS};
use crate::{
    KeyAction, OperationOutcome, OperationResult, PeerResponse, ReadReply, RedisReply, Refusal,
    Rejection, Reply, RequestFailure, UpdateReply, WriteReply,
    context::{Context, pages::PageFault},
    direct::{ExtraOwners, PlainRetry, WrittenInRound},
    request::{
        header::ClientOperation, plain_rounds::BeforeRound, report::Report, steps::outcome_of_round,
    },
    rounds::{
        pending::{PendingOperation, Sender},
        proposer::Proposer,
    },
};

/// A larger value is not returned to a peer, because drivers account only for the memory of values that replicas send.
const MAX_FORWARDED_READ_BYTES: usize = 64 << 10;

impl Forwarder {
    /// Ends an operation, unless a copy that was taken back, or another attempt, may still change its outcome. A refusal means that
    /// the last attempt has no effect.
    pub(crate) fn finish(
        &mut self,
        mut pending: PendingOperation,
        outcome: Result<OperationOutcome, Refusal>,
        proposer: &mut Proposer,
        cx: &mut Context<'_>,
    ) {
        let has_less_doubt = self.taken_back.clear_doubts(&mut pending.retry);
        let may_retry = may_learn_more(&outcome, &mut pending.retry.lost_results);
        let outcome = pending.final_outcome(outcome, cx);
        let before = pending.client_request().and_then(|it| self.before_rounds.get(&it));
        let is_plain_write = matches!(before, Some(BeforeRound::PlainWrite { .. }));
        let pending = match &outcome {
            Ok(OperationOutcome::Failed { failure, .. })
                if is_plain_write
                    && failure.lacks_only_version()
                    && cx.now.instant < pending.deadline =>
            {
                return self.route(pending.with_first_version(), proposer, cx);
            }
            Ok(outcome) if cx.now.instant < pending.deadline => {
                self.retry_or_await_copies(pending, outcome, has_less_doubt, proposer, cx)
            }
            _ => Some(pending),
        };
        let pending = match pending {
            // A plain write continues without its round.
            Some(pending) if may_retry && !is_plain_write => self.pause_if_in_doubt(pending, cx),
            pending => pending,
        };
        let Some(pending) = pending else { return };
        self.end_ticket(&pending);
        match pending.sender {
            Sender::Client { request } => self.reply(request, pending, outcome, cx),
            Sender::Step { id } => {
                let outcome = Box::new(outcome_of_round(outcome, cx));
                self.events.push_back(Event::StepEnded { id, outcome });
            }
            Sender::Peer(origin) => self.respond(origin, response_to(&pending, outcome), cx),
        }
    }

    /// Replies to a client, or lets a plain request continue without its round.
    fn reply(
        &mut self,
        request: u64,
        pending: PendingOperation,
        outcome: Result<OperationOutcome, Refusal>,
        cx: &mut Context<'_>,
    ) {
        let extra = self.extra_owners.remove(&request);
        let is_decided = matches!(outcome, Ok(OperationOutcome::Decided { .. }));
        let before = match self.before_rounds.remove(&request) {
            Some(BeforeRound::Read { first, is_plain: true }) if !is_decided => {
                return self.events.push_back(Event::ReadUnrepaired { request, reply: first });
            }
            Some(BeforeRound::PlainWrite { header, wait_for_owners }) if !is_decided => {
                let write =
                    ClientOperation { header, operation: pending.operation, wait_for_owners };
                return self.events.push_back(Event::RepeatWrite(Box::new(write)));
            }
            before => before,
        };
        self.report_latency(&pending, &outcome, cx);
        let mut reply = match (outcome, pending.retry.obstacle) {
            (Ok(OperationOutcome::Failed { failure, .. }), Some(obstacle))
                if failure.error.outcome() == Outcome::Rejected =>
            {
                Rejection::from(obstacle).into()
            }
            (Ok(outcome), _) => reply_to(&pending, outcome, cx),
            (Err(why), _) => why.into(),
        };
        let repair = extra.as_ref().and_then(|_| as_repair(&reply));
        if let Reply::Read(read) = &mut reply
            && let Some(BeforeRound::Read { first, .. }) = &before
            && let Reply::Read(first) = &**first
        {
            add_responses(&mut read.receipt, &first.receipt, |it| cx.owns(it, &pending.key));
        }
        match (reply, extra) {
            (Reply::Written(written), Some(extra)) => {
                let write = written_in_round(request, pending, written, extra, before);
                self.events.push_back(Event::NeedsMoreOwners(Box::new(write)));
            }
            (Reply::Read(read), Some(extra)) => match repair.filter(|_| !read.receipt.sloppy) {
                Some(repair) => {
                    let repair = written_in_round(request, pending, repair, extra, None);
                    let repair = WrittenInRound { read: Some(Box::new(read)), ..repair };
                    self.events.push_back(Event::NeedsMoreOwners(Box::new(repair)));
                }
                None => self.reports.reply(request, Reply::Read(read), cx),
            },
            (reply, _) => self.reports.reply(request, reply, cx),
        }
    }

    fn report_latency(
        &mut self,
        pending: &PendingOperation,
        outcome: &Result<OperationOutcome, Refusal>,
        cx: &Context<'_>,
    ) {
        match outcome {
            Ok(OperationOutcome::Decided { acks, .. }) => {
                let took = cx.now.instant.saturating_duration_since(pending.began);
                let took = cx.distances.delay(took, SLOW_ROUND_TRIPS, acks);
                self.reports.push(Report::Succeeded { took });
            }
            Ok(OperationOutcome::Failed { failure, .. })
                if matches!(failure.error, PutError::TimedOut { .. }) =>
            {
                self.reports.push(Report::TimedOut);
            }
            _ => {}
        }
    }
}

/// A write that needs more owners than the majority of its round.
fn written_in_round(
    request: u64,
    pending: PendingOperation,
    written: WriteReply,
    extra: ExtraOwners,
    before: Option<BeforeRound>,
) -> WrittenInRound {
    let PendingOperation { key, operation, deadline: at, .. } = pending;
    let Some(BeforeRound::PlainWrite { header, wait_for_owners }) = before else {
        return WrittenInRound {
            request,
            key,
            written,
            extra,
            deadline: at,
            retry: None,
            read: None,
        };
    };
    let deadline = header.deadline;
    let may_retry = extra.is_unmet() && header.quorum.sloppy();
    let write = ClientOperation { header, operation, wait_for_owners };
    let retry = may_retry.then(|| PlainRetry { at, write: Box::new(write) });
    WrittenInRound { request, key, written, extra, deadline, retry, read: None }
}

/// The record that a round has read, as a write that its majority has acknowledged. A round cannot store a sibling set again.
fn as_repair(reply: &Reply) -> Option<WriteReply> {
    let Reply::Read(ReadReply { receipt, .. }) = reply else { return None };
    let found =
        receipt.found.as_ref().filter(|it| !it.version.is_buried() && !it.is_sibling_set())?;
    Some(WriteReply::new(round_receipt(found.version, receipt.from.clone(), receipt.r, receipt.n)))
}

fn round_receipt(
    version: Version,
    acks: Vec<NodeId>,
    w: usize,
    n: usize,
) -> PutReceipt<NodeId, Version> {
    let hinted = Vec::new();
    let lacking = Vec::new();
    PutReceipt { version, w, n, acks, hinted, sloppy: false, lacking, round: Round::First }
}

/// Adds the nodes that have responded to a read before its round, if it needs more than the round's majority.
fn add_responses(
    receipt: &mut GetReceipt<NodeId, Record>,
    first: &GetReceipt<NodeId, Record>,
    is_owner: impl Fn(NodeId) -> bool,
) {
    if first.r > receipt.r {
        let others = Vec::from_iter(first.from.iter().filter(|it| !receipt.from.contains(it)));
        receipt.sloppy = others.iter().any(|it| !is_owner(**it));
        receipt.from.extend(others);
        receipt.r = first.r;
    }
}

/// The response for the peer that has forwarded an operation.
fn response_to(
    pending: &PendingOperation,
    outcome: Result<OperationOutcome, Refusal>,
) -> PeerResponse {
    match outcome {
        Ok(it) if pending.operation.is_read() && it.value_bytes() > MAX_FORWARDED_READ_BYTES => {
            PeerResponse::Declined
        }
        // The sender may run a later release, or reach the owners of a page that this node does not.
        Ok(OperationOutcome::Decided {
            result: OperationResult::Redis { completion, written: None },
            ..
        }) if completion.has_unknown_command() || PageFault::is_unavailable(&completion) => {
            PeerResponse::Declined
        }
        Ok(outcome) => PeerResponse::Forwarded(Box::new(outcome)),
        Err(why) => PeerResponse::Refused(why),
    }
}

/// The reply for the client of an operation.
fn reply_to(pending: &PendingOperation, outcome: OperationOutcome, cx: &Context<'_>) -> Reply {
    let (result, acks, needed, n) = match outcome {
        OperationOutcome::Decided { result, acks, needed, n } => (result, acks, needed, n),
        OperationOutcome::Failed { failure, .. } if pending.operation.is_read() => {
            return Reply::ReadFailed(read_failure(failure));
        }
        OperationOutcome::Failed { failure, version } => {
            let is_conditional = !pending.operation.is_blind_write();
            let version = version.filter(|_| is_conditional);
            return Reply::WriteFailed { failure, version, is_conditional };
        }
    };
    let changing_owners = cx.changing_owners(&pending.key);
    match result {
        OperationResult::Read(found) => {
            let from = acks;
            let repaired = Vec::new();
            let receipt = GetReceipt { found, r: needed, n, from, repaired, sloppy: false };
            Reply::Read(ReadReply { changing_owners, ..ReadReply::of_key(&pending.key, receipt) })
        }
        OperationResult::Written { version, expires_ms, value } => {
            let receipt = round_receipt(version, acks, needed, n);
            let written = WriteReply { expires_ms, changing_owners, ..WriteReply::new(receipt) };
            match pending.operation.action {
                KeyAction::Update(_) => Reply::Updated(UpdateReply { written, value }),
                _ => Reply::Written(written),
            }
        }
        OperationResult::ConditionFailed { current } => Reply::ConditionFailed { current },
        OperationResult::AppliedIn { .. } => {
            unreachable!("only the sender of a copy gets this")
        }
        OperationResult::Step { .. } => unreachable!("clients send no steps"),
        OperationResult::NotUpdated(error) => Reply::NotUpdated(error),
        OperationResult::Redis { completion, written } => {
            Reply::Redis(RedisReply { completion, written })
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
