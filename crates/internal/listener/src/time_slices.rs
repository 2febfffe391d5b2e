//! Keeps clients with large requests from occupying the event loop (`docs/design/memory.md`).
//!
//! Parsing or rendering a large value takes milliseconds, and tokio runs all ready tasks in turn. Each message and sync of a small
//! request would wait for all of them. So the connections of a listener pause after each slice of such work, while the node and its
//! peer streams run.

use std::{
    future::poll_fn,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::{Poll, Waker},
    time::Duration,
};

use tokio::{task::yield_now, time::Instant};

/// Shorter polls do not count toward a slice, so that small requests keep their batches.
const MIN_COUNTED: Duration = Duration::from_micros(50);
/// The shortest slice. After a longer pause, the slice is as long as that, so that a busy node does not starve its connections.
const MIN_SLICE: Duration = Duration::from_millis(2);
const MAX_COUNTED_PAUSE: Duration = Duration::from_millis(20);
/// How often the sockets are polled in a pause, unless that takes longer than the slice before it. A message needs several tasks to get from its stream to the log.
const POLLS_PER_PAUSE: usize = 4;
/// A connection lets later ones go first for this multiple of its recent work, up to [`MAX_PENALTY`].
const PENALTY_FACTOR: u32 = 1_000;
const MAX_PENALTY: Duration = Duration::from_millis(500);

type Clock = fn() -> Instant;

/// The scheduler of one listener's connections.
#[derive(Clone, Default)]
pub(crate) struct TimeSlices(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// Changes only while `state` is locked.
    is_paused: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    used: Duration,
    /// When the last poll that counts has ended.
    counted_at: Option<Instant>,
    /// The length of the current slice, if that is above [`MIN_SLICE`].
    slice: Duration,
    /// The connections that were woken during the pause. They continue in the order of these times.
    waiting: Vec<(Instant, Waker)>,
}

impl TimeSlices {
    /// Runs a connection, except during the pauses.
    pub(crate) fn run<F: Future>(&self, connection: F) -> impl Future<Output = F::Output> + use<F> {
        self.run_with_clock(connection, Instant::now)
    }

    fn run_with_clock<F: Future>(
        &self,
        connection: F,
        now: Clock,
    ) -> impl Future<Output = F::Output> + use<F> {
        let slices = self.clone();
        let mut connection = Box::pin(connection);
        let mut recent_work = Duration::ZERO;
        let mut due = None;
        poll_fn(move |cx| {
            let began = now();
            if let Some(mut state) = slices.lock_if_paused() {
                let due = due.get_or_insert(began + MAX_PENALTY.min(PENALTY_FACTOR * recent_work));
                state.waiting.push((*due, cx.waker().clone()));
                return Poll::Pending;
            }
            let poll = connection.as_mut().poll(cx);
            let took = now() - began;
            recent_work = took.max(recent_work / 2);
            due = None;
            if took >= MIN_COUNTED {
                slices.count(began, took, now);
            }
            poll
        })
    }

    fn count(&self, began: Instant, work: Duration, now: Clock) {
        let mut state = self.lock();
        // The time between two long polls has served as a pause.
        let gap = state.counted_at.replace(began + work).map_or(Duration::ZERO, |at| began - at);
        state.used = state.used.saturating_sub(gap) + work;
        if state.used >= MIN_SLICE.max(state.slice) && !self.0.is_paused.swap(true, Relaxed) {
            tokio::spawn(self.clone().pause(state.used, now));
        }
    }

    async fn pause(self, slice: Duration, now: Clock) {
        let began = now();
        for _ in 0..POLLS_PER_PAUSE {
            yield_now().await;
            if now() >= began + slice {
                break;
            }
        }
        let mut state = self.lock();
        self.0.is_paused.store(false, Relaxed);
        let mut waiting = mem::take(&mut state.waiting);
        // All of them are woken, and most queue again. With slices of a fixed length, that cost would be quadratic.
        let for_waiting = MIN_COUNTED * u32::try_from(waiting.len()).unwrap_or(u32::MAX);
        state.slice = MAX_COUNTED_PAUSE.min(now() - began) + for_waiting;
        state.used = Duration::ZERO;
        drop(state);
        waiting.sort_by_key(|(due, _)| *due);
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }

    fn lock_if_paused(&self) -> Option<MutexGuard<'_, State>> {
        let is_paused = || self.0.is_paused.load(Relaxed);
        is_paused().then(|| self.lock()).filter(|_| is_paused())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use tokio::task::JoinSet;

    use super::*;

    thread_local! {
        static NOW: Cell<Instant> = Cell::new(Instant::now());
        static POLLED: RefCell<Vec<char>> = const { RefCell::new(Vec::new()) };
    }

    async fn work(name: char, time: Duration, polls: usize) {
        for _ in 0..polls {
            NOW.set(NOW.get() + time);
            POLLED.with_borrow_mut(|names| names.push(name));
            yield_now().await;
        }
    }

    /// Runs connections whose polls take these times beside the node, `.`. Returns the order of the polls, without repetitions.
    async fn schedule(connections: &[(char, Duration)], polls: usize, node: Duration) -> String {
        let slices = TimeSlices::default();
        let mut tasks = JoinSet::new();
        for &(name, time) in connections {
            tasks.spawn(slices.run_with_clock(work(name, time, polls), || NOW.get()));
        }
        tasks.spawn(work('.', node, 1_000));
        tasks.join_all().await;
        let mut names = POLLED.take();
        names.dedup();
        names.into_iter().collect()
    }

    #[tokio::test]
    async fn the_node_runs_between_long_polls_and_connections_take_turns() {
        let connections = ['a', 'b', 'c'].map(|it| (it, MIN_SLICE));
        assert_eq!(schedule(&connections, 2, Duration::ZERO).await, "a.b.c.a.b.c.");
    }

    #[tokio::test]
    async fn short_polls_cause_no_pause() {
        assert_eq!(schedule(&[('a', MIN_COUNTED / 2); 100], 1, Duration::ZERO).await, "a.");
    }

    #[tokio::test]
    async fn long_polls_add_up_only_without_gaps() {
        for (interval, pauses) in [(MIN_SLICE, false), (MIN_SLICE / 2, true)] {
            let slices = TimeSlices::default();
            (0..10).for_each(|it| {
                slices.count(NOW.get() + it * interval, MIN_SLICE / 2, || NOW.get())
            });
            assert_eq!(slices.lock_if_paused().is_some(), pauses);
        }
    }

    #[tokio::test]
    async fn a_connection_with_small_requests_goes_first() {
        let connections = [('a', MIN_SLICE), ('b', MIN_SLICE), ('s', Duration::ZERO)];
        assert_eq!(schedule(&connections, 3, Duration::ZERO).await, "a.b.sa.sb.sa.b.");
    }

    #[tokio::test]
    async fn many_waiting_connections_need_few_pauses() {
        let order = schedule(&[('a', 2 * MIN_COUNTED); 2_000], 1, Duration::ZERO).await;
        assert!(order.matches('.').count() <= 10, "{order}");
    }

    #[tokio::test]
    async fn a_busy_node_leaves_longer_slices() {
        let connections = ['a', 'b', 'c', 'd'].map(|it| (it, MIN_SLICE));
        assert_eq!(schedule(&connections, 1, MAX_COUNTED_PAUSE).await, "a.bcd.");
    }
}
