//! Signs the requests to one bucket, and retries them.

use std::{
    fmt,
    io::{self, ErrorKind},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::sleep,
    time::{Duration, SystemTime},
};

use hyper::Method;
use quorate_backoff::Backoff;

use super::{
    call::Call,
    credentials::CredentialCache,
    http::{Http, permanent},
    now,
    response::Response,
    settings::{Settings, amazon_host, is_region},
    signature, xml,
};
use crate::store::{Rejection, Variables};

/// The limit until the store has responded once. A mistyped endpoint should not take a minute.
const FIRST_PATIENCE: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// An attempt is given up if nothing moves for this long. Later ones wait longer, in case the store is only slow.
const STALL: Duration = Duration::from_secs(5);
const MAX_STALL: Duration = Duration::from_secs(60);
/// If a request is rejected while the clocks differ by more than this, the store's clock is used from then on.
const MAX_SKEW: Duration = Duration::from_secs(60);
/// The errors with a status below 500 that a retry can resolve.
const TRANSIENT_CODES: [&str; 9] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestTimeout",
    "SlowDown",
    "ThrottlingException",
    "XAmzContentSHA256Mismatch",
];

pub(super) struct Client {
    http: Http,
    credentials: CredentialCache,
    name: String,
    /// `None` for Amazon S3.
    endpoint: Option<String>,
    is_virtual_hosted: bool,
    /// The headers that request server-side encryption for a new object.
    pub(super) encryption_headers: Vec<(&'static str, String)>,
    signing: Mutex<Signing>,
    /// The current limits, from [`STALL`] to [`MAX_STALL`]. A store can be slow only for writes.
    put_stall: Mutex<Duration>,
    other_stall: Mutex<Duration>,
    has_responded: AtomicBool,
    has_conditions: AtomicBool,
}

/// The inputs of a signature that the store can correct.
#[derive(Clone)]
struct Signing {
    region: String,
    /// A time on this machine's clock, and the same moment on the store's.
    clocks: Option<(SystemTime, SystemTime)>,
}

/// The outcome of an attempt that has received a response.
enum Attempt {
    Final(Response),
    /// The request must be signed again.
    Corrected,
    Transient(Response),
}

impl Client {
    pub(super) fn new(name: &str, variables: Variables<'_>) -> io::Result<Self> {
        let settings = Settings::new(variables)?;
        let endpoint = settings.endpoint("S3")?;
        // Amazon's certificate covers one label before the region.
        let is_label = name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-'));
        let is_virtual = settings.is_virtual_hosted()?.unwrap_or(endpoint.is_none() && is_label);
        settings.warn_of_ignored();
        Ok(Self {
            http: Http::new(settings.tls()?, Some(settings.proxies()?)),
            credentials: CredentialCache::new(settings.provider()?),
            name: name.to_owned(),
            endpoint,
            is_virtual_hosted: is_virtual,
            encryption_headers: settings.encryption_headers()?,
            signing: Mutex::new(Signing { region: settings.region()?, clocks: None }),
            put_stall: Mutex::new(STALL),
            other_stall: Mutex::new(STALL),
            has_responded: AtomicBool::new(false),
            has_conditions: AtomicBool::new(true),
        })
    }

    /// Whether the store supports conditional writes, as far as is known.
    pub(super) fn has_conditions(&self) -> bool {
        self.has_conditions.load(Ordering::Relaxed)
    }

    /// Cloudflare R2 rejects an upload with parts of different sizes, and only when it is completed.
    pub(super) fn needs_equal_parts(&self) -> bool {
        self.endpoint.as_ref().is_some_and(|it| it.contains(".r2.cloudflarestorage.com"))
    }

    pub(super) fn forget_conditions(&self) {
        self.has_conditions.store(false, Ordering::Relaxed);
    }

    /// Returns the first response that a retry would not change. An earlier attempt may have taken effect.
    pub(super) fn send(&self, call: &Call) -> io::Result<Response> {
        let mut failed_at = None;
        let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
        // The region, the clock and the credentials may each need one correction.
        let mut corrections = 0..3;
        let limit = if call.method == Method::PUT { &self.put_stall } else { &self.other_stall };
        let mut follows_timeout = false;
        loop {
            let began = now();
            let stall = call.stall.unwrap_or_else(|| *locked(limit));
            let outcome = self.attempt(call, stall, || corrections.next().is_some());
            // A failed condition does not show how long a write takes.
            if call.stall.is_none()
                && !matches!(outcome, Ok(Attempt::Final(Response { status: 412, .. })))
            {
                *locked(limit) = (2 * (now() - began)).clamp(STALL, MAX_STALL);
            }
            let mut reason = match outcome {
                Ok(Attempt::Final(response)) => {
                    return Ok(Response { follows_timeout, ..response });
                }
                Ok(Attempt::Corrected) => continue,
                Ok(Attempt::Transient(response)) if response.status < 300 => {
                    format!(
                        "the response is not the one that S3 specifies ({})",
                        response.describe()
                    )
                }
                Ok(Attempt::Transient(response)) => {
                    follows_timeout |= matches!(response.status, 502 | 504 | 524);
                    response.describe()
                }
                Err(error) if error.kind() == ErrorKind::TimedOut => {
                    follows_timeout = true;
                    error.to_string()
                }
                Err(error) => return Err(error),
            };
            let patience = if self.has_responded.load(Ordering::Relaxed) {
                call.patience
            } else {
                call.patience.min(FIRST_PATIENCE)
            };
            if now() >= *failed_at.get_or_insert_with(now) + patience {
                // A proxy may enforce its limit by closing the connection.
                if !call.body.is_empty() {
                    reason += &format!(" (the request had {} bytes)", call.body.len());
                }
                return Err(io::Error::new(ErrorKind::TimedOut, reason));
            }
            sleep(backoff.next_jittered());
        }
    }

    /// Fails with [`ErrorKind::TimedOut`] if the request should be repeated later.
    fn attempt(
        &self,
        call: &Call,
        stall: Duration,
        mut may_correct: impl FnMut() -> bool,
    ) -> io::Result<Attempt> {
        let credentials = self.credentials.get(&self.http)?;
        let signing = locked(&self.signing).clone();
        let url = signature::url(&self.bucket_url(&signing.region), call);
        let headers =
            signature::signed_headers(call, &url, &credentials, &signing.region, signing.time());
        let headers = headers.ok_or_else(|| {
            permanent("the endpoint and the name of the bucket do not form a URL")
        })?;
        let headers: Vec<_> = headers.iter().map(|(name, it)| (*name, &**it)).collect();
        let response =
            self.http.send((call.method.as_str(), &url), &headers, call.body.clone(), stall)?;
        self.has_responded.store(true, Ordering::Relaxed);
        Ok(match response.status {
            200..=299 if call.is_success(&response) => Attempt::Final(response),
            _ if response.is_full() => {
                return Err(io::Error::new(ErrorKind::StorageFull, response.describe()));
            }
            // Only a new upload can succeed. A slow completion has sent status 200 before its error.
            _ if call.method == Method::POST && response.is_conflict() => {
                Attempt::Final(Response { status: 409, ..response })
            }
            501 => Attempt::Final(response),
            200..=299 | 408 | 429 | 500.. => Attempt::Transient(response),
            status if status == 413 || response.code() == "EntityTooLarge" => {
                return Err(Rejection::TooLarge.error(format!(
                    "{}: the store or a proxy rejects a request of {} bytes; raise its limit, such as client_max_body_size in nginx",
                    response.describe(),
                    call.body.len()
                )));
            }
            _ if TRANSIENT_CODES.contains(&&*response.code()) => Attempt::Transient(response),
            301 | 307 | 400 | 401 | 403 if may_correct() => {
                let is_corrected = self.correct(&response, &signing)
                    || self.credentials.replace(&credentials, &self.http)?;
                if is_corrected { Attempt::Corrected } else { Attempt::Final(response) }
            }
            _ => Attempt::Final(response),
        })
    }

    /// Adopts the region or the time that a rejection names. Returns whether they differ from those that were `used`.
    fn correct(&self, response: &Response, used: &Signing) -> bool {
        let region = response.header("x-amz-bucket-region").map(str::to_owned);
        let region = region.or_else(|| xml::text(&response.text(), "Region"));
        if let Some(region) = region.filter(|it| is_region(it) && *it != used.region) {
            locked(&self.signing).region = region;
            return true;
        }
        let skew =
            |date: &SystemTime| date.duration_since(used.time()).unwrap_or_else(|it| it.duration());
        let Some(date) = response.date().filter(|it| skew(it) > MAX_SKEW) else { return false };
        locked(&self.signing).clocks = Some((wall_clock(), date));
        true
    }

    fn bucket_url(&self, region: &str) -> String {
        let amazon = || format!("https://{}", amazon_host("s3", region));
        let endpoint = self.endpoint.clone().unwrap_or_else(amazon);
        if self.is_virtual_hosted {
            endpoint.replacen("://", &format!("://{}.", self.name), 1)
        } else {
            format!("{endpoint}/{}", self.name)
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}

impl Signing {
    fn time(&self) -> SystemTime {
        let now = wall_clock();
        self.clocks.map_or(now, |(own, store)| store + now.duration_since(own).unwrap_or_default())
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

#[expect(clippy::disallowed_methods, reason = "signatures and credentials have wall-clock times")]
pub(super) fn wall_clock() -> SystemTime {
    SystemTime::now()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_depends_on_the_endpoint_the_region_and_the_name() {
        let url = |name, more: &[(&str, &str)]| {
            let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
            let variables = |name: &str| {
                more.iter().chain(&keys).find(|it| it.0 == name).map(|it| it.1.to_owned())
            };
            let client = Client::new(name, &variables).unwrap();
            client.bucket_url(&locked(&client.signing).region)
        };
        assert_eq!(url("b", &[]), "https://b.s3.us-east-1.amazonaws.com");
        let china = [("AWS_DEFAULT_REGION", "cn-north-1")];
        assert_eq!(url("b.c", &china), "https://s3.cn-north-1.amazonaws.com.cn/b.c");
        assert_eq!(url("b", &[("AWS_ENDPOINT_URL", "https://Host:443/")]), "https://host/b");
        let both =
            [("AWS_ENDPOINT_URL", "http://all"), ("AWS_ENDPOINT_URL_S3", "http://s3:9000/x/")];
        assert_eq!(url("b", &both), "http://s3:9000/x/b");
        assert_eq!(url("b", &[both[0], ("AWS_S3_ADDRESSING_STYLE", "virtual")]), "http://b.all");
    }
}
