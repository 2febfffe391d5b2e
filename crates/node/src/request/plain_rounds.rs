//! Limits the time that a plain request spends in a round (`docs/design/rounds.md`).
//!
//! A plain request joins the rounds of its key if their promises keep rejecting its write, or its blocking read repair. It must not
//! fail because of them. So its round ends early enough for a write to start again, and for a read to return its first responses.

use std::time::{Duration, Instant};

use quorate_quorum::Quorum;
use quorate_record::Key;

use super::header::Header;
use crate::{
    Reply,
    context::{Context, quorums::Resize},
};

/// The time that a plain write gets after a round, if the timeout is short. Distances do not cover its syncs and queues.
const MIN_PLAIN_WRITE_TIME: Duration = Duration::from_millis(50);

// These times are in round trips, and include a margin.
const TWO_PHASES: f64 = 2.5;
/// A plain write that rounds outbid tries up to four versions.
const FOUR_PHASES: f64 = 4.5;
/// The way to the key's coordinator and back, the running round, and one that has to ask for promises.
const SLOW_ROUND: f64 = 5.5;
/// With a shorter timeout, a write would often get through neither its round nor the plain write that follows.
const MIN_TIMEOUT_FOR_ROUND: f64 = 7.0;

/// What a client's request needs again once its round has ended.
#[derive(Debug)]
pub(crate) enum BeforeRound {
    /// The reply from the first responses of a read. A plain read returns it if the round fails.
    Read { first: Box<Reply>, is_plain: bool },
    /// A plain write, which starts again if the round fails.
    PlainWrite { header: Header, wait_for_owners: bool },
}

impl BeforeRound {
    pub(crate) fn resize(&mut self, resize: Resize) {
        if let Self::PlainWrite { header, .. } = self {
            header.quorum = resize.quorum(header.quorum);
        }
    }
}

/// When the round of a plain write must have ended, so that the write can start again; `None` if it has no chance by then.
pub(crate) fn write_round_deadline(header: &Header, cx: &Context<'_>) -> Option<Instant> {
    let timeout = header.timeout();
    let round_trip = round_trip(&header.key, header.quorum, cx);
    let time = |round_trips| round_trip.mul_f64(round_trips);
    let for_distance =
        timeout.saturating_sub(time(SLOW_ROUND)).clamp(time(TWO_PHASES), time(FOUR_PHASES));
    let for_load = MIN_PLAIN_WRITE_TIME.clamp(timeout / 4, timeout / 2);
    let deadline = header.deadline.checked_sub(for_distance.max(for_load))?;
    (timeout >= time(MIN_TIMEOUT_FOR_ROUND) && cx.now.instant + time(TWO_PHASES) < deadline)
        .then_some(deadline)
}

/// When the round of a plain read must have ended, which leaves time for the way to the client; `None` if it has no chance by then.
/// Its promises would only reject the plain writes of the key.
pub(crate) fn read_round_deadline(header: &Header, cx: &Context<'_>) -> Option<Instant> {
    let deadline = header.deadline - header.timeout() / 8;
    (cx.now.instant + two_round_trips(&header.key, header.quorum, cx) < deadline)
        .then_some(deadline)
}

fn two_round_trips(key: &Key, quorum: Quorum, cx: &Context<'_>) -> Duration {
    if cx.distances.are_all_near() {
        return Duration::ZERO;
    }
    round_trip(key, quorum, cx).mul_f64(TWO_PHASES)
}

/// The round trip to the nearest W owners. It is zero within a data center.
fn round_trip(key: &Key, quorum: Quorum, cx: &Context<'_>) -> Duration {
    let owners = cx.owners(quorate_ring::token(key.as_bytes())).into_iter();
    let up = owners.filter(|it| !cx.is_marked_down(*it));
    let mut round_trips: Vec<Duration> = up.map(|it| cx.distances.to(it)).collect();
    round_trips.sort_unstable();
    round_trips.truncate(quorum.w());
    round_trips.pop().unwrap_or_default()
}
