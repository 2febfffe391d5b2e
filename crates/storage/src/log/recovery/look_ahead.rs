//! Scans past an invalid frame to determine whether it had been synced.

use super::files::Segment;
use crate::log::frame::{HEADER_BYTES, frame_bytes};

/// The findings of a scan past an invalid frame.
pub(super) struct Ahead {
    /// The offset and sequence number of the first valid frame that can follow the invalid one.
    pub(super) candidate: Option<(u64, u64)>,
    /// The highest sequence number that the later frames prove was synced.
    pub(super) proven: u64,
    /// The end offset of the data that was written to this segment.
    pub(super) remains_end: u64,
}

/// The length of a run of zeros that the scan skips in one step.
const ZERO_RUN_BYTES: u64 = 4096;

/// Scans past the invalid frame at offset `bad`, which should have had the sequence number `expected`. If that frame
/// `is_synced`, the scan ends at the first valid one.
pub(super) fn look_ahead(
    segment: &mut Segment,
    bad: u64,
    skip: u64,
    expected: u64,
    limit: Option<u64>,
    is_synced: bool,
) -> Ahead {
    let window = &mut segment.window;
    let mut ahead = Ahead { candidate: None, proven: 0, remains_end: bad };
    // If the file was not recycled, every nonzero byte was written to this segment.
    let only_zeros_behind = segment.header.is_none_or(|header| !header.recycled);
    let size = window.size();
    if skip > 8 {
        ahead.remains_end = bad + skip;
    } else if window.looks_like_frame(bad, expected) {
        ahead.remains_end = (bad + HEADER_BYTES as u64).min(size);
    }
    let mut offset = bad;
    let mut step = skip;
    let mut step_is_zero = false;
    while offset < size {
        if only_zeros_behind && !step_is_zero {
            let len = step.min(size - offset);
            let bytes = window.bytes(offset, len).expect("within the file");
            if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
                ahead.remains_end = ahead.remains_end.max(offset + last as u64 + 1);
            }
        }
        offset += step;
        if offset >= size {
            break;
        }
        step = 8;
        step_is_zero =
            offset.is_multiple_of(ZERO_RUN_BYTES) && window.is_zero(offset, ZERO_RUN_BYTES);
        if step_is_zero {
            // No header can start here: its first eight bytes include the kind, which is never zero.
            step = ZERO_RUN_BYTES;
            continue;
        }
        let Some(header) = window.header(offset) else { continue };
        step = frame_bytes(u64::from(header.len));
        ahead.remains_end = ahead.remains_end.max(offset + step);
        if window.payload(offset, &header).is_none() {
            continue;
        }
        // If the gap is too small to hold the skipped frames, these bytes are part of a payload that only looks like
        // a frame.
        let room = (offset - bad) / HEADER_BYTES as u64;
        let fits = header.seq > expected && header.seq - expected <= room;
        if !fits || limit.is_some_and(|limit| header.seq >= limit) {
            continue;
        }
        ahead.proven = ahead.proven.max(header.synced_through());
        ahead.candidate = ahead.candidate.or(Some((offset, header.seq)));
        if is_synced || ahead.proven >= expected {
            break;
        }
    }
    ahead
}
