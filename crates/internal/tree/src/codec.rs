//! The parts that all encodings consist of.
//!
//! A *number* is in LEB128, with at most seven bytes. A *string* is its length and its bytes. An *extent* is its count and its
//! size. An *option* is the byte 0, or the byte 1 and a value. Ids and checksums have a fixed width, and are little-endian.

use std::ops::Range;

use bytes::Bytes;

use crate::extent::Extent;

/// The first byte of a root, a page and a publication. A collection that is stored as one value starts with 1.
pub(crate) const FORMAT: u8 = 2;
const MAX_NUMBER_BYTES: usize = 7;

/// The error for bytes that are not a valid root, page, publication or name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DecodeError(pub(crate) &'static str);

impl DecodeError {
    pub(crate) const OUT_OF_RANGE: Self = Self("a number is out of range");
    const TRUNCATED: Self = Self("the data is truncated");
}

pub(crate) const fn require(holds: bool, problem: &'static str) -> Result<(), DecodeError> {
    if holds { Ok(()) } else { Err(DecodeError(problem)) }
}

/// Takes a number from the front of `bytes`.
#[inline(always)]
pub(crate) fn take_number<T: TryFrom<u64>>(bytes: &mut &[u8]) -> Result<T, DecodeError> {
    let (number, rest) = match *bytes {
        [byte @ ..0x80, rest @ ..] => (u64::from(*byte), rest),
        long => split_number(long)?,
    };
    *bytes = rest;
    T::try_from(number).map_err(|_| DecodeError::OUT_OF_RANGE)
}

fn split_number(bytes: &[u8]) -> Result<(u64, &[u8]), DecodeError> {
    let mut number = 0;
    for index in 0..MAX_NUMBER_BYTES {
        let byte = *bytes.get(index).ok_or(DecodeError::TRUNCATED)?;
        number |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            return Ok((number, &bytes[index + 1..]));
        }
    }
    Err(DecodeError::OUT_OF_RANGE)
}

/// Takes `len` bytes from the front of `bytes`.
#[inline]
pub(crate) fn take_bytes<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], DecodeError> {
    bytes.split_off(..len).ok_or(DecodeError::TRUNCATED)
}

/// An output buffer. [`Encoder::default`] is empty, without the leading [`FORMAT`] byte.
#[derive(Clone, Debug, Default)]
pub(crate) struct Encoder(Vec<u8>);

impl Encoder {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut encoder = Self(Vec::with_capacity(bytes));
        encoder.raw(&[FORMAT]);
        encoder
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.0.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.0.push(number.to_le_bytes()[0]);
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    pub(crate) fn id(&mut self, id: u128) {
        self.raw(&id.to_le_bytes());
    }

    pub(crate) fn string(&mut self, string: &[u8]) {
        self.count(string.len());
        self.raw(string);
    }

    pub(crate) fn extent(&mut self, extent: Extent) {
        self.count(extent.count);
        self.number(extent.bytes);
    }

    pub(crate) fn option<T>(&mut self, value: Option<T>, encode: impl FnOnce(T, &mut Self)) {
        self.0.push(value.is_some().into());
        if let Some(value) = value {
            encode(value, self);
        }
    }

    pub(crate) const fn written(&self) -> &[u8] {
        self.0.as_slice()
    }

    pub(crate) fn finish(self) -> Bytes {
        self.0.into_boxed_slice().into()
    }
}

pub(crate) struct Decoder<'a> {
    input: &'a Bytes,
    position: usize,
}

impl<'a> Decoder<'a> {
    /// Checks the format, and that `decode` consumes all of the input.
    pub(crate) fn whole<T>(
        input: &'a Bytes,
        decode: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<T, DecodeError> {
        let mut decoder = Self { input, position: 0 };
        require(decoder.byte()? == FORMAT, "the format is unknown")?;
        let value = decode(&mut decoder)?;
        require(decoder.position == input.len(), "there are trailing bytes").map(|()| value)
    }

    pub(crate) const fn input(&self) -> &'a Bytes {
        self.input
    }

    /// The bytes that are not consumed yet.
    #[inline]
    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.input[self.position..]
    }

    /// Skips bytes, and returns their place in the input.
    pub(crate) fn skip(&mut self, len: usize) -> Result<Range<usize>, DecodeError> {
        take_bytes(&mut self.rest(), len)?;
        self.position += len;
        Ok(self.position - len..self.position)
    }

    pub(crate) fn byte(&mut self) -> Result<u8, DecodeError> {
        Ok(self.input[self.skip(1)?.start])
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        Ok(self.input[self.skip(N)?].try_into().expect("it has this length"))
    }

    pub(crate) fn number<T: TryFrom<u64>>(&mut self) -> Result<T, DecodeError> {
        let mut rest = self.rest();
        let number = take_number(&mut rest)?;
        self.position = self.input.len() - rest.len();
        Ok(number)
    }

    pub(crate) fn id(&mut self) -> Result<u128, DecodeError> {
        self.array().map(u128::from_le_bytes)
    }

    pub(crate) fn string(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.number()?;
        Ok(self.input.slice(self.skip(len)?))
    }

    pub(crate) fn extent(&mut self) -> Result<Extent, DecodeError> {
        Ok(Extent { count: self.number()?, bytes: self.number()? })
    }

    pub(crate) fn option<T>(
        &mut self,
        decode: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        match self.byte()? {
            0 => Ok(None),
            1 => decode(self).map(Some),
            _ => Err(DecodeError::OUT_OF_RANGE),
        }
    }
}
