//! The global variables of scripts.
//!
//! As in Redis 7.0, the globals and the libraries are read-only, so a run can leave nothing behind in
//! them. Only `KEYS` and `ARGV` change between runs.
//!
//! The libraries are assembled in Lua, in `library/`. An error from a Rust function would reach a
//! script as userdata, so these functions return their error messages and a Lua wrapper raises them.
//! They fail only to end the run.
//!
//! A function of Luau is wrapped if it differs from that of Lua 5.1, if it could catch the error of a
//! limit, or if it could run for long without an interrupt, for example as a metamethod.
//!
//! Every call and return checks the time limit, which costs more than most library functions. So the wrappers
//! skip their conversions for the usual arguments, and the compiler inlines their local helpers.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, Result, Table, Value, VmState, chunk::Compiler};
use quorate_redis::Script;

use crate::{
    budget::{Budget, Limit, MAX_SEARCH_COST},
    json, msgpack, native, structs,
};

pub(crate) struct Sandbox {
    /// The environment of every script. The machine's own globals are not reachable from it.
    pub(crate) globals: Table,
    /// The function `run` of `library/redis.luau`.
    pub(crate) run: Function,
}

impl Sandbox {
    pub(crate) fn new(lua: &Lua, budget: &Rc<Budget>) -> Result<Self> {
        let globals = lua.create_table()?;
        let host = host_functions(lua, budget)?;
        // The machine's own globals never change, which lets the libraries call built-ins directly.
        lua.globals().set_safeenv(true);
        let load = |source: &str| {
            lua.load(source)
                .set_name("=library")
                .set_compiler(Compiler::new().set_optimization_level(2).set_debug_level(0))
                .call::<Value>((&globals, &host))
        };
        load(include_str!("library/arguments.luau"))?;
        load(include_str!("library/base.luau"))?;
        load(include_str!("library/math.luau"))?;
        load(include_str!("library/string.luau"))?;
        load(include_str!("library/table.luau"))?;
        load(include_str!("library/bit.luau"))?;
        load(include_str!("library/cjson.luau"))?;
        load(include_str!("library/native.luau"))?;
        load(include_str!("library/struct.luau"))?;
        let run = lua.unpack(load(include_str!("library/redis.luau"))?)?;
        load(include_str!("library/unsupported.luau"))?;

        globals.for_each(|_: Value, value: Value| {
            value.as_table().inspect(|library| library.set_readonly(true));
            Ok(())
        })?;
        globals.set_readonly(true);

        let budget = Rc::clone(budget);
        lua.set_interrupt(move |_| budget.check().map(|()| VmState::Continue));
        Ok(Self { globals, run })
    }

    /// Sets `KEYS` and `ARGV`.
    pub(crate) fn set_arguments(&self, keys: Option<Table>, args: Option<Table>) -> Result<()> {
        self.globals.set_readonly(false);
        let result = self.globals.raw_set("KEYS", keys).and(self.globals.raw_set("ARGV", args));
        self.globals.set_readonly(true);
        result
    }
}

/// Returns a value, or an error message for its Lua wrapper to raise.
type HostFunction = fn(&Lua, &Budget, Value) -> Result<(Value, Option<String>)>;

/// The Rust functions and constants that the files in `library/` receive as `host`.
fn host_functions(lua: &Lua, budget: &Rc<Budget>) -> Result<Table> {
    let host = lua.create_table()?;
    let add = |name: &str, function: HostFunction| {
        let budget = Rc::clone(budget);
        host.set(name, lua.create_function(move |lua, value| function(lua, &budget, value))?)
    };
    add("check_caught", |_, budget, error| budget.check_caught(&error).map(|()| (error, None)))?;
    add("exceed_search_limit", |_, budget, _| Err(budget.exceed(Limit::Search)))?;
    add("note_unsupported", |_, budget, _| {
        budget.met_unsupported.set(true);
        Ok((Value::Nil, None))
    })?;
    add("encode_json", |lua, budget, value| {
        json::to_lua_result(json::encode(lua, budget, &value))
    })?;
    add("decode_json", |lua, budget, text| {
        json::to_lua_result(json::decode(lua, budget, &lua.unpack::<LuaString>(text)?.as_bytes()))
    })?;
    let sha1 = lua.create_function(|_, text: LuaString| Ok(Script::digest(&text.as_bytes())))?;
    host.set("sha1", sha1)?;
    host.set("struct", native::library(lua, budget, structs::FUNCTIONS)?)?;
    host.set("cmsgpack", native::library(lua, budget, msgpack::FUNCTIONS)?)?;
    host.set("max_stack_values", native::MAX_STACK_VALUES)?;
    host.set("null", Value::NULL)?;
    host.set("max_search_cost", MAX_SEARCH_COST)?;
    Ok(host)
}
