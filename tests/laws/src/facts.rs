use std::time::Duration;

use bytes::Bytes;
use quorate_node::Facts;
use quorate_transport::{
    FRAME_HEADER_BYTES, decode_facts, decode_peer_message, encode_facts_frame,
};

use crate::in_proportion;

/// An entry with a tag that is not in use, and one byte of content.
const UNKNOWN_ENTRY: &[u8] = &[0xff, 1, 0, 0, 0, 7];

/// Decoding facts never panics, and allocates memory in proportion to the length of the input.
///
/// Facts are never also a valid message, and appending an unknown entry does not change them. They survive re-encoding, with
/// two exceptions: facts with a trace keep only the trace, and the age of a claim's latest response grows by 1 ms.
pub fn facts(input: &[u8]) {
    let Some(facts) = decode(input) else { return };
    assert!(decode_peer_message(&Bytes::copy_from_slice(input)).is_err(), "also a message");
    let extended = [input, UNKNOWN_ENTRY].concat();
    assert_eq!(decode(&extended).as_ref(), Some(&facts), "with an unknown entry");

    let mut frame = Vec::new();
    encode_facts_frame(&facts, &mut frame).expect("facts fit into a frame");
    assert_eq!(decode(&frame[FRAME_HEADER_BYTES..]), Some(as_received(facts)), "after re-encoding");
}

/// The facts that a peer receives when `sent` is sent.
fn as_received(mut sent: Facts) -> Facts {
    if let Some(trace) = sent.trace {
        return Facts::of_trace(trace);
    }
    for claim in sent.claims.iter_mut().flatten() {
        let rounded_up = claim.answered_ago.map(|ago| ago + Duration::from_millis(1));
        // The largest number on the wire means that there was no response.
        claim.answered_ago = rounded_up.filter(|ago| *ago < Duration::from_millis(u64::MAX));
    }
    sent
}

fn decode(bytes: &[u8]) -> Option<Facts> {
    let body = Bytes::copy_from_slice(bytes);
    in_proportion(bytes, || decode_facts(&body))?.ok()
}
