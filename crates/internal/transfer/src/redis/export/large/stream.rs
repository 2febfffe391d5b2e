//! The commands that build a stream in Redis 7.

use quorate_tree::{StreamHeader, StreamItem};
use redis::{Cmd, Value};

use crate::redis::server::command;

/// Redis drops a pending entry that the stream no longer has.
pub(super) fn add(key: &[u8], item: StreamItem<'_>) -> Cmd {
    match item {
        StreamItem::Entry(entry) => {
            let mut add = command("XADD", &[key, entry.id.to_string().as_bytes()]);
            entry.strings().for_each(|it| _ = add.arg(it));
            add
        }
        StreamItem::Consumer(group, it) => {
            command("XGROUP", &[b"CREATECONSUMER", key, group, it.name])
        }
        StreamItem::Pending(group, it) => {
            let mut claim = command("XCLAIM", &[key, group, it.consumer, b"0"]);
            claim.arg(it.id.to_string()).arg("TIME").arg(it.delivered_ms);
            claim.arg("RETRYCOUNT").arg(it.deliveries).arg("FORCE").arg("JUSTID");
            claim
        }
    }
}

/// Counts the dropped pending entries in the replies to [`add`]. Only their `XCLAIM` returns an empty array.
pub(super) fn count_dropped(replies: &[Value]) -> usize {
    replies.iter().filter(|it| matches!(it, Value::Array(ids) if ids.is_empty())).count()
}

/// Sets the counters and creates the groups, after all entries and before any other item. Redis 8 lowers a group's `ENTRIESREAD` to the
/// stream's `ENTRIESADDED`.
pub(super) fn end_entries(key: &[u8], header: &StreamHeader, entries: u64) -> Vec<Cmd> {
    let mut commands = Vec::new();
    if entries == 0 {
        // `XSETID` needs a stream.
        commands.push(command("XADD", &[key, b"MAXLEN", b"0", b"0-1", b"field", b"value"]));
    }
    let mut set = command("XSETID", &[key, header.last_id.to_string().as_bytes()]);
    set.arg("ENTRIESADDED").arg(header.entries_added);
    set.arg("MAXDELETEDID").arg(header.max_deleted_id.min(header.last_id).to_string());
    commands.push(set);
    for (name, group) in header.groups() {
        let mut create = command("XGROUP", &[b"CREATE", key, name]);
        create.arg(group.last_id.to_string()).arg("ENTRIESREAD");
        create.arg(group.entries_read.map_or(-1, u64::cast_signed));
        commands.push(create);
    }
    commands
}
