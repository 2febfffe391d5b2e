//! Signs the requests to one bucket, and retries them.

use std::{
    collections::BTreeMap,
    fmt,
    io::{self, ErrorKind},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::sleep,
    time::{Duration, SystemTime},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use md5::{Digest, Md5};
use quorate_backoff::internal::Backoff;
use rusty_s3::{Credentials, Method, UrlStyle, signing::sign};

use super::{
    credentials::CredentialCache,
    http::{Http, Response, permanent},
    settings::{Settings, amazon_host, is_region},
    xml,
};
use crate::history::{session::now, store::Variables};

/// How long a request is retried after its first failure.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// The limit until the store has responded once. A mistyped endpoint should not take a minute.
const FIRST_PATIENCE: Duration = Duration::from_secs(5);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// An attempt is given up if nothing moves for this long. Later ones wait longer, in case the store is only slow.
const STALL: Duration = Duration::from_secs(5);
const MAX_STALL: Duration = Duration::from_secs(60);
const SIGNATURE_VALID_S: u64 = 900;
/// If a request is rejected while the clocks differ by more than this, the store's clock is used from then on.
const MAX_SKEW: Duration = Duration::from_secs(60);
/// The errors with a status below 500 that a retry can resolve.
const TRANSIENT_CODES: [&str; 8] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestTimeout",
    "SlowDown",
    "ThrottlingException",
];

pub(super) struct Client {
    http: Http,
    credentials: CredentialCache,
    name: String,
    /// `None` for Amazon S3.
    endpoint: Option<String>,
    style: UrlStyle,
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

/// A request that has not been signed yet. Signing needs its parameters and headers in order.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) method: Method,
    /// Empty for the bucket itself.
    pub(super) key: String,
    pub(super) query: BTreeMap<&'static str, String>,
    pub(super) headers: BTreeMap<&'static str, String>,
    pub(super) body: Bytes,
    pub(super) patience: Duration,
}

impl Call {
    pub(super) fn new(method: Method, key: String) -> Self {
        let (query, headers) = (BTreeMap::new(), BTreeMap::new());
        Self { method, key, query, headers, body: Bytes::new(), patience: PATIENCE }
    }

    pub(super) fn query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.insert(name, value.into());
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    /// The store verifies the digest, which the signature covers. A bucket with an object lock requires it.
    pub(super) fn body(self, body: Bytes) -> Self {
        let digest = STANDARD.encode(Md5::digest(&body));
        Self { body, ..self.header("content-md5", digest) }
    }

    /// Whether a success has an XML document. That can still be an error, if it occurs after the status was sent.
    fn expects_xml(&self) -> bool {
        self.method == Method::Post || self.key.is_empty()
    }

    /// Whether a success has the ETag of an object or a part. A gateway can return its own page with status 200.
    fn expects_etag(&self) -> bool {
        matches!(self.method, Method::Get | Method::Put) && !self.key.is_empty()
    }
}

impl Client {
    pub(super) fn new(name: &str, variables: Variables<'_>) -> io::Result<Self> {
        let settings = Settings::new(variables)?;
        let endpoint = settings.endpoint("S3")?;
        // Amazon's certificate covers one label before the region.
        let is_label = name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '-'));
        let is_virtual = settings.is_virtual_hosted()?.unwrap_or(endpoint.is_none() && is_label);
        Ok(Self {
            http: Http::new(settings.tls()?),
            credentials: CredentialCache::new(settings.provider()?),
            name: name.to_owned(),
            endpoint,
            style: if is_virtual { UrlStyle::VirtualHost } else { UrlStyle::Path },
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
        let (mut failed_at, mut backoff) = (None, Backoff::new(FIRST_PAUSE, MAX_PAUSE));
        // The region, the clock and the credentials may each need one correction.
        let mut corrections = 0..3;
        let limit = if call.method == Method::Put { &self.put_stall } else { &self.other_stall };
        loop {
            let (began, stall) = (now(), *locked(limit));
            let outcome = self.attempt(call, stall, || corrections.next().is_some());
            // A failed condition does not show how long a write takes.
            if !matches!(outcome, Ok(Some(Response { status: 412, .. }))) {
                *locked(limit) = (2 * (now() - began)).clamp(STALL, MAX_STALL);
            }
            let error = match outcome {
                Ok(Some(response)) => return Ok(response),
                Ok(None) => continue,
                Err(error) if error.kind() == ErrorKind::TimedOut => error,
                Err(error) => return Err(error),
            };
            let patience = match self.has_responded.load(Ordering::Relaxed) {
                true => call.patience,
                false => call.patience.min(FIRST_PATIENCE),
            };
            if now() >= *failed_at.get_or_insert_with(now) + patience {
                return Err(error);
            }
            sleep(backoff.next_jittered());
        }
    }

    /// Returns `None` if the request should be signed again, and fails with [`ErrorKind::TimedOut`] if it should be repeated later.
    fn attempt(
        &self,
        call: &Call,
        stall: Duration,
        mut may_correct: impl FnMut() -> bool,
    ) -> io::Result<Option<Response>> {
        let (credentials, signing) =
            (self.credentials.get(&self.http)?, locked(&self.signing).clone());
        let url = self.signed_url(call, &credentials, &signing).ok_or_else(|| {
            permanent("the endpoint and the name of the bucket do not form a URL")
        })?;
        let headers: Vec<_> = call.headers.iter().map(|(name, it)| (*name, &**it)).collect();
        let response =
            self.http.send((call.method.to_str(), &url), &headers, call.body.clone(), stall)?;
        self.has_responded.store(true, Ordering::Relaxed);
        let transient = |reason| Err(io::Error::new(ErrorKind::TimedOut, reason));
        match response.status {
            200 if call.expects_xml() && !xml::is_complete(&response.text()) => {
                transient("the response is incomplete, or not that of an S3 server".to_owned())
            }
            200 if call.expects_xml() && !response.code().is_empty() => {
                transient(response.describe())
            }
            200..=204 if call.expects_etag() && response.header("etag").is_none() => {
                transient(format!("the response has no ETag ({})", response.describe()))
            }
            200..=299 | 501 => Ok(Some(response)),
            408 | 429 | 500.. => transient(response.describe()),
            _ if TRANSIENT_CODES.contains(&&*response.code()) => transient(response.describe()),
            301 | 307 | 400 | 401 | 403 if may_correct() => {
                let is_corrected = self.correct(&response, &signing)
                    || self.credentials.replace(&credentials, &self.http)?;
                Ok((!is_corrected).then_some(response))
            }
            _ => Ok(Some(response)),
        }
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

    fn signed_url(
        &self,
        call: &Call,
        credentials: &Credentials,
        signing: &Signing,
    ) -> Option<String> {
        let amazon = || format!("https://{}", amazon_host("s3", &signing.region));
        let endpoint = self.endpoint.clone().unwrap_or_else(amazon) + "/";
        let (name, region) = (self.name.clone(), signing.region.clone());
        let bucket =
            rusty_s3::Bucket::new(endpoint.parse().ok()?, self.style, name, region).ok()?;
        let url = sign(
            &signing.time().try_into().ok()?,
            call.method,
            bucket.object_url(&call.key).ok()?,
            credentials.key(),
            credentials.secret(),
            credentials.token(),
            &signing.region,
            SIGNATURE_VALID_S,
            call.query.iter().map(|(name, it)| (*name, &**it)),
            call.headers.iter().map(|(name, it)| (*name, &**it)),
        );
        Some(url.into())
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
            let (call, signing) =
                (Call::new(Method::Get, "a b/c".into()), locked(&client.signing).clone());
            let url =
                client.signed_url(&call, &Credentials::new("id", "secret"), &signing).unwrap();
            url.split_once("/a%20b/c?").unwrap().0.to_owned()
        };
        assert_eq!(url("b", &[]), "https://b.s3.us-east-1.amazonaws.com");
        let china = [("AWS_DEFAULT_REGION", "cn-north-1")];
        assert_eq!(url("b.c", &china), "https://s3.cn-north-1.amazonaws.com.cn/b.c");
        let both =
            [("AWS_ENDPOINT_URL", "http://all"), ("AWS_ENDPOINT_URL_S3", "http://s3:9000/x/")];
        assert_eq!(url("b", &both), "http://s3:9000/x/b");
        assert_eq!(url("b", &[both[0], ("AWS_S3_ADDRESSING_STYLE", "virtual")]), "http://b.all");
    }
}
