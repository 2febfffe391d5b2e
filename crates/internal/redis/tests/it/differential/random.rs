//! The commands that pick elements at random. The two sides may pick different ones, but only from the collection.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{generate::Request, request};
use crate::frame::{Frame, words};

/// For a random command, the request that lists its collection, and the number of strings for each element in that list.
fn listing_for(random: &Request) -> Option<(Request, usize)> {
    let key = random.get(1)?;
    Some(match &random[0][..] {
        b"SPOP" | b"SRANDMEMBER" => (request("SMEMBERS", key, []), 1),
        b"HRANDFIELD" => (request("HGETALL", key, []), 2),
        b"ZRANDMEMBER" => (request("ZRANGE", key, words("0 -1 WITHSCORES")), 2),
        _ => return None,
    })
}

/// Inserts a listing before each random command.
pub(super) fn with_listings(step: &[Request]) -> Vec<Request> {
    let both = |it: &Request| [listing_for(it).map(|(listing, _)| listing), Some(it.clone())];
    step.iter().flat_map(both).flatten().collect()
}

/// Blanks the elements in the reply to a random command, if they are a valid choice from `listing`. Its shape stays.
pub(super) fn normalize(request: &Request, reply: &mut Frame, listing: &Frame) {
    let Some((_, listed_width)) = listing_for(request) else { return };
    let listed = strings(listing);
    let picked = strings(reply);
    let width = if request.len() > 3 { 2 } else { 1 };
    let is_listed = |it: &[Bytes]| listed.chunks(listed_width).any(|all| all.starts_with(it));
    let may_repeat = request.get(2).is_some_and(|count| count.starts_with(b"-"));
    let has_repeats = picked.chunks(width).collect::<BTreeSet<_>>().len() < picked.len() / width;
    if picked.chunks(width).all(is_listed) && (may_repeat || !has_repeats) {
        blank(reply);
    }
}

fn is_string(frame: &Frame) -> bool {
    matches!(frame.kind, b'$' | b',')
}

fn strings(frame: &Frame) -> Vec<Bytes> {
    if is_string(frame) {
        vec![frame.text.clone()]
    } else {
        frame.items.iter().flat_map(strings).collect()
    }
}

fn blank(frame: &mut Frame) {
    if is_string(frame) {
        frame.text = "a valid choice".into();
    }
    frame.items.iter_mut().for_each(blank);
}
