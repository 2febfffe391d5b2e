//! The entry point of the `quorate` binary.

use std::process::ExitCode;

// Silences Cargo's warning about an unused dependency. Cargo.toml lists `either` only to enable a feature.
use either as _;

/// A request makes about 30 allocations, which take a seventh of its time with the system allocator.
/// jemalloc would need `make` to build, and fixes the page size when it is built.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    quorate::main()
}
