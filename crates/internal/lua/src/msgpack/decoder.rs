//! Reads MessagePack. Redis accepts thousands of levels of nesting, so this is not recursive.

use mlua::{Table, Value};

use crate::native::{Call, CallError, check_stack};

const TOO_MANY_VALUES: &str =
    "too many return values at once; use unpack_one or unpack_limit instead.";

pub(super) struct Decoder<'a> {
    pub(super) call: &'a Call<'a>,
    pub(super) rest: &'a [u8],
}

enum Token {
    Scalar(Value),
    Header { is_array: bool, length: u64 },
}

/// An array or a map that still lacks entries.
struct OpenTable {
    table: Table,
    is_array: bool,
    /// The announced number of entries. Nothing is allocated for them in advance.
    length: u64,
    filled: u64,
    /// The key of the next value; `None` if the next value is itself a key.
    key: Option<Value>,
    /// The number of values that Redis holds on its stack, up to and including this table.
    stack_values: usize,
}

impl<'a> Decoder<'a> {
    /// Reads one value. The `held_values` of the caller lower the limit on nesting, as in Redis.
    pub(super) fn value(&mut self, held_values: usize) -> Result<Value, CallError> {
        let mut open: Vec<OpenTable> = Vec::new();
        loop {
            self.call.budget.check()?;
            let [tag] = self.array()?;
            let below = open.last().map(|it| it.stack_values + usize::from(it.key.is_some()));
            let stack_values = below.unwrap_or(held_values) + 1;
            check_stack(stack_values, TOO_MANY_VALUES)?;
            let mut value = match self.token(tag)? {
                Token::Scalar(value) => value,
                Token::Header { is_array, length } => {
                    if is_array {
                        check_stack(stack_values + 1, "in function mp_decode_to_lua_array")?;
                    }
                    let table = self.call.lua.create_table()?;
                    if length > 0 {
                        let key = is_array.then_some(Value::Number(1.0));
                        open.push(OpenTable {
                            table,
                            is_array,
                            length,
                            filled: 0,
                            key,
                            stack_values,
                        });
                        continue;
                    }
                    Value::Table(table)
                }
            };
            loop {
                let Some(parent) = open.last_mut() else { return Ok(value) };
                parent.add(value)?;
                let Some(complete) = open.pop_if(|it| it.filled == it.length) else { break };
                value = Value::Table(complete.table);
            }
        }
    }

    fn token(&mut self, tag: u8) -> Result<Token, CallError> {
        let number = |number: f64| Token::Scalar(Value::Number(number));
        Ok(match tag {
            ..0x80 | 0xe0.. => number(i8::from_be_bytes([tag]).into()),
            0x80..0xa0 => Token::Header { is_array: tag >= 0x90, length: (tag & 0xf).into() },
            0xa0..0xc0 => self.string((tag & 0x1f).into())?,
            0xc0 => Token::Scalar(Value::Nil),
            0xc2 | 0xc3 => Token::Scalar(Value::Boolean(tag == 0xc3)),
            0xca => number(f32::from_be_bytes(self.array()?).into()),
            0xcb => number(f64::from_be_bytes(self.array()?)),
            0xcc..=0xce => number(self.unsigned(1 << (tag - 0xcc))? as f64),
            0xd0 => number(i8::from_be_bytes(self.array()?).into()),
            0xd1 => number(i16::from_be_bytes(self.array()?).into()),
            0xd2 => number(i32::from_be_bytes(self.array()?).into()),
            // Redis reads unsigned integers of 64 bits as signed ones.
            0xcf | 0xd3 => number(i64::from_be_bytes(self.array()?) as f64),
            0xd9..=0xdb => {
                let length = self.unsigned(1 << (tag - 0xd9))?;
                self.string(length)?
            }
            0xdc..=0xdf => {
                Token::Header { is_array: tag < 0xde, length: self.unsigned(2 << (tag & 1))? }
            }
            _ => return Err(CallError::Invalid("Bad data format in input.".into())),
        })
    }

    fn string(&mut self, length: u64) -> Result<Token, CallError> {
        let bytes = self.take(usize::try_from(length).unwrap_or(usize::MAX))?;
        Ok(Token::Scalar(Value::String(self.call.lua.create_string(bytes)?)))
    }

    fn unsigned(&mut self, size_bytes: usize) -> Result<u64, CallError> {
        Ok(self.take(size_bytes)?.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], CallError> {
        Ok(self.take(N)?.try_into().expect("it has N bytes"))
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], CallError> {
        let missing = || CallError::Invalid("Missing bytes in input.".into());
        self.rest.split_off(..length).ok_or_else(missing)
    }
}

impl OpenTable {
    fn add(&mut self, value: Value) -> Result<(), CallError> {
        match self.key.take() {
            None => self.key = Some(value),
            Some(Value::Nil) => return Err(CallError::Bare("table index is nil")),
            Some(Value::Number(key)) if key.is_nan() => {
                return Err(CallError::Bare("table index is NaN"));
            }
            Some(key) => {
                self.table.raw_set(key, value)?;
                self.filled += 1;
                self.key = self.is_array.then_some(Value::Number((self.filled + 1) as f64));
            }
        }
        Ok(())
    }
}
