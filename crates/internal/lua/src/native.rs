//! Library functions that are written in Rust, and that check their arguments as Lua 5.1's C functions do.
//!
//! `library/native.luau` wraps them, and raises their errors.

use std::{borrow::Cow, rc::Rc};

use mlua::{Lua, LuaString, MultiValue, Table, Value, Variadic};

use crate::{
    budget::Budget,
    number::{self, as_number},
};

/// The number of values that a C function can hold in Lua 5.1, including its arguments and results.
pub(crate) const MAX_STACK_VALUES: usize = 8000;

pub(crate) type NativeFunction = fn(&Call<'_>) -> Result<Vec<Value>, CallError>;

/// One call of a [`NativeFunction`]. The positions of arguments start at 1.
pub(crate) struct Call<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) budget: &'a Budget,
    arguments: &'a [Value],
    pub(crate) argument_count: usize,
}

/// A script can catch all of these but `Fatal`.
pub(crate) enum CallError {
    /// The reason may quote bytes that are not UTF-8.
    Argument { position: usize, reason: Vec<u8> },
    /// A message that follows the position in the script.
    Invalid(String),
    /// A message without a position.
    Bare(&'static str),
    /// The run must end.
    Fatal(mlua::Error),
}

/// Creates a table of functions for `library/native.luau`. Each returns `nil` and its results,
/// or the kind of an error and its fields.
pub(crate) fn library(
    lua: &Lua,
    budget: &Rc<Budget>,
    functions: &[(&str, NativeFunction)],
) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    for &(name, function) in functions {
        let budget = Rc::clone(budget);
        let adapter = lua.create_function(move |lua, mut arguments: MultiValue| {
            let text = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
            let argument_count = arguments.len();
            let arguments = &*arguments.make_contiguous();
            let call = Call { lua, budget: &budget, arguments, argument_count };
            let (error_kind, values) = match function(&call) {
                Ok(results) => (None, results),
                Err(CallError::Argument { position, reason }) => {
                    (Some("argument"), vec![text(&reason)?, Value::Number(position as f64)])
                }
                Err(CallError::Invalid(message)) => {
                    (Some("invalid"), vec![text(message.as_bytes())?])
                }
                Err(CallError::Bare(message)) => (Some("bare"), vec![text(message.as_bytes())?]),
                Err(CallError::Fatal(error)) => return Err(error),
            };
            Ok((error_kind, Variadic::from(values)))
        })?;
        library.set(name, adapter)?;
    }
    Ok(library)
}

impl Call<'_> {
    pub(crate) fn value(&self, position: usize) -> &Value {
        self.arguments.get(position - 1).unwrap_or(&Value::Nil)
    }

    /// A string, or the text of a number.
    pub(crate) fn string(&self, position: usize) -> Result<Cow<'_, LuaString>, CallError> {
        let value = self.value(position);
        match (as_number(value), value) {
            (_, Value::String(text)) => Ok(Cow::Borrowed(text)),
            (Some(number), _) => {
                let sign = if number.is_nan() && number.is_sign_negative() { "-" } else { "" };
                let text = number::format(number, number::LUA_DIGITS);
                Ok(Cow::Owned(self.lua.create_string([sign, &text].concat())?))
            }
            (_, other) => Err(self.wrong_type(position, "string", other)),
        }
    }

    /// A number, or a string that holds one.
    pub(crate) fn number(&self, position: usize) -> Result<f64, CallError> {
        let value = self.value(position);
        self.to_number(value)?.ok_or_else(|| self.wrong_type(position, "number", value))
    }

    pub(crate) fn integer_or(&self, position: usize, default: i64) -> Result<i64, CallError> {
        match self.value(position) {
            Value::Nil => Ok(default),
            _ => self.number(position).map(number::truncate),
        }
    }

    /// Converts a value as `tonumber` does.
    pub(crate) fn to_number(&self, value: &Value) -> mlua::Result<Option<f64>> {
        match value {
            Value::String(_) => self.lua.coerce_number(value.clone()),
            _ => Ok(as_number(value)),
        }
    }

    /// This call with `nil` as one more argument.
    pub(crate) fn with_trailing_nil(&self) -> Self {
        Self { argument_count: self.argument_count + 1, ..*self }
    }

    fn wrong_type(&self, position: usize, expected: &str, value: &Value) -> CallError {
        let found = match value {
            _ if position > self.argument_count => "no value",
            Value::LightUserData(_) => "userdata",
            _ => value.type_name(),
        };
        CallError::argument(position, format!("{expected} expected, got {found}"))
    }
}

impl CallError {
    pub(crate) fn argument(position: usize, reason: impl Into<Vec<u8>>) -> Self {
        Self::Argument { position, reason: reason.into() }
    }
}

impl From<mlua::Error> for CallError {
    fn from(error: mlua::Error) -> Self {
        Self::Fatal(error)
    }
}

/// Fails if a C function could not hold `values` values.
pub(crate) fn check_stack(values: usize, detail: &str) -> Result<(), CallError> {
    if values > MAX_STACK_VALUES {
        return Err(CallError::Invalid(format!("stack overflow ({detail})")));
    }
    Ok(())
}
