//! Lua numbers, and their text as C's `printf` writes it.

use mlua::Value;

/// The significant digits of a number in a command.
pub(crate) const COMMAND_DIGITS: usize = 17;
/// The significant digits of a number in Lua 5.1's `tostring` and in JSON.
pub(crate) const LUA_DIGITS: usize = 14;

/// The value of a Lua number. `mlua` reports the whole ones as integers.
pub(crate) fn as_number(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Drops the fraction. A number that does not fit becomes `i64::MIN`, as in Redis on x86-64.
#[expect(clippy::cast_possible_truncation, reason = "truncation is the purpose")]
pub(crate) fn truncate(number: f64) -> i64 {
    if number.abs() < i64::MAX as f64 { number as i64 } else { i64::MIN }
}

/// Drops the fraction, like a conversion to `unsigned long` in Redis on x86-64: negative numbers wrap
/// around, and those from 2⁶⁴ on become 0.
pub(crate) fn truncate_unsigned(number: f64) -> u64 {
    const TOP_BIT: u64 = 1 << 63;
    if number >= TOP_BIT as f64 {
        truncate(number - TOP_BIT as f64) as u64 ^ TOP_BIT
    } else {
        truncate(number) as u64
    }
}

/// Prints a number like `%.{digits}g`.
pub(crate) fn format(number: f64, digits: usize) -> String {
    // Most numbers are integers that need no rounding, and those print ten times as fast.
    let integer = truncate(number);
    if (integer as f64).to_bits() == number.to_bits()
        && (integer.unsigned_abs().max(1).ilog10() as usize) < digits
    {
        return integer.to_string();
    }
    let precision = digits - 1;
    let scientific = format!("{number:.precision$e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_ascii_lowercase(); // infinity or NaN
    };
    let exponent: isize = exponent.parse().expect("an exponent is an integer");
    match precision.checked_add_signed(-exponent) {
        Some(decimals) if exponent >= -4 => trim_fraction(&format!("{number:.decimals$}")).into(),
        _ => format!("{}e{exponent:+03}", trim_fraction(mantissa)),
    }
}

fn trim_fraction(text: &str) -> &str {
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }
}
