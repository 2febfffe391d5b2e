//! The `quorate` binary: runs nodes and local clusters, and is their command-line client.
//!
//! This library has no stable API; `quorate-kv` embeds a node. It exists because Cargo compiles a library at the same time
//! as the crates that it depends on, but starts a binary only after they are complete.

// The print macros panic on a closed pipe.
#![deny(clippy::print_stderr, clippy::print_stdout)]

mod serve;
mod signals;

use std::process::ExitCode;

/// Runs the command that the arguments of the process name.
#[doc(hidden)]
pub fn main() -> ExitCode {
    quorate_cli::main(serve::run)
}
