//! Waiting for a change of one key: `GET` with `wait_ms`.

use std::time::Duration;

use bytes::Bytes;
use hyper::{
    Method, StatusCode,
    header::{HeaderValue, IF_NONE_MATCH},
};
use quorate_record::Version;
use tokio::time::Instant;

use crate::{
    Client, ClientError, Found, GetOptions,
    answer::CallKind,
    client::{check, found, instant_after},
    pool::HttpCall,
    target,
};

/// The longest wait of one request.
const LONGEST_POLL: Duration = Duration::from_secs(20);
/// A wait with no more time left than this is a single request.
const LAST_POLL: Duration = Duration::from_secs(1);
/// How late the response to a poll may be before the next node is tried.
const MARGIN: Duration = Duration::from_secs(5);
/// The time for the last response, which a node sends at the end of the wait.
const GRACE: Duration = Duration::from_millis(250);
/// Even the shortest wait needs the time to read the key once.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// What has become of a key.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// It has this value.
    Found(Found),
    /// It has no value any more.
    Absent,
    /// Nothing has changed in time.
    None,
}

impl Client {
    /// Waits until the value of a key has another version than `known`, or until the key has a value if that is `None`.
    ///
    /// Values that were replaced meanwhile are skipped. To follow a key, call this again with its version.
    ///
    /// Even if nodes fail, the call ends 250 ms after `timeout`, or after one second if that is later.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn wait_for_change(
        &self,
        key: &[u8],
        known: Option<&Version>,
        timeout: Duration,
    ) -> Result<Change, ClientError> {
        check(key)?;
        let end = instant_after(timeout);
        let deadline = (end + GRACE).max(instant_after(MIN_TIMEOUT));
        let target = target::of_read(key, &GetOptions::default());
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
                // Only the last response is late, so the wait has simply timed out.
                Err(_) if is_nearly_over && Instant::now() >= deadline => return Ok(Change::None),
                outcome => outcome?,
            };
            is_nearly_over = Instant::now() + LAST_POLL >= end;
            // A deleted key has a version, too, as long as that is remembered.
            let version = answer.version().ok();
            let change = match answer.status {
                StatusCode::NOT_MODIFIED => Change::None,
                StatusCode::NOT_FOUND if known.is_none() || version.as_ref() == known => {
                    Change::None
                }
                _ => found(&answer)?.map_or(Change::Absent, Change::Found),
            };
            if change != Change::None || Instant::now() >= end {
                return Ok(change);
            }
        }
    }
}

/// The next request of a wait that lasts until `end`, and its deadline, which is at most the call's `deadline`.
pub(crate) fn poll(
    call: &HttpCall,
    end: Instant,
    deadline: Instant,
    has_other_nodes: bool,
) -> (HttpCall, Instant) {
    let now = Instant::now();
    let remaining = end.saturating_duration_since(now);
    let is_last = remaining <= LAST_POLL;
    // An unresponsive node is noticed only when its poll should have ended, so that must leave time for another.
    let wait = if is_last { remaining } else { (remaining / 2).min(LONGEST_POLL) };
    let margin = deadline.saturating_duration_since(now + wait);
    let margin = if has_other_nodes && !is_last { margin / 2 } else { margin };
    let target = format!("{}?wait_ms={}", call.target, wait.as_micros().div_ceil(1_000).max(1));
    (HttpCall { target, ..call.clone() }, now + wait + margin.min(MARGIN))
}
