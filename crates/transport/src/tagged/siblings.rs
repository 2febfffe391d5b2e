//! The content of the messages for writes with a context.

use std::time::Duration;

use quorate_protocol::{SiblingOverflow, SiblingWrite};
use quorate_record::{
    MediaType,
    internal::{put_option, put_sized},
};

use super::{put_key, read_key, read_value};
use crate::cursor::Cursor;

pub(super) fn put_write(write: &SiblingWrite, out: &mut Vec<u8>) {
    put_key(&write.key, out);
    put_sized(write.context.to_string().as_bytes(), out);
    put_option(write.value.as_deref(), out, put_sized);
    put_option(write.media_type.as_ref(), out, |it, out| put_sized(it.as_str().as_bytes(), out));
    out.extend(u32::try_from(write.timeout.as_millis()).unwrap_or(u32::MAX).to_le_bytes());
}

pub(super) fn read_write(input: &mut Cursor<'_>) -> Option<SiblingWrite> {
    let key = read_key(input)?;
    let context = str::from_utf8(input.sized()?.rest).ok()?.parse().ok()?;
    let value = input.option(read_value)?;
    let media_type =
        input.option(|input| MediaType::new(str::from_utf8(input.sized()?.rest).ok()?))?;
    let timeout = Duration::from_millis(u32::from_le_bytes(input.array()?).into());
    let mut write = SiblingWrite::new(key, context, value, timeout);
    write.media_type = media_type;
    Some(write)
}

pub(super) fn put_overflow(overflow: &SiblingOverflow, out: &mut Vec<u8>) {
    for number in [overflow.values, overflow.bytes, overflow.limit_bytes] {
        out.extend(u32::try_from(number).unwrap_or(u32::MAX).to_le_bytes());
    }
}

pub(super) fn read_overflow(input: &mut Cursor<'_>) -> Option<SiblingOverflow> {
    Some(SiblingOverflow::new(input.length()?, input.length()?, input.length()?))
}
