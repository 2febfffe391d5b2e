//! The encoding of a [`Completion`] in peer messages and in stored results.

use bytes::{Buf, Bytes};
use quorate_record::internal::{put_list, put_sized, read_list, read_sized};

use crate::{
    Completion, ErrorKind, ErrorReply, Reply,
    pubsub::{Deferred, MAX_CHANNEL_BYTES, Message},
};

/// Appends the completion of an operation whose round has succeeded.
pub fn encode_completion(completion: &Completion, out: &mut Vec<u8>) {
    match completion {
        Completion::Applied(replies) => {
            out.push(0);
            put_list(replies, out, put_reply);
        }
        Completion::WatchFailed => out.push(1),
        Completion::Aborted(reply) => {
            out.push(2);
            put_reply(reply, out);
        }
        Completion::Rejected(reply) => {
            out.push(3);
            put_reply(reply, out);
        }
        Completion::Unknown(_) => unreachable!("its round has succeeded"),
    }
}

/// Takes a completion from the front of `input`; `None` if it is malformed.
pub fn decode_completion(input: &mut Bytes) -> Option<Completion> {
    Some(match input.try_get_u8().ok()? {
        0 => Completion::Applied(read_list(input, |input| read_reply(input, 0))?),
        1 => Completion::WatchFailed,
        2 => Completion::Aborted(read_reply(input, 0)?),
        3 => Completion::Rejected(read_reply(input, 0)?),
        _ => return None,
    })
}

/// Takes at most [`Reply::size_bytes`] bytes.
fn put_reply(reply: &Reply, out: &mut Vec<u8>) {
    out.push(match reply {
        Reply::Status(_) => 0,
        Reply::Error(ErrorReply { kind: ErrorKind::Command, .. }) => 1,
        Reply::Error(_) => 15,
        Reply::Bulk(_) => 2,
        Reply::Verbatim(_) => 3,
        Reply::Integer(_) => 4,
        Reply::Double(_) => 5,
        Reply::Null => 6,
        Reply::NullArray => 7,
        Reply::Array(_) => 8,
        Reply::Set(_) => 9,
        Reply::Map(_) => 10,
        Reply::Pairs(_) => 11,
        Reply::Deferred(work) if matches!(**work, Deferred::Listings(_)) => 14,
        Reply::Deferred(_) => 12,
        Reply::NestedMap(_) => 13,
        Reply::Pushes(_) => unreachable!("no operation replies with a push"),
    });
    match reply {
        Reply::Status(text) | Reply::Bulk(text) | Reply::Verbatim(text) => put_sized(text, out),
        Reply::Error(ErrorReply { text, kind }) => {
            put_sized(text, out);
            if *kind != ErrorKind::Command {
                out.push(*kind as u8);
            }
        }
        Reply::Deferred(work) => {
            let (messages, result) = match &**work {
                Deferred::Script(messages, result) => (messages, result),
                Deferred::Listings(prefixes) => {
                    return put_list(prefixes, out, |it, out| put_sized(it, out));
                }
                Deferred::Command(_) => unreachable!("only scripts publish"),
            };
            put_list(messages, out, |message, out| {
                out.push(message.is_sharded.into());
                put_sized(&message.channel, out);
                put_sized(&message.payload, out);
            });
            put_reply(result, out);
        }
        Reply::Integer(number) => out.extend(number.to_le_bytes()),
        Reply::Double(number) => out.extend(number.to_le_bytes()),
        Reply::Array(items) | Reply::Set(items) => put_list(items, out, put_reply),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs) => {
            put_list(pairs, out, |(first, second), out| {
                put_reply(first, out);
                put_reply(second, out);
            })
        }
        _ => {}
    }
}

fn read_reply(input: &mut Bytes, depth: usize) -> Option<Reply> {
    if depth > Reply::MAX_DEPTH {
        return None;
    }
    let item = |input: &mut Bytes| read_reply(input, depth + 1);
    let pair = |input: &mut Bytes| Some((item(input)?, item(input)?));
    Some(match input.try_get_u8().ok()? {
        0 => Reply::Status(read_sized(input)?),
        1 => Reply::Error(read_sized(input)?.into()),
        15 => {
            let text = read_sized(input)?;
            // The first kind has the shorter encoding.
            let number = input.try_get_u8().ok().filter(|it| *it > 0)?;
            Reply::Error(ErrorReply { text, kind: *ErrorKind::ALL.get(usize::from(number))? })
        }
        2 => Reply::Bulk(read_sized(input)?),
        3 => Reply::Verbatim(read_sized(input)?),
        4 => Reply::Integer(input.try_get_i64_le().ok()?),
        5 => Reply::Double(input.try_get_f64_le().ok()?),
        6 => Reply::Null,
        7 => Reply::NullArray,
        8 => Reply::Array(read_list(input, item)?),
        9 => Reply::Set(read_list(input, item)?),
        10 => Reply::Map(read_list(input, pair)?),
        11 => Reply::Pairs(read_list(input, pair)?),
        13 => Reply::NestedMap(read_list(input, pair)?),
        14 if depth == 0 => {
            Reply::Deferred(Box::new(Deferred::Listings(read_list(input, read_sized)?)))
        }
        12 if depth == 0 => Reply::Deferred(Box::new(Deferred::Script(
            read_list(input, read_message)?,
            item(input)?,
        ))),
        _ => return None,
    })
}

fn read_message(input: &mut Bytes) -> Option<Message> {
    Some(Message {
        is_sharded: input.try_get_u8().ok()? != 0,
        channel: read_sized(input).filter(|it| it.len() <= MAX_CHANNEL_BYTES)?,
        payload: read_sized(input)?,
    })
}
