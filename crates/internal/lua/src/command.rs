//! `redis.call`: converts Lua values to a command, and its reply to a Lua value.

use bytes::Bytes;
use mlua::{Lua, Result, Value};
use quorate_redis::{Protocol, Reply};

use crate::{budget::Budget, number};

/// Executes the command in `args`. Returns the reply, and whether it
/// is an error.
pub(crate) fn execute(
    lua: &Lua,
    budget: &Budget,
    args: &[Value],
    call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
) -> Result<(Value, bool)> {
    let reply = match to_command(budget, args)? {
        Some(command) if command.is_empty() => {
            Reply::Error("ERR Please specify at least one argument for this redis lib call".into())
        }
        Some(command) => {
            budget.met_unsupported.set(false);
            call(command)
        }
        None => {
            Reply::Error("ERR Lua redis lib command arguments must be strings or integers".into())
        }
    };
    Ok((to_value(lua, budget, &reply)?, matches!(reply, Reply::Error(_))))
}

/// Returns `None` if an argument is neither a string nor a number.
fn to_command(budget: &Budget, args: &[Value]) -> Result<Option<Vec<Bytes>>> {
    let mut command = Vec::with_capacity(args.len());
    let mut size_bytes = 0;
    for value in args {
        let argument = match (value, number::as_number(value)) {
            (Value::String(text), _) => Bytes::copy_from_slice(&text.as_bytes()),
            (_, Some(number)) => number::format(number, number::COMMAND_DIGITS).into(),
            _ => return Ok(None),
        };
        size_bytes += size_of::<Bytes>() + argument.len();
        budget.check_size(size_bytes)?;
        command.push(argument);
    }
    Ok(Some(command))
}

/// Converts a reply as if it had been sent in RESP2.
fn to_value(lua: &Lua, budget: &Budget, reply: &Reply) -> Result<Value> {
    budget.check()?;
    let string = |bytes: &[u8]| lua.create_string(bytes).map(Value::String);
    let field = |name, text| lua.create_table_from([(name, string(text)?)]).map(Value::Table);
    let array = |items: &mut dyn Iterator<Item = &Reply>| {
        let array = lua.create_table_with_capacity(items.size_hint().0, 0)?;
        for item in items {
            array.raw_push(to_value(lua, budget, item)?)?;
        }
        Ok(Value::Table(array))
    };
    match reply {
        Reply::Status(text) => field("ok", text),
        Reply::Error(text) => field("err", text),
        Reply::Integer(number) => Ok(Value::Number(*number as f64)),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => string(bytes),
        Reply::Double(_) => {
            let mut line = Vec::new();
            reply.encode(Protocol::Resp3, &mut line);
            string(line[",".len()..].trim_ascii_end())
        }
        Reply::Null | Reply::NullArray => Ok(Value::Boolean(false)),
        Reply::Array(items) | Reply::Set(items) => array(&mut items.iter()),
        Reply::NestedMap(pairs) => {
            let nested =
                pairs.iter().map(|(key, value)| Reply::Array(vec![key.clone(), value.clone()]));
            array(&mut Vec::from_iter(nested).iter())
        }
        Reply::Map(pairs) | Reply::Pairs(pairs) => {
            array(&mut pairs.iter().flat_map(|(first, second)| [first, second]))
        }
        _ => Err(mlua::Error::runtime("a command returned an unknown kind of reply")),
    }
}
