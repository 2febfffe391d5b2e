//! The encoding of forwarded operations and of their outcomes.

use std::time::Duration;

use quorate_protocol::{
    AttemptResult, BoundedAdd, Forward, KeepResult, KeyAction, KeyOperation, OperationOutcome,
    OperationResult, RequestFailure, Update, UpdateError,
};
use quorate_quorum::{Outcome, PutError, internal::OperationId};
use quorate_record::{
    MAX_EXPIRY_MS, MediaType, NodeId,
    internal::{put_option, put_sized, put_text},
};

use super::{
    put_condition, put_key, put_record, put_version, read_condition, read_key, read_record,
    read_refusal, read_value, read_version, redis, rounds, steps,
};
use crate::{codec::refusal_code, cursor::Cursor};

/// The code with which an unknown action is encoded. No release may assign it.
const UNKNOWN_ACTION: u8 = 0xff;

pub(super) fn put_forward(forward: &Forward, out: &mut Vec<u8>) {
    let KeyOperation { action, condition, expires_ms, .. } = &forward.operation;
    put_key(&forward.key, out);
    out.extend(u32::try_from(forward.timeout.as_micros()).unwrap_or(u32::MAX).to_le_bytes());
    out.extend(forward.deadline_ms.to_le_bytes());
    put_condition(condition.as_ref(), out);
    put_expiry(*expires_ms, out);
    match action {
        KeyAction::Read => out.push(0),
        KeyAction::Put { value, media_type } => {
            out.push(1);
            put_media_type(media_type.as_ref(), out);
            put_sized(value, out);
        }
        KeyAction::Delete => out.push(2),
        KeyAction::Update(Update::Add(by)) => {
            out.push(3);
            out.extend(by.to_le_bytes());
        }
        KeyAction::Update(Update::Expire) => out.push(4),
        KeyAction::Update(Update::Redis(operation)) => {
            out.push(5);
            redis::put_operation(operation, out);
        }
        KeyAction::Step(step) => {
            out.push(6);
            steps::put_step(step, out);
        }
        KeyAction::Update(Update::BoundedAdd(add)) => {
            out.push(7);
            put_bounded_add(*add, out);
        }
        KeyAction::Update(Update::Append(append)) => {
            out.push(8);
            out.extend((append.offset as u64).to_le_bytes());
            put_sized(&append.part, out);
        }
        KeyAction::Unknown => out.push(UNKNOWN_ACTION),
    }
}

pub(super) fn read_forward(input: &mut Cursor<'_>) -> Option<Forward> {
    let key = read_key(input)?;
    let timeout = Duration::from_micros(u32::from_le_bytes(input.array()?).into());
    let deadline_ms = input.u64()?;
    let condition = read_condition(input)?;
    let expires_ms = read_expiry(input)?;
    let mut operation = KeyOperation::new(match input.array()? {
        [0] => KeyAction::Read,
        [1] => {
            let media_type = read_media_type(input)?;
            KeyAction::Put { value: read_value(input)?, media_type }
        }
        [2] => KeyAction::Delete,
        [3] => KeyAction::Update(Update::Add(i64::from_le_bytes(input.array()?))),
        [4] => KeyAction::Update(Update::Expire),
        [5] => match redis::read_operation(input)? {
            Some(operation) => KeyAction::Update(Update::Redis(operation.into())),
            None => KeyAction::Unknown,
        },
        [6] => steps::read_step(input)?.map_or(KeyAction::Unknown, |it| KeyAction::Step(it.into())),
        [7] => KeyAction::Update(Update::BoundedAdd(read_bounded_add(input)?)),
        [8] => {
            let offset = input.u64()?.try_into().ok()?;
            let part = read_value(input)?;
            KeyAction::Update(Update::Append(quorate_protocol::Append { offset, part }.into()))
        }
        _ => KeyAction::Unknown,
    });
    operation.condition = condition;
    operation.expires_ms = expires_ms;
    Some(Forward::new(key, operation, timeout, deadline_ms))
}

pub(super) fn put_bounded_add(add: BoundedAdd, out: &mut Vec<u8>) {
    out.extend([add.by, add.min, add.max].map(i64::to_le_bytes).as_flattened());
}

pub(super) fn read_bounded_add(input: &mut Cursor<'_>) -> Option<BoundedAdd> {
    let mut number = || input.array().map(i64::from_le_bytes);
    Some(BoundedAdd::new(number()?, Some(number()?), Some(number()?)))
}

pub(super) fn put_outcome(outcome: &OperationOutcome, out: &mut Vec<u8>) {
    match outcome {
        OperationOutcome::Decided { result, acks, needed, n } => {
            out.push(0);
            [*needed, *n, acks.len()].into_iter().for_each(|count| put_count(count, out));
            acks.iter().for_each(|node| put_text(node.as_str(), out));
            put_result(result, out);
        }
        OperationOutcome::Failed { failure, version } => {
            let (code, needed, acked) = match failure.error {
                PutError::TimedOut { needed, acked, .. } => (1, needed, acked),
                PutError::TooFewReplicas { needed, acked, .. } => (2, needed, acked),
                PutError::ClockTooFar { needed, acked, .. } => (3, needed, acked),
            };
            out.push(code);
            [needed, acked].into_iter().for_each(|count| put_count(count, out));
            out.push(u8::from(failure.error.outcome() == Outcome::Indeterminate));
            put_option(failure.reason.as_ref(), out, |why, out| out.push(refusal_code(why)));
            put_option(version.as_ref(), out, put_version);
        }
    }
}

pub(super) fn read_outcome(input: &mut Cursor<'_>) -> Option<OperationOutcome> {
    let [code] = input.array()?;
    let needed = read_count(input)?;
    if code == 0 {
        let n = read_count(input)?;
        let count = read_count(input)?;
        let acks = (0..count).map(|_| NodeId::new(input.text()?).ok());
        let acks = acks.collect::<Option<_>>()?;
        return Some(OperationOutcome::Decided { result: read_result(input)?, acks, needed, n });
    }
    let acked = read_count(input)?;
    let outcome = if input.array()? == [0] { Outcome::Rejected } else { Outcome::Indeterminate };
    let error = match code {
        1 => PutError::TimedOut { needed, acked, outcome },
        2 => PutError::TooFewReplicas { needed, acked, outcome },
        3 => PutError::ClockTooFar { needed, acked, outcome },
        _ => return None,
    };
    let failure = RequestFailure { error, reason: input.option(read_refusal)? };
    Some(OperationOutcome::Failed { failure, version: input.option(read_version)? })
}

pub(super) fn put_keep_result(KeepResult { id, number, attempt }: &KeepResult, out: &mut Vec<u8>) {
    out.extend(id.session.to_le_bytes());
    out.extend(id.number.to_le_bytes());
    out.extend(number.to_le_bytes());
    out.extend(attempt.hop.to_le_bytes());
    rounds::put_timestamp(&attempt.round, out);
    put_result(&attempt.result, out);
}

pub(super) fn read_keep_result(input: &mut Cursor<'_>) -> Option<KeepResult> {
    Some(KeepResult {
        id: OperationId { session: input.u64()?, number: u32::from_le_bytes(input.array()?) },
        number: input.u64()?,
        attempt: AttemptResult {
            hop: u16::from_le_bytes(input.array()?),
            round: rounds::read_timestamp(input)?,
            result: read_result(input)?,
        },
    })
}

fn put_result(result: &OperationResult, out: &mut Vec<u8>) {
    match result {
        OperationResult::Read(record) => {
            out.push(0);
            put_option(record.as_ref(), out, put_record);
        }
        OperationResult::Written { version, expires_ms, value } => {
            out.push(1);
            put_version(version, out);
            put_expiry(*expires_ms, out);
            put_option(value.as_deref(), out, put_sized);
        }
        OperationResult::ConditionFailed { current } => {
            out.push(2);
            put_option(current.as_ref(), out, put_version);
        }
        OperationResult::NotUpdated(error) => out.extend([3, error.code()]),
        OperationResult::AppliedIn { hop, round } => {
            out.push(5);
            out.extend(hop.to_le_bytes());
            rounds::put_timestamp(round, out);
        }
        OperationResult::Redis { completion, written } => {
            out.push(4);
            quorate_redis::encode_completion(completion, out);
            put_option(written.as_ref(), out, put_version);
        }
        OperationResult::Step { result, written } => {
            out.push(6);
            steps::put_result(result, out);
            put_option(written.as_ref(), out, put_version);
        }
    }
}

fn read_result(input: &mut Cursor<'_>) -> Option<OperationResult> {
    Some(match input.array()? {
        [0] => OperationResult::Read(input.option(read_record)?),
        [1] => {
            let version = read_version(input)?;
            let expires_ms = read_expiry(input)?;
            OperationResult::Written { version, expires_ms, value: input.option(read_value)? }
        }
        [2] => OperationResult::ConditionFailed { current: input.option(read_version)? },
        [3] => OperationResult::NotUpdated(read_update_error(input)?),
        [4] => {
            let completion = redis::read_completion(input)?;
            OperationResult::Redis { completion, written: input.option(read_version)? }
        }
        [5] => OperationResult::AppliedIn {
            hop: u16::from_le_bytes(input.array()?),
            round: rounds::read_timestamp(input)?,
        },
        [6] => OperationResult::Step {
            result: Box::new(steps::read_result(input)?),
            written: input.option(read_version)?,
        },
        _ => return None,
    })
}

pub(super) fn read_update_error(input: &mut Cursor<'_>) -> Option<UpdateError> {
    let [code] = input.array()?;
    UpdateError::from_code(code)
}

pub(super) fn put_media_type(media_type: Option<&MediaType>, out: &mut Vec<u8>) {
    put_option(media_type, out, |it, out| put_text(it.as_str(), out));
}

pub(super) fn read_media_type(input: &mut Cursor<'_>) -> Option<Option<MediaType>> {
    input.option(|input| MediaType::new(input.text()?))
}

pub(super) fn put_expiry(expires_ms: Option<u64>, out: &mut Vec<u8>) {
    put_option(expires_ms.as_ref(), out, |at, out| out.extend(at.to_le_bytes()));
}

pub(super) fn read_expiry(input: &mut Cursor<'_>) -> Option<Option<u64>> {
    input.option(|input| input.u64().filter(|ms| *ms <= MAX_EXPIRY_MS))
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    out.extend(u16::try_from(count).expect("a key has few owners").to_le_bytes());
}

fn read_count(input: &mut Cursor<'_>) -> Option<usize> {
    input.array().map(|bytes| u16::from_le_bytes(bytes).into())
}

#[cfg(test)]
mod tests;
