//! Reads the frames of one segment during recovery.

use quorate_planted::planted;

use super::{Damage, Frame, RecoverOptions, files::Segment, look_ahead::look_ahead};
use crate::log::{frame::frame_bytes, queue::LogAddress};

/// The first sequence number of the next segment.
#[derive(Clone, Copy)]
pub(super) struct Limit {
    pub(super) seq: u64,
    /// Whether a segment file is missing before the next segment.
    pub(super) file_missing: bool,
}

/// The offset at which to start reading a segment, and whether damage has already been found in it.
pub(super) struct Start {
    pub(super) offset: u64,
    pub(super) damaged: bool,
}

/// The result of reading one segment.
pub(super) struct Walk {
    /// The number of frames replayed.
    pub(super) frames: u64,
    pub(super) damages: Vec<Damage>,
    /// The next expected sequence number, if it is known.
    pub(super) expected: Option<u64>,
    /// The highest sequence number that this segment proves was synced.
    pub(super) proven: u64,
    /// The offset at which the valid frames end.
    pub(super) head: u64,
    /// The end of the torn data after `head`, which must be erased. Equal to `head` if there is none.
    pub(super) remains_end: u64,
    pub(super) damaged: bool,
    /// The sequence number and offset of a frame about every [`CHECKPOINT_BYTES`].
    pub(super) checkpoints: Vec<(u64, u64)>,
}

/// The distance between checkpoints.
const CHECKPOINT_BYTES: u64 = 64 * 1024;

impl Walk {
    /// Returns the result for a skipped segment, which is assumed to be full of valid frames.
    pub(super) fn over(segment: &Segment, expected: Option<u64>, limit: Option<Limit>) -> Self {
        let head = segment.window.size();
        let expected = expected.max(limit.map(|limit| limit.seq));
        Self::at(&Start { offset: head, damaged: false }, expected)
    }

    /// Replays the frames after `options.replay_after`, stopping at the first sequence number of the next
    /// segment, if there is one.
    pub(super) fn run(
        segment: &mut Segment,
        start: Start,
        expected: Option<u64>,
        limit: Option<Limit>,
        options: RecoverOptions,
        replay: &mut dyn FnMut(Frame<'_>),
    ) -> Self {
        let mut walk = Self::at(&start, expected);
        let mut offset = start.offset;
        let Some(mut expected) = expected else { return walk };
        walk.checkpoints.push((expected, offset));
        loop {
            // Anything after this point was torn, and then rewritten in the next segment.
            if limit.is_some_and(|limit| limit.seq == expected) {
                break;
            }
            let header = segment.window.header(offset);
            planted!(RecycledFrameAccepted, expected = header.map_or(expected, |stale| stale.seq));
            if let Some(header) = header.filter(|header| header.seq == expected)
                && let Some(payload) = segment.window.payload(offset, &header)
            {
                if expected > options.replay_after {
                    let place = LogAddress { segment: segment.number, offset };
                    let bytes = header.frame_bytes();
                    replay(Frame { seq: expected, kind: header.kind, payload, place, bytes });
                    walk.frames += 1;
                }
                walk.proven = walk.proven.max(header.synced_through());
                if walk.checkpoints.last().is_none_or(|(_, at)| offset - at >= CHECKPOINT_BYTES) {
                    walk.checkpoints.push((expected, offset));
                }
                expected += 1;
                offset += frame_bytes(u64::from(header.len));
                continue;
            }
            let skip = header.map_or(8, |header| frame_bytes(u64::from(header.len)));
            let is_synced = limit.is_some() || options.known_synced >= expected;
            let ahead = look_ahead(
                segment,
                offset,
                skip,
                expected,
                limit.map(|limit| limit.seq),
                is_synced,
            );
            walk.proven = walk.proven.max(ahead.proven);
            let (at, seq) = match (ahead.candidate, limit) {
                (Some(candidate), _) if is_synced || ahead.proven >= expected => candidate,
                // This segment is intact: the missing frames were in the missing file.
                (None, Some(limit)) if limit.file_missing && ahead.remains_end <= offset => break,
                (_, Some(limit)) => {
                    let len = segment.window.size().saturating_sub(offset);
                    walk.damages.push(Damage {
                        segment: segment.number,
                        offset,
                        len,
                        first_seq: expected,
                        last_seq: limit.seq - 1,
                    });
                    expected = limit.seq;
                    break;
                }
                (_, None) => {
                    walk.remains_end = ahead.remains_end;
                    break;
                }
            };
            walk.damages.push(Damage {
                segment: segment.number,
                offset,
                len: at - offset,
                first_seq: expected,
                last_seq: seq - 1,
            });
            walk.damaged = true;
            offset = at;
            expected = seq;
        }
        walk.expected = Some(expected);
        walk.head = offset;
        walk.remains_end = walk.remains_end.max(offset);
        walk
    }

    fn at(start: &Start, expected: Option<u64>) -> Self {
        Self {
            frames: 0,
            damages: Vec::new(),
            expected,
            proven: 0,
            head: start.offset,
            remains_end: start.offset,
            damaged: start.damaged,
            checkpoints: Vec::new(),
        }
    }
}
