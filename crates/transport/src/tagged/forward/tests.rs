use std::assert_matches;

use bytes::Bytes;
use quorate_protocol::{Condition, PeerMessage, PeerRequest, PeerResponse, Refusal, WireFormat};
use quorate_record::{Key, Record, Version};

use super::*;
use crate::tagged::{decode, encode, tests::check_changed_bytes};

fn messages() -> Vec<PeerMessage> {
    let key = Key::new("c").unwrap();
    let version: Version = "0000000000000009-n.1".parse().unwrap();
    let put = KeyAction::Put { value: "meow".into(), media_type: MediaType::new("a/b") };
    let actions = [
        KeyAction::Update(Update::Add(-2)),
        KeyAction::Update(Update::Expire),
        KeyAction::Read,
        put,
        KeyAction::Delete,
    ];
    let forwards = actions.map(|action| {
        let mut operation = KeyOperation::new(action);
        operation.condition = Some(Condition::Present);
        operation.expires_ms = Some(5);
        PeerRequest::Forward(Box::new(Forward::new(
            key.clone(),
            operation,
            Duration::from_micros(3),
            4,
        )))
    });
    let requests = forwards.into_iter();

    let update_errors = (0..4).filter_map(UpdateError::from_code);
    let results = update_errors.map(OperationResult::NotUpdated).chain([
        OperationResult::Read(Some(Record::live(version, "meow"))),
        OperationResult::Written { version, expires_ms: Some(5), value: Some("1".into()) },
        OperationResult::ConditionFailed { current: Some(version) },
    ]);
    let acks = vec![version.writer.node];
    let decided = results.map(|result| OperationOutcome::Decided {
        result,
        acks: acks.clone(),
        needed: 2,
        n: 3,
    });
    let errors = [
        PutError::TimedOut { needed: 2, acked: 1, outcome: Outcome::Indeterminate },
        PutError::TooFewReplicas { needed: 2, acked: 1, outcome: Outcome::Rejected },
        PutError::ClockTooFar { needed: 2, acked: 1, outcome: Outcome::Rejected },
    ];
    let failed = errors.map(|error| {
        let failure = RequestFailure { error, reason: Some(Refusal::DiskFull) };
        OperationOutcome::Failed { failure, version: Some(version) }
    });
    let responses = decided.chain(failed).map(|outcome| PeerResponse::Forwarded(Box::new(outcome)));
    let responses = responses.chain([
        PeerResponse::Declined,
        PeerResponse::Contended,
        PeerResponse::Version(Some(version)),
    ]);

    let request = |body| PeerMessage::Request { id: 7, time_left: Duration::ZERO, body };
    let response =
        |body| PeerMessage::Response { id: 7, fence: 2, format: WireFormat::Tagged, body };
    requests.map(request).chain(responses.map(response)).collect()
}

fn encoded(message: &PeerMessage) -> Bytes {
    let mut bytes = Vec::new();
    encode(message, &mut bytes);
    bytes.into()
}

#[test]
fn decoding_inverts_encoding_and_a_truncated_message_is_an_error() {
    for message in messages() {
        let bytes = encoded(&message);
        for len in 1..bytes.len() {
            assert_matches!(decode(&bytes.slice(..len)), Some(Err(_)), "{message:?} {len}");
        }
        assert_eq!(decode(&bytes), Some(Ok(message)));
    }
}

#[test]
fn the_messages_have_fixed_bytes() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let all: Vec<Bytes> = messages().iter().map(encoded).collect();
    let add = "0d00 010063 03000000 0400000000000000 02 010500000000000000 03 feffffffffffffff";
    assert_eq!(hex(&all[0][17..]), add.replace(' ', ""));
    assert_eq!(hex(&all[5][13..]), "0f00 00 0200 0300 0100 016e 0300".replace(' ', ""));
    assert_eq!(crc32fast::hash(&all.concat()), 3_297_261_871, "{}", hex(&all.concat()));
}

#[test]
fn a_result_to_keep_has_fixed_bytes() {
    let round = quorate_record::Timestamp::from_bits(5);
    let attempt = AttemptResult { hop: 4, round, result: OperationResult::Read(None) };
    let keep = KeepResult { id: OperationId { session: 1, number: 2 }, number: 3, attempt };
    let body = PeerRequest::KeepResult(Box::new(keep));
    let message = PeerMessage::Request { id: 7, time_left: Duration::ZERO, body };
    let bytes = encoded(&message);
    let expected = "2200 0100000000000000 02000000 0300000000000000 0400 0500000000000000 0000";
    assert_eq!(format!("{:x}", bytes.slice(17..)), expected.replace(' ', ""));
    check_changed_bytes(&message);
    assert_eq!(decode(&bytes), Some(Ok(message)));
}

#[test]
fn every_decoded_message_can_be_encoded() {
    messages().iter().for_each(check_changed_bytes);
}

#[test]
fn a_redis_operation_from_a_later_release_is_decoded_as_unknown() {
    let request = |action| {
        let key = Key::new("c").unwrap();
        let time_left = Duration::ZERO;
        let forward = Forward::new(key, KeyOperation::new(action), time_left, 4);
        PeerMessage::Request { id: 7, time_left, body: PeerRequest::Forward(Box::new(forward)) }
    };
    let command = quorate_redis::Command::new(vec!["INCR".into(), "c".into()]).unwrap();
    let operation = quorate_redis::Operation::new("c".into(), vec![command]).unwrap();
    let known = request(KeyAction::Update(Update::Redis(operation.into())));
    check_changed_bytes(&known);

    let mut bytes = encoded(&known).to_vec();
    let at = bytes.windows(4).position(|it| it == b"INCR").unwrap();
    // A new name, a new arity, and a command that an operation cannot contain in this release.
    for name in [b"NEXT", b"HGET", b"KEYS"] {
        bytes[at..at + 4].copy_from_slice(name);
        assert_eq!(decode(&bytes.clone().into()), Some(Ok(request(KeyAction::Unknown))));
    }
}

#[test]
fn a_bounded_add_keeps_its_bounds() {
    let action = KeyAction::Update(BoundedAdd::new(-2, Some(-3), Some(4)).into());
    let forward =
        Forward::new(Key::new("c").unwrap(), KeyOperation::new(action), Duration::ZERO, 4);
    let mut bytes = Vec::new();
    put_forward(&forward, &mut bytes);
    assert_eq!(read_forward(&mut Cursor::new(&bytes.into())), Some(forward));
}
