//! A virtual machine that runs one script after another.

use std::{collections::BTreeMap, rc::Rc};

use bytes::Bytes;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value, Variadic, chunk::ChunkMode};
use quorate_redis::{Reply, Script};

use crate::{
    ScriptLimits,
    budget::{Budget, Limit, is_out_of_memory},
    command,
    compile::compile,
    result::{self, FieldNames},
    sandbox::Sandbox,
};

const MAX_CACHED_SCRIPTS: usize = 256;
const MAX_CACHED_SOURCE_BYTES: usize = 1 << 20;
/// The growth of the heap that triggers a full collection between runs.
const MAX_GARBAGE_BYTES: usize = 1 << 20;
/// A machine with a larger heap is discarded after its run.
const MAX_IDLE_BYTES: usize = 16 << 20;
/// Spreads similar seeds apart (Fibonacci hashing).
const SEED_MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Why a script has not run to its end.
#[derive(Debug)]
pub(crate) enum Failure {
    Syntax(String),
    Exceeded(Limit),
    /// The script has ended with this error because it needs something that only Redis offers.
    Unsupported(Reply),
    Internal(String),
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Self {
        if is_out_of_memory(&error) {
            Self::Exceeded(Limit::Memory)
        } else {
            Self::Internal(error.to_string())
        }
    }
}

pub(crate) struct Vm {
    sandbox: Sandbox,
    budget: Rc<Budget>,
    field_names: FieldNames,
    /// Compiled scripts by their source text. Comparing a long text is much faster than hashing it.
    cache: BTreeMap<Vec<u8>, Function>,
    cached_source_bytes: usize,
    /// The size of the heap after the last full collection.
    live_bytes: usize,
    lua: Lua,
}

impl Vm {
    pub(crate) fn new() -> Result<Self, Failure> {
        // By default, `pcall` would catch a panic in a command.
        let options = LuaOptions::new().catch_rust_panics(false);
        let lua = Lua::new_with(StdLib::ALL_SAFE, options)?;
        let budget = Rc::new(Budget::new());
        let sandbox = Sandbox::new(&lua, &budget)?;
        let field_names = FieldNames::new(&lua)?;
        let live_bytes = lua.used_memory();
        Ok(Self {
            sandbox,
            budget,
            field_names,
            cache: BTreeMap::new(),
            cached_source_bytes: 0,
            live_bytes,
            lua,
        })
    }

    /// Compiles a script, unless it is in the cache.
    pub(crate) fn load(&mut self, body: &[u8], limits: ScriptLimits) -> Result<Function, Failure> {
        if let Some(function) = self.cache.get(body) {
            return Ok(function.clone());
        }
        let function = (self.lua.load(compile(body, limits)?))
            .set_mode(ChunkMode::Binary)
            .set_name("@user_script")
            .set_environment(self.sandbox.globals.clone())
            .into_function()?;
        if self.cache.len() >= MAX_CACHED_SCRIPTS
            || self.cached_source_bytes + body.len() > MAX_CACHED_SOURCE_BYTES
        {
            self.cache.clear();
            self.cached_source_bytes = 0;
        }
        self.cache.insert(body.to_vec(), function.clone());
        self.cached_source_bytes += body.len();
        Ok(function)
    }

    /// Runs a script. After any failure but a syntax error, the machine must be discarded.
    pub(crate) fn run(
        &mut self,
        script: Script<'_>,
        limits: ScriptLimits,
        call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
    ) -> Result<Reply, Failure> {
        let function = self.load(script.body, limits)?;
        self.budget.start(limits);
        // The libraries, the cache and the garbage of earlier runs do not count.
        self.lua.set_memory_limit(self.lua.used_memory().saturating_add(limits.memory_bytes))?;
        let reply = self.execute(function, script, call);
        if let Some(limit) = self.budget.exceeded() {
            return Err(Failure::Exceeded(limit));
        }
        self.lua.set_memory_limit(0)?;
        self.sandbox.set_arguments(None, None)?;
        match reply? {
            error @ Reply::Error(_) if self.budget.met_unsupported.get() => {
                Err(Failure::Unsupported(error))
            }
            reply => Ok(reply),
        }
    }

    /// Frees the garbage of earlier runs. Returns false if the machine should be discarded instead.
    pub(crate) fn prepare_for_reuse(&mut self) -> bool {
        let used_bytes = self.lua.used_memory();
        if used_bytes > MAX_IDLE_BYTES {
            return false;
        }
        if used_bytes > self.live_bytes + MAX_GARBAGE_BYTES {
            if self.lua.gc_collect().is_err() {
                return false;
            }
            self.live_bytes = self.lua.used_memory();
        }
        true
    }

    fn execute(
        &self,
        function: Function,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
    ) -> mlua::Result<Reply> {
        let budget = &*self.budget;
        let keys = self.string_array(script.keys)?;
        let args = self.string_array(script.args)?;
        self.sandbox.set_arguments(Some(keys), Some(args))?;
        // The state of `math.random` has 48 bits.
        let seed = script.seed.wrapping_mul(SEED_MULTIPLIER) >> 16;
        let (is_ok, value, line): (bool, Value, u32) = self.lua.scope(|scope| {
            let execute = scope.create_function_mut(|lua, args: Variadic<Value>| {
                command::execute(lua, budget, &args, call)
            })?;
            self.sandbox.run.call((function, execute, seed))
        })?;
        if is_ok {
            return result::to_reply(budget, &self.field_names, &value);
        }
        budget.check_caught(&value)?;
        result::to_error_reply(&value, script.body, line)
    }

    fn string_array(&self, items: &[Bytes]) -> mlua::Result<Table> {
        let array = self.lua.create_table_with_capacity(items.len(), 0)?;
        for item in items {
            self.budget.check()?;
            array.raw_push(self.lua.create_string(item)?)?;
        }
        Ok(array)
    }
}
