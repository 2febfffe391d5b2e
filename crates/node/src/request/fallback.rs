//! Decides when a default request gives up atomicity, so that it succeeds wherever a plain one would (decision 62).
//!
//! | The atomic attempt | The request |
//! |---|---|
//! | cannot succeed, because owners are down or the timeout allows only one round trip | starts as a plain write |
//! | gets too few versions | starts again as a plain write |
//! | has sent its record, and too few owners store it | counts the hints of fallbacks |
//! | is a write that fails in a round, or is still waiting when only the time for a plain write is left | starts again as a plain write |
//! | is a read whose write-back or round fails | returns what its first responses have shown |

use std::time::{Duration, Instant};

use quorate_quorum::Quorum;
use quorate_record::Key;

use super::{
    KeyRequest,
    header::{Header, Mode},
    participants::participants,
};
use crate::{
    Reply,
    context::{Context, quorums::Resize},
};

/// How a default request continues if its round fails.
#[derive(Debug)]
pub(super) enum Fallback {
    /// With this reply.
    Read(Box<Reply>),
    /// As a plain write with this header.
    Write { header: Header, wait_for_owners: bool },
}

impl Fallback {
    pub(super) fn resize(&mut self, resize: Resize) {
        if let Self::Write { header, .. } = self {
            header.quorum = resize.quorum(header.quorum);
        }
    }
}

/// Whether a default write should not even try to be atomic.
pub(super) fn skips_atomic_write(header: &Header, cx: &Context<'_>) -> bool {
    header.mode == Mode::Default
        && (header.time_left(cx.now.instant) < two_round_trips(&header.key, header.quorum, cx)
            || needs_fallbacks(header, cx))
}

/// Whether a default write has too little time for its two round trips.
pub(crate) fn lacks_time(write: &KeyRequest, cx: &Context<'_>) -> bool {
    write.mode == Mode::Default && write.timeout < two_round_trips(&write.key, write.quorum, cx)
}

/// When the round of a default write must have ended; `None` if it has no chance by then. A plain write that follows a round often
/// needs a second version, and so two round trips.
pub(super) fn write_round_deadline(header: &Header, cx: &Context<'_>) -> Option<Instant> {
    let needed = two_round_trips(&header.key, header.quorum, cx);
    let deadline = header.deadline.checked_sub(needed.max(header.timeout() / 4))?;
    (cx.now.instant + needed < deadline).then_some(deadline)
}

/// When the round of a default read must have ended. The rest is for the way to the client.
pub(super) fn read_round_deadline(header: &Header) -> Instant {
    header.deadline - header.timeout() / 8
}

/// Whether too many owners are marked down, and other nodes can stand in for them.
fn needs_fallbacks(header: &Header, cx: &Context<'_>) -> bool {
    if !header.quorum.sloppy() {
        return false;
    }
    let nodes = participants(&header.key, header.quorum, true, cx);
    let is_up = |node: &_| !cx.is_marked_down(*node);
    !nodes.has_write_quorum(is_up) && nodes.fallbacks().iter().any(is_up)
}

/// The time for two round trips to the nearest W owners, with a margin. It is zero within a data center.
fn two_round_trips(key: &Key, quorum: Quorum, cx: &Context<'_>) -> Duration {
    if cx.distances.are_all_near() {
        return Duration::ZERO;
    }
    let owners = cx.owners(quorate_ring::token(key.as_bytes())).into_iter();
    let up = owners.filter(|it| !cx.is_marked_down(*it));
    let mut round_trips: Vec<Duration> = up.map(|it| cx.distances.to(it)).collect();
    round_trips.sort_unstable();
    round_trips.truncate(quorum.w());
    round_trips.pop().unwrap_or_default() * 5 / 2
}
