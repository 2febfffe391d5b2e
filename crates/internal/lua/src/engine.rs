//! The interpreter and its limits.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use quorate_redis::{Reply, Script, ScriptEngine};

use crate::{
    budget::Limit,
    vm::{Failure, Vm},
};

/// The limits of one run of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// The CPU time of a run, including its commands. Compilation has a separate allowance of the
    /// same size. The default is 100 ms.
    pub time: Duration,
    /// The size of the script's heap, including garbage that has not been collected yet. It also
    /// limits each command, each encoded string and the reply. The default is 64 MiB.
    pub memory_bytes: usize,
    /// The size of the source text. The default is 256 KiB.
    pub max_body_bytes: usize,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        Self { time: Duration::from_millis(100), memory_bytes: 64 << 20, max_body_bytes: 256 << 10 }
    }
}

/// Runs Redis scripts in a Luau sandbox.
///
/// Its methods block. Each calling thread keeps a virtual machine with a cache of compiled scripts,
/// so threads do not wait for each other.
#[derive(Clone, Debug, Default)]
pub struct Luau {
    limits: ScriptLimits,
}

thread_local! {
    /// Empty while a script runs, so that a panic discards the machine.
    static IDLE_VM: Cell<Option<Vm>> = const { Cell::new(None) };
}

impl Luau {
    /// An interpreter that applies `limits` to every script.
    #[must_use]
    pub const fn new(limits: ScriptLimits) -> Self {
        Self { limits }
    }

    fn with_vm<T>(&self, action: impl FnOnce(&mut Vm) -> Result<T, Failure>) -> Result<T, Failure> {
        let mut vm = IDLE_VM.take().map_or_else(Vm::new, Ok)?;
        let result = action(&mut vm);
        if matches!(result, Ok(_) | Err(Failure::Syntax(_))) && vm.prepare_for_reuse() {
            IDLE_VM.set(Some(vm));
        }
        result
    }

    fn check_size(&self, body: &[u8]) -> Result<(), Reply> {
        if body.len() > self.limits.max_body_bytes {
            return Err(self.error_reply(Failure::Exceeded(Limit::Body)));
        }
        Ok(())
    }

    fn error_reply(&self, failure: Failure) -> Reply {
        let text = match failure {
            Failure::Syntax(text) => format!("ERR Error compiling script (new function): {text}"),
            Failure::Exceeded(limit) => return limit.error(self.limits),
            Failure::Unsupported(reply) => return reply,
            Failure::Internal(text) => format!("ERR script interpreter failed: {text}"),
        };
        Reply::Error(text.into())
    }
}

impl ScriptEngine for Luau {
    fn check(&self, body: &[u8]) -> Result<(), Reply> {
        self.check_size(body)?;
        self.with_vm(|vm| vm.load(body, self.limits).map(drop))
            .map_err(|failure| self.error_reply(failure))
    }

    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
    ) -> Result<Reply, Reply> {
        self.check_size(script.body)?;
        let memory_bytes = self.limits.memory_bytes.min(script.max_heap_bytes);
        let time = self.limits.time.saturating_mul(script.time_factor);
        let limits = ScriptLimits { time, memory_bytes, ..self.limits };
        match self.with_vm(|vm| vm.run(script, limits, call)) {
            Ok(reply) => Ok(reply),
            Err(Failure::Exceeded(Limit::Memory)) if memory_bytes < self.limits.memory_bytes => {
                let free = format!("the {memory_bytes} bytes that max_memory_bytes leaves free");
                Err(Reply::error(
                    "OOM",
                    format_args!("script exceeded {free}; nothing was written"),
                ))
            }
            Err(Failure::Exceeded(Limit::Time)) => Err(Limit::Time.error(limits)),
            Err(failure @ Failure::Syntax(_)) => Ok(self.error_reply(failure)),
            Err(failure) => Err(self.error_reply(failure)),
        }
    }
}
