//! Long polling for a change to one key: `GET` with `wait_ms`.

use std::time::Duration;

use bytes::Bytes;
use hyper::{
    Method, StatusCode,
    header::{HeaderValue, IF_NONE_MATCH},
};
use quorate_record::Version;
use tokio::time::Instant;

use crate::{
    Client, ClientError, Found, FoundContent, GetOptions,
    answer::CallKind,
    client::{check, found, instant_after},
    pool::{HttpAnswer, HttpCall},
    target,
};

/// The maximum duration of a single long-poll request.
const LONGEST_POLL: Duration = Duration::from_secs(20);
/// When at most this much time remains, a single request covers the rest of the wait.
const LAST_POLL: Duration = Duration::from_secs(1);
/// How long a poll's response may be overdue before the next node is tried.
const MARGIN: Duration = Duration::from_secs(5);
/// The extra time allowed for the final response, which the node sends when the wait ends.
const GRACE: Duration = Duration::from_millis(250);
/// The minimum timeout of a call, so that even a very short wait has time to read the key once.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of [`Client::wait_for_change`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key has a new value.
    Found(Found),
    /// The key was deleted or has expired.
    Absent,
    /// The key did not change before the timeout.
    None,
}

impl Client {
    /// Waits until the key's version differs from `known`. If `known` is `None`, waits until the
    /// key has a value.
    ///
    /// Only the latest value is returned, so intermediate values may be skipped. To watch a key,
    /// call this in a loop with the last version received.
    ///
    /// Even if nodes fail, the call returns within `timeout` plus 250 ms, or within one second if
    /// that is longer.
    ///
    /// # Errors
    /// [`ClientError`], as for [`get`](Self::get).
    pub async fn wait_for_change(
        &self,
        key: &[u8],
        known: Option<&Version>,
        timeout: Duration,
    ) -> Result<Change, ClientError> {
        match self.poll_for_change(key, known, timeout).await? {
            Some(answer) => Ok(found(&answer)?.map_or(Change::Absent, Change::Found)),
            None => Ok(Change::None),
        }
    }

    /// Waits like [`wait_for_change`](Self::wait_for_change), and returns the new value with its
    /// media type and expiry time. Returns `None` if the wait times out, or if the known value was
    /// deleted or has expired.
    ///
    /// # Errors
    /// [`ClientError`], as for [`get`](Self::get).
    pub async fn wait_for_content(
        &self,
        key: &[u8],
        known: Option<&Version>,
        timeout: Duration,
    ) -> Result<Option<FoundContent>, ClientError> {
        let Some(answer) = self.poll_for_change(key, known, timeout).await? else {
            return Ok(None);
        };
        Ok(found(&answer)?.map(|found| FoundContent::read(found, &answer)))
    }

    /// Polls until a response reports a change, and returns that response. Returns `None` on a
    /// timeout.
    async fn poll_for_change(
        &self,
        key: &[u8],
        known: Option<&Version>,
        timeout: Duration,
    ) -> Result<Option<HttpAnswer>, ClientError> {
        check(key)?;
        let end = instant_after(timeout);
        let deadline = (end + GRACE).max(instant_after(MIN_TIMEOUT));
        let target = target::of_read(key, &GetOptions::default(), self.quorums());
        let mut call = self.client_call(Method::GET, target, Bytes::new());
        call.poll_until = Some(end);
        call.condition = known.map(|version| {
            let tag = HeaderValue::try_from(format!("\"{version}\""));
            (IF_NONE_MATCH, tag.expect("a version is plain ASCII"))
        });
        let mut is_nearly_over = false;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let answer = match self.call(&call, CallKind::Read, Some(remaining)).await {
                // Only the final poll is overdue, so report a normal timeout, not an error.
                Err(_) if is_nearly_over && Instant::now() >= deadline => return Ok(None),
                outcome => outcome?,
            };
            is_nearly_over = Instant::now() + LAST_POLL >= end;
            // A deleted key also has a version, until its tombstone is purged.
            let version = answer.version().ok();
            let has_changed = match answer.status {
                StatusCode::NOT_MODIFIED => false,
                StatusCode::NOT_FOUND => known.is_some() && version.as_ref() != known,
                _ => true,
            };
            if has_changed || Instant::now() >= end {
                return Ok(has_changed.then_some(answer));
            }
        }
    }
}

/// Builds the next long-poll request of a wait that lasts until `end`. Returns the request and its
/// own deadline, which is no later than the `deadline` of the whole call.
pub(crate) fn poll(
    call: &HttpCall,
    end: Instant,
    deadline: Instant,
    has_other_nodes: bool,
) -> (HttpCall, Instant) {
    let now = Instant::now();
    let remaining = end.saturating_duration_since(now);
    let is_last = remaining <= LAST_POLL;
    // An unresponsive node is detected only when its poll is overdue, so poll for half of the
    // remaining time and leave the rest for another node.
    let wait = if is_last { remaining } else { (remaining / 2).min(LONGEST_POLL) };
    let margin = deadline.saturating_duration_since(now + wait);
    let margin = if has_other_nodes && !is_last { margin / 2 } else { margin };
    let wait_ms = wait.as_micros().div_ceil(1_000).max(1);
    let target = target::with_parameter(call.target.clone(), "wait_ms", wait_ms);
    (HttpCall { target, ..call.clone() }, now + wait + margin.min(MARGIN))
}
