use quorate_layout::EpochState;

use crate::in_proportion;

/// Decoding a node's layout state never panics, and allocates memory in proportion to the length of the input.
///
/// A state has several encodings, because the decoder sorts lists and drops duplicates from sets and maps. Re-encoding gives
/// bytes that are no longer than the input and decode to the same state. An encoding is rejected if its last byte is missing,
/// or if a byte follows it.
pub fn epoch_state(input: &[u8]) {
    let Some(state) = decode(input) else { return };
    let again = state.encode();
    assert!(again.len() <= input.len(), "a shorter encoding of {state:?}");
    assert_eq!(decode(&again), Some(state), "after re-encoding");
    assert_eq!(decode(&input[..input.len() - 1]), None, "without the last byte");
    assert_eq!(decode(&[input, &[0]].concat()), None, "with a trailing byte");
}

fn decode(bytes: &[u8]) -> Option<EpochState> {
    in_proportion(bytes, || EpochState::decode(bytes)).ok()
}
