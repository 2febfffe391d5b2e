//! The marker of an imported key: a hidden key that shows whether the value is still the imported one.
//!
//! The ledger of file imports has a thousandth of all keys in each value, which is too much to rewrite for each change.

use bytes::{Buf, BufMut, Bytes};
use quorate_record::{Key, MAX_KEY_BYTES, Timestamp};
use quorate_redis::Database;

use crate::ledger::{Id, MARKER_MAGIC, MARKER_PREFIX, MARKERS, Namespace, PREFIX};

/// The digest of a pending delete.
pub(super) const DELETE: u64 = 1;
/// A longer name is cut, and followed by its hash.
const MAX_NAME_BYTES: usize = 960;
const _: () = assert!(MARKER_PREFIX.len() + "15/".len() + MAX_NAME_BYTES + 32 <= MAX_KEY_BYTES);
/// Sentinel values in place of a version. Real timestamps are far larger.
const ABSENT: u64 = 0;
const YIELDED: u64 = 1;
const UNCLAIMED: u64 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marker {
    /// The [id](crate::redis::RedisUrl::source_id) of the database that the key came from; 0 if it is unknown.
    pub(super) source: u64,
    pub(super) claim: Claim,
    /// The earliest time at which the key may lose its value without a client's doing.
    pub(super) expires_ms: Option<u64>,
    /// The digests of the writes that were about to be sent, and whose outcome is not recorded.
    pub(super) pending: Vec<u64>,
}

/// The state in which an import has last seen the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    Absent,
    /// The value with this version belongs to the import.
    Value(Timestamp),
    /// A client has written or deleted the key.
    Yielded,
    /// Redis has had the key, but the cluster had a value before any import reached it.
    Unclaimed,
}

impl Marker {
    pub(super) const fn new(source: u64, claim: Claim, expires_ms: Option<u64>) -> Self {
        Self { source, claim, expires_ms, pending: Vec::new() }
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        let claim = match self.claim {
            Claim::Absent => ABSENT,
            Claim::Yielded => YIELDED,
            Claim::Unclaimed => UNCLAIMED,
            Claim::Value(version) => version.bits(),
        };
        let mut bytes = MARKER_MAGIC.to_vec();
        for number in [self.source, claim, self.expires_ms.unwrap_or(0)].iter().chain(&self.pending)
        {
            bytes.put_u64(*number);
        }
        bytes.into()
    }

    /// `None` if the bytes are not a marker.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(MARKER_MAGIC)?;
        let mut next = || rest.try_get_u64().ok();
        let source = next()?;
        let claim = next()?;
        let expires_ms = next()?;
        let claim = match claim {
            ABSENT => Claim::Absent,
            YIELDED => Claim::Yielded,
            UNCLAIMED => Claim::Unclaimed,
            bits => Claim::Value(Timestamp::from_bits(bits)),
        };
        let pending = std::iter::from_fn(next).collect();
        Some(Self { source, claim, expires_ms: Some(expires_ms).filter(|ms| *ms > 0), pending })
    }
}

/// The key of the marker of a key in one of the databases.
pub(super) fn key_of(namespace: &Namespace, stored: &Key) -> Key {
    let (database, name) =
        Database::of_stored(stored).expect("migrations use only the keys of databases");
    let mut key = prefix_of(namespace, database, name);
    if name.len() > max_name_bytes(namespace) {
        let Id { token, check } = Id::of(stored);
        key.extend(format!("{token:016x}{check:016x}").bytes());
    }
    Key::new(key).expect("the name was cut to fit")
}

/// The prefix of the markers of the keys whose names start with `name`.
pub(super) fn prefix_of(namespace: &Namespace, database: Database, name: &[u8]) -> Vec<u8> {
    [
        namespace.key(format!("{MARKERS}{}/", database.index())).as_bytes(),
        &name[..name.len().min(max_name_bytes(namespace))],
    ]
    .concat()
}

/// The longer prefix of a team leaves less room.
fn max_name_bytes(namespace: &Namespace) -> usize {
    MAX_NAME_BYTES + PREFIX.len() - namespace.prefix().len()
}

/// The key that records when the first import into a database began.
pub(super) fn start_key(namespace: &Namespace, database: Database) -> Key {
    namespace.key(format!("{MARKERS}started/{}", database.index()))
}

pub(super) fn start_to_bytes(started: Timestamp) -> Bytes {
    [MARKER_MAGIC, &started.bits().to_be_bytes()].concat().into()
}

/// `None` if the bytes are not the value of a [`start_key`].
pub(super) fn start_from_bytes(bytes: &[u8]) -> Option<Timestamp> {
    bytes.strip_prefix(MARKER_MAGIC)?.try_get_u64().ok().map(Timestamp::from_bits)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::is_ledger_data;

    #[test]
    fn the_format_is_frozen() {
        let claim = Claim::Value(Timestamp::from_bits(8));
        let marker = Marker { pending: vec![DELETE], ..Marker::new(7, claim, Some(9)) };
        let bytes =
            [&b"\xffQRM\x01"[..], [7, 8, 9, 1].map(u64::to_be_bytes).as_flattened()].concat();
        assert_eq!(
            (marker.to_bytes(), Marker::from_bytes(&bytes)),
            (bytes.clone().into(), Some(marker))
        );
        let key = key_of(&Namespace::default(), &Key::new(&b"\xffquorate/db3/cat"[..]).unwrap());
        assert_eq!(key.as_bytes(), b"quorate-import/redis/3/cat");
        assert!(is_ledger_data(&key, &bytes) && !is_ledger_data(&key, b"a client's value"));
    }

    #[test]
    fn the_longest_keys_have_markers_of_their_own() {
        let [a, b] = [b"a", b"b"].map(|end| {
            key_of(
                &Namespace::default(),
                &Key::new([&[0; MAX_KEY_BYTES - 1][..], end].concat()).unwrap(),
            )
        });
        assert_ne!(a, b);
    }
}
