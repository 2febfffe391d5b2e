use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use quorate_node::internal::{Holder, Holdings};
use tokio::sync::{Notify, watch};

/// Tracks which connections of a listener are busy with a request, and evicts idle ones.
///
/// At most `max_connections` connections are busy, and a few of operators. The rest count as idle: they are waiting for a
/// request or the rest of its headers, or their request found no free slot. When too many are open,
/// the one that has been idle the longest is evicted. Clients therefore cannot lock out health
/// probes and peers by holding connections, with or without requests.
///
/// A token with few connections is *light*. Its connections are evicted last, and may be busy beyond the limit, so another token cannot
/// lock it out either.
///
/// A request costs a few relaxed atomic operations, because the queue is reordered lazily and
/// searched only at the limit. Each connection is queued under a logical timestamp no later than
/// when it became idle, which is corrected when the entry reaches the front. The cost is amortized:
/// each step of a search corresponds to a request since the last search, or to a closed connection.
pub(super) struct IdleQueue {
    shared: Arc<Shared>,
    queue: BTreeMap<u64, Arc<Activity>>,
}

#[derive(Debug, Default)]
struct Shared {
    max_connections: usize,
    /// The open connections of each token.
    tokens: Mutex<Holdings>,
    moments: AtomicU64,
    open: AtomicUsize,
    busy: AtomicUsize,
    max_busy: AtomicUsize,
    /// Connections that were evicted and are still open.
    evicted: AtomicUsize,
    /// Whether the listener cannot accept a connection until another one closes.
    is_full: watch::Sender<bool>,
}

/// The state of one connection: idle, busy, evicted or closed.
#[derive(Debug)]
pub(crate) struct Activity {
    shared: Arc<Shared>,
    idle_since: AtomicU64, // a logical timestamp, or one of the constants below
    eviction: Notify,
    /// The first client token that it has sent.
    token: OnceLock<Holder>,
}

const BUSY: u64 = u64::MAX;
const EVICTED: u64 = u64::MAX - 1;
const CLOSED: u64 = u64::MAX - 2;

/// A guard that counts a connection as open until it is dropped.
pub(super) struct Registered(pub(super) Arc<Activity>);

impl IdleQueue {
    pub(super) fn new(max_connections: usize) -> Self {
        let shared = Arc::new(Shared {
            max_connections,
            max_busy: max_connections.into(),
            ..Shared::default()
        });
        Self { shared, queue: BTreeMap::new() }
    }

    /// Adds a new connection, which is idle until the headers of a request have arrived.
    pub(super) fn register(&mut self) -> Registered {
        if self.queue.len() > 2 * self.shared.max_connections.max(self.shared.open.load(Relaxed)) {
            self.queue.retain(|_, activity| activity.idle_since.load(Relaxed) != CLOSED);
        }
        let shared = Arc::clone(&self.shared);
        let now = self.shared.next_moment();
        shared.open.fetch_add(1, Relaxed);
        let idle_since = AtomicU64::new(now);
        let activity = Arc::new(Activity {
            shared,
            idle_since,
            eviction: Notify::new(),
            token: OnceLock::new(),
        });
        self.queue.insert(now, Arc::clone(&activity));
        Registered(activity)
    }

    /// Evicts idle connections until at most `max_connections` stay open, and up to `reserve` more of light tokens.
    pub(super) fn evict_surplus(&mut self, reserve: usize) {
        let max = self.shared.max_connections;
        while self.staying() > max && self.evict_unless(Activity::has_light_token) {}
        while self.staying() > max.saturating_add(reserve) && self.evict() {}
    }

    /// Tells evicted connections whether new ones are waiting for them to close.
    pub(super) fn set_full(&self, is_full: bool) {
        self.shared.is_full.send_if_modified(|was| mem::replace(was, is_full) != is_full);
    }

    /// Removes the limit on busy connections, for the final requests during shutdown.
    pub(super) fn lift_limit(&self) {
        self.shared.max_busy.store(usize::MAX, Relaxed);
    }

    /// The number of open connections that are not evicted.
    fn staying(&self) -> usize {
        self.shared.open.load(Relaxed).saturating_sub(self.shared.evicted.load(Relaxed))
    }

    /// Evicts the connection that has been idle the longest; `false` if none is idle.
    pub(super) fn evict(&mut self) -> bool {
        self.evict_unless(|_| false)
    }

    fn evict_unless(&mut self, is_spared: fn(&Activity) -> bool) -> bool {
        // Each connection is visited at most twice: at its stale position and at its corrected one.
        for _ in 0..2 * self.queue.len() {
            if self.staying() <= self.shared.busy.load(Relaxed) {
                return false;
            }
            let Some((queued, activity)) = self.queue.pop_first() else { return false };
            match activity.idle_since.load(Relaxed) {
                CLOSED => {}
                since if since <= queued && !is_spared(&activity) && activity.evict(since) => {
                    // It stays in the queue, because a request may still cancel the eviction.
                    self.queue.insert(self.shared.next_moment(), activity);
                    return true;
                }
                since if queued < since && since < CLOSED => {
                    self.queue.insert(since, activity);
                }
                // Busy, evicted or spared: its turn can only come in the future, so it goes to the back.
                _ => {
                    self.queue.insert(self.shared.next_moment(), activity);
                }
            }
        }
        false
    }
}

impl Shared {
    fn tokens(&self) -> MutexGuard<'_, Holdings> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a logical timestamp greater than all earlier ones.
    fn next_moment(&self) -> u64 {
        self.moments.fetch_add(1, Relaxed)
    }
}

impl Activity {
    /// Attributes the connection to a token. Only the first token counts.
    #[inline]
    pub(super) fn identify(&self, token: impl FnOnce() -> Option<Holder>) {
        if self.token.get().is_none()
            && let Some(token) = token()
            && self.token.set(token).is_ok()
        {
            self.shared.tokens().add(token, 1);
        }
    }

    /// Whether a token has no more than its assured share of the listener's connections.
    pub(crate) fn is_light(&self, token: Holder) -> bool {
        let tokens = self.shared.tokens();
        token != Holder::SOLE
            && tokens.of(token) <= tokens.assured(self.shared.max_connections, token)
    }

    fn has_light_token(&self) -> bool {
        self.token.get().is_some_and(|it| self.is_light(*it))
    }

    /// Marks the connection as waiting for a request.
    pub(super) fn set_idle(&self) {
        if self.change(BUSY, self.shared.next_moment()) {
            self.shared.busy.fetch_sub(1, Relaxed);
        }
    }

    /// Marks the connection as busy once a request's headers have arrived, which cancels an
    /// eviction. Returns `false` and changes nothing if `max_connections` others are busy.
    pub(super) fn set_busy(&self) -> bool {
        self.set_busy_with_reserve(0)
    }

    /// Like [`set_busy`](Self::set_busy), but may exceed `max_connections` by `reserve`.
    pub(crate) fn set_busy_with_reserve(&self, reserve: usize) -> bool {
        if self.is_busy() {
            return true;
        }
        let Shared { busy, max_busy, evicted, .. } = &*self.shared;
        let limit = max_busy.load(Relaxed).saturating_add(reserve);
        let take_slot = |busy: usize| (busy < limit).then(|| busy + 1);
        if busy.try_update(Relaxed, Relaxed, take_slot).is_err() {
            return false;
        }
        if self.idle_since.swap(BUSY, Relaxed) == EVICTED {
            evicted.fetch_sub(1, Relaxed);
        }
        true
    }

    /// Whether the connection has one of the `max_connections` slots for requests.
    pub(super) fn is_busy(&self) -> bool {
        self.idle_since.load(Relaxed) == BUSY
    }

    pub(super) fn is_evicted(&self) -> bool {
        self.idle_since.load(Relaxed) == EVICTED
    }

    /// Completes when the connection is evicted.
    pub(super) async fn evicted(&self) {
        while !self.is_evicted() {
            self.eviction.notified().await;
        }
    }

    /// Completes when the listener cannot accept a connection until another one closes.
    pub(super) async fn listener_full(&self) {
        drop(self.shared.is_full.subscribe().wait_for(|is_full| *is_full).await);
    }

    /// Evicts the connection, unless a request has arrived since it became idle at `since`.
    fn evict(&self, since: u64) -> bool {
        // Increment first, because another thread may cancel the eviction and decrement
        // immediately.
        self.shared.evicted.fetch_add(1, Relaxed);
        let is_evicted = self.change(since, EVICTED);
        if is_evicted {
            self.eviction.notify_one();
        } else {
            self.shared.evicted.fetch_sub(1, Relaxed);
        }
        is_evicted
    }

    /// Compare-and-swap on the state. Relaxed ordering suffices, because the state guards no other
    /// data.
    fn change(&self, from: u64, to: u64) -> bool {
        self.idle_since.compare_exchange(from, to, Relaxed, Relaxed).is_ok()
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let Activity { shared, idle_since, token, .. } = &*self.0;
        if let Some(token) = token.get() {
            shared.tokens().release(*token, 1);
        }
        shared.open.fetch_sub(1, Relaxed);
        match idle_since.swap(CLOSED, Relaxed) {
            BUSY => drop(shared.busy.fetch_sub(1, Relaxed)),
            EVICTED => drop(shared.evicted.fetch_sub(1, Relaxed)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    fn is_evicted(connection: &Registered) -> bool {
        let evicted = pin!(connection.0.evicted());
        evicted.poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[test]
    fn the_connection_that_has_been_idle_the_longest_is_evicted_first() {
        let mut idle = IdleQueue::new(3);
        let connections: Vec<_> = (0..3).map(|_| idle.register()).collect();
        connections[0].0.set_busy();
        connections[0].0.set_idle();
        for at in [1, 2, 0] {
            assert!(idle.evict());
            assert!(is_evicted(&connections[at]), "{at}");
        }
        assert_eq!(idle.staying(), 0);
        assert!(!idle.evict());
        drop(connections);
        assert_eq!(idle.shared.evicted.load(Relaxed), 0);
    }

    #[test]
    fn a_busy_and_a_closed_connection_are_not_evicted() {
        let mut idle = IdleQueue::new(2);
        let busy = idle.register();
        let closed = idle.register();
        busy.0.set_busy();
        drop(closed);
        assert!(!idle.evict());
        busy.0.set_idle();
        assert!(idle.evict());
        assert!(is_evicted(&busy));
    }

    #[test]
    fn a_request_cancels_an_eviction_until_the_connection_is_idle_again() {
        let mut idle = IdleQueue::new(1);
        let connection = idle.register();
        assert!(idle.evict() && connection.0.set_busy());
        assert!(!is_evicted(&connection) && !idle.evict());
        connection.0.set_idle();
        assert!(idle.evict() && is_evicted(&connection));
    }

    #[test]
    fn a_request_beyond_the_limit_gets_no_slot_and_its_connection_can_be_evicted() {
        let mut idle = IdleQueue::new(1);
        let first = idle.register();
        let second = idle.register();
        assert!(first.0.set_busy() && !second.0.set_busy());
        idle.evict_surplus(0);
        assert!(is_evicted(&second) && !is_evicted(&first));
        drop(first);
        assert!(second.0.set_busy());
    }

    #[test]
    fn idle_connections_of_a_light_token_stay_only_within_the_reserve() {
        let mut idle = IdleQueue::new(16);
        let token = Holder::new(1, quorate_node::internal::Lane::Ordinary);
        let connections: Vec<_> = (0..18).map(|_| idle.register()).collect();
        connections[..2].iter().for_each(|it| it.0.identify(|| Some(token)));
        assert!(connections[2..].iter().all(|it| it.0.set_busy()));
        for reserve in [2, 1] {
            idle.evict_surplus(reserve);
            assert_eq!(idle.staying(), 16 + reserve);
        }
        drop(connections);
        assert_eq!(idle.shared.tokens().total(), 0);
    }

    #[test]
    fn closed_connections_are_forgotten() {
        let mut idle = IdleQueue::new(2);
        for _ in 0..100 {
            drop(idle.register());
            assert!(idle.queue.len() <= 2 * 2 + 1);
        }
    }

    #[test]
    fn a_connection_that_becomes_idle_is_found_after_searches_in_vain() {
        let mut idle = IdleQueue::new(4);
        let connections: Vec<_> = (0..4).map(|_| idle.register()).collect();
        assert!(connections.iter().all(|connection| connection.0.set_busy()));
        assert!((0..10).all(|_| !idle.evict()));
        connections[3].0.set_idle();
        assert!(idle.evict() && is_evicted(&connections[3]));
    }
}
