//! Integer arguments, and ranges of indexes.

use std::ops::Range;

pub(crate) use quorate_record::parse_integer as parse;

use crate::{Reply, error};

pub(crate) fn argument(text: &[u8]) -> Result<i64, Reply> {
    parse(text).ok_or(error::NOT_AN_INTEGER)
}

/// Parses a count of at least `min`. Anything else gets the error with this text.
pub(crate) fn at_least(min: i64, text: &[u8], error: &'static str) -> Result<usize, Reply> {
    parse(text).filter(|it| *it >= min).map(magnitude).ok_or(error::fixed(error))
}

/// Parses a number whose sign is an option, so that it must have a positive counterpart.
pub(crate) fn symmetric(text: &[u8]) -> Result<i64, Reply> {
    const OUT_OF_RANGE: &str = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(argument(text)?).filter(|it| *it != i64::MIN).ok_or(error::fixed(OUT_OF_RANGE))
}

/// Parses the optional last argument of a command that pops elements.
pub(crate) fn pop_count(args: &[bytes::Bytes]) -> Result<Option<usize>, Reply> {
    match args {
        [] => Ok(None),
        [count] => match parse(count) {
            Some(count @ 0..) => Ok(Some(magnitude(count))),
            _ => Err(error::fixed("ERR value is out of range, must be positive")),
        },
        _ => Err(error::SYNTAX),
    }
}

/// The absolute value, saturated.
pub(crate) fn magnitude(number: i64) -> usize {
    usize::try_from(number.unsigned_abs()).unwrap_or(usize::MAX)
}

/// Converts an index that counts from the end if it is negative. Returns `None` if it lies before
/// the first of `len` elements. The result may lie after the last one.
pub(crate) fn position(index: i64, len: usize) -> Option<usize> {
    if index < 0 { len.checked_sub(magnitude(index)) } else { Some(magnitude(index)) }
}

/// The existing positions from the index `first` to the index `last`, inclusive.
pub(crate) fn positions(first: i64, last: i64, len: usize) -> Range<usize> {
    let end = position(last, len).map_or(0, |last| last.saturating_add(1).min(len));
    position(first, len).unwrap_or(0).min(end)..end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_shortest_form_is_an_integer() {
        assert_eq!(parse(b"0"), Some(0));
        assert_eq!(parse(b"-9223372036854775808"), Some(i64::MIN));
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
            assert_eq!(parse(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn ranges_are_clipped_to_the_existing_elements() {
        assert_eq!(positions(i64::MIN, i64::MAX, 3), 0..3);
        assert_eq!(positions(-2, -1, 3), 1..3);
        assert!(positions(0, -4, 3).is_empty());
        assert!(positions(3, 9, 3).is_empty());
    }
}
