//! Finds the parts of a new value that an old one already has.
//!
//! Both values are read from the start, at the speed of `memcmp`. After a mismatch, a few bytes of the new value (an *anchor*) are
//! searched for near the current position in the old one. Each failure doubles the distance of the anchor and the width of the
//! search, so an edit takes time in proportion to its size, and no index of the old value is needed.

use bytes::Bytes;
use memchr::memmem::{self, Finder};

use super::{MAX_PIECES, Piece};

/// The width of a search on each side, as a multiple of the distance from the mismatch to the end of the anchor.
const WIDTH_FACTOR: usize = 8;
/// After this many matches, and each time that their number has doubled, the whole old value is searched.
const FIRST_FULL_SEARCH: usize = 8;
/// The length of the anchor of such a search, as a multiple of the usual one.
const LONG_ANCHOR_FACTOR: usize = 8;
/// Equal bytes are skipped in blocks of this size.
const BLOCK_BYTES: usize = 512;

pub(super) struct Matcher<'a> {
    old: &'a [u8],
    new: &'a Bytes,
    anchor_bytes: usize,
    /// The end of the last copy in `old`.
    old_at: usize,
    /// The number of bytes of `new` that `pieces` cover.
    new_at: usize,
    pieces: Vec<Piece>,
}

/// The positions of the same bytes in both values.
struct Match {
    old_at: usize,
    new_at: usize,
}

impl<'a> Matcher<'a> {
    pub(super) fn new(old: &'a [u8], new: &'a Bytes, anchor_bytes: usize) -> Self {
        let anchor_bytes = anchor_bytes.max(1);
        Self { old, new, anchor_bytes, old_at: 0, new_at: 0, pieces: Vec::new() }
    }

    /// Returns the pieces of the new value.
    pub(super) fn run(mut self) -> Vec<Piece> {
        // Each match adds up to two pieces, and the rest of the value one more.
        for count in 0..(MAX_PIECES - 1) / 2 {
            let searches_everywhere = count >= FIRST_FULL_SEARCH && count.is_power_of_two();
            let found = searches_everywhere.then(|| self.search_everywhere()).flatten();
            let Some(Match { old_at, new_at }) = found.or_else(|| self.search_nearby()) else {
                break;
            };
            let before = common_suffix(&self.old[..old_at], &self.new[self.new_at..new_at]);
            let after = common_prefix(&self.old[old_at..], &self.new[new_at..]);
            self.insert_up_to(new_at - before);
            self.pieces.push(Piece::Copy(old_at - before..old_at + after));
            self.old_at = old_at + after;
            self.new_at = new_at + after;
        }
        self.insert_up_to(self.new.len());
        self.pieces
    }

    fn insert_up_to(&mut self, end: usize) {
        if end > self.new_at {
            self.pieces.push(Piece::Insert(self.new.slice(self.new_at..end)));
        }
    }

    /// Many matches suggest that similar elements are compared with the wrong counterparts, and the right ones are far away.
    fn search_everywhere(&self) -> Option<Match> {
        let anchor = self.new[self.new_at..].get(..LONG_ANCHOR_FACTOR * self.anchor_bytes)?;
        Some(Match { old_at: memmem::find(self.old, anchor)?, new_at: self.new_at })
    }

    fn search_nearby(&self) -> Option<Match> {
        let max_skipped = (self.new.len() - self.new_at).checked_sub(self.anchor_bytes)?;
        let mut distance = 0;
        loop {
            let skipped = distance.min(max_skipped);
            let width = WIDTH_FACTOR * (distance + self.anchor_bytes);
            if let Some(old_at) = self.find_anchor(skipped, width) {
                return Some(Match { old_at, new_at: self.new_at + skipped });
            }
            if skipped == max_skipped && width >= self.old.len() {
                return None;
            }
            distance = (2 * distance).max(self.anchor_bytes);
        }
    }

    /// The position in the old value of the anchor that starts `skipped` bytes after the mismatch.
    fn find_anchor(&self, skipped: usize, width: usize) -> Option<usize> {
        let anchor = &self.new[self.new_at + skipped..][..self.anchor_bytes];
        // Repetitive data matches in many places. Most edits keep the length, so try that one first.
        let aligned = self.old_at + skipped;
        if self.old.get(aligned..).is_some_and(|rest| rest.starts_with(anchor)) {
            return Some(aligned);
        }
        let finder = Finder::new(anchor);
        let end = self.old.len();
        let ahead = self.old_at..end.min(self.old_at + width);
        // An earlier match in repetitive data may have jumped too far.
        let behind = self.old_at.saturating_sub(width)..end.min(self.old_at + self.anchor_bytes);
        [ahead, behind].into_iter().find_map(|it| Some(it.start + finder.find(&self.old[it])?))
    }
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let blocks = one.as_chunks::<BLOCK_BYTES>().0.iter().zip(other.as_chunks::<BLOCK_BYTES>().0);
    let len = BLOCK_BYTES * blocks.take_while(|(a, b)| a == b).count();
    len + one[len..].iter().zip(&other[len..]).take_while(|(a, b)| a == b).count()
}

fn common_suffix(one: &[u8], other: &[u8]) -> usize {
    one.iter().rev().zip(other.iter().rev()).take_while(|(a, b)| a == b).count()
}
