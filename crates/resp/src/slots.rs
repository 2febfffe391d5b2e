//! Bounds the small work of all pipelines by its count, because a reservation would cost as much as that work (decision 63).
//!
//! Nothing waits for a slot. A pipeline that gets none continues with its own few.

use std::sync::Arc;

use quorate_config::internal::MemoryPlan;
use quorate_runtime::{Budget, Held};

/// A planned command takes about 700 bytes, however short it is.
const OWN_COMMANDS: usize = 16;
/// A running operation may return a small value, which reaches the ledger only as a reply.
const OWN_OPERATIONS: usize = 4;

pub(super) struct SharedSlots {
    commands: Arc<Budget>,
    operations: Arc<Budget>,
}

/// The shared slots that one pipeline holds.
pub(super) struct Slots {
    commands: Held,
    operations: Held,
}

impl SharedSlots {
    pub(super) fn new(memory: &MemoryPlan) -> Self {
        Self {
            commands: Arc::new(Budget::new(memory.pipeline_commands)),
            operations: Arc::new(Budget::new(memory.pipeline_operations)),
        }
    }

    pub(super) fn for_pipeline(&self) -> Slots {
        let empty = |budget: &Arc<Budget>| budget.hold(0).expect("an empty share always fits");
        Slots { commands: empty(&self.commands), operations: empty(&self.operations) }
    }
}

impl Slots {
    /// Whether a pipeline with `count` commands may plan another one.
    pub(super) fn reserve_command(&mut self, count: usize) -> bool {
        self.commands.resize(count / OWN_COMMANDS * OWN_COMMANDS)
    }

    /// Returns how many operations may run. The number grows only if the node `has_room` for their replies.
    pub(super) fn reserve_operations(
        &mut self,
        (running, wanted): (usize, usize),
        has_room: impl FnOnce() -> bool,
    ) -> usize {
        let has_grown = wanted > running.max(OWN_OPERATIONS)
            && has_room()
            && self.operations.resize(wanted - OWN_OPERATIONS);
        if !has_grown {
            self.operations.resize(running.saturating_sub(OWN_OPERATIONS));
        }
        OWN_OPERATIONS + self.operations.amount()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_has_its_own_slots_while_another_holds_all_shared_ones() {
        let plan = MemoryPlan::new(Default::default());
        let shared = SharedSlots::new(&plan);
        let (mut greedy, mut other) = (shared.for_pipeline(), shared.for_pipeline());
        assert!(greedy.reserve_command(plan.pipeline_commands));
        greedy.reserve_operations((0, plan.pipeline_operations), || true);
        assert!(other.reserve_command(OWN_COMMANDS - 1) && !other.reserve_command(OWN_COMMANDS));
        assert_eq!(other.reserve_operations((0, 64), || true), OWN_OPERATIONS);

        greedy.reserve_command(0);
        greedy.reserve_operations((0, 0), || true);
        assert!(other.reserve_command(OWN_COMMANDS));
        assert_eq!(other.reserve_operations((0, 64), || false), OWN_OPERATIONS);
        assert_eq!(other.reserve_operations((0, 64), || true), 64);
    }
}
