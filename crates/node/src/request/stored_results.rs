//! The form of a [`ResultList`] in a record; see `docs/format.md`.

use bytes::{Buf, BufMut, Bytes};
use quorate_quorum::internal::{OperationId, ResultList, StoredResult};
use quorate_record::{
    Attributes, MAX_NODE_ID_BYTES, Record, Timestamp, Version, decode_version,
    encode_version_with_length, internal::MAX_RESULTS_BYTES,
};
use quorate_redis::{Completion, Reply, decode_completion, encode_completion};

use crate::{OperationResult, UpdateError};

/// The results of a key, with their replies in encoded form.
pub(crate) type Results = ResultList<Timestamp, Version, Bytes>;

/// The number of results in a record. Beyond it, old ones are dropped.
const MAX_RESULTS: usize = 1_024;
/// A larger reply is not stored, but sent to the client's node before the record is.
const MAX_REPLY_BYTES: usize = 16 << 10;

/// The largest size of a timestamp and a version.
const HEADER_BYTES: usize = 8 + 18 + MAX_NODE_ID_BYTES;
/// The size of a result without its reply.
const RESULT_BYTES: usize = 8 + 4 + 2 + 8 + 2;
/// The size of all replies in a record. It leaves room for the maximum number of results, so no reply ever has to make way.
const ALL_REPLIES_BYTES: usize = MAX_RESULTS_BYTES - HEADER_BYTES - MAX_RESULTS * RESULT_BYTES;

const _: () = assert!(MAX_REPLY_BYTES < ALL_REPLIES_BYTES);

/// The first byte of a reply.
mod kind {
    pub(crate) const WRITTEN: u8 = 0;
    pub(crate) const CONDITION_FAILED: u8 = 1;
    pub(crate) const NOT_UPDATED: u8 = 2;
    pub(crate) const REDIS: u8 = 3;
    /// Like `REDIS`, with a string that may be part of a replaced value.
    pub(crate) const REDIS_WITH_DATA: u8 = 4;
}

/// The number of results that a record lists, if a round has at most this many operations.
pub(crate) fn max_results(round_operations: usize) -> usize {
    MAX_RESULTS.min(4 * round_operations)
}

/// The results that a round continues from, given the key's current record.
pub(crate) fn results_of(record: Option<&Record>, epoch_floor: Timestamp) -> Results {
    let since = record.map_or(Timestamp::ZERO, |record| record.version.timestamp);
    let Some(record) = record.filter(|record| !record.version.is_buried()) else {
        // Earlier owners may have purged the key, but only below the floor of the epoch.
        return Results::new(since.max(epoch_floor), None);
    };
    record.results().and_then(decode).unwrap_or_else(|| {
        let is_write = !record.is_sibling_set() && !may_be_from_round(record);
        Results::new(since, is_write.then_some(record.version))
    })
}

/// Whether a round may have written this record. A tombstone that was stored below level 5 does not show its origin.
pub(crate) fn may_be_from_round(record: &Record) -> bool {
    !record.is_sibling_set()
        && (record.is_absent() || record.has_results() || !record.attributes().over.is_empty())
}

/// The record of an atomic write, in a form that no round has. An interrupted write finds its outcome by that.
pub(crate) fn marked_as_write(record: Record) -> Record {
    if record.is_tombstone() {
        tombstone(
            record.version,
            None,
            &Results::new(record.version.timestamp, Some(record.version)),
        )
    } else {
        record
    }
}

/// A tombstone with results. `name` is the version that clients see, if that is another one.
pub(crate) fn tombstone(version: Version, name: Option<Version>, results: &Results) -> Record {
    let mut attributes = Attributes::default();
    attributes.name = name;
    Record::tombstone(version).with_results(&attributes, &encode(results))
}

/// Whether any reply may contain part of a value that has since been replaced.
pub(crate) fn has_data(results: &Results) -> bool {
    let mut replies = results.results.iter().filter_map(|it| it.reply.as_ref());
    replies.any(|reply| reply.first() == Some(&kind::REDIS_WITH_DATA))
}

/// Encodes at most [`MAX_RESULTS`] results. A list from an earlier release can have more replies than fit, and then loses the oldest.
pub(crate) fn encode(list: &Results) -> Vec<u8> {
    let mut bytes = HEADER_BYTES + list.results.len() * RESULT_BYTES + reply_bytes(list);
    let mut out = Vec::with_capacity(bytes.min(MAX_RESULTS_BYTES));
    out.put_u64_le(list.since.bits());
    put_version(list.write.as_ref(), &mut out);
    for StoredResult { id, hop, round, reply } in &list.results {
        let mut reply = reply.as_deref().unwrap_or_default();
        if bytes > MAX_RESULTS_BYTES {
            bytes -= std::mem::take(&mut reply).len();
        }
        out.put_u64_le(id.session);
        out.put_u32_le(id.number);
        out.put_u16_le(*hop);
        out.put_u64_le(round.bits());
        out.put_u16_le(u16::try_from(reply.len()).expect("larger replies are not stored"));
        out.extend_from_slice(reply);
    }
    out
}

fn decode(mut input: Bytes) -> Option<Results> {
    let since = Timestamp::from_bits(input.try_get_u64_le().ok()?);
    let mut list = Results::new(since, take_version(&mut input)?);
    while input.len() >= RESULT_BYTES {
        let id = OperationId { session: input.get_u64_le(), number: input.get_u32_le() };
        let hop = input.get_u16_le();
        let round = Timestamp::from_bits(input.get_u64_le());
        let length = usize::from(input.get_u16_le());
        let reply = Some(take(&mut input, length)?).filter(|reply| !reply.is_empty());
        list.results.push(StoredResult { id, hop, round, reply });
    }
    input.is_empty().then_some(list)
}

/// Encodes the result of an operation other than a read; `None` if it is too large.
pub(crate) fn encode_reply(result: &OperationResult) -> Option<Bytes> {
    let mut out = Vec::with_capacity(48);
    let mut begin = |kind: u8, version: Option<&Version>| {
        out.push(kind);
        put_version(version, &mut out);
    };
    match result {
        // That estimate counts a number as two times its encoded size.
        _ if result.value_bytes() > 2 * MAX_REPLY_BYTES => return None,
        OperationResult::Written { version, expires_ms, value } => {
            begin(kind::WRITTEN, Some(version));
            out.put_u64_le(expires_ms.unwrap_or(u64::MAX));
            out.extend_from_slice(value.as_deref().unwrap_or_default());
        }
        OperationResult::ConditionFailed { current } => {
            begin(kind::CONDITION_FAILED, current.as_ref())
        }
        OperationResult::NotUpdated(error) => {
            begin(kind::NOT_UPDATED, None);
            out.push(error.code());
        }
        OperationResult::Redis { completion, written } => {
            let has_data = matches!(completion, Completion::Applied(it) if it.iter().any(is_data));
            begin(if has_data { kind::REDIS_WITH_DATA } else { kind::REDIS }, written.as_ref());
            encode_completion(completion, &mut out);
        }
        OperationResult::Read(_)
        | OperationResult::Step { .. }
        | OperationResult::AppliedIn { .. } => return None,
    }
    (out.len() <= MAX_REPLY_BYTES).then(|| out.into())
}

/// The size of the further replies that a list can take.
pub(crate) fn room_bytes(list: &Results) -> usize {
    ALL_REPLIES_BYTES.saturating_sub(reply_bytes(list))
}

fn reply_bytes(list: &Results) -> usize {
    list.results.iter().flat_map(|it| &it.reply).map(Bytes::len).sum()
}

pub(crate) fn decode_reply(mut input: Bytes) -> Option<OperationResult> {
    let kind = input.try_get_u8().ok()?;
    let version = take_version(&mut input)?;
    Some(match kind {
        kind::WRITTEN => OperationResult::Written {
            version: version?,
            expires_ms: Some(input.try_get_u64_le().ok()?).filter(|ms| *ms != u64::MAX),
            value: Some(input).filter(|value| !value.is_empty()),
        },
        kind::CONDITION_FAILED => OperationResult::ConditionFailed { current: version },
        kind::NOT_UPDATED => OperationResult::NotUpdated(UpdateError::from_code(*input.first()?)?),
        kind::REDIS | kind::REDIS_WITH_DATA => {
            OperationResult::Redis { completion: decode_completion(&mut input)?, written: version }
        }
        _ => return None,
    })
}

fn is_data(reply: &Reply) -> bool {
    match reply {
        Reply::Array(items) | Reply::Set(items) => items.iter().any(is_data),
        Reply::Bulk(_)
        | Reply::Verbatim(_)
        | Reply::Map(_)
        | Reply::Pairs(_)
        | Reply::NestedMap(_)
        | Reply::Deferred(_) => true,
        _ => false,
    }
}

fn put_version(version: Option<&Version>, out: &mut Vec<u8>) {
    match version {
        Some(version) => encode_version_with_length(version, out),
        None => out.push(0),
    }
}

fn take_version(input: &mut Bytes) -> Option<Option<Version>> {
    match input.try_get_u8().ok()? {
        0 => Some(None),
        length => decode_version(&take(input, length.into())?).ok().map(Some),
    }
}

fn take(input: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= input.len()).then(|| input.split_to(length))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{record, version};

    fn list(replies: impl IntoIterator<Item = Option<Bytes>>) -> Results {
        let result = |(number, reply)| {
            let id = OperationId { session: 2, number };
            StoredResult { id, hop: 4, round: Timestamp::from_bits(5), reply }
        };
        Results {
            results: (3..).zip(replies).map(result).collect(),
            ..Results::new(Timestamp::from_bits(1), None)
        }
    }

    fn redis(reply: Reply) -> OperationResult {
        OperationResult::Redis { completion: Completion::Applied(vec![reply]), written: None }
    }

    #[test]
    fn the_bytes_are_frozen() {
        let list = list([encode_reply(&redis(Reply::Null))]);
        let header = [1, 0, 0, 0, 0, 0, 0, 0, 0];
        let result = [2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 4, 0, 5, 0, 0, 0, 0, 0, 0, 0, 8, 0];
        assert_eq!(encode(&list), [&header[..], &result, &[3, 0, 0, 1, 0, 0, 0, 6]].concat());
        assert_eq!(results_of(Some(&tombstone(version(1), None, &list)), Timestamp::ZERO), list);
    }

    #[test]
    fn each_kind_of_reply_is_stored_unless_it_is_too_large() {
        for result in [
            OperationResult::Written { version: version(1), expires_ms: None, value: None },
            OperationResult::Written {
                version: version(1),
                expires_ms: Some(9),
                value: Some("7".into()),
            },
            OperationResult::ConditionFailed { current: Some(version(2)) },
            OperationResult::NotUpdated(UpdateError::Overflow),
            redis(Reply::Bulk("meow".into())),
        ] {
            assert_eq!(encode_reply(&result).and_then(decode_reply), Some(result));
        }
        assert_eq!(encode_reply(&redis(Reply::Bulk(vec![0; MAX_REPLY_BYTES].into()))), None);
    }

    #[test]
    fn a_full_list_keeps_all_operations_and_the_newest_replies() {
        let full = list(vec![Some(Bytes::from(vec![1; MAX_REPLY_BYTES])); MAX_RESULTS]);
        let stored = results_of(Some(&tombstone(version(1), None, &full)), Timestamp::ZERO);
        assert_eq!((stored.results.len(), stored.since), (MAX_RESULTS, full.since));
        assert!(stored.results[0].reply.is_none() && stored.results.last() == full.results.last());
    }

    #[test]
    fn a_list_begins_at_a_write_or_where_the_key_may_have_been_purged() {
        let [early, floor, late] = [1, 2, 3].map(|ms| version(ms).timestamp);
        let deleted = Record::tombstone(version(1));
        for (record, since, follows_write) in [
            (None, floor, false),
            (Some(Record::buried(early)), floor, false),
            (Some(Record::buried(late)), late, false),
            (Some(record(1)), early, true),
            (Some(deleted.clone()), early, false),
            (Some(marked_as_write(deleted)), early, true),
        ] {
            assert_eq!(
                results_of(record.as_ref(), floor),
                Results::new(since, follows_write.then(|| version(1)))
            );
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_rejected_or_survive_a_round_trip(bytes in prop::collection::vec(0..5_u8, 0..70)) {
            if let Some(list) = decode(bytes.clone().into()) {
                prop_assert_eq!(decode(encode(&list).into()), Some(list));
            }
            if let Some(result) = decode_reply(bytes.into()) {
                prop_assert_eq!(encode_reply(&result).and_then(decode_reply), Some(result));
            }
        }
    }
}
