//! Requests and responses in the tagged format. The `Unknown` variants are missing, because no node sends them.

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use bytes::Bytes;
use quorate_node::{
    KeyListEntry, Level, MAX_ITEMS, MAX_LISTED, PeerRequest, PeerResponse, Usage,
    internal::{RelayAck, RelayBatch, RelayEvent},
};
use quorate_redis::{Message, TopicKind};

use super::{
    fields::{key, list, option, outcome, record, refusal, timestamp, version},
    layout,
};

pub(super) fn request(input: &mut Unstructured<'_>) -> Result<PeerRequest> {
    Ok(match input.int_in_range(0..=9)? {
        0 => PeerRequest::RaiseLevel { level: Level::new(input.arbitrary()?) },
        1 | 2 => PeerRequest::PromiseToSettle { version: version(input)?, key: key(input)? },
        3 => PeerRequest::WriteBack { record: record(input)?, key: key(input)? },
        4 => PeerRequest::ListPromises { after: input.arbitrary()? },
        5 => PeerRequest::Layout(Box::new(layout::request(input)?)),
        6 => PeerRequest::ListKeys {
            limit: input.int_in_range(0..=u32::MAX as usize)?,
            prefix: option(input, key)?
                .map_or_else(Bytes::new, |key| Bytes::copy_from_slice(key.as_bytes())),
            after: option(input, key)?,
        },
        7 => PeerRequest::Watch {
            timeout: Duration::from_millis(input.arbitrary::<u32>()?.into()),
            above: option(input, version)?,
            key: key(input)?,
        },
        9 => PeerRequest::Relay(Box::new(RelayBatch {
            process: input.arbitrary()?,
            start: input.arbitrary()?,
            first: input.arbitrary()?,
            dropped_age: age(input)?,
            events: list(input, MAX_ITEMS, relay_event)?,
        })),
        _ => PeerRequest::Usage { own: option(input, usage)? },
    })
}

pub(super) fn response(input: &mut Unstructured<'_>) -> Result<PeerResponse> {
    let is_uncounted = input.ratio(1, 8)?;
    let body = match input.int_in_range(0..=12)? {
        0 => PeerResponse::Unsupported,
        1 => PeerResponse::Level(Level::new(input.arbitrary()?)),
        2 => PeerResponse::Promised(option(input, record)?),
        3 => PeerResponse::ConditionFailed(option(input, record)?),
        4 => PeerResponse::Below(timestamp(input)?),
        5 => PeerResponse::Put(outcome(input)?),
        6 => PeerResponse::Promises {
            next: input.arbitrary()?,
            promises: list(input, MAX_ITEMS, |input| Ok((key(input)?, version(input)?)))?,
        },
        7 => PeerResponse::Layout(Box::new(layout::response(input)?)),
        8 => PeerResponse::Keys {
            has_more: input.arbitrary()?,
            horizon: timestamp(input)?,
            keys: list(input, MAX_LISTED, key_list_entry)?,
        },
        9 => PeerResponse::Changed,
        10 => PeerResponse::Usage(usage(input)?),
        12 => PeerResponse::Relayed(RelayAck {
            process: input.arbitrary()?,
            next: input.arbitrary()?,
            filtered_age: age(input)?,
        }),
        _ => PeerResponse::Refused(refusal(input)?),
    };
    Ok(if is_uncounted { PeerResponse::Uncounted(Box::new(body)) } else { body })
}

fn age(input: &mut Unstructured<'_>) -> Result<Option<Duration>> {
    option(input, |input| input.arbitrary().map(Duration::from_micros))
}

fn relay_event(input: &mut Unstructured<'_>) -> Result<RelayEvent> {
    let name = Bytes::copy_from_slice(key(input)?.as_bytes());
    Ok(match input.int_in_range(0..=2)? {
        0 => RelayEvent::Subscribers {
            kind: *input.choose(&TopicKind::ALL)?,
            name,
            count: input.arbitrary::<u16>()?.into(),
        },
        1 => RelayEvent::Listed,
        _ => RelayEvent::Message(
            Message {
                is_sharded: input.arbitrary()?,
                channel: name,
                payload: input.arbitrary::<Vec<u8>>()?.into(),
            }
            .into(),
        ),
    })
}

fn key_list_entry(input: &mut Unstructured<'_>) -> Result<KeyListEntry> {
    let stored = version(input)?;
    // A client-visible version that equals the stored one has its own encoding.
    let visible = if input.arbitrary()? { Some(stored) } else { option(input, version)? };
    let expiry_ms = input.arbitrary()?;
    let mut entry = KeyListEntry::new(key(input)?, stored, visible, expiry_ms);
    entry.is_locked = visible.is_none() && input.arbitrary()?;
    Ok(entry)
}

fn usage(input: &mut Unstructured<'_>) -> Result<Usage> {
    let (free_bytes, held_bytes, received_bytes, since_ms) = input.arbitrary()?;
    Ok(Usage::new(free_bytes, held_bytes).with_received(received_bytes, since_ms))
}
