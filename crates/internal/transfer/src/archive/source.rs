//! The cluster that a follower reads.

use std::io;

use bytes::Bytes;
use quorate_record::NodeId;

use crate::Exported;

/// Why a request or an export has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct SourceError {
    /// The whole message.
    pub reason: String,
    /// Whether a retry is useless, because the credentials or the cluster's release are the cause.
    pub is_permanent: bool,
}

/// A cluster, with the addresses and credentials that reach it.
#[expect(async_fn_in_trait, reason = "a follower runs on one thread")]
pub trait Source {
    /// Sends an encoded request to `/admin/log`, for `node` or for any member.
    async fn read_log(&self, node: Option<NodeId>, request: &[u8]) -> Result<Bytes, SourceError>;

    /// Exports all values of the cluster with this id, as a [base](crate::Export::read_base). `sink` gets whole lines.
    async fn export(
        &self,
        cluster: u64,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<Exported, SourceError>;
}
