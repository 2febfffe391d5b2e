//! Lets the rounds that run the same script share a visit to a worker thread.
//!
//! A short script costs less than waking a thread. Results that return together also share their packets and their sync.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{Evaluated, EvaluationJob};
use quorate_redis::{Environment, internal::Workload};

use super::round_memory::RoundMemory;

/// A batch starts no further job after this time, so that slow scripts run in parallel and take turns with other work.
const BATCH_DURATION: Duration = Duration::from_millis(2);

/// The result of a visit to a worker.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) evaluated: Vec<Evaluated>,
    /// The jobs that must run alone.
    pub(super) left: Vec<EvaluationJob>,
}

/// Divides jobs into batches of the same script, and those that run alone.
pub(super) fn group(
    jobs: impl Iterator<Item = EvaluationJob>,
) -> (BTreeMap<Workload, Vec<EvaluationJob>>, Vec<EvaluationJob>) {
    let (mut batches, mut alone) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for job in jobs {
        let workload = job.workload();
        match workload.script.is_some() && job.delay().is_zero() {
            true => batches.entry(workload).or_default().push(job),
            false => alone.push(job),
        }
    }
    (batches, alone)
}

/// Runs jobs until the time of the batch is over. One whose result has to wait for memory is left.
pub(super) fn run(
    jobs: Vec<EvaluationJob>,
    environment: &Environment<'_>,
    memory: &RoundMemory,
) -> Progress {
    let mut progress = Progress::default();
    for job in jobs {
        let has_time = (environment.elapsed)() < BATCH_DURATION;
        match has_time.then(|| memory.run(job.clone(), environment, None)) {
            Some(Ok(evaluated)) => progress.evaluated.push(evaluated),
            _ => progress.left.push(job),
        }
    }
    progress
}
