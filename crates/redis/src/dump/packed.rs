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
