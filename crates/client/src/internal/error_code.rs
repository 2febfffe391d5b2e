//! The codes by which commands recognize the errors of a node (decision 77).

use serde::{Deserialize, Serialize};

/// The cause of an error, as in the field `reason` of an error response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// `upgrade finish` has failed before any node was asked to raise its level.
    UpgradeRejected,
    /// `upgrade finish` has failed, but may take effect.
    UpgradeUnconfirmed,
    /// Two nodes belong to different clusters.
    OtherCluster,
    /// Any other code.
    #[serde(other)]
    Unknown,
}
