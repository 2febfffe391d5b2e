//! Converts the result or the error of a script to a reply. Metamethods are never called.

use bytes::Bytes;
use mlua::{Lua, LuaString, Result, Table, Value};
use quorate_redis::{Reply, Script};

use crate::{
    budget::{Budget, Limit, MAX_DEPTH},
    number::{self, as_number},
};

/// The fields that make a table something other than an array. Creating these strings costs more than looking them up.
pub(crate) struct FieldNames {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim_string: LuaString,
    map: LuaString,
    set: LuaString,
}

impl FieldNames {
    pub(crate) fn new(lua: &Lua) -> Result<Self> {
        Ok(Self {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}

/// The reply for the value that a script has returned.
pub(crate) fn to_reply(budget: &Budget, names: &FieldNames, value: &Value) -> Result<Reply> {
    Converter { budget, names, size_bytes: 0 }.value(value, 0)
}

/// The reply for an error that the script `body` has raised at `line`.
pub(crate) fn to_error_reply(error: &Value, body: &[u8], line: u32) -> Result<Reply> {
    let mut text = match error {
        Value::Table(table) => match table.raw_get("err")? {
            Value::String(text) => text.as_bytes().to_vec(),
            _ => b"ERR unknown error".to_vec(),
        },
        Value::String(text) => [b"ERR ", &*text.as_bytes()].concat(),
        other => format!("ERR {}", other.to_string()?).into_bytes(),
    };
    // Redis writes this message of Luau with a capital letter.
    if let Some(start) = text.strip_suffix(b"attempt to modify a readonly table").map(<[u8]>::len) {
        text[start] = b'A';
    }
    text.extend(format!(" script: {}, on @user_script:{line}.", Script::digest(body)).bytes());
    Ok(Reply::Error(text.into()))
}

struct Converter<'a> {
    budget: &'a Budget,
    names: &'a FieldNames,
    /// The size of the reply so far. It can be far larger than the script's heap, because a table may
    /// refer to the same value many times.
    size_bytes: usize,
}

impl Converter<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<Reply> {
        self.reserve(size_of::<Reply>())?;
        Ok(match value {
            Value::String(text) => Reply::Bulk(self.bytes(text)?),
            Value::Boolean(true) => Reply::Integer(1),
            Value::Table(_) if depth == MAX_DEPTH => return Err(self.budget.exceed(Limit::Depth)),
            Value::Table(table) => self.table(table, depth + 1)?,
            other => as_number(other).map_or(Reply::Null, |n| Reply::Integer(number::truncate(n))),
        })
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<Reply> {
        if let Value::String(text) = table.raw_get(&self.names.err)? {
            return self.bytes(&text).map(|text| Reply::Error(text.into()));
        }
        if let Value::String(text) = table.raw_get(&self.names.ok)? {
            return self.bytes(&text).map(Reply::Status);
        }
        if let Some(number) = as_number(&table.raw_get(&self.names.double)?) {
            return Ok(Reply::Double(number));
        }
        if let Value::String(digits) = table.raw_get(&self.names.big_number)? {
            return self.bytes(&digits).map(Reply::Bulk);
        }
        if let Value::Table(verbatim) = table.raw_get(&self.names.verbatim_string)?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            return self.bytes(&text).map(Reply::Verbatim);
        }
        if let Value::Table(map) = table.raw_get(&self.names.map)? {
            let mut pairs = Vec::new();
            for pair in map.pairs() {
                let (key, value) = pair?;
                pairs.push((self.value(&key, depth)?, self.value(&value, depth)?));
            }
            return Ok(Reply::Map(pairs));
        }
        if let Value::Table(set) = table.raw_get(&self.names.set)? {
            let members = set.pairs::<Value, Value>().map(|pair| self.value(&pair?.0, depth));
            return members.collect::<Result<_>>().map(Reply::Set);
        }
        let items = table.sequence_values().map(|item| self.value(&item?, depth));
        items.collect::<Result<_>>().map(Reply::Array)
    }

    fn bytes(&mut self, text: &LuaString) -> Result<Bytes> {
        let bytes = text.as_bytes();
        self.reserve(bytes.len())?;
        Ok(Bytes::copy_from_slice(&bytes))
    }

    fn reserve(&mut self, size_bytes: usize) -> Result<()> {
        self.size_bytes += size_bytes;
        self.budget.check_size(self.size_bytes)
    }
}
