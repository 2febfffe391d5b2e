use quorate_client::ClientError;

use crate::TransferError;

/// Why a migration cannot continue. No message contains a password.
#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    /// Redis is unreachable or not ready, or its data was replaced. Starting again may succeed.
    #[error("{0}")]
    Interrupted(String),
    /// The operator has to change something first.
    #[error("{0}")]
    Refused(String),
    /// A request to the cluster has failed.
    #[error(transparent)]
    Cluster(#[from] TransferError),
}

pub(super) type Result<T> = std::result::Result<T, MigrationError>;

impl MigrationError {
    pub(super) const fn is_transient(&self) -> bool {
        match self {
            Self::Interrupted(_) | Self::Cluster(TransferError::Incomplete { .. }) => true,
            Self::Cluster(TransferError::Client { source, .. }) => !matches!(
                source,
                ClientError::BadRequest { .. }
                    | ClientError::TooLarge { .. }
                    | ClientError::BadKey(_)
            ),
            _ => false,
        }
    }

    /// The message with its cause.
    pub(super) fn describe(&self) -> String {
        match self {
            Self::Cluster(TransferError::Client { what, source }) => format!("{what}: {source}"),
            other => other.to_string(),
        }
    }
}
