//! The settings of a run that its seed does not decide.

use crate::ElasticMix;

/// The settings of a run that its seed does not decide. The default is a new cluster as it is shipped.
///
/// [`Profile::settings`](crate::Profile::settings) returns those that a profile needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Whether restarts find data directories of level 6, which they migrate, and an operator then finishes the upgrade.
    pub migrates: bool,
    /// Which nodes use the fast path.
    pub fast_path: FastPath,
    /// Whether tables and queues are so small that they fill up.
    pub has_small_limits: bool,
    /// Whether there are always long polls, and writers often pause. A late poll is noticed only if no further write wakes it.
    pub stresses_polls: bool,
    /// Whether clients watch prefixes.
    pub has_watchers: bool,
    /// Whether further clients write with contexts, among other writes of the same keys.
    pub has_siblings: bool,
    /// Whether reads miss the page cache, so that they complete late and out of order, or are rejected.
    pub has_late_reads: bool,
    /// How an operator changes the layout; `None` if it stays the same.
    pub layout_changes: Option<ElasticMix>,
    /// Whether all disks are lost after the layout changes, and the cluster is restored from node backups.
    pub restores_cluster: bool,
    /// Whether a majority of the members is lost after the layout changes, and an operator forces a layout without them.
    pub loses_majority: bool,
    /// Whether most owners of a collection are lost after the layout changes, while the others have missed its last writes.
    pub(crate) loses_owners: bool,
    /// Whether members are absent for seconds while the layout changes, and are suspended.
    pub suspends: bool,
    /// Whether each key has at least two owners in each of two zones, and plain requests use local quorums.
    pub has_local_quorums: bool,
    /// Whether clients publish and subscribe.
    pub has_pubsub: bool,
    /// Whether the nodes have memory for only some of the keys, until the faults end.
    pub has_little_memory: bool,
    /// Whether disks hang, and become short of space.
    pub has_sick_disks: bool,
    /// Whether the clients send transactions, among atomic requests for the same keys.
    pub has_transactions: bool,
    /// Whether those requests also use the default mode and the plain ones.
    pub mixes_modes: bool,
    /// Whether those requests have no options instead, and the cluster has the default quorum of a server.
    pub has_only_defaults: bool,
    /// Whether requests without a consistency level are plain. Otherwise the seed decides, unless the run mixes modes.
    pub is_plain_by_default: bool,
    /// Whether a follower archives all changes, and every second that it can restore is checked.
    pub has_follower: bool,
    /// Whether Redis clients send pipelines. It needs `has_transactions`.
    pub has_redis_connections: bool,
    /// Whether Redis clients push to queues, and others wait for the elements. It needs `has_transactions`.
    pub has_workers: bool,
    /// Whether clients retry writes with idempotency keys. It needs `has_transactions`.
    pub has_retriers: bool,
    /// Whether clients use collections that are stored in tiny pages. It needs `has_transactions`.
    pub has_collections: bool,
    /// Whether each node gets another tiny `max_transaction_bytes` whenever it starts.
    pub has_tiny_transactions: bool,
    /// Whether the power also fails if writes are acknowledged before they are synced. Such a run checks no history.
    pub cuts_power_before_syncs: bool,
    /// Whether the cluster has replica groups, or adopts and drops them if its layout changes. The scenario needs
    /// [enough nodes](crate::Scenario::with_nodes_for).
    pub has_groups: bool,
    /// Whether the nodes are on three hosts, each of which is a zone. With replica groups, whole hosts fail and are suspended.
    pub has_hosts: bool,
}

/// Which nodes use the fast path for plain reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FastPath {
    /// About four in five. The others send all requests through the coordinator, which must give the same guarantees.
    #[default]
    MostNodes,
    /// All of them.
    AllNodes,
    /// None of them.
    Off,
}
