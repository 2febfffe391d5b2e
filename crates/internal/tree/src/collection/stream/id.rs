//! The ids of stream entries.

use std::fmt;

/// A time in milliseconds, and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(u128);

impl StreamId {
    /// `0-0`, which no entry has.
    pub const MIN: Self = Self(0);
    /// The highest id.
    pub const MAX: Self = Self(u128::MAX);

    /// The id with these parts.
    #[must_use]
    pub const fn new(ms: u64, sequence: u64) -> Self {
        Self((ms as u128) << 64 | sequence as u128)
    }

    /// The time and the sequence number.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "each half has 64 bits")]
    pub const fn parts(self) -> [u64; 2] {
        [(self.0 >> 64) as u64, self.0 as u64]
    }

    /// Parses `TIME-SEQUENCE`, or `TIME` with the given sequence number.
    #[must_use]
    pub fn parse(text: &[u8], default_sequence: u64) -> Option<Self> {
        let text = str::from_utf8(text).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => Self::new(ms.parse().ok()?, sequence.parse().ok()?),
            None => Self::new(text.parse().ok()?, default_sequence),
        })
    }

    /// The id after this one.
    #[must_use]
    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }

    /// The id before this one.
    #[must_use]
    pub fn previous(self) -> Option<Self> {
        self.0.checked_sub(1).map(Self)
    }

    /// Bytes that sort like the id.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// The inverse of [`to_bytes`](Self::to_bytes).
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [ms, sequence] = self.parts();
        write!(f, "{ms}-{sequence}")
    }
}
