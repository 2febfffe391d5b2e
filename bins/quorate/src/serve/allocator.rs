//! Makes the allocator return freed memory as early as the memory plan assumes (`docs/design/memory.md`).

use std::{env, ffi::c_long};

use mimalloc::sys::{
    mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay, mi_option_t,
};

/// Below this limit, the memory plan has no room for what large requests free in 100 ms, which can be over 100 MiB.
const PURGE_AT_ONCE_BELOW_BYTES: u64 = 1 << 30;

/// Sets the options of mimalloc. `small_limit_bytes` is the memory limit of each node, if it is too small for full buffers.
///
/// By default, mimalloc keeps freed blocks for four seconds, in huge pages. With large requests, that can double resident memory.
pub(super) fn configure(small_limit_bytes: Option<u64>) {
    set_default("MIMALLOC_ARENA_PURGE_MULT", mi_option_arena_purge_mult, 1);
    if let Some(limit_bytes) = small_limit_bytes {
        configure_for_small_node(limit_bytes);
    }
    let delay_ms = mimalloc::option_get(mi_option_purge_delay)
        * mimalloc::option_get(mi_option_arena_purge_mult);
    tracing::debug!("the allocator returns freed memory after {delay_ms} ms");
}

fn configure_for_small_node(limit_bytes: u64) {
    let delay_ms = if limit_bytes < PURGE_AT_ONCE_BELOW_BYTES { 0 } else { 100 };
    set_default("MIMALLOC_PURGE_DELAY", mi_option_purge_delay, delay_ms);
    set_default("MIMALLOC_ALLOW_THP", mi_option_allow_thp, 0);
    // mimalloc makes this call itself only before `main`, and has already requested huge pages for its first arena.
    #[cfg(target_os = "linux")]
    if !mimalloc::option_is_enabled(mi_option_allow_thp)
        && let Err(error) = rustix::thread::disable_transparent_huge_pages(true)
    {
        tracing::warn!("cannot disable transparent huge pages: {error}");
    }
}

/// Sets an option, unless the operator has set its environment variable.
fn set_default(variable: &str, option: mi_option_t, value: c_long) {
    if env::var_os(variable).is_none() {
        mimalloc::option_set(option, value);
    }
}
