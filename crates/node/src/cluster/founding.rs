//! Keeps the first node of a cluster that has grown from founding a second cluster after it has lost its disk.
//!
//! The configuration of such a node may list only itself, so with an empty data directory it looks like a new cluster. Only its
//! peers know better, and they keep dialing it. It therefore gives them time to connect before it serves clients, and keeps its
//! cluster id provisional so that it accepts them later too. That ends with its first write, which is based on an empty store
//! and must never replace the records of an existing cluster.

use std::time::{Duration, Instant};

/// The maximum delay between attempts to connect to a node that founded its cluster alone.
pub const FOUNDER_REDIAL: Duration = Duration::from_millis(150);

/// How long a new node that is alone holds requests.
pub(crate) const AWAIT_MEMBERS: Duration = FOUNDER_REDIAL.saturating_mul(2);

/// How long it waits for the layout of an existing cluster if a peer wants to join. That peer may be all that is left of it.
const AWAIT_LAYOUT: Duration = Duration::from_secs(10);

/// The state of a node that may be founding a cluster alone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Founding {
    /// The node knows its cluster.
    #[default]
    Done,
    /// No member has connected, and nothing was written yet.
    Alone { holds_until: Instant },
    /// A peer has shown that the cluster exists already.
    Rejoining { since: Instant },
}

impl Founding {
    /// Whether the members of an existing cluster may be about to connect.
    pub(crate) fn awaits_members(self, now: Instant) -> bool {
        matches!(self, Self::Alone { holds_until } if now < holds_until)
    }

    /// Whether the node is about to learn that it is not the only member.
    pub(crate) fn awaits_layout(self, has_joining_peer: impl Fn() -> bool, now: Instant) -> bool {
        matches!(self, Self::Rejoining { since } if now < since + AWAIT_LAYOUT || !has_joining_peer())
    }
}
