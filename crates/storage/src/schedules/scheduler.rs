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
    /// The mean number of steps between stalls in this schedule.
    stall_interval: u64,
    step: u64,
    /// The step at which each thread may run again, by task id.
    stalled_until: Vec<u64>,
}

impl<Seeds> StallingScheduler<Seeds> {
    pub(super) fn new(seeds: Seeds) -> Self {
        let random = RandomDataSource::initialize(0);
        Self { seeds, random, stall_interval: 1, step: 0, stalled_until: Vec::new() }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    fn stall(&mut self, task: usize) {
        let max_steps = 2 << self.below(MAX_STALL_LOG2);
        self.stalled_until.resize(self.stalled_until.len().max(task + 1), 0);
        self.stalled_until[task] = self.step + 1 + self.below(max_steps);
    }

    fn ready_at(&self, task: TaskId) -> u64 {
        self.stalled_until.get(usize::from(task)).map_or(self.step, |step| self.step.max(*step))
    }
}

impl<Seeds: Iterator<Item = u64>> Scheduler for StallingScheduler<Seeds> {
    fn new_execution(&mut self) -> Option<Schedule> {
        let seed = self.seeds.next()?;
        self.random = RandomDataSource::initialize(seed);
        self.stall_interval = 8 << self.below(5);
        self.step = 0;
        self.stalled_until.clear();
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
        if let Some(current) = current {
            if is_yielding || self.below(self.stall_interval) == 0 {
                self.stall(current.into());
            } else if tasks.clone().any(|task| task == current) {
                return Some(current);
            }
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
