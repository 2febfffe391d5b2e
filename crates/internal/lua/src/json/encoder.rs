//! `cjson.encode`.

use mlua::{Lua, Table, Value};

use super::JsonError;
use crate::{
    budget::{Budget, MAX_DEPTH},
    number::{self, as_number},
};

/// An array that is longer than this must be at least half full.
const MAX_SPARSE_LENGTH: i64 = 10;
/// The number of bytes of a string that are escaped between two checks of the limits.
const CHUNK_BYTES: usize = 4096;

pub(crate) fn encode(lua: &Lua, budget: &Budget, value: &Value) -> Result<Value, JsonError> {
    let mut encoder = Encoder { budget, out: Vec::new() };
    encoder.value(value, 0)?;
    Ok(Value::String(lua.create_string(encoder.out)?))
}

struct Encoder<'a> {
    budget: &'a Budget,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), JsonError> {
        self.budget.check_size(self.out.len())?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.out.extend(b"null"),
            Value::Boolean(flag) => self.out.extend(flag.to_string().bytes()),
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(_) if depth == MAX_DEPTH => {
                self.budget.met_unsupported.set(true);
                let message = format!("Cannot serialise, excessive nesting ({})", depth + 1);
                return Err(JsonError::Invalid(message));
            }
            Value::Table(table) => match self.array_length(table)? {
                0 => self.object(table, depth + 1)?,
                length => self.array(table, length, depth + 1)?,
            },
            other => self.out.extend(number_text(other, "type not supported")?.bytes()),
        }
        Ok(())
    }

    /// The largest key if all keys are positive integers, and otherwise 0.
    fn array_length(&self, table: &Table) -> Result<i64, JsonError> {
        let mut length = 0;
        let mut count = 0;
        for pair in table.pairs::<Value, Value>() {
            self.budget.check()?;
            match as_number(&pair?.0) {
                Some(key) if key >= 1.0 && key.fract() == 0.0 => {
                    length = length.max(number::truncate(key.min(u32::MAX.into())));
                }
                _ => return Ok(0),
            }
            count += 1;
        }
        if length > MAX_SPARSE_LENGTH.max(2 * count) {
            return Err(invalid("table", "excessively sparse array"));
        }
        Ok(length)
    }

    fn array(&mut self, table: &Table, length: i64, depth: usize) -> Result<(), JsonError> {
        for index in 1..=length {
            self.out.push(if index == 1 { b'[' } else { b',' });
            self.value(&table.raw_get(index)?, depth)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<(), JsonError> {
        self.out.push(b'{');
        for (index, pair) in table.pairs().enumerate() {
            let (key, value) = pair?;
            if index > 0 {
                self.out.push(b',');
            }
            if let Value::String(text) = &key {
                self.string(&text.as_bytes())?;
            } else {
                self.string(number_text(&key, "table key must be a number or string")?.as_bytes())?;
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> Result<(), JsonError> {
        self.out.push(b'"');
        for chunk in text.chunks(CHUNK_BYTES) {
            self.budget.check_size(self.out.len())?;
            for &byte in chunk {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    0x08 => self.out.extend(b"\\b"),
                    0x0c => self.out.extend(b"\\f"),
                    b'\n' => self.out.extend(b"\\n"),
                    b'\r' => self.out.extend(b"\\r"),
                    b'\t' => self.out.extend(b"\\t"),
                    ..0x20 | 0x7f => self.out.extend(format!("\\u{byte:04x}").bytes()),
                    _ => self.out.push(byte),
                }
            }
        }
        self.out.push(b'"');
        Ok(())
    }
}

/// The text of a number. `type_error` is the reason to report if `value` has another type.
fn number_text(value: &Value, type_error: &str) -> Result<String, JsonError> {
    match as_number(value) {
        Some(number) if number.is_finite() => Ok(number::format(number, number::LUA_DIGITS)),
        Some(_) => Err(invalid("number", "must not be NaN or Inf")),
        None => Err(invalid(value.type_name(), type_error)),
    }
}

fn invalid(type_name: &str, reason: &str) -> JsonError {
    JsonError::Invalid(format!("Cannot serialise {type_name}: {reason}"))
}
