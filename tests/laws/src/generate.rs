//! Builds valid peer messages from arbitrary bytes.

mod base;
mod fields;
mod layout;
mod tagged;

use std::time::Duration;

use arbitrary::{Result, Unstructured};
use quorate_node::{PeerMessage, WireFormat};

/// Builds the message that [`any_message`](crate::any_message) checks for this input. Returns `None` if the input is
/// too short.
#[must_use]
pub fn generate_message(input: &[u8]) -> Option<PeerMessage> {
    message(&mut Unstructured::new(input)).ok()
}

fn message(input: &mut Unstructured<'_>) -> Result<PeerMessage> {
    let (flags, id): (u8, u64) = input.arbitrary()?;
    let is_request = flags & 0x01 != 0;
    let is_tagged = flags & 0x80 != 0;
    Ok(if is_request {
        let time_left = Duration::from_nanos(input.arbitrary()?);
        let body = if is_tagged { tagged::request(input)? } else { base::request(input)? };
        PeerMessage::Request { id, time_left, body }
    } else {
        let fence = input.arbitrary()?;
        let (format, body) = if is_tagged {
            (WireFormat::Tagged, tagged::response(input)?)
        } else {
            (WireFormat::Base, base::response(input)?)
        };
        PeerMessage::Response { id, fence, format, body }
    })
}
