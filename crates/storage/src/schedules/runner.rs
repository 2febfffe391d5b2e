//! Runs a scenario for a range of seeds, and reports the first one that fails.

use std::{
    cell::{Cell, RefCell},
    env,
    ops::Range,
    panic,
};

use shuttle::{Config, FailurePersistence, Runner};

use super::scheduler::StallingScheduler;

/// The seeds of the short run.
pub(super) const DEFAULT_SEEDS: Range<u64> = 0..1_000;

// All threads of a schedule run on the system thread of its test, so they share these.
thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
    static VIOLATION: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Returns the seeds that the environment selects.
pub(super) fn seeds() -> Range<u64> {
    let number = |name| env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let Some(count) = number("QUORATE_SCHEDULES") else { return DEFAULT_SEEDS };
    let first = number("QUORATE_SCHEDULES_SEED").unwrap_or(DEFAULT_SEEDS.end);
    first..first + count
}

/// Fails the schedule unless a guarantee `holds`. The schedule still runs to its end.
pub(super) fn check(holds: bool, describe: impl FnOnce() -> String) {
    if !holds && VIOLATION.with_borrow(Option::is_none) {
        VIOLATION.set(Some(describe()));
    }
}

/// Describes the first failed [`check`].
///
/// # Panics
/// If a thread panics, or the threads deadlock or never finish.
pub(super) fn first_violation(scenario: fn(), seeds: Range<u64>) -> Option<String> {
    let seeds = seeds
        .take_while(|_| VIOLATION.with_borrow(Option::is_none))
        .inspect(|seed| SEED.set(*seed));
    let mut config = Config::new();
    config.failure_persistence = FailurePersistence::None;
    // Shuttle warns that it treats all atomics as sequentially consistent.
    config.silence_warnings = true;
    let outcome =
        panic::catch_unwind(|| Runner::new(StallingScheduler::new(seeds), config).run(scenario));
    let repeat = format!("repeat with `scripts/check/schedules 1 {}`", SEED.get());
    assert!(outcome.is_ok(), "a schedule panicked; {repeat}");
    VIOLATION.take().map(|violation| format!("{violation}; {repeat}"))
}
