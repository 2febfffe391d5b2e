//! The steps that a part has sent, and the form in which their outcomes come back.

use std::{collections::VecDeque, time::Duration};

use quorate_quorum::{GetError, Outcome, PutError, Quorum};
use quorate_record::{Key, Record};

use crate::{
    KeyAction, KeyOperation, OperationOutcome, OperationResult, Refusal, RequestFailure,
    api::step::{Step, StepFailure, StepOutcome, StepReply},
    context::{Context, ids::IdMap, waiters::TransactionsTimer},
    request::{
        TimeoutScale,
        header::{ClientOperation, Header, Mode},
        participants::majorities,
    },
};

/// A step that has failed is repeated after this time, which grows with each failure. The maximum is per MiB of values.
const MIN_DELAY: Duration = Duration::from_millis(1);
const MAX_DELAY: Duration = Duration::from_millis(200);

/// The number of unlocks that a node has open while it finishes the journal of another process.
pub(crate) const MAX_RECOVERY_UNLOCKS: usize = 128;

/// The open steps of one part. `P` says what each is for.
#[derive(Debug)]
pub(crate) struct Steps<P> {
    open: IdMap<OpenStep<P>>,
    ready: VecDeque<Box<ClientOperation>>,
}

#[derive(Debug)]
pub(crate) struct OpenStep<P> {
    pub(crate) key: Key,
    pub(crate) step: Step,
    pub(crate) purpose: P,
    pub(crate) failures: u32,
    timeout: Duration,
}

impl<P> Default for Steps<P> {
    fn default() -> Self {
        Self { open: IdMap::default(), ready: VecDeque::new() }
    }
}

impl<P> Steps<P> {
    pub(crate) fn send(&mut self, key: Key, step: Step, purpose: P, cx: &mut Context<'_>) {
        self.send_within(Duration::ZERO, key, step, purpose, cx);
    }

    /// Sends a step with this timeout, or with the node's default if that is longer.
    pub(crate) fn send_within(
        &mut self,
        timeout: Duration,
        key: Key,
        step: Step,
        purpose: P,
        cx: &mut Context<'_>,
    ) {
        let id = cx.fresh_id();
        let mut timeout = timeout.max(cx.requests.timeout);
        // Recoveries and flushes have no client whose timeout has grown with the record.
        let bytes = step.value_bytes().max(cx.large_bytes(&key));
        if bytes > quorate_record::MAX_VALUE_BYTES {
            timeout = timeout.max(TimeoutScale::for_bytes(bytes).timeout(cx.requests.timeout));
        }
        self.open.insert(id, OpenStep { key, step, purpose, failures: 0, timeout });
        self.start(id, cx);
    }

    /// Makes the step that was sent last time out, and runs a copy of it for another `purpose` a little later.
    pub(crate) fn delay_last(&mut self, purpose: P, cx: &mut Context<'_>) {
        let Some(sent) = self.ready.back_mut() else { return };
        sent.header.deadline = sent.header.began;
        let OpenStep { key, step, timeout, .. } = &self.open[&sent.header.request];
        let copy = OpenStep {
            key: key.clone(),
            step: step.clone(),
            purpose,
            failures: 0,
            timeout: *timeout,
        };
        let id = cx.fresh_id();
        cx.set_timer(cx.now.instant + MIN_DELAY * (1 << (id % 10)), TransactionsTimer::Step(id));
        self.open.insert(id, copy);
    }

    /// Sends a failed step again after a pause. Call [`start`](Self::start) when its timer fires.
    pub(crate) fn repeat(&mut self, mut step: OpenStep<P>, cx: &mut Context<'_>) {
        let size_mib = u32::try_from(step.step.value_bytes() >> 20).unwrap_or(u32::MAX);
        let delay = (MAX_DELAY * size_mib.max(1)).min(MIN_DELAY * 4_u32.pow(step.failures.min(8)));
        step.failures = step.failures.saturating_add(1);
        let id = cx.fresh_id();
        cx.set_timer(cx.now.instant + delay, TransactionsTimer::Step(id));
        self.open.insert(id, step);
    }

    pub(crate) fn start(&mut self, id: u64, cx: &Context<'_>) {
        let Some(OpenStep { key, step, timeout, .. }) = self.open.get(&id) else { return };
        let began = cx.now.instant;
        let quorum = majorities(cx);
        let key = key.clone();
        let deadline = began + *timeout;
        self.ready.push_back(Box::new(ClientOperation {
            header: Header {
                commit_time: Duration::ZERO,
                request: id,
                key,
                quorum,
                mode: Mode::Atomic,
                began,
                deadline,
                scale: TimeoutScale::FIXED,
            },
            operation: KeyOperation::new(KeyAction::Step(Box::new(step.clone()))),
            wait_for_owners: false,
        }));
    }

    pub(crate) fn poll(&mut self) -> Option<Box<ClientOperation>> {
        self.ready.pop_front()
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.open.contains_key(&id)
    }

    pub(crate) fn end(&mut self, id: u64) -> Option<OpenStep<P>> {
        self.open.remove(&id)
    }
}

/// The outcome of a step that has run in a round.
pub(crate) fn outcome_of_round(
    outcome: Result<OperationOutcome, Refusal>,
    cx: &Context<'_>,
) -> StepOutcome {
    match outcome {
        Ok(OperationOutcome::Decided { result, .. }) => match result {
            OperationResult::Read(record) => Ok(StepReply::Found(record)),
            OperationResult::Step { result, .. } => Ok(StepReply::Applied(*result)),
            _ => Err(refused_step(Refusal::Malformed, cx)),
        },
        Ok(OperationOutcome::Failed { failure, .. }) => Err(failure),
        Err(why) => Err(refused_step(why, cx)),
    }
}

pub(crate) fn refused_step(why: Refusal, cx: &Context<'_>) -> StepFailure {
    RequestFailure::new(without_majority(cx), Some(why), false)
}

pub(crate) fn without_majority(cx: &Context<'_>) -> PutError {
    let needed = Quorum::majority(cx.ring.owners());
    PutError::TooFewReplicas { needed, acked: 0, outcome: Outcome::Rejected }
}

pub(crate) fn failed_read(error: GetError, reason: Option<Refusal>) -> StepFailure {
    let outcome = Outcome::Rejected;
    let error = match error {
        GetError::TimedOut { needed, answered: acked } => {
            PutError::TimedOut { needed, acked, outcome }
        }
        GetError::TooFewReplicas { needed, answered: acked } => {
            PutError::TooFewReplicas { needed, acked, outcome }
        }
    };
    RequestFailure::new(error, reason, false)
}

/// The step that delivers a write ahead of its holder. Nothing waits for its outcome.
pub(crate) fn early_delivery(
    key: Key,
    write: Record,
    cx: &mut Context<'_>,
) -> Box<ClientOperation> {
    let mut steps = Steps::default();
    steps.send(key, Step::Deliver(write), (), cx);
    steps.poll().expect("it was just sent")
}
