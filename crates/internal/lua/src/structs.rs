//! The `struct` library. On every platform, it has the sizes and the byte order of Redis on x86-64.

mod format;

use mlua::Value;

use self::format::{Field, Format};
use crate::{
    native::{Call, CallError, NativeFunction, check_stack},
    number,
};

pub(crate) const FUNCTIONS: &[(&str, NativeFunction)] =
    &[("pack", pack), ("unpack", unpack), ("size", size)];

/// `struct.pack(format, ...)`
fn pack(call: &Call<'_>) -> Result<Vec<Value>, CallError> {
    let text = call.string(1)?;
    let text = text.as_bytes();
    // Redis reports a missing value as `nil`.
    let call = call.with_trailing_nil();
    let mut format = Format::new(&text);
    let mut out = Vec::new();
    let mut position = 2;
    while let Some(field) = format.next_field()? {
        let start = out.len() + format.padding_bytes(field, out.len());
        call.budget.check_buffer(start)?;
        match field {
            Field::Setting(option) => format.apply(option)?,
            Field::Padding => out.push(0),
            Field::Integer { .. } | Field::Float | Field::Double => {
                out.resize(start + field.size_bytes(), 0);
                format.write_bits(to_bits(field, call.number(position)?), &mut out[start..]);
                position += 1;
            }
            Field::FixedString(_) | Field::CountedString | Field::TerminatedString => {
                let string = call.string(position)?;
                let bytes = string.as_bytes();
                // Redis names the next argument in the error below.
                position += 1;
                let length =
                    if let Field::FixedString(length) = field { length } else { bytes.len() };
                let too_short = || CallError::argument(position, "string too short");
                let bytes = bytes.get(..length).ok_or_else(too_short)?;
                call.budget.check_buffer(start + length)?;
                out.extend_from_slice(bytes);
                out.extend(matches!(field, Field::TerminatedString).then_some(0));
            }
        }
    }
    Ok(vec![Value::String(call.lua.create_string(out)?)])
}

/// `struct.unpack(format, data, start)` returns the values, and the position after them.
fn unpack(call: &Call<'_>) -> Result<Vec<Value>, CallError> {
    let text = call.string(1)?;
    let data = call.string(2)?;
    let start = call.integer_or(3, 1)?;
    if start == 0 {
        return Err(CallError::argument(3, "offset must be 1 or greater"));
    }
    let text = text.as_bytes();
    let data = data.as_bytes();
    let too_short = || CallError::argument(2, "data string too short");
    let string = |bytes: &[u8]| call.lua.create_string(bytes).map(Value::String);
    // A negative start is beyond the end.
    let first_offset = usize::try_from(start).map_or(usize::MAX, |start| start - 1);
    let mut format = Format::new(&text);
    let mut values = Vec::new();
    let mut offset = first_offset;
    while let Some(field) = format.next_field()? {
        call.budget.check()?;
        offset += format.padding_bytes(field, offset);
        let rest = data.get(offset..).ok_or_else(too_short)?;
        let bytes = rest.get(..field.size_bytes()).ok_or_else(too_short)?;
        check_stack(call.argument_count + values.len() + 2, "too many results")?;
        offset += bytes.len();
        match field {
            Field::Setting(option) => format.apply(option)?,
            Field::Padding => {}
            Field::Integer { .. } | Field::Float | Field::Double => {
                values.push(Value::Number(from_bits(field, format.read_bits(bytes))));
            }
            Field::FixedString(_) => values.push(string(bytes)?),
            Field::CountedString => {
                let Some(length) = call.to_number(&values.pop().unwrap_or(Value::Nil))? else {
                    return Err(CallError::Invalid("format 'c0' needs a previous size".into()));
                };
                let length =
                    usize::try_from(number::truncate_unsigned(length)).unwrap_or(usize::MAX);
                values.push(string(rest.get(..length).ok_or_else(too_short)?)?);
                offset += length;
            }
            Field::TerminatedString => {
                let Some(length) = rest.iter().position(|byte| *byte == 0) else {
                    return Err(CallError::Invalid("unfinished string in data".into()));
                };
                values.push(string(&rest[..length])?);
                offset += length + 1;
            }
        }
    }
    values.push(Value::Number(start as f64 + (offset - first_offset) as f64));
    Ok(values)
}

/// `struct.size(format)`
fn size(call: &Call<'_>) -> Result<Vec<Value>, CallError> {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let not_fixed = |name| CallError::argument(1, format!("option '{name}' has no fixed size"));
    let mut format = Format::new(&text);
    let mut total = 0_usize;
    while let Some(field) = format.next_field()? {
        call.budget.check()?;
        match field {
            Field::CountedString => return Err(not_fixed("c0")),
            Field::TerminatedString => return Err(not_fixed("s")),
            // Only this function ignores unknown letters and digits.
            Field::Setting(option) if !option.is_ascii_alphanumeric() => format.apply(option)?,
            _ => {
                total =
                    total.saturating_add(format.padding_bytes(field, total) + field.size_bytes())
            }
        }
    }
    Ok(vec![Value::Number(total as f64)])
}

#[expect(clippy::cast_possible_truncation, reason = "the field has single precision")]
fn to_bits(field: Field, number: f64) -> u64 {
    match field {
        Field::Float => (number as f32).to_bits().into(),
        Field::Double => number.to_bits(),
        _ => number::truncate_unsigned(number),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a float has 32 bits")]
fn from_bits(field: Field, bits: u64) -> f64 {
    match field {
        Field::Float => f32::from_bits(bits as u32).into(),
        Field::Double => f64::from_bits(bits),
        Field::Integer { size_bytes: size_bytes @ 1.., is_signed: true } => {
            // Above 8 bytes, the position of the sign wraps around in Redis.
            let sign_bits = u64::MAX << ((size_bytes * 8 - 1) % 64);
            let extended = if bits & sign_bits == 0 { bits } else { bits | sign_bits };
            extended as i64 as f64
        }
        _ => bits as f64,
    }
}
