//! The cursors of `SCAN`.
//!
//! A position is a key, but a cursor must be a number that JavaScript can hold, and the next call may reach another node. Each
//! position is therefore stored in the cluster under a random number. A full cluster needs `SCAN` to be emptied, so a position that
//! cannot be stored stays in the memory of its node, where the other nodes look for it.

use std::{collections::VecDeque, sync::Mutex};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_listener::Report;
use quorate_node::{Expiry, WriteCommand};
use quorate_record::Key;
use quorate_redis::Reply;
use serde::{Deserialize, Serialize};

use super::{
    lock,
    store::{Store, table_key},
};

/// How long a stored cursor stays valid: one hour.
const TTL_MS: u64 = 3_600_000;

const TABLE: &str = "cursors";

/// The memory for the positions that are not stored.
const MAX_UNSTORED_BYTES: usize = 128 << 10;
/// The size of an entry without its position.
const ENTRY_BYTES: usize = 64;

/// Where a scan continues.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Position {
    /// The index among the database's ranges.
    pub(super) range: u8,
    /// The last stored key that was examined in that range.
    pub(super) after: Option<Key>,
}

#[derive(Default)]
pub(super) struct Cursors(Mutex<Unstored>);

/// The positions that a node could not store, oldest first.
#[derive(Default, Serialize, Deserialize)]
struct Unstored {
    entries: VecDeque<Entry>,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    cursor: u64,
    /// In base64.
    position: String,
    /// Whether the scan has moved on, so that only a retry needs this entry.
    #[serde(skip)]
    is_used: bool,
}

impl Report for Unstored {
    const KIND: u8 = 2;
}

impl Cursors {
    pub(super) async fn load(&self, cursor: u64, store: &Store) -> Result<Position, Reply> {
        if cursor == 0 {
            return Ok(Position::default());
        }
        if let Some(position) = lock(&self.0).find(cursor) {
            return Ok(position);
        }
        if let Some(bytes) = store.value(table_key(TABLE, &cursor.to_string())).await? {
            return Position::decode(&bytes).ok_or_else(invalid);
        }
        let mut of_nodes = Unstored::collect(&store.handle).await.into_values();
        of_nodes.find_map(|mut it| it.find(cursor)).ok_or_else(invalid)
    }

    /// Returns the cursor, which has 53 bits and is not 0.
    pub(super) async fn save(&self, position: &Position, store: &Store) -> u64 {
        let cursor = getrandom::u64().expect("the system has random numbers") >> 11 | 1 << 52;
        let mut write =
            WriteCommand::new(table_key(TABLE, &cursor.to_string()), Some(position.encode()));
        write.expiry = Some(Expiry::AfterMs(TTL_MS));
        if store.write(write).await.is_err() {
            let mut unstored = lock(&self.0);
            unstored.add(cursor, position);
            unstored.publish(&store.handle);
        }
        cursor
    }
}

impl Unstored {
    fn find(&mut self, cursor: u64) -> Option<Position> {
        let entry = self.entries.iter_mut().find(|it| it.cursor == cursor)?;
        entry.is_used = true;
        Position::decode(&STANDARD.decode(&entry.position).ok()?.into())
    }

    /// Used entries make room first, so that a fast scan does not end a slow one.
    fn add(&mut self, cursor: u64, position: &Position) {
        let position = STANDARD.encode(position.encode());
        self.entries.push_back(Entry { cursor, position, is_used: false });
        while self.size_bytes() > MAX_UNSTORED_BYTES {
            self.entries.remove(self.entries.iter().position(|it| it.is_used).unwrap_or(0));
        }
    }

    fn size_bytes(&self) -> usize {
        self.entries.iter().map(|it| ENTRY_BYTES + it.position.len()).sum()
    }
}

impl Position {
    fn encode(&self) -> Bytes {
        [&[self.range][..], self.after.as_ref().map_or(&[][..], Key::as_bytes)].concat().into()
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        Some(Self { range: *bytes.first()?, after: Key::new(bytes.slice(1..)).ok() })
    }
}

fn invalid() -> Reply {
    Reply::error("ERR", "invalid cursor")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_scan_does_not_evict_the_cursor_of_a_slow_one() {
        let position = || Position { range: 1, after: Key::new(vec![0xff; 1_000]).ok() };
        let mut unstored = Unstored::default();
        unstored.add(1, &position());
        for cursor in 2..500 {
            unstored.add(cursor, &position());
            assert_eq!(unstored.find(cursor), Some(position()));
        }
        assert!(unstored.size_bytes() <= MAX_UNSTORED_BYTES);
        assert_eq!([1, 2, 498].map(|it| unstored.find(it).is_some()), [true, false, true]);
    }
}
