//! What clients say of their values besides the bytes: when they expire, and their type.

use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use quorate_node::WriteDetails;
use quorate_record::{MAX_MEDIA_TYPE_BYTES, MediaType};

use super::{problem::Problem, routes::Service};
use crate::clock::now;

/// Ten years.
pub(super) const MAX_TTL_MS: u64 = 315_360_000_000;
/// The least `expires_ms`. It is 1973 in milliseconds and 5138 in seconds, so a smaller number is in the wrong unit.
const MIN_EXPIRES_MS: u64 = 100_000_000_000;
/// No `expires_ms` from this one on, the year 2286, is valid whatever the time is.
const END_EXPIRES_MS: u64 = 10_000_000_000_000;

const QUORATE_EXPIRES: HeaderName = HeaderName::from_static("quorate-expires");
/// What a value without a type is served as.
pub(super) const ANY_BYTES: &str = "application/octet-stream";
/// What curl sends unless it is told otherwise, and browsers with forms.
const FORM: &str = "application/x-www-form-urlencoded";

/// When a value expires, as its client says it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    /// After so many milliseconds.
    After(u64),
    /// At this time, in milliseconds since the Unix epoch. It may have passed.
    At(u64),
}

impl Expiry {
    /// What the parameters or fields `ttl_ms` and `expires_ms` say.
    ///
    /// # Errors
    /// `400` for both at once, for a TTL of 0 or more than ten years, and for a time that is not in milliseconds.
    pub(super) fn read(
        ttl_ms: Option<u64>,
        expires_ms: Option<u64>,
    ) -> Result<Option<Self>, Problem> {
        match (ttl_ms, expires_ms) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(Problem::bad("expires_ms", "given beside ttl_ms")),
            (Some(ms @ 1..=MAX_TTL_MS), None) => Ok(Some(Self::After(ms))),
            (Some(_), None) => {
                Err(Problem::bad("ttl_ms", format!("ttl_ms is not 1 to {MAX_TTL_MS}")))
            }
            (None, Some(..MIN_EXPIRES_MS)) => Err(Problem::bad(
                "expires_ms",
                "expires_ms must be in milliseconds since the Unix epoch: multiply a time in seconds by 1000, or use \
                 ttl_ms for a duration",
            )),
            (None, Some(END_EXPIRES_MS..)) => Err(too_far_ahead()),
            (None, Some(ms)) => Ok(Some(Self::At(ms))),
        }
    }

    /// The name of its parameter.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::After(_) => "ttl_ms",
            Self::At(_) => "expires_ms",
        }
    }
}

fn too_far_ahead() -> Problem {
    let detail = "expires_ms must be in milliseconds since the Unix epoch, at most ten years ahead";
    Problem::bad("expires_ms", detail)
}

/// The time by which values expire, in milliseconds since the Unix epoch.
pub(super) fn unix_ms(service: &Service) -> u64 {
    service.backend().unix_ms().unwrap_or_else(|| now().wall_ms)
}

/// The details of a value that is written now; `None` if there are none.
///
/// # Errors
/// `400` for a bad type or an expiry more than ten years ahead, `503` for a time to live while the cluster knows none.
pub(super) fn details(
    expiry: Option<Expiry>,
    media_type: Option<&str>,
    service: &Service,
) -> Result<Option<WriteDetails>, Problem> {
    let media_type = media_type.filter(|text| says_something(text));
    if expiry.is_none() && media_type.is_none() {
        return Ok(None);
    }
    if !service.backend().has_expiry() {
        return match expiry {
            Some(_) => Err(Problem::needs_upgrade("values that expire")),
            None => Ok(None), // as earlier versions do
        };
    }
    let read = |text: &str| {
        let bad = || format!("longer than {MAX_MEDIA_TYPE_BYTES} bytes, or no plain text");
        MediaType::new(text).ok_or_else(|| Problem::bad(CONTENT_TYPE.as_str(), bad()))
    };
    let mut details = WriteDetails::default();
    match expiry {
        Some(Expiry::After(ms)) if service.backend().unix_ms().is_some() => {
            details.ttl_ms = Some(ms);
        }
        Some(Expiry::After(ms)) => details.expires_ms = Some(now().wall_ms.saturating_add(ms)),
        Some(Expiry::At(ms)) if ms.saturating_sub(unix_ms(service)) > MAX_TTL_MS => {
            return Err(too_far_ahead());
        }
        Some(Expiry::At(ms)) => details.expires_ms = Some(ms),
        None => {}
    }
    details.media_type = media_type.map(read).transpose()?;
    Ok(Some(details))
}

/// The type that the headers of a `PUT` name.
///
/// # Errors
/// `400` if it is no text.
pub(super) fn media_type(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let text = headers.get(CONTENT_TYPE).map(|value| value.to_str());
    text.transpose().map_err(|_| Problem::bad(CONTENT_TYPE.as_str(), "no plain text"))
}

/// Whether a `Content-Type` was chosen by the client, and says more than the default.
fn says_something(text: &str) -> bool {
    let essence = text.split(';').next().unwrap_or_default().trim();
    !(essence.is_empty()
        || essence.eq_ignore_ascii_case(FORM)
        || text.trim().eq_ignore_ascii_case(ANY_BYTES))
}

/// `Quorate-Expires`, for a value that does.
pub(super) fn expires(expires_ms: Option<u64>) -> Option<(HeaderName, HeaderValue)> {
    expires_ms.map(|ms| (QUORATE_EXPIRES, HeaderValue::from(ms)))
}

impl Problem {
    /// `503`, since some nodes may still run, or return to, a version without this.
    pub(super) fn needs_upgrade(what: &str) -> Self {
        let detail = format!(
            "{what} need all nodes of the cluster at this version of the program, and then `quorate upgrade finish`"
        );
        Self::unavailable(detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_type_that_was_chosen_is_kept() {
        for text in
            ["text/plain", "application/json; charset=utf-8", "Application/Octet-Stream; a=b"]
        {
            assert!(says_something(text), "{text}");
        }
        for text in [
            "",
            " ; a=b",
            "application/x-www-form-urlencoded",
            "Application/X-WWW-Form-Urlencoded; charset=UTF-8",
            "application/octet-stream",
        ] {
            assert!(!says_something(text), "{text}");
        }
    }
}
