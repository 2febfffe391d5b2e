//! The encoding of the steps of transactions, and of their results.

use quorate_protocol::{JournalState, Step, StepResult, decode_journal, encode_journal};
use quorate_record::internal::{Lock, LockHolder, put_option, put_sized};
use quorate_tree::{FlushId, Publication};

use super::redis::read_bytes;
use super::{
    put_key, put_record, put_version, read_key, read_record, read_version,
    rounds::{put_timestamp, read_timestamp},
};
use crate::cursor::Cursor;

pub(super) fn put_step(step: &Step, out: &mut Vec<u8>) {
    match step {
        Step::Read => out.push(0),
        Step::Lock(holder) => {
            out.push(1);
            holder.encode(out);
        }
        Step::Unlock { lock, above, write } => {
            out.push(2);
            put_version(lock, out);
            put_timestamp(above, out);
            put_option(write.as_ref(), out, put_record);
        }
        Step::Take => out.push(3),
        Step::Commit(journal) => {
            out.push(4);
            put_journal(journal, out);
        }
        Step::Close { key, lock } => {
            out.push(5);
            put_key(key, out);
            lock.encode(out);
        }
        Step::Clear(attempt) => {
            out.push(6);
            out.extend(attempt.to_le_bytes());
        }
        Step::Deliver(write) => {
            out.push(7);
            put_record(write, out);
        }
        Step::Seal { replaces, salt, era, page_out_bytes } => {
            out.push(8);
            put_option(replaces.as_ref(), out, put_flush);
            out.extend(salt.to_le_bytes());
            out.extend(era.to_le_bytes());
            put_option(page_out_bytes.as_ref(), out, |it, out| out.extend(it.to_le_bytes()));
        }
        Step::Publish { publication, above } => {
            out.push(9);
            put_sized(&publication.encode(), out);
            put_timestamp(above, out);
        }
    }
}

/// Returns `Some(None)` for a step of a later release.
pub(super) fn read_step(input: &mut Cursor<'_>) -> Option<Option<Step>> {
    Some(Some(match input.array()? {
        [0] => Step::Read,
        [1] => Step::Lock(LockHolder::decode(&mut input.rest)?),
        [2] => Step::Unlock {
            lock: read_version(input)?,
            above: read_timestamp(input)?,
            write: input.option(read_record)?,
        },
        [3] => Step::Take,
        [4] => Step::Commit(read_journal(input)?),
        [5] => Step::Close { key: read_key(input)?, lock: Lock::decode(&mut input.rest)? },
        [6] => Step::Clear(input.u64()?),
        [7] => Step::Deliver(read_record(input)?),
        [8] => Step::Seal {
            replaces: input.option(read_flush)?,
            salt: input.u64()?,
            era: input.array().map(u32::from_le_bytes)?,
            page_out_bytes: input.option(|it| it.array().map(u32::from_le_bytes))?,
        },
        [9] => Step::Publish {
            publication: Publication::decode(read_bytes(input)?).ok()?,
            above: read_timestamp(input)?,
        },
        _ => return Some(None),
    }))
}

pub(super) fn put_result(result: &StepResult, out: &mut Vec<u8>) {
    match result {
        StepResult::Locked(lock) => {
            out.push(0);
            put_version(lock, out);
        }

        StepResult::Unlocked => out.push(2),
        StepResult::Journal(journal) => {
            out.push(3);
            put_journal(journal, out);
        }
        StepResult::Delivered { was_stored } => out.push(4 + u8::from(*was_stored)),
        StepResult::Sealed(root) => {
            out.push(6);
            put_sized(root, out);
        }
        StepResult::Published(version) => {
            out.push(7);
            put_version(version, out);
        }
        StepResult::OtherFlush(open) => {
            out.push(8);
            put_option(open.as_ref(), out, put_flush);
        }
    }
}

pub(super) fn read_result(input: &mut Cursor<'_>) -> Option<StepResult> {
    Some(match input.array()? {
        [0] => StepResult::Locked(read_version(input)?),

        [2] => StepResult::Unlocked,
        [3] => StepResult::Journal(read_journal(input)?),
        [kind @ (4 | 5)] => StepResult::Delivered { was_stored: kind == 5 },
        [6] => StepResult::Sealed(read_bytes(input)?),
        [7] => StepResult::Published(read_version(input)?),
        [8] => StepResult::OtherFlush(input.option(read_flush)?),
        _ => return None,
    })
}

fn put_flush(flush: &FlushId, out: &mut Vec<u8>) {
    out.extend(flush.0.to_le_bytes());
}

fn read_flush(input: &mut Cursor<'_>) -> Option<FlushId> {
    input.array().map(u128::from_le_bytes).map(FlushId)
}

fn put_journal(journal: &JournalState, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    encode_journal(journal, &mut bytes);
    put_sized(&bytes, out);
}

fn read_journal(input: &mut Cursor<'_>) -> Option<JournalState> {
    let bytes = input.sized()?.rest;
    decode_journal(input.share(bytes))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_protocol::{
        Forward, KeyAction, KeyOperation, LockedWrite, OperationOutcome, OperationResult,
        PeerMessage, PeerRequest, PeerResponse, WireFormat,
    };
    use quorate_record::{Key, Record, Timestamp, Version, internal::JournalId};

    use super::*;
    use crate::tagged::{decode, encode, tests::check_changed_bytes};

    #[test]
    fn the_messages_of_transactions_have_fixed_bytes_and_are_rejected_when_cut() {
        let key = || Key::new("c").unwrap();
        let version: Version = "0000000000000009-n.1".parse().unwrap();
        let at = Timestamp::from_bits(5);
        let record = Record::tombstone(version);
        let journal = JournalId { node: version.writer.node, number: 2 };
        let lock = Lock { version, holder: LockHolder { age: at, journal, attempt: 5 } };
        let writes =
            vec![LockedWrite { key: key(), lock: version, record: record.clone(), group: 0 }];
        let state = JournalState { closed: 5, committed: 5, greatest: at, writes };
        let v = "1209000000000000000100000000000000016e";
        let t = "0500000000000000";
        let holder = format!("{t} {t} 0200 016e");
        let content = format!("46000000 {t} {t} {t} {v} 17000000 {} 010063 0000", &v[2..]);

        let request = |body| PeerMessage::Request { id: 7, time_left: Duration::ZERO, body };
        let response =
            |body| PeerMessage::Response { id: 7, fence: 1, format: WireFormat::Tagged, body };
        let step = |step| {
            let operation = KeyOperation::new(KeyAction::Step(Box::new(step)));
            request(PeerRequest::Forward(Box::new(Forward::new(
                key(),
                operation,
                Duration::ZERO,
                5,
            ))))
        };
        let result = |result| {
            let result = OperationResult::Step { result: Box::new(result), written: None };
            let outcome = OperationOutcome::Decided { result, acks: Vec::new(), needed: 2, n: 3 };
            response(PeerResponse::Forwarded(Box::new(outcome)))
        };
        for (message, expected) in [
            (step(Step::Read), "06 00".into()),
            (step(Step::Lock(lock.holder)), format!("06 01 {holder}")),
            (
                step(Step::Unlock { lock: version, above: at, write: Some(record) }),
                format!("06 02 {v} {t} 01 {v} 0000"),
            ),
            (step(Step::Take), "06 03".into()),
            (step(Step::Commit(state.clone())), format!("06 04 {content}")),
            (step(Step::Close { key: key(), lock }), format!("06 05 010063 {v} {holder}")),
            (step(Step::Clear(5)), format!("06 06 {t}")),
            (step(Step::Deliver(Record::tombstone(version))), format!("06 07 {v} 0000")),
            (result(StepResult::Locked(version)), format!("06 00 {v} 00")),
            (result(StepResult::Unlocked), "06 02 00".into()),
            (result(StepResult::Delivered { was_stored: false }), "06 04 00".into()),
            (result(StepResult::Delivered { was_stored: true }), "06 05 00".into()),
            (result(StepResult::Journal(state)), format!("06 03 {content} 00")),
            (
                request(PeerRequest::CheckLock {
                    key: key(),
                    lock: lock.into(),
                    older_waits: true,
                }),
                format!("1e00 010063 {v} {holder} 01"),
            ),
            (response(PeerResponse::LockChecked { is_running: true }), "1e00 01".into()),
        ] {
            let mut bytes = Vec::new();
            encode(&message, &mut bytes);
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(hex.ends_with(&expected.replace(' ', "")), "{message:?} is {hex}");
            let bytes = Bytes::from(bytes);
            assert_eq!(decode(&bytes).unwrap().unwrap(), message);
            assert!((1..bytes.len()).all(|len| decode(&bytes.slice(..len)).unwrap().is_err()));
            check_changed_bytes(&message);
        }
    }
}
