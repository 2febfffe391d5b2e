use std::assert_matches;

use quorate_protocol::{SiblingOverflow, SiblingWrite};
use quorate_record::{CausalContext, MediaType, NodeId, Writer};

use super::*;

fn encoded(message: &PeerMessage) -> Bytes {
    let mut bytes = Vec::new();
    encode(message, &mut bytes);
    bytes.into()
}

fn version(timestamp: u64) -> Version {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    Version { timestamp: Timestamp::from_bits(timestamp), writer }
}

fn messages() -> Vec<PeerMessage> {
    let level = Level::new(3);
    let id = 7;
    let time_left = Duration::from_millis(800);
    let body = PeerRequest::RaiseLevel { level };
    let mut messages = vec![PeerMessage::Request { id, time_left, body }];
    let key = Key::new("cat").unwrap();
    let record = Record::live(version(5), "meow");
    messages.extend(
        [
            PeerRequest::PromiseToSettle { key: key.clone(), version: version(9) },
            PeerRequest::WriteBack { key: key.clone(), record: record.clone() },
            PeerRequest::ListPromises { after: Some(7) },
            PeerRequest::Watch { key: key.clone(), above: Some(version(5)), timeout: time_left },
            PeerRequest::ListKeys { prefix: "c".into(), after: Some(key.clone()), limit: 9 },
            PeerRequest::Usage { own: Some(Usage::new(1, 2).with_received(3, 4)) },
        ]
        .map(|body| PeerMessage::Request { id, time_left, body }),
    );
    messages.extend(
        [
            PeerResponse::Level(level),
            PeerResponse::Unsupported,
            PeerResponse::Refused(Refusal::DiskFull),
            PeerResponse::Promised(None),
            PeerResponse::ConditionFailed(Some(record.clone())),
            PeerResponse::Below(Timestamp::from_bits(3)),
            PeerResponse::Put(PutOutcome::Stored),
            PeerResponse::Put(PutOutcome::Superseded(version(7))),
            PeerResponse::Put(PutOutcome::Below(Timestamp::from_bits(3))),
            PeerResponse::Put(PutOutcome::Refused(Refusal::LogFailed)),
            PeerResponse::Promises { promises: vec![(key.clone(), version(9))], next: Some(4) },
            PeerResponse::Keys {
                keys: vec![
                    KeyListEntry::new(key.clone(), version(9), None, None),
                    KeyListEntry::new(key.clone(), version(9), Some(version(9)), Some(7)),
                    KeyListEntry::new(key, version(9), Some(version(8)), None),
                ],
                has_more: true,
                horizon: Timestamp::from_bits(3),
            },
            PeerResponse::Changed,
            PeerResponse::Usage(Usage::new(1, 2).with_received(3, 4)),
            PeerResponse::Uncounted(Box::new(PeerResponse::Promised(Some(record)))),
        ]
        .map(|body| PeerMessage::Response {
            id,
            fence: 2,
            format: WireFormat::Tagged,
            body,
        }),
    );
    messages
}

#[test]
fn messages_are_read_back_and_refused_when_cut() {
    for message in messages() {
        let bytes = encoded(&message);
        assert_eq!(decode(&bytes), Some(Ok(message)));
        for len in 1..bytes.len() {
            assert_matches!(decode(&bytes.slice(..len)), Some(Err(_)), "{len}");
        }
    }
    assert_eq!(decode(&Bytes::from_static(b"\x81")), None, "a message");
}

#[test]
fn the_bytes_are_frozen() {
    let hex = |message: &PeerMessage| -> String {
        encoded(message).iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let expected = [
        "7d07000000000000000008af2f00000000010003000000",
        "fd070000000000000002000000010003000000",
        "fd0700000000000000020000000000",
        "fd070000000000000002000000ffff01",
    ];
    let is_short = |message: &&PeerMessage| encoded(message).len() < 24;
    let short = messages();
    let short = short.iter().filter(is_short).take(4).map(hex);
    assert_eq!(short.collect::<Vec<_>>(), expected);
    let all = messages().iter().map(hex).collect::<String>();
    assert_eq!(crc32fast::hash(all.as_bytes()), ALL_GOLDEN, "{all}");
}

#[test]
fn the_activity_is_an_optional_end_of_a_usage() {
    let activity = Activity { keys: 5, p99_us: 6, release: [7, 8, 9], ..Activity::default() };
    let response = |activity| {
        let body = PeerResponse::Usage(Usage::new(1, 2).with_activity(activity));
        PeerMessage::Response { id: 7, fence: 0, format: WireFormat::Tagged, body }
    };
    let earlier = response(None);
    let current = response(Some(activity));
    assert!(encoded(&current).starts_with(&encoded(&earlier)));
    assert_eq!(decode(&encoded(&earlier)), Some(Ok(earlier)));
    assert_eq!(decode(&encoded(&current)), Some(Ok(current)));
}

#[test]
fn the_id_of_a_disk_follows_any_usage() {
    let activity = Some(Activity::default());
    for (activity, max) in [(None, None), (activity, None), (activity, Some(3))] {
        let [earlier, current] = [0, 9].map(|disk: u32| {
            let mut usage = Usage::new(1, 2).with_activity(activity);
            usage.max_key_memory_bytes = max;
            usage.disk_id = disk.try_into().ok();
            let body = PeerResponse::Usage(usage);
            PeerMessage::Response { id: 7, fence: 0, format: WireFormat::Tagged, body }
        });
        assert_eq!(encoded(&current), [&encoded(&earlier)[..], &[9, 0, 0, 0]].concat());
        assert_eq!(decode(&encoded(&current)), Some(Ok(current)));
    }
}

#[test]
fn the_messages_of_prefix_watches_have_fixed_bytes() {
    let at = Timestamp::from_bits;
    let cursor = LogCursor { seq: 1, offset: 2, checksum: 3 };
    let mut read = LogRead::new("c".into(), LogStart::After(cursor), at(5));
    read.incarnation = 4;
    read.wait = Duration::from_millis(6);
    let body = PeerRequest::ReadLog(Box::new(read));
    let request = PeerMessage::Request { id: 7, time_left: Duration::ZERO, body };
    let mut page = LogPage::new(cursor);
    page.is_end = true;
    page.has_lost = true;
    let response = |page| {
        let body = PeerResponse::Log(Box::new(LogChanges::new(page, 4, at(5), at(6))));
        PeerMessage::Response { id: 7, fence: 2, format: WireFormat::Tagged, body }
    };
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>();
    let cursor = "0100000000000000 02000000 03000000";
    let expected = format!("0a00 010063 02 {cursor} 04000000 0500000000000000 06000000");
    assert_eq!(hex(&encoded(&request)[17..]).concat(), expected.replace(' ', ""));
    let expected =
        format!("0c00 04000000 0500000000000000 0600000000000000 {cursor} 010001 00000000");
    assert_eq!(hex(&encoded(&response(page.clone()))[13..]).concat(), expected.replace(' ', ""));

    page.records.push(KeyListEntry::new(Key::new("cat").unwrap(), version(9), None, None));
    for message in [request, response(page)] {
        assert_eq!(decode(&encoded(&message)), Some(Ok(message)));
    }
}

const ALL_GOLDEN: u32 = 2_457_615_782;

#[test]
fn what_later_versions_add_is_unknown_or_skipped() {
    let mut messages = messages().into_iter().map(|message| (encoded(&message).to_vec(), message));
    let request = messages.next().unwrap();
    let answer = messages.find(|(bytes, _)| bytes[0] == RESPONSE).unwrap();
    for (mut bytes, message) in [request, answer] {
        bytes.push(9);
        assert_eq!(decode(&bytes.clone().into()), Some(Ok(message)));
        let kind_at = if bytes[0] == REQUEST { 17 } else { 13 };
        bytes[kind_at + 1] = 0x77;
        let unknown = decode(&bytes.into()).unwrap().unwrap();
        assert_matches!(
            unknown,
            PeerMessage::Request { body: PeerRequest::Unknown, .. }
                | PeerMessage::Response { body: PeerResponse::Unknown, .. }
        );
    }
}

#[test]
fn the_messages_of_writes_with_a_context_have_fixed_bytes() {
    let key = Key::new("c").unwrap();
    let timeout = Duration::from_millis(6);
    let mut write = SiblingWrite::new(key, CausalContext::default(), Some("v".into()), timeout);
    write.media_type = MediaType::new("a/b");
    let body = PeerRequest::Issue(Box::new(write));
    let request = PeerMessage::Request { id: 7, time_left: Duration::ZERO, body };
    let response =
        |body| PeerMessage::Response { id: 7, fence: 2, format: WireFormat::Tagged, body };
    let issued = response(PeerResponse::Issued(Record::tombstone(version(5))));
    let found = response(PeerResponse::Found(Some(Record::tombstone(version(5)))));
    let overflow = response(PeerResponse::TooManySiblings(SiblingOverflow::new(1, 2, 3)));
    for (message, header_bytes, expected) in [
        (request, 17, "0b00 010063 040000006e6f6e65 010100000076 0103000000612f62 06000000"),
        (issued, 13, "0d00 13 0500000000000000 0100000000000000 026e31 00 00"),
        (found, 13, "2400 13 0500000000000000 0100000000000000 026e31 00 00"),
        (overflow, 13, "0e00 01000000 02000000 03000000"),
    ] {
        let bytes = encoded(&message);
        let hex: String = bytes[header_bytes..].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace(' ', ""));
        assert_eq!(decode(&bytes), Some(Ok(message)));
        (1..bytes.len()).for_each(|len| assert_matches!(decode(&bytes.slice(..len)), Some(Err(_))));
    }
}

/// Sets each byte of a message to every value. Whatever is decoded must survive a round trip.
pub(super) fn check_changed_bytes(message: &PeerMessage) {
    let original = encoded(message);
    for (at, byte) in (0..original.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
        let mut bytes = original.to_vec();
        bytes[at] = byte;
        if let Some(Ok(changed)) = decode(&bytes.into()) {
            assert_eq!(decode(&encoded(&changed)), Some(Ok(changed)));
        }
    }
}

#[test]
fn every_decoded_message_can_be_encoded() {
    messages().iter().for_each(check_changed_bytes);
}
