//! Reads the lengths and strings of an RDB value, in bounded memory.

use bytes::Bytes;
use quorate_record::MAX_VALUE_BYTES;

use super::{MALFORMED, UNSUPPORTED, kind, packed};
use crate::{
    collection::{MAX_ROOT_BYTES, ROOT_TOO_LARGE},
    error::{self, CommandError},
};

/// Bounds the memory for the strings of a payload, before the exact size of its collection is known.
const MAX_ELEMENTS: usize = MAX_ROOT_BYTES / 8;
/// Marks a node of a list that is one large element.
const PLAIN_NODE: usize = 1;

pub(super) struct Reader {
    rest: Bytes,
    /// How much more the strings may take, after decompression.
    room_bytes: usize,
}

/// Adds an element, unless there are too many.
pub(super) fn push(elements: &mut Vec<Bytes>, element: Bytes) -> Result<(), CommandError> {
    elements.push(element);
    if elements.len() > MAX_ELEMENTS {
        Err(CommandError::SizeLimit(ROOT_TOO_LARGE))
    } else {
        Ok(())
    }
}

impl Reader {
    pub(super) const fn new(rest: Bytes) -> Self {
        Self { rest, room_bytes: MAX_VALUE_BYTES }
    }

    pub(super) fn finish(self) -> Result<(), CommandError> {
        if self.rest.is_empty() { Ok(()) } else { Err(MALFORMED) }
    }

    pub(super) fn take(&mut self, len: usize) -> Result<Bytes, CommandError> {
        if len <= self.rest.len() { Ok(self.rest.split_to(len)) } else { Err(MALFORMED) }
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], CommandError> {
        self.take(N)?.first_chunk().copied().ok_or(MALFORMED)
    }

    pub(super) fn byte(&mut self) -> Result<u8, CommandError> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a signed little-endian integer of 1 to 8 bytes, and returns it as text.
    pub(super) fn integer(&mut self, len: usize) -> Result<Bytes, CommandError> {
        let mut bytes = [0; 8];
        bytes[8 - len..].copy_from_slice(&self.take(len)?);
        Ok((i64::from_le_bytes(bytes) >> (8 * (8 - len))).to_string().into())
    }

    /// Reads the rest of a length that starts with the byte `first`.
    pub(super) fn length_after(&mut self, first: u8) -> Result<usize, CommandError> {
        match first {
            ..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(usize::from(first & 63) << 8 | usize::from(self.byte()?)),
            0x80 => Ok(u32::from_be_bytes(self.array()?) as usize),
            _ => Err(MALFORMED),
        }
    }

    fn length(&mut self) -> Result<usize, CommandError> {
        self.byte().and_then(|first| self.length_after(first))
    }

    /// Like a length, but with up to 64 bits.
    pub(super) fn number(&mut self) -> Result<u64, CommandError> {
        match self.byte()? {
            0x81 => self.array().map(u64::from_be_bytes),
            first => self.length_after(first).map(|it| it as u64),
        }
    }

    pub(super) fn string(&mut self) -> Result<Bytes, CommandError> {
        let (compressed_len, len) = match self.byte()? {
            first @ 0xc0..=0xc2 => return self.integer(1 << (first & 3)),
            0xc3 => (Some(self.length()?), self.length()?),
            first => (None, self.length_after(first)?),
        };
        self.room_bytes = self.room_bytes.checked_sub(len).ok_or(CommandError::SizeLimit(
            error::of_store("ERR the value would have more than 8 MiB"),
        ))?;
        match compressed_len {
            Some(stored) => decompress(&self.take(stored)?, len).ok_or(MALFORMED),
            None => self.take(len),
        }
    }

    /// Reads the elements of a collection. Fields alternate with their values, and members with their scores.
    pub(super) fn elements(&mut self, kind: u8) -> Result<Vec<Bytes>, CommandError> {
        let has_count =
            kind <= kind::ZSET || matches!(kind, kind::LIST_ZIPLISTS | kind::LIST_LISTPACKS);
        let mut all = Vec::new();
        for _ in 0..if has_count { self.length()? } else { 1 } {
            let is_plain =
                kind <= kind::ZSET || kind == kind::LIST_LISTPACKS && self.length()? == PLAIN_NODE;
            let string = self.string()?;
            match kind {
                _ if is_plain => push(&mut all, string)?,
                kind::SET_INTSET => packed::intset(Self::new(string), &mut all)?,
                ..=kind::LIST_ZIPLISTS => packed::ziplist(Self::new(string), &mut all)?,
                _ => packed::listpack(Self::new(string), &mut all)?,
            }
            match kind {
                kind::HASH => push(&mut all, self.string()?)?,
                kind::ZSET => push(&mut all, self.take(size_of::<f64>())?)?,
                _ => {}
            }
        }
        Ok(all)
    }

    /// Reads the fields and values of a hash whose encoding allows fields to expire, provided that none does. A hash can
    /// keep that encoding after its last expiry time is gone.
    pub(super) fn persistent_fields(&mut self, kind: u8) -> Result<Vec<Bytes>, CommandError> {
        let mut all = Vec::new();
        if kind != kind::HASH_WITH_TIMES {
            self.take(size_of::<u64>())?;
        }
        if kind == kind::HASH_LISTPACK_WITH_TTLS {
            packed::listpack(Self::new(self.string()?), &mut all)?;
            let (fields, []) = all.as_chunks() else { return Err(MALFORMED) };
            if fields.iter().any(|[_, _, time]| time != "0") {
                return Err(UNSUPPORTED);
            }
            return Ok(fields.iter().flat_map(|it| &it[..2]).cloned().collect());
        }
        for _ in 0..self.length()? {
            if kind == kind::HASH_WITH_TTLS && self.byte()? != 0 {
                return Err(UNSUPPORTED);
            }
            push(&mut all, self.string()?)?;
            push(&mut all, self.string()?)?;
            if kind == kind::HASH_WITH_TIMES && i64::from_le_bytes(self.array()?) != -1 {
                return Err(UNSUPPORTED);
            }
        }
        Ok(all)
    }
}

/// Decodes LZF, which consists of literal runs and of copies of earlier output.
fn decompress(mut input: &[u8], len: usize) -> Option<Bytes> {
    let mut out = Vec::new();
    while out.len() < len {
        let mut next = || input.split_off_first().copied().map(usize::from);
        let control = next()?;
        if control < 32 {
            out.extend(input.split_off(..=control)?);
            continue;
        }
        let count = 2 + (control >> 5) + if control >> 5 == 7 { next()? } else { 0 };
        let start = out.len().checked_sub(((control & 31) << 8 | next()?) + 1)?;
        // The copy may overlap its own output.
        (start..start + count).for_each(|at| out.push(out[at]));
    }
    (out.len() == len && input.is_empty()).then(|| out.into())
}
