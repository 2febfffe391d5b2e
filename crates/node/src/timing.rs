//! The durations of failure handling that depend on each other.
//!
//! A node reacts to an unresponsive peer in stages, and the cheaper a mistake, the earlier the stage. Reads hedge, then operations move
//! to another coordinator, and only much later is the peer marked down. The durations derive from [`HEDGE_DELAY`],
//! [`TAKEOVER_PATIENCE`] and the default [`PING_INTERVAL`]. Callers add round trips where distance matters.

use std::time::Duration;

use quorate_membership::{DOWN_AFTER, PING_INTERVAL};

/// The longest timeout of a request, and the longest wait of a long poll.
pub(crate) const MAX_REQUEST_DURATION: Duration = Duration::from_secs(60);

// Hedging.

/// How long a read waits for a replica before it asks another one, until a response time has been measured.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(20);
/// How often an overdue read that cannot hedge is checked.
pub(crate) const HEDGE_RECHECK_INTERVAL: Duration = HEDGE_DELAY;
/// A round waits this long for the local record. If the disk is slower, the other owners send theirs.
pub(crate) const OWN_READ_TIMEOUT: Duration = HEDGE_DELAY;
/// A read without a budget for hedges waits this much longer, and then hedges if its replica hangs.
pub(crate) const DELAY_WITHOUT_BUDGET: Duration = HEDGE_DELAY.saturating_mul(2);
/// A peer that responds to nothing for less than this may only be overloaded.
pub(crate) const MAX_BUSY_TIME: Duration = HEDGE_DELAY.saturating_mul(5);

const _: () = assert!(
    HEDGE_RECHECK_INTERVAL.as_millis() < DELAY_WITHOUT_BUDGET.as_millis(),
    "a hedge would be late"
);
const _: () = assert!(
    DELAY_WITHOUT_BUDGET.as_millis() < MAX_BUSY_TIME.as_millis(),
    "reads hedge before they avoid a peer"
);

// Taking over from a coordinator, a delegate or the holder of a lock.

/// A coordinator is pinged after this plus a round trip, and has this plus two round trips to respond.
pub(crate) const TAKEOVER_PATIENCE: Duration = Duration::from_millis(35);
/// How often the operations and transactions that run at other nodes are checked.
pub(crate) const TAKEOVER_CHECK_INTERVAL: Duration = fraction(HEDGE_DELAY, 1, 2);
/// Work that makes no progress at a responsive node moves to another one after this fraction of the timeout.
pub(crate) const PATIENCE_DIVISOR: u32 = 8;
/// How long a peer is passed over after it has rejected an operation. Trying it again costs only a round trip.
pub(crate) const AVOID_AFTER_REJECTION: Duration = fraction(PING_INTERVAL, 1, 2);
/// How long a peer is passed over after an operation has timed out there. Trying it again may cost a request.
pub(crate) const AVOID_AFTER_TIMEOUT: Duration = fraction(DOWN_AFTER, 3, 2);
/// The pause between the attempts of an update whose outcome is unknown. Without a majority, each would fail at once.
pub(crate) const IN_DOUBT_PAUSE: Duration = MAX_BUSY_TIME;
/// How long a node that is stopping stays after its last response to a forwarded operation. Meanwhile that response is sent, and
/// the operations that peers had already sent are rejected.
pub(crate) const STOP_LINGER: Duration = MAX_BUSY_TIME;

const _: () = assert!(
    HEDGE_DELAY.as_millis() < TAKEOVER_PATIENCE.as_millis(),
    "a hedge is cheaper than a takeover"
);
const _: () = assert!(
    TAKEOVER_CHECK_INTERVAL.as_millis() < TAKEOVER_PATIENCE.as_millis(),
    "a takeover would be late"
);
const _: () = assert!(
    2 * TAKEOVER_PATIENCE.as_millis() < PING_INTERVAL.as_millis(),
    "a takeover precedes failure detection"
);
const _: () = assert!(
    STOP_LINGER.as_millis() < AVOID_AFTER_REJECTION.as_millis(),
    "retries would keep a node from stopping"
);
const _: () = assert!(
    DOWN_AFTER.as_millis() < AVOID_AFTER_TIMEOUT.as_millis(),
    "a failed peer is avoided until it is down"
);

// Failure detection, and the reports that travel with pings.

/// The timeout of a status request.
pub(crate) const STATUS_TIMEOUT: Duration = PING_INTERVAL.saturating_mul(10);
/// How long a peer's report of its levels stays valid.
pub(crate) const MAX_LEVELS_AGE: Duration = STATUS_TIMEOUT;
/// Failure detectors that disagree for this long show a faulty link. Those of healthy links notice a failure within about a ping.
pub(crate) const LINK_DISAGREEMENT: Duration = fraction(PING_INTERVAL, 12, 5);
/// How long the process of a node has to respond to a ping after a second one has arrived.
pub(crate) const PROCESS_TIMEOUT: Duration = PING_INTERVAL.saturating_mul(2);
/// The interval between status requests while a process waits for its verdict.
pub(crate) const VERDICT_POLL_INTERVAL: Duration = fraction(PROCESS_TIMEOUT, 1, 4);
/// An accepted process that has been unresponsive for longer is not reported to other nodes.
pub(crate) const MAX_PROCESS_SILENCE: Duration = DOWN_AFTER;
/// How long the full list of accepted processes is sent after a change. The longest interval between pings is added, so that
/// every peer gets it.
pub(crate) const SEND_CLAIMS_FOR: Duration = MAX_PROCESS_SILENCE.saturating_add(PROCESS_TIMEOUT);
/// The other members report a failure at most this long after this node has noticed it.
pub(crate) const FAILURE_REPORTED_WITHIN: Duration = DOWN_AFTER.saturating_mul(5);

const _: () = assert!(
    DOWN_AFTER.as_millis() < STATUS_TIMEOUT.as_millis(),
    "a slow peer is down before its pings fail"
);
const _: () = assert!(
    2 * PING_INTERVAL.as_millis() < LINK_DISAGREEMENT.as_millis(),
    "noticing and reporting each take a ping"
);
const _: () = assert!(
    MAX_PROCESS_SILENCE.as_millis() < FAILURE_REPORTED_WITHIN.as_millis(),
    "a failed node would seem only cut off"
);

const fn fraction(of: Duration, numerator: u32, denominator: u32) -> Duration {
    of.saturating_mul(numerator).checked_div(denominator).expect("the denominator is positive")
}
