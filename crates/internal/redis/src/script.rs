//! Scripts: their arguments, and the interface to an interpreter.

use std::fmt::Debug;

use bytes::Bytes;

use crate::Reply;

/// One run of a script.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The source text.
    pub body: &'a [u8],
    /// The script's `KEYS`.
    pub keys: &'a [Bytes],
    /// The script's `ARGV`.
    pub args: &'a [Bytes],
    /// The seed of the script's random numbers.
    pub seed: u64,
    /// The memory that is free for this run, which may be less than the interpreter's limit.
    pub max_heap_bytes: usize,
    /// How many times the interpreter's time limit this run may take.
    pub time_factor: u32,
}

/// An interpreter for scripts.
pub trait ScriptEngine: Debug + Send + Sync {
    /// Checks that a script compiles.
    ///
    /// # Errors
    /// The error reply.
    fn check(&self, body: &[u8]) -> Result<(), Reply>;

    /// Runs a script, and returns its reply. `call` executes each `redis.call` and `redis.pcall`.
    ///
    /// A script that raises an error has an `Ok` with an error reply. As in Redis, its earlier writes
    /// stay.
    ///
    /// # Errors
    /// The error reply for a script that has exceeded a limit, or has stopped at a feature of Redis that
    /// the interpreter lacks. The caller discards its writes.
    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
    ) -> Result<Reply, Reply>;
}

impl<'a> Script<'a> {
    /// A run with the seed 0.
    #[must_use]
    pub const fn new(body: &'a [u8], keys: &'a [Bytes], args: &'a [Bytes]) -> Self {
        Self { body, keys, args, seed: 0, max_heap_bytes: usize::MAX, time_factor: 1 }
    }

    /// The name by which `EVALSHA` finds a script: the SHA-1 of its text, in lowercase hex.
    #[must_use]
    pub fn digest(body: &[u8]) -> String {
        sha1_smol::Sha1::from(body).digest().to_string()
    }
}
