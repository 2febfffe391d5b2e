//! A scheduler that stalls threads at random points.
//!
//! Most storage races need one thread to stand still, as in a slow sync, while others finish whole operations. A
//! scheduler that picks a random thread at every step almost never does that.

use shuttle::scheduler::{DataSource, RandomDataSource, Schedule, Scheduler, Task, TaskId};

/// A stall takes up to two to the power of this many steps, which is about the length of a schedule.
const MAX_STALL_LOG2: u64 = 12;

/// Runs one schedule per seed. A thread runs until it blocks or stalls, and always stalls when it yields.
pub(super) struct StallingScheduler<Seeds> {
    seeds: Seeds,
    random: RandomDataSource,
    step: u64,
    /// The threads that have run, by task id.
    threads: Vec<Pace>,
}

#[derive(Clone, Copy)]
struct Pace {
    /// The mean number of steps between stalls. It varies widely, so that some threads overtake others many times.
    stall_interval: u64,
    stalled_until: u64,
}

impl<Seeds> StallingScheduler<Seeds> {
    pub(super) fn new(seeds: Seeds) -> Self {
        let random = RandomDataSource::initialize(0);
        Self { seeds, random, step: 0, threads: Vec::new() }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    /// Decides whether the running thread stalls at this step.
    fn stalls(&mut self, task: usize, is_yielding: bool) -> bool {
        while self.threads.len() <= task {
            let stall_interval = 4 << self.below(9);
            self.threads.push(Pace { stall_interval, stalled_until: 0 });
        }
        let stalls = is_yielding || self.below(self.threads[task].stall_interval) == 0;
        if stalls {
            let max_steps = 2 << self.below(MAX_STALL_LOG2);
            self.threads[task].stalled_until = self.step + 1 + self.below(max_steps);
        }
        stalls
    }

    fn ready_at(&self, task: TaskId) -> u64 {
        self.threads.get(usize::from(task)).map_or(0, |pace| pace.stalled_until).max(self.step)
    }
}

impl<Seeds: Iterator<Item = u64>> Scheduler for StallingScheduler<Seeds> {
    fn new_execution(&mut self) -> Option<Schedule> {
        let seed = self.seeds.next()?;
        self.random = RandomDataSource::initialize(seed);
        self.step = 0;
        self.threads.clear();
        Some(Schedule::new(seed))
    }

    fn next_task(
        &mut self,
        runnable: &[&Task],
        current: Option<TaskId>,
        is_yielding: bool,
    ) -> Option<TaskId> {
        self.step += 1;
        let tasks = runnable.iter().map(|task| task.id());
        if let Some(current) = current
            && !self.stalls(current.into(), is_yielding)
            && tasks.clone().any(|task| task == current)
        {
            return Some(current);
        }
        // If all threads are stalled, skip to the end of the shortest stall.
        self.step = tasks.clone().map(|task| self.ready_at(task)).min()?;
        let ready: Vec<TaskId> = tasks.filter(|task| self.ready_at(*task) == self.step).collect();
        Some(ready[usize::try_from(self.below(ready.len() as u64)).unwrap()])
    }

    fn next_u64(&mut self) -> u64 {
        self.random.next_u64()
    }
}
