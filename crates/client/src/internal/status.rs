//! `GET /admin/status`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Quorum, Summary};

/// The state of a node, and its view of its peers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub node: String,
    pub incarnation: u64,
    pub instance: Option<String>,
    /// The ids of all nodes in this node's process; empty if it is alone there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub process_nodes: Vec<String>,
    pub cluster_id: Option<String>,
    pub cluster_id_confirmed: Option<bool>,
    pub addr: String,
    pub version: Option<String>,
    pub level: u32,
    pub newest_level: u32,
    /// The latest epoch that the node has saved.
    pub epoch: u64,
    pub member: bool,
    pub state: Readiness,
    /// Why the node is not ready.
    pub reason: Option<String>,
    pub summary: Summary,
    pub uptime_ms: Option<u64>,
    #[serde(flatten)]
    pub quorum: Quorum,
    pub sloppy: bool,
    /// Whether the node has the setting `"consistency": "plain"`.
    pub plain_by_default: bool,
    /// Whether the node has the setting `"consistency": "atomic"`.
    pub atomic_by_default: bool,
    pub authenticated: bool,
    pub tls: bool,
    pub insecure: bool,
    pub open_to_clients: bool,
    pub required_auth: Option<AuthStatus>,
    pub keys: u64,
    pub bytes: u64,
    pub hints: u64,
    pub pending_writes: u64,
    pub hint_bytes: u64,
    /// The sum of the differences in the latest comparison with each peer, once all have been compared.
    pub differs: Option<u64>,
    /// The age of the oldest of those comparisons.
    pub compared_ms: Option<u64>,
    pub change: Option<MemberChange>,
    pub clock: ClockStatus,
    pub peers_behind: Vec<String>,
    pub open_requests: usize,
    pub writes: u64,
    pub reads: u64,
    pub second_rounds: u64,
    pub buried: u64,
    pub below: u64,
    pub standing: Standing,
    pub peers: BTreeMap<String, PeerView>,
}

/// The result of `/ready`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Readiness {
    Ready,
    #[serde(rename = "not ready")]
    NotReady,
    #[default]
    #[serde(other)]
    Unknown,
}

/// Which callers need a credential, as far as that is known.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuthStatus {
    pub clients: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operators: Option<bool>,
}

/// The nodes that a layout change in progress adds and removes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberChange {
    pub joining: Vec<String>,
    pub leaving: Vec<String>,
    pub lost: Vec<String>,
}

/// The times that a node uses, and its wall clock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockStatus {
    pub time_unix_ms: u64,
    pub wall_unix_ms: u64,
    pub version_unix_ms: u64,
    pub expiry_unix_ms: Option<u64>,
    pub ahead_of_wall_ms: i64,
}

/// Whether a node votes in quorums, and up to when tombstones have been purged.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    pub state: Voting,
    pub recovery: Option<Recovery>,
    pub horizon_unix_ms: u64,
    pub floor_unix_ms: u64,
    pub rounds: u64,
    pub held_back_by: Vec<String>,
    /// Why deleted and expired keys are not purged, as a sentence.
    pub purge_obstacle: Option<String>,
}

/// Whether a node counts toward quorums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Voting {
    Counted,
    Recovering,
    #[default]
    #[serde(other)]
    Unknown,
}

/// The peers that a recovering node has been compared with, is waiting for, and cannot reach.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    pub done: Vec<String>,
    pub waiting: Vec<String>,
    pub away: Vec<String>,
}

/// One node's view of another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerView {
    pub addr: Option<String>,
    pub admin_addr: Option<String>,
    pub state: Liveness,
    pub connected: bool,
    pub incarnation: Option<u64>,
    pub instance: Option<String>,
    /// Whether two processes run under the peer's id.
    pub disputed: bool,
    pub reason: Option<String>,
    pub phi: Option<f64>,
    pub rtt_ms: Option<f64>,
    pub usual_rtt_ms: Option<f64>,
    pub last_seen_ms: Option<u64>,
    pub last_spoke_ms: Option<u64>,
    pub recovering: bool,
    pub progress: u64,
    pub in_flight: usize,
    pub queued_bytes: usize,
    pub clock_offset_ms: Option<i64>,
    pub last_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error_code: Option<super::ErrorCode>,
}

/// The verdict of the failure detector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    Up,
    Suspect,
    Down,
    #[default]
    #[serde(other)]
    Unknown,
}

impl PeerView {
    /// The last error, if it shows that the peer belongs to another cluster.
    #[must_use]
    pub fn other_cluster_error(&self) -> Option<&str> {
        let is_foreign = self.last_error_code == Some(super::ErrorCode::OtherCluster);
        self.last_error.as_deref().filter(|_| is_foreign)
    }
}
