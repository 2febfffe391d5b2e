use std::time::Duration;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use quorate_record::MediaType;

use crate::{ClientError, Found, client::check_value, pool::HttpAnswer};

/// A value to write, with an optional media type and expiry time.
///
/// Any type that converts into [`Bytes`] can be passed where a `Content` is expected.
///
/// ```
/// use std::time::Duration;
/// use quorate_client::Content;
///
/// let session = Content::new("{}").with_type("application/json").with_ttl(Duration::from_secs(60));
/// # drop(session);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    pub(crate) value: Bytes,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) media_type: Option<String>,
}

/// When a value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "numbers carry their unit")]
pub(crate) enum Expiry {
    /// After this many milliseconds.
    AfterMs(u64),
    /// At this time, in milliseconds since the Unix epoch.
    AtMs(u64),
    /// At a time that is copied from a stored value, and may be more than ten years ahead.
    CopiedAtMs(u64),
}

/// The result of [`Client::get_content`](crate::Client::get_content): a value with its metadata.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundContent {
    /// The value, its version and a summary of the quorum that served the read.
    pub found: Found,
    /// The time at which the value expires, in milliseconds since the Unix epoch, or `None` if it
    /// never expires.
    pub expires_ms: Option<u64>,
    /// The media type that the value was written with, if any.
    pub media_type: Option<MediaType>,
    /// The number of values that the key has. If it is more than 1, `found` is the newest, and
    /// [`Client::get_siblings`](crate::Client::get_siblings) returns all of them.
    pub sibling_count: usize,
}

impl Content {
    /// Creates a value that has no media type and never expires.
    pub fn new(value: impl Into<Bytes>) -> Self {
        Self { value: value.into(), expiry: None, media_type: None }
    }

    /// Sets a time to live, from 1 ms to ten years, after which the value expires.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { expiry: Some(Expiry::after(ttl)), ..self }
    }

    /// Sets an absolute expiry time, in milliseconds since the Unix epoch. This replaces any time
    /// to live.
    #[must_use]
    pub fn expiring_at(self, unix_ms: u64) -> Self {
        Self { expiry: Some(Expiry::AtMs(unix_ms)), ..self }
    }

    /// Sets an absolute expiry time that was read from a stored value. Unlike with
    /// [`expiring_at`](Self::expiring_at), it may be more than ten years ahead.
    /// Nodes of releases without the Redis protocol reject the write.
    #[must_use]
    pub fn with_copied_expiry(self, unix_ms: u64) -> Self {
        Self { expiry: Some(Expiry::CopiedAtMs(unix_ms)), ..self }
    }

    /// Sets the media type, such as `text/plain; charset=utf-8`. Reads return it in the
    /// `Content-Type` header.
    #[must_use]
    pub fn with_type(self, media_type: impl Into<String>) -> Self {
        Self { media_type: Some(media_type.into()), ..self }
    }

    /// Validates the content, and returns the request body and the `Content-Type` header.
    ///
    /// # Errors
    /// [`ClientError::TooLarge`] if the value is too large, or [`ClientError::BadRequest`] if the
    /// media type is invalid.
    pub(crate) fn into_parts(self) -> Result<(Bytes, Option<HeaderValue>), ClientError> {
        check_value(&self.value)?;
        let header = |text: String| {
            let bad = || ClientError::BadRequest {
                status: 400,
                detail: format!("{text:?} is not a valid media type"),
            };
            MediaType::new(&text)
                .and_then(|it| HeaderValue::from_str(it.as_str()).ok())
                .ok_or_else(bad)
        };
        Ok((self.value, self.media_type.map(header).transpose()?))
    }
}

impl<T: Into<Bytes>> From<T> for Content {
    fn from(value: T) -> Self {
        Self::new(value)
    }
}

impl Expiry {
    pub(crate) fn after(ttl: Duration) -> Self {
        Self::AfterMs(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
    }

    /// The name and the value of the query parameter, or of the field in a batch item.
    pub(crate) const fn parameter(self) -> (&'static str, u64) {
        match self {
            Self::AfterMs(ms) => ("ttl_ms", ms),
            Self::AtMs(ms) => ("expires_ms", ms),
            Self::CopiedAtMs(ms) => ("copied_expires_ms", ms),
        }
    }
}

impl FoundContent {
    pub(crate) fn read(found: Found, answer: &HttpAnswer) -> Self {
        let text = |name: &str| answer.headers.get(name).and_then(|value| value.to_str().ok());
        let is_default = |text: &&str| *text != "application/octet-stream";
        let media_type = text(CONTENT_TYPE.as_str()).filter(is_default).and_then(MediaType::new);
        let expires_ms = text("quorate-expires").and_then(|ms| ms.parse().ok());
        let sibling_count = text("quorate-siblings").and_then(|it| it.parse().ok()).unwrap_or(1);
        Self { found, expires_ms, media_type, sibling_count }
    }
}

/// Accessors for code that sends a `Content` by other means than this client.
impl Content {
    /// The value.
    #[must_use]
    pub const fn value(&self) -> &Bytes {
        &self.value
    }

    /// The time to live in milliseconds, if one was set with [`with_ttl`](Self::with_ttl).
    #[must_use]
    pub fn ttl_ms(&self) -> Option<u64> {
        match self.expiry? {
            Expiry::AfterMs(ms) => Some(ms),
            Expiry::AtMs(_) | Expiry::CopiedAtMs(_) => None,
        }
    }

    /// The expiry time in milliseconds since the Unix epoch, if one was set with
    /// [`expiring_at`](Self::expiring_at) or [`with_copied_expiry`](Self::with_copied_expiry).
    #[must_use]
    pub fn expires_ms(&self) -> Option<u64> {
        match self.expiry? {
            Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms) => Some(ms),
            Expiry::AfterMs(_) => None,
        }
    }

    /// Whether the expiry was set with [`with_copied_expiry`](Self::with_copied_expiry).
    #[doc(hidden)]
    #[must_use]
    pub const fn has_copied_expiry(&self) -> bool {
        matches!(self.expiry, Some(Expiry::CopiedAtMs(_)))
    }

    /// The media type, if one was set with [`with_type`](Self::with_type).
    #[must_use]
    pub fn media_type(&self) -> Option<&str> {
        self.media_type.as_deref()
    }
}
