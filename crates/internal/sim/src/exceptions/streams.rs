//! The disconnects that the invariant `delivered` accepts, and the lost positions that `told` accepts. All are stated limits.

use std::time::Duration;

/// A message can be in flight for this long before the fault that keeps it from being acknowledged.
const IN_FLIGHT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamException {
    /// The subscriber's node has left the cluster.
    ///
    /// Only members get messages.
    NodeLeft,
    /// A subscription was confirmed during a fault, so a peer may have published without knowing of it (`docs/design/redis.md`).
    ///
    /// `SUBSCRIBE` does not wait for an unreachable peer, which may then filter a message out.
    UnannouncedSubscription,
    /// A fault has outlasted the time for which a peer keeps messages.
    ///
    /// Messages for an unreachable peer are kept in limited memory.
    DroppedQueue,
    /// All owners of some key have lost a part of their logs.
    ///
    /// No node has the changes any more.
    LostLogs,
    /// The purge horizon has passed the position, and no node had to hold it back.
    ///
    /// Tombstones are kept for a limited time.
    PurgedPosition,
}

impl StreamException {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::NodeLeft => "exception in delivered: the node has left",
            Self::UnannouncedSubscription => "exception in delivered: subscribed during a fault",
            Self::DroppedQueue => "exception in delivered: a fault outlasts the queue",
            Self::LostLogs => "exception in told: all owners of a key have lost data",
            Self::PurgedPosition => "exception in told: purged beyond the position",
        }
    }
}

/// The circumstances in which a subscriber was disconnected. Times count back from then.
#[derive(Debug)]
pub(crate) struct DisconnectedSubscriber {
    pub(crate) is_at_member: bool,
    pub(crate) confirmed_for: Duration,
    /// How long nodes keep messages for an unresponsive peer.
    pub(crate) retention: Duration,
    pub(crate) publishers: Vec<FaultyPublisher>,
}

/// A running peer that has published, and whose link to the subscriber's node has just had a fault.
#[derive(Debug)]
pub(crate) struct FaultyPublisher {
    pub(crate) faulty_for: Duration,
    pub(crate) publishing_for: Duration,
    /// The peer has acknowledged all older subscriptions.
    pub(crate) unannounced_for: Duration,
    /// The subscriber's node has acknowledged all older messages of the peer.
    pub(crate) undelivered_for: Duration,
}

impl DisconnectedSubscriber {
    pub(crate) fn exception(&self) -> Option<StreamException> {
        let missed_subscription =
            |it: &FaultyPublisher| it.faulty_for.min(it.unannounced_for) >= self.confirmed_for;
        let dropped_queue = |it: &FaultyPublisher| {
            it.publishing_for.min(it.undelivered_for).min(it.faulty_for + IN_FLIGHT)
                >= self.retention
        };
        if !self.is_at_member {
            Some(StreamException::NodeLeft)
        } else if self.publishers.iter().any(missed_subscription) {
            Some(StreamException::UnannouncedSubscription)
        } else {
            self.publishers.iter().any(dropped_queue).then_some(StreamException::DroppedQueue)
        }
    }
}

/// The circumstances in which a watch has failed because its position was gone.
#[derive(Debug)]
pub(crate) struct LostPosition {
    /// Whether all owners of some key have lost data that the watch may not have read yet.
    pub(crate) has_lost_all_owners: bool,
    pub(crate) is_below_horizon: bool,
    /// Whether some node must have delayed purging ever since the watch began.
    pub(crate) is_retained: bool,
}

impl LostPosition {
    pub(crate) const fn exception(&self) -> Option<StreamException> {
        match self {
            Self { has_lost_all_owners: true, .. } => Some(StreamException::LostLogs),
            Self { is_below_horizon: true, is_retained: false, .. } => {
                Some(StreamException::PurgedPosition)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disconnected(confirmed_s: u64, faulty_s: u64, stalled_s: u64) -> DisconnectedSubscriber {
        DisconnectedSubscriber {
            is_at_member: true,
            confirmed_for: Duration::from_secs(confirmed_s),
            retention: Duration::from_secs(5),
            publishers: vec![FaultyPublisher {
                faulty_for: Duration::from_secs(faulty_s),
                publishing_for: Duration::from_secs(60),
                unannounced_for: Duration::from_secs(stalled_s),
                undelivered_for: Duration::from_secs(stalled_s),
            }],
        }
    }

    #[test]
    fn a_short_fault_explains_only_the_disconnect_of_a_new_subscriber() {
        assert_eq!(disconnected(30, 2, 60).exception(), None);
        assert_eq!(
            disconnected(1, 2, 2).exception(),
            Some(StreamException::UnannouncedSubscription)
        );
        assert_eq!(disconnected(30, 6, 6).exception(), Some(StreamException::DroppedQueue));
    }

    #[test]
    fn a_faulty_link_whose_streams_advance_explains_no_disconnect_at_a_member() {
        assert_eq!(disconnected(2, 60, 1).exception(), None);
        let left = DisconnectedSubscriber { is_at_member: false, ..disconnected(2, 60, 1) };
        assert_eq!(left.exception(), Some(StreamException::NodeLeft));
    }

    #[test]
    fn a_retained_position_may_only_be_lost_with_all_owners() {
        let exception = |has_lost_all_owners, is_below_horizon, is_retained| {
            LostPosition { has_lost_all_owners, is_below_horizon, is_retained }.exception()
        };
        assert_eq!(exception(true, false, true), Some(StreamException::LostLogs));
        assert_eq!(exception(false, true, false), Some(StreamException::PurgedPosition));
        assert_eq!(exception(false, true, true), None);
        assert_eq!(exception(false, false, false), None);
    }
}
