//! The cursors of `SCAN`.
//!
//! A position is a key, but a cursor must be a number that JavaScript can hold, and the next call may reach another node. Each
//! position is therefore stored in the cluster under a random number.

use quorate_node::{Expiry, WriteCommand};
use quorate_record::Key;
use quorate_redis::Reply;
use ring::rand::{SystemRandom, generate};

use super::store::{Store, retryable, table_key};

/// How long a cursor stays valid: one hour.
const TTL_MS: u64 = 3_600_000;

const TABLE: &str = "cursors";

/// Where a scan continues.
#[derive(Debug, Default)]
pub(super) struct Position {
    /// The index among the database's ranges.
    pub(super) range: u8,
    /// The last stored key that was examined in that range.
    pub(super) after: Option<Key>,
}

pub(super) async fn load(cursor: u64, store: &Store) -> Result<Position, Reply> {
    if cursor == 0 {
        return Ok(Position::default());
    }
    match store.value(table_key(TABLE, &cursor.to_string())).await? {
        Some(bytes) if !bytes.is_empty() => {
            Ok(Position { range: bytes[0], after: Key::new(bytes.slice(1..)).ok() })
        }
        _ => Err(Reply::error("ERR", "invalid cursor")),
    }
}

/// Returns the cursor, which has 53 bits and is not 0.
pub(super) async fn save(position: Position, store: &Store) -> Result<u64, Reply> {
    let random = generate(&SystemRandom::new()).expect("the system has a random generator");
    let cursor = u64::from_le_bytes(random.expose()) >> 11 | 1 << 52;
    let value =
        [&[position.range][..], position.after.as_ref().map_or(&[][..], Key::as_bytes)].concat();
    let mut write = WriteCommand::new(table_key(TABLE, &cursor.to_string()), Some(value.into()));
    write.expiry = Some(Expiry::AfterMs(TTL_MS));
    store.write(write).await.map_err(retryable)?;
    Ok(cursor)
}
