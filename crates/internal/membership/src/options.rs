//! The options of a failure detector.

use std::time::Duration;

/// The default of [`MembershipOptions::ping_every`].
pub const PING_INTERVAL: Duration = Duration::from_millis(500);
/// The default of [`MembershipOptions::down_after`].
pub const DOWN_AFTER: Duration = PING_INTERVAL.saturating_mul(4);

/// The ping interval and timeouts of the failure detector.
///
/// The suspicion level φ grows while a peer does not respond. It is −log₁₀ of the probability that
/// a live peer would take even longer, estimated from the intervals between its recent responses to
/// pings. A threshold of 1 gives a false alarm about one time in ten; a threshold of 8 almost never
/// does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MembershipOptions {
    /// The interval between pings to a connected peer. Must be positive.
    pub ping_every: Duration,
    /// An extra delay that is tolerated without raising suspicion, such as a pause under load. At
    /// most `down_after` minus `ping_every`.
    pub acceptable_pause: Duration,
    /// A lower bound on the standard deviation assumed for a peer's heartbeat intervals. Must be
    /// positive.
    pub least_deviation: Duration,
    /// A connected peer becomes suspect when φ reaches this value. Must be positive.
    pub suspect_phi: f64,
    /// A connected peer is marked down when φ reaches this value. Must be above `suspect_phi` and
    /// at most 100.
    pub down_phi: f64,
    /// A peer is marked down after this long without a response, however irregular its heartbeats
    /// were. At least twice `ping_every`.
    pub down_after: Duration,
    /// The extra time to wait before marking peers down when most connected peers stop responding
    /// together. In that case this node is probably the one that is cut off.
    pub doubt_self_for: Duration,
}

impl MembershipOptions {
    /// Whether every option is within its documented range.
    pub fn is_valid(&self) -> bool {
        !self.ping_every.is_zero()
            && self.ping_every * 2 <= self.down_after
            && self.acceptable_pause <= self.down_after - self.ping_every
            && !self.least_deviation.is_zero()
            && self.suspect_phi > 0.0
            && self.suspect_phi < self.down_phi
            && self.down_phi <= 100.0
    }
}

impl Default for MembershipOptions {
    /// Pings every 500 ms. A peer with regular heartbeats becomes suspect after about 1.0 s without
    /// a response, and down after about 1.5 s. An irregular peer is down after at most 2 s. If most
    /// peers stop responding together, marking them down takes 2 s longer.
    fn default() -> Self {
        Self {
            ping_every: PING_INTERVAL,
            acceptable_pause: PING_INTERVAL * 4 / 5,
            least_deviation: PING_INTERVAL / 5,
            suspect_phi: 1.0,
            down_phi: 8.0,
            down_after: DOWN_AFTER,
            doubt_self_for: DOWN_AFTER,
        }
    }
}
