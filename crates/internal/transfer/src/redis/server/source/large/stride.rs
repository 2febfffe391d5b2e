//! Chooses how many items to read with one command.
//!
//! A reply can be a hundred times as large as the memory of its items: Redis packs integers, compresses lists, and stores the field names
//! of a stream once for many entries. The memory is therefore only a first guess, and each reply corrects it.

use quorate_tree::MAX_ELEMENT_BYTES;
use redis::Value;

const MAX_FIRST_ITEMS: u64 = 64;
const MAX_ITEMS: u64 = 4_096;
/// Any item may be far larger than those before it, so a server that evicts is asked only for as many as fit at their maximum size. A
/// full one would then need a round trip for each, so small items are read at least this many at a time.
const MIN_CAUTIOUS_ITEMS: u64 = 8;

/// The memory that a server has for a reply.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// The size to aim for.
    pub(super) usual_bytes: u64,
    /// The size above which the server evicts keys, if it ever does.
    pub(super) max_bytes: Option<u64>,
}

pub(super) struct Stride {
    items: u64,
    /// The average size of an item in the last reply; 0 before the first.
    item_bytes: u64,
}

impl Room {
    /// How many items of any size fit.
    fn safe_items(self) -> u64 {
        self.max_bytes.map_or(u64::MAX, |bytes| bytes / MAX_ELEMENT_BYTES as u64)
    }
}

impl Stride {
    /// The stride for a collection of `len` items that takes `usage` bytes in the server.
    pub(super) fn first(len: u64, usage: u64, room: Room) -> Self {
        let guess = room.usual_bytes / (usage / len.max(1)).max(1);
        Self { items: guess.min(room.safe_items()).clamp(1, MAX_FIRST_ITEMS), item_bytes: 0 }
    }

    pub(super) const fn items(&self) -> u64 {
        self.items
    }

    /// The size of the next reply, if its items are like those of the last.
    pub(super) const fn expected_bytes(&self) -> u64 {
        self.items * self.item_bytes
    }

    /// Takes the size of the reply to a request for [`items`](Self::items). A scan may have `returned` more than those.
    pub(super) fn adapt(&mut self, reply_bytes: u64, returned: u64, room: Room) {
        self.item_bytes = reply_bytes.div_ceil(self.items.max(returned)).max(1);
        let cautious = room.safe_items().max(MIN_CAUTIOUS_ITEMS);
        let fitting = room.usual_bytes / self.item_bytes;
        self.items = fitting.min(cautious).min(2 * self.items).clamp(1, MAX_ITEMS);
    }
}

/// The size of a reply in the protocol.
pub(super) fn reply_bytes(reply: &Value) -> u64 {
    match reply {
        Value::BulkString(string) => string_bytes(string.len()),
        Value::Array(items) => {
            line_bytes(items.len() as u64) + items.iter().map(reply_bytes).sum::<u64>()
        }
        Value::Int(number) => line_bytes(number.unsigned_abs()),
        _ => line_bytes(0),
    }
}

/// The size of a string of `len` bytes in the protocol.
pub(super) fn string_bytes(len: usize) -> u64 {
    line_bytes(len as u64) + len as u64 + 2
}

/// The size of a type, a number and CRLF.
fn line_bytes(number: u64) -> u64 {
    u64::from(number.max(1).ilog10()) + 4
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stride after many replies, for a collection that takes 10 bytes of memory for each item.
    fn settled(len: u64, item_bytes: u64, max_bytes: Option<u64>) -> u64 {
        let room = Room { usual_bytes: 256_000, max_bytes };
        let mut stride = Stride::first(len, 10 * len, room);
        for _ in 0..20 {
            stride.adapt(stride.items() * item_bytes, stride.items(), room);
        }
        stride.items()
    }

    #[test]
    fn the_stride_follows_the_replies_and_not_the_memory() {
        assert_eq!(settled(100_000, 10, None), MAX_ITEMS);
        assert_eq!(settled(100_000, 1_000, None), 256);
        assert_eq!(settled(100_000, 900_000, None), 1);
    }

    #[test]
    fn a_server_that_evicts_keeps_room_for_larger_items_however_long_the_collection_is() {
        assert_eq!(settled(100_000, 10, Some(30 << 20)), 30);
        assert_eq!(settled(1_000, 10, Some(0)), MIN_CAUTIOUS_ITEMS);
        assert_eq!(settled(100_000_000, 10, Some(30 << 20)), 30);
        assert_eq!(
            Stride::first(1_000, 10, Room { usual_bytes: 256_000, max_bytes: Some(0) }).items(),
            1
        );
    }

    #[test]
    fn a_scan_that_returns_a_whole_bucket_does_not_make_its_items_seem_larger() {
        let room = Room { usual_bytes: 50_000, max_bytes: Some(300_000) };
        let mut stride = Stride::first(100, 10_000_000, room);
        stride.adapt(400_000, 4, room);
        assert_eq!(stride.expected_bytes(), 100_000);
    }

    #[test]
    fn the_size_of_a_reply_includes_its_framing() {
        let encoded = b"*3\r\n$0\r\n\r\n$10\r\n0123456789\r\n*1\r\n:123\r\n";
        assert_eq!(reply_bytes(&redis::parse_redis_value(encoded).unwrap()), encoded.len() as u64);
    }
}
