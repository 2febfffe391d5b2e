//! A request to a bucket, and the response that counts as its success.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::Method;
use md5::{Digest, Md5};

use super::{response::Response, xml};

/// How long a request is retried after its first failure.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);
/// S3 may take minutes to complete an upload, or to list a prefix with many delete markers.
pub(super) const SLOW_RESPONSE: Duration = Duration::from_mins(5);
const BRIEF_WAIT: Duration = Duration::from_secs(5);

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
    /// How long an attempt may make no progress; `None` to derive that from earlier requests.
    pub(super) stall: Option<Duration>,
}

impl Call {
    pub(super) fn new(method: Method, key: String) -> Self {
        let query = BTreeMap::new();
        let headers = BTreeMap::new();
        Self { method, key, query, headers, body: Bytes::new(), patience: PATIENCE, stall: None }
    }

    pub(super) fn query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.insert(name, value.into());
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    /// The store verifies the digest. A bucket with an object lock requires it.
    pub(super) fn body(self, body: Bytes) -> Self {
        let digest = STANDARD.encode(Md5::digest(&body));
        Self { body, ..self.header("content-md5", digest) }
    }

    /// Gives up within seconds, for a caller that can do without the response.
    pub(super) fn brief(self) -> Self {
        Self { patience: BRIEF_WAIT, stall: Some(BRIEF_WAIT), ..self }
    }

    /// Waits for up to [`SLOW_RESPONSE`].
    pub(super) fn slow(self) -> Self {
        Self { stall: Some(SLOW_RESPONSE), ..self }
    }

    /// Whether this is the response that S3 specifies for a success. A gateway can return its own page with status 200, and
    /// S3 an error that has occurred after it sent that status.
    pub(super) fn is_success(&self, response: &Response) -> bool {
        let status = response.status;
        let has_etag = response.header("etag").is_some();
        let is_empty = response.body.trim_ascii().is_empty();
        let document = || Some(response.text()).filter(|it| status == 200 && xml::is_complete(it));
        let has_root = |name| document().is_some_and(|it| xml::root(&it) == Some(name));
        let has_element = |name| {
            !has_root("Error") && document().is_some_and(|it| xml::text(&it, name).is_some())
        };
        match self.method {
            Method::PUT => status == 200 && has_etag && is_empty,
            Method::DELETE => matches!(status, 200 | 204) && is_empty,
            Method::POST if self.query.contains_key("uploads") => has_element("UploadId"),
            Method::POST => has_root("CompleteMultipartUploadResult"),
            _ if self.query.contains_key("uploads") && has_root("ListMultipartUploadsResult") => {
                true
            }
            _ if self.key.is_empty() => has_element("IsTruncated"),
            _ if response.header("content-type").is_some_and(|it| it.starts_with("text/html")) => {
                false
            }
            _ => status == 206 || (status == 200 && has_etag),
        }
    }
}
