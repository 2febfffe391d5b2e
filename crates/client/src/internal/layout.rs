//! `GET` and `POST /admin/layout`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Quorum;

/// The layout according to `node`, and the progress of any change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutView {
    pub node: String,
    pub epoch: u64,
    pub state: LayoutState,
    pub member: bool,
    /// Whether the node has left, and is no longer needed.
    pub may_stop: bool,
    pub unconfirmed: Vec<String>,
    #[serde(flatten)]
    pub quorum: Quorum,
    /// See [`Self::vnodes()`].
    pub vnodes: Vnodes,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group_vnodes: Option<u32>,
    pub spread_zones: bool,
    pub nodes: Vec<LayoutEntry>,
    /// The nodes after the change in progress.
    pub after: Option<Vec<LayoutEntry>>,
    pub after_sizes: Option<Quorum>,
    pub after_spread_zones: Option<bool>,
    pub lost: Vec<String>,
    /// The members that are suspended, or that the change in progress suspends.
    pub suspended: Vec<String>,
    pub waits_for: Vec<String>,
    pub progress: Vec<NodeProgress>,
    /// The nodes that are ready to be added.
    pub joining: Vec<String>,
    /// The current addresses by node id.
    pub addresses: BTreeMap<String, Addresses>,
    /// The server's `JoinInfo`, whose `founding` field has the format of `nodes.json`.
    pub join: Value,
    pub summary: String,
    /// The summary without the amount of data that is left to move.
    pub summary_brief: String,
}

/// The field `vnodes` of a [`LayoutView`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Vnodes {
    Count(u32),
    /// A layout has replica groups or the node shares its process, and the number is in `group_vnodes`. The `ok-to-stop` of release 0.1.3
    /// would judge the wrong ring, or too few nodes. It cannot parse this text, and fails with an error that quotes it.
    Notice(String),
}

impl Default for Vnodes {
    fn default() -> Self {
        Self::Count(0)
    }
}

impl LayoutView {
    /// The number of vnodes of a node of weight 1.
    #[must_use]
    pub fn vnodes(&self) -> u32 {
        match self.vnodes {
            Vnodes::Count(count) => count,
            Vnodes::Notice(_) => self.group_vnodes.unwrap_or(0),
        }
    }

    /// The nodes and quorum sizes that apply once any change in progress has finished.
    #[must_use]
    pub fn target(&self) -> (&[LayoutEntry], &Quorum) {
        (
            self.after.as_ref().unwrap_or(&self.nodes),
            self.after_sizes.as_ref().unwrap_or(&self.quorum),
        )
    }
}

/// Whether a change is in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LayoutState {
    Settled,
    Changing,
    #[default]
    #[serde(other)]
    Unknown,
}

/// A node of a layout, with the peer address that it had at that time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutEntry {
    pub id: String,
    pub addr: Option<String>,
    pub zone: Option<String>,
    pub weight: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

/// A node's main address, and its address for each role.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Addresses {
    pub addr: String,
    pub peer_addr: Option<String>,
    pub admin_addr: Option<String>,
    pub client_addr: Option<String>,
}

/// A node's progress in a layout change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeProgress {
    pub node: String,
    pub ready: bool,
    pub hints: u64,
    pub compared_with: Vec<String>,
    pub not_yet_with: Vec<String>,
    pub filled: Option<TransferProgress>,
}

/// Estimates for a node that receives data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferProgress {
    pub received_bytes: u64,
    pub left_bytes: u64,
    pub bytes_per_s: Option<u64>,
    pub left_ms: Option<u64>,
}

/// The effects of a change to the layout of `epoch`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LayoutPlan {
    pub epoch: u64,
    pub before: Vec<String>,
    pub after: Vec<String>,
    pub after_nodes: Vec<LayoutEntry>,
    #[serde(flatten)]
    pub quorum: Quorum,
    pub moves: Vec<Move>,
    /// The fraction of the keys that lose a write quorum of their owners.
    pub share_at_risk: f64,
    pub warnings: Vec<String>,
}

/// The data that one node receives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Move {
    pub to: String,
    pub share_of_copies: f64,
    pub bytes: Option<u64>,
    pub from: Vec<MoveSource>,
    /// The node's data just before the change ends, when it has both its old and its new keys.
    pub peak_bytes: Option<u64>,
    /// The memory that its keys take at that time.
    pub peak_key_memory_bytes: Option<u64>,
}

/// The part of a [`Move`] that one node sends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveSource {
    pub node: String,
    pub bytes: Option<u64>,
}
