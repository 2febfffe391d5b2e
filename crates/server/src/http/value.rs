//! What clients say of their values besides the bytes: when they expire, and their type.

use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use quorate_node::WriteDetails;
use quorate_record::{MAX_MEDIA_TYPE_BYTES, MediaType};

use super::{problem::Problem, routes::Service};
use crate::clock::now;

/// Ten years.
pub(super) const MAX_TTL_MS: u64 = 315_360_000_000;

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
    /// `400` for both at once, for 0, and for more than ten years.
    pub(super) fn read(
        ttl_ms: Option<u64>,
        expires_ms: Option<u64>,
    ) -> Result<Option<Self>, Problem> {
        let (expiry, ms, max) = match (ttl_ms, expires_ms) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => return Err(Problem::bad("expires_ms", "given beside ttl_ms")),
            (Some(ms), None) => (Self::After(ms), ms, MAX_TTL_MS),
            (None, Some(ms)) => (Self::At(ms), ms, now().wall_ms.saturating_add(MAX_TTL_MS)),
        };
        match (1..=max).contains(&ms) {
            true => Ok(Some(expiry)),
            false => {
                Err(Problem::bad(expiry.name(), format!("{} is not 1 to {max}", expiry.name())))
            }
        }
    }

    /// The name of its parameter.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::After(_) => "ttl_ms",
            Self::At(_) => "expires_ms",
        }
    }

    fn unix_ms(self) -> u64 {
        match self {
            Self::After(ms) => now().wall_ms.saturating_add(ms),
            Self::At(ms) => ms,
        }
    }
}

/// The details of a value that is written now; `None` if there are none.
///
/// # Errors
/// `400` for a bad type, `503` for a time to live while the cluster knows none.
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
    details.expires_ms = expiry.map(Expiry::unix_ms);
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
