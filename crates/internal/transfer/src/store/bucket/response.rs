//! Interprets a response of S3 or of a source of credentials.

use std::{
    borrow::Cow,
    io::{self, ErrorKind},
    ops::Range,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use hyper::HeaderMap;

use super::{http::permanent, xml};
use crate::store::Rejection;

/// The errors with status 403 that are not about a permission.
const AUTHENTICATION_CODES: [&str; 4] =
    ["ExpiredToken", "InvalidAccessKeyId", "RequestTimeTooSkewed", "SignatureDoesNotMatch"];

#[derive(Default)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    /// Whether an earlier attempt timed out. The store may still be processing that attempt.
    pub(super) follows_timeout: bool,
}

impl Response {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.body)
    }

    /// The time on the server's clock.
    pub(super) fn date(&self) -> Option<SystemTime> {
        httpdate::parse_http_date(self.header("date")?).ok()
    }

    /// How long before this response an RFC 3339 time was. It does not depend on the clock of this machine.
    pub(super) fn age_of(&self, time: &str) -> Option<Duration> {
        Some(self.date()?.duration_since(parse_time(time)?).unwrap_or_default())
    }

    /// The code of an error of S3 or STS, or an empty string.
    pub(super) fn code(&self) -> String {
        xml::text(&self.text(), "Code").unwrap_or_default()
    }

    /// The status, with the code and the message of an error. The rest of its body can repeat the credentials.
    pub(super) fn describe(&self) -> String {
        let message = xml::text(&self.text(), "Message").map(|it| format!(": {it}"));
        let text = format!("status {} {}{}", self.status, self.code(), message.unwrap_or_default());
        text.trim_end().chars().filter(|it| !it.is_control()).take(400).collect()
    }

    /// Whether the store has no space, or a quota is used up. Each store has its own code for that.
    pub(super) fn is_full(&self) -> bool {
        self.status == 507
            || (self.status >= 400
                && ["QuotaExceeded", "StorageFull"].iter().any(|it| self.code().contains(it)))
    }

    /// Whether the store may have rejected a header that it does not implement.
    pub(super) fn is_unsupported(&self) -> bool {
        let codes =
            ["NotImplemented", "NotSupported", "Unsupported", "InvalidArgument", "InvalidRequest"];
        self.status == 501
            || (self.status >= 400 && codes.iter().any(|it| self.code().contains(it)))
    }

    /// Whether a concurrent request has interfered with a conditional write.
    pub(super) fn is_conflict(&self) -> bool {
        self.code() == "ConditionalRequestConflict"
    }

    /// The size of the whole object.
    pub(super) fn object_bytes(&self) -> Option<u64> {
        match self.header("content-range") {
            Some(range) => range.rsplit_once('/')?.1.parse().ok(),
            None if self.status == 200 => self.header("content-length")?.parse().ok(),
            None => None,
        }
    }

    /// The bytes of the requested `range`, or only the first ones if the store limits its responses. Some stores send a part
    /// with status 200, and a proxy may send more than was requested.
    pub(super) fn part(&self, range: &Range<u64>) -> io::Result<Bytes> {
        let length = self.body.len() as u64;
        let wrong_range =
            || permanent("the store or a proxy returns another range than was requested");
        let (start, total) = match self.header("content-range") {
            Some(text) => {
                let first = text
                    .strip_prefix("bytes ")
                    .and_then(|it| it.split_once('-')?.0.parse::<u64>().ok());
                (first.ok_or_else(wrong_range)?, self.object_bytes().unwrap_or(u64::MAX))
            }
            None if self.status == 206 || length == range.end - range.start => {
                (range.start, range.start + length)
            }
            None => (0, length),
        };
        if total < range.end {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let index = |offset: u64| usize::try_from(offset.checked_sub(start)?.min(length)).ok();
        match index(range.start).zip(index(range.end)) {
            Some((from, to)) if from < to => Ok(self.body.slice(from..to)),
            _ => Err(wrong_range()),
        }
    }

    /// Fails unless the status is 2xx. Only a missing object or upload is [`ErrorKind::NotFound`].
    pub(super) fn success(self) -> io::Result<Self> {
        match self.status {
            200..300 => Ok(self),
            404 if ["NoSuchKey", "NoSuchUpload"].contains(&&*self.code()) => {
                Err(io::Error::new(ErrorKind::NotFound, self.describe()))
            }
            _ if self.code() == "InvalidObjectState" => Err(Rejection::Cold.error(self.describe())),
            403 if !AUTHENTICATION_CODES.contains(&&*self.code()) => {
                Err(Rejection::Forbidden.error(self.describe()))
            }
            _ => Err(permanent(self.describe())),
        }
    }
}

/// Parses an RFC 3339 time.
pub(super) fn parse_time(text: &str) -> Option<SystemTime> {
    let second = text.parse::<jiff::Timestamp>().ok()?.as_second();
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(second.try_into().ok()?))
}
