//! Sets the number of threads for the cluster tests.
//!
//! The default is one per core, but these tests mostly wait for their nodes. Cargo passes the variable to the tests of this
//! package only, so the CPU-bound tests of other packages keep the default.

use std::{env, num::NonZero, thread};

const EXTRA_THREADS: usize = 4;

fn main() {
    println!("cargo::rerun-if-env-changed=RUST_TEST_THREADS");
    if env::var_os("RUST_TEST_THREADS").is_none() {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        println!("cargo::rustc-env=RUST_TEST_THREADS={}", cores + EXTRA_THREADS);
    }
}
