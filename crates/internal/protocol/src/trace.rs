//! Trace ids, as defined by [W3C Trace Context](https://www.w3.org/TR/trace-context/).

use std::{fmt, num::NonZeroU128};

/// Identifies all work for one user request, across all processes that take part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TraceId(NonZeroU128);

impl TraceId {
    /// The trace id with this number; `None` for zero, which is invalid.
    #[must_use]
    pub const fn new(number: u128) -> Option<Self> {
        match NonZeroU128::new(number) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }

    /// Parses a `traceparent` header; `None` if it is malformed. Additional fields of later versions are ignored.
    #[must_use]
    pub fn from_traceparent(text: &str) -> Option<Self> {
        let mut fields = text.trim().split('-');
        let mut field = |len: usize| {
            let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            fields.next().filter(|field| field.len() == len && field.bytes().all(is_hex))
        };
        let version = field(2)?;
        let trace = field(32)?;
        let parent = field(16)?;
        let _flags = field(2)?;
        let is_valid = version != "ff" && parent.bytes().any(|digit| digit != b'0');
        let has_no_extra_fields = version != "00" || fields.next().is_none();
        u128::from_str_radix(trace, 16)
            .ok()
            .filter(|_| is_valid && has_no_extra_fields)
            .and_then(Self::new)
    }

    /// The id as a number.
    #[must_use]
    pub const fn number(self) -> u128 {
        self.0.get()
    }
}

/// 32 hexadecimal digits, as in the header.
impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    #[test]
    fn the_id_is_read_from_the_header_and_malformed_headers_are_ignored() {
        let read = |text: String| TraceId::from_traceparent(&text).map(|id| id.to_string());
        assert_eq!(read(format!("00-{ID}-00f067aa0ba902b7-01")).as_deref(), Some(ID));
        assert_eq!(read(format!("cc-{ID}-00f067aa0ba902b7-01-later")).as_deref(), Some(ID));
        for bad in [
            String::new(),
            ID.to_owned(),
            format!("00-{ID}-00f067aa0ba902b7"),
            format!("00-{ID}-00f067aa0ba902b7-01-more"),
            format!("ff-{ID}-00f067aa0ba902b7-01"),
            format!("00-{ID}-0000000000000000-01"),
            format!("00-{}-00f067aa0ba902b7-01", "0".repeat(32)),
            format!("00-{}-00f067aa0ba902b7-01", ID.to_uppercase()),
        ] {
            assert_eq!(read(bad.clone()), None, "{bad}");
        }
    }
}
