//! A failure detector as a pure state machine: which peers are up, suspect or down.
//!
//! [`Membership`] takes connection events, and returns the pings to send and the changes to each
//! peer's [`PeerState`]. It uses no clock, sockets or threads. The caller (the driver) passes in
//! the time, so it can be either a real runtime or a simulator.
//!
//! Treat the states as advisory: use them to choose which peer to contact first, and which to
//! replace with a fallback immediately. Correctness must not depend on them, because no failure
//! detector can tell a slow peer from a dead one.
//!
//! ```
//! use std::time::{Duration, Instant};
//! use quorate_membership::{Membership, MembershipAction, MembershipOptions, PeerState};
//!
//! let start = Instant::now();
//! let mut peers = Membership::new([2, 3], MembershipOptions::default(), start);
//!
//! peers.connected(2, start);
//! peers.lost(3, start);
//! assert_eq!(peers.state(2), Some(PeerState::Up));
//! assert_eq!(peers.state(3), Some(PeerState::Down));
//!
//! // The driver carries out the actions, and calls `tick` at the time of `next_wake`.
//! let mut pinged = Vec::new();
//! while let Some(action) = peers.poll_action() {
//!     if let MembershipAction::Ping { peer } = action {
//!         pinged.push(peer);
//!     }
//! }
//! assert_eq!(pinged, [2]);
//!
//! // Peer 2 stays connected and is silent: its process is stopped, or packets are lost.
//! let mut now = start;
//! while now < start + Duration::from_secs(2) {
//!     now = peers.next_wake().expect("a connected peer is watched");
//!     peers.tick(now);
//! }
//! assert_eq!(peers.state(2), Some(PeerState::Down));
//! peers.heard(2, now);
//! assert_eq!(peers.state(2), Some(PeerState::Up));
//! ```

mod evidence;
mod heartbeats;
mod membership;
mod options;
mod peer;
mod phi;

pub use evidence::{Evidence, Reason};
pub use membership::{Membership, MembershipAction};
pub use options::MembershipOptions;
pub use peer::PeerState;

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
pub use self::options::{DOWN_AFTER, PING_INTERVAL};
