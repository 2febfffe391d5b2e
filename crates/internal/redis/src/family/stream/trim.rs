//! The options with which `XADD` and `XTRIM` remove old entries.

use bytes::Bytes;
use quorate_tree::{Collection as _, Stream, StreamId};

use super::id;
use crate::{Reply, error, family::keyword, integer};

/// With `~`, Redis removes only whole blocks of up to this many entries or bytes. That also saves work here.
const BLOCK_ENTRIES: u64 = 100;
/// Twice Redis's figure, because that stores ids and field names more compactly.
const BLOCK_BYTES: u64 = 8_192;
/// Half of Redis's figure, because a block of large entries can be half empty.
const MIN_BLOCK_BYTES: u64 = 2_048;
/// The default of `LIMIT`.
const DEFAULT_LIMIT: usize = 10_000;

#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// 0 means no limit.
    limit: Option<usize>,
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

impl Trim {
    /// Takes an option from the front of `args`. Returns whether there was one.
    pub(super) fn parse_option(&mut self, args: &mut &[Bytes]) -> Result<bool, Reply> {
        let [name, value, rest @ ..] = *args else { return Ok(false) };
        let name = keyword(name);
        let mut value = value;
        let mut rest = rest;
        let count = |text: &[u8]| {
            let negative = || {
                format_args!(
                    "The {} argument must be >= 0.",
                    name.to_ascii_uppercase().escape_ascii()
                )
                .to_string()
            };
            usize::try_from(integer::argument(text)?).map_err(|_| Reply::error("ERR", negative()))
        };
        match &name[..] {
            b"limit" => self.limit = Some(count(value)?),
            b"maxlen" | b"minid" if self.threshold.is_some() => {
                return Err(syntax("MAXLEN and MINID options at the same time are not compatible"));
            }
            b"maxlen" | b"minid" => {
                if matches!(&value[..], b"~" | b"=")
                    && let Some(next) = rest.split_off_first()
                {
                    self.is_approximate = value == "~";
                    value = next;
                }
                self.threshold = Some(if name == b"maxlen" {
                    Threshold::MaxLen(count(value)?)
                } else {
                    Threshold::MinId(id::strict(value)?)
                });
            }
            _ => return Ok(false),
        }
        *args = rest;
        Ok(true)
    }

    pub(super) fn check(&self) -> Result<(), Reply> {
        match (self.limit, self.threshold) {
            (Some(1..), None) => {
                Err(syntax("LIMIT cannot be used without specifying a trimming strategy"))
            }
            (Some(_), _) if !self.is_approximate => {
                Err(syntax("LIMIT cannot be used without the special ~ option"))
            }
            _ => Ok(()),
        }
    }

    /// Like [`check`](Self::check), for `XTRIM`.
    pub(super) fn require_threshold(&self) -> Result<(), Reply> {
        match (self.limit, self.threshold) {
            (None | Some(0), None) => Err(syntax("XTRIM must be called with a trimming strategy")),
            _ => self.check(),
        }
    }

    /// Returns the number of entries that were removed.
    pub(super) fn apply(&self, stream: &mut Stream) -> usize {
        let mut count = match self.threshold {
            None => return 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.positions(id..=StreamId::MAX).start,
        };
        if self.is_approximate {
            let limit = match self.limit.unwrap_or(DEFAULT_LIMIT) {
                0 => usize::MAX,
                limit => limit,
            };
            count = count.min(limit);
            if count < stream.len() {
                count -= count % block_len(stream, limit);
            }
        }
        stream.trim(count);
        count
    }
}

/// The number of entries in a block. A block that exceeds `limit` would never be removed, so blocks shrink to the limit, but not below
/// the smallest block that Redis would have.
fn block_len(stream: &Stream, limit: usize) -> usize {
    let mean_bytes = (stream.data_bytes() / stream.len() as u64).max(1);
    let entries_in = |bytes: u64| {
        usize::try_from((bytes / mean_bytes).clamp(1, BLOCK_ENTRIES)).expect("it is small")
    };
    limit.clamp(entries_in(MIN_BLOCK_BYTES), entries_in(BLOCK_BYTES))
}

fn syntax(problem: &str) -> Reply {
    error::formatted(format!("ERR syntax error, {problem}"))
}
