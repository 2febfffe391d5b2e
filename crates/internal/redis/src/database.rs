//! The 16 databases, and the keys under which they are stored.

use bytes::Bytes;
use quorate_record::{Key, MAX_KEY_BYTES, RESERVED_PREFIX};

use crate::{Reply, error, integer};

/// A database, as `SELECT` chooses it. The default is database 0.
///
/// Database 0 is the store's own key space. The others are stored under `\xffquorate/dbN/`. So are
/// the keys of database 0 that the store cannot hold as they are: the empty key, and those that start
/// with the reserved prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Database(u8);

/// The stored keys of a database that begin with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    prefix: Bytes,
    /// The length of the part of each stored key that the client does not see.
    hidden_bytes: usize,
}

impl Database {
    /// The number of databases.
    pub const COUNT: u8 = 16;

    /// All databases.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT).map(Self)
    }

    pub(crate) fn parse(index: &[u8]) -> Result<Self, Reply> {
        let index = i32::try_from(integer::argument(index)?).map_err(|_| {
            error::fixed("ERR value is out of range, value must between -2147483648 and 2147483647")
        })?;
        let index = u8::try_from(index).ok().filter(|index| *index < Self::COUNT);
        index.map(Self).ok_or(error::fixed("ERR DB index is out of range"))
    }

    /// The key under which a client's key is stored.
    ///
    /// # Errors
    /// The reply for a key that is too long.
    pub fn stored_key(self, key: &Bytes) -> Result<Key, Reply> {
        let stored = if self.is_stored_unchanged(key) { key.clone() } else { self.prefixed(key) };
        let limit_bytes = MAX_KEY_BYTES - (stored.len() - key.len());
        Key::new(stored).map_err(|_| {
            let bytes = key.len();
            Reply::store_error(format_args!(
                "the key has {bytes} bytes, and the limit is {limit_bytes}"
            ))
        })
    }

    /// The database of a stored key, and the client's name for it. `None` if it belongs to one of the store's own tables.
    #[must_use]
    pub fn of_stored(key: &Key) -> Option<(Self, &[u8])> {
        let Some(rest) = key.as_bytes().strip_prefix(RESERVED_PREFIX) else {
            return Some((Self(0), key.as_bytes()));
        };
        let mut parts = rest.strip_prefix(b"db")?.splitn(2, |byte| *byte == b'/');
        Some((Self::parse(parts.next()?).ok()?, parts.next()?))
    }

    /// The number that `SELECT` takes.
    #[must_use]
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Checks that a key has a [stored key](Self::stored_key).
    pub(crate) fn check_key(self, key: &Bytes) -> Result<(), Reply> {
        let is_valid = self.is_stored_unchanged(key) && key.len() <= MAX_KEY_BYTES;
        if is_valid { Ok(()) } else { self.stored_key(key).map(drop) }
    }

    fn is_stored_unchanged(self, key: &[u8]) -> bool {
        self.0 == 0 && !key.is_empty() && !key.starts_with(RESERVED_PREFIX)
    }

    /// The ranges that hold the keys that begin with `prefix`.
    #[must_use]
    pub fn ranges(self, prefix: &[u8]) -> Vec<KeyRange> {
        let is_reserved = prefix.starts_with(RESERVED_PREFIX);
        let mut ranges = Vec::new();
        if self.0 > 0 || is_reserved || RESERVED_PREFIX.starts_with(prefix) {
            let stored = self.prefixed(prefix);
            ranges.push(KeyRange { hidden_bytes: stored.len() - prefix.len(), prefix: stored });
        }
        if self.0 == 0 && !is_reserved {
            ranges.push(KeyRange { prefix: Bytes::copy_from_slice(prefix), hidden_bytes: 0 });
        }
        ranges.retain(|range| range.prefix.len() <= MAX_KEY_BYTES);
        ranges
    }

    fn prefixed(self, key: &[u8]) -> Bytes {
        [RESERVED_PREFIX, format!("db{}/", self.0).as_bytes(), key].concat().into()
    }
}

impl KeyRange {
    /// The prefix of the stored keys.
    #[must_use]
    pub const fn prefix(&self) -> &Bytes {
        &self.prefix
    }

    /// The client's name for a stored key of this range.
    #[must_use]
    pub fn client_key(&self, stored: &Key) -> Bytes {
        Bytes::copy_from_slice(&stored.as_bytes()[self.hidden_bytes..])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_key_of_each_database_is_stored_apart_and_found_by_its_prefixes() {
        let keys: [&'static [u8]; 6] =
            [b"", b"a", b"\xff", b"\xffquorate/", b"\xffquorate/db1/a", b"0/a"];
        let mut all = BTreeSet::new();
        for (database, key) in Database::all().flat_map(|it| keys.map(|key| (it, key))) {
            let stored = database.stored_key(&key.into()).unwrap();
            assert!(all.insert(stored.clone()), "{stored}");
            for prefix in (0..=key.len()).map(|len| &key[..len]) {
                let ranges = database.ranges(prefix);
                let range = ranges.iter().find(|it| stored.as_bytes().starts_with(it.prefix()));
                assert_eq!(range.unwrap().client_key(&stored), key);
            }
        }
        assert_eq!(Database(0).stored_key(&"a".into()), Ok(Key::new("a").unwrap()));
    }

    #[test]
    fn the_prefix_of_a_database_counts_toward_the_limit_of_a_key() {
        let key = Bytes::from(vec![b'k'; MAX_KEY_BYTES]);
        assert!(Database(0).stored_key(&key).is_ok());
        let too_long = error::of_store("ERR the key has 1024 bytes, and the limit is 1011");
        assert_eq!(Database(1).stored_key(&key), Err(too_long));
        assert_eq!(Database(1).ranges(&key), []);
    }
}
