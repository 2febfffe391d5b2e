//! Copies the elements of a collection into a reply. A short command can select any number of them, so each step checks the size first.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use crate::{
    MAX_REPLY_BYTES, Reply,
    error::{self, CommandError},
};

/// The most that the replies of a transaction can have. Those of an operation are checked later, against their lower limit.
pub(super) const MAX_BYTES: usize = 2 * MAX_REPLY_BYTES;
/// The [size](Reply::size_bytes) of a reply with an empty string.
const ELEMENT_BYTES: usize = 16;
/// A short string takes several times its size in memory, so a longer reply must fail before it is built.
const MAX_STRINGS: usize = MAX_REPLY_BYTES / ELEMENT_BYTES;

pub(super) const TOO_LARGE: CommandError = CommandError::SizeLimit(error::fixed(
    "ERR the reply would exceed 8 MiB; read the collection in parts, with a range, a count or a scan",
));

/// Checks that this many elements can fit in a reply, before their pages are read.
pub(super) const fn check_count(count: usize) -> Result<usize, CommandError> {
    if count > MAX_STRINGS { Err(TOO_LARGE) } else { Ok(count) }
}

/// Like [`check_count`], for all elements of a collection.
pub(super) fn check_all<C: crate::collection::Collection>(all: &C) -> Result<&C, CommandError> {
    check_count(all.len())?;
    if all.data_bytes() > MAX_BYTES as u64 { Err(TOO_LARGE) } else { Ok(all) }
}

/// Copies strings into one buffer.
pub(super) fn copy<'a>(
    strings: impl IntoIterator<Item = &'a [u8]>,
) -> Result<impl Iterator<Item = Bytes>, CommandError> {
    let copies = copy_within(MAX_BYTES, strings.into_iter().take(MAX_STRINGS + 1));
    copies.filter(|it| it.len() <= MAX_STRINGS).ok_or(TOO_LARGE)
}

/// Like [`copy`], with another limit.
pub(super) fn copy_within<'a>(
    max_bytes: usize,
    strings: impl IntoIterator<Item = &'a [u8]>,
) -> Option<impl ExactSizeIterator<Item = Bytes>> {
    let (strings, mut bytes) = (strings.into_iter(), 0);
    let mut all = Vec::with_capacity(strings.size_hint().0.min(max_bytes / ELEMENT_BYTES));
    for string in strings {
        all.push(string);
        bytes += string.len();
        if bytes + all.len() * ELEMENT_BYTES > max_bytes {
            return None;
        }
    }
    let mut buffer = BytesMut::with_capacity(bytes);
    all.iter().for_each(|string| buffer.extend_from_slice(string));
    let mut buffer = buffer.freeze();
    Some(all.into_iter().map(move |string| buffer.split_to(string.len())))
}

/// Like [`copy`], for a selection that may repeat an element many times. The repetitions share one copy.
pub(super) fn copy_once<'a>(
    strings: impl IntoIterator<Item = &'a [u8]>,
) -> Result<impl Iterator<Item = Bytes>, CommandError> {
    let (mut distinct, mut positions) = (Vec::new(), BTreeMap::new());
    let position = |string: &'a [u8]| {
        *positions.entry((string.as_ptr(), string.len())).or_insert_with(|| {
            distinct.push(string);
            distinct.len() - 1
        })
    };
    let order = Vec::from_iter(strings.into_iter().map(position));
    let copies = Vec::from_iter(copy(distinct)?);
    Ok(order.into_iter().map(move |position| copies[position].clone()))
}

/// One element, or null.
pub(super) fn optional(element: Option<&[u8]>) -> Reply {
    Reply::bulk_or_null(element.map(Bytes::copy_from_slice))
}

pub(super) fn array<'a>(
    elements: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Reply, CommandError> {
    copy(elements).map(Reply::bulk_array)
}

pub(super) fn set<'a>(members: impl IntoIterator<Item = &'a [u8]>) -> Result<Reply, CommandError> {
    Ok(Reply::Set(copy(members)?.map(Reply::Bulk).collect()))
}

/// Fields with their values.
pub(super) fn fields<'a>(
    fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<Vec<(Reply, Reply)>, CommandError> {
    let mut strings = copy(fields.into_iter().flat_map(<[_; 2]>::from))?.map(Reply::Bulk);
    Ok(std::iter::from_fn(|| strings.next().zip(strings.next())).collect())
}

/// Members with their scores.
pub(super) fn scored<'a>(
    elements: impl IntoIterator<Item = (f64, &'a [u8])>,
) -> Result<Vec<(Reply, Reply)>, CommandError> {
    let mut scores = Vec::new();
    let members = elements.into_iter().map(|(score, member)| {
        scores.push(Reply::Double(score));
        member
    });
    let members = Vec::from_iter(copy(members)?.map(Reply::Bulk));
    Ok(members.into_iter().zip(scores).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reply_is_built_of_more_strings_than_an_operation_can_return() {
        for (count, fits) in [(524_288, true), (526_000, false)] {
            assert_eq!(check_count(count).is_ok(), fits);
            assert_eq!(copy(std::iter::repeat_n(&b""[..], count)).is_ok(), fits);
        }
    }
}
