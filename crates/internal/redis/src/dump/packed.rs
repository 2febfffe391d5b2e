//! The encodings in which Redis packs small collections into one string.

use bytes::Bytes;

use super::{
    MALFORMED,
    reader::{Reader, push},
};
use crate::error::CommandError;

const END: u8 = 0xff;

/// A set of integers of equal width.
pub(super) fn intset(mut input: Reader, elements: &mut Vec<Bytes>) -> Result<(), CommandError> {
    let [width @ (2 | 4 | 8), 0, 0, 0] = input.array()? else { return Err(MALFORMED) };
    for _ in 0..u32::from_le_bytes(input.array()?) {
        push(elements, input.integer(width.into())?)?;
    }
    input.finish()
}

/// The encoding of Redis 7 and later, in which each entry is followed by its size.
pub(super) fn listpack(mut input: Reader, elements: &mut Vec<Bytes>) -> Result<(), CommandError> {
    input.take(6)?; // the size and the count
    loop {
        let first = input.byte()?;
        let (head_bytes, element) = match first {
            ..0x80 => (0, first.to_string().into()),
            0x80..0xc0 => (1, input.take(usize::from(first & 63))?),
            0xc0..0xe0 => {
                (0, (i16::from_be_bytes([first, input.byte()?]) << 3 >> 3).to_string().into())
            }
            0xe0..0xf0 => {
                (2, input.length_after(0x40 | first & 15).and_then(|len| input.take(len))?)
            }
            0xf0 => {
                (5, input.array().and_then(|len| input.take(u32::from_le_bytes(len) as usize))?)
            }
            0xf1..=0xf4 => (0, input.integer([2, 3, 4, 8][usize::from(first - 0xf1)])?),
            END => return input.finish(),
            _ => return Err(MALFORMED),
        };
        // The size has seven bits per byte, and its later bytes have their top bit set. Some releases start it with a zero.
        let bytes = (head_bytes + element.len()).ilog2() as usize / 7 + 1;
        let has_padding = input.byte()? == 0;
        input.take(bytes - usize::from(!has_padding))?;
        push(elements, element)?;
    }
}

/// Builds a [`listpack`].
#[derive(Default)]
pub(super) struct ListpackWriter {
    entries: Vec<u8>,
    count: usize,
}

impl ListpackWriter {
    /// Redis reads the number as a signed one.
    pub(super) fn integer(&mut self, number: u64) {
        match u8::try_from(number) {
            Ok(small @ ..0x80) => self.push(&[small], &[]),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    pub(super) fn string(&mut self, string: &[u8]) {
        match u32::try_from(string.len()).expect("elements are far smaller").to_le_bytes() {
            [len @ ..64, 0, 0, 0] => self.push(&[0x80 | len], string),
            [a, b, c, d] => self.push(&[0xf0, a, b, c, d], string),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        let bytes = u32::try_from(self.entries.len() + 7).expect("elements are far smaller");
        // The highest count stands for any larger one.
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&bytes.to_le_bytes()[..], &count.to_le_bytes(), &self.entries, &[END]].concat()
    }

    fn push(&mut self, head: &[u8], content: &[u8]) {
        let bytes = head.len() + content.len();
        let groups = match bytes {
            ..128 => 1,
            128..16_383 => 2,
            _ => 3,
        };
        let group = |index: usize| (bytes >> (7 * index)).to_le_bytes()[0] & 0x7f;
        let size = (0..groups).rev().map(|it| group(it) | if it + 1 < groups { 0x80 } else { 0 });
        self.entries.extend(head.iter().chain(content).copied().chain(size));
        self.count += 1;
    }
}

/// The encoding before Redis 7, in which each entry starts with the size of the previous one.
pub(super) fn ziplist(mut input: Reader, elements: &mut Vec<Bytes>) -> Result<(), CommandError> {
    input.take(10)?; // the size, the offset of the last entry and the count
    loop {
        match input.byte()? {
            END => return input.finish(),
            0xfe => drop(input.take(4)?),
            _ => {}
        }
        let element = match input.byte()? {
            0xfe => input.integer(1)?,
            0xc0 => input.integer(2)?,
            0xf0 => input.integer(3)?,
            0xd0 => input.integer(4)?,
            0xe0 => input.integer(8)?,
            first @ 0xf1..=0xfd => (first - 0xf1).to_string().into(),
            first => input.length_after(first).and_then(|len| input.take(len))?,
        };
        push(elements, element)?;
    }
}
