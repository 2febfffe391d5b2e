//! JSON as Redis's `cjson` reads and writes it. Strings are bytes, and need not be UTF-8.

mod decoder;
mod encoder;

pub(crate) use decoder::decode;
pub(crate) use encoder::encode;
use mlua::Value;

pub(crate) enum JsonError {
    /// The input is invalid. The script can catch this error.
    Invalid(String),
    /// The run must end.
    Fatal(mlua::Error),
}

impl From<mlua::Error> for JsonError {
    fn from(error: mlua::Error) -> Self {
        Self::Fatal(error)
    }
}

/// The value and the error message that `library/cjson.luau` expects.
pub(crate) fn to_lua_result(
    result: Result<Value, JsonError>,
) -> mlua::Result<(Value, Option<String>)> {
    match result {
        Ok(value) => Ok((value, None)),
        Err(JsonError::Invalid(message)) => Ok((Value::Nil, Some(message))),
        Err(JsonError::Fatal(error)) => Err(error),
    }
}
