//! The [tagged format](WireFormat::Tagged) of peer messages.
//!
//! A message starts with the same header as in the base format, so the outbox can update a
//! request's `time_left` in the same way. A `u16` tag and the content follow.
//!
//! A receiver decodes an unknown tag as [`PeerRequest::Unknown`], and skips any bytes after the
//! fields that it knows. Later releases can therefore add both messages and fields.

mod delegation;
mod delta;
mod forward;
mod read_batch;
mod redis;
mod relay;
mod rounds;
mod siblings;
mod steps;

use std::time::Duration;

use bytes::Bytes;
use quorate_layout::{EpochAnswer, Letter, Question};
use quorate_protocol::{
    Activity, Condition, HistoryRequest, HistoryResponse, KeyListEntry, Level, LogChanges,
    LogCursor, LogPage, LogRead, LogStart, PeerMessage, PeerRequest, PeerResponse, PutOutcome,
    Refusal, Usage, WireFormat,
};
use quorate_record::{
    Key, MAX_VALUE_BYTES, Record, Timestamp, Version, decode_version,
    encode_version_with_length as put_version,
    internal::{Lock, max_large_value_bytes, put_list, put_option, put_sized},
};

use crate::{
    DecodeError,
    codec::{refusal, refusal_code},
    cursor::Cursor,
};

/// The first byte of a tagged request and of a tagged response. No base-format message starts with
/// either. The highest bit marks a response, which has no `time_left` to update.
const REQUEST: u8 = 0x7d;
const RESPONSE: u8 = 0xfd;

/// The tag with which an unknown request or response is encoded. No release may assign it.
const UNKNOWN: u16 = 0xfffe;

mod request {
    pub(super) const RAISE_LEVEL: u16 = 1;
    pub(super) const PROMISE_TO_SETTLE: u16 = 2;
    pub(super) const WRITE_BACK: u16 = 3;
    pub(super) const LIST_PROMISES: u16 = 4;
    pub(super) const LAYOUT: u16 = 5;
    pub(super) const LIST_KEYS: u16 = 6;
    pub(super) const WATCH: u16 = 7;
    pub(super) const USAGE: u16 = 8;
    /// A layout message with its own tag, because earlier releases could not decode it under `LAYOUT`.
    pub(super) const RESTORED: u16 = 9;
    pub(super) const READ_LOG: u16 = 10;
    pub(super) const ISSUE: u16 = 11;
    pub(super) const FORWARD: u16 = 13;
    pub(super) const PREPARE: u16 = 15;
    pub(super) const PUT_AND_PROMISE: u16 = 16;
    pub(super) const RELEASE: u16 = 17;
    pub(super) const ANNOUNCE: u16 = 18;
    pub(super) const FORWARD_WITH_TICKET: u16 = 19;
    pub(super) const RELAY: u16 = 20;
    pub(super) const REPORT: u16 = 21;
    pub(super) const CHANGE_SCRIPTS: u16 = 22;
    pub(super) const LEAVE_ROUNDS: u16 = 23;
    pub(super) const READ_BATCH: u16 = 24;
    pub(super) const PUT_DELTA: u16 = 27;
    pub(super) const CHECK_LOCK: u16 = 30;
    pub(super) const HISTORY: u16 = 31;
    pub(super) const DELEGATE: u16 = 32;
    pub(super) const PROPOSE_COMMIT: u16 = 33;
    pub(super) const KEEP_RESULT: u16 = 34;
    pub(super) const SYNC: u16 = 35;
}

mod response {
    pub(super) const UNSUPPORTED: u16 = 0;
    pub(super) const LEVEL: u16 = 1;
    pub(super) const PROMISED: u16 = 2;
    pub(super) const HOLDS: u16 = 3;
    pub(super) const BELOW: u16 = 4;
    pub(super) const PUT: u16 = 5;
    pub(super) const PROMISES: u16 = 6;
    pub(super) const UNCOUNTED: u16 = 7;
    pub(super) const LAYOUT: u16 = 8;
    pub(super) const KEYS: u16 = 9;
    pub(super) const STORED: u16 = 10;
    pub(super) const USAGE: u16 = 11;
    pub(super) const LOG: u16 = 12;
    pub(super) const ISSUED: u16 = 13;
    pub(super) const TOO_MANY_SIBLINGS: u16 = 14;
    pub(super) const FORWARDED: u16 = 15;
    pub(super) const DECLINED: u16 = 16;
    pub(super) const CONTENDED: u16 = 17;
    pub(super) const VERSION: u16 = 18;
    pub(super) const KNOWN: u16 = 19;
    pub(super) const TAKEN: u16 = 20;
    pub(super) const RELEASED: u16 = 21;
    pub(super) const RELAYED: u16 = 22;
    pub(super) const REPORT: u16 = 23;
    pub(super) const SCRIPTS_CHANGED: u16 = 24;
    pub(super) const READ_BATCH: u16 = 25;
    pub(super) const BASE_MISSING: u16 = 27;
    pub(super) const LOCK_CHECKED: u16 = 30;
    pub(super) const HISTORY: u16 = 31;
    pub(super) const DELEGATED: u16 = 32;
    pub(super) const COMMIT_ALLOWED: u16 = 33;
    pub(super) const SYNCED: u16 = 35;
    pub(super) const FOUND: u16 = 36;
    pub(super) const REFUSED: u16 = 0xffff;
}

/// Encodes `message` as a frame body and appends it to `out`.
pub(crate) fn encode(message: &PeerMessage, out: &mut Vec<u8>) {
    match message {
        PeerMessage::Request { id, time_left, body } => {
            out.push(REQUEST);
            out.extend(id.to_le_bytes());
            let nanos = u64::try_from(time_left.as_nanos()).unwrap_or(u64::MAX);
            out.extend(nanos.to_le_bytes());
            encode_request(body, out);
        }
        PeerMessage::Response { id, fence, body, .. } => {
            out.push(RESPONSE);
            out.extend(id.to_le_bytes());
            out.extend(fence.to_le_bytes());
            encode_response(body, out);
        }
    }
}

fn encode_request(body: &PeerRequest, out: &mut Vec<u8>) {
    match body {
        PeerRequest::RaiseLevel { level } => {
            out.extend(request::RAISE_LEVEL.to_le_bytes());
            out.extend(level.number().to_le_bytes());
        }
        PeerRequest::PromiseToSettle { key, version } => {
            out.extend(request::PROMISE_TO_SETTLE.to_le_bytes());
            put_key(key, out);
            put_version(version, out);
        }
        PeerRequest::WriteBack { key, record } => {
            out.extend(request::WRITE_BACK.to_le_bytes());
            put_key(key, out);
            put_record(record, out);
        }
        PeerRequest::ListPromises { after } => {
            out.extend(request::LIST_PROMISES.to_le_bytes());
            put_option(after.as_ref(), out, |after, out| out.extend(after.to_le_bytes()));
        }
        PeerRequest::Layout(letter) => {
            let is_restore = matches!(letter.body, Question::Restored(_));
            out.extend(if is_restore { request::RESTORED } else { request::LAYOUT }.to_le_bytes());
            put_letter(&letter.encode(), out);
        }
        PeerRequest::ListKeys { prefix, after, limit } => {
            out.extend(request::LIST_KEYS.to_le_bytes());
            out.extend(u16::try_from(prefix.len()).expect("prefixes are short").to_le_bytes());
            out.extend_from_slice(prefix);
            put_option(after.as_ref(), out, put_key);
            out.extend(u32::try_from(*limit).unwrap_or(u32::MAX).to_le_bytes());
        }
        PeerRequest::Watch { key, above, timeout } => {
            out.extend(request::WATCH.to_le_bytes());
            put_key(key, out);
            put_option(above.as_ref(), out, put_version);
            let ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
            out.extend(ms.to_le_bytes());
        }
        PeerRequest::Usage { own } => {
            out.extend(request::USAGE.to_le_bytes());
            put_option(own.as_ref(), out, put_usage);
        }
        PeerRequest::ReadLog(read) => {
            out.extend(request::READ_LOG.to_le_bytes());
            put_log_read(read, out);
        }
        PeerRequest::Issue(write) => {
            out.extend(request::ISSUE.to_le_bytes());
            siblings::put_write(write, out);
        }

        PeerRequest::Forward(forward) => {
            out.extend(request::FORWARD.to_le_bytes());
            forward::put_forward(forward, out);
        }
        PeerRequest::Prepare(prepare) => {
            out.extend(request::PREPARE.to_le_bytes());
            rounds::put_prepare(prepare, out);
        }
        PeerRequest::PutAndPromise { key, record, next } => {
            out.extend(request::PUT_AND_PROMISE.to_le_bytes());
            put_key(key, out);
            rounds::put_timestamp(next, out);
            put_record(record, out);
        }
        PeerRequest::PutDelta(put) => {
            out.extend(request::PUT_DELTA.to_le_bytes());
            delta::put_delta(put, out);
        }
        PeerRequest::Release { promises } => {
            out.extend(request::RELEASE.to_le_bytes());
            rounds::put_promises(promises, out);
        }
        PeerRequest::Announce { key, timestamp } => {
            out.extend(request::ANNOUNCE.to_le_bytes());
            put_key(key, out);
            rounds::put_timestamp(timestamp, out);
        }
        PeerRequest::LeaveRounds { key, timestamp } => {
            out.extend(request::LEAVE_ROUNDS.to_le_bytes());
            put_key(key, out);
            rounds::put_timestamp(timestamp, out);
        }
        PeerRequest::ForwardWithTicket(forward, ticket) => {
            out.extend(request::FORWARD_WITH_TICKET.to_le_bytes());
            rounds::put_ticket(ticket, out);
            forward::put_forward(forward, out);
        }
        PeerRequest::ReadBatch(lookups) => {
            out.extend(request::READ_BATCH.to_le_bytes());
            read_batch::put_lookups(lookups, out);
        }
        PeerRequest::CheckLock { key, lock, older_waits } => {
            out.extend(request::CHECK_LOCK.to_le_bytes());
            put_key(key, out);
            lock.encode(out);
            out.push(u8::from(*older_waits));
        }
        PeerRequest::Delegate(body) => {
            out.extend(request::DELEGATE.to_le_bytes());
            delegation::put_delegation(body, out);
        }
        PeerRequest::ProposeCommit(proposal) => {
            out.extend(request::PROPOSE_COMMIT.to_le_bytes());
            delegation::put_proposal(proposal, out);
        }
        PeerRequest::Sync(records) => {
            out.extend(request::SYNC.to_le_bytes());
            put_list(records, out, |(key, version), out| {
                put_key(key, out);
                put_version(version, out);
            });
        }
        PeerRequest::KeepResult(keep) => {
            out.extend(request::KEEP_RESULT.to_le_bytes());
            forward::put_keep_result(keep, out);
        }
        PeerRequest::History(body) => {
            out.extend(request::HISTORY.to_le_bytes());
            body.encode(out);
        }
        PeerRequest::Relay(batch) => {
            out.extend(request::RELAY.to_le_bytes());
            relay::put_batch(batch, out);
        }
        PeerRequest::Report { kind } => {
            out.extend(request::REPORT.to_le_bytes());
            out.push(*kind);
        }
        PeerRequest::ChangeScripts(change) => {
            out.extend(request::CHANGE_SCRIPTS.to_le_bytes());
            redis::put_script_change(change, out);
        }
        PeerRequest::Unknown => out.extend(UNKNOWN.to_le_bytes()),
        other => unreachable!("{other:?} is not in the tagged format"),
    }
}

fn encode_response(body: &PeerResponse, out: &mut Vec<u8>) {
    match body {
        PeerResponse::Level(level) => {
            out.extend(response::LEVEL.to_le_bytes());
            out.extend(level.number().to_le_bytes());
        }
        PeerResponse::Layout(letter) => {
            out.extend(response::LAYOUT.to_le_bytes());
            put_letter(&letter.encode(), out);
        }
        PeerResponse::Refused(why) => {
            out.extend(response::REFUSED.to_le_bytes());
            out.push(refusal_code(why));
        }
        PeerResponse::Promised(held) => {
            out.extend(response::PROMISED.to_le_bytes());
            put_option(held.as_ref(), out, put_record);
        }
        PeerResponse::ConditionFailed(held) => {
            out.extend(response::HOLDS.to_le_bytes());
            put_option(held.as_ref(), out, put_record);
        }
        PeerResponse::Below(at) => {
            out.extend(response::BELOW.to_le_bytes());
            out.extend(at.bits().to_le_bytes());
        }
        PeerResponse::Put(outcome) => {
            out.extend(response::PUT.to_le_bytes());
            put_outcome(outcome, out);
        }
        PeerResponse::Promises { promises, next } => {
            out.extend(response::PROMISES.to_le_bytes());
            put_option(next.as_ref(), out, |next, out| out.extend(next.to_le_bytes()));
            rounds::put_promises(promises, out);
        }
        PeerResponse::Changed => out.extend(response::STORED.to_le_bytes()),
        PeerResponse::Usage(usage) => {
            out.extend(response::USAGE.to_le_bytes());
            put_usage(usage, out);
        }
        PeerResponse::Keys { keys, has_more, horizon } => {
            out.extend(response::KEYS.to_le_bytes());
            out.extend(horizon.bits().to_le_bytes());
            out.push(u8::from(*has_more));
            let count = u32::try_from(keys.len()).expect("a page is short");
            out.extend(count.to_le_bytes());
            keys.iter().for_each(|key| put_listed(key, out));
            // The lists of indexes are optional, so they must come last in the message.
            put_indexes(keys, |it| it.is_locked && it.name.is_some(), out);
            if keys.iter().any(|it| !it.may_be_root) {
                out.extend(ROOTS_FOLLOW.to_le_bytes());
                put_indexes(keys, |it| it.may_be_root, out);
            }
        }
        PeerResponse::Log(changes) => {
            out.extend(response::LOG.to_le_bytes());
            put_log_changes(changes, out);
        }
        PeerResponse::Issued(record) => {
            out.extend(response::ISSUED.to_le_bytes());
            put_record(record, out);
        }
        PeerResponse::Found(Some(record)) => {
            out.extend(response::FOUND.to_le_bytes());
            put_record(record, out);
        }
        PeerResponse::TooManySiblings(overflow) => {
            out.extend(response::TOO_MANY_SIBLINGS.to_le_bytes());
            siblings::put_overflow(overflow, out);
        }

        PeerResponse::Forwarded(outcome) => {
            out.extend(response::FORWARDED.to_le_bytes());
            forward::put_outcome(outcome, out);
        }
        PeerResponse::Declined => out.extend(response::DECLINED.to_le_bytes()),
        PeerResponse::BaseMissing => out.extend(response::BASE_MISSING.to_le_bytes()),
        PeerResponse::Contended => out.extend(response::CONTENDED.to_le_bytes()),
        PeerResponse::Version(held) => {
            out.extend(response::VERSION.to_le_bytes());
            put_option(held.as_ref(), out, put_version);
        }
        PeerResponse::Known { has_promised } => {
            out.extend(response::KNOWN.to_le_bytes());
            out.push(u8::from(*has_promised));
        }
        PeerResponse::Taken(promise) => {
            out.extend(response::TAKEN.to_le_bytes());
            rounds::put_timestamp(promise, out);
        }
        PeerResponse::ReadBatch(results) => {
            out.extend(response::READ_BATCH.to_le_bytes());
            read_batch::put_results(results, out);
        }
        PeerResponse::LockChecked { is_running } => {
            out.extend(response::LOCK_CHECKED.to_le_bytes());
            out.push(u8::from(*is_running));
        }
        PeerResponse::Delegated(end) => {
            out.extend(response::DELEGATED.to_le_bytes());
            delegation::put_end(end, out);
        }
        PeerResponse::Synced { held, was_needed } => {
            out.extend(response::SYNCED.to_le_bytes());
            put_list(held, out, |is_held, out| out.push(u8::from(*is_held)));
            out.push(u8::from(*was_needed));
        }
        PeerResponse::CommitAllowed => out.extend(response::COMMIT_ALLOWED.to_le_bytes()),
        PeerResponse::History(body) => {
            out.extend(response::HISTORY.to_le_bytes());
            body.encode(out);
        }
        PeerResponse::Relayed(ack) => {
            out.extend(response::RELAYED.to_le_bytes());
            relay::put_ack(ack, out);
        }
        PeerResponse::Report(report) => {
            out.extend(response::REPORT.to_le_bytes());
            put_sized(report, out);
        }
        PeerResponse::ScriptsChanged => out.extend(response::SCRIPTS_CHANGED.to_le_bytes()),
        PeerResponse::Released => out.extend(response::RELEASED.to_le_bytes()),
        PeerResponse::Uncounted(body) => {
            out.extend(response::UNCOUNTED.to_le_bytes());
            encode_response(body, out);
        }
        PeerResponse::Unknown => out.extend(UNKNOWN.to_le_bytes()),
        _ => out.extend(response::UNSUPPORTED.to_le_bytes()),
    }
}

fn put_key(key: &Key, out: &mut Vec<u8>) {
    out.extend(u16::try_from(key.as_bytes().len()).expect("keys are short").to_le_bytes());
    out.extend_from_slice(key.as_bytes());
}

/// Ends the indexes of the locked entries of a key listing. It is no valid index.
const ROOTS_FOLLOW: u32 = u32::MAX;

/// Appends the indexes of some entries of a key listing.
fn put_indexes(keys: &[KeyListEntry], is_wanted: fn(&KeyListEntry) -> bool, out: &mut Vec<u8>) {
    for (index, _) in (0_u32..).zip(keys).filter(|(_, it)| is_wanted(it)) {
        out.extend(index.to_le_bytes());
    }
}

/// Appends one entry of a key listing. A tag after the version distinguishes a deleted key (0), a
/// value whose client-visible version is the record's version (1), and a value with a different
/// client-visible version, which follows (2). A locked key without a value has 3, and a repeated delete has 4 and the time of
/// the earlier one.
fn put_listed(listed: &KeyListEntry, out: &mut Vec<u8>) {
    put_key(&listed.key, out);
    put_version(&listed.version, out);
    match &listed.name {
        None if let Some(since) = listed.absent_since => {
            out.push(4);
            out.extend(since.bits().to_le_bytes());
        }
        None => out.push(if listed.is_locked { 3 } else { 0 }),
        Some(name) if *name == listed.version => out.push(1),
        Some(name) => {
            out.push(2);
            put_version(name, out);
        }
    }
    put_option(listed.expiry_ms.as_ref(), out, |at, out| out.extend(at.to_le_bytes()));
}

/// Appends a record without its key.
fn put_record(record: &Record, out: &mut Vec<u8>) {
    put_version(&record.version, out);
    put_option(record.expires_ms.as_ref(), out, |at, out| out.extend(at.to_le_bytes()));
    put_option(record.value.as_deref(), out, put_sized);
}

fn put_condition(condition: Option<&Condition<Version>>, out: &mut Vec<u8>) {
    match condition {
        None => out.push(0),
        Some(Condition::Absent) => out.push(1),
        Some(Condition::Present) => out.push(2),
        Some(Condition::AbsentSince(version)) => {
            out.push(4);
            put_version(version, out);
        }
        Some(Condition::AnyOf(versions)) => {
            out.push(3);
            out.push(u8::try_from(versions.len()).expect("few versions are compared"));
            versions.iter().for_each(|version| put_version(version, out));
        }
        Some(other) => unreachable!("{other:?} has no bytes"),
    }
}

fn put_outcome(outcome: &PutOutcome, out: &mut Vec<u8>) {
    match outcome {
        PutOutcome::Stored => out.push(0),
        PutOutcome::Superseded(version) => {
            out.push(1);
            put_version(version, out);
        }
        PutOutcome::Refused(why) => out.extend([2, refusal_code(why)]),
        PutOutcome::Below(at) => {
            out.push(3);
            out.extend(at.bits().to_le_bytes());
        }
    }
}

fn put_log_read(read: &LogRead, out: &mut Vec<u8>) {
    out.extend(u16::try_from(read.prefix.len()).expect("prefixes are short").to_le_bytes());
    out.extend_from_slice(&read.prefix);
    match &read.start {
        LogStart::End => out.push(0),
        LogStart::Since => out.push(1),
        LogStart::After(cursor) => {
            out.push(2);
            put_cursor(cursor, out);
        }
    }
    out.extend(read.incarnation.to_le_bytes());
    out.extend(read.since.bits().to_le_bytes());
    out.extend(u32::try_from(read.wait.as_millis()).unwrap_or(u32::MAX).to_le_bytes());
}

fn put_log_changes(changes: &LogChanges, out: &mut Vec<u8>) {
    let LogChanges { page, incarnation, floor, horizon, .. } = changes;
    out.extend(incarnation.to_le_bytes());
    out.extend(floor.bits().to_le_bytes());
    out.extend(horizon.bits().to_le_bytes());
    put_cursor(&page.next, out);
    out.extend([page.is_end, page.has_skipped, page.has_lost].map(u8::from));
    out.extend(u32::try_from(page.records.len()).expect("a page is short").to_le_bytes());
    page.records.iter().for_each(|record| put_listed(record, out));
}

fn put_cursor(cursor: &LogCursor, out: &mut Vec<u8>) {
    out.extend(cursor.seq.to_le_bytes());
    out.extend(cursor.offset.to_le_bytes());
    out.extend(cursor.checksum.to_le_bytes());
}

fn put_usage(usage: &Usage, out: &mut Vec<u8>) {
    let Usage { free_bytes, held_bytes, received_bytes, since_ms, .. } = usage;
    for number in [free_bytes, held_bytes, received_bytes, since_ms] {
        out.extend(number.to_le_bytes());
    }
    // These fields are optional, so a usage must come last in its message.
    if let Some(it) = &usage.activity {
        for number in [it.keys, it.tombstones, it.hints, it.uptime_ms] {
            out.extend(number.to_le_bytes());
        }
        let requests = [it.interval_ms, it.requests, it.failed, it.p50_us, it.p99_us];
        for number in requests.into_iter().chain(it.release) {
            out.extend(number.to_le_bytes());
        }
        if let Some(max) = usage.max_key_memory_bytes {
            out.extend([usage.key_memory_bytes, max].into_iter().flat_map(u64::to_le_bytes));
        }
    }
    // This is too short to be mistaken for the optional fields before it.
    out.extend(usage.disk_id.into_iter().flat_map(|id| id.get().to_le_bytes()));
}

/// Appends an encoded layout message with a length prefix.
fn put_letter(letter: &[u8], out: &mut Vec<u8>) {
    let len = u32::try_from(letter.len()).expect("layouts are short");
    out.extend(len.to_le_bytes());
    out.extend(letter);
}

/// Decodes the body of a frame; `None` if it is not in this format.
pub(crate) fn decode(body: &Bytes) -> Option<Result<PeerMessage, DecodeError>> {
    let mut input = Cursor::new(body);
    let [kind] = input.array()?;
    let message = match kind {
        REQUEST => parse_request(&mut input),
        RESPONSE => parse_response(&mut input),
        _ => return None,
    };
    let malformed =
        || DecodeError::Malformed("a tagged message is truncated or out of range".into());
    Some(message.ok_or_else(malformed))
}

fn parse_request(input: &mut Cursor<'_>) -> Option<PeerMessage> {
    let id = input.u64()?;
    let time_left = Duration::from_nanos(input.u64()?);
    let body = match u16::from_le_bytes(input.array()?) {
        request::RAISE_LEVEL => PeerRequest::RaiseLevel { level: read_level(input)? },
        request::PROMISE_TO_SETTLE => {
            PeerRequest::PromiseToSettle { key: read_key(input)?, version: read_version(input)? }
        }
        request::WRITE_BACK => {
            PeerRequest::WriteBack { key: read_key(input)?, record: read_record(input)? }
        }
        request::LIST_PROMISES => PeerRequest::ListPromises { after: input.option(Cursor::u64)? },
        request::LAYOUT | request::RESTORED => {
            PeerRequest::Layout(Box::new(Letter::<Question>::decode(input.sized()?.rest).ok()?))
        }
        request::LIST_KEYS => {
            let len = u16::from_le_bytes(input.array()?);
            let prefix = input.slice(usize::from(len)).map(|it| input.share(it))?;
            let after = input.option(read_key)?;
            let limit = input.length()?;
            PeerRequest::ListKeys { prefix, after, limit }
        }
        request::WATCH => {
            let key = read_key(input)?;
            let above = input.option(read_version)?;
            let timeout = Duration::from_millis(u32::from_le_bytes(input.array()?).into());
            PeerRequest::Watch { key, above, timeout }
        }
        request::READ_BATCH => PeerRequest::ReadBatch(read_batch::read_lookups(input)?),
        request::CHECK_LOCK => PeerRequest::CheckLock {
            key: read_key(input)?,
            lock: Box::new(Lock::decode(&mut input.rest)?),
            older_waits: input.array()? != [0],
        },
        request::DELEGATE => delegation::read_delegation(input)
            .map_or(PeerRequest::Unknown, |it| PeerRequest::Delegate(Box::new(it))),
        request::PROPOSE_COMMIT => {
            PeerRequest::ProposeCommit(Box::new(delegation::read_proposal(input)?))
        }
        request::SYNC => PeerRequest::Sync(redis::read_list(input, |it| {
            Some((read_key(it)?, read_version(it)?))
        })?),
        request::KEEP_RESULT => {
            PeerRequest::KeepResult(Box::new(forward::read_keep_result(input)?))
        }
        request::HISTORY => {
            PeerRequest::History(Box::new(HistoryRequest::decode(read_rest(input))?))
        }
        request::RELAY => PeerRequest::Relay(Box::new(relay::read_batch(input)?)),
        request::REPORT => PeerRequest::Report { kind: input.array::<1>()?[0] },
        request::CHANGE_SCRIPTS => PeerRequest::ChangeScripts(redis::read_script_change(input)?),
        request::USAGE => PeerRequest::Usage { own: input.option(read_usage)? },
        request::READ_LOG => PeerRequest::ReadLog(Box::new(read_log_read(input)?)),
        request::ISSUE => PeerRequest::Issue(Box::new(siblings::read_write(input)?)),
        request::FORWARD => PeerRequest::Forward(Box::new(forward::read_forward(input)?)),
        request::PREPARE => PeerRequest::Prepare(Box::new(rounds::read_prepare(input)?)),
        request::PUT_AND_PROMISE => {
            let key = read_key(input)?;
            let next = rounds::read_timestamp(input)?;
            PeerRequest::PutAndPromise { key, next, record: read_record(input)? }
        }
        request::PUT_DELTA => PeerRequest::PutDelta(Box::new(delta::read_delta(input)?)),
        request::RELEASE => PeerRequest::Release { promises: rounds::read_promises(input)? },
        request::ANNOUNCE => PeerRequest::Announce {
            key: read_key(input)?,
            timestamp: rounds::read_timestamp(input)?,
        },
        request::LEAVE_ROUNDS => PeerRequest::LeaveRounds {
            key: read_key(input)?,
            timestamp: rounds::read_timestamp(input)?,
        },
        request::FORWARD_WITH_TICKET => {
            let ticket = rounds::read_ticket(input)?;
            PeerRequest::ForwardWithTicket(Box::new(forward::read_forward(input)?), ticket)
        }
        _ => PeerRequest::Unknown,
    };
    Some(PeerMessage::Request { id, time_left, body })
}

fn parse_response(input: &mut Cursor<'_>) -> Option<PeerMessage> {
    let id = input.u64()?;
    let fence = u32::from_le_bytes(input.array()?);
    let body = parse_response_body(input, true)?;
    Some(PeerMessage::Response { id, fence, format: WireFormat::Tagged, body })
}

/// Parses a response body. `may_not_count` is whether an `Uncounted` wrapper is allowed, and
/// prevents nesting.
fn parse_response_body(input: &mut Cursor<'_>, may_not_count: bool) -> Option<PeerResponse> {
    Some(match u16::from_le_bytes(input.array()?) {
        response::UNSUPPORTED => PeerResponse::Unsupported,
        response::LEVEL => PeerResponse::Level(read_level(input)?),
        response::LAYOUT => {
            PeerResponse::Layout(Box::new(Letter::<EpochAnswer>::decode(input.sized()?.rest).ok()?))
        }
        response::REFUSED => PeerResponse::Refused(read_refusal(input)?),
        response::PROMISED => PeerResponse::Promised(input.option(read_record)?),
        response::HOLDS => PeerResponse::ConditionFailed(input.option(read_record)?),
        response::BELOW => PeerResponse::Below(Timestamp::from_bits(input.u64()?)),
        response::PUT => PeerResponse::Put(read_outcome(input)?),
        response::PROMISES => {
            let next = input.option(Cursor::u64)?;
            PeerResponse::Promises { promises: rounds::read_promises(input)?, next }
        }
        response::STORED => PeerResponse::Changed,
        response::READ_BATCH => PeerResponse::ReadBatch(read_batch::read_results(input)?),
        response::LOCK_CHECKED => PeerResponse::LockChecked { is_running: input.array()? != [0] },
        response::DELEGATED => PeerResponse::Delegated(Box::new(delegation::read_end(input)?)),
        response::SYNCED => {
            let held = redis::read_list(input, |it| Some(it.array()? != [0]))?;
            PeerResponse::Synced { held, was_needed: input.array()? != [0] }
        }
        response::COMMIT_ALLOWED => PeerResponse::CommitAllowed,
        response::HISTORY => {
            PeerResponse::History(Box::new(HistoryResponse::decode(read_rest(input))?))
        }
        response::RELAYED => PeerResponse::Relayed(relay::read_ack(input)?),
        response::REPORT => PeerResponse::Report(read_value(input)?),
        response::SCRIPTS_CHANGED => PeerResponse::ScriptsChanged,
        response::USAGE => PeerResponse::Usage(read_usage(input)?),
        response::KEYS => {
            let horizon = Timestamp::from_bits(input.u64()?);
            let has_more = input.array()? != [0];
            let count = input.length()?;
            // The count is not validated, so it must not size an allocation.
            let mut keys = Vec::new();
            for _ in 0..count {
                keys.push(read_listed(input)?);
            }
            if read_indexes(input, &mut keys, |it| it.is_locked = true) == Some(ROOTS_FOLLOW) {
                keys.iter_mut().for_each(|it| it.may_be_root = false);
                read_indexes(input, &mut keys, |it| it.may_be_root = true);
            }
            PeerResponse::Keys { keys, has_more, horizon }
        }
        response::LOG => PeerResponse::Log(Box::new(read_log_changes(input)?)),
        response::ISSUED => PeerResponse::Issued(read_record(input)?),
        response::FOUND => PeerResponse::Found(Some(read_record(input)?)),
        response::TOO_MANY_SIBLINGS => {
            PeerResponse::TooManySiblings(siblings::read_overflow(input)?)
        }
        response::FORWARDED => PeerResponse::Forwarded(Box::new(forward::read_outcome(input)?)),
        response::DECLINED => PeerResponse::Declined,
        response::BASE_MISSING => PeerResponse::BaseMissing,
        response::CONTENDED => PeerResponse::Contended,
        response::VERSION => PeerResponse::Version(input.option(read_version)?),
        response::KNOWN => PeerResponse::Known { has_promised: input.array()? != [0] },
        response::TAKEN => PeerResponse::Taken(rounds::read_timestamp(input)?),
        response::RELEASED => PeerResponse::Released,
        response::UNCOUNTED if may_not_count => {
            PeerResponse::Uncounted(Box::new(parse_response_body(input, false)?))
        }
        response::UNCOUNTED => return None,
        _ => PeerResponse::Unknown,
    })
}

/// Reads a key, which shares memory with the frame.
fn read_key(input: &mut Cursor<'_>) -> Option<Key> {
    let len = u16::from_le_bytes(input.array()?);
    let key = input.slice(usize::from(len))?;
    Key::new(input.share(key)).ok()
}

fn read_version(input: &mut Cursor<'_>) -> Option<Version> {
    let [len] = input.array()?;
    decode_version(input.slice(usize::from(len))?).ok()
}

/// Marks the entries whose indexes follow. Returns the first number that is no index, unless the message ends before.
fn read_indexes(
    input: &mut Cursor<'_>,
    keys: &mut [KeyListEntry],
    mark: fn(&mut KeyListEntry),
) -> Option<u32> {
    loop {
        let number = input.array().map(u32::from_le_bytes)?;
        match usize::try_from(number).ok().and_then(|index| keys.get_mut(index)) {
            Some(entry) => mark(entry),
            None => return Some(number),
        }
    }
}

fn read_listed(input: &mut Cursor<'_>) -> Option<KeyListEntry> {
    let key = read_key(input)?;
    let version = read_version(input)?;
    let [state] = input.array()?;
    let absent_since = if state == 4 { Some(Timestamp::from_bits(input.u64()?)) } else { None };
    let name = match state {
        0 | 3 | 4 => None,
        1 => Some(version),
        2 => Some(read_version(input)?),
        _ => return None,
    };
    let mut entry = KeyListEntry::new(key, version, name, input.option(Cursor::u64)?);
    entry.is_locked = state == 3;
    entry.absent_since = absent_since;
    Some(entry)
}

/// Reads a record, whose value shares memory with the frame.
fn read_record(input: &mut Cursor<'_>) -> Option<Record> {
    let version = read_version(input)?;
    let expires_ms = input.option(Cursor::u64)?;
    let value = input.option(|input| input.sized().map(|value| input.share(value.rest)))?;
    let bytes = value.as_ref().map_or(0, Bytes::len);
    (bytes <= max_large_value_bytes(expires_ms)).then_some(Record { version, expires_ms, value })
}

/// Takes the remaining bytes, which share memory with the frame.
fn read_rest(input: &mut Cursor<'_>) -> Bytes {
    let rest = std::mem::take(&mut input.rest);
    input.share(rest)
}

/// Reads a value, which shares memory with the frame.
fn read_value(input: &mut Cursor<'_>) -> Option<Bytes> {
    let value = input.sized().map(|value| input.share(value.rest))?;
    (value.len() <= MAX_VALUE_BYTES).then_some(value)
}

fn read_condition(input: &mut Cursor<'_>) -> Option<Option<Condition<Version>>> {
    Some(match input.array()? {
        [0] => None,
        [1] => Some(Condition::Absent),
        [2] => Some(Condition::Present),
        [3] => {
            let [count] = input.array()?;
            let versions = (0..count).map(|_| read_version(input));
            Some(Condition::AnyOf(versions.collect::<Option<_>>()?))
        }
        [4] => Some(Condition::AbsentSince(read_version(input)?)),
        _ => return None,
    })
}

fn read_outcome(input: &mut Cursor<'_>) -> Option<PutOutcome> {
    Some(match input.array()? {
        [0] => PutOutcome::Stored,
        [1] => PutOutcome::Superseded(read_version(input)?),
        [2] => PutOutcome::Refused(read_refusal(input)?),
        [3] => PutOutcome::Below(Timestamp::from_bits(input.u64()?)),
        _ => return None,
    })
}

fn read_log_read(input: &mut Cursor<'_>) -> Option<LogRead> {
    let len = u16::from_le_bytes(input.array()?);
    let prefix = input.slice(usize::from(len)).map(|it| input.share(it))?;
    let start = match input.array()? {
        [0] => LogStart::End,
        [1] => LogStart::Since,
        [2] => LogStart::After(read_cursor(input)?),
        _ => return None,
    };
    let incarnation = u32::from_le_bytes(input.array()?);
    let mut read = LogRead::new(prefix, start, Timestamp::from_bits(input.u64()?));
    read.incarnation = incarnation;
    read.wait = Duration::from_millis(u32::from_le_bytes(input.array()?).into());
    Some(read)
}

fn read_log_changes(input: &mut Cursor<'_>) -> Option<LogChanges> {
    let incarnation = u32::from_le_bytes(input.array()?);
    let floor = Timestamp::from_bits(input.u64()?);
    let horizon = Timestamp::from_bits(input.u64()?);
    let mut page = LogPage::new(read_cursor(input)?);
    [page.is_end, page.has_skipped, page.has_lost] = input.array()?.map(|flag| flag != 0);
    for _ in 0..input.length()? {
        page.records.push(read_listed(input)?);
    }
    Some(LogChanges::new(page, incarnation, floor, horizon))
}

fn read_cursor(input: &mut Cursor<'_>) -> Option<LogCursor> {
    let seq = input.u64()?;
    let offset = u32::from_le_bytes(input.array()?);
    Some(LogCursor { seq, offset, checksum: u32::from_le_bytes(input.array()?) })
}

fn read_usage(input: &mut Cursor<'_>) -> Option<Usage> {
    let usage = Usage::new(input.u64()?, input.u64()?);
    let mut usage =
        usage.with_received(input.u64()?, input.u64()?).with_activity(read_activity(input));
    if let (Some(_), Some(used), Some(max)) = (usage.activity, input.u64(), input.u64()) {
        usage.key_memory_bytes = used;
        usage.max_key_memory_bytes = Some(max);
    }
    usage.disk_id = input.array().and_then(|id| u32::from_le_bytes(id).try_into().ok());
    Some(usage)
}

fn read_activity(input: &mut Cursor<'_>) -> Option<Activity> {
    let mut it = Activity::default();
    [it.keys, it.tombstones] = [input.u64()?, input.u64()?];
    [it.hints, it.uptime_ms] = [input.u64()?, input.u64()?];
    let mut next = || input.array().map(u32::from_le_bytes);
    [it.interval_ms, it.requests, it.failed] = [next()?, next()?, next()?];
    [it.p50_us, it.p99_us] = [next()?, next()?];
    it.release = [next()?, next()?, next()?];
    Some(it)
}

fn read_level(input: &mut Cursor<'_>) -> Option<Level> {
    input.array().map(|bytes| Level::new(u32::from_le_bytes(bytes)))
}

/// Reads a refusal code. An unknown code from a later release is mapped to `Malformed`, which still
/// tells the caller that the request was not executed.
fn read_refusal(input: &mut Cursor<'_>) -> Option<Refusal> {
    let [code] = input.array()?;
    Some(refusal(code).unwrap_or(Refusal::Malformed))
}

#[cfg(test)]
mod tests;
