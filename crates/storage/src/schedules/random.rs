//! The random choices of the scenarios. All come from the schedule's seed.

use std::time::Duration;

use shuttle::rand::{Rng, thread_rng};

use crate::{
    LogOptions, SyncPolicy,
    fault::{Crash, FaultFs},
    sync::thread,
};

pub(super) fn below(limit: usize) -> usize {
    thread_rng().gen_range(0..limit)
}

pub(super) fn one_in(count: usize) -> bool {
    below(count) == 0
}

pub(super) fn one_of<T: Copy>(choices: &[T]) -> T {
    choices[below(choices.len())]
}

/// Runs `action` up to `max_times` times, after a stall each.
pub(super) fn at_random_times(max_times: usize, mut action: impl FnMut()) {
    for _ in 0..below(max_times + 1) {
        thread::yield_now();
        action();
    }
}

/// Returns the disk as a power failure could leave it now.
pub(super) fn power_failure(fs: &FaultFs) -> FaultFs {
    fs.crash(one_of(&[Crash::Nothing, Crash::Everything, Crash::Random(thread_rng().r#gen())]))
}

/// Returns the options of a log with threads, whose segments hold a few frames.
pub(super) fn log_options(segment_bytes: u64) -> LogOptions {
    // Shuttle has no clock, so any other interval would depend on real time.
    let interval = SyncPolicy::Interval(Duration::ZERO);
    LogOptions {
        sync: one_of(&[SyncPolicy::Always, SyncPolicy::Always, SyncPolicy::Os, interval]),
        segment_bytes,
        max_payload_bytes: segment_bytes / 3,
        prepare_ahead_bytes: one_of(&[512, segment_bytes / 2, segment_bytes]),
        prepare_chunk_bytes: one_of(&[512, 1024]),
        max_spares: below(3),
        max_open_files: one_of(&[1, 8]),
        recovery_threads: one_of(&[1, 2]),
        ..LogOptions::default()
    }
}
