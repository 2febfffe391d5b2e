//! The value of a marker, and the digest of a request (`docs/format.md`). Nodes of different releases must agree on both.
//!
//! The transport has its own encoding of items and results. The two are not interchangeable: the length of a media type, for
//! example, has four bytes here and one there.

use bytes::{Buf, BufMut, Bytes};
use quorate_quorum::Condition;
use quorate_record::{
    MediaType, Version, decode_version, encode_version_with_length,
    internal::{
        put_length, put_list, put_option, put_sized, read_length, read_list, read_sized, with_code,
    },
};

use crate::{Expiry, ItemAction, ItemError, ItemResult, Reply, TransactionItem, UpdateError};

/// A hash of what a request does. It leaves out the options, because a retry has less time left. It only has to reveal a client's
/// mistake: no other client can use the same marker.
pub(crate) fn digest(items: &[TransactionItem], is_transaction: bool) -> u64 {
    let mut bytes = vec![u8::from(is_transaction)];
    put_list(items, &mut bytes, put_item);
    quorate_ring::token(&bytes)
}

fn put_item(item: &TransactionItem, out: &mut Vec<u8>) {
    put_sized(item.key.as_bytes(), out);
    match &item.action {
        ItemAction::Get => out.push(0),
        ItemAction::Check => out.push(1),
        ItemAction::Put { value, media_type } => {
            with_code(2, out).put_u64_le(quorate_ring::token(value));
            put_media_type(media_type.as_ref(), out);
        }
        ItemAction::Delete => out.push(3),
        ItemAction::Add(by) => with_code(4, out).put_i64_le(*by),
        ItemAction::Expire => out.push(5),
        ItemAction::BoundedAdd(add) => {
            out.push(6);
            [add.by, add.min, add.max].into_iter().for_each(|it| out.put_i64_le(it));
        }
        ItemAction::Mark { .. } => unreachable!("the marker is no part of the request"),
        ItemAction::TakeStaged { elements } => with_code(8, out).put_u64_le(*elements as u64),
        ItemAction::PutStaged => out.push(9),
    }
    match &item.condition {
        None => out.push(0),
        Some(Condition::Absent) => out.push(1),
        Some(Condition::Present) => out.push(2),
        Some(Condition::AnyOf(versions)) => {
            put_list(versions, with_code(3, out), encode_version_with_length)
        }
        Some(Condition::AbsentSince(since)) => encode_version_with_length(since, with_code(4, out)),
        Some(other) => unreachable!("{other:?} has no bytes"),
    }
    match item.expiry {
        None => out.push(0),
        Some(Expiry::AfterMs(ms)) => with_code(1, out).put_u64_le(ms),
        Some(Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms)) => with_code(2, out).put_u64_le(ms),
    }
}

/// # Panics
/// Unless the reply is [`Reply::Committed`] or [`Reply::ItemFailed`].
pub(super) fn encode(digest: u64, reply: &Reply) -> Vec<u8> {
    let mut out = Vec::with_capacity(super::USUAL_MARKER_BYTES);
    out.put_u64_le(digest);
    match reply {
        Reply::Committed(results) => put_list(results, with_code(0, &mut out), put_result),
        Reply::ItemFailed { index, error } => {
            put_length(*index, with_code(1, &mut out));
            put_error(error, &mut out);
        }
        other => unreachable!("{other:?} is not stored"),
    }
    out
}

pub(super) fn decode(mut input: Bytes) -> Option<(u64, Reply)> {
    let input = &mut input;
    let digest = input.try_get_u64_le().ok()?;
    let reply = match input.try_get_u8().ok()? {
        0 => Reply::Committed(read_list(input, read_result)?),
        1 => Reply::ItemFailed { index: read_length(input)?, error: read_error(input)? },
        _ => return None,
    };
    Some((digest, reply))
}

fn put_result(result: &ItemResult, out: &mut Vec<u8>) {
    let put_expiry = |ms: &u64, out: &mut Vec<u8>| out.put_u64_le(*ms);
    match result {
        ItemResult::NotFound => out.push(0),
        ItemResult::Checked => out.push(1),
        ItemResult::Found { version, expires_ms, value, media_type } => {
            encode_version_with_length(version, with_code(2, out));
            put_option(expires_ms.as_ref(), out, put_expiry);
            put_sized(value, out);
            put_media_type(media_type.as_ref(), out);
        }
        ItemResult::Written { version, expires_ms, value } => {
            encode_version_with_length(version, with_code(3, out));
            put_option(expires_ms.as_ref(), out, put_expiry);
            put_option(value.as_deref(), out, put_sized);
        }
    }
}

fn read_result(input: &mut Bytes) -> Option<ItemResult> {
    let read_expiry = |input: &mut Bytes| input.try_get_u64_le().ok();
    Some(match input.try_get_u8().ok()? {
        0 => ItemResult::NotFound,
        1 => ItemResult::Checked,
        2 => ItemResult::Found {
            version: read_version(input)?,
            expires_ms: read_option(input, read_expiry)?,
            value: read_sized(input)?,
            media_type: read_option(input, |input| {
                MediaType::new(str::from_utf8(&read_sized(input)?).ok()?)
            })?,
        },
        3 => ItemResult::Written {
            version: read_version(input)?,
            expires_ms: read_option(input, read_expiry)?,
            value: read_option(input, read_sized)?,
        },
        _ => return None,
    })
}

fn put_error(error: &ItemError, out: &mut Vec<u8>) {
    match error {
        ItemError::ConditionFailed { current } => {
            put_option(current.as_ref(), with_code(0, out), encode_version_with_length)
        }
        ItemError::NotUpdated(error) => out.extend([1, error.code()]),
        ItemError::Siblings => out.push(2),
        ItemError::TooLarge { limit_bytes } => put_length(*limit_bytes, with_code(3, out)),
        ItemError::LargeCollection => out.push(4),
    }
}

fn read_error(input: &mut Bytes) -> Option<ItemError> {
    Some(match input.try_get_u8().ok()? {
        0 => ItemError::ConditionFailed { current: read_option(input, read_version)? },
        1 => ItemError::NotUpdated(UpdateError::from_code(input.try_get_u8().ok()?)?),
        2 => ItemError::Siblings,
        3 => ItemError::TooLarge { limit_bytes: read_length(input)? },
        4 => ItemError::LargeCollection,
        _ => return None,
    })
}

fn put_media_type(media_type: Option<&MediaType>, out: &mut Vec<u8>) {
    put_option(media_type.map(|it| it.as_str().as_bytes()), out, put_sized);
}

fn read_option<T>(
    input: &mut Bytes,
    read: impl FnOnce(&mut Bytes) -> Option<T>,
) -> Option<Option<T>> {
    match input.try_get_u8().ok()? {
        0 => Some(None),
        1 => read(input).map(Some),
        _ => None,
    }
}

fn read_version(input: &mut Bytes) -> Option<Version> {
    let length = usize::from(input.try_get_u8().ok()?);
    let version = decode_version(input.get(..length)?).ok()?;
    input.advance(length);
    Some(version)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{
        BoundedAdd,
        testing::{key, version},
    };

    #[test]
    fn every_reply_is_decoded_as_it_was_and_no_part_of_one_is() {
        let version = version(7);
        let value = Bytes::from("meow");
        let media_type = MediaType::new("text/plain");
        let results = vec![
            ItemResult::NotFound,
            ItemResult::Checked,
            ItemResult::Found { version, value: value.clone(), expires_ms: Some(9), media_type },
            ItemResult::Written { version, expires_ms: None, value: Some(value) },
            ItemResult::Written { version, expires_ms: Some(9), value: None },
        ];
        let errors =
            (0..=u8::MAX).map_while(UpdateError::from_code).map(ItemError::NotUpdated).chain([
                ItemError::ConditionFailed { current: None },
                ItemError::ConditionFailed { current: Some(version) },
                ItemError::Siblings,
                ItemError::TooLarge { limit_bytes: 5 },
                ItemError::LargeCollection,
            ]);
        let failures = errors.map(|error| Reply::ItemFailed { index: 3, error });
        for reply in failures.chain([Reply::Committed(results)]) {
            let bytes = Bytes::from(encode(42, &reply));
            assert!((0..bytes.len()).all(|end| decode(bytes.slice(..end)).is_none()));
            assert_eq!(decode(bytes), Some((42, reply)));
        }
    }

    #[test]
    fn the_stored_bytes_do_not_change() {
        let error = ItemError::NotUpdated(UpdateError::BelowMinimum);
        let stored = encode(42, &Reply::ItemFailed { index: 3, error });
        assert_eq!(stored, [42, 0, 0, 0, 0, 0, 0, 0, 1, 3, 0, 0, 0, 1, 4]);
        let hashed = b"\0\x01\0\0\0\x01\0\0\0k\x04\x05\0\0\0\0\0\0\0\0\0";
        let add = TransactionItem::new(key("k"), ItemAction::Add(5));
        assert_eq!(digest(&[add], false), quorate_ring::token(hashed));
    }

    #[test]
    fn every_part_of_a_request_changes_its_digest() {
        let put = |value: &'static str, media_type| {
            let media_type = MediaType::new(media_type);
            TransactionItem::new(key("a"), ItemAction::Put { value: value.into(), media_type })
        };
        let of = |action| TransactionItem::new(key("a"), action);
        let items = [
            put("1", "a/b"),
            put("2", "a/b"),
            put("1", "a/c"),
            TransactionItem { key: key("b"), ..put("1", "a/b") },
            TransactionItem { condition: Some(Condition::Absent), ..put("1", "a/b") },
            TransactionItem { expiry: Some(Expiry::AfterMs(1)), ..put("1", "a/b") },
            TransactionItem { expiry: Some(Expiry::AtMs(1)), ..put("1", "a/b") },
            of(ItemAction::Delete),
            of(ItemAction::Expire),
            of(ItemAction::Add(1)),
            of(ItemAction::Add(2)),
            of(ItemAction::BoundedAdd(BoundedAdd::new(1, Some(0), None))),
            of(ItemAction::BoundedAdd(BoundedAdd::new(1, None, Some(0)))),
        ];
        let digests = items.chunks(1).flat_map(|it| [digest(it, false), digest(it, true)]);
        assert_eq!(digests.collect::<BTreeSet<_>>().len(), 2 * items.len());
    }
}
