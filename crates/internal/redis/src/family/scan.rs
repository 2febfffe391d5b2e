//! The part that `HSCAN`, `SSCAN` and `ZSCAN` share.

use bytes::Bytes;
use quorate_tree::{Collection as _, Scan};

use super::{KeyState, elements, keyword};
use crate::{
    Glob, Reply,
    collection::{Collection, Hash, MAX_COLLECTION_BYTES, Set, SortedSet},
    error::{self, CommandError},
    integer,
};

const DEFAULT_COUNT: usize = 10;
/// `COUNT` is only a hint, so a step returns fewer elements if they would have more than this size.
const STEP_BYTES: usize = 1 << 20;
/// Each step decodes all of a flat collection. It returns at least one element for this many bytes, which limits the number of steps.
const FLAT_BYTES_PER_ELEMENT: usize = 4 << 10;
/// The longest string in Redis's compact encodings, by default.
const MAX_COMPACT_STRING_BYTES: usize = 64;

/// A collection that can be scanned.
pub(super) trait Scanned: Collection {
    /// Whether Redis, with its default settings, has it in a compact encoding, which a scan returns whole.
    fn is_compact(&self) -> bool;
}

impl Scanned for Hash {
    fn is_compact(&self) -> bool {
        self.len() <= 512 && self.iter().all(|(field, value)| is_short(field) && is_short(value))
    }
}

impl Scanned for Set {
    fn is_compact(&self) -> bool {
        let members = || self.range(0..self.len());
        match self.len() {
            ..=128 => members().all(is_short),
            129..=512 => members().all(|it| integer::parse(it).is_some()),
            _ => false,
        }
    }
}

impl Scanned for SortedSet {
    fn is_compact(&self) -> bool {
        self.len() <= 128 && self.iter().all(|(_, member)| is_short(member))
    }
}

const fn is_short(string: &[u8]) -> bool {
    string.len() <= MAX_COMPACT_STRING_BYTES
}

/// The part of a collection that one command returns.
#[derive(Clone, Copy)]
pub(super) enum Step {
    /// All elements, in their usual order.
    All,
    Part {
        cursor: u64,
        count: usize,
    },
}

impl Step {
    pub(super) fn take<T, I: Iterator<Item = T>>(
        self,
        all: impl FnOnce() -> I,
        part: impl FnOnce(u64, usize) -> Scan<T>,
    ) -> Scan<T> {
        match self {
            Self::All => Scan { elements: all().collect(), cursor: 0 },
            Self::Part { cursor, count } => part(cursor, count),
        }
    }
}

/// The options of a scan.
pub(super) struct Options {
    pub(super) step: Step,
    pattern: Option<Glob>,
    max_reply_bytes: usize,
}

impl Options {
    /// Loads the collection, and parses the arguments.
    pub(super) fn parse<'a, C: Scanned>(
        state: &'a mut KeyState,
        args: &[Bytes],
    ) -> Result<(&'a C, Self), CommandError> {
        let cursor = parse_cursor(&args[0]).ok_or(error::fixed("ERR invalid cursor"))?;
        let is_root = state.is_root();
        let threshold = state.form().threshold.filter(|_| is_root);
        let max_reply_bytes = state.limits.reply_bytes();
        let whole_bytes = threshold.map_or(MAX_COLLECTION_BYTES, |it| it.whole_scan_bytes);
        let collection = state.load::<C>()?;
        let mut pattern = None;
        let mut count = DEFAULT_COUNT;
        // Redis does not check the options if the key is absent.
        for option in args[1..].chunks(2).filter(|_| !collection.is_empty()) {
            match (&keyword(&option[0])[..], option.get(1)) {
                (b"match", Some(text)) => pattern = Some(text),
                (b"count", Some(text)) => match integer::argument(text)? {
                    ..=0 => return Err(error::SYNTAX.into()),
                    number => count = integer::magnitude(number),
                },
                _ => return Err(error::SYNTAX.into()),
            }
        }
        let step = match collection.flat_bytes() {
            bytes if bytes <= whole_bytes && collection.is_compact() => Step::All,
            bytes => {
                let min_count = if is_root { 0 } else { bytes / FLAT_BYTES_PER_ELEMENT };
                let max_count = STEP_BYTES / (bytes / collection.len());
                Step::Part { cursor, count: count.max(min_count).min(max_count) }
            }
        };
        let pattern = pattern.map(|it| Glob::new(it)).transpose();
        Ok((
            collection,
            Self { step, max_reply_bytes, pattern: pattern.map_err(CommandError::SizeLimit)? },
        ))
    }

    /// The reply for elements that each have a name, which `MATCH` applies to, and maybe a value.
    pub(super) fn reply<'a>(
        &self,
        cursor: u64,
        elements: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    ) -> Result<Reply, CommandError> {
        let matches =
            elements.filter(|it| self.pattern.as_ref().is_none_or(|glob| glob.matches(it.0)));
        let strings = elements::array(
            self.max_reply_bytes,
            matches.flat_map(|(name, value)| [Some(name), value]).flatten(),
        )?;
        Ok(Reply::Array(vec![Reply::Bulk(cursor.to_string().into()), strings]))
    }
}

/// Like `strtoul`, this accepts a negative number.
fn parse_cursor(text: &[u8]) -> Option<u64> {
    let number =
        if text.is_empty() { 0 } else { str::from_utf8(text).ok()?.parse::<i128>().ok()? };
    let magnitude = u64::try_from(number.unsigned_abs()).ok()?;
    Some(if number < 0 { magnitude.wrapping_neg() } else { magnitude })
}
