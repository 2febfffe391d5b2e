//! `XREAD` and `XREADGROUP`. Neither waits here: a blocked client runs the command again once it is released.

use std::time::Duration;

use bytes::Bytes;
use quorate_tree::{Consumer, Pending, Stream, StreamId};

use super::{
    existing, group, id,
    replies::{self, Room},
};
use crate::{
    Command, Reply,
    collection::End,
    error::{self, CommandError},
    family::{KeyState, keys::KeySet, keyword},
    integer,
};

/// A read of up to this many entries is as quick as a pop.
const MAX_QUICK_COUNT: usize = 16;

/// The arguments of a read.
pub(crate) struct Read<'a> {
    /// The names of the group and of the consumer.
    pub(crate) group: Option<(&'a Bytes, &'a Bytes)>,
    pub(crate) count: usize,
    /// The argument of `BLOCK`. Zero means forever.
    pub(crate) block: Option<Duration>,
    needs_no_ack: bool,
    pub(crate) keys: &'a [Bytes],
    pub(crate) ids: &'a [Bytes],
}

/// Where the read of one stream begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    After(StreamId),
    /// `$`
    End,
    /// `>`
    Undelivered,
}

/// The entries that a read has found in one stream.
#[derive(Default)]
struct Found {
    ids: Vec<StreamId>,
    replies: Vec<Reply>,
}

impl<'a> Read<'a> {
    pub(crate) fn parse(command: &'a Command) -> Result<Self, Reply> {
        let is_group = command.spec().is_write();
        let mut args = &command.args()[1..];
        let only_in_groups = |option| {
            let text = "is only supported by XREADGROUP. You called XREAD instead.";
            Err(error::formatted(format!("ERR The {option} option {text}")))
        };
        let mut group = None;
        let mut count = 0;
        let mut block = None;
        let mut needs_no_ack = false;
        let (keys, ids) = loop {
            let option = keyword(args.split_off_first().ok_or(error::SYNTAX)?);
            args = match (&option[..], args) {
                (b"streams", [_, ..]) if args.len().is_multiple_of(2) => {
                    break args.split_at(args.len() / 2);
                }
                (b"streams", [_, ..]) => return Err(error::fixed(UNBALANCED)),
                (b"group", [_, _, ..]) if !is_group => return only_in_groups("GROUP"),
                (b"noack", _) if !is_group => return only_in_groups("NOACK"),
                (b"group", [name, consumer, rest @ ..]) => {
                    group = Some((name, consumer));
                    rest
                }
                (b"noack", rest) => {
                    needs_no_ack = true;
                    rest
                }
                (b"count", [text, rest @ ..]) => {
                    count = integer::magnitude(integer::argument(text)?.max(0));
                    rest
                }
                (b"block", [text, rest @ ..]) => {
                    block = Some(parse_timeout(text)?);
                    rest
                }
                _ => return Err(error::SYNTAX),
            };
        };
        if is_group && group.is_none() {
            return Err(error::fixed("ERR Missing GROUP option for XREADGROUP"));
        }
        let count = if count == 0 { usize::MAX } else { count };
        Ok(Self { group, count, block, needs_no_ack, keys, ids })
    }

    pub(crate) fn position(&self, text: &[u8]) -> Result<Position, Reply> {
        match (text, self.group) {
            (b"$", None) => Ok(Position::End),
            (b"$", Some(_)) => Err(error::fixed(END_IN_GROUP)),
            (b">", None) => Err(error::fixed(UNDELIVERED_WITHOUT_GROUP)),
            (b">", Some(_)) => Ok(Position::Undelivered),
            _ => Ok(match id::strict(text)? {
                StreamId::MAX if self.group.is_some() => Position::Undelivered,
                id => Position::After(id),
            }),
        }
    }

    /// Whether it waits if it finds nothing. A read of pending entries has a reply even then.
    pub(crate) fn waits(&self) -> bool {
        let may_wait = |position| self.group.is_none() || position == Position::Undelivered;
        self.block.is_some() && self.ids.iter().all(|it| self.position(it).is_ok_and(may_wait))
    }

    pub(crate) const fn is_quick(&self) -> bool {
        self.count.saturating_mul(self.keys.len()) <= MAX_QUICK_COUNT
    }

    /// A client that waits or has a group reads in a loop, so it gets a part of a large backlog. An error would block it for good.
    const fn may_be_partial(&self) -> bool {
        self.block.is_some() || self.group.is_some()
    }

    const fn wants_more(&self, found: &Found, room: &Room) -> bool {
        found.ids.len() < self.count
            && (found.ids.is_empty() || !self.may_be_partial() || !room.has_enough())
    }

    fn entries_after(
        &self,
        stream: &Stream,
        after: StreamId,
        room: &mut Room,
    ) -> Result<Found, CommandError> {
        let mut positions = after.next().map_or(0..0, |it| stream.positions(it..=StreamId::MAX));
        let mut entries = stream.search(End::Front.take(&mut positions, self.count));
        let mut found = Found::default();
        while self.wants_more(&found, room)
            && let Some(entry) = entries.next()
        {
            self.group.iter().for_each(|(group, consumer)| room.add_delivery(group, consumer));
            found.ids.push(entry.id);
            found.replies.push(room.entry(entry)?);
        }
        Ok(found)
    }

    fn pending_after(
        &self,
        stream: &Stream,
        after: StreamId,
        room: &mut Room,
    ) -> Result<Found, CommandError> {
        let (group, consumer) = self.group.expect("only a group has pending entries");
        let ids = after.next().expect("the highest id is no position")..=StreamId::MAX;
        let mut pending = stream.search_pending((&group[..], Some(&consumer[..])), ids, End::Front);
        let mut found = Found::default();
        while self.wants_more(&found, room)
            && let Some(Pending { id, .. }) = pending.next()
        {
            room.add_delivery(group, consumer);
            found.ids.push(id);
            found.replies.push(match stream.get(id) {
                Some(entry) => room.entry(entry)?,
                None => Reply::Array(vec![replies::id(id), Reply::NullArray]),
            });
        }
        Ok(found)
    }

    /// Reads one stream. Returns `None` if the reply omits it.
    fn run(
        &self,
        state: &mut KeyState,
        (command, index, position): (&Command, usize, Position),
        room: &mut Room,
    ) -> Result<Option<Reply>, CommandError> {
        let Some(stream) = existing(state)? else { return Ok(None) };
        let group = self.group.and_then(|(name, _)| stream.header().group(name));
        let (found, is_history) = match (position, group) {
            (Position::After(id), None) => (self.entries_after(stream, id, room)?, false),
            (Position::After(id), Some(_)) => (self.pending_after(stream, id, room)?, true),
            (Position::Undelivered, Some(it)) => {
                (self.entries_after(stream, it.last_id, room)?, false)
            }
            _ => return Ok(None),
        };
        if found.ids.is_empty() && !is_history {
            return Ok(None);
        }
        if group.is_some() {
            let part = self.part(command, index, found.ids.len());
            state.run(&part, |state| self.note_deliveries(state, &found.ids, is_history))?;
        }
        Ok(Some(Reply::Array(found.replies)))
    }

    /// The command that has the same effect on one of the streams.
    fn part(&self, command: &Command, index: usize, count: usize) -> Command {
        let options = &command.args()[..command.args().len() - 2 * self.keys.len() - 1];
        let key = self.keys[index].clone();
        let id = self.ids[index].clone();
        let rest = ["count".into(), count.to_string().into(), "streams".into(), key, id];
        Command::new([options, &rest].concat()).expect("it has the original's options")
    }

    fn note_deliveries(
        &self,
        state: &mut KeyState,
        ids: &[StreamId],
        is_history: bool,
    ) -> Result<Reply, CommandError> {
        let (name, consumer) = self.group.expect("it has a group");
        let now_ms = state.now_ms;
        let stream = state.load::<Stream>()?;
        let mut group = stream.header().group(name).expect("it was checked");
        stream.set_consumer(name, Consumer { name: consumer, seen_ms: now_ms });
        for &id in ids {
            let earlier = if is_history {
                stream.get(id).and(stream.pending(name, id)).map(|it| it.deliveries)
            } else {
                stream.header().advance(&mut group, id);
                (!self.needs_no_ack).then_some(0)
            };
            if let Some(deliveries) = earlier.map(|it| it.saturating_add(1)) {
                stream
                    .set_pending(name, Pending { id, consumer, delivered_ms: now_ms, deliveries });
            }
        }
        stream.header_mut().set_group(name, group);
        state.commit();
        Ok(Reply::OK)
    }
}

pub(crate) fn execute(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let read = Read::parse(command)?;
    let mut positions = Vec::new();
    for (key, id) in read.keys.iter().zip(read.ids) {
        let stream = existing(keys.key(key))?;
        if let Some((group, consumer)) = read.group {
            stream.and_then(|it| it.header().group(group)).ok_or_else(|| {
                replies::no_key_or_group(key, group, " in XREADGROUP with GROUP option")
            })?;
            group::check_name(consumer)?;
        }
        positions.push(read.position(id)?);
    }
    let mut room = Room::new(keys.max_reply_bytes());
    let mut streams = Vec::new();
    for (index, (key, position)) in read.keys.iter().zip(positions).enumerate() {
        let entries = read.run(keys.key(key), (command, index, position), &mut room)?;
        streams.extend(entries.map(|it| (Reply::Bulk(key.clone()), it)));
        if read.may_be_partial() && room.is_full() {
            break;
        }
    }
    Ok(if streams.is_empty() { Reply::NullArray } else { Reply::NestedMap(streams) })
}

fn parse_timeout(text: &[u8]) -> Result<Duration, Reply> {
    let ms = integer::parse(text)
        .ok_or(error::fixed("ERR timeout is not an integer or out of range"))?;
    ms.try_into().map(Duration::from_millis).or(Err(error::fixed("ERR timeout is negative")))
}

const UNBALANCED: &str =
    "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.";
const END_IN_GROUP: &str = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this \
    consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.";
const UNDELIVERED_WITHOUT_GROUP: &str = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
