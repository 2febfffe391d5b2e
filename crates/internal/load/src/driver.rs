use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

use quorate_client::{AddressError, Client, ClientError, ClientOptions, Quorums};
use tokio::{
    sync::Semaphore,
    task::{JoinSet, spawn_blocking},
    time::{MissedTickBehavior, interval, sleep},
};

use crate::{
    LoadProgress, LoadReport, Mix, Pace, Phase, Plan, PlanError, SumCheck,
    counters::Counters,
    pace::Schedule,
    preload::load,
    session::Session,
    tally::{OperationOutcome, Tally},
    workload::{OperationGenerator, PlannedOperation},
};

/// The interval between progress reports.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// The pause after a failed attempt to connect.
pub(crate) const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The pacer's minimum sleep. Operations that become due during a sleep are released together.
const MIN_SLEEP: Duration = Duration::from_micros(50);
/// The pacer's minimum sleep while at least [`BACKLOG`] operations are waiting for a connection.
/// Releasing more of them sooner would not help, and waking more often would take CPU time from the
/// cluster.
const MIN_SLEEP_WITH_BACKLOG: Duration = Duration::from_millis(1);
/// A backlog large enough to keep the connections busy for the whole of the longer sleep.
const BACKLOG: usize = 1_000;
/// The pacer's maximum sleep, so that it notices the end of the run promptly.
const MAX_SLEEP: Duration = Duration::from_millis(50);

/// Why a run failed without producing a report.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The plan is invalid.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The address of a node is malformed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// All nodes are unreachable.
    #[error("no node can be reached; last error: {last}")]
    NobodyReached {
        /// The error from the last connection attempt.
        last: ClientError,
    },
    /// A key could not be written while preloading the data set, or a counter could not be read
    /// before a run of adds.
    #[error("cannot load the keys: {kind}: {detail}")]
    Loading {
        /// The kind of the failure, as in the report.
        kind: String,
        /// The description of the failure.
        detail: String,
    },
    /// The run was stopped before its measurement began.
    #[error("stopped before anything was measured")]
    Stopped,
}

/// Runs a load test and returns its report. The run ends early if `stop` completes.
///
/// Requires a tokio runtime with the time driver enabled; one thread is enough for most clusters.
/// An open loop uses a second thread, which sleeps between arrivals. `on_progress` is called a few
/// times per second, and must not block.
///
/// # Errors
/// [`LoadError`] if the measurement could not start. Operations that fail during the run are
/// counted in the report, not returned as errors.
pub async fn run(
    plan: &Plan,
    stop: impl Future<Output = ()>,
    on_progress: impl FnMut(&LoadProgress),
) -> Result<LoadReport, LoadError> {
    run_with(plan, RunOptions::default(), stop, on_progress).await
}

/// Runs a load test with conditional writes, and returns its report. A read-modify-write succeeds
/// only if the value has not changed since it was read, and an insert only if the key has no value.
/// An operation whose condition fails is reported as a failure of the kind `refused`.
///
/// # Errors
/// The same errors as [`run`].
pub async fn run_with_conditions(
    plan: &Plan,
    stop: impl Future<Output = ()>,
    on_progress: impl FnMut(&LoadProgress),
) -> Result<LoadReport, LoadError> {
    run_with(
        plan,
        RunOptions { writes: Writes::Conditional, ..RunOptions::default() },
        stop,
        on_progress,
    )
    .await
}

/// Runs a load test in which every operation adds 1 to a counter, and returns its report. The plan's
/// mix, value sizes and preloading do not apply.
///
/// All counters are read atomically before and after the run, and [`LoadReport::sum`] compares their
/// growth with the number of adds. Nothing else may write them meanwhile.
///
/// # Errors
/// The same errors as [`run`]. [`LoadError::Loading`] if a counter cannot be read before the run, or
/// is not an integer.
pub async fn run_adds(
    plan: &Plan,
    stop: impl Future<Output = ()>,
    on_progress: impl FnMut(&LoadProgress),
) -> Result<LoadReport, LoadError> {
    run_with(plan, RunOptions { writes: Writes::Adds, ..RunOptions::default() }, stop, on_progress)
        .await
}

/// How a run sends the requests of its [`Plan`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunOptions {
    /// The kind of the writes.
    pub writes: Writes,
    /// Whether reads and unconditional writes go to an owner of their key, instead of the connection's node.
    pub routes_to_owners: bool,
    /// Whether they use [local quorums](quorate_client::Quorums::local).
    pub local_quorums: bool,
    /// Whether they are [plain](quorate_client::Quorums::plain).
    pub plain: bool,
}

/// How a run writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writes {
    /// Without conditions.
    #[default]
    Plain,
    /// As in [`run_with_conditions`].
    Conditional,
    /// As in [`run_adds`].
    Adds,
}

/// Runs a load test with `options`, and returns its report.
///
/// # Errors
/// The same errors as [`run`] and [`run_adds`].
pub async fn run_with(
    plan: &Plan,
    options: RunOptions,
    stop: impl Future<Output = ()>,
    mut on_progress: impl FnMut(&LoadProgress),
) -> Result<LoadReport, LoadError> {
    let mut plan = plan.clone();
    let writes = options.writes;
    if writes == Writes::Adds {
        plan.workload.mix = Mix::Put;
        plan.workload.value_bytes = 0..=0;
        plan.load = false;
    }
    let plan = &plan;
    plan.check()?;
    let mut stop = pin!(stop);
    let mut sessions = open(plan).await?;
    if plan.load {
        sessions = tokio::select! {
            sessions = load(plan, sessions, &mut on_progress) => sessions?,
            () = &mut stop => return Err(LoadError::Stopped),
        };
    }
    if writes == Writes::Conditional {
        sessions.iter_mut().try_for_each(Session::expect_conditions)?;
    }
    if options.routes_to_owners || options.local_quorums || options.plain {
        let clients = preferring_clients(plan, options).await?;
        sessions.iter_mut().for_each(|session| session.use_client(&clients));
    }
    let mut sum_before = None;
    if writes == Writes::Adds {
        sessions.iter_mut().for_each(Session::add_instead_of_put);
        let counters = Counters::new(plan)?;
        let sum = tokio::select! {
            sum = counters.sum() => sum,
            () = &mut stop => return Err(LoadError::Stopped),
        };
        let failed = |detail| LoadError::Loading { kind: "counter".to_owned(), detail };
        sum_before = Some((counters, sum.map_err(failed)?));
    }
    let run = Arc::new(ActiveRun::new(plan, now()));
    let mut workers = JoinSet::new();
    for session in sessions {
        workers.spawn(work(Arc::clone(&run), session));
    }
    if run.due.is_some() {
        let run = Arc::downgrade(&run);
        spawn_blocking(move || pace(&run));
    }
    let stopped = tokio::select! {
        () = report_progress(&run, &mut on_progress) => false,
        () = &mut stop => true,
    };
    run.end(now());
    while workers.join_next().await.is_some() {}
    if stopped && run.state().tally.measured().is_zero() {
        return Err(LoadError::Stopped);
    }
    let mut report = LoadReport::new(plan, stopped, &mut run.state().tally);
    if options.local_quorums {
        report.setup.consistency.get_or_insert_with(|| "local".to_owned());
    } else if options.plain {
        report.setup.consistency.get_or_insert_with(|| "plain".to_owned());
    }
    let Some((counters, before)) = sum_before else { return Ok(report) };
    let after = counters.sum().await;
    let totals = run.state().tally.totals;
    Ok(report.into_adds(SumCheck::new(before, after, totals)))
}

/// Creates one client for each node of the plan, which prefers that node.
async fn preferring_clients(
    plan: &Plan,
    options: RunOptions,
) -> Result<Vec<Arc<Client>>, AddressError> {
    let mut quorums = Quorums::default();
    quorums.local = options.local_quorums;
    quorums.plain = options.plain;
    let mut clients = Vec::new();
    for (index, node) in plan.nodes.iter().enumerate() {
        let nodes = plan.nodes[index..].iter().chain(&plan.nodes[..index]);
        let settings = ClientOptions {
            retries: 0,
            idle_connections: plan.connections,
            ..plan.requests.client()
        };
        let client = if options.routes_to_owners {
            Client::new(nodes, settings)?
        } else {
            Client::fixed(nodes, settings)?
        };
        let client = client.with_quorums(quorums);
        client.discover(node).await;
        clients.push(Arc::new(client));
    }
    Ok(clients)
}

/// Opens all connections before the measurement.
async fn open(plan: &Plan) -> Result<Vec<Session>, LoadError> {
    let nodes: Arc<[String]> = plan.nodes.clone().into();
    let mut opening = JoinSet::new();
    for i in 0..plan.connections {
        let mut session = Session::new(&nodes, i, &plan.workload.key_prefix, &plan.requests)?;
        let attempts = nodes.len();
        opening.spawn(async move {
            let mut last = None;
            for _ in 0..attempts {
                match session.open().await {
                    Ok(()) => return (session, None),
                    Err(error) => last = Some(error),
                }
            }
            (session, last)
        });
    }
    let mut sessions = Vec::new();
    let mut failed = None;
    while let Some(opened) = opening.join_next().await {
        let (session, error) = opened.expect("opening a connection does not panic");
        sessions.push(session);
        failed = failed.or(error);
    }
    match failed {
        Some(last) if sessions.iter().all(Session::is_out_of_reach) => {
            Err(LoadError::NobodyReached { last })
        }
        _ => Ok(sessions),
    }
}

/// The shared state of a run. Durations are measured from the start of the run.
struct ActiveRun {
    begin: Instant,
    warm_up: Duration,
    end: Duration,
    /// In an open loop: one permit for each operation that is due.
    due: Option<Semaphore>,
    state: Mutex<RunState>,
}

struct RunState {
    operations: OperationGenerator,
    schedule: Option<Schedule>,
    tally: Tally,
    over: bool,
}

/// An operation that has started.
struct StartedOperation {
    operation: PlannedOperation,
    due: Duration,
}

impl ActiveRun {
    fn new(plan: &Plan, begin: Instant) -> Self {
        let end = plan.warm_up + plan.duration;
        let schedule = match plan.pace {
            Pace::Closed => None,
            Pace::Open { rate, arrivals, max_outstanding } => {
                let seed = plan.workload.seed;
                Some(Schedule::new(arrivals, rate, max_outstanding, end, seed))
            }
        };
        let due = schedule.as_ref().map(|_| Semaphore::new(0));
        let state = RunState {
            operations: OperationGenerator::new(&plan.workload),
            schedule,
            tally: Tally::new(plan.warm_up, end),
            over: false,
        };
        Self { begin, warm_up: plan.warm_up, end, due, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until an operation is due, and starts it. `now` is the time at which the connection became free.
    /// `None` after the end of the run.
    async fn begin(&self, now: Instant) -> Option<StartedOperation> {
        // No operation starts after the end, even if the end is noticed late.
        if now - self.begin >= self.end {
            return None;
        }
        if let Some(due) = &self.due {
            due.acquire().await.ok()?.forget();
        }
        let mut state = self.state();
        let due = match &mut state.schedule {
            Some(schedule) => schedule.begin()?,
            None => now - self.begin,
        };
        (!state.over).then(|| StartedOperation { operation: state.operations.next(), due })
    }

    fn ended(&self, started: &StartedOperation, outcome: OperationOutcome, now: Instant) {
        let mut state = self.state();
        state.operations.done(&started.operation);
        if let Some(schedule) = &mut state.schedule {
            schedule.ended();
        }
        state.tally.ended(started.operation.operation, started.due, now - self.begin, outcome);
    }

    /// Releases the operations that have become due. Returns the time to sleep until the next call, or `None` if
    /// no more operations will be due.
    fn advance(&self, now: Instant) -> Option<Duration> {
        let mut state = self.state();
        let RunState { schedule, tally, .. } = &mut *state;
        let schedule = schedule.as_mut()?;
        let at = now - self.begin;
        let waiting = schedule.advance(at, |due| tally.shed(due));
        let has_backlog = schedule.waiting() >= BACKLOG;
        let shortest = if has_backlog { MIN_SLEEP_WITH_BACKLOG } else { MIN_SLEEP };
        let sleep_for =
            schedule.next_at().map(|next| next.saturating_sub(at).clamp(shortest, MAX_SLEEP));
        drop(state);
        if let Some(due) = &self.due {
            due.add_permits(waiting);
        }
        sleep_for
    }

    /// Ends the run: no further operation starts.
    fn end(&self, now: Instant) {
        self.advance(now);
        let mut state = self.state();
        let RunState { schedule, tally, over, .. } = &mut *state;
        *over = true;
        tally.cut(now - self.begin);
        for due in schedule.as_mut().map(Schedule::stop).unwrap_or_default() {
            tally.not_begun(due);
        }
        drop(state);
        if let Some(due) = &self.due {
            due.close();
        }
    }

    fn progress(&self, now: Instant) -> LoadProgress {
        let at = now - self.begin;
        let mut state = self.state();
        let failed = state.tally.failed();
        let last = state.tally.seconds(at).last().copied();
        let phase = if at < self.warm_up { Phase::WarmUp } else { Phase::Measuring };
        LoadProgress { total: Some(self.end), last, failed, ..LoadProgress::new(phase, at) }
    }
}

/// Runs operations sequentially on one connection.
async fn work(run: Arc<ActiveRun>, mut session: Session) {
    let mut at = now();
    while let Some(started) = run.begin(at).await {
        let sent = now();
        let mut outcome = session.perform(&started.operation).await;
        at = now();
        if let OperationOutcome::Failed(failure) = &mut outcome {
            failure.took = at - sent;
        }
        run.ended(&started, outcome, at);
        if session.is_out_of_reach() {
            sleep(RECONNECT_PAUSE).await;
            at = now();
        }
    }
}

/// Releases operations as they become due, until the run ends. This runs on a dedicated thread,
/// because a thread's sleep is accurate to tens of microseconds, but tokio's timers only to a
/// millisecond.
fn pace(run: &Weak<ActiveRun>) {
    while let Some(run) = run.upgrade() {
        let Some(sleep_for) = run.advance(now()) else { return };
        drop(run);
        thread::sleep(sleep_for);
    }
}

/// Reports progress until the end of the run.
async fn report_progress(run: &ActiveRun, on_progress: &mut impl FnMut(&LoadProgress)) {
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut over = pin!(sleep((run.begin + run.end).saturating_duration_since(now())));
    loop {
        tokio::select! {
            () = &mut over => return,
            _ = ticks.tick() => on_progress(&run.progress(now())),
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the driver is the only place that reads the clock")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
