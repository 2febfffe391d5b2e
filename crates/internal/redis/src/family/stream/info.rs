//! `XINFO`.

use quorate_tree::{Collection as _, Group, Stream, StreamId};

use super::{
    NO_SUCH_KEY, existing,
    replies::{self, Room},
};
use crate::{
    Command, Reply,
    collection::End,
    error::{self, CommandError},
    family::{elements, keys::KeySet, keyword},
    integer,
};

/// The default number of entries in each list of `XINFO STREAM … FULL`.
const DEFAULT_COUNT: usize = 10;

type Fields = Vec<(&'static str, Reply)>;

pub(crate) fn xinfo(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let key = &command.args()[2];
    let room = &mut Room::new(keys.max_reply_bytes());
    let state = keys.key(key);
    let now_ms = state.now_ms;
    let stream = &*existing(state)?.ok_or(NO_SUCH_KEY)?;
    let words = Vec::from_iter(command.args()[3..].iter().take(2).map(|it| keyword(it)));
    let is_full = words.first().is_some_and(|it| it == b"full");
    match (&keyword(&command.args()[1])[..], &command.args()[3..]) {
        (b"groups", _) => list(stream.header().groups().map(|(name, group)| {
            let counts = [stream.consumer_count(name), stream.pending_count(name, None)];
            let mut fields = vec![("name", replies::name(name))];
            fields.extend(["consumers", "pending"].into_iter().zip(counts.map(Reply::count)));
            room.add(map([fields, position(stream, group)].concat()))
        })),
        (b"consumers", [group]) => {
            stream.header().group(group).ok_or_else(|| replies::no_group(key, group))?;
            list(stream.consumers(group).map(|it| {
                room.add(map(vec![
                    ("name", replies::name(it.name)),
                    ("pending", Reply::count(stream.pending_count(group, Some(it.name)))),
                    ("idle", replies::number(now_ms.saturating_sub(it.seen_ms))),
                ]))
            }))
        }
        (_, []) => {
            let mut fields = counters(stream);
            fields.push(("groups", Reply::count(stream.header().groups().len())));
            for (name, end) in [("first-entry", End::Front), ("last-entry", End::Back)] {
                let entry = stream.range(end.take(&mut (0..stream.len()), 1)).next();
                fields.push((name, entry.map_or(Ok(Reply::Null), |it| room.entry(it))?));
            }
            Ok(map(fields))
        }
        (_, [_]) if is_full => full(stream, DEFAULT_COUNT, room),
        (_, [_, _, count]) if is_full && words[1] == b"count" => match integer::argument(count)? {
            ..0 => full(stream, DEFAULT_COUNT, room),
            0 => full(stream, usize::MAX, room),
            count => full(stream, integer::magnitude(count), room),
        },
        _ => Err(error::subcommand_syntax("xinfo", &command.args()[1]).into()),
    }
}

fn full(stream: &Stream, count: usize, room: &mut Room) -> Result<Reply, CommandError> {
    let entry_count = elements::check_count(room.max_bytes, count.min(stream.len()))?;
    let entries = room.entries(stream.range(0..entry_count))?;
    let groups = list(stream.header().groups().map(|(name, group)| {
        let own = pending(stream, (name, None), count, room)?;
        let consumers = list(stream.consumers(name).map(|it| {
            let seen = replies::number(it.seen_ms);
            let fields = vec![("name", room.add(replies::name(it.name))?), ("seen-time", seen)];
            Ok(map([fields, pending(stream, (name, Some(it.name)), count, room)?].concat()))
        }))?;
        let name = vec![("name", replies::name(name))];
        Ok(map([name, position(stream, group), own, vec![("consumers", consumers)]].concat()))
    }))?;
    let mut fields = counters(stream);
    fields.extend([("entries", entries), ("groups", groups)]);
    Ok(map(fields))
}

fn counters(stream: &Stream) -> Fields {
    // Clients expect these sizes of Redis's own structure, which has up to 100 entries per key.
    let header = stream.header();
    let blocks = stream.len().div_ceil(100);
    vec![
        ("length", Reply::count(stream.len())),
        ("radix-tree-keys", Reply::count(blocks)),
        ("radix-tree-nodes", Reply::count(blocks + 1)),
        ("last-generated-id", replies::id(header.last_id)),
        ("max-deleted-entry-id", replies::id(header.max_deleted_id)),
        ("entries-added", replies::number(header.entries_added)),
        ("recorded-first-entry-id", replies::id(header.span().first_id)),
    ]
}

fn position(stream: &Stream, group: Group) -> Fields {
    vec![
        ("last-delivered-id", replies::id(group.last_id)),
        ("entries-read", group.entries_read.map_or(Reply::Null, replies::number)),
        ("lag", stream.header().lag(group).map_or(Reply::Null, Reply::Integer)),
    ]
}

/// The pending entries of a group, or of one of its consumers.
fn pending(
    stream: &Stream,
    (group, consumer): (&[u8], Option<&[u8]>),
    count: usize,
    room: &mut Room,
) -> Result<Fields, CommandError> {
    let all = stream.search_pending((group, consumer), StreamId::MIN..=StreamId::MAX, End::Front);
    let rows = list(all.take(count).map(|it| {
        let mut row = vec![replies::id(it.id)];
        row.extend(consumer.is_none().then(|| replies::name(it.consumer)));
        row.extend([it.delivered_ms, it.deliveries].map(replies::number));
        room.add(Reply::Array(row))
    }))?;
    Ok(vec![("pel-count", Reply::count(stream.pending_count(group, consumer))), ("pending", rows)])
}

fn list(items: impl Iterator<Item = Result<Reply, CommandError>>) -> Result<Reply, CommandError> {
    items.collect::<Result<_, _>>().map(Reply::Array)
}

fn map(fields: Fields) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}
