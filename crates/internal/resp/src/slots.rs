//! Bounds the small work of all pipelines by its count, because a reservation would cost as much as that work (`docs/design/memory.md`).
//!
//! Nothing waits for a slot. A pipeline that gets none continues with its own few.

use quorate_config::MemoryPlan;
use quorate_listener::{Limit, Permit};
use quorate_node::internal::{Holder, Quota};

/// A planned command takes about 700 bytes, however short it is.
const OWN_COMMANDS: usize = 16;
/// A running operation may return a small value, which reaches the ledger only as a reply.
const OWN_OPERATIONS: usize = 4;

pub(super) struct PipelineLimits {
    commands: Limit,
    operations: Limit,
}

/// The shared slots that one pipeline holds.
pub(super) struct Slots {
    commands: Permit,
    operations: Permit,
}

impl PipelineLimits {
    pub(super) fn new(memory: &MemoryPlan) -> Self {
        Self {
            commands: Limit::new(Quota::within(memory.pipeline_commands)),
            operations: Limit::new(Quota::within(memory.pipeline_operations)),
        }
    }

    pub(super) fn for_pipeline(&self) -> Slots {
        Slots { commands: self.commands.empty(), operations: self.operations.empty() }
    }
}

impl Slots {
    /// Whether a pipeline with `count` commands may plan another one.
    pub(super) fn reserve_command(&mut self, holder: Holder, count: usize) -> bool {
        self.commands.resize(holder, count / OWN_COMMANDS * OWN_COMMANDS)
    }

    /// Returns how many operations may run. The number grows only if the node `has_room` for their replies.
    pub(super) fn reserve_operations(
        &mut self,
        holder: Holder,
        (running, wanted): (usize, usize),
        has_room: impl FnOnce() -> bool,
    ) -> usize {
        let has_grown = wanted > running.max(OWN_OPERATIONS)
            && has_room()
            && self.operations.resize(holder, wanted - OWN_OPERATIONS);
        if !has_grown {
            self.operations.resize(holder, running.saturating_sub(OWN_OPERATIONS));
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
        let shared = PipelineLimits::new(&plan);
        let mut greedy = shared.for_pipeline();
        let mut other = shared.for_pipeline();
        assert!(greedy.reserve_command(Holder::SOLE, plan.pipeline_commands));
        greedy.reserve_operations(Holder::SOLE, (0, plan.pipeline_operations), || true);
        assert!(
            other.reserve_command(Holder::SOLE, OWN_COMMANDS - 1)
                && !other.reserve_command(Holder::SOLE, OWN_COMMANDS)
        );
        assert_eq!(other.reserve_operations(Holder::SOLE, (0, 64), || true), OWN_OPERATIONS);

        greedy.reserve_command(Holder::SOLE, 0);
        greedy.reserve_operations(Holder::SOLE, (0, 0), || true);
        assert!(other.reserve_command(Holder::SOLE, OWN_COMMANDS));
        assert_eq!(other.reserve_operations(Holder::SOLE, (0, 64), || false), OWN_OPERATIONS);
        assert_eq!(other.reserve_operations(Holder::SOLE, (0, 64), || true), 64);
    }
}
