use std::{assert_matches, ops::RangeInclusive};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_protocol::{Cell, GroupSketch, Refusal, Sketch, Standing};
use quorate_record::{Digest, Key, MAX_VALUE_BYTES, NodeId, Record, Stamp, Version, Writer};

use super::*;
use crate::MAX_FRAME_BYTES;

fn version() -> Version {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 0x5f0c_21aa };
    Version { timestamp: Timestamp::from_bits(0x0191_f3c2_a4b7_0003), writer }
}

fn key() -> Key {
    Key::new("cat").unwrap()
}

fn encoded(message: &PeerMessage) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_peer_message(message, &mut bytes);
    bytes
}

fn decoded(bytes: impl Into<Bytes>) -> Result<PeerMessage, DecodeError> {
    decode_peer_message(&bytes.into())
}

fn request(body: PeerRequest) -> PeerMessage {
    PeerMessage::Request { id: 0x0a0b, time_left: Duration::from_nanos(0x0c0d), body }
}

fn response(body: PeerResponse) -> PeerMessage {
    PeerMessage::Response { id: 0x0a0b, fence: 0, format: WireFormat::Base, body }
}

fn timestamp(bits: u64) -> Timestamp {
    Timestamp::from_bits(bits)
}

/// Messages about incarnations and write floors, and the bytes of their bodies.
fn about_incarnations() -> Vec<(PeerMessage, u8, String)> {
    let standing = Standing {
        noted: 2,
        remembered: 3,
        notes: 4,
        lives: vec![(NodeId::new("n2").unwrap(), 5)],
        is_recovering: true,
        floor: timestamp(6),
        horizon: timestamp(7),
    };
    let standing = Box::new(standing);
    let long = |number: u64| format!("{number:02x}00000000000000");
    let below = PeerResponse::Put(PutOutcome::Below(timestamp(9)));
    let meet = [1, 2, 3].map(long).concat();
    let met = [1, 2, 3].map(long).concat();
    let lives = format!("{}{}6e32{}", long(1), long(2), long(5));
    vec![
        (request(PeerRequest::Status { wall_ms: 1, incarnation: 2, progress: 3 }), 0x20, meet),
        (request(PeerRequest::RaiseFloor), 0x21, String::new()),
        (
            response(PeerResponse::Status { wall_ms: 1, standing }),
            0xa0,
            format!("{met}0400000001{}{lives}", [6, 7].map(long).concat()),
        ),
        (response(PeerResponse::Floor(timestamp(8))), 0xa1, long(8)),
        (response(below.clone()), 0x82, format!("03{}", long(9))),
        (response(PeerResponse::Uncounted(Box::new(below))), 0xa2, format!("8203{}", long(9))),
    ]
}

/// The bytes of `version()`.
const VERSION: &str = "0300b7a4c2f39101aa210c5f0000000002000000000000006e31";

/// Messages that store and look up records, and the bytes of their bodies.
fn about_records() -> Vec<(PeerMessage, u8, String)> {
    let live = || Record::live(version(), "meow");
    let record = "0300b7a4c2f39101aa210c5f00000000026e3103006361740001040000006d656f77";
    let record = format!("2200000000000000{record}");
    let stamp = Stamp { version: version(), content: 5 };
    let merged = vec![
        PutOutcome::Stored,
        PutOutcome::Superseded(version()),
        PutOutcome::Refused(Refusal::DiskFull),
    ];
    vec![
        (request(PeerRequest::Ping { wall_ms: 7 }), 0x01, "0700000000000000".into()),
        (
            request(PeerRequest::Put { key: key(), record: live(), hint_for: None }),
            0x02,
            format!("00{record}"),
        ),
        (
            request(PeerRequest::Put {
                key: key(),
                record: live(),
                hint_for: Some(NodeId::new("n2").unwrap()),
            }),
            0x02,
            format!("0102000000000000006e32{record}"),
        ),
        (
            request(PeerRequest::Get { key: key(), from_hints: true, known: None }),
            0x03,
            "01000300000000000000636174".into(),
        ),
        (
            request(PeerRequest::Get { key: key(), from_hints: false, known: Some(stamp) }),
            0x03,
            format!("0001{VERSION}05000000000000000300000000000000636174"),
        ),
        (
            request(PeerRequest::Merge { records: vec![(key(), live())] }),
            0x04,
            format!("0100000000000000{record}"),
        ),
        (
            request(PeerRequest::Digests { spans: vec![1..=2] }),
            0x05,
            "010000000000000001000000000000000200000000000000".into(),
        ),
        (
            request(PeerRequest::ListStamps { span: 1..=2 }),
            0x06,
            "01000000000000000200000000000000".into(),
        ),
        (
            request(PeerRequest::Fetch { tokens: vec![9] }),
            0x07,
            "01000000000000000900000000000000".into(),
        ),
        (request(PeerRequest::Version { key: key() }), 0x08, "0300000000000000636174".into()),
        (response(PeerResponse::Pong { wall_ms: 7 }), 0x81, "0700000000000000".into()),
        (response(PeerResponse::Put(PutOutcome::Stored)), 0x82, "00".into()),
        (
            response(PeerResponse::Found(Some(live()))),
            0x83,
            format!("01{VERSION}000104000000000000006d656f77"),
        ),
        (
            response(PeerResponse::Found(Some(Record { expires_ms: Some(8), ..live() }))),
            0x83,
            format!("01{VERSION}0108000000000000000104000000000000006d656f77"),
        ),
        (
            response(PeerResponse::Found(Some(Record::tombstone(version())))),
            0x83,
            format!("01{VERSION}0000"),
        ),
        (response(PeerResponse::Found(None)), 0x83, "00".into()),
        (
            response(PeerResponse::Merged(merged)),
            0x84,
            format!("03000000000000000001{VERSION}0201"),
        ),
        (
            response(PeerResponse::Digests(vec![Digest { xor: 1, count: 2 }])),
            0x85,
            "010000000000000001000000000000000200000000000000".into(),
        ),
        (
            response(PeerResponse::Fetched(vec![(key(), live())])),
            0x87,
            format!("0100000000000000{record}"),
        ),
        (response(PeerResponse::Version(Some(version()))), 0x88, format!("01{VERSION}")),
        (response(PeerResponse::Version(None)), 0x88, "00".into()),
        (response(PeerResponse::Refused(Refusal::Damaged)), 0xff, "09".into()),
    ]
}

/// A list of stamps, which names each writer once, and the bytes of its body.
fn stamps_of_two_writers() -> (PeerMessage, u8, String) {
    let at = |node: &str, bits| {
        let writer = Writer { node: NodeId::new(node).unwrap(), incarnation: 0x5f0c_21aa };
        Version { timestamp: Timestamp::from_bits(bits), writer }
    };
    let item = |token, version| (token, Stamp { version, content: 5 });
    let items = vec![item(9, at("n1", 7)), item(10, at("n2", 8)), item(11, at("n1", 8))];
    let numbers = |token: u8, timestamp: u8, writer: u8| {
        format!(
            "{token:02x}00000000000000{timestamp:02x}000000000000000500000000000000{writer:02x}00"
        )
    };
    let body = [
        "01",
        "0300000000000000",
        &numbers(9, 7, 0),
        "aa210c5f0000000002000000000000006e31",
        &numbers(10, 8, 1),
        "aa210c5f0000000002000000000000006e32",
        &numbers(11, 8, 0),
    ];
    (response(PeerResponse::Stamps { items, complete: true }), 0x86, body.concat())
}

/// Messages that compare replicas, and the bytes of their bodies.
fn about_sketches() -> Vec<(PeerMessage, u8, String)> {
    let cell = Cell { token: 1, timestamp: 2, fingerprint: 3, checksum: 4, count: -5 };
    let sketch = Sketch::from_cells(vec![cell]);
    let group = GroupSketch { digest: Digest { xor: 6, count: 7 }, sketch };
    let long = |number: u8| format!("{number:02x}00000000000000");
    let digest = [long(6), long(7)].concat();
    let overview = Overview { whole: group.digest, short: vec![8, 9] };
    vec![
        (
            request(PeerRequest::Overview { salt: 5, whole: group.digest }),
            0x10,
            format!("{}{digest}", long(5)),
        ),
        (
            request(PeerRequest::Sketches { groups: vec![vec![1, 0x0fff], vec![2]] }),
            0x11,
            [long(2), long(2), "0100ff0f".into(), long(1), "0200".into()].concat(),
        ),
        (
            response(PeerResponse::Overview(overview)),
            0x90,
            [digest.clone(), long(2), "08000900".into()].concat(),
        ),
        (
            response(PeerResponse::Sketches(vec![group])),
            0x91,
            [long(1), digest, long(1), long(1), long(2), "0300000004000000fbff".into()].concat(),
        ),
    ]
}

/// One message of each kind, and the bytes of its body. These bytes must never change, because
/// released versions use this encoding.
fn one_of_each() -> Vec<(PeerMessage, u8, String)> {
    [about_records(), about_incarnations(), about_sketches(), vec![stamps_of_two_writers()]]
        .concat()
}

#[test]
fn the_bytes_of_version_4_are_frozen() {
    for (message, kind, body) in one_of_each() {
        let head = match message {
            PeerMessage::Request { .. } => "0b0a0000000000000d0c000000000000",
            PeerMessage::Response { .. } => "0b0a00000000000000000000",
        };
        let bytes = encoded(&message);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, format!("{kind:02x}{head}{body}"), "{message:?}");
        assert_eq!(decoded(bytes), Ok(message));
    }
}

#[test]
fn an_answer_that_does_not_count_is_one_answer() {
    let bytes = [&[0xa2][..], &[0; 12], &[0xa2, 0xa2, 0x82, 0]].concat();
    let refused = decoded(bytes).unwrap_err();
    assert!(refused.to_string().contains("nested"), "{refused}");
}

#[test]
fn no_more_buckets_are_asked_for_than_there_are() {
    let groups = vec![vec![0; MAX_BUCKETS / 2 + 1]; 2];
    let refused = decoded(encoded(&request(PeerRequest::Sketches { groups })));
    assert_matches!(refused, Err(DecodeError::TooMany { count: 4098, .. }));
}

#[test]
fn a_list_names_its_writers_in_order_and_once() {
    let (message, ..) = stamps_of_two_writers();
    let good = encoded(&message);
    let second_at = 22 + 26 + 18 + 24;
    assert_eq!(good[second_at], 1, "the number of the second writer");
    let mut unknown = good.clone();
    unknown[second_at] = 2;
    let mut repeated = good;
    repeated[second_at + 2 + 8 + 8 + 1] = b'1';
    for (bytes, says) in
        [(unknown, "writer 2 is out of range"), (repeated, "writer 1 is a duplicate")]
    {
        let refused = decoded(bytes).unwrap_err();
        assert!(refused.to_string().contains(says), "{refused}");
    }
}

#[test]
fn every_shorter_and_every_longer_input_is_refused() {
    for (message, ..) in one_of_each() {
        let mut bytes = encoded(&message);
        for len in 0..bytes.len() {
            let cut = Bytes::copy_from_slice(&bytes[..len]);
            assert!(decoded(cut).is_err(), "{len} bytes of {message:?}");
        }
        bytes.push(0);
        assert_eq!(decoded(bytes), Err(DecodeError::TrailingBytes { count: 1 }));
    }
}

#[test]
fn keys_and_values_are_slices_of_the_input() {
    let record = Record::live(version(), vec![7; 1000]);
    let put = PeerRequest::Put { key: key(), record, hint_for: None };
    let bytes = Bytes::from(encoded(&request(put)));
    let Ok(PeerMessage::Request { body: PeerRequest::Put { record, .. }, .. }) =
        decoded(bytes.clone())
    else {
        panic!("a put was encoded");
    };
    assert!(bytes.as_ptr_range().contains(&record.value.unwrap().as_ptr()));
}

/// Builds a message with a list that declares `count` items and contains the bytes `items`.
fn list(kind: u8, count: u64, items: &[u8]) -> Bytes {
    let mut bytes = vec![kind; 1];
    bytes.extend([0; 8]);
    bytes.extend(if kind & kind::ANSWER == 0 { &[0; 8][..] } else { &[0; 4] });
    if kind == kind::LISTED {
        bytes.push(0);
    }
    bytes.extend(count.to_le_bytes());
    bytes.extend(items);
    bytes.into()
}

const LISTS: [(u8, usize); 9] = [
    (kind::SKETCHES, MAX_GROUPS),
    (kind::SUMMED_UP, MAX_GROUPS),
    (kind::MERGE, MAX_ITEMS),
    (kind::DIGESTS, MAX_SPANS),
    (kind::FETCH, MAX_ITEMS),
    (kind::MERGED, MAX_ITEMS),
    (kind::DIGESTED, MAX_SPANS),
    (kind::LISTED, MAX_ITEMS),
    (kind::FETCHED, MAX_ITEMS),
];

#[test]
fn a_list_longer_than_its_limit_is_refused_whatever_follows() {
    for (kind, limit) in LISTS {
        for count in [limit as u64 + 1, u64::MAX] {
            let bytes = list(kind, count, &[0; 64 * 1025]);
            let refused = decoded(bytes);
            let right =
                matches!(refused, Err(DecodeError::TooMany { count: said, .. }) if said == count);
            assert!(right, "{kind:#x}: {refused:?}");
        }
    }
}

#[test]
fn a_list_that_cannot_be_there_is_refused_before_it_is_allocated() {
    for (kind, limit) in LISTS {
        let refused = decoded(list(kind, limit as u64, &[])).unwrap_err();
        assert!(refused.to_string().contains("do not fit in 0 bytes"), "{kind:#x}: {refused}");
    }
}

#[test]
fn what_a_list_allocates_is_bounded_by_the_bytes_it_is_made_of() {
    const MOST_PER_BYTE: usize = 64;
    let sizes = [
        (size_of::<(Key, Record)>(), least::RECORD),
        (size_of::<PutOutcome>(), least::OUTCOME),
        (size_of::<(u64, Stamp)>(), least::ITEM),
        (size_of::<Digest>(), least::DIGEST),
        (size_of::<RangeInclusive<u64>>(), least::SPAN),
        (size_of::<u64>(), least::TOKEN),
        (size_of::<(NodeId, u64)>(), least::LIFE),
    ];
    for (in_memory, on_the_wire) in sizes {
        assert!(in_memory <= MOST_PER_BYTE * on_the_wire, "{in_memory} from {on_the_wire}");
    }
}

#[test]
fn empty_spans_and_unknown_tags_are_refused() {
    let mut span = encoded(&request(PeerRequest::ListStamps { span: 1..=2 }));
    let first_at = span.len() - 16;
    span[first_at] = 3;
    assert_eq!(decoded(span), Err(DecodeError::EmptySpan { first: 3, last: 2 }));
    for (bytes, says) in [
        (vec![0x09; 17], "unknown request kind 0x09"),
        (vec![0x89; 13], "unknown response kind 0x89"),
        (vec![0xff; 14], "unknown refusal code 255"),
        ([vec![0x82; 13], vec![9]].concat(), "unknown outcome tag 9"),
    ] {
        let refused = decoded(bytes).unwrap_err();
        assert!(refused.to_string().contains(says), "{refused}");
    }
}

#[test]
fn a_value_above_the_limit_is_refused() {
    const MAX_BYTES: usize = quorate_record::internal::MAX_LARGE_VALUE_BYTES;
    let page = Record::live(version(), vec![0; MAX_BYTES]);
    let mut bytes = encoded(&response(PeerResponse::Found(Some(page))));
    assert!(decoded(bytes.clone()).is_ok());
    let length_at = bytes.len() - MAX_BYTES - 8;
    let longer = MAX_BYTES as u64 + 1;
    bytes[length_at..length_at + 8].copy_from_slice(&longer.to_le_bytes());
    bytes.push(0);
    let refused = decoded(bytes).unwrap_err();
    assert!(refused.to_string().contains("is longer than"), "{refused}");

    let longest = Record::live(version(), vec![0; MAX_VALUE_BYTES]);
    let put =
        PeerRequest::Put { key: Key::new(vec![0; 1024]).unwrap(), record: longest, hint_for: None };
    assert!(encoded(&request(put)).len() <= MAX_FRAME_BYTES);
}

#[test]
#[should_panic(expected = "65 items in a list of at most 64")]
fn more_than_a_peer_would_take_is_never_encoded() {
    encoded(&request(PeerRequest::Digests { spans: vec![0..=0; 65] }));
}

fn versions() -> impl Strategy<Value = Version> {
    (
        prop_oneof![Just("n1".to_owned()), "[A-Za-z0-9._-]{1,32}"],
        any::<u64>(),
        prop_oneof![0..2u64, any::<u64>()],
    )
        .prop_map(|(node, timestamp, incarnation)| {
            let writer = Writer { node: NodeId::new(&node).expect("a good id"), incarnation };
            Version { timestamp: Timestamp::from_bits(timestamp), writer }
        })
}

fn keys() -> impl Strategy<Value = Key> {
    prop::collection::vec(any::<u8>(), 1..=40).prop_map(|bytes| Key::new(bytes).expect("not empty"))
}

fn records() -> impl Strategy<Value = Record> {
    (versions(), any::<Option<u64>>(), prop::option::of(prop::collection::vec(any::<u8>(), 0..100)))
        .prop_map(|(version, expires_ms, value)| Record {
            version,
            expires_ms,
            value: value.map(Bytes::from),
        })
}

fn lists<T: Strategy>(items: T) -> impl Strategy<Value = Vec<T::Value>> {
    prop::collection::vec(items, 0..6)
}

fn spans() -> impl Strategy<Value = RangeInclusive<u64>> {
    any::<(u64, u64)>().prop_map(|(a, b)| a.min(b)..=a.max(b))
}

fn refusals() -> impl Strategy<Value = Refusal> {
    (1u8..=10).prop_map(|code| refusal(code).expect("a known code"))
}

fn outcomes() -> impl Strategy<Value = PutOutcome> {
    prop_oneof![
        Just(PutOutcome::Stored),
        versions().prop_map(PutOutcome::Superseded),
        any::<u64>().prop_map(|bits| PutOutcome::Below(timestamp(bits))),
        refusals().prop_map(PutOutcome::Refused),
    ]
}

fn requests() -> impl Strategy<Value = PeerRequest> {
    let hint_for = || prop::option::of(versions().prop_map(|version| version.writer.node));
    prop_oneof![
        any::<u64>().prop_map(|wall_ms| PeerRequest::Ping { wall_ms }),
        any::<(u64, u64, u64)>().prop_map(|(wall_ms, incarnation, progress)| PeerRequest::Status {
            wall_ms,
            incarnation,
            progress
        }),
        Just(PeerRequest::RaiseFloor),
        (keys(), records(), hint_for()).prop_map(|(key, record, hint_for)| PeerRequest::Put {
            key,
            record,
            hint_for
        }),
        (keys(), any::<bool>(), prop::option::of((versions(), any::<u64>()))).prop_map(
            |(key, from_hints, known)| {
                let known = known.map(|(version, content)| Stamp { version, content });
                PeerRequest::Get { key, from_hints, known }
            }
        ),
        lists((keys(), records())).prop_map(|records| PeerRequest::Merge { records }),
        lists(spans()).prop_map(|spans| PeerRequest::Digests { spans }),
        spans().prop_map(|span| PeerRequest::ListStamps { span }),
        lists(any::<u64>()).prop_map(|tokens| PeerRequest::Fetch { tokens }),
        keys().prop_map(|key| PeerRequest::Version { key }),
    ]
}

fn standings() -> impl Strategy<Value = Standing> {
    let lives = lists((versions(), any::<u64>()));
    (any::<(u64, u64, u32, bool, u64, u64)>(), lives).prop_map(|(numbers, lives)| {
        let (noted, remembered, notes, is_recovering, floor, horizon) = numbers;
        let [floor, horizon] = [floor, horizon].map(timestamp);
        let lives = lives.into_iter().map(|(version, life)| (version.writer.node, life)).collect();
        Standing { noted, remembered, notes, lives, is_recovering, floor, horizon }
    })
}

fn responses() -> impl Strategy<Value = PeerResponse> {
    prop_oneof![
        9 => plain_responses(),
        1 => plain_responses().prop_map(|response| PeerResponse::Uncounted(Box::new(response))),
        1 => (any::<u64>(), standings()).prop_map(|(wall_ms, standing)| PeerResponse::Status {
            wall_ms,
            standing: Box::new(standing)
        }),
        1 => any::<u64>().prop_map(|bits| PeerResponse::Floor(timestamp(bits))),
    ]
}

fn plain_responses() -> impl Strategy<Value = PeerResponse> {
    let digests = lists(any::<(u64, u64)>().prop_map(|(xor, count)| Digest { xor, count }));
    let item = (any::<u64>(), versions(), any::<u64>())
        .prop_map(|(token, version, content)| (token, Stamp { version, content }));
    prop_oneof![
        any::<u64>().prop_map(|wall_ms| PeerResponse::Pong { wall_ms }),
        outcomes().prop_map(PeerResponse::Put),
        prop::option::of(records()).prop_map(PeerResponse::Found),
        lists(outcomes()).prop_map(PeerResponse::Merged),
        digests.prop_map(PeerResponse::Digests),
        (lists(item), any::<bool>())
            .prop_map(|(items, complete)| PeerResponse::Stamps { items, complete }),
        lists((keys(), records())).prop_map(PeerResponse::Fetched),
        prop::option::of(versions()).prop_map(PeerResponse::Version),
        refusals().prop_map(PeerResponse::Refused),
    ]
}

fn messages() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        (any::<(u64, u64)>(), requests()).prop_map(|((id, nanos), body)| PeerMessage::Request {
            id,
            time_left: Duration::from_nanos(nanos),
            body
        }),
        (any::<u64>(), any::<u32>(), responses()).prop_map(|(id, notes, body)| {
            PeerMessage::Response { id, fence: notes, format: WireFormat::Base, body }
        }),
    ]
}

/// A base message has exactly one encoding. A tagged one has several, because the decoder skips
/// unknown content.
fn check_reencoding(bytes: Vec<u8>) {
    let Ok(message) = decoded(bytes.clone()) else { return };
    match message.format() {
        WireFormat::Base => assert_eq!(encoded(&message), bytes),
        _ => assert_eq!(decoded(encoded(&message)), Ok(message)),
    }
}

#[test]
fn a_message_with_any_other_kind_is_rejected_or_can_be_encoded_again() {
    for wall_ms in [1, 0x7777] {
        for message in
            [request(PeerRequest::Ping { wall_ms }), response(PeerResponse::Pong { wall_ms })]
        {
            for kind in 0..=u8::MAX {
                check_reencoding([&[kind], &encoded(&message)[1..]].concat());
            }
        }
    }
}

proptest! {
    #[test]
    fn decoding_inverts_encoding(message in messages()) {
        prop_assert_eq!(decoded(encoded(&message)), Ok(message));
    }

    #[test]
    fn changed_bytes_are_refused_or_are_the_one_form_of_a_message(
        message in messages(),
        at in any::<prop::sample::Index>(), flip in 1u8..,
    ) {
        let mut bytes = encoded(&message);
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        check_reencoding(bytes);
    }

    #[test]
    fn any_bytes_are_refused_or_are_the_one_form_of_a_message(
        kind in prop::sample::select(vec![1u8, 2, 3, 4, 5, 6, 7, 8, 0x81, 0x82, 0x83, 0x84, 0x85, 0x86, 0x87, 0x88, 0xff, 0x20, 0x21, 0xa0, 0xa1, 0xa2, 0x10, 0x11, 0x90, 0x91]),
        rest in prop::collection::vec(prop_oneof![3 => Just(0u8), 1 => any::<u8>()], 0..200),
    ) {
        check_reencoding([vec![kind], rest].concat());
    }
}
