//! Compiles the source text of a script to bytecode.

use std::thread;

use mlua::{Error, chunk::Compiler};

use crate::{
    ScriptLimits,
    budget::{Limit, thread_cpu_time},
    bytecode, interrupts, nul_bytes,
    vm::Failure,
};

/// The compiler's stack, for nesting up to the parser's limit of 1,000 levels.
const BASE_STACK_BYTES: usize = 16 << 20;
/// Chains of operators make the syntax tree deeper than the parser's limit, by up to one level per
/// two bytes of source. The stack is only address space until it is used.
const STACK_BYTES_PER_SOURCE_BYTE: usize = 2 << 10;

/// Compiles on a temporary thread, because the compiler is recursive and the caller's stack may be
/// too small for it.
pub(crate) fn compile(body: &[u8], limits: ScriptLimits) -> Result<Vec<u8>, Failure> {
    if body.starts_with(b"#!") {
        return Err(Failure::Syntax("a shebang line (#!lua) is not supported; remove it".into()));
    }
    // After the first statement, a `--!optimize` comment has no effect. Optimizations stay off
    // because they take compile time and bypass the library functions that the sandbox replaces.
    let mut source = [b"do end ", body].concat();
    if source.contains(&0) {
        source = nul_bytes::escape(&source).ok_or_else(|| {
            Failure::Syntax("the source has a NUL byte outside of strings and comments".into())
        })?;
    }
    let stack_bytes =
        body.len().saturating_mul(STACK_BYTES_PER_SOURCE_BYTE).saturating_add(BASE_STACK_BYTES);
    thread::Builder::new()
        .name("lua-compiler".into())
        .stack_size(stack_bytes)
        .spawn(move || match Compiler::new().set_optimization_level(0).compile(source) {
            Err(Error::SyntaxError { message, .. }) => {
                Err(Failure::Syntax(format!("user_script:{message}")))
            }
            _ if thread_cpu_time() > limits.time => Err(Failure::Exceeded(Limit::Time)),
            compiled => bytecode::rewrite(&compiled?, interrupts::insert)
                .ok_or_else(|| Failure::Internal("the bytecode has an unknown format".into())),
        })
        .map_err(|error| Failure::Internal(format!("cannot start the compiler: {error}")))?
        .join()
        .map_err(|_| Failure::Internal("the compiler panicked".into()))?
}
