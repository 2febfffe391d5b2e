//! Floating-point numbers, parsed and printed as Redis 7.0 does through the C library.
//!
//! Scores are doubles. `INCRBYFLOAT` and `HINCRBYFLOAT` use the 80-bit `long double` of x86, in which
//! 0.1 + 0.2 prints as 0.3. That type is emulated, so all nodes compute the same bytes.

use bytes::Bytes;
use rustc_apfloat::{
    Float,
    ieee::{Double, X87DoubleExtended},
};

use crate::{Reply, error};

/// Redis's limit for the text of a `long double`. It also bounds the time to convert one.
const MAX_TEXT_BYTES: usize = 5119;
/// Larger exponents are clamped to this one, which is out of range for every number of valid length.
const MAX_EXPONENT: u32 = 50_000;

/// A number in the syntax of C's `strtod`, other than NaN.
struct Literal {
    /// The number in a form that the parsers of `rustc_apfloat` and, unless it is hexadecimal, the
    /// standard library accept.
    text: String,
    is_hex: bool,
    is_zero: bool,
    is_infinite: bool,
}

impl Literal {
    fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > MAX_TEXT_BYTES {
            return None;
        }
        let text = str::from_utf8(text).ok()?.to_ascii_lowercase();
        let sign = if text.starts_with('-') { "-" } else { "" };
        let unsigned = text.strip_prefix(['+', '-']).unwrap_or(&text);
        if matches!(unsigned, "inf" | "infinity") {
            let text = format!("{sign}inf");
            return Some(Self { text, is_hex: false, is_zero: false, is_infinite: true });
        }
        let is_hex = unsigned.starts_with("0x");
        let (prefix, radix, marker) = if is_hex { ("0x", 16, 'p') } else { ("", 10, 'e') };
        let number = &unsigned[prefix.len()..];
        let (mantissa, exponent) = number.split_once(marker).unwrap_or((number, "0"));
        let digits = mantissa.replacen('.', "", 1);
        let exponent_digits = exponent.strip_prefix(['+', '-']).unwrap_or(exponent);
        let are_digits =
            |text: &str, radix| !text.is_empty() && text.chars().all(|c| c.is_digit(radix));
        if !are_digits(&digits, radix) || !are_digits(exponent_digits, 10) {
            return None;
        }
        let magnitude = exponent_digits.parse().unwrap_or(MAX_EXPONENT).min(MAX_EXPONENT);
        let exponent_sign = if exponent.starts_with('-') { "-" } else { "" };
        let text = format!("{sign}{prefix}{mantissa}{marker}{exponent_sign}{magnitude}");
        let is_zero = digits.bytes().all(|digit| digit == b'0');
        Some(Self { text, is_hex, is_zero, is_infinite: false })
    }

    fn to_double(&self) -> Option<f64> {
        if !self.is_hex {
            return self.text.parse().ok();
        }
        let number: Double = self.text.parse().ok()?;
        Some(f64::from_bits(u64::try_from(number.to_bits()).ok()?))
    }
}

/// Parses a score. A number that overflows to infinity or underflows to zero is rejected.
pub(crate) fn parse_score(text: &[u8]) -> Option<f64> {
    let literal = Literal::parse(text)?;
    let number = literal.to_double()?;
    let is_in_range =
        number.is_infinite() == literal.is_infinite && (number == 0.0) == literal.is_zero;
    is_in_range.then_some(number)
}

/// Parses one end of a range of scores. Unlike a score, it may be empty, start with white space, or
/// be out of range.
pub(crate) fn parse_score_bound(text: &[u8]) -> Option<f64> {
    if text.is_empty() { Some(0.0) } else { Literal::parse(text.trim_ascii_start())?.to_double() }
}

/// Prints a double like C's `%.17g`.
pub(crate) fn format_double(number: f64) -> String {
    let scientific = format!("{number:.16e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_ascii_lowercase(); // infinity or NaN
    };
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    match usize::try_from(16 - exponent) {
        Ok(decimals @ 0..=20) => trim_fraction(&format!("{number:.decimals$}")).to_owned(),
        _ => format!("{}e{exponent:+03}", trim_fraction(mantissa)),
    }
}

fn trim_fraction(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}

/// An 80-bit floating-point number.
#[derive(Clone, Copy)]
pub(crate) struct Extended(X87DoubleExtended);

impl Extended {
    pub(crate) const ZERO: Self = Self(X87DoubleExtended::ZERO);

    /// Parses a number. One that overflows to infinity or underflows to zero is rejected.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let literal = Literal::parse(text)?;
        let number: X87DoubleExtended = literal.text.parse().ok()?;
        let is_in_range =
            number.is_infinite() == literal.is_infinite && number.is_zero() == literal.is_zero;
        is_in_range.then_some(Self(number))
    }

    pub(crate) fn is_finite(self) -> bool {
        self.0.is_finite()
    }

    /// The sum, with up to 17 decimals and without an exponent.
    pub(crate) fn format_sum(self, increment: Self) -> Result<Bytes, Reply> {
        let sum = (self.0 + increment.0).value;
        if !sum.is_finite() {
            return Err(error::fixed("ERR increment would produce NaN or Infinity"));
        }
        let digits = format_magnitude(sum.to_bits());
        let sign = if sum.is_negative() && digits != "0" { "-" } else { "" };
        Ok(format!("{sign}{digits}").into())
    }
}

/// Prints the absolute value of a finite 80-bit number, rounded to 17 decimals with ties to even.
fn format_magnitude(bits: u128) -> String {
    const SCALE: u128 = 10_u128.pow(17);
    /// The value of the exponent field at which the 64-bit significand counts whole units.
    const UNIT_EXPONENT: u128 = 16_383 + 63;
    let significand = bits & u128::from(u64::MAX);
    let exponent = (bits >> 64) & 0x7fff;
    if exponent >= UNIT_EXPONENT {
        return format_shifted(significand, exponent - UNIT_EXPONENT);
    }
    // The product has at most 121 bits, so every longer shift rounds to zero as well.
    let scaled = significand * SCALE;
    let shift = (UNIT_EXPONENT - exponent).min(127);
    let truncated = scaled >> shift;
    let remainder = scaled % (1 << shift);
    let half = 1 << (shift - 1);
    let rounds_up = remainder > half || (remainder == half && truncated % 2 == 1);
    let rounded = truncated + u128::from(rounds_up);
    trim_fraction(&format!("{}.{:017}", rounded / SCALE, rounded % SCALE)).to_owned()
}

/// Prints `significand` times 2 to the power of `shift`, which can have thousands of digits.
fn format_shifted(significand: u128, mut shift: u128) -> String {
    const BASE: u128 = 10_u128.pow(18);
    let mut limbs = vec![significand % BASE, significand / BASE]; // least significant first
    while shift > 0 {
        let step = shift.min(59); // the carry stays below `BASE`
        let mut carry = 0;
        for limb in &mut limbs {
            let product = (*limb << step) + carry;
            *limb = product % BASE;
            carry = product / BASE;
        }
        limbs.extend((carry > 0).then_some(carry));
        shift -= step;
    }
    let digits: String = limbs.iter().rev().map(|limb| format!("{limb:018}")).collect();
    digits.trim_start_matches('0').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_have_17_significant_digits() {
        let cases = [
            (0.1, "0.10000000000000001"),
            (-0.0, "-0"),
            (1e16, "10000000000000000"),
            (1e17, "1e+17"),
            (1e-4, "0.0001"),
            (1e-5, "1.0000000000000001e-05"),
            (f64::NEG_INFINITY, "-inf"),
        ];
        for (number, text) in cases {
            assert_eq!(format_double(number), text);
            assert_eq!(parse_score(text.as_bytes()), Some(number));
        }
    }

    #[test]
    fn a_score_is_a_number_in_range() {
        assert_eq!(parse_score(b"0x1.8p1"), Some(3.0));
        for text in ["", " 1", "1 ", ".", "1e", "0x", "nan", "1e400", "1e-400", "1e99999999999"] {
            assert_eq!(parse_score(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    fn sums_have_the_precision_of_an_x86_long_double() {
        let cases = [
            ("0.1", "0.2", "0.3"),
            ("0.3", "1000.1", "1000.39999999999999997"),
            ("0", "1e30", "1000000000000000000024696061952"),
            ("0", "-1e-30", "0"),
        ];
        for (a, b, sum) in cases {
            let [a, b] = [a, b].map(|text| Extended::parse(text.as_bytes()).unwrap());
            assert_eq!(a.format_sum(b).unwrap(), sum);
        }
    }
}
