//! Drives the state machine of a lock: reads the clock, sleeps, and sends requests to any source.

use std::{fmt, time::Duration};

use bytes::Bytes;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::machine::{Action, FailureKind, LockMachine, LockRequest, LockResponse};

/// Executes the requests of a [`Lock`](crate::Lock). It is public only for `quorate-kv`, and may change.
#[doc(hidden)]
pub trait LockSource: Send + Sync + 'static {
    type Error: fmt::Display + Send + 'static;

    /// The maximum timeout of one request.
    fn request_timeout(&self) -> Duration;

    /// Executes a request within about `timeout`. A write must not be resent after an unknown outcome.
    fn send(
        &self,
        key: &[u8],
        request: LockRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<LockResponse, LockFailure<Self::Error>>> + Send;
}

/// A failed request of a [`LockSource`].
#[doc(hidden)]
pub enum LockFailure<E> {
    /// The request had no effect, and a retry may succeed.
    Transient(E),
    /// The write may have taken effect, or may still do so.
    Indeterminate(E),
    /// The request had no effect, and a retry will not help.
    Permanent(E),
}

/// Runs the machine until it ends, and returns the error of the last failed request.
///
/// The clock is read while the machine is locked. Otherwise a renewal could be applied with an old
/// time, and revive a lease that the application has already seen as lost.
pub(super) async fn run<S: LockSource>(
    source: S,
    key: Bytes,
    machine: watch::Sender<LockMachine>,
) -> Option<S::Error> {
    let mut changes = machine.subscribe();
    let mut last_error = None;
    loop {
        let mut action = Action::Stop;
        machine.send_modify(|machine| action = machine.poll(Instant::now()));
        let result = match action {
            Action::Stop => return last_error,
            Action::SleepUntil(at) => {
                let _ = timeout_at(at, released(&mut changes)).await;
                continue;
            }
            Action::Send(request @ LockRequest::Wait { .. }, timeout) => tokio::select! {
                result = source.send(&key, request, timeout) => result,
                () = released(&mut changes) => continue,
            },
            // A release waits for this request, because canceling a write makes its outcome unknown.
            Action::Send(request, timeout) => source.send(&key, request, timeout).await,
        };
        let result = result.map_err(|failure| {
            let (kind, error) = match failure {
                LockFailure::Transient(error) => (FailureKind::Transient, error),
                LockFailure::Indeterminate(error) => (FailureKind::Indeterminate, error),
                LockFailure::Permanent(error) => (FailureKind::Permanent, error),
            };
            (kind, last_error.insert(error).to_string())
        });
        machine.send_modify(|machine| machine.handle(result, Instant::now()));
    }
}

/// Completes when the application has released the lock since the machine was last polled.
async fn released(changes: &mut watch::Receiver<LockMachine>) {
    let _ = changes.wait_for(LockMachine::needs_poll).await;
}
