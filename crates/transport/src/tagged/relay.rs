//! The encoding of pub/sub streams.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_protocol::{RelayAck, RelayBatch, RelayEvent};
use quorate_record::internal::{put_list, put_option, put_sized};
use quorate_redis::{MAX_CHANNEL_BYTES, Message, TopicKind};

use super::redis::read_list;
use crate::cursor::Cursor;

pub(super) fn put_batch(batch: &RelayBatch, out: &mut Vec<u8>) {
    out.extend([batch.process, batch.start, batch.first].into_iter().flat_map(u64::to_le_bytes));
    put_option(batch.dropped_age.as_ref(), out, put_age);
    put_list(&batch.events, out, |event, out| match event {
        RelayEvent::Subscribers { kind, name, count } => {
            out.extend([0, *kind as u8]);
            put_sized(name, out);
            out.extend(u32::try_from(*count).unwrap_or(u32::MAX).to_le_bytes());
        }
        RelayEvent::Listed => out.push(1),
        RelayEvent::Message(message) => {
            out.extend([2, message.is_sharded.into()]);
            put_sized(&message.channel, out);
            put_sized(&message.payload, out);
        }
        RelayEvent::Paused(topics) => {
            out.push(3);
            put_list(topics, out, |(kind, name), out| {
                out.push(*kind as u8);
                put_sized(name, out);
            });
        }
    });
}

pub(super) fn read_batch(input: &mut Cursor<'_>) -> Option<RelayBatch> {
    Some(RelayBatch {
        process: input.u64()?,
        start: input.u64()?,
        first: input.u64()?,
        dropped_age: input.option(read_age)?,
        events: read_list(input, read_event)?,
    })
}

pub(super) fn put_ack(ack: &RelayAck, out: &mut Vec<u8>) {
    out.extend(ack.process.to_le_bytes());
    put_option(ack.next.as_ref(), out, |next, out| out.extend(next.to_le_bytes()));
    put_option(ack.filtered_age.as_ref(), out, put_age);
}

pub(super) fn read_ack(input: &mut Cursor<'_>) -> Option<RelayAck> {
    Some(RelayAck {
        process: input.u64()?,
        next: input.option(Cursor::u64)?,
        filtered_age: input.option(read_age)?,
    })
}

/// Copies the strings, so that a subscription or an unread message does not keep its whole frame.
fn read_event(input: &mut Cursor<'_>) -> Option<RelayEvent> {
    let read_name = |input: &mut Cursor<'_>| {
        Some(input.sized()?.rest)
            .filter(|it| it.len() <= MAX_CHANNEL_BYTES)
            .map(Bytes::copy_from_slice)
    };
    let read_kind =
        |input: &mut Cursor<'_>| TopicKind::ALL.get(usize::from(input.array::<1>()?[0])).copied();
    Some(match input.array()? {
        [0] => RelayEvent::Subscribers {
            kind: read_kind(input)?,
            name: read_name(input)?,
            count: input.length()?,
        },
        [1] => RelayEvent::Listed,
        [2] => RelayEvent::Message(Arc::new(Message {
            is_sharded: input.array()? != [0],
            channel: read_name(input)?,
            payload: Bytes::copy_from_slice(input.sized()?.rest),
        })),
        [3] => RelayEvent::Paused(read_list(input, |it| Some((read_kind(it)?, read_name(it)?)))?),
        _ => return None,
    })
}

fn put_age(age: &Duration, out: &mut Vec<u8>) {
    out.extend(u64::try_from(age.as_micros()).unwrap_or(u64::MAX).to_le_bytes());
}

fn read_age(input: &mut Cursor<'_>) -> Option<Duration> {
    input.u64().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_decoded_whole_or_not_at_all() {
        let message = Message { is_sharded: true, channel: "c".into(), payload: "hi".into() };
        let events = vec![
            RelayEvent::Subscribers { kind: TopicKind::Pattern, name: "*".into(), count: 7 },
            RelayEvent::Listed,
            RelayEvent::Message(Arc::new(message)),
            RelayEvent::Paused(vec![(TopicKind::Pattern, "*".into())]),
        ];
        let batch = RelayBatch {
            process: 1,
            start: 2,
            first: 3,
            dropped_age: Some(Duration::from_secs(4)),
            events,
        };
        let mut out = Vec::new();
        put_batch(&batch, &mut out);
        assert_eq!(&out[37..], b"\0\x01\x01\0\0\0*\x07\0\0\0\x01\x02\x01\x01\0\0\0c\x02\0\0\0hi\x03\x01\0\0\0\x01\x01\0\0\0*");
        let read = |length| read_batch(&mut Cursor::new(&Bytes::copy_from_slice(&out[..length])));
        assert_eq!(read(out.len()), Some(batch));
        assert!((0..out.len()).all(|length| read(length).is_none()));
    }
}
