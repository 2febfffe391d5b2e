//! Plain requests to nodes of earlier releases.
//!
//! Such a node rejects `consistency=plain`. While it is a member, the cluster cannot have finished its upgrade, so requests without
//! the parameter are plain on all nodes.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    Client, ClientError,
    answer::CallKind,
    client::instant_after,
    pool::{HttpAnswer, HttpCall},
    target,
};

/// How long the parameter is omitted after a rejection. The cluster may be upgraded while the client runs.
const OMIT_FOR: Duration = Duration::from_secs(5);

/// The time until which a client omits `consistency=plain`.
#[derive(Clone, Default)]
pub(crate) struct PlainOmission(Arc<Mutex<Option<Instant>>>);

impl PlainOmission {
    fn until(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Client {
    /// Sends a call that may have `consistency=plain`, and retries without it if the node rejects the request as invalid.
    pub(crate) async fn call_plain(
        &self,
        call: &HttpCall,
        kind: CallKind,
        timeout: Duration,
    ) -> Result<HttpAnswer, ClientError> {
        let deadline = instant_after(timeout);
        let is_omitted = self.plain_omission.until().is_some_and(|until| Instant::now() < until);
        let without_plain = || {
            target::without_plain(&call.target).map(|target| HttpCall { target, ..call.clone() })
        };
        if is_omitted && let Some(call) = without_plain() {
            return self.call_with_retries(&call, kind, timeout).await;
        }
        let result = self.call_with_retries(call, kind, timeout).await;
        let is_invalid = matches!(result, Err(ClientError::BadRequest { status: 400, .. }));
        let Some(call) = is_invalid.then(without_plain).flatten() else { return result };
        let left = deadline.saturating_duration_since(Instant::now());
        let result = self.call_with_retries(&call, kind, left).await;
        if result.is_ok() {
            *self.plain_omission.until() = Some(instant_after(OMIT_FOR));
        }
        result
    }
}
