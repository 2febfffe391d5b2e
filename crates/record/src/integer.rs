//! The text form of a counter.

/// The length of `i64::MIN` in decimal.
const MAX_TEXT_BYTES: usize = 20;

/// Parses the shortest decimal form of a signed 64-bit integer: no `+`, spaces or leading zeros.
///
/// An add writes only this form. Rejecting all others ensures that it never discards part of a
/// value, such as the leading zeros of an id.
#[must_use]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let is_canonical = text == b"0" || matches!(digits.first(), Some(b'1'..=b'9'));
    if !is_canonical || text.len() > MAX_TEXT_BYTES {
        return None;
    }
    let sign = if digits.len() < text.len() { -1 } else { 1 };
    digits.iter().try_fold(0_i64, |number, byte| {
        let digit = byte.is_ascii_digit().then(|| i64::from(byte - b'0'))?;
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}
