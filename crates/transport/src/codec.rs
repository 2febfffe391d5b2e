//! Encodes and decodes peer messages, and implements their base format. This is the only module in
//! the crate that uses bincode.
//!
//! Integers are little-endian and fixed-width. Every length and count is a `u64`, and is checked
//! against the remaining bytes before anything is allocated.

mod parts;

use std::time::Duration;

use bytes::Bytes;
use quorate_protocol::{
    MAX_BUCKETS, MAX_GROUPS, MAX_ITEMS, MAX_SPANS, Overview, PeerMessage, PeerRequest,
    PeerResponse, PutOutcome, WireFormat,
};
use quorate_record::Timestamp;

use self::parts::{
    FoundForm, VersionForm, least, node_id, outcome, put, put_digest, put_group, put_items,
    put_list, put_outcome, put_record, put_records, put_span, put_standing,
};
pub(crate) use self::parts::{refusal, refusal_code};
use crate::{cursor::Cursor, tagged};

/// An error from decoding a [`PeerMessage`]. The connection that delivered the message must not be
/// used any further.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The message is truncated or contains an invalid length or tag.
    #[error("malformed message: {0}")]
    Malformed(String),
    /// A list in the message has more items than allowed.
    #[error("{count} {what} in one message, the limit is {limit}")]
    TooMany {
        /// The kind of item in the list.
        what: &'static str,
        /// The number of items that the message declares.
        count: u64,
        /// The maximum number of items.
        limit: usize,
    },
    /// A token range is empty: its first token is greater than its last.
    #[error("the span {first:016x} to {last:016x} is empty")]
    EmptySpan {
        /// The first token of the range.
        first: u64,
        /// The last token of the range.
        last: u64,
    },
    /// A record in the message is malformed or exceeds a size limit.
    #[error("a record is malformed or exceeds a limit")]
    Record(#[from] quorate_record::DecodeError),
    /// The input continues after the end of the message.
    #[error("{count} unexpected trailing bytes")]
    TrailingBytes {
        /// The number of trailing bytes.
        count: usize,
    },
}

/// The values of a message's first byte, which identifies its type. Responses have the highest bit
/// set.
mod kind {
    pub(super) const PING: u8 = 0x01;
    pub(super) const PUT: u8 = 0x02;
    pub(super) const GET: u8 = 0x03;
    pub(super) const MERGE: u8 = 0x04;
    pub(super) const DIGESTS: u8 = 0x05;
    pub(super) const LIST: u8 = 0x06;
    pub(super) const FETCH: u8 = 0x07;
    pub(super) const VERSION: u8 = 0x08;
    pub(super) const OVERVIEW: u8 = 0x10;
    pub(super) const SKETCHES: u8 = 0x11;
    pub(super) const MEET: u8 = 0x20;
    pub(super) const REPORT: u8 = 0x21;
    pub(super) const MET: u8 = ANSWER | MEET;
    pub(super) const REPORTED: u8 = ANSWER | REPORT;
    pub(super) const UNCOUNTED: u8 = ANSWER | 0x22;
    pub(super) const ANSWER: u8 = 0x80;
    pub(super) const PONG: u8 = ANSWER | PING;
    pub(super) const PUT_DONE: u8 = ANSWER | PUT;
    pub(super) const FOUND: u8 = ANSWER | GET;
    pub(super) const MERGED: u8 = ANSWER | MERGE;
    pub(super) const DIGESTED: u8 = ANSWER | DIGESTS;
    pub(super) const LISTED: u8 = ANSWER | LIST;
    pub(super) const FETCHED: u8 = ANSWER | FETCH;
    pub(super) const VERSION_HELD: u8 = ANSWER | VERSION;
    pub(super) const OVERVIEW_GIVEN: u8 = ANSWER | OVERVIEW;
    pub(super) const SUMMED_UP: u8 = ANSWER | SKETCHES;
    pub(super) const REFUSED: u8 = 0xff;
}

/// Encodes a message in its [wire format](PeerMessage::format) and appends it to `out`.
///
/// # Panics
/// If a list is longer than [`MAX_SPANS`] or [`MAX_ITEMS`], a token range is empty, or a response in
/// the original wire format has a body that only the extensible format can encode. Neither a node
/// nor [`decode_peer_message`] produces such messages.
pub fn encode_peer_message(message: &PeerMessage, out: &mut Vec<u8>) {
    if message.format() != WireFormat::Base {
        return tagged::encode(message, out);
    }
    match message {
        PeerMessage::Request { id, time_left, body } => {
            let nanos = u64::try_from(time_left.as_nanos()).unwrap_or(u64::MAX);
            put(&(request_kind(body), *id, nanos), out);
            encode_request(body, out);
        }
        PeerMessage::Response { id, fence, body, .. } => {
            put(&(response_kind(body), *id, *fence), out);
            encode_response(body, out);
        }
    }
}

/// Subtracts the queueing delay `waited` from the `time_left` field of an
/// [encoded](encode_peer_message) request. Returns `false` if the request has no time left.
/// Responses have no such field and always return `true`.
pub(crate) fn age_message(body: &mut [u8], waited: Duration) -> bool {
    const LEFT_AT: usize = 1 + 8;
    let is_request = body.first().is_some_and(|kind| kind & kind::ANSWER == 0);
    match body.get_mut(LEFT_AT..).and_then(<[u8]>::first_chunk_mut) {
        Some(left) if is_request => {
            let waited = u64::try_from(waited.as_nanos()).unwrap_or(u64::MAX);
            let nanos = u64::from_le_bytes(*left).saturating_sub(waited);
            *left = nanos.to_le_bytes();
            nanos > 0
        }
        _ => true,
    }
}

/// Decodes a message in any supported wire format. The message's keys and values share memory with
/// `bytes`.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not a valid message. Whatever lengths the input declares, decoding
/// allocates at most a small multiple of the input's size.
pub fn decode_peer_message(bytes: &Bytes) -> Result<PeerMessage, DecodeError> {
    tagged::decode(bytes).unwrap_or_else(|| decode_base(bytes))
}

pub(crate) fn decode_base(bytes: &Bytes) -> Result<PeerMessage, DecodeError> {
    if let Some(acknowledgement) = decode_stored(bytes) {
        return Ok(acknowledgement);
    }
    let mut input = Cursor::new(bytes);
    let (kind, id) = input.take::<(u8, u64)>()?;
    let message = if kind & kind::ANSWER == 0 {
        let time_left = Duration::from_nanos(input.take()?);
        PeerMessage::Request { id, time_left, body: decode_request(kind, &mut input)? }
    } else {
        PeerMessage::Response {
            id,
            fence: input.take()?,
            format: WireFormat::Base,
            body: decode_response(kind, &mut input)?,
        }
    };
    match input.rest.len() {
        0 => Ok(message),
        count => Err(DecodeError::TrailingBytes { count }),
    }
}

/// A fast path for the most common response, the acknowledgement of a stored record. It has a fixed
/// size and needs no further validation.
fn decode_stored(bytes: &[u8]) -> Option<PeerMessage> {
    let (&[kind], rest) = bytes.split_first_chunk()?;
    let (id, rest) = rest.split_first_chunk()?;
    let (fence, rest) = rest.split_first_chunk()?;
    (kind == kind::PUT_DONE && rest == [outcome::STORED]).then(|| PeerMessage::Response {
        id: u64::from_le_bytes(*id),
        fence: u32::from_le_bytes(*fence),
        format: WireFormat::Base,
        body: PeerResponse::Put(PutOutcome::Stored),
    })
}

fn request_kind(body: &PeerRequest) -> u8 {
    match body {
        PeerRequest::Ping { .. } => kind::PING,
        PeerRequest::Status { .. } => kind::MEET,
        PeerRequest::RaiseFloor => kind::REPORT,
        PeerRequest::Put { .. } => kind::PUT,
        PeerRequest::Get { .. } => kind::GET,
        PeerRequest::Merge { .. } => kind::MERGE,
        PeerRequest::Digests { .. } => kind::DIGESTS,
        PeerRequest::ListStamps { .. } => kind::LIST,
        PeerRequest::Fetch { .. } => kind::FETCH,
        PeerRequest::Version { .. } => kind::VERSION,
        PeerRequest::Overview { .. } => kind::OVERVIEW,
        PeerRequest::Sketches { .. } => kind::SKETCHES,
        other => unreachable!("{other:?} is not in the base format"),
    }
}

fn encode_request(body: &PeerRequest, out: &mut Vec<u8>) {
    match body {
        PeerRequest::Ping { wall_ms } => put(wall_ms, out),
        PeerRequest::Status { wall_ms, incarnation, progress } => {
            put(&(*wall_ms, *incarnation, *progress), out);
        }
        PeerRequest::RaiseFloor => {}
        PeerRequest::Put { key, record, hint_for } => {
            put(&hint_for.as_ref().map(AsRef::<[u8]>::as_ref), out);
            put_record(key, record, out);
        }
        PeerRequest::Get { key, from_hints, known } => {
            put(from_hints, out);
            put(&known.as_ref().map(|it| (VersionForm::of(&it.version), it.content)), out);
            put(&key.as_bytes(), out);
        }
        PeerRequest::Merge { records } => put_records(records, out),
        PeerRequest::Digests { spans } => {
            put_list(spans, MAX_SPANS, out, put_span);
        }
        PeerRequest::ListStamps { span } => put_span(span, out),
        PeerRequest::Fetch { tokens } => {
            put_list(tokens, MAX_ITEMS, out, put);
        }
        PeerRequest::Version { key } => put(&key.as_bytes(), out),
        PeerRequest::Overview { salt, whole } => {
            put(salt, out);
            put_digest(whole, out);
        }
        PeerRequest::Sketches { groups } => put_list(groups, MAX_GROUPS, out, |group, out| {
            put_list(group, MAX_BUCKETS, out, put);
        }),
        other => unreachable!("{other:?} is not in the base format"),
    }
}

fn decode_request(kind: u8, input: &mut Cursor<'_>) -> Result<PeerRequest, DecodeError> {
    Ok(match kind {
        kind::PING => PeerRequest::Ping { wall_ms: input.take()? },
        kind::MEET => {
            let (wall_ms, incarnation, progress) = input.take()?;
            PeerRequest::Status { wall_ms, incarnation, progress }
        }
        kind::REPORT => PeerRequest::RaiseFloor,
        kind::PUT => {
            let hint_for = input.take::<Option<&[u8]>>()?.map(node_id).transpose()?;
            let (key, record) = input.record()?;
            PeerRequest::Put { key, record, hint_for }
        }
        kind::GET => {
            let from_hints = input.take()?;
            let known = input.stamp()?;
            PeerRequest::Get { key: input.key()?, from_hints, known }
        }
        kind::VERSION => PeerRequest::Version { key: input.key()? },
        kind::MERGE => PeerRequest::Merge { records: input.records()? },
        kind::DIGESTS => PeerRequest::Digests {
            spans: input.list("spans", MAX_SPANS, least::SPAN, Cursor::span)?,
        },
        kind::LIST => PeerRequest::ListStamps { span: input.span()? },
        kind::FETCH => PeerRequest::Fetch {
            tokens: input.list("tokens", MAX_ITEMS, least::TOKEN, Cursor::take)?,
        },
        kind::OVERVIEW => PeerRequest::Overview { salt: input.take()?, whole: input.digest()? },
        kind::SKETCHES => {
            let group = |input: &mut Cursor<'_>| {
                input.list("buckets", MAX_BUCKETS, least::BUCKET, Cursor::take)
            };
            let groups = input.list("groups", MAX_GROUPS, least::GROUP, group)?;
            let count = groups.iter().map(|group: &Vec<u16>| group.len()).sum::<usize>();
            if count > MAX_BUCKETS {
                let what = "buckets";
                let count = count as u64;
                return Err(DecodeError::TooMany { what, count, limit: MAX_BUCKETS });
            }
            PeerRequest::Sketches { groups }
        }
        kind => return Err(DecodeError::Malformed(format!("unknown request kind {kind:#04x}"))),
    })
}

fn response_kind(body: &PeerResponse) -> u8 {
    match body {
        PeerResponse::Pong { .. } => kind::PONG,
        PeerResponse::Status { .. } => kind::MET,
        PeerResponse::Floor(_) => kind::REPORTED,
        // A separate message type, so that a peer that does not know about uncounted responses
        // cannot count one toward a quorum by mistake.
        PeerResponse::Uncounted(_) => kind::UNCOUNTED,
        PeerResponse::Put(_) => kind::PUT_DONE,
        PeerResponse::Found(_) => kind::FOUND,
        PeerResponse::Merged(_) => kind::MERGED,
        PeerResponse::Digests(_) => kind::DIGESTED,
        PeerResponse::Stamps { .. } => kind::LISTED,
        PeerResponse::Fetched(_) => kind::FETCHED,
        PeerResponse::Version(_) => kind::VERSION_HELD,
        PeerResponse::Overview(_) => kind::OVERVIEW_GIVEN,
        PeerResponse::Sketches(_) => kind::SUMMED_UP,
        PeerResponse::Refused(_) => kind::REFUSED,
        other => unreachable!("{other:?} is not in the base format"),
    }
}

fn encode_response(body: &PeerResponse, out: &mut Vec<u8>) {
    match body {
        PeerResponse::Pong { wall_ms } => put(wall_ms, out),
        PeerResponse::Status { wall_ms, standing } => {
            put(wall_ms, out);
            put_standing(standing, out);
        }
        PeerResponse::Floor(least) => put(&least.bits(), out),
        PeerResponse::Uncounted(body) => {
            put(&response_kind(body), out);
            encode_response(body, out);
        }
        PeerResponse::Put(outcome) => put_outcome(outcome, out),
        PeerResponse::Found(found) => {
            let form = found.as_ref().map(|record| FoundForm {
                version: VersionForm::of(&record.version),
                expires_ms: record.expires_ms,
                value: record.value.as_deref(),
            });
            put(&form, out);
        }
        PeerResponse::Merged(outcomes) => put_list(outcomes, MAX_ITEMS, out, put_outcome),
        PeerResponse::Digests(digests) => put_list(digests, MAX_SPANS, out, put_digest),
        PeerResponse::Stamps { items, complete } => {
            put(complete, out);
            put_items(items, out);
        }
        PeerResponse::Fetched(records) => put_records(records, out),
        PeerResponse::Overview(Overview { whole, short }) => {
            put_digest(whole, out);
            put_list(short, MAX_BUCKETS, out, put);
        }
        PeerResponse::Sketches(groups) => put_list(groups, MAX_GROUPS, out, put_group),
        PeerResponse::Version(held) => put(&held.as_ref().map(VersionForm::of), out),
        PeerResponse::Refused(refusal) => put(&refusal_code(refusal), out),
        other => unreachable!("{other:?} is not in the base format"),
    }
}

fn decode_response(kind: u8, input: &mut Cursor<'_>) -> Result<PeerResponse, DecodeError> {
    Ok(match kind {
        kind::PONG => PeerResponse::Pong { wall_ms: input.take()? },
        kind::MET => {
            PeerResponse::Status { wall_ms: input.take()?, standing: Box::new(input.standing()?) }
        }
        kind::REPORTED => PeerResponse::Floor(Timestamp::from_bits(input.take()?)),
        // Uncounted responses must not be nested.
        kind::UNCOUNTED => match input.take::<u8>()? {
            kind::UNCOUNTED => {
                return Err(DecodeError::Malformed("nested uncounted response".to_owned()));
            }
            kind => PeerResponse::Uncounted(Box::new(decode_response(kind, input)?)),
        },
        kind::PUT_DONE => PeerResponse::Put(input.outcome()?),
        kind::FOUND => PeerResponse::Found(input.found()?),
        kind::MERGED => PeerResponse::Merged(input.list(
            "outcomes",
            MAX_ITEMS,
            least::OUTCOME,
            Cursor::outcome,
        )?),
        kind::DIGESTED => PeerResponse::Digests(input.list(
            "digests",
            MAX_SPANS,
            least::DIGEST,
            Cursor::digest,
        )?),
        kind::LISTED => {
            let complete = input.take()?;
            PeerResponse::Stamps { items: input.items()?, complete }
        }
        kind::FETCHED => PeerResponse::Fetched(input.records()?),
        kind::VERSION_HELD => PeerResponse::Version(input.version()?),
        kind::OVERVIEW_GIVEN => {
            let whole = input.digest()?;
            let short = input.list("digests", MAX_BUCKETS, least::SHORT_DIGEST, Cursor::take)?;
            PeerResponse::Overview(Overview { whole, short })
        }
        kind::SUMMED_UP => PeerResponse::Sketches(input.list(
            "sketches",
            MAX_GROUPS,
            least::GROUP_SKETCH,
            Cursor::group,
        )?),
        kind::REFUSED => PeerResponse::Refused(input.refusal()?),
        kind => return Err(DecodeError::Malformed(format!("unknown response kind {kind:#04x}"))),
    })
}

#[cfg(test)]
mod tests;
