use std::{
    ops::Range,
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use quorate_simulator::{Coverage, RunReport, Tally};

use crate::args::RunOptions;

/// How many failures are shown in full.
const SHOWN: u64 = 5;

/// With at least this many seeds, every fault, site and rare state of a profile is expected to be reached.
const ENOUGH: u64 = 2_000;

/// The summary of all seeds.
pub(crate) struct Ended {
    /// The number of seeds that violated a guarantee.
    pub(crate) failed: u64,
    /// The number of faults, sites and rare states of the profile that no seed reached.
    pub(crate) missed: usize,
    /// Whether the checkers reached a verdict often enough.
    pub(crate) is_conclusive: bool,
    pub(crate) availability: Tally,
}

/// Runs all seeds, and prints the failures and the coverage.
pub(crate) fn run(seeds: Range<u64>, jobs: usize, options: &RunOptions, terminal: bool) -> Ended {
    let count = seeds.end - seeds.start;
    let next = AtomicU64::new(seeds.start);
    let began = now();
    let (sender, reports) = mpsc::channel::<(u64, RunReport)>();
    let mut coverage = Coverage::default();
    let mut done = 0;
    let mut failed = 0;
    let mut requests = 0;
    let mut virtual_time = Duration::ZERO;
    thread::scope(|scope| {
        for _ in 0..jobs {
            let sender = sender.clone();
            let next = &next;
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let report = options.run(&options.scenario(seed), false);
                    if sender.send((seed, report)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for (seed, report) in reports {
            done += 1;
            requests += report.told.succeeded + report.told.failed;
            virtual_time += report.took;
            coverage.merge(&report.coverage);
            if !report.is_ok() {
                failed += 1;
                if failed <= SHOWN {
                    show_failure(seed, &report, options);
                }
            }
            let line_due = if terminal { done % 20 == 0 } else { done % 1_000 == 0 };
            if line_due || done == count {
                let rate = done as f64 / began.elapsed().as_secs_f64();
                let text = format!("{done} of {count} seeds, {rate:.0} a second, {failed} failed");
                if terminal {
                    eprint!("\r[{}] {text} ", bar(done, count))
                } else {
                    eprintln!("{text}")
                }
            }
        }
    });
    if terminal {
        eprintln!();
    }
    for (reached, times) in coverage.iter() {
        println!("{times:>10}  {reached}");
    }
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{count} seeds of profile {} in {seconds:.1} s, {:.1} a second; {requests} requests in {} virtual seconds; {failed} failed",
        options.profile.name,
        count as f64 / seconds,
        virtual_time.as_secs(),
    );
    let availability = Tally::of(&coverage);
    println!("available: {availability}");
    let missed = if options.liveness { 0 } else { show_missed(&coverage, count, options) };
    Ended { failed, missed, is_conclusive: is_conclusive(&coverage), availability }
}

/// Whether the invariant `available` has checked enough requests of a profile, and excused few enough; prints why if not.
pub(crate) fn is_within_limits(availability: Tally, profile: &str) -> bool {
    availability.check(profile).inspect_err(|what| println!("INCONCLUSIVE: {what}")).is_ok()
}

/// Whether the checkers reached a verdict often enough; prints why if not.
pub(crate) fn is_conclusive(coverage: &Coverage) -> bool {
    coverage.check_searches().inspect_err(|what| println!("INCONCLUSIVE: {what}")).is_ok()
}

/// Prints the faults, sites and rare states of the profile that were not reached, and returns their number.
fn show_missed(coverage: &Coverage, seeds: u64, options: &RunOptions) -> usize {
    let reaches = options.profile.reaches();
    let missed: Vec<&str> = reaches.iter().copied().filter(|it| coverage.of(it) == 0).collect();
    if missed.is_empty() {
        println!("all {} faults, sites and states of this profile were reached", reaches.len());
        return 0;
    }
    missed.iter().for_each(|it| println!("NOT REACHED  {it}"));
    if seeds < ENOUGH {
        println!("(which may take some {ENOUGH} seeds)");
    }
    missed.len()
}

/// A progress bar, 20 characters wide.
fn bar(done: u64, count: u64) -> String {
    const WIDTH: u64 = 20;
    (0..WIDTH).map(|place| if place * count < done * WIDTH { '#' } else { '.' }).collect()
}

fn show_failure(seed: u64, report: &RunReport, options: &RunOptions) {
    println!("seed {seed} breaks {} promises:", report.violations.len());
    for violation in report.violations.iter().take(4) {
        println!("  {violation}");
    }
    println!("  repeat it with: {}", options.command("replay", seed));
}

#[expect(clippy::disallowed_methods, reason = "how fast it runs is a matter of real time")]
fn now() -> Instant {
    Instant::now()
}
