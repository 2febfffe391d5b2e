//! The memory that connections share for requests and replies, and which of them is closed when it runs out.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::lock;

/// Stalled connections are closed to keep `1 / HEADROOM_PARTS` of the memory free.
const HEADROOM_PARTS: usize = 4;
/// How long a connection may wait for its client while it uses that headroom.
pub(super) const MAX_STALL: Duration = Duration::from_secs(1);
/// One connection may use this much even if the limit is lower: the largest reply, and the replies around it.
const ONE_CONNECTION_BYTES: usize = 104 << 20;

pub(super) struct SharedMemory {
    limit_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By the id of the connection.
    holdings: BTreeMap<i64, Holding>,
    used_bytes: usize,
}

/// The part of one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Holding {
    pub(super) bytes: usize,
    /// Since when the connection has waited for its client.
    pub(super) stalled_since: Option<Instant>,
    /// Whether it keeps only the writes that it has started, so that closing it would free nothing.
    pub(super) is_closing: bool,
}

impl SharedMemory {
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, state: Mutex::default() }
    }

    /// Whether there is room for buffers that are optional.
    pub(super) fn has_headroom(&self) -> bool {
        self.is_ample(&lock(&self.state))
    }

    /// Records what a connection holds. If it has grown, returns the connections that must be closed, which may include itself.
    pub(super) fn update(&self, id: i64, holding: Holding, now: Instant) -> Vec<i64> {
        let (mut state, mut evicted) = (lock(&self.state), Vec::new());
        if state.set(id, holding) < holding.bytes {
            while let Some(victim) = self.victim(&state, id, now) {
                state.set(victim, Holding::default());
                evicted.push(victim);
            }
        }
        evicted
    }

    pub(super) fn release(&self, id: i64) {
        lock(&self.state).set(id, Holding::default());
    }

    fn is_ample(&self, state: &State) -> bool {
        state.used_bytes <= self.limit_bytes - self.limit_bytes / HEADROOM_PARTS
    }

    /// The next connection to close, if any: the one with the greatest product of size and stall time. Only stalled connections
    /// other than `growing_id` are closed to restore the headroom, but any may be closed once the limit is exceeded.
    fn victim(&self, state: &State, growing_id: i64, now: Instant) -> Option<i64> {
        if self.is_ample(state) {
            return None;
        }
        let largest = state.holdings.values().map(|it| it.bytes).max()?;
        let is_exceeded = state.used_bytes > self.limit_bytes
            && (largest > ONE_CONNECTION_BYTES
                || state.used_bytes - largest > self.limit_bytes / HEADROOM_PARTS);
        let stall = |it: &Holding| it.stalled_since.map_or(Duration::ZERO, |since| now - since);
        let candidates = state.holdings.iter().filter(|(id, it)| {
            !it.is_closing && (is_exceeded || (**id != growing_id && stall(it) >= MAX_STALL))
        });
        // Short stalls are ordinary, so size decides among them.
        let blame = |it: &Holding| it.bytes as u128 * (stall(it) + MAX_STALL / 10).as_millis();
        candidates.max_by_key(|(_, it)| blame(it)).map(|(id, _)| *id)
    }
}

impl State {
    /// Returns the previous size.
    fn set(&mut self, id: i64, holding: Holding) -> usize {
        let previous = match holding.bytes {
            0 => self.holdings.remove(&id),
            _ => self.holdings.insert(id, holding),
        };
        let previous_bytes = previous.map_or(0, |it| it.bytes);
        self.used_bytes = self.used_bytes - previous_bytes + holding.bytes;
        previous_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn active(mib: usize) -> Holding {
        Holding { bytes: mib << 20, ..Holding::default() }
    }

    #[test]
    fn stalled_connections_are_closed_before_the_memory_runs_out() {
        let (memory, start) = (SharedMemory::new(100 << 20), Instant::now());
        for id in 1..=7 {
            let stalled = Holding { stalled_since: Some(start), ..active(10) };
            assert!(memory.update(id, stalled, start).is_empty());
        }
        assert!(memory.update(8, active(20), start).is_empty());
        assert_eq!(memory.update(8, active(21), start + MAX_STALL), [7, 6]);
        assert!(memory.has_headroom());
    }

    #[test]
    fn among_active_connections_the_largest_is_closed_whoever_asks() {
        let (memory, now) = (SharedMemory::new(100 << 20), Instant::now());
        assert!(memory.update(1, active(60), now).is_empty());
        assert!(memory.update(2, active(40), now).is_empty());
        assert_eq!(memory.update(3, active(1), now), [1]);
    }

    #[test]
    fn one_connection_can_hold_the_largest_reply_on_a_small_node() {
        let (memory, now) = (SharedMemory::new(40 << 20), Instant::now());
        assert!(memory.update(1, active(64), now).is_empty());
        assert!(memory.update(2, active(8), now).is_empty());
        assert_eq!(memory.update(1, active(200), now), [1]);
    }
}
