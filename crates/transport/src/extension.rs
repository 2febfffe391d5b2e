//! The bytes of [`ExtensionMessage`]s: frames beside those of messages, for peers that have said in the handshake that they
//! know them.
//!
//! A frame begins like that of a message, so that requests age in the same way while they wait. Then come a `u16` that says
//! what it is, and its content. A receiver reads unknown ones as [`ExtensionRequest::Unknown`] and answers that, and skips
//! what follows the content that it knows. So later versions can add both.

use std::time::Duration;

use bytes::Bytes;
use quorate_layout::{EpochAnswer, Letter, Question};
use quorate_node::{
    Condition, ExtensionMessage, ExtensionRequest, ExtensionResponse, KeyListEntry, Level,
    PutOutcome, Refusal, Usage,
};
use quorate_record::{
    Key, Record, Timestamp, Version, decode_version, encode_version, max_value_bytes,
};

use crate::{
    DecodeError,
    codec::{refusal, refusal_code},
};

/// The first byte of a request and of an answer; no message has them. The highest bit is set in answers, which do not age
/// while they wait.
const REQUEST: u8 = 0x7d;
const RESPONSE: u8 = 0xfd;

/// Follows a promise request that settles a key. Receivers that do not know it skip it, and see an ordinary request.
const TO_SETTLE: u8 = 1;

mod request {
    pub(super) const RAISE_LEVEL: u16 = 1;
    pub(super) const PROMISE: u16 = 2;
    pub(super) const WRITE_BACK: u16 = 3;
    pub(super) const LIST_PROMISES: u16 = 4;
    pub(super) const LAYOUT: u16 = 5;
    pub(super) const LIST_KEYS: u16 = 6;
    pub(super) const WATCH: u16 = 7;
    pub(super) const USAGE: u16 = 8;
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
    pub(super) const REFUSED: u16 = 0xffff;
}

/// Appends the body of the frame to `out`.
pub(crate) fn encode_extension(message: &ExtensionMessage, out: &mut Vec<u8>) {
    match message {
        ExtensionMessage::Request { id, time_left, body } => {
            out.push(REQUEST);
            out.extend(id.to_le_bytes());
            let nanos = u64::try_from(time_left.as_nanos()).unwrap_or(u64::MAX);
            out.extend(nanos.to_le_bytes());
            encode_request(body, out);
        }
        ExtensionMessage::Response { id, notes, body } => {
            out.push(RESPONSE);
            out.extend(id.to_le_bytes());
            out.extend(notes.to_le_bytes());
            encode_response(body, out);
        }
        _ => unreachable!("there are no other messages"),
    }
}

fn encode_request(body: &ExtensionRequest, out: &mut Vec<u8>) {
    match body {
        ExtensionRequest::RaiseLevel { level } => {
            out.extend(request::RAISE_LEVEL.to_le_bytes());
            out.extend(level.number().to_le_bytes());
        }
        ExtensionRequest::Promise { key, version, condition } => {
            out.extend(request::PROMISE.to_le_bytes());
            put_key(key, out);
            put_version(version, out);
            put_condition(condition.as_ref(), out);
        }
        ExtensionRequest::PromiseToSettle { key, version } => {
            out.extend(request::PROMISE.to_le_bytes());
            put_key(key, out);
            put_version(version, out);
            put_condition(None, out);
            out.push(TO_SETTLE);
        }
        ExtensionRequest::WriteBack { key, record } => {
            out.extend(request::WRITE_BACK.to_le_bytes());
            put_key(key, out);
            put_record(record, out);
        }
        ExtensionRequest::ListPromises { after } => {
            out.extend(request::LIST_PROMISES.to_le_bytes());
            put_option(after.as_ref(), out, |after, out| out.extend(after.to_le_bytes()));
        }
        ExtensionRequest::Layout(letter) => {
            out.extend(request::LAYOUT.to_le_bytes());
            put_letter(&letter.encode(), out);
        }
        ExtensionRequest::ListKeys { prefix, after, limit } => {
            out.extend(request::LIST_KEYS.to_le_bytes());
            out.extend(u16::try_from(prefix.len()).expect("prefixes are short").to_le_bytes());
            out.extend_from_slice(prefix);
            put_option(after.as_ref(), out, put_key);
            out.extend(u32::try_from(*limit).unwrap_or(u32::MAX).to_le_bytes());
        }
        ExtensionRequest::Watch { key, above, timeout } => {
            out.extend(request::WATCH.to_le_bytes());
            put_key(key, out);
            put_option(above.as_ref(), out, put_version);
            let ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
            out.extend(ms.to_le_bytes());
        }
        ExtensionRequest::Usage { own } => {
            out.extend(request::USAGE.to_le_bytes());
            put_option(own.as_ref(), out, put_usage);
        }
        _ => unreachable!("a node sends no unknown request"),
    }
}

fn encode_response(body: &ExtensionResponse, out: &mut Vec<u8>) {
    match body {
        ExtensionResponse::Level(level) => {
            out.extend(response::LEVEL.to_le_bytes());
            out.extend(level.number().to_le_bytes());
        }
        ExtensionResponse::Layout(letter) => {
            out.extend(response::LAYOUT.to_le_bytes());
            put_letter(&letter.encode(), out);
        }
        ExtensionResponse::Refused(why) => {
            out.extend(response::REFUSED.to_le_bytes());
            out.push(refusal_code(why));
        }
        ExtensionResponse::Promised(held) => {
            out.extend(response::PROMISED.to_le_bytes());
            put_option(held.as_ref(), out, put_record);
        }
        ExtensionResponse::Holds(held) => {
            out.extend(response::HOLDS.to_le_bytes());
            put_option(held.as_ref(), out, put_record);
        }
        ExtensionResponse::Below(at) => {
            out.extend(response::BELOW.to_le_bytes());
            out.extend(at.bits().to_le_bytes());
        }
        ExtensionResponse::Put(outcome) => {
            out.extend(response::PUT.to_le_bytes());
            put_outcome(outcome, out);
        }
        ExtensionResponse::Promises { promises, next } => {
            out.extend(response::PROMISES.to_le_bytes());
            put_option(next.as_ref(), out, |next, out| out.extend(next.to_le_bytes()));
            let count = u32::try_from(promises.len()).expect("a page is short");
            out.extend(count.to_le_bytes());
            for (key, version) in promises {
                put_key(key, out);
                put_version(version, out);
            }
        }
        ExtensionResponse::Stored => out.extend(response::STORED.to_le_bytes()),
        ExtensionResponse::Usage(usage) => {
            out.extend(response::USAGE.to_le_bytes());
            put_usage(usage, out);
        }
        ExtensionResponse::Keys { keys, has_more, horizon } => {
            out.extend(response::KEYS.to_le_bytes());
            out.extend(horizon.bits().to_le_bytes());
            out.push(u8::from(*has_more));
            let count = u32::try_from(keys.len()).expect("a page is short");
            out.extend(count.to_le_bytes());
            keys.iter().for_each(|key| put_listed(key, out));
        }
        ExtensionResponse::Uncounted(body) => {
            out.extend(response::UNCOUNTED.to_le_bytes());
            encode_response(body, out);
        }
        _ => out.extend(response::UNSUPPORTED.to_le_bytes()),
    }
}

fn put_option<T>(option: Option<&T>, out: &mut Vec<u8>, put: impl FnOnce(&T, &mut Vec<u8>)) {
    out.push(u8::from(option.is_some()));
    if let Some(value) = option {
        put(value, out);
    }
}

fn put_key(key: &Key, out: &mut Vec<u8>) {
    out.extend(u16::try_from(key.as_bytes().len()).expect("keys are short").to_le_bytes());
    out.extend_from_slice(key.as_bytes());
}

fn put_version(version: &Version, out: &mut Vec<u8>) {
    let length_at = out.len();
    out.push(0);
    encode_version(version, out);
    out[length_at] = u8::try_from(out.len() - length_at - 1).expect("node ids are short");
}

/// A key with what is held of it: a deleted one, one whose value has the name of its record, or one with another name.
fn put_listed(listed: &KeyListEntry, out: &mut Vec<u8>) {
    put_key(&listed.key, out);
    put_version(&listed.version, out);
    match &listed.name {
        None => out.push(0),
        Some(name) if *name == listed.version => out.push(1),
        Some(name) => {
            out.push(2);
            put_version(name, out);
        }
    }
    put_option(listed.expiry_ms.as_ref(), out, |at, out| out.extend(at.to_le_bytes()));
}

/// A record without its key.
fn put_record(record: &Record, out: &mut Vec<u8>) {
    put_version(&record.version, out);
    put_option(record.expires_ms.as_ref(), out, |at, out| out.extend(at.to_le_bytes()));
    put_option(record.value.as_ref(), out, |value, out| {
        out.extend(u32::try_from(value.len()).expect("values are below 4 GiB").to_le_bytes());
        out.extend_from_slice(value);
    });
}

fn put_condition(condition: Option<&Condition<Version>>, out: &mut Vec<u8>) {
    match condition {
        None => out.push(0),
        Some(Condition::Absent) => out.push(1),
        Some(Condition::Present) => out.push(2),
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

fn put_usage(usage: &Usage, out: &mut Vec<u8>) {
    let Usage { free_bytes, held_bytes, received_bytes, since_ms, .. } = usage;
    for number in [free_bytes, held_bytes, received_bytes, since_ms] {
        out.extend(number.to_le_bytes());
    }
}

/// A letter, behind its length.
fn put_letter(letter: &[u8], out: &mut Vec<u8>) {
    let len = u32::try_from(letter.len()).expect("layouts are short");
    out.extend(len.to_le_bytes());
    out.extend(letter);
}

/// Reads the body of a [frame](crate::next_frame) as an extension message; `None` if it is something else.
///
/// # Errors
/// [`DecodeError`] if it is cut short or out of range.
pub fn decode_extension(body: &Bytes) -> Option<Result<ExtensionMessage, DecodeError>> {
    let (&kind, content) = body.split_first()?;
    let mut input = Input { whole: body, rest: content };
    let message = match kind {
        REQUEST => parse_request(&mut input),
        RESPONSE => parse_response(&mut input),
        _ => return None,
    };
    let malformed =
        || DecodeError::Malformed("an extension message that is cut short or out of range".into());
    Some(message.ok_or_else(malformed))
}

fn parse_request(input: &mut Input<'_>) -> Option<ExtensionMessage> {
    let (id, time_left) = (input.long()?, Duration::from_nanos(input.long()?));
    let body = match u16::from_le_bytes(input.take()?) {
        request::RAISE_LEVEL => ExtensionRequest::RaiseLevel { level: input.level()? },
        request::PROMISE => {
            let (key, version) = (input.key()?, input.version()?);
            match input.condition()? {
                None if input.take() == Some([TO_SETTLE]) => {
                    ExtensionRequest::PromiseToSettle { key, version }
                }
                condition => ExtensionRequest::Promise { key, version, condition },
            }
        }
        request::WRITE_BACK => {
            ExtensionRequest::WriteBack { key: input.key()?, record: input.record()? }
        }
        request::LIST_PROMISES => {
            ExtensionRequest::ListPromises { after: input.option(Input::long)? }
        }
        request::LAYOUT => {
            ExtensionRequest::Layout(Box::new(Letter::<Question>::decode(input.letter()?).ok()?))
        }
        request::LIST_KEYS => {
            let len = u16::from_le_bytes(input.take()?);
            let prefix = input.whole.slice_ref(input.slice(usize::from(len))?);
            let after = input.option(Input::key)?;
            let limit = usize::try_from(u32::from_le_bytes(input.take()?)).ok()?;
            ExtensionRequest::ListKeys { prefix, after, limit }
        }
        request::WATCH => {
            let (key, above) = (input.key()?, input.option(Input::version)?);
            let timeout = Duration::from_millis(u32::from_le_bytes(input.take()?).into());
            ExtensionRequest::Watch { key, above, timeout }
        }
        request::USAGE => ExtensionRequest::Usage { own: input.option(Input::usage)? },
        _ => ExtensionRequest::Unknown,
    };
    Some(ExtensionMessage::Request { id, time_left, body })
}

fn parse_response(input: &mut Input<'_>) -> Option<ExtensionMessage> {
    let (id, notes) = (input.long()?, u32::from_le_bytes(input.take()?));
    let body = parse_response_body(input, true)?;
    Some(ExtensionMessage::Response { id, notes, body })
}

/// What does not count is one answer, not a chain of them.
fn parse_response_body(input: &mut Input<'_>, may_not_count: bool) -> Option<ExtensionResponse> {
    Some(match u16::from_le_bytes(input.take()?) {
        response::UNSUPPORTED => ExtensionResponse::Unsupported,
        response::LEVEL => ExtensionResponse::Level(input.level()?),
        response::LAYOUT => ExtensionResponse::Layout(Box::new(
            Letter::<EpochAnswer>::decode(input.letter()?).ok()?,
        )),
        response::REFUSED => ExtensionResponse::Refused(input.refusal()?),
        response::PROMISED => ExtensionResponse::Promised(input.option(Input::record)?),
        response::HOLDS => ExtensionResponse::Holds(input.option(Input::record)?),
        response::BELOW => ExtensionResponse::Below(Timestamp::from_bits(input.long()?)),
        response::PUT => ExtensionResponse::Put(input.outcome()?),
        response::PROMISES => {
            let next = input.option(Input::long)?;
            let count = usize::try_from(u32::from_le_bytes(input.take()?)).ok()?;
            let mut promises = Vec::new();
            for _ in 0..count {
                promises.push((input.key()?, input.version()?));
            }
            ExtensionResponse::Promises { promises, next }
        }
        response::STORED => ExtensionResponse::Stored,
        response::USAGE => ExtensionResponse::Usage(input.usage()?),
        response::KEYS => {
            let horizon = Timestamp::from_bits(input.long()?);
            let has_more = input.take()? != [0];
            let count = usize::try_from(u32::from_le_bytes(input.take()?)).ok()?;
            let mut keys = Vec::with_capacity(count.min(quorate_node::MAX_LISTED));
            for _ in 0..count {
                keys.push(input.listed()?);
            }
            ExtensionResponse::Keys { keys, has_more, horizon }
        }
        response::UNCOUNTED if may_not_count => {
            ExtensionResponse::Uncounted(Box::new(parse_response_body(input, false)?))
        }
        response::UNCOUNTED => return None,
        _ => ExtensionResponse::Unknown,
    })
}

struct Input<'a> {
    whole: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Input<'a> {
    fn letter(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(u32::from_le_bytes(self.take()?)).ok()?;
        let (letter, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(letter)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*taken)
    }

    fn slice(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }

    fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.take()? {
            [0] => Some(None),
            [1] => read(self).map(Some),
            _ => None,
        }
    }

    /// Shares the memory of the frame.
    fn key(&mut self) -> Option<Key> {
        let len = u16::from_le_bytes(self.take()?);
        Key::new(self.whole.slice_ref(self.slice(usize::from(len))?)).ok()
    }

    fn version(&mut self) -> Option<Version> {
        let [len] = self.take()?;
        decode_version(self.slice(usize::from(len))?).ok()
    }

    fn listed(&mut self) -> Option<KeyListEntry> {
        let (key, version) = (self.key()?, self.version()?);
        let name = match self.take()? {
            [0] => None,
            [1] => Some(version),
            [2] => Some(self.version()?),
            _ => return None,
        };
        Some(KeyListEntry::new(key, version, name, self.option(Self::long)?))
    }

    /// The value shares the memory of the frame.
    fn record(&mut self) -> Option<Record> {
        let version = self.version()?;
        let expires_ms = self.option(Self::long)?;
        let value = self.option(|input| {
            let len = usize::try_from(u32::from_le_bytes(input.take()?)).ok()?;
            Some(input.whole.slice_ref(input.slice(len)?))
        })?;
        let bytes = value.as_ref().map_or(0, Bytes::len);
        (bytes <= max_value_bytes(expires_ms)).then_some(Record { version, expires_ms, value })
    }

    fn condition(&mut self) -> Option<Option<Condition<Version>>> {
        Some(match self.take()? {
            [0] => None,
            [1] => Some(Condition::Absent),
            [2] => Some(Condition::Present),
            [3] => {
                let [count] = self.take()?;
                let versions = (0..count).map(|_| self.version());
                Some(Condition::AnyOf(versions.collect::<Option<_>>()?))
            }
            _ => return None,
        })
    }

    fn outcome(&mut self) -> Option<PutOutcome> {
        Some(match self.take()? {
            [0] => PutOutcome::Stored,
            [1] => PutOutcome::Superseded(self.version()?),
            [2] => PutOutcome::Refused(self.refusal()?),
            [3] => PutOutcome::Below(Timestamp::from_bits(self.long()?)),
            _ => return None,
        })
    }

    fn usage(&mut self) -> Option<Usage> {
        let usage = Usage::new(self.long()?, self.long()?);
        Some(usage.with_received(self.long()?, self.long()?))
    }

    fn long(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    fn level(&mut self) -> Option<Level> {
        self.take().map(|bytes| Level::new(u32::from_le_bytes(bytes)))
    }

    /// One that only later versions know still says that nothing was done.
    fn refusal(&mut self) -> Option<Refusal> {
        let [code] = self.take()?;
        Some(refusal(code).unwrap_or(Refusal::Malformed))
    }
}

#[cfg(test)]
mod tests;
