//! Copies the elements of a collection into a reply. A short command can select any number of them, so each step checks the size first.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use crate::{
    ErrorKind, Reply,
    error::{self, CommandError},
};

/// The [size](Reply::size_bytes) of a reply with an empty string.
const ELEMENT_BYTES: usize = 16;
/// A reply has at most one string for this many bytes of its limit. A short string takes several times its size in memory, so a longer
/// reply must fail before it is built.
const BYTES_PER_STRING: usize = 2 * ELEMENT_BYTES;

pub(super) const TOO_LARGE: CommandError = CommandError::SizeLimit(error::typed(
    ErrorKind::TransactionLimit,
    "ERR the reply would exceed what max_transaction_bytes allows; read the collection in parts, with a range, a count or a scan",
));

/// Checks that this many elements can fit in a reply of `max_bytes`, before their pages are read.
pub(super) const fn check_count(max_bytes: usize, count: usize) -> Result<usize, CommandError> {
    if count > max_bytes / BYTES_PER_STRING { Err(TOO_LARGE) } else { Ok(count) }
}

/// Like [`check_count`], for all elements of a collection.
pub(super) fn check_all<C: crate::collection::Collection>(
    max_bytes: usize,
    all: &C,
) -> Result<&C, CommandError> {
    check_count(max_bytes, all.len())?;
    if all.data_bytes() > max_bytes as u64 { Err(TOO_LARGE) } else { Ok(all) }
}

/// Copies strings into one buffer.
pub(super) fn copy<'a>(
    max_bytes: usize,
    strings: impl IntoIterator<Item = &'a [u8]>,
) -> Result<impl Iterator<Item = Bytes>, CommandError> {
    let copies = copy_within(max_bytes, strings.into_iter().take(max_bytes / BYTES_PER_STRING + 1));
    copies.filter(|it| it.len() <= max_bytes / BYTES_PER_STRING).ok_or(TOO_LARGE)
}

/// Like [`copy`], with another limit.
pub(super) fn copy_within<'a>(
    max_bytes: usize,
    strings: impl IntoIterator<Item = &'a [u8]>,
) -> Option<impl ExactSizeIterator<Item = Bytes>> {
    let strings = strings.into_iter();
    let mut bytes = 0;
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
    max_bytes: usize,
    strings: impl IntoIterator<Item = &'a [u8]>,
) -> Result<impl Iterator<Item = Bytes>, CommandError> {
    let mut distinct = Vec::new();
    let mut positions = BTreeMap::new();
    let position = |string: &'a [u8]| {
        *positions.entry((string.as_ptr(), string.len())).or_insert_with(|| {
            distinct.push(string);
            distinct.len() - 1
        })
    };
    let order = Vec::from_iter(strings.into_iter().map(position));
    let copies = Vec::from_iter(copy(max_bytes, distinct)?);
    Ok(order.into_iter().map(move |position| copies[position].clone()))
}

/// One element, or null.
pub(super) fn optional(element: Option<&[u8]>) -> Reply {
    Reply::bulk_or_null(element.map(Bytes::copy_from_slice))
}

pub(super) fn array<'a>(
    max_bytes: usize,
    elements: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Reply, CommandError> {
    copy(max_bytes, elements).map(Reply::bulk_array)
}

pub(super) fn set<'a>(
    max_bytes: usize,
    members: impl IntoIterator<Item = &'a [u8]>,
) -> Result<Reply, CommandError> {
    Ok(Reply::Set(copy(max_bytes, members)?.map(Reply::Bulk).collect()))
}

/// Fields with their values.
pub(super) fn fields<'a>(
    max_bytes: usize,
    fields: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
) -> Result<Vec<(Reply, Reply)>, CommandError> {
    let mut strings =
        copy(max_bytes, fields.into_iter().flat_map(<[_; 2]>::from))?.map(Reply::Bulk);
    Ok(std::iter::from_fn(|| strings.next().zip(strings.next())).collect())
}

/// Members with their scores.
pub(super) fn scored<'a>(
    max_bytes: usize,
    elements: impl IntoIterator<Item = (f64, &'a [u8])>,
) -> Result<Vec<(Reply, Reply)>, CommandError> {
    let mut scores = Vec::new();
    let members = elements.into_iter().map(|(score, member)| {
        scores.push(Reply::Double(score));
        member
    });
    let members = Vec::from_iter(copy(max_bytes, members)?.map(Reply::Bulk));
    Ok(members.into_iter().zip(scores).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reply_is_built_of_more_strings_than_an_operation_can_return() {
        let max_bytes = crate::transaction_limits::TransactionLimits::MIN.reply_bytes();
        for (count, fits) in [(524_288, true), (526_000, false)] {
            assert_eq!(check_count(max_bytes, count).is_ok(), fits);
            assert_eq!(copy(max_bytes, std::iter::repeat_n(&b""[..], count)).is_ok(), fits);
        }
    }
}
