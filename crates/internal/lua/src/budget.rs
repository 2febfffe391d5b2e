//! Tracks a run against its limits.

use std::{cell::Cell, time::Duration};

use mlua::{Error, Result, Value};
use quorate_redis::Reply;
use rustix::time::{ClockId, clock_gettime};

use crate::ScriptLimits;

/// The deepest nesting of a reply or a JSON value. Both are processed recursively.
pub(crate) const MAX_DEPTH: usize = 128;
/// The largest product of the lengths of a string and a pattern. One step of a search can take that
/// many comparisons, and cannot be interrupted.
pub(crate) const MAX_SEARCH_COST: usize = 1 << 28;

/// A limit that ends a run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    Time,
    Memory,
    Body,
    Depth,
    Search,
}

impl Limit {
    pub(crate) fn error(self, limits: ScriptLimits) -> Reply {
        let limit = match self {
            Self::Time => return Reply::script_timeout(limits.time),
            Self::Memory => format!("the memory limit of {} bytes", limits.memory_bytes),
            Self::Body => format!("the source size limit of {} bytes", limits.max_body_bytes),
            Self::Depth => format!("the reply nesting limit of {MAX_DEPTH} levels"),
            Self::Search => {
                format!("the search limit of {MAX_SEARCH_COST} (string length x pattern length)")
            }
        };
        Reply::store_error(format_args!("script exceeded {limit}"))
    }
}

/// The state of the current run's limits. Once a limit is exceeded, every later check fails, so
/// catching the error does not let a script continue.
pub(crate) struct Budget {
    limits: Cell<ScriptLimits>,
    started_cpu: Cell<Duration>,
    /// The time of [`now_ns`] before which the CPU time cannot have run out. Reading
    /// the CPU clock is a system call, which is too slow for every check.
    next_cpu_check_ns: Cell<u64>,
    exceeded: Cell<Option<Limit>>,
    /// Whether the script has tried to use something that only Redis offers, since its last command.
    pub(crate) met_unsupported: Cell<bool>,
}

impl Budget {
    /// A budget without a time limit, until [`start`](Self::start) is called.
    pub(crate) fn new() -> Self {
        Self {
            limits: Cell::default(),
            started_cpu: Cell::default(),
            next_cpu_check_ns: Cell::new(u64::MAX),
            exceeded: Cell::new(None),
            met_unsupported: Cell::new(false),
        }
    }

    pub(crate) fn start(&self, limits: ScriptLimits) {
        self.limits.set(limits);
        self.started_cpu.set(thread_cpu_time());
        self.check_cpu_after(limits.time);
        self.exceeded.set(None);
        self.met_unsupported.set(false);
    }

    /// The first limit that the run has exceeded.
    pub(crate) fn exceeded(&self) -> Option<Limit> {
        self.exceeded.get()
    }

    /// Records that `limit` is exceeded, and returns the error that unwinds the script.
    pub(crate) fn exceed(&self, limit: Limit) -> Error {
        self.exceeded.set(self.exceeded().or(Some(limit)));
        Error::runtime("limit exceeded")
    }

    /// Fails if the time has run out, or if any limit was exceeded earlier.
    #[inline]
    pub(crate) fn check(&self) -> Result<()> {
        if self.exceeded().is_none() && now_ns() < self.next_cpu_check_ns.get() {
            return Ok(());
        }
        self.check_cpu()
    }

    #[cold]
    fn check_cpu(&self) -> Result<()> {
        if let Some(limit) = self.exceeded() {
            return Err(self.exceed(limit));
        }
        let used = thread_cpu_time().saturating_sub(self.started_cpu.get());
        let left = self.limits.get().time.checked_sub(used);
        self.check_cpu_after(left.ok_or_else(|| self.exceed(Limit::Time))?);
        Ok(())
    }

    fn check_cpu_after(&self, delay: Duration) {
        let delay_ns = u64::try_from(delay.as_nanos()).unwrap_or(u64::MAX);
        self.next_cpu_check_ns.set(now_ns().saturating_add(delay_ns));
    }

    /// Like [`check`](Self::check), and also fails if a value that is built outside the script's heap
    /// would exceed the memory limit.
    pub(crate) fn check_size(&self, size_bytes: usize) -> Result<()> {
        if size_bytes > self.limits.get().memory_bytes {
            return Err(self.exceed(Limit::Memory));
        }
        self.check()
    }

    /// Like [`check_size`](Self::check_size), for a buffer that grows quickly. Its spare capacity, the buffers that it has outgrown
    /// and its copy in the heap take memory too.
    pub(crate) fn check_buffer(&self, size_bytes: usize) -> Result<()> {
        const COPIES: usize = 6;
        self.check_size(size_bytes.saturating_mul(COPIES))
    }

    /// Fails unless `error`, which Lua code has caught, is an ordinary script error.
    pub(crate) fn check_caught(&self, error: &Value) -> Result<()> {
        match error {
            Value::Error(error) if is_out_of_memory(error) => Err(self.exceed(Limit::Memory)),
            Value::Error(error) => Err(Error::clone(error)),
            Value::String(text) if is_out_of_memory_text(&text.as_bytes()) => {
                Err(self.exceed(Limit::Memory))
            }
            Value::String(text) if is_nesting_limit_text(&text.as_bytes()) => {
                self.met_unsupported.set(true);
                self.check()
            }
            _ => self.check(),
        }
    }
}

pub(crate) fn is_out_of_memory(error: &Error) -> bool {
    match error {
        Error::MemoryError(_) => true,
        Error::CallbackError { cause, .. } => is_out_of_memory(cause),
        _ => false,
    }
}

/// `pcall` reports a failed allocation only through its message. The only error handler is the one in
/// `redis.luau`, which fails only if it cannot allocate.
fn is_out_of_memory_text(text: &[u8]) -> bool {
    matches!(text, b"not enough memory" | b"error in error handling")
        || text.ends_with(b"memory allocation error: block too big")
        || text.ends_with(b"resulting string too large")
}

/// Whether an error reports a limit of Luau that is lower than in Lua 5.1, which also has tail calls.
fn is_nesting_limit_text(text: &[u8]) -> bool {
    text.ends_with(b"pattern too complex") || text.ends_with(b"stack overflow")
}

pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// A monotonic clock that may lag by a few milliseconds. Every call and loop iteration of a script reads it, and the precise
/// clock costs more than either.
#[inline]
fn now_ns() -> u64 {
    #[cfg(target_os = "linux")]
    let time = clock_gettime(ClockId::MonotonicCoarse);
    #[cfg(not(target_os = "linux"))]
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
