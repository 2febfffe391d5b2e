//! Locks: keys with a time to live that their holder renews.

mod http;
mod machine;
mod queue;
mod task;

use std::{fmt, panic, time::Duration};

use bytes::Bytes;
use quorate_record::Version;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout_at},
};

use self::machine::{LockMachine, Outcome, Phase};
pub use self::{
    machine::{LockRequest, LockResponse},
    queue::LockQueues,
    task::{LockFailure, LockSource},
};
use crate::{ClientError, client::instant_after, internal::unique_id};

const MIN_TTL: Duration = Duration::from_millis(100);
const MAX_TTL: Duration = Duration::from_hours(24);
/// The maximum time that a node spends on a request.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The options of [`Client::lock`](crate::Client::lock).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockOptions {
    ttl: Duration,
    timeout: Duration,
}

/// A lock that has been acquired. A background task renews its lease after every third of the TTL,
/// until the lock is released or dropped, or the lease is lost.
///
/// The lease is lost when 90% of the TTL has passed since the last successful renewal was sent, as
/// measured by the monotonic clock, or when the lock's key turns out to be deleted or overwritten.
/// A lost lease stays lost.
///
/// **A lease does not guarantee mutual exclusion.** The process can be paused right after
/// [`is_held`](Self::is_held) has returned `true`. Send the [`token`](Self::token) with every request
/// to the protected resource, and make the resource reject tokens below the highest one it has seen.
///
/// Dropping the lock releases it in the background. If the runtime shuts down first, the lock stays
/// taken until its TTL has passed.
///
/// The type parameter lets the embedded node of `quorate-kv` return the same lock with its own error
/// type.
#[must_use = "dropping a lock releases it"]
pub struct Lock<E = ClientError> {
    token: Version,
    task: LockTask<E>,
}

/// The task that runs a lock's state machine. Dropping this starts the release.
struct LockTask<E> {
    machine: watch::Sender<LockMachine>,
    /// Completes with the error of the last failed request, if any.
    handle: JoinHandle<Option<E>>,
}

impl LockOptions {
    /// Sets the time to live of the lease, from 100 ms to 24 hours. If the holder crashes, others
    /// wait for up to this long. Defaults to 30 seconds.
    #[must_use]
    pub const fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets how long to wait for the lock. Zero means a single attempt, and [`Duration::MAX`] no
    /// limit. Defaults to 30 seconds.
    ///
    /// An attempt that has started is completed, so the call can take up to three request timeouts
    /// longer.
    #[must_use]
    pub const fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    fn check<E>(&self) -> Result<(), LockError<E>> {
        let is_valid = (MIN_TTL..=MAX_TTL).contains(&self.ttl);
        if is_valid { Ok(()) } else { Err(LockError::InvalidTtl { ttl: self.ttl }) }
    }
}

impl Default for LockOptions {
    fn default() -> Self {
        Self { ttl: Duration::from_secs(30), timeout: Duration::from_secs(30) }
    }
}

impl<E: fmt::Display + Send + 'static> Lock<E> {
    /// Acquires the lock `key` through `source`.
    #[doc(hidden)]
    pub async fn acquire(
        source: impl LockSource<Error = E>,
        key: &[u8],
        options: &LockOptions,
    ) -> Result<Self, LockError<E>> {
        let LockOptions { ttl, timeout } = *options;
        options.check()?;
        let now = Instant::now();
        let until = instant_after(timeout);
        let request_timeout = source.request_timeout().min(MAX_REQUEST_TIMEOUT);
        let machine = LockMachine::new(unique_id(), ttl, request_timeout, until, now);
        let (machine, mut changes) = watch::channel(machine);
        let handle = tokio::spawn(task::run(source, Bytes::copy_from_slice(key), machine.clone()));
        let mut task = LockTask { machine, handle };
        let ended = tokio::select! {
            _ = changes.wait_for(|machine| machine.token().is_some()) => None,
            ended = task.join() => Some(ended),
        };
        let token = task.machine.borrow().token();
        match (token, ended) {
            (Some(token), None) => Ok(Self { token, task }),
            (_, Some(Err(error))) => Err(error),
            _ => unreachable!("a lock is released only on request"),
        }
    }
}

impl<E> Lock<E> {
    /// The fencing token: the version of the lock's key when it was acquired. Renewals do not change
    /// it, and every later holder gets a higher one.
    #[must_use]
    pub const fn token(&self) -> Version {
        self.token
    }

    /// Whether the lease is still valid. This checks the clock, so it is correct even if the
    /// background task has not run for a long time.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.task.machine.borrow().lease(Instant::now()).is_ok()
    }

    /// Completes when the lease is lost. Use it in `select!` to cancel the work that the lock
    /// protects. It is cancel safe.
    pub async fn lost(&self) -> LeaseLost {
        let mut changes = self.task.machine.subscribe();
        loop {
            let lease = changes.borrow_and_update().lease(Instant::now());
            match lease {
                Ok(deadline) => _ = timeout_at(deadline, changes.changed()).await,
                Err(lost) => return lost,
            }
        }
    }

    /// Releases the lock. This never deletes the key of a later holder.
    ///
    /// # Errors
    /// [`LockError::Lost`] if the lease had been lost, so that another holder may have overlapped
    /// with this one. After any other error, the lock may stay taken until its TTL has passed.
    pub async fn release(mut self) -> Result<(), LockError<E>> {
        self.task.start_release();
        self.task.join().await
    }
}

impl<E> LockTask<E> {
    fn start_release(&self) {
        self.machine.send_modify(|machine| machine.release(Instant::now()));
    }

    async fn join(&mut self) -> Result<(), LockError<E>> {
        let last_error = match (&mut self.handle).await {
            Ok(last_error) => last_error,
            Err(error) if error.is_panic() => panic::resume_unwind(error.into_panic()),
            Err(_) => return Err(LockError::RuntimeStopped),
        };
        match self.machine.borrow().phase() {
            Phase::Ended(Outcome::Released) => Ok(()),
            Phase::Ended(Outcome::Lost(lost)) => Err(LockError::Lost(lost.clone())),
            Phase::Ended(Outcome::Failed) => {
                Err(LockError::Failed(last_error.expect("a request has failed")))
            }
            Phase::Ended(Outcome::TimedOut) => Err(LockError::TimedOut),
            phase => unreachable!("the task has ended in the phase {phase:?}"),
        }
    }
}

impl<E> Drop for LockTask<E> {
    fn drop(&mut self) {
        self.start_release();
    }
}

impl<E> fmt::Debug for Lock<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("token", &self.token)
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}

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
