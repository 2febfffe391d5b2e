//! Small promise tables, and the check that nodes make room in them.

use std::{ops::RangeInclusive, time::Duration};

use quorate_node::PromiseTable;

use super::World;
use crate::Random;

/// How long a node may take to make room once all faults have ended. Clocks may be 10 s ahead or behind, and a node waits
/// until its promises are in the past.
const ROOM_WITHIN: Duration = Duration::from_secs(30);

impl World {
    /// For half of the seeds, gives all nodes a promise table with one of these sizes. Call it before any node starts.
    pub(crate) fn shrink_promise_tables(&mut self, sizes: RangeInclusive<u64>) {
        let mut random = Random::stream(self.options.seed, "promise table");
        if random.chance(0.5) {
            self.config.max_promises = usize::try_from(random.within(sizes)).expect("a small size");
        }
    }

    /// The number of promises on each node; 0 on one that is down.
    pub(crate) fn promise_counts(&self) -> Vec<usize> {
        let processes = self.machines.iter().map(|machine| machine.process.as_ref());
        processes.map(|process| process.map_or(0, |it| it.store().promises())).collect()
    }

    /// The number of promises on all nodes that only a round can remove.
    #[cfg(test)]
    pub(crate) fn open_promises(&self) -> usize {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.map(|process| process.store().survey_promises().open.len()).sum()
    }

    /// Adds up the parts of a review, and notes the state of the table after the last.
    pub(super) fn count_promises(&mut self, node: usize, part: &PromiseTable) {
        let process = (node, self.machines[node].life);
        let (fulfilled, open) = self.reviewed_promises.remove(&process).unwrap_or_default();
        let fulfilled = fulfilled + part.fulfilled.len();
        let open = open + part.open.len();
        if part.next.is_some() {
            self.reviewed_promises.insert(process, (fulfilled, open));
            return;
        }
        if fulfilled + open >= self.config.max_promises {
            self.coverage.count("state: promise table full");
        }
        if 2 * open >= self.config.max_promises {
            self.coverage.count("state: promise table half full of open promises");
            self.availability.note_crowded_table(node, self.now_us);
        }
    }

    /// Checks that, without faults or clients, every promise table soon becomes less than half full.
    pub(crate) fn check_room_for_promises(&mut self) {
        let until = self.now() + ROOM_WITHIN;
        while self.broken().is_empty() {
            let counts = self.promise_counts();
            let limit = self.config.max_promises;
            if counts.iter().all(|count| 2 * count < limit) {
                return;
            }
            if self.now() >= until {
                return self.breaks(format!("[room] nodes keep {counts:?} of {limit} promises"));
            }
            self.run_for(Duration::from_millis(500));
        }
    }
}

#[cfg(test)]
mod tests;
