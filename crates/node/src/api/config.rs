//! Everything that a node needs in order to start.

use std::time::Duration;

use quorate_layout::{EpochState, Restore};
use quorate_quorum::Quorum;
use quorate_record::{HintSummary, MAX_VALUE_BYTES, NodeId, Timestamp, Writer};
use quorate_ring::Ring;

use crate::{ClusterId, Levels, Limits, NodeOptions, Notes, Process};

/// The argument of [`Node::start`](crate::Node::start): the node's settings, and the state found in its data directory.
///
/// `quorate-local` builds it from a data directory.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node's id and incarnation.
    pub writer: Writer,
    /// The ring with which the cluster was founded. It must contain the node unless `layout` is set.
    pub ring: Ring<NodeId>,
    /// Timeouts, intervals and limits.
    pub options: NodeOptions,
    /// The defaults and limits of client requests.
    pub requests: RequestSettings,
    /// The capacities of tables and queues.
    pub limits: Limits,
    /// Whether plain reads and writes may take the fast path. Turn it off only to compare the two paths.
    pub has_fast_path: bool,
    /// How long a member may be down before this node proposes to [suspend](crate::Command::Suspend) it; `None` for never.
    pub suspend_after: Option<Duration>,
    /// The highest clock ceiling that was ever persisted.
    pub ceiling: Timestamp,
    /// The node's most recently persisted state, such as its purge horizon and whether it counts
    /// toward quorums.
    pub notes: Notes,
    /// A summary of the hint queue.
    pub hints: HintSummary,
    /// How many log segments recovery found damaged. Their records are fetched from the other owners.
    pub damaged_segments: u64,
    /// The persisted levels, which track rolling upgrades.
    pub levels: Levels,
    /// The persisted layout. With `None`, the ring never changes.
    pub layout: Option<EpochState>,
    /// The backup that the data directory was created from, if any.
    pub restore: Option<Restore>,
    /// The address at which peers reach this node, which it announces when it asks to join.
    pub addr: Option<String>,
    /// The identity of this process, and the id of the cluster that its data directory belongs to.
    /// With `None`, the node cannot detect two processes running as the same peer, or a peer from
    /// another cluster, and the driver need not report
    /// [`Input::ConnectionOpened`](crate::Input::ConnectionOpened).
    pub identity: Option<(Process, ClusterId)>,
    /// The previous incarnation, if it has ended only because of a torn write. The log then still has all that it has acknowledged.
    #[doc(hidden)]
    pub continues_log_of: Option<u64>,
}

/// The defaults and limits of client requests.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestSettings {
    /// The default quorum, for requests that do not specify one. A layout change replaces its N, R
    /// and W.
    pub quorum: Quorum,
    /// The default timeout, for requests that do not specify one.
    pub timeout: Duration,
    /// Whether the default timeout grows with the round trips between the nodes, up to tenfold. A Redis transaction then also
    /// waits longer for a commit that has begun.
    pub timeout_follows_distance: bool,
    /// The maximum size of a value, in bytes.
    pub max_value_bytes: usize,
    /// While a prefix watch reads this node's log, and for this long afterwards, the cluster purges no
    /// tombstones or expired values that are younger than this. A position lags up to 100 s behind
    /// the clock, so the default of 7 minutes keeps it valid for at least 5.
    pub watch_retention: Duration,
    /// Whether the driver has an interpreter for the scripts of Redis clients. If not, the node leaves forwarded scripts to their
    /// senders.
    pub runs_scripts: bool,
    /// How long the driver lets one run of a script take. The default timeout of a request with a script grows by twice this time.
    pub script_time_limit: Duration,
    /// Whether requests without a consistency level are [plain](crate::Consistency::Plain).
    pub is_plain_by_default: bool,
    /// Whether requests without a consistency level get [`Atomic`](crate::Consistency::Atomic), which rejects a weaker quorum
    /// instead of making the request plain. It overrides `is_plain_by_default`.
    pub is_atomic_by_default: bool,
    /// The size above which a write moves a Redis collection into pages.
    pub collection_record_bytes: usize,
    /// The size of the writes of one Redis transaction, from which its other limits derive. The lowest value in the cluster applies.
    pub max_transaction_bytes: usize,
    /// How long a write with an idempotency key is remembered.
    pub idempotency_ttl: Duration,
    /// The sizes and intervals of the pages of collections.
    #[doc(hidden)]
    pub trees: super::roots::TreeSettings,
}

impl NodeConfig {
    /// Creates the configuration for a node with default settings, an empty data directory and a
    /// fixed ring.
    #[must_use]
    pub fn new(writer: Writer, ring: Ring<NodeId>) -> Self {
        let n = ring.owners();
        let majority = Quorum::majority(ring.owners());
        let quorum = Quorum::new(n, majority, majority, true).expect("a majority is a quorum");
        Self {
            writer,
            ring,
            options: NodeOptions::default(),
            requests: RequestSettings::new(quorum),
            limits: Limits::default(),
            has_fast_path: true,
            suspend_after: None,
            ceiling: Timestamp::ZERO,
            notes: Notes::default(),
            hints: HintSummary::default(),
            damaged_segments: 0,
            levels: Levels::of_new_directory(),
            layout: None,
            restore: None,
            addr: None,
            identity: None,
            continues_log_of: None,
        }
    }
}

impl RequestSettings {
    /// Creates settings with `quorum` as the default quorum, a timeout of 800 ms, and the highest
    /// value size limit that records support.
    #[must_use]
    pub const fn new(quorum: Quorum) -> Self {
        Self {
            quorum,
            timeout: Duration::from_millis(800),
            timeout_follows_distance: false,
            max_value_bytes: MAX_VALUE_BYTES,
            watch_retention: Duration::from_mins(7),
            runs_scripts: false,
            script_time_limit: Duration::ZERO,
            collection_record_bytes: 32 << 10,
            max_transaction_bytes: MAX_VALUE_BYTES,
            idempotency_ttl: super::idempotency::DEFAULT_IDEMPOTENCY_TTL,
            trees: super::roots::TreeSettings::DEFAULT,
            is_plain_by_default: false,
            is_atomic_by_default: false,
        }
    }
}
