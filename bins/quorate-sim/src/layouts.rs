use std::{
    ops::Range,
    panic::{RefUnwindSafe, catch_unwind},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use quorate_simulator::{Coverage, ElasticMix, ElasticReport, World};

use crate::campaign;

/// Runs clusters whose layout changes, and prints any violations. Returns whether all checks passed.
pub(crate) fn run(
    seeds: Range<u64>,
    mix: Option<ElasticMix>,
    jobs: usize,
    run_seed: impl Fn(u64) -> (ElasticReport, World) + Sync + RefUnwindSafe,
) -> bool {
    let next = AtomicU64::new(seeds.start);
    let sum = Mutex::new((ElasticReport::default(), Coverage::default()));
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if !seeds.contains(&seed) {
                        return;
                    }
                    let seed = mix.map_or(seed, |mix| mix.seed(seed));
                    let ran = catch_unwind(|| run_seed(seed));
                    let (sum, coverage) = &mut *sum.lock().unwrap_or_else(PoisonError::into_inner);
                    let Ok((report, mut world)) = ran else {
                        println!("seed {seed}: BROKEN: a panic");
                        sum.violations.push("a panic".to_owned());
                        continue;
                    };
                    world.trace().lines().iter().for_each(|line| println!("{line}"));
                    for violation in report.violations {
                        println!("seed {seed}: BROKEN: {violation}");
                        sum.violations.push(violation);
                    }
                    coverage.merge(world.coverage());
                    sum.epochs += report.epochs;
                    sum.requests.0 += report.requests.0;
                    sum.requests.1 += report.requests.1;
                    sum.lost_disks += report.lost_disks;
                }
            });
        }
    });
    let (sum, coverage) = sum.into_inner().unwrap_or_else(PoisonError::into_inner);
    let (succeeded, failed) = sum.requests;
    println!(
        "{} seeds, {} epochs, {succeeded} requests succeeded, {failed} failed, {} disks lost, {} promises broken",
        seeds.end - seeds.start,
        sum.epochs,
        sum.lost_disks,
        sum.violations.len()
    );
    campaign::is_conclusive(&coverage) && sum.violations.is_empty()
}
