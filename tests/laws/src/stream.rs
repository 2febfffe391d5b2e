use bytes::{BufMut, Bytes, BytesMut};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use quorate_node::{PeerMessage, WireFormat};
use quorate_record::NodeId;
use quorate_transport::{
    DecodeError, FRAME_HEADER_BYTES, FrameError, Hello, Identity, Protocol, decode_peer_message,
    encode_peer_frame, next_frame,
};

use crate::{message::check_encodings, pieces::Pieces, within};

/// The end of a stream of frames.
#[derive(Debug, PartialEq)]
enum End {
    Open { rest: Bytes },
    BadFrame(FrameError),
    BadMessage(DecodeError),
}

/// A stream of frames yields the same messages and the same error however it is split into pieces. Each message obeys the
/// encoding rules of the [`message`](crate::message()) law, and each frame body has exactly one header.
pub fn stream(input: &[u8]) {
    let Some(pieces) = Pieces::of(input) else { return };
    let mut bytes = pieces.whole.to_vec();
    if pieces.flags[0] {
        correct_checksums(&mut bytes);
    }
    let (messages, end) = read([&bytes[..]]);
    assert_eq!(read(pieces.cut(&bytes)), (messages.clone(), end), "in pieces and whole");

    let mut rest = &bytes[..];
    for (body, message) in &messages {
        let frame;
        (frame, rest) = rest.split_at(FRAME_HEADER_BYTES + body.len());
        assert_eq!(frame[FRAME_HEADER_BYTES..], body[..], "the body of {message:?}");
        check_encodings(body, message);
        let mut again = Vec::new();
        encode_peer_frame(message, &mut again).expect("the message fits in a frame");
        // Only the body of a tagged message may differ.
        if message.format() == WireFormat::Base || again[FRAME_HEADER_BYTES..] == body[..] {
            assert_eq!(again, frame, "a second frame for {message:?}");
        }
    }
}

/// Returns the body and the message of each frame, and how the stream ends.
fn read<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Vec<(Bytes, PeerMessage)>, End) {
    let mut buffer = BytesMut::new();
    let mut messages = Vec::new();
    for piece in pieces {
        buffer.put_slice(piece);
        loop {
            // No memory is allocated for the announced length before the body has arrived.
            let body = match within(1024, || next_frame(&mut buffer)) {
                Ok(Some(body)) => body,
                Ok(None) => break,
                Err(error) => return (messages, End::BadFrame(error)),
            };
            match decode_peer_message(&body) {
                Ok(message) => messages.push((body, message)),
                Err(error) => return (messages, End::BadMessage(error)),
            }
        }
    }
    (messages, End::Open { rest: buffer.freeze() })
}

/// Corrects the checksums of all frames, because random input almost never has a valid one.
fn correct_checksums(mut bytes: &mut [u8]) {
    while let Some((header, rest)) = bytes.split_first_chunk_mut::<FRAME_HEADER_BYTES>() {
        let [l0, l1, l2, l3, ..] = *header;
        let len = u32::from_le_bytes([l0, l1, l2, l3]);
        let Ok(len) = usize::try_from(len) else { return };
        let Some((body, rest)) = rest.split_at_mut_checked(len) else { return };
        header[4..].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        bytes = rest;
    }
}

/// Handshake headers are either rejected, or decode to a value that survives re-encoding. An accepted peer is the
/// expected one and supports a known protocol version.
pub fn hello(input: &[u8]) {
    let mut headers = HeaderMap::new();
    for line in input.split(|&byte| byte == b'\n') {
        let mut parts = line.splitn(2, |&byte| byte == b':');
        let (Some(name), Some(value)) = (parts.next(), parts.next()) else { continue };
        let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value.trim_ascii()))
        else {
            continue;
        };
        headers.append(name, value);
    }
    let hello = match Hello::read_headers(&headers) {
        Ok(hello) => hello,
        Err(error) => {
            assert!(!error.to_string().is_empty());
            return;
        }
    };
    let mut again = HeaderMap::new();
    hello.write_headers(&mut again);
    assert_eq!(Hello::read_headers(&again), Ok(hello.clone()));

    let id = |text| NodeId::new(text).expect("a valid id");
    let newest = Protocol::NEWEST;
    let me = Identity { node: id("n2"), incarnation: 1, fingerprint: 7, newest };
    match hello.check(&me, |node| node == id("n1")) {
        Ok(accepted) => {
            assert_eq!((hello.to, hello.fingerprint), (me.node, me.fingerprint));
            assert_eq!((accepted.node, accepted.incarnation), (id("n1"), hello.incarnation));
            assert!(hello.protocols.contains(&accepted.protocol.number()));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}
