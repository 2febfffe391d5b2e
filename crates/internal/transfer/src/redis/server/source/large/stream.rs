//! Reads a stream in parts: its groups, and then the entries that it has at that time.

use quorate_tree::{Consumer, Entry, Group, Item, Pending, StreamHeader, StreamId, StreamItem};
use redis::{Cmd, Value};

use super::{Failure, Reader, Step, strings, unexpected};
use crate::{
    collection::Assembler,
    redis::server::{command, number, time_ms},
};

/// The size of a consumer in the reply to `XINFO CONSUMERS`, without its name.
const CONSUMER_BYTES: u64 = 96;
/// No command shows the lengths of the consumers' names without sending them.
const ASSUMED_NAME_BYTES: u64 = 128;

/// The fields of `XINFO STREAM` about idempotent producers, from Redis 8.6 on, and their values for a stream that has never had one.
/// The counter of added ids also shows a producer whose ids have expired, and which may be writing again by the end of the copy.
const UNUSED_PRODUCER_FIELDS: [(&str, u64); 4] =
    [("idmp-duration", 100), ("idmp-maxsize", 100), ("iids-tracked", 0), ("iids-added", 0)];

/// The names and values of a reply to `XINFO`.
struct Fields(Vec<Value>);

impl Fields {
    fn get(&self, name: &str) -> Option<&Value> {
        let mut pairs = self.0.as_chunks().0.iter();
        pairs.find(|[it, _]| bytes(it) == Some(name.as_bytes())).map(|[_, value]| value)
    }

    fn id(&self, name: &str) -> Option<StreamId> {
        id(self.get(name)?)
    }

    fn number(&self, name: &str) -> Option<u64> {
        number(self.get(name)?)
    }

    fn has_producer_state(&self) -> bool {
        let is_used =
            |(name, unused): (&str, u64)| self.number(name).is_some_and(|it| it != unused);
        UNUSED_PRODUCER_FIELDS.into_iter().any(is_used)
    }

    fn name(&self) -> Step<&[u8]> {
        self.get("name").and_then(bytes).ok_or_else(unexpected)
    }
}

impl Reader<'_> {
    /// Servers before Redis 7 lack some counters.
    pub(super) fn read_stream(&mut self, assembler: &mut Assembler) -> Step<()> {
        let key = self.key;
        let mut header = StreamHeader::default();
        for fields in self.rows(command("XINFO", &[b"GROUPS", &key.name]))?.into_iter().map(Fields)
        {
            let last_id = fields.id("last-delivered-id").ok_or_else(unexpected)?;
            let group = Group { last_id, entries_read: fields.number("entries-read") };
            if !header.set_group(fields.name()?, group) {
                return Err(too_long());
            }
            match self.read_group(&fields, assembler) {
                // It is copied as far as it was read, like any other item that is deleted meanwhile.
                Err(Failure::NoGroup) => {}
                outcome => outcome?,
            }
        }
        let info = self.source.ask(key, command("XINFO", &[b"STREAM", &key.name]))?;
        let info = Fields(items(info)?);
        self.has_producer_state = info.has_producer_state();
        header.last_id = info.id("last-generated-id").ok_or_else(unexpected)?;
        header.max_deleted_id = info.id("max-deleted-entry-id").unwrap_or_default();
        header.entries_added = info.number("entries-added").unwrap_or(0);
        let mut next = Some(StreamId::MIN);
        let mut stride = self.first_stride();
        while let Some(start) = next.take() {
            let mut range = command("XRANGE", &[&key.name]);
            range.arg(start.to_string()).arg(header.last_id.to_string());
            range.arg("COUNT").arg(stride.items());
            for row in rows(self.ask_part(range, &mut stride)?)? {
                let [first, fields] = <[Value; 2]>::try_from(row).map_err(|_| unexpected())?;
                let id = id(&first).ok_or_else(unexpected)?;
                let fields = strings(fields)?;
                let entry = Entry { id, fields: &Entry::encode_fields(&fields) };
                self.add(Item::Stream(StreamItem::Entry(entry)), assembler)?;
                next = id.next().filter(|it| *it <= header.last_id);
            }
        }
        self.items.set_header(&header.encode());
        Ok(())
    }

    /// `fields` describes the group.
    fn read_group(&mut self, fields: &Fields, assembler: &mut Assembler) -> Step<()> {
        if let count @ 1.. = fields.number("consumers").ok_or_else(unexpected)? {
            self.read_consumers(fields.name()?, count, assembler)?;
        }
        if fields.number("pending") != Some(0) {
            self.read_pending(fields.name()?, assembler)?;
        }
        Ok(())
    }

    /// Redis can only send all consumers of a group at once.
    fn read_consumers(&mut self, group: &[u8], count: u64, assembler: &mut Assembler) -> Step<()> {
        let key = self.key;
        let names_bytes = (count * ASSUMED_NAME_BYTES).min(self.usage.unwrap_or(u64::MAX));
        self.source.require_room(count * CONSUMER_BYTES + names_bytes)?;
        let now_ms = self.now_ms()?;
        let consumers = self.rows(command("XINFO", &[b"CONSUMERS", &key.name, group]))?;
        for fields in consumers.into_iter().map(Fields) {
            let seen_ms = now_ms.saturating_sub(fields.number("idle").unwrap_or(0));
            self.add_to_group(
                StreamItem::Consumer(group, Consumer { name: fields.name()?, seen_ms }),
                assembler,
            )?;
        }
        Ok(())
    }

    fn read_pending(&mut self, group: &[u8], assembler: &mut Assembler) -> Step<()> {
        let key = self.key;
        let mut next = Some(StreamId::MIN);
        let mut stride = self.first_stride();
        while let Some(start) = next.take() {
            let now_ms = self.now_ms()?;
            let mut list = command("XPENDING", &[&key.name, group]);
            let count = stride.items();
            list.arg(start.to_string()).arg("+").arg(count);
            let rows = rows(self.ask_part(list, &mut stride)?)?;
            let is_last = (rows.len() as u64) < count;
            for row in rows {
                let pending = pending(&row, now_ms).ok_or_else(unexpected)?;
                self.add_to_group(StreamItem::Pending(group, pending), assembler)?;
                next = pending.id.next().filter(|_| !is_last);
            }
        }
        Ok(())
    }

    fn add_to_group(&mut self, item: StreamItem<'_>, assembler: &mut Assembler) -> Step<()> {
        if item.is_valid() { self.add(Item::Stream(item), assembler) } else { Err(too_long()) }
    }

    fn now_ms(&mut self) -> Step<u64> {
        time_ms(&self.source.ask(self.key, command("TIME", &[]))?).ok_or_else(unexpected)
    }

    fn rows(&mut self, command: Cmd) -> Step<Vec<Vec<Value>>> {
        rows(self.source.ask(self.key, command)?)
    }
}

fn pending(row: &[Value], now_ms: u64) -> Option<Pending<'_>> {
    let [entry, consumer, idle_ms, deliveries] = row else { return None };
    let delivered_ms = match idle_ms {
        // `XNACK` of Redis 8.8 has released the entry, so any consumer may claim it at once. The name of its consumer is empty.
        Value::Int(-1) => 0,
        _ => now_ms.saturating_sub(number(idle_ms)?),
    };
    let deliveries = number(deliveries)?;
    Some(Pending { id: id(entry)?, consumer: bytes(consumer)?, delivered_ms, deliveries })
}

fn rows(reply: Value) -> Step<Vec<Vec<Value>>> {
    items(reply)?.into_iter().map(items).collect()
}

fn items(reply: Value) -> Step<Vec<Value>> {
    if let Value::Array(items) = reply { Ok(items) } else { Err(unexpected()) }
}

fn bytes(value: &Value) -> Option<&[u8]> {
    if let Value::BulkString(bytes) = value { Some(bytes) } else { None }
}

fn id(value: &Value) -> Option<StreamId> {
    StreamId::parse(bytes(value)?, 0)
}

fn too_long() -> Failure {
    Failure::Key(
        "the name of a group or a consumer can have 1 KiB, and all groups of a stream 256 KiB"
            .into(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stream_with_producers_or_their_settings_has_state_to_lose() {
        let has_state = |name: &str, number| {
            Fields(vec![Value::BulkString(name.into()), Value::Int(number)]).has_producer_state()
        };
        assert!(has_state("iids-tracked", 1) && has_state("idmp-duration", 60));
        assert!(!has_state("iids-tracked", 0) && !has_state("idmp-duration", 100));
        assert!(!has_state("length", 1));
    }
}
