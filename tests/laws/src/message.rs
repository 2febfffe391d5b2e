use bytes::Bytes;
use quorate_node::{PeerMessage, PeerRequest, PeerResponse, WireFormat};
use quorate_transport::{decode_peer_message, encode_peer_message};

use crate::{generate_message, in_proportion};

/// Decoding never panics, and allocates memory in proportion to the length of the input.
///
/// A message in the base format has exactly one encoding. A tagged message has several, because the decoder skips trailing
/// bytes and normalizes some fields, such as unknown refusal codes. For these, re-encoding gives bytes that are no longer
/// than the input and decode to the same message, also with a zero byte appended.
pub fn message(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    if let Some(message) = decode(&bytes) {
        check_encodings(&bytes, &message);
    }
}

/// Decoding inverts encoding for all messages, in both formats.
pub fn any_message(input: &[u8]) {
    let Some(message) = generate_message(input) else { return };
    assert_eq!(decode(&encode(&message)), Some(message));
}

/// Checks the [`message`] law for `bytes`, which were decoded as `message`.
pub(crate) fn check_encodings(bytes: &Bytes, message: &PeerMessage) {
    if message.format() == WireFormat::Base {
        assert_eq!(encode(message), bytes, "a second encoding of {message:?}");
        return;
    }
    let again = encode(message);
    // `bytes` may end in truncated optional fields, which the decoder ignores and an extra byte could complete.
    let extended = Bytes::from([&again, &[0][..]].concat());
    assert_eq!(decode(&extended).as_ref(), Some(message), "with a trailing byte");
    assert!(again.len() <= bytes.len(), "a shorter encoding of {message:?}");
    assert_eq!(decode(&again).as_ref(), Some(message), "after re-encoding");
}

/// Names the format, direction and variant of a message, such as `tagged_request_Watch`, to compare what corpora cover.
/// The name of a layout message includes the variant of its body.
#[must_use]
pub fn variant_name(message: &PeerMessage) -> String {
    let (direction, body) = match message {
        PeerMessage::Request { body: PeerRequest::Layout(letter), .. } => {
            ("request", format!("Layout{:?}", letter.body))
        }
        PeerMessage::Response { body: PeerResponse::Layout(letter), .. } => {
            ("response", format!("Layout{:?}", letter.body))
        }
        PeerMessage::Request { body, .. } => ("request", format!("{body:?}")),
        PeerMessage::Response { body, .. } => ("response", format!("{body:?}")),
    };
    let format = format!("{:?}", message.format()).to_lowercase();
    let variant: String = body.chars().take_while(char::is_ascii_alphanumeric).collect();
    format!("{format}_{direction}_{variant}")
}

/// Decodes a message and checks the memory limit.
fn decode(bytes: &Bytes) -> Option<PeerMessage> {
    in_proportion(bytes, || decode_peer_message(bytes)).ok()
}

fn encode(message: &PeerMessage) -> Bytes {
    let mut bytes = Vec::new();
    encode_peer_message(message, &mut bytes);
    bytes.into()
}
