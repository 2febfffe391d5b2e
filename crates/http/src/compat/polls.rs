//! Long polls on a [`Backend`], which offers only reads and waits.

use std::{sync::Arc, time::Duration};

use quorate_node::{ClientRequest, Condition, Rejection, Reply, TraceId, WaitRequest};
use quorate_record::Version;
use quorate_runtime::now;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::backend::Backend;

/// The initial pause between reads. It doubles as long as waits keep returning immediately.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// The maximum interval between two reads of a long poll.
const MAX_WAIT: Duration = Duration::from_secs(10);

pub(super) struct Poll {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) read: ClientRequest,
    pub(super) trace: Option<TraceId>,
    pub(super) known: Condition<Version>,
    pub(super) until: Instant,
    pub(super) is_stopping: watch::Receiver<bool>,
}

impl Poll {
    /// Reads until the key has changed or the wait is over. `None` if the backend has stopped.
    pub(super) async fn run(mut self) -> Option<Reply> {
        let mut pause = MIN_PAUSE;
        loop {
            let reply = Reply::from(self.backend.read(self.read.clone(), self.trace).await.ok()?);
            let Reply::Read(read) = &reply else { return Some(reply) };
            let found = read.receipt.found.as_ref();
            let (above, expires_ms) =
                (found.map(|it| it.version), found.and_then(|it| it.expires_ms));
            let is_version_known = matches!(self.known, Condition::AnyOf(_));
            let name =
                found.filter(|it| it.value.is_some() || is_version_known).map(|it| &it.version);
            let left = self.until.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.known.holds(name) {
                return Some(reply);
            }
            if *self.is_stopping.borrow() || self.backend.is_stopping() {
                return Some(Rejection::Stopping.into());
            }
            drop(reply); // its value must not stay in memory during the wait

            let expires_in = |ms: u64| Duration::from_millis(ms.saturating_sub(now().wall_ms));
            let timeout = expires_ms.map_or(left, |ms| left.min(expires_in(ms) + MIN_PAUSE));
            let (timeout, began) = (timeout.min(MAX_WAIT), Instant::now());
            let wait = WaitRequest::new(self.read.key.clone(), above, timeout);
            tokio::select! {
                _ = self.backend.wait_for_change(wait) => {}
                () = sleep(timeout) => {}
                _ = self.is_stopping.changed() => {}
            }
            pause = if began.elapsed() < pause { (2 * pause).min(MAX_PAUSE) } else { MIN_PAUSE };
            if pause > MIN_PAUSE {
                sleep(pause.min(self.until.saturating_duration_since(Instant::now()))).await;
            }
        }
    }
}
