//! Batches the jobs that run the same script, so that they need only one task on a worker thread.
//!
//! A short script costs less than waking a thread. Results that return together also share their packets and their sync.
//!
//! Rounds that run the same script share a thread for up to 2 ms.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{Evaluated, EvaluationJob};
use quorate_redis::{Environment, Workload};

/// A batch starts no further job after this time, so that slow scripts run in parallel and take turns with other work.
const BATCH_DURATION: Duration = Duration::from_millis(2);

/// The outcome of one task on a worker thread.
#[derive(Default)]
pub(super) struct JobResults {
    pub(super) evaluated: Vec<Evaluated>,
    /// The jobs that the batch has not completed. Each then runs alone.
    pub(super) deferred: Vec<EvaluationJob>,
}

/// Divides jobs into batches of the same script, and those that run alone.
pub(super) fn group(
    jobs: impl Iterator<Item = EvaluationJob>,
) -> (BTreeMap<Workload, Vec<EvaluationJob>>, Vec<EvaluationJob>) {
    let mut batches = BTreeMap::<_, Vec<_>>::new();
    let mut alone = Vec::new();
    for job in jobs {
        let workload = job.workload();
        if workload.script.is_some() && job.delay().is_zero() {
            batches.entry(workload).or_default().push(job)
        } else {
            alone.push(job)
        }
    }
    (batches, alone)
}

/// Runs jobs for [`BATCH_DURATION`], and defers the remaining ones.
pub(super) fn run(jobs: Vec<EvaluationJob>, environment: &Environment<'_>) -> JobResults {
    let mut results = JobResults::default();
    for job in jobs {
        if (environment.elapsed)() < BATCH_DURATION {
            results.evaluated.push(job.run_in(environment))
        } else {
            results.deferred.push(job)
        }
    }
    results
}
