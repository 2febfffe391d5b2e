//! Parses the ids in arguments.

use bytes::Bytes;
use quorate_tree::StreamId;

use crate::{Reply, error};

const INVALID: Reply = error::fixed("ERR Invalid stream ID specified as stream command argument");
const MAX_BYTES: usize = 127;

/// The id that `XADD` asks for.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    Any,
    /// The next id with this time.
    At(u64),
    Exactly(StreamId),
}

impl Wanted {
    pub(super) fn parse(text: &[u8]) -> Result<Self, Reply> {
        Ok(match text.strip_suffix(b"-*").filter(|ms| !ms.contains(&b'-')) {
            _ if text == b"*" => Self::Any,
            Some(ms) => Self::At(strict(ms)?.parts()[0]),
            None => Self::Exactly(strict(text)?),
        })
    }

    pub(super) fn check(self) -> Result<(), Reply> {
        match self {
            Self::Exactly(StreamId::MIN) => {
                Err(error::fixed("ERR The ID specified in XADD must be greater than 0-0"))
            }
            _ => Ok(()),
        }
    }

    /// The id of an entry that follows `last`. A clock that is behind only raises the sequence number.
    pub(super) fn after(self, last: StreamId, now_ms: u64) -> Result<StreamId, Reply> {
        let next = last.next().ok_or(error::fixed(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ))?;
        let id = match self {
            Self::Any => StreamId::new(now_ms, 0).max(next),
            Self::At(ms) if ms == next.parts()[0] => next,
            Self::At(ms) => StreamId::new(ms, 0),
            Self::Exactly(id) => id,
        };
        Some(id).filter(|id| *id > last).ok_or(error::fixed(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ))
    }
}

/// An id, whose sequence number may be left out.
pub(super) fn strict(text: &[u8]) -> Result<StreamId, Reply> {
    with_default(text, 0)
}

pub(super) fn all(args: &[Bytes]) -> Result<Vec<StreamId>, Reply> {
    args.iter().map(|it| strict(it)).collect()
}

/// An id, `-` or `+`.
pub(super) fn bound(text: &[u8], default_sequence: u64) -> Result<StreamId, Reply> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => with_default(text, default_sequence),
    }
}

/// The first id of an interval, which `(` makes exclusive.
pub(super) fn start(text: &[u8]) -> Result<StreamId, Reply> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, 0) };
    strict(excluded)?.next().ok_or(error::fixed("ERR invalid start ID for the interval"))
}

/// The last id of an interval.
pub(super) fn end(text: &[u8]) -> Result<StreamId, Reply> {
    let Some(excluded) = text.strip_prefix(b"(") else { return bound(text, u64::MAX) };
    let previous = with_default(excluded, u64::MAX)?.previous();
    previous.ok_or(error::fixed("ERR invalid end ID for the interval"))
}

fn with_default(text: &[u8], sequence: u64) -> Result<StreamId, Reply> {
    if text.len() > MAX_BYTES {
        return Err(INVALID);
    }
    // Redis reads each number with `strtoull`, which skips the white space before it.
    let trimmed = || {
        let numbers = text.splitn(2, |it| *it == b'-').map(<[u8]>::trim_ascii_start);
        numbers.collect::<Vec<_>>().join(&b'-')
    };
    StreamId::parse(text, sequence).or_else(|| StreamId::parse(&trimmed(), sequence)).ok_or(INVALID)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_is_skipped_only_before_a_number() {
        assert_eq!(end(b" 1- 2"), Ok(end(b"1-2").unwrap()));
        assert_eq!(end(b"1 -2"), Err(INVALID));
        assert_eq!(end(b" "), Err(INVALID));
    }
}
