//! The reasons for the state of a peer.

use std::fmt;
use std::time::{Duration, Instant};

/// The observations that led to a peer's state, for display to operators.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Evidence {
    /// Why the peer is in its current state.
    pub reason: Reason,
    /// The current suspicion level φ, from 0 to 1,000; see
    /// [`MembershipOptions`](crate::MembershipOptions). `None` while the peer is not connected.
    pub phi: Option<f64>,
    /// When the peer last responded to a request, which proves that messages pass in both
    /// directions.
    pub last_answered: Option<Instant>,
    /// When any message last arrived from the peer, which proves only that its messages reach this
    /// node.
    pub last_spoke: Option<Instant>,
    /// The peer's baseline round-trip time: a moving average that falls quickly, but takes minutes
    /// to rise.
    pub usual_rtt: Option<Duration>,
}

/// The reason for the state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The peer responds with its usual latency.
    Answers,
    /// The peer responds, but its round-trip time is several times the baseline.
    Slow,
    /// A response is overdue, and the peer has sent no other response since that request.
    Overdue,
    /// The peer is connected, but no messages are arriving from it.
    Silent,
    /// The peer is connected and sends requests, but does not respond. Messages to it are probably
    /// being lost.
    OneWay,
    /// The peer has been unresponsive long enough to be marked down, but so have most other peers,
    /// so this node may be the one that is cut off; see
    /// [`MembershipOptions::doubt_self_for`](crate::MembershipOptions::doubt_self_for).
    SelfDoubt,
    /// There is no connection to the peer.
    Disconnected,
    /// This node has not yet tried to connect to the peer.
    NotTried,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Answers => "answers",
            Self::Slow => "slow",
            Self::Overdue => "owes an answer",
            Self::Silent => "silent",
            Self::OneWay => "speaks but does not answer",
            Self::SelfDoubt => "silent, like most others at once",
            Self::Disconnected => "not connected",
            Self::NotTried => "not tried yet",
        })
    }
}
