//! Runs scripts, and Redis commands on large collections, off the event loop.

use std::{
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_node::{Evaluated, EvaluationJob, Input};
use quorate_redis::{Environment, ScriptClock, ScriptEngine, Workload};
use tokio::{
    sync::mpsc,
    task::{JoinSet, yield_now},
    time::{sleep, timeout_at},
};

use super::{
    Driver,
    blocking::joined,
    job_batches::{self, JobResults},
    job_threads::JobThreads,
    shares::{MAX_RUNNING, Shares},
};
use crate::clock::{now, precise_now, thread_cpu_time};

/// The number of jobs that are grouped into batches at once.
const MAX_BATCH_JOBS: usize = 64;

/// The result of a longer job may also keep the event loop busy for milliseconds.
const LONG_JOB: Duration = Duration::from_millis(4);

pub(crate) struct Workers {
    pub(crate) scripts: Option<Arc<dyn ScriptEngine>>,
    shares: Shares,
    threads: JobThreads,
    heap_bytes: RangeInclusive<usize>,
    clock: Arc<ScriptClock>,
    /// Unbounded, because each job belongs to a running round, and is dropped when that times out.
    jobs: mpsc::UnboundedSender<Box<EvaluationJob>>,
}

pub(super) type Jobs = mpsc::UnboundedReceiver<Box<EvaluationJob>>;

impl Workers {
    /// Also returns the receiver for [`Driver::evaluate`].
    pub(super) fn new(
        scripts: Option<Arc<dyn ScriptEngine>>,
        max_scripts: usize,
        heap_bytes: RangeInclusive<usize>,
    ) -> (Self, Jobs) {
        let (jobs, queued) = mpsc::unbounded_channel();
        (
            Self {
                scripts,
                shares: Shares::new(max_scripts),
                threads: JobThreads::new(MAX_RUNNING),
                heap_bytes,
                clock: Arc::default(),
                jobs,
            },
            queued,
        )
    }

    pub(super) fn queue(&self, job: Box<EvaluationJob>) {
        let _ = self.jobs.send(job); // the node may be stopping
    }
}

impl Driver {
    /// Runs `work` with the interpreter and the clocks. Returns `None` if no worker was free in time for `deadline`.
    pub(crate) async fn on_worker<T: Send + 'static>(
        &self,
        workload: Workload,
        mut deadline: Instant,
        work: impl FnOnce(Environment<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        if self.workers.shares.is_slow(workload) {
            // Otherwise a backlog starts each script just before its deadline, and none of them ends in time.
            deadline -= deadline.saturating_duration_since(now().instant) / 3;
        }
        let permits =
            timeout_at(deadline.into(), self.workers.shares.acquire(workload)).await.ok()?;
        let scripts = self.workers.scripts.clone();
        let clock_us = self.script_clock();
        let (own_bytes, max_bytes) = self.workers.heap_bytes.clone().into_inner();
        let (built_bytes, limits, time_limit) = self.inspect(|node| {
            (
                node.job_memory_bytes(),
                node.transaction_limits(),
                node.rules().settings().script_time_limit,
            )
        });
        let loan = (workload.script.is_some() && own_bytes < max_bytes)
            .then(|| self.borrow_memory(max_bytes - own_bytes));
        let heap_bytes = own_bytes + loan.as_ref().map_or(0, |it| it.bytes);
        let thread = self.workers.threads.spawn(move || {
            let started = now().instant;
            let elapsed = || now().instant - started;
            let mut environment = Environment::new(0, 0);
            environment.scripts = scripts.as_deref();
            environment.elapsed = &elapsed;
            environment.clock_us = Some(&clock_us);
            environment.cpu_time = Some(&thread_cpu_time);
            // A runtime whose settings state no time keeps the default.
            if !time_limit.is_zero() {
                environment.time_limit = time_limit;
            }
            environment.limits = limits;
            environment.max_heap_bytes = heap_bytes;
            environment.max_built_bytes = environment.max_built_bytes.min(built_bytes);
            (work(environment), elapsed(), permits)
        });
        // The worker stays occupied until the event loop takes the result, so that large results cannot pile up there.
        let (result, took, _permits) = joined(thread.await).await;
        drop(loan);
        self.workers.shares.note_run(workload, took);
        if took > LONG_JOB {
            yield_now().await; // the sockets are polled first
        }
        Some(result)
    }

    /// The clock of `TIME`: the node's Unix time in microseconds. Reading it does not lock the node.
    pub(crate) fn script_clock(&self) -> impl Fn() -> u64 + Send + use<> {
        let (start, start_us) = self.inspect(|node| {
            let (now, fraction_us) = precise_now();
            (now.instant, u128::from(node.unix_ms(now)) * 1000 + u128::from(fraction_us))
        });
        let clock = Arc::clone(&self.workers.clock);
        move || {
            let now_us = start_us + (now().instant - start).as_micros();
            clock.next_us(now_us.try_into().unwrap_or(u64::MAX))
        }
    }

    /// Runs the jobs that the node outputs.
    pub(super) async fn evaluate(self: Arc<Self>, mut jobs: Jobs) {
        let mut running = JoinSet::new();
        let mut arrived = Vec::new();
        loop {
            let alone = tokio::select! {
                1.. = jobs.recv_many(&mut arrived, MAX_BATCH_JOBS) => {
                    let (batches, alone) = job_batches::group(arrived.drain(..).map(|job| *job));
                    for (workload, batch) in batches {
                        running.spawn(Arc::clone(&self).run_batch(workload, batch));
                    }
                    alone
                }
                Some(ended) = running.join_next() => {
                    let JobResults { evaluated, deferred } = joined(ended).await;
                    self.report_evaluated(evaluated);
                    deferred
                }
                else => return,
            };
            for job in alone {
                let evaluated = Arc::clone(&self).run_job(job);
                running.spawn(async {
                    JobResults { evaluated: Vec::from_iter(evaluated.await), deferred: Vec::new() }
                });
            }
        }
    }

    fn report_evaluated(&self, evaluated: Vec<Evaluated>) {
        self.update(|state, now| {
            for result in evaluated {
                self.handle(state, Input::Evaluated(Box::new(result)), now);
            }
        });
    }

    /// Drops the jobs if no worker is free before the last of their deadlines.
    async fn run_batch(
        self: Arc<Self>,
        workload: Workload,
        jobs: Vec<EvaluationJob>,
    ) -> JobResults {
        let deadline = jobs.iter().map(EvaluationJob::deadline).max().expect("a batch has a job");
        let run = move |environment: Environment<'_>| job_batches::run(jobs, &environment);
        self.on_worker(workload, deadline, run).await.unwrap_or_default()
    }

    /// Returns `None` at the deadline of the job.
    async fn run_job(self: Arc<Self>, job: EvaluationJob) -> Option<Evaluated> {
        if !job.delay().is_zero() {
            sleep(job.delay()).await;
        }
        self.on_worker(job.workload(), job.deadline(), move |it| job.run_in(&it)).await
    }
}
