//! A sandboxed Lua interpreter for Redis `EVAL` scripts, with time and memory limits.
//!
//! [`Luau`] implements [`ScriptEngine`](quorate_redis::ScriptEngine) with [Luau](https://luau.org), a
//! descendant of Lua 5.1 that can be interrupted. The crate only converts values: the caller executes
//! the commands of a script. The README lists the limits and the differences from Redis.
//!
//! ```
//! use quorate_lua::Luau;
//! use quorate_redis::{Reply, Script, ScriptEngine};
//!
//! let keys = ["visits".into()];
//! let script = Script::new(b"return redis.call('GET', KEYS[1]) + 1", &keys, &[]);
//! let reply = Luau::default().run(script, &mut |_command| Reply::Bulk("41".into()));
//! assert_eq!(reply, Ok(Reply::Integer(42)));
//! ```

mod budget;
mod bytecode;
mod command;
mod compile;
mod engine;
mod interrupts;
mod json;
mod msgpack;
mod native;
mod nul_bytes;
mod number;
mod result;
mod sandbox;
mod structs;
mod vm;

pub use engine::{Luau, ScriptLimits};

/// Compiles the example in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
