//! The entry point of the `quorate` binary.

use std::process::ExitCode;

// It is a dependency only for its features; see Cargo.toml.
use either as _;

/// A request makes about 30 allocations, which take a seventh of its time with the system allocator.
/// jemalloc would need `make` to build, and fixes the page size when it is built.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate::main()
}
