//! The encoding of a record that is sent as a delta.

use quorate_protocol::PutDelta;
use quorate_record::{
    Stamp,
    internal::{
        Delta, MAX_PIECES, Piece, max_stored_value_bytes, put_length, put_option, put_sized,
    },
};

use super::{
    put_key, put_version, read_key, read_version,
    rounds::{put_timestamp, read_timestamp},
};
use crate::cursor::Cursor;

const COPY: u8 = 0;
const INSERT: u8 = 1;

pub(super) fn put_delta(put: &PutDelta, out: &mut Vec<u8>) {
    let Delta { base, stamp, expires_ms, pieces } = &put.delta;
    put_key(&put.key, out);
    put_option(put.next.as_ref(), out, put_timestamp);
    put_version(base, out);
    put_version(&stamp.version, out);
    out.extend(stamp.content.to_le_bytes());
    put_option(expires_ms.as_ref(), out, |bits, out| out.extend(bits.to_le_bytes()));
    put_length(pieces.len(), out);
    for piece in pieces {
        match piece {
            Piece::Copy(range) => {
                out.push(COPY);
                put_length(range.start, out);
                put_length(range.len(), out);
            }
            Piece::Insert(bytes) => {
                out.push(INSERT);
                put_sized(bytes, out);
            }
        }
    }
}

pub(super) fn read_delta(input: &mut Cursor<'_>) -> Option<PutDelta> {
    let key = read_key(input)?;
    let next = input.option(read_timestamp)?;
    let base = read_version(input)?;
    let stamp = Stamp { version: read_version(input)?, content: input.u64()? };
    let expires_ms = input.option(Cursor::u64)?;
    let count = input.length().filter(|count| *count <= MAX_PIECES)?;
    let pieces = (0..count).map(|_| read_piece(input)).collect::<Option<_>>()?;
    let delta = Delta { base, stamp, expires_ms, pieces };
    let max_bytes = max_stored_value_bytes(key.as_bytes(), expires_ms);
    (delta.value_bytes() <= max_bytes).then_some(PutDelta { key, delta, next })
}

fn read_piece(input: &mut Cursor<'_>) -> Option<Piece> {
    match input.array()? {
        [COPY] => {
            let start = input.length()?;
            Some(Piece::Copy(start..start.checked_add(input.length()?)?))
        }
        [INSERT] => input.sized().map(|bytes| Piece::Insert(input.share(bytes.rest))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use quorate_protocol::{PeerMessage, PeerRequest, PeerResponse, WireFormat};
    use quorate_record::{Key, MAX_VALUE_BYTES, Timestamp, Version};

    use super::*;
    use crate::tagged::{decode, encode, tests::check_changed_bytes};

    fn request(pieces: Vec<Piece>) -> PeerMessage {
        let version: Version = "0000000000000009-n.1".parse().unwrap();
        let stamp = Stamp { version, content: 5 };
        let delta = Delta { base: version, stamp, expires_ms: Some(5), pieces };
        let put =
            PutDelta { key: Key::new("c").unwrap(), delta, next: Some(Timestamp::from_bits(5)) };
        let body = PeerRequest::PutDelta(Box::new(put));
        PeerMessage::Request { id: 7, time_left: Duration::ZERO, body }
    }

    fn encoded(message: &PeerMessage) -> Bytes {
        let mut bytes = Vec::new();
        encode(message, &mut bytes);
        bytes.into()
    }

    #[test]
    fn a_delta_and_its_response_have_fixed_bytes_and_are_rejected_when_cut() {
        let v = "1209000000000000000100000000000000016e";
        let t = "0500000000000000";
        let format = WireFormat::Tagged;
        let body = PeerResponse::BaseMissing;
        for (message, expected) in [
            (
                request(vec![Piece::Copy(2..5), Piece::Insert("a".into())]),
                format!(
                    "1b00 010063 01{t} {v} {v}{t} 01{t} 02000000 000200000003000000 010100000061"
                ),
            ),
            (PeerMessage::Response { id: 7, fence: 1, format, body }, "1b00".into()),
        ] {
            let bytes = encoded(&message);
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(hex.ends_with(&expected.replace(' ', "")), "{message:?} is {hex}");
            assert_eq!(decode(&bytes).unwrap().unwrap(), message);
            assert!((1..bytes.len()).all(|len| decode(&bytes.slice(..len)).unwrap().is_err()));
            check_changed_bytes(&message);
        }
    }

    #[test]
    fn a_delta_with_too_many_pieces_or_too_large_a_result_is_rejected() {
        let is_accepted = |pieces| decode(&encoded(&request(pieces))).unwrap().is_ok();
        assert!(is_accepted(vec![Piece::Copy(0..MAX_VALUE_BYTES / MAX_PIECES); MAX_PIECES]));
        assert!(!is_accepted(vec![Piece::Copy(0..MAX_VALUE_BYTES), Piece::Copy(0..1)]));
        assert!(!is_accepted(vec![Piece::Copy(0..1); MAX_PIECES + 1]));
    }
}
