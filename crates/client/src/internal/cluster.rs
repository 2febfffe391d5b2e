//! `GET /cluster`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The members of a cluster, according to `node`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterView {
    pub node: String,
    pub cluster_id: Option<String>,
    /// The setting `cluster` of `nodes.json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The upgrade level. It is below 10, or missing, in release 0.1.
    pub level: u32,
    /// How long the cluster remembers a write with an idempotency key; `None` unless all of its nodes honor such keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_ttl_ms: Option<u64>,
    pub summary: Summary,
    #[serde(flatten)]
    pub quorum: Quorum,
    pub epoch: u64,
    pub changing: bool,
    pub vnodes: u32,
    pub spread_zones: bool,
    /// Identifies the placement of keys, in hexadecimal.
    pub fingerprint: Option<String>,
    pub nodes: Vec<MemberView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<KeyPlace>,
    /// The start of each arc as a fraction of the ring, and its owners as indexes into `nodes`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arcs: Option<Vec<(f64, Vec<usize>)>>,
    /// The number of locks and pending commits that `node` stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unfinished_records: Option<usize>,
}

/// The replication factor, and the sizes of read and write quorums.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Quorum {
    pub n: usize,
    pub r: usize,
    pub w: usize,
}

/// A member, with its address for clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberView {
    pub id: String,
    pub addr: Option<String>,
    pub zone: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// `None` if the node owns no keys yet.
    pub weight: Option<f64>,
    pub share: f64,
    pub state: MemberState,
    pub membership: Membership,
    pub silent_ms: Option<u64>,
}

/// Whether a member counts toward quorums, or else why not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    Up,
    Recovering,
    Disputed,
    Down,
    #[default]
    #[serde(other)]
    Unknown,
}

/// A node's part in the current layout change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Membership {
    Member,
    Joining,
    Leaving,
    #[default]
    #[serde(other)]
    Unknown,
}

/// A key's position on the ring, and its owners as indexes into [`ClusterView::nodes`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyPlace {
    pub token: String,
    pub at: f64,
    pub owners: Vec<usize>,
}

/// The health of a cluster, in sentences for display.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub level: Severity,
    /// `health`, followed by `change`.
    pub text: String,
    pub health: Option<Sentence>,
    /// What a layout change in progress is waiting for.
    pub change: Option<Sentence>,
    /// The part of `health` that names the requests that cannot be served.
    pub outage: Option<String>,
    /// Conditions that need an operator, most severe first.
    pub warnings: Vec<Warning>,
    /// In the order of their names. Empty unless there are several.
    pub zones: Vec<ZoneView>,
    /// What the loss of any one zone would do.
    pub zone_loss: Option<String>,
    /// The replica groups, in the order of their names.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupView>,
    /// The archive that is furthest behind. `None` if no follower has reported, or if it has been retired.
    pub archive: Option<ArchiveView>,
    /// Each archive by its name; `None` before its first base.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub archives: BTreeMap<String, Option<ArchiveView>>,
    /// Whether the only cause of `archive_stalled` is a running follower that works on its first base.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_archive_starting: bool,
}

/// The progress of the archive that `quorate backup --follow` writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveView {
    /// The second of Unix time up to which the archive is complete.
    pub complete_s: u64,
    /// The age of that second, by the cluster's clock.
    pub behind_s: u64,
    pub is_stalled: bool,
}

/// The members of one replica group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupView {
    pub name: String,
    pub nodes: Vec<String>,
    /// The fraction of the keys that the group holds.
    pub share: f64,
}

/// The members in one zone.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ZoneView {
    pub name: String,
    pub nodes: Vec<String>,
    /// The shortest usual round trip from the reporting node. `None` if it reaches no peer there.
    pub rtt_ms: Option<f64>,
    /// Whether some keys would have no quorum without the zone, given the nodes that are down or store no writes now.
    pub is_essential: bool,
}

/// A condition that needs an operator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Warning {
    pub kind: WarningKind,
    /// The node that causes it.
    pub node: String,
    /// The condition and its remedy.
    pub text: String,
    /// The key that it is about. Only nodes exchange this: a response has it in `text`, if the caller may see keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// The kinds of [`Warning`], most severe first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    DiskFailed,
    DiskHung,
    DiskFull,
    MemoryFull,
    DamagedRecords,
    LostPage,
    StuckLock,
    OversizedTransaction,
    UnprotectedWrites,
    OutdatedRelease,
    TokensDiffer,
    PurgeStalled,
    DiskLow,
    MemoryLow,
    Suspended,
    ShortTimeout,
    CertificateExpiring,
    ReloadFailed,
    RestartNeeded,
    SettingsDiffer,
    ClockOffset,
    FewCopies,
    SharedHost,
    GroupZones,
    NewCluster,
    TlsOptional,
    ArchiveStalled,
    ArchiveBaseFailing,
    BackupOld,
    #[default]
    #[serde(other)]
    Unknown,
}

impl WarningKind {
    /// Whether the disk of the warning's node does not store writes, for a reason other than being full.
    #[must_use]
    pub const fn is_disk_fault(self) -> bool {
        matches!(self, Self::DiskFailed | Self::DiskHung)
    }

    /// Whether it makes `status --check` fail: a node cannot store writes, accepts other tokens or has failed to reload them,
    /// or an archive does not advance.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        matches!(
            self,
            Self::DiskFailed
                | Self::DiskHung
                | Self::DiskFull
                | Self::MemoryFull
                | Self::TokensDiffer
                | Self::ReloadFailed
                | Self::ArchiveStalled
                | Self::ArchiveBaseFailing
        )
    }
}

/// A text for operators.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sentence {
    pub text: String,
    /// The text without the number of hints or the amount of data that is left to move.
    pub brief: String,
}

impl From<String> for Sentence {
    fn from(text: String) -> Self {
        Self { brief: text.clone(), text }
    }
}

/// The severity of a cluster's condition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    Ok,
    /// All requests can be served, but a node is down, rebuilding or disputed, or stores no writes.
    Degraded,
    /// Some requests cannot be served.
    Failing,
    #[default]
    #[serde(other)]
    Unknown,
}
