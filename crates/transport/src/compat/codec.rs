//! Encoding and decoding for the legacy message types.

use bytes::Bytes;
use quorate_node::{ExtensionMessage, Message};

use crate::{DecodeError, Protocol, codec, encode_peer_frame, encode_peer_message, tagged};

/// Whether the message can be sent with this protocol version. All supported versions can carry all
/// messages.
#[must_use]
#[deprecated = "every supported protocol has all of these messages"]
pub fn is_spoken(_message: &Message, protocol: Protocol) -> bool {
    protocol >= Protocol::OLDEST
}

/// Encodes a legacy [`Message`] and appends it to `out`. The protocol argument is ignored, because
/// there is only one version. New code should use [`encode_peer_message`].
///
/// # Panics
/// Under the same conditions as [`encode_peer_message`].
#[deprecated = "use `encode_peer_message`"]
pub fn encode_message(message: &Message, _protocol: Protocol, out: &mut Vec<u8>) {
    encode_peer_message(&message.clone().into(), out);
}

/// Decodes a legacy [`Message`] in the original wire format. The message's keys and values share
/// memory with `bytes`.
///
/// # Errors
/// [`DecodeError`] if `bytes` is not exactly one message as written by [`encode_message`].
#[deprecated = "use `decode_peer_message`"]
pub fn decode_message(bytes: &Bytes, _protocol: Protocol) -> Result<Message, DecodeError> {
    codec::decode_base(bytes).map(|it| it.try_into().expect("it has the base format"))
}

/// Encodes a legacy [`Message`] as a frame and appends it to `out`. New code should use
/// [`encode_peer_frame`].
///
/// # Errors
/// Returns the size of the message if it is too large for a frame.
#[deprecated = "use `Outbox::send`"]
pub fn encode_frame(
    message: &Message,
    _protocol: Protocol,
    out: &mut Vec<u8>,
) -> Result<(), usize> {
    encode_peer_frame(&message.clone().into(), out)
}

/// Encodes a legacy [`ExtensionMessage`] as a frame and appends it to `out`. New code should use
/// [`encode_peer_frame`].
///
/// # Errors
/// Returns the size of the message if it is too large for a frame.
#[deprecated = "use `Outbox::send`"]
pub fn encode_extension_frame(message: &ExtensionMessage, out: &mut Vec<u8>) -> Result<(), usize> {
    encode_peer_frame(&message.clone().into(), out)
}

/// Decodes the body of a [frame](crate::next_frame) as a legacy [`ExtensionMessage`]. Returns
/// `None` if the frame contains something else.
///
/// # Errors
/// [`DecodeError`] if the message is truncated or a field is out of range.
#[deprecated = "use `Stream::serve`"]
pub fn decode_extension(body: &Bytes) -> Option<Result<ExtensionMessage, DecodeError>> {
    Some(tagged::decode(body)?.map(|it| it.try_into().expect("it has the tagged format")))
}
