//! Framing: splits a byte stream into messages. The module does no I/O, so the simulator can use it
//! too.

use bytes::{Buf, Bytes, BytesMut};
use quorate_planted::planted;
use quorate_protocol::{Facts, PeerMessage};
use quorate_record::{MAX_ENCODED_BYTES, internal::MAX_LARGE_ENCODED_BYTES};

use crate::{encode_peer_message, facts::encode_facts};

/// The maximum size of a frame's body, in bytes: enough for the largest record plus the rest of its
/// message. A [`Stream`](crate::Stream) between nodes allows more, for the internal records of large transactions.
pub const MAX_FRAME_BYTES: usize = 8 * 1024 * 1024 + 64 * 1024;
const _: () = assert!(MAX_ENCODED_BYTES + 1024 < MAX_FRAME_BYTES);

/// The maximum size of a frame's body with a journal, a root or a page.
pub(crate) const MAX_LARGE_FRAME_BYTES: usize = (64 << 20) + (128 << 10);
const _: () = assert!(MAX_LARGE_ENCODED_BYTES + 1024 < MAX_LARGE_FRAME_BYTES);

/// The size of a frame header, in bytes. The header holds the body's length and then its CRC-32,
/// each as a little-endian `u32`.
pub const FRAME_HEADER_BYTES: usize = 8;

/// The size of the length prefix that every frame starts with, in bytes.
pub(crate) const LENGTH_BYTES: usize = 4;

/// A framing error. The rest of the stream cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame's length is zero or greater than [`MAX_FRAME_BYTES`].
    #[error("a frame of {len_bytes} bytes; the length must be 1 to {MAX_FRAME_BYTES}")]
    BadLength {
        /// The length in the frame header.
        len_bytes: u32,
    },
    /// The frame's body does not match its checksum.
    #[error("a frame's CRC is {computed:08x}, its header says {stated:08x}")]
    BadCrc {
        /// The CRC-32 of the received body.
        computed: u32,
        /// The CRC-32 in the header.
        stated: u32,
    },
    /// The frame's authentication tag is invalid: frames were modified, replayed, reordered or
    /// dropped in transit. This occurs only on connections authenticated with a cluster secret.
    #[error("a frame's seal is wrong: a frame was modified, replayed, reordered or dropped")]
    BadSeal,
}

/// Encodes a message as a frame and appends it to `out`.
///
/// # Errors
/// Returns the size of the message if it exceeds [`MAX_FRAME_BYTES`]. `out` is then left unchanged.
///
/// # Panics
/// Under the same conditions as [`encode_peer_message`].
pub fn encode_peer_frame(message: &PeerMessage, out: &mut Vec<u8>) -> Result<(), usize> {
    frame(|out| encode_peer_message(message, out), MAX_FRAME_BYTES, out)
}

/// Like [`encode_peer_frame`], with the limit of a stream between nodes.
#[doc(hidden)]
pub fn encode_large_peer_frame(message: &PeerMessage, out: &mut Vec<u8>) -> Result<(), usize> {
    frame(|out| encode_peer_message(message, out), MAX_LARGE_FRAME_BYTES, out)
}

/// Encodes [`Facts`], the metadata that a node sends between messages, as a frame and appends it to
/// `out`.
///
/// # Errors
/// Returns the size of the encoded metadata if it exceeds [`MAX_FRAME_BYTES`]. `out` is then left
/// unchanged.
pub fn encode_facts_frame(facts: &Facts, out: &mut Vec<u8>) -> Result<(), usize> {
    frame(|out| encode_facts(facts, out), MAX_FRAME_BYTES, out)
}

/// Appends a checksummed frame to `out`. `encode` writes its body.
pub(crate) fn frame(
    encode: impl FnOnce(&mut Vec<u8>),
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<(), usize> {
    let header_at = out.len();
    let body_at = header_at + FRAME_HEADER_BYTES;
    append_body(encode, FRAME_HEADER_BYTES, max_bytes, out)?;
    let crc = crc32fast::hash(&out[body_at..]);
    out[header_at + LENGTH_BYTES..body_at].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

/// Appends a header of `header_bytes` bytes and the body that `encode` writes. Only the length
/// field of the header is filled in.
pub(crate) fn append_body(
    encode: impl FnOnce(&mut Vec<u8>),
    header_bytes: usize,
    max_bytes: usize,
    out: &mut Vec<u8>,
) -> Result<(), usize> {
    let header_at = out.len();
    out.resize(header_at + header_bytes, 0);
    let body_at = out.len();
    encode(out);
    let body_bytes = out.len() - body_at;
    let len = match u32::try_from(body_bytes) {
        Ok(len) if body_bytes <= max_bytes => len,
        _ => {
            out.truncate(header_at);
            return Err(body_bytes);
        }
    };
    out[header_at..header_at + LENGTH_BYTES].copy_from_slice(&len.to_le_bytes());
    Ok(())
}

/// Removes the first frame from `buffer` and returns its body, or `None` if the frame is not
/// complete yet.
///
/// The body shares memory with the buffer.
///
/// # Errors
/// [`FrameError`] if the frame's length or checksum is invalid. The rest of the stream cannot be
/// read after that.
pub fn next_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    next_frame_within(buffer, MAX_FRAME_BYTES)
}

/// Like [`next_frame`], with the limit of a stream between nodes.
#[doc(hidden)]
pub fn next_large_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    next_frame_within(buffer, MAX_LARGE_FRAME_BYTES)
}

fn next_frame_within(buffer: &mut BytesMut, max_bytes: usize) -> Result<Option<Bytes>, FrameError> {
    let Some(header) = Header::read(buffer, max_bytes)? else { return Ok(None) };
    if buffer.len() < FRAME_HEADER_BYTES + header.body_bytes {
        return Ok(None);
    }
    buffer.advance(FRAME_HEADER_BYTES);
    let body = buffer.split_to(header.body_bytes).freeze();
    let computed = crc32fast::hash(&body);
    planted!(FrameNotChecked, return Ok(Some(body)));
    if computed != header.crc {
        return Err(FrameError::BadCrc { computed, stated: header.crc });
    }
    Ok(Some(body))
}

/// Returns how many bytes to read next. This is `chunk`, unless more than that is needed to
/// complete the frame at the start of `buffer`. `frame_bytes` is the total size of that frame.
///
/// Reads larger than `chunk` are limited to a multiple of the amount already received, so a peer cannot
/// cause a large allocation just by declaring a large length. If this is called only after
/// [`next_frame`] returned `None`, the buffer holds at most one frame plus `chunk` bytes.
pub(crate) fn wanted_bytes(buffer: &BytesMut, chunk: usize, frame_bytes: Option<usize>) -> usize {
    /// Each growth copies the buffer on the event loop. With doubling, a frame would touch up to four times its size.
    const GROWTH: usize = 16;
    let missing = frame_bytes.unwrap_or(0).saturating_sub(buffer.len());
    if buffer.len() < chunk {
        return chunk;
    }
    // Beyond the size of an ordinary frame, the buffer only doubles.
    let step = (GROWTH * buffer.len()).min(MAX_FRAME_BYTES.max(buffer.len()));
    missing.min(step).max(chunk)
}

/// The total size of the frame at the start of `buffer`, or `None` if its header is incomplete.
pub(crate) fn frame_bytes(buffer: &[u8]) -> Result<Option<usize>, FrameError> {
    Ok(Header::read(buffer, MAX_LARGE_FRAME_BYTES)?
        .map(|header| FRAME_HEADER_BYTES + header.body_bytes))
}

struct Header {
    body_bytes: usize,
    crc: u32,
}

impl Header {
    fn read(buffer: &[u8], max_bytes: usize) -> Result<Option<Self>, FrameError> {
        let Some(&[l0, l1, l2, l3, c0, c1, c2, c3]) = buffer.first_chunk() else { return Ok(None) };
        let len_bytes = u32::from_le_bytes([l0, l1, l2, l3]);
        let crc = u32::from_le_bytes([c0, c1, c2, c3]);
        match usize::try_from(len_bytes) {
            Ok(body_bytes) if (1..=max_bytes).contains(&body_bytes) => {
                Ok(Some(Self { body_bytes, crc }))
            }
            _ => Err(FrameError::BadLength { len_bytes }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_protocol::{PeerRequest, PeerResponse, WireFormat};
    use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};

    use super::*;
    use crate::decode_peer_message;

    fn messages() -> Vec<PeerMessage> {
        let time_left = Duration::from_millis(800);
        let key = Key::new("cat").unwrap();
        vec![
            PeerMessage::Request { id: 1, time_left, body: PeerRequest::Ping { wall_ms: 5 } },
            PeerMessage::Response {
                id: 2,
                fence: 0,
                format: WireFormat::Base,
                body: PeerResponse::Found(None),
            },
            PeerMessage::Request {
                id: 3,
                time_left,
                body: PeerRequest::Get { key, from_hints: false, known: None },
            },
        ]
    }

    fn stream(messages: &[PeerMessage]) -> Vec<u8> {
        let mut bytes = Vec::new();
        messages.iter().for_each(|message| encode_peer_frame(message, &mut bytes).unwrap());
        bytes
    }

    fn drain(buffer: &mut BytesMut) -> Result<Vec<PeerMessage>, FrameError> {
        let mut messages = Vec::new();
        while let Some(body) = next_frame(buffer)? {
            messages.push(decode_peer_message(&body).unwrap());
        }
        Ok(messages)
    }

    #[test]
    fn the_bytes_of_a_frame_are_frozen() {
        let time_left = Duration::from_secs(1);
        let body = PeerRequest::Ping { wall_ms: 2 };
        let ping = PeerMessage::Request { id: 1, time_left, body };
        let mut bytes = Vec::new();
        encode_peer_frame(&ping, &mut bytes).unwrap();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let body = concat!("01", "0100000000000000", "00ca9a3b00000000", "0200000000000000");
        assert_eq!(hex, format!("19000000{CRC}{body}"));
    }
    const CRC: &str = "925171bb";

    #[test]
    fn a_stream_may_be_cut_anywhere() {
        let bytes = stream(&messages());
        for cut in 0..=bytes.len() {
            let mut buffer = BytesMut::from(&bytes[..cut]);
            let mut got = drain(&mut buffer).unwrap();
            buffer.extend_from_slice(&bytes[cut..]);
            got.extend(drain(&mut buffer).unwrap());
            assert_eq!(got, messages(), "cut at {cut}");
            assert!(buffer.is_empty());
        }
        let mut buffer = BytesMut::new();
        let mut got = Vec::new();
        for byte in bytes {
            buffer.extend_from_slice(&[byte]);
            got.extend(drain(&mut buffer).unwrap());
        }
        assert_eq!(got, messages());
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let bytes = stream(&messages()[..1]);
        for at in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[at / 8] ^= 1 << (at % 8);
            let outcome = next_frame(&mut BytesMut::from(&bad[..]));
            assert!(!matches!(outcome, Ok(Some(_))), "bit {at}");
        }
    }

    #[test]
    fn impossible_lengths_are_refused_by_the_header_alone() {
        let too_long = u32::try_from(MAX_FRAME_BYTES).unwrap() + 1;
        for len_bytes in [0, too_long, u32::MAX] {
            let mut buffer = BytesMut::from(&len_bytes.to_le_bytes()[..]);
            buffer.extend_from_slice(&[0; 4]);
            assert_eq!(next_frame(&mut buffer), Err(FrameError::BadLength { len_bytes }));
        }
    }

    #[test]
    fn reads_grow_with_the_received_bytes_and_not_with_the_declared_length() {
        const CHUNK: usize = 64;
        let wanted =
            |buffer: &BytesMut| wanted_bytes(buffer, CHUNK, frame_bytes(buffer).ok().flatten());
        let len = u32::try_from(MAX_FRAME_BYTES).unwrap();
        let mut buffer = BytesMut::from(&len.to_le_bytes()[..]);
        assert_eq!(wanted(&buffer), CHUNK);
        buffer.extend_from_slice(&[0; 4]);
        assert_eq!(wanted(&buffer), CHUNK);
        buffer.extend_from_slice(&[0; 1000]);
        assert_eq!(wanted(&buffer), 16 * 1008);
        buffer.extend_from_slice(&vec![0; MAX_FRAME_BYTES - 1010]);
        assert_eq!(wanted(&buffer), CHUNK);
    }

    #[test]
    fn a_message_that_fits_in_no_frame_leaves_the_output_as_it_was() {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        let version = Version { timestamp: Timestamp::ZERO, writer };
        let record = Record::live(version, vec![0; 5 * 1024 * 1024]);
        let records = vec![(Key::new("k").unwrap(), record); 2];
        let message = PeerMessage::Response {
            id: 1,
            fence: 0,
            format: WireFormat::Base,
            body: PeerResponse::Fetched(records),
        };
        let mut out = vec![1, 2, 3];
        assert!(encode_peer_frame(&message, &mut out).unwrap_err() > MAX_FRAME_BYTES);
        assert_eq!(out, [1, 2, 3]);
    }

    #[test]
    fn a_large_declared_length_allocates_no_more_than_an_ordinary_frame() {
        let buffer = BytesMut::zeroed(4 << 20);
        assert_eq!(wanted_bytes(&buffer, 64, Some(MAX_LARGE_FRAME_BYTES)), MAX_FRAME_BYTES);
    }
}
