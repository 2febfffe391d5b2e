//! The events, positions and errors of a watch.

use std::{fmt, str::FromStr, sync::Arc};

use quorate_record::{Key, Version};

use crate::ClientError;

const MAX_POSITION_BYTES: usize = 4096;

/// An event of a [`WatchStream`](crate::WatchStream).
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// A key has a new value, or a listing has found it.
    #[non_exhaustive]
    Put {
        /// The key.
        key: Key,
        /// The version of the value.
        version: Version,
        /// When the value expires, in milliseconds since the Unix epoch. No event is sent at that
        /// time. Listings do not include expiry times, so this is always `None` for a listed key.
        expires_ms: Option<u64>,
    },
    /// A key was deleted. It may not have had a value before.
    #[non_exhaustive]
    Deleted {
        /// The key.
        key: Key,
        /// The version of the delete, or `None` if the key was missing from a repeated listing.
        version: Option<Version>,
    },
    /// A listing is complete: the events so far describe all keys with the prefix.
    Synced,
    /// A keep-alive, about every 5 seconds. It advances the stream's position even if no key
    /// changes, so an application that saves positions should save this one too.
    Progress,
    /// An attempt to reconnect or to list has failed, and the stream will try again. Changes are
    /// delayed until then, but not lost.
    #[non_exhaustive]
    Retrying {
        /// A description of the failure.
        detail: String,
    },
}

/// An opaque position in the changes of a prefix, from which a watch can resume on any node. Store
/// it as text, and restore it with [`str::parse`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position(Arc<str>);

/// The error for a string that is not a valid [`Position`].
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a position must have 1 to {MAX_POSITION_BYTES} characters from A-Z a-z 0-9 _ -")]
pub struct PositionError;

/// The reason why a watch could not start, or has ended.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError<E = ClientError> {
    /// The cluster no longer has the changes after the position. List the keys again.
    #[error("the changes after this position are no longer available")]
    Gone,
    /// A request failed.
    #[error(transparent)]
    Failed(#[from] E),
}

impl Position {
    /// The text form of the position.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Position {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, PositionError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        let fits = (1..=MAX_POSITION_BYTES).contains(&text.len()) && text.bytes().all(is_allowed);
        fits.then(|| Self(text.into())).ok_or(PositionError)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_safe_in_a_header_and_a_url() {
        for good in ["a", "-Az_09", &"x".repeat(4096)] {
            assert_eq!(good.parse::<Position>().unwrap().to_string(), good);
        }
        for bad in ["", "a b", "a\r\n", "a&b", "é", &"x".repeat(4097)] {
            assert_eq!(bad.parse::<Position>(), Err(PositionError));
        }
    }
}
