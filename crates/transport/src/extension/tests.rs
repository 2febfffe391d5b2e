use quorate_record::{NodeId, Writer};

use super::*;

fn encoded(message: &ExtensionMessage) -> Bytes {
    let mut bytes = Vec::new();
    encode_extension(message, &mut bytes);
    bytes.into()
}

fn version(timestamp: u64) -> Version {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    Version { timestamp: Timestamp::from_bits(timestamp), writer }
}

fn messages() -> Vec<ExtensionMessage> {
    let level = Level::new(3);
    let (id, time_left) = (7, Duration::from_millis(800));
    let body = ExtensionRequest::RaiseLevel { level };
    let mut messages = vec![ExtensionMessage::Request { id, time_left, body }];
    let (key, record) = (Key::new("cat").unwrap(), Record::live(version(5), "meow"));
    let promise =
        |condition| ExtensionRequest::Promise { key: key.clone(), version: version(9), condition };
    messages.extend(
        [
            promise(None),
            promise(Some(Condition::Absent)),
            promise(Some(Condition::Present)),
            promise(Some(Condition::AnyOf(vec![version(5), version(6)]))),
            ExtensionRequest::WriteBack { key: key.clone(), record: record.clone() },
            ExtensionRequest::ListPromises { after: Some(7) },
            ExtensionRequest::Watch {
                key: key.clone(),
                above: Some(version(5)),
                timeout: time_left,
            },
            ExtensionRequest::ListKeys { prefix: "c".into(), after: Some(key.clone()), limit: 9 },
            ExtensionRequest::Usage { own: Some(Usage::new(1, 2).with_received(3, 4)) },
        ]
        .map(|body| ExtensionMessage::Request { id, time_left, body }),
    );
    messages.extend(
        [
            ExtensionResponse::Level(level),
            ExtensionResponse::Unsupported,
            ExtensionResponse::Refused(Refusal::DiskFull),
            ExtensionResponse::Promised(None),
            ExtensionResponse::Holds(Some(record.clone())),
            ExtensionResponse::Below(Timestamp::from_bits(3)),
            ExtensionResponse::Put(PutOutcome::Stored),
            ExtensionResponse::Put(PutOutcome::Superseded(version(7))),
            ExtensionResponse::Put(PutOutcome::Below(Timestamp::from_bits(3))),
            ExtensionResponse::Put(PutOutcome::Refused(Refusal::LogFailed)),
            ExtensionResponse::Promises {
                promises: vec![(key.clone(), version(9))],
                next: Some(4),
            },
            ExtensionResponse::Keys {
                keys: vec![
                    KeyListEntry::new(key.clone(), version(9), None, None),
                    KeyListEntry::new(key.clone(), version(9), Some(version(9)), Some(7)),
                    KeyListEntry::new(key, version(9), Some(version(8)), None),
                ],
                has_more: true,
                horizon: Timestamp::from_bits(3),
            },
            ExtensionResponse::Stored,
            ExtensionResponse::Usage(Usage::new(1, 2).with_received(3, 4)),
            ExtensionResponse::Uncounted(Box::new(ExtensionResponse::Promised(Some(record)))),
        ]
        .map(|body| ExtensionMessage::Response { id, notes: 2, body }),
    );
    messages
}

#[test]
fn messages_are_read_back_and_refused_when_cut() {
    for message in messages() {
        let bytes = encoded(&message);
        assert_eq!(decode_extension(&bytes), Some(Ok(message)));
        for len in 1..bytes.len() {
            assert!(matches!(decode_extension(&bytes.slice(..len)), Some(Err(_))), "{len}");
        }
    }
    assert_eq!(decode_extension(&Bytes::from_static(b"\x81")), None, "a message");
}

#[test]
fn the_bytes_are_frozen() {
    let hex = |message: &ExtensionMessage| -> String {
        encoded(message).iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let expected = [
        "7d07000000000000000008af2f00000000010003000000",
        "fd070000000000000002000000010003000000",
        "fd0700000000000000020000000000",
        "fd070000000000000002000000ffff01",
    ];
    let is_short = |message: &&ExtensionMessage| encoded(message).len() < 24;
    let short = messages();
    let short = short.iter().filter(is_short).take(4).map(hex);
    assert_eq!(short.collect::<Vec<_>>(), expected);
    let all = messages().iter().map(hex).collect::<String>();
    assert_eq!(crc32fast::hash(all.as_bytes()), ALL_GOLDEN, "{all}");
    // Those of level 2 are as they were before there were others.
    let (first, _) = messages().into_iter().partition::<Vec<_>, _>(|message| {
        use ExtensionRequest::{ListKeys, Usage, Watch};
        use ExtensionResponse::{Keys, Stored, Usage as Told};
        !matches!(
            message,
            ExtensionMessage::Request { body: ListKeys { .. } | Watch { .. } | Usage { .. }, .. }
                | ExtensionMessage::Response { body: Keys { .. } | Stored | Told(_), .. }
        )
    });
    let first = first.iter().map(hex).collect::<String>();
    assert_eq!(crc32fast::hash(first.as_bytes()), FIRST_GOLDEN, "{first}");
}

#[test]
fn a_promise_to_settle_is_an_ordinary_promise_with_one_more_byte() {
    let (key, version) = (Key::new("cat").unwrap(), version(9));
    let request = |body| ExtensionMessage::Request { id: 7, time_left: Duration::ZERO, body };
    let ordinary =
        request(ExtensionRequest::Promise { key: key.clone(), version, condition: None });
    let to_settle = request(ExtensionRequest::PromiseToSettle { key, version });
    assert_eq!(encoded(&to_settle), [&encoded(&ordinary)[..], &[1]].concat());
    assert_eq!(decode_extension(&encoded(&to_settle)), Some(Ok(to_settle)));
}

const FIRST_GOLDEN: u32 = 1_663_182_784;
const ALL_GOLDEN: u32 = 2_750_537_153;

#[test]
fn what_later_versions_add_is_unknown_or_skipped() {
    let mut messages = messages().into_iter().map(|message| (encoded(&message).to_vec(), message));
    let request = messages.next().unwrap();
    let answer = messages.find(|(bytes, _)| bytes[0] == RESPONSE).unwrap();
    for (mut bytes, message) in [request, answer] {
        bytes.push(9);
        assert_eq!(decode_extension(&bytes.clone().into()), Some(Ok(message)));
        let kind_at = if bytes[0] == REQUEST { 17 } else { 13 };
        bytes[kind_at + 1] = 0x77;
        let unknown = decode_extension(&bytes.into()).unwrap().unwrap();
        assert!(matches!(
            unknown,
            ExtensionMessage::Request { body: ExtensionRequest::Unknown, .. }
                | ExtensionMessage::Response { body: ExtensionResponse::Unknown, .. }
        ));
    }
}
