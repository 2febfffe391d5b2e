//! The encoding of batched reads.

use quorate_protocol::{
    Lookup, LookupResult, LookupResults, MAX_BATCHED_READS, MAX_BATCHED_RECORD_BYTES, Wanted,
};
use quorate_record::Stamp;

use super::{
    put_key, put_record, put_version, read_key, read_record, read_version,
    rounds::{put_timestamp, read_timestamp},
};
use crate::cursor::Cursor;

pub(super) fn put_lookups(lookups: &[Lookup], out: &mut Vec<u8>) {
    put_count(lookups.len(), out);
    for Lookup { key, wanted } in lookups {
        put_key(key, out);
        match wanted {
            Wanted::Record => out.push(0),
            Wanted::Version => out.push(1),
            Wanted::Comparison(stamp) => {
                out.push(2);
                put_version(&stamp.version, out);
                out.extend(stamp.content.to_le_bytes());
            }
        }
    }
}

pub(super) fn read_lookups(input: &mut Cursor<'_>) -> Option<Vec<Lookup>> {
    read_list(input, |input| {
        let key = read_key(input)?;
        let wanted = match input.array()? {
            [0] => Wanted::Record,
            [1] => Wanted::Version,
            [2] => {
                Wanted::Comparison(Stamp { version: read_version(input)?, content: input.u64()? })
            }
            _ => return None,
        };
        Some(Lookup { key, wanted })
    })
}

pub(super) fn put_results(LookupResults { results, horizon }: &LookupResults, out: &mut Vec<u8>) {
    put_timestamp(horizon, out);
    put_count(results.len(), out);
    for result in results {
        match result {
            LookupResult::Same => out.push(0),
            LookupResult::Different => out.push(1),
            LookupResult::Absent => out.push(2),
            LookupResult::Skipped => out.push(3),
            LookupResult::Version(version) => {
                out.push(4);
                put_version(version, out);
            }
            LookupResult::Record(record) => {
                out.push(5);
                put_record(record, out);
            }
        }
    }
}

pub(super) fn read_results(input: &mut Cursor<'_>) -> Option<LookupResults> {
    let horizon = read_timestamp(input)?;
    let results = read_list(input, |input| {
        Some(match input.array()? {
            [0] => LookupResult::Same,
            [1] => LookupResult::Different,
            [2] => LookupResult::Absent,
            [3] => LookupResult::Skipped,
            [4] => LookupResult::Version(read_version(input)?),
            [5] => {
                let record = read_record(input)?;
                let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
                // A copy, so that a slow client of one key does not keep the whole frame in memory.
                (value_bytes <= MAX_BATCHED_RECORD_BYTES)
                    .then(|| LookupResult::Record(record.detached()))?
            }
            _ => return None,
        })
    })?;
    Some(LookupResults { results, horizon })
}

fn put_count(count: usize, out: &mut Vec<u8>) {
    out.extend(u16::try_from(count).expect("a batch is short").to_le_bytes());
}

fn read_list<T>(
    input: &mut Cursor<'_>,
    read: impl Fn(&mut Cursor<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let count = usize::from(u16::from_le_bytes(input.array()?));
    if count > MAX_BATCHED_READS.min(input.rest.len()) {
        return None;
    }
    let mut items = Vec::with_capacity(count);
    for _ in 0..count {
        items.push(read(input)?);
    }
    Some(items)
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, time::Duration};

    use bytes::Bytes;
    use quorate_protocol::{PeerMessage, PeerRequest, PeerResponse, WireFormat};
    use quorate_record::{Key, Record, Timestamp, Version};

    use super::*;
    use crate::tagged::{decode, encode};

    fn version() -> Version {
        "0000000000000005-n1.1".parse().unwrap()
    }

    fn request(wanted: &[Wanted]) -> PeerMessage {
        let lookups = wanted.iter().map(|&wanted| Lookup { key: Key::new("k").unwrap(), wanted });
        let body = PeerRequest::ReadBatch(lookups.collect());
        PeerMessage::Request { id: 7, time_left: Duration::ZERO, body }
    }

    fn response(results: Vec<LookupResult>) -> PeerMessage {
        let body =
            PeerResponse::ReadBatch(LookupResults { results, horizon: Timestamp::from_bits(3) });
        PeerMessage::Response { id: 7, fence: 2, format: WireFormat::Tagged, body }
    }

    fn encoded(message: &PeerMessage) -> Bytes {
        let mut bytes = Vec::new();
        encode(message, &mut bytes);
        bytes.into()
    }

    #[test]
    fn batches_have_frozen_bytes_and_are_rejected_when_cut() {
        let stamp = Stamp { version: version(), content: 9 };
        let results = vec![
            LookupResult::Same,
            LookupResult::Different,
            LookupResult::Absent,
            LookupResult::Skipped,
            LookupResult::Version(version()),
            LookupResult::Record(Record::live(version(), "x")),
        ];
        for (message, expected) in [
            (
                request(&[Wanted::Record, Wanted::Version, Wanted::Comparison(stamp)]),
                concat!(
                    "7d070000000000000000000000000000001800",
                    "0300",
                    "01006b00",
                    "01006b01",
                    "01006b02",
                    "1305000000000000000100000000000000026e31",
                    "0900000000000000"
                ),
            ),
            (
                response(results),
                concat!(
                    "fd0700000000000000020000001900",
                    "0300000000000000",
                    "0600",
                    "00010203",
                    "041305000000000000000100000000000000026e31",
                    "051305000000000000000100000000000000026e31",
                    "00010100000078"
                ),
            ),
        ] {
            let bytes = encoded(&message);
            assert_eq!(
                bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
                expected
            );
            assert_eq!(decode(&bytes), Some(Ok(message)));
            for len in 1..bytes.len() {
                assert_matches!(decode(&bytes.slice(..len)), Some(Err(_)), "{len}");
            }
        }
    }

    #[test]
    fn too_many_keys_and_large_values_are_rejected() {
        let large = Record::live(version(), vec![0; MAX_BATCHED_RECORD_BYTES + 1]);
        for message in [
            request(&[Wanted::Version; MAX_BATCHED_READS + 1]),
            response(vec![LookupResult::Record(large)]),
        ] {
            assert_matches!(decode(&encoded(&message)), Some(Err(_)));
        }
    }
}
