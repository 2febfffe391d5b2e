//! The encoding of promises and tickets.

use quorate_protocol::Prepare;
use quorate_quorum::internal::{AtomicWrite, OperationId, Ticket};
use quorate_record::{Key, Stamp, Timestamp, Version, internal::put_option};

use super::{put_condition, put_key, put_version, read_condition, read_key, read_version};
use crate::cursor::Cursor;

pub(super) fn put_prepare(prepare: &Prepare, out: &mut Vec<u8>) {
    put_key(&prepare.key, out);
    put_version(&prepare.version, out);
    put_condition(prepare.condition.as_ref(), out);
    put_option(prepare.known.as_ref(), out, |known, out| {
        put_version(&known.version, out);
        out.extend(known.content.to_le_bytes());
    });
    out.push(prepare.gives_way.into());
}

pub(super) fn read_prepare(input: &mut Cursor<'_>) -> Option<Prepare> {
    Some(Prepare {
        key: read_key(input)?,
        version: read_version(input)?,
        condition: read_condition(input)?,
        known: input
            .option(|input| Some(Stamp { version: read_version(input)?, content: input.u64()? }))?,
        gives_way: input.array()? != [0],
    })
}

pub(super) fn put_promises(promises: &[(Key, Version)], out: &mut Vec<u8>) {
    out.extend(u32::try_from(promises.len()).expect("a page is short").to_le_bytes());
    for (key, version) in promises {
        put_key(key, out);
        put_version(version, out);
    }
}

pub(super) fn read_promises(input: &mut Cursor<'_>) -> Option<Vec<(Key, Version)>> {
    (0..input.length()?).map(|_| Some((read_key(input)?, read_version(input)?))).collect()
}

pub(super) fn put_ticket(ticket: &Ticket<Timestamp, Version>, out: &mut Vec<u8>) {
    out.extend(ticket.id.session.to_le_bytes());
    out.extend(ticket.id.number.to_le_bytes());
    out.extend(ticket.ended_below.to_le_bytes());
    out.extend(ticket.hop.to_le_bytes());
    put_timestamp(&ticket.from, out);
    put_option(ticket.doubt.as_ref(), out, put_timestamp);
    put_option(ticket.atomic_write.as_ref(), out, |write, out| {
        put_version(&write.version, out);
        put_option(write.round_doubt.as_ref(), out, put_timestamp);
    });
    out.push(ticket.has_lost_copy.into());
}

pub(super) fn read_ticket(input: &mut Cursor<'_>) -> Option<Ticket<Timestamp, Version>> {
    Some(Ticket {
        id: OperationId { session: input.u64()?, number: u32::from_le_bytes(input.array()?) },
        ended_below: u32::from_le_bytes(input.array()?),
        hop: u16::from_le_bytes(input.array()?),
        from: read_timestamp(input)?,
        doubt: input.option(read_timestamp)?,
        atomic_write: input.option(|input| {
            Some(AtomicWrite {
                version: read_version(input)?,
                round_doubt: input.option(read_timestamp)?,
            })
        })?,
        has_lost_copy: input.array()? != [0],
    })
}

pub(super) fn put_timestamp(timestamp: &Timestamp, out: &mut Vec<u8>) {
    out.extend(timestamp.bits().to_le_bytes());
}

pub(super) fn read_timestamp(input: &mut Cursor<'_>) -> Option<Timestamp> {
    input.u64().map(Timestamp::from_bits)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_protocol::{
        Forward, KeyAction, KeyOperation, OperationOutcome, OperationResult, PeerMessage,
        PeerRequest, PeerResponse, WireFormat,
    };
    use quorate_record::Record;

    use super::*;
    use crate::tagged::{decode, encode, tests::check_changed_bytes};

    #[test]
    fn the_messages_of_level_5_have_fixed_bytes_and_are_rejected_when_cut() {
        let key = || Key::new("c").unwrap();
        let version: Version = "0000000000000009-n.1".parse().unwrap();
        let at = Timestamp::from_bits(5);
        let v = "1209000000000000000100000000000000016e";
        let t = "0500000000000000";
        let known = Some(Stamp { version, content: 5 });
        let prepare = Prepare { key: key(), version, condition: None, known, gives_way: true };
        let id = OperationId { session: 5, number: 2 };
        let ticket = Ticket {
            id,
            ended_below: 1,
            hop: 3,
            from: at,
            doubt: Some(at),
            atomic_write: Some(AtomicWrite { version, round_doubt: Some(at) }),
            has_lost_copy: true,
        };
        let forward = Forward::new(key(), KeyOperation::new(KeyAction::Delete), Duration::ZERO, 5);
        let result = OperationResult::AppliedIn { hop: 3, round: at };
        let outcome = OperationOutcome::Decided { result, acks: Vec::new(), needed: 2, n: 3 };
        let request = |body| PeerMessage::Request { id: 7, time_left: Duration::ZERO, body };
        let response =
            |body| PeerMessage::Response { id: 7, fence: 1, format: WireFormat::Tagged, body };
        for (message, expected) in [
            (
                request(PeerRequest::Prepare(Box::new(prepare))),
                format!("0f00 010063 {v} 00 01{v}{t} 01"),
            ),
            (
                request(PeerRequest::PutAndPromise {
                    key: key(),
                    record: Record::tombstone(version),
                    next: at,
                }),
                format!("1000 010063 {t} {v}0000"),
            ),
            (
                request(PeerRequest::Release { promises: vec![(key(), version)] }),
                format!("1100 01000000 010063 {v}"),
            ),
            (
                request(PeerRequest::Announce { key: key(), timestamp: at }),
                format!("1200 010063 {t}"),
            ),
            (
                request(PeerRequest::LeaveRounds { key: key(), timestamp: at }),
                format!("1700 010063 {t}"),
            ),
            (
                request(PeerRequest::ForwardWithTicket(Box::new(forward), ticket)),
                format!(
                    "1300 {t}02000000 01000000 0300 {t} 01{t} 01{v}01{t} 01 010063 00000000 {t} 000002"
                ),
            ),
            (response(PeerResponse::Known { has_promised: true }), "1300 01".into()),
            (response(PeerResponse::Taken(at)), format!("1400 {t}")),
            (response(PeerResponse::Released), "1500".into()),
            (
                response(PeerResponse::Forwarded(Box::new(outcome))),
                format!("0f00 00 020003000000 05 0300 {t}"),
            ),
        ] {
            let mut bytes = Vec::new();
            encode(&message, &mut bytes);
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(hex.ends_with(&expected.replace(' ', "")), "{message:?} is {hex}");
            let bytes = Bytes::from(bytes);
            assert_eq!(decode(&bytes).unwrap().unwrap(), message);
            assert!((1..bytes.len()).all(|len| decode(&bytes.slice(..len)).unwrap().is_err()));
            check_changed_bytes(&message);
        }
    }
}
