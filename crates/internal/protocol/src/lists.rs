//! Requests for pages of keys, and their results.

use std::time::Duration;

use bytes::Bytes;
use quorate_record::{Key, MAX_KEY_BYTES, NodeId, RESERVED_PREFIX, Record, Version};

use super::idempotency::{MARKER_PREFIX, is_marker};

/// The maximum number of keys in a page.
pub const MAX_LISTED: usize = 1_000;

/// The prefixes of internal keys: the import ledger, the range reserved for Quorate's own data, and the pages in that range.
pub const HIDDEN_PREFIXES: [&[u8]; 3] = [b"quorate-import/", RESERVED_PREFIX, crate::TREE_PREFIX];

/// A request for one page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// The prefix of the keys. Internal keys, which start with `quorate-import/` or `\xffquorate/`, are listed only if
    /// this prefix starts with one of those.
    pub prefix: Bytes,
    /// List only the keys after this one.
    pub after: Option<Key>,
    /// The maximum number of keys, from 1 to [`MAX_LISTED`].
    pub limit: usize,
    /// How many owners of each key must respond.
    pub replicas: usize,
    /// The time that is left for the request.
    pub timeout: Duration,
    /// Whether to list the keys that may have the root of a tree, instead of those that have a value.
    pub wants_roots: bool,
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyList {
    /// The keys that have a value, in byte order, each with the version that clients see.
    pub keys: Vec<(Key, Version)>,
    /// The key after which the next page starts; `None` on the last page.
    pub next: Option<Key>,
    /// Whether enough owners of every key have responded. If not, the page may lack keys or include deleted ones.
    pub is_complete: bool,
    /// The nodes that have not responded.
    pub unreached: Vec<NodeId>,
    /// Whether the list is incomplete because nodes that are up were too busy or too slow. The client should retry it
    /// instead of using the page.
    pub is_overloaded: bool,
    /// The number of locked keys whose journals could not be read. The page shows their state before the transaction.
    pub unresolved_locks: usize,
}

/// A node's record of a key, without the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyListEntry {
    /// The key.
    pub key: Key,
    /// The version that orders the record.
    pub version: Version,
    /// The version that clients see; `None` if the key was deleted.
    pub name: Option<Version>,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expiry_ms: Option<u64>,
    /// Whether the key has a lock, whose transaction may have committed a write.
    #[doc(hidden)]
    pub is_locked: bool,
    /// Whether the value may be the root of a tree.
    #[doc(hidden)]
    pub may_be_root: bool,
    /// For a repeated delete in a log page, the time of the original delete. Zero if the key had no record.
    #[doc(hidden)]
    pub absent_since: Option<quorate_record::Timestamp>,
}

impl ListRequest {
    /// A request for the first page of the keys that begin with `prefix`.
    #[must_use]
    pub fn new(prefix: Bytes, replicas: usize, timeout: Duration) -> Self {
        Self { prefix, after: None, limit: MAX_LISTED, replicas, timeout, wants_roots: false }
    }

    /// The internal prefix that hides `key` from this list, if any.
    pub fn hidden_prefix(&self, key: &Key) -> Option<&'static [u8]> {
        hidden_prefix(&self.prefix, key)
    }

    /// Moves a cursor that is among hidden keys to the last possible key of their range.
    pub fn skip_hidden(&mut self) {
        if let Some(hidden) = self.after.as_ref().and_then(|after| self.hidden_prefix(after)) {
            let mut last = hidden.to_vec();
            last.resize(MAX_KEY_BYTES, u8::MAX);
            self.after = Some(Key::new(last).expect("it has the maximum length of a key"));
        }
    }
}

/// The internal prefix that hides `key` from a list or a watch of `prefix`, if any.
pub fn hidden_prefix(prefix: &[u8], key: &Key) -> Option<&'static [u8]> {
    let hides = |hidden: &&[u8]| key.as_bytes().starts_with(hidden) && !prefix.starts_with(hidden);
    // Markers are hidden even under their own prefix, because they belong to other clients.
    HIDDEN_PREFIXES.into_iter().find(hides).or_else(|| is_marker(key).then_some(MARKER_PREFIX))
}

impl KeyList {
    /// Combines the results of two consecutive rounds into one page.
    #[doc(hidden)]
    #[must_use]
    pub fn followed_by(mut self, later: Self) -> Self {
        self.keys.extend(later.keys);
        self.unreached.extend(later.unreached);
        self.unreached.sort_unstable();
        self.unreached.dedup();
        self.unresolved_locks += later.unresolved_locks;
        let is_complete = self.is_complete && later.is_complete;
        Self { next: later.next, is_complete, is_overloaded: later.is_overloaded, ..self }
    }
}

impl KeyListEntry {
    /// Creates an entry from its fields.
    #[must_use]
    pub const fn new(
        key: Key,
        version: Version,
        name: Option<Version>,
        expiry_ms: Option<u64>,
    ) -> Self {
        Self {
            key,
            version,
            name,
            expiry_ms,
            is_locked: false,
            may_be_root: true,
            absent_since: None,
        }
    }

    /// The entry that describes this record.
    pub fn of_record(key: Key, record: &Record) -> Self {
        let name = (!record.is_absent()).then(|| record.name());
        Self::new(key, record.version, name, record.visible_expiry_ms())
    }
}
