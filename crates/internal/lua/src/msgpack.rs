//! The `cmsgpack` library: MessagePack without its binary and extension types, as in Redis.

mod decoder;
mod encoder;

use mlua::Value;

use self::{decoder::Decoder, encoder::Encoder};
use crate::{
    native::{Call, CallError, MAX_STACK_VALUES, NativeFunction, check_stack},
    number,
};

pub(crate) const FUNCTIONS: &[(&str, NativeFunction)] = &[
    ("pack", pack),
    ("unpack", |call| unpack(call, 0, 0, call.argument_count)),
    ("unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?, 1)),
    ("unpack_limit", |call| {
        unpack(call, number::truncate(call.number(2)?), call.integer_or(3, 0)?, 1)
    }),
];

fn pack(call: &Call<'_>) -> Result<Vec<Value>, CallError> {
    if call.argument_count == 0 {
        return Err(CallError::argument(0, "MessagePack pack needs input."));
    }
    if call.argument_count > MAX_STACK_VALUES / 2 {
        return Err(CallError::argument(0, "Too many arguments for MessagePack pack."));
    }
    let mut encoder = Encoder { budget: call.budget, out: Vec::new() };
    for position in 1..=call.argument_count {
        encoder.value(call.value(position), 0)?;
    }
    Ok(vec![Value::String(call.lua.create_string(encoder.out)?)])
}

/// Returns the next offset, or -1 at the end, followed by up to `limit` values. If `limit` and `offset`
/// are both 0, returns all values and no offset. `kept_arguments` count toward [`MAX_STACK_VALUES`].
fn unpack(
    call: &Call<'_>,
    limit: i64,
    offset: i64,
    kept_arguments: usize,
) -> Result<Vec<Value>, CallError> {
    let input = call.string(1)?;
    let input = input.as_bytes();
    #[expect(clippy::cast_possible_truncation, reason = "Redis prints the low 32 bits")]
    let (printed_offset, length) = (offset as i32, input.len());
    if limit < 0 || offset < 0 {
        // Redis prints the length in place of the limit.
        return Err(CallError::Invalid(format!(
            "Invalid request to unpack with offset of {printed_offset} and limit of {length}."
        )));
    }
    let [limit, offset] = [limit, offset].map(|it| usize::try_from(it).unwrap_or(usize::MAX));
    let Some(rest) = input.get(offset..) else {
        return Err(CallError::Invalid(format!(
            "Start offset {printed_offset} greater than input length {length}."
        )));
    };
    let reads_all = limit == 0 && offset == 0;
    let mut decoder = Decoder { call, rest };
    let mut values = Vec::new();
    while !decoder.rest.is_empty() && (reads_all || values.len() < limit) {
        values.push(decoder.value(kept_arguments + values.len())?);
    }
    if !reads_all {
        check_stack(kept_arguments + values.len() + 1, "in function mp_unpack_full")?;
        let next =
            if decoder.rest.is_empty() { -1.0 } else { (length - decoder.rest.len()) as f64 };
        values.insert(0, Value::Number(next));
    }
    Ok(values)
}
