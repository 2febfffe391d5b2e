use crate::{
    Stamp, Version,
    record::{content_hash, is_flagged_as_deleted},
};

/// A record and its key, borrowed from their encoded bytes. Used to scan logs and snapshots without
/// copying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordView<'a> {
    /// The bytes of the key. Their length is valid for a [`Key`](crate::Key).
    pub key: &'a [u8],
    /// The version, which orders the records of a key.
    pub version: Version,
    /// The expiry time and attribute flag, packed as in
    /// [`Record::expires_ms`](crate::Record::expires_ms).
    pub expires_ms: Option<u64>,
    /// The value, or `None` if the record is a tombstone.
    pub value: Option<&'a [u8]>,
}

impl RecordView<'_> {
    /// Whether this record [marks the key as deleted](crate::Record::is_tombstone).
    #[must_use]
    pub const fn is_tombstone(&self) -> bool {
        self.value.is_none() || is_flagged_as_deleted(self.version, self.expires_ms)
    }

    /// Computes the record's [content hash](crate::Record::content_hash). This reads the whole
    /// value.
    #[must_use]
    pub fn content_hash(&self) -> u64 {
        content_hash(self.value, self.expires_ms)
    }

    /// Returns the record's version and content hash. This reads the whole value.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp { version: self.version, content: self.content_hash() }
    }
}
