//! The errors of a lock.

use std::time::Duration;

use crate::ClientError;

/// Why a [`Lock`](crate::Lock) could not be acquired or released.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockError<E = ClientError> {
    /// The timeout has passed although the cluster responds, usually because someone else holds the
    /// lock.
    #[error("timed out waiting for the lock")]
    TimedOut,
    /// A request failed, and either a retry cannot help or no time was left for one. The lock is not
    /// held, but it may stay taken until its TTL has passed.
    #[error(transparent)]
    Failed(E),
    /// The lease was lost before the lock was released.
    #[error(transparent)]
    Lost(LeaseLost),
    /// The TTL in the options is out of range.
    #[error("the TTL of a lock must be from 100 ms to 24 hours, not {ttl:?}")]
    InvalidTtl {
        /// The invalid TTL.
        ttl: Duration,
    },
    /// The tokio runtime on which the lock was acquired has shut down.
    #[error("the runtime that renews the lock has shut down")]
    RuntimeStopped,
}

/// Why the lease of a [`Lock`](crate::Lock) was lost.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseLost {
    /// No renewal succeeded before the deadline.
    #[error("the lease was not renewed in time{}", after_colon(last_error.as_deref()))]
    NotRenewed {
        /// The description of the last failed request. `None` if no request has failed, for example
        /// because the process was paused.
        last_error: Option<String>,
    },
    /// The lock's key was deleted or overwritten, or has expired early.
    #[error("the key of the lock was deleted or overwritten, or has expired")]
    Removed,
}

fn after_colon(text: Option<&str>) -> String {
    text.map(|text| format!(": {text}")).unwrap_or_default()
}
