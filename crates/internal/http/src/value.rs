//! The expiry and the media type of a value.

use std::fmt;

use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use quorate_node::Expiry;
use quorate_record::{MAX_MEDIA_TYPE_BYTES, MediaType};
use serde::{
    Deserialize, Deserializer,
    de::{self, Unexpected, Visitor},
};

use super::problem::Problem;

const QUORATE_EXPIRES: HeaderName = HeaderName::from_static("quorate-expires");
/// The `Content-Type` of values that were stored without one.
pub(super) const ANY_BYTES: &str = "application/octet-stream";
/// The default `Content-Type` of curl and of HTML forms.
const FORM: &str = "application/x-www-form-urlencoded";

/// The `ttl_ms` parameter or field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ttl {
    Ms(u64),
    /// `none`, which removes an expiry.
    None,
}

impl<'de> Deserialize<'de> for Ttl {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct NumberOrNone;

        impl Visitor<'_> for NumberOrNone {
            type Value = Ttl;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("u64 or \"none\"")
            }

            fn visit_u64<E>(self, ms: u64) -> Result<Ttl, E> {
                Ok(Ttl::Ms(ms))
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Ttl, E> {
                match text {
                    "none" => Ok(Ttl::None),
                    _ => Err(E::invalid_type(Unexpected::Str(text), &self)),
                }
            }
        }

        from.deserialize_any(NumberOrNone)
    }
}

/// Converts the `ttl_ms`, `expires_ms` and `copied_expires_ms` parameters or fields to an expiry.
/// Also returns whether `ttl_ms` is `none`.
///
/// # Errors
/// `400` if more than one is given.
pub(super) fn expiry(
    ttl: Option<Ttl>,
    expires_ms: Option<u64>,
    copied_expires_ms: Option<u64>,
) -> Result<(Option<Expiry>, bool), Problem> {
    match (ttl, expires_ms) {
        (None, None) => Ok((copied_expires_ms.map(Expiry::CopiedAtMs), false)),
        _ if copied_expires_ms.is_some() => {
            Err(Problem::bad("copied_expires_ms", "cannot be combined with ttl_ms or expires_ms"))
        }
        (Some(_), Some(_)) => Err(Problem::bad("expires_ms", "cannot be combined with ttl_ms")),
        (Some(Ttl::Ms(ms)), None) => Ok((Some(Expiry::AfterMs(ms)), false)),
        (Some(Ttl::None), None) => Ok((None, true)),
        (None, Some(ms)) => Ok((Some(Expiry::AtMs(ms)), false)),
    }
}

/// The name of the parameter that sets this kind of expiry.
pub(super) const fn name_of(expiry: Expiry) -> &'static str {
    match expiry {
        Expiry::AfterMs(_) => "ttl_ms",
        Expiry::CopiedAtMs(_) => "copied_expires_ms",
        _ => "expires_ms",
    }
}

/// The `Content-Type` of a request.
///
/// # Errors
/// `400` if it is not printable ASCII.
pub(super) fn content_type(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let text = headers.get(CONTENT_TYPE).map(|value| value.to_str());
    text.transpose().map_err(|_| Problem::bad(CONTENT_TYPE.as_str(), "must be printable ASCII"))
}

/// The media type to store for this `Content-Type`.
///
/// # Errors
/// `400` if it is too long or not printable ASCII.
pub(super) fn media_type(text: Option<&str>) -> Result<Option<MediaType>, Problem> {
    match text.filter(|text| says_something(text)).map(MediaType::new) {
        Some(None) => {
            let detail = format!("must be at most {MAX_MEDIA_TYPE_BYTES} bytes of printable ASCII");
            Err(Problem::bad(CONTENT_TYPE.as_str(), detail))
        }
        media_type => Ok(media_type.flatten()),
    }
}

/// Whether a `Content-Type` is worth storing. It is not if it is empty, curl's default or the
/// generic binary type.
fn says_something(text: &str) -> bool {
    let essence = text.split(';').next().unwrap_or_default().trim();
    !(essence.is_empty()
        || essence.eq_ignore_ascii_case(FORM)
        || text.trim().eq_ignore_ascii_case(ANY_BYTES))
}

/// The `Quorate-Expires` header, if the value has an expiry.
pub(super) fn expires(expires_ms: Option<u64>) -> Option<(HeaderName, HeaderValue)> {
    expires_ms.map(|ms| (QUORATE_EXPIRES, HeaderValue::from(ms)))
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
