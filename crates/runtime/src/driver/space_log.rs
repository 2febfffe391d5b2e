//! Logs when a node's memory or disk becomes full, and when it has room again (`docs/design/memory.md`).

use std::time::{Duration, Instant};

use quorate_node::{Fullness, Input, Now, Usage};

use super::{Driver, State};

/// A shortage is over once there has been room for this long. Keys that expire can free a little of it every second.
const OVER_AFTER: Duration = Duration::from_secs(5);

/// The shortages that have been logged.
#[derive(Default)]
pub(super) struct SpaceLog {
    memory: Episode,
    disk: Episode,
}

/// A period in which one resource is full.
#[derive(Default)]
struct Episode {
    /// `None` while there is no shortage.
    last_full: Option<Instant>,
}

#[derive(Debug, PartialEq, Eq)]
enum Change {
    Started,
    Ended,
}

impl Episode {
    fn observe(&mut self, fullness: Fullness, now: Instant) -> Option<Change> {
        if fullness >= Fullness::Full {
            return self.last_full.replace(now).is_none().then_some(Change::Started);
        }
        self.last_full.take_if(|at| *at + OVER_AFTER <= now).map(|_| Change::Ended)
    }
}

impl SpaceLog {
    fn observe(&mut self, usage: &Usage, now: Instant) {
        let Usage { key_memory_bytes, max_key_memory_bytes, free_bytes, shortage, .. } = *usage;
        match self.memory.observe(shortage.memory, now) {
            Some(Change::Started) => tracing::warn!(
                key_memory_bytes,
                max_key_memory_bytes,
                "the memory for keys is full, so new keys are rejected; delete keys, add nodes, or raise max_memory_bytes"
            ),
            Some(Change::Ended) => {
                tracing::info!(key_memory_bytes, "the memory has room for new keys again");
            }
            None => {}
        }
        match self.disk.observe(shortage.disk, now) {
            Some(Change::Started) => tracing::warn!(
                free_bytes,
                "the disk is full, so writes that add data can be rejected; delete keys, add nodes, or add disk space"
            ),
            Some(Change::Ended) => tracing::info!(free_bytes, "the disk has room for writes again"),
            None => {}
        }
    }
}

impl Driver {
    /// Passes a measurement of the node's disk and memory to the node.
    pub(crate) fn report_usage(&self, usage: Usage) {
        self.update(|state, now| self.handle_usage(state, usage, now));
    }

    #[cold]
    pub(super) fn handle_usage(&self, state: &mut State, usage: Usage, now: Now) {
        state.space_log.observe(&usage, now.instant);
        self.handle(state, Input::Usage(usage), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::now;

    #[test]
    fn a_shortage_that_comes_and_goes_is_logged_once() {
        use Fullness::{Ample, Exhausted, Full, Low};
        let mut episode = Episode::default();
        let start = now().instant;
        let seconds = [
            (0, Low),
            (1, Full),
            (2, Low),
            (3, Exhausted),
            (7, Low),
            (8, Low),
            (9, Ample),
            (10, Full),
        ];
        let changes = seconds.into_iter().filter_map(|(second, fullness)| {
            Some((second, episode.observe(fullness, start + Duration::from_secs(second))?))
        });
        let expected = [(1, Change::Started), (8, Change::Ended), (10, Change::Started)];
        assert_eq!(changes.collect::<Vec<_>>(), expected);
    }
}
