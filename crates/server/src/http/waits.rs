//! `GET` and `HEAD` with `wait_ms`: the answer comes when the value differs from the one that the client knows.

use std::time::Duration;

use hyper::{
    Method,
    header::{HeaderMap, IF_NONE_MATCH},
    http::request::Parts,
};
use quorate_node::WaitRequest;
use quorate_record::{Key, Version};
use tokio::time::{Instant, sleep};

use super::{
    body::Upload,
    conditions::{self, Condition},
    kv::{self, Done},
    params::Ask,
    problem::Problem,
    receipt,
    routes::{Service, too_many},
    value,
};

/// A replica may have stored what readers do not see yet. It is read again after this pause, which doubles up to the second.
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);
/// A node that begins to stop in the wrong moment is noticed after this.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

const MAX_LONG_POLLS: usize = 4_096;
/// Long polls leave a quarter of the connections to other requests, and at most this many.
const MAX_RESERVED_CONNECTIONS: usize = 256;

/// The maximum number of concurrent long polls. Each occupies a connection for up to a minute.
pub(super) fn limit(max_connections: usize) -> usize {
    let reserved = max_connections.div_ceil(4).min(MAX_RESERVED_CONNECTIONS);
    (max_connections - reserved).min(MAX_LONG_POLLS)
}

/// Reads a key, again whenever something was stored for it, until there is a change or the time is over.
pub(super) async fn read(
    service: &Service,
    key: Key,
    (ask, wait): (Ask, Duration),
    parts: &Parts,
    upload: &mut Upload,
) -> Result<Done, Problem> {
    let (method, headers) = (&parts.method, &parts.headers);
    if !matches!(*method, Method::GET | Method::HEAD) {
        return Err(Problem::bad("wait_ms", "only a read waits for a change"));
    }
    if !service.backend().has_expiry() {
        return Err(Problem::needs_upgrade("waits for a change"));
    }
    let full = || Problem::overloaded("too many requests wait for a change");
    let _place = service.waits().take(1).ok_or_else(full)?;
    let until = Instant::now() + wait;
    let mut pause = FIRST_PAUSE;
    loop {
        let done = {
            let _share = service.share().ok_or_else(too_many)?;
            kv::call(service, key.clone(), ask, (method, headers), upload, Duration::ZERO).await?
        };
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || !is_known(&done, headers) {
            return Ok(done);
        }
        if service.is_stopping() {
            return Err(Problem::unavailable("this node is stopping; wait at another one"));
        }
        let (above, expires_ms) = seen(&done);
        drop(done); // its value must not stay in memory during the wait
        let expires =
            expires_ms.map(|ms| Duration::from_millis(ms.saturating_sub(value::unix_ms(service))));
        let timeout =
            expires.map_or(left, |expires| left.min(expires + FIRST_PAUSE)).min(LONGEST_WAIT);
        let began = Instant::now();
        let woken =
            service.backend().wait_for_change(WaitRequest::new(key.clone(), above, timeout));
        tokio::select! {
            _ = woken => {}
            () = sleep(timeout) => {}
            () = service.closing() => {}
        }
        // Without a pause this could go round in circles while replicas differ.
        pause = if began.elapsed() < pause { (2 * pause).min(LONGEST_PAUSE) } else { FIRST_PAUSE };
        if pause > FIRST_PAUSE {
            sleep(pause.min(until.saturating_duration_since(Instant::now()))).await;
        }
    }
}

/// Whether this is what the client knows already. Without a version it waits for a value, with `*` for none.
fn is_known(done: &Done, headers: &HeaderMap) -> bool {
    let Done::Read(receipt, ..) = done else { return false };
    let found = receipt.found.as_ref();
    if !headers.contains_key(IF_NONE_MATCH) {
        return found.is_none_or(|record| record.value.is_none());
    }
    if headers.get(IF_NONE_MATCH).is_some_and(|tag| tag == "*") {
        return found.is_some_and(|record| record.value.is_some());
    }
    found.is_some_and(|record| {
        let [(_, etag), _] = receipt::version(&record.version);
        conditions::check(headers, etag.as_bytes()) == Condition::NotModified
    })
}

/// The version that was read, and when its value expires.
fn seen(done: &Done) -> (Option<Version>, Option<u64>) {
    match done {
        Done::Read(receipt, ..) => {
            let found = receipt.found.as_ref();
            (found.map(|record| record.version), found.and_then(|record| record.expires_ms))
        }
        Done::Written(..) => (None, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_polls_never_get_all_connections() {
        assert_eq!([0, 1, 2, 8, 1024, 4096].map(limit), [0, 0, 1, 6, 768, 3840]);
        assert_eq!(limit(usize::MAX), MAX_LONG_POLLS);
    }
}
