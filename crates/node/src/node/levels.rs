//! The level of the cluster, and what it means for the other parts.

use super::Node;
use crate::{Level, Levels, Now, Rejection, context::Environment};

impl Node {
    /// The level that the cluster has reached, which decides the formats and messages that it may use.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level.reached()
    }

    /// Whether the cluster's level allows conditional writes.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        self.environment.has_promises
    }

    /// Makes a rejection retryable if it lasts only until a new level is durable.
    pub(super) fn allow_for_unsaved_level(&self, rejection: Rejection) -> Rejection {
        let is_unsaved = |level| self.level.reached() < level && level <= self.level.heard();
        match rejection {
            Rejection::NeedsUpgrade(feature) if is_unsaved(feature.level()) => {
                Rejection::SavingLevel
            }
            other => other,
        }
    }

    pub(crate) fn start_levels(&mut self, levels: Levels) {
        self.environment.routing.enable_levels();
        self.level.start(levels);
        self.note_level();
    }

    /// Updates the other parts after the level may have risen.
    pub(super) fn note_level(&mut self) {
        let Environment { level, epoch, has_promises, .. } = &mut self.environment;
        // A later epoch proves the level that layout changes need, whatever the disk says.
        let least = if epoch.number > 0 { Level::LAYOUTS } else { Level::OLDEST };
        *level = self.level.reached().max(least);
        *has_promises = *level >= Level::PROMISES;
        if *has_promises || self.level.heard() >= Level::PROMISES {
            self.incarnations.expect_promises();
        }
        if *level >= Level::STORED_RESULTS {
            self.begin_storing_results();
        }
    }

    /// Switches to the rounds of level 5. A peer's request can trigger this just before the level is durable here: rounds of
    /// both kinds on one key would leave each other's outcomes unknown.
    pub(super) fn begin_storing_results(&mut self) {
        let Environment { level, routing, supports_stored_results, .. } = &self.environment;
        self.environment.stores_results =
            *supports_stored_results && routing.can_forward && *level >= Level::FORWARDING;
    }

    /// Persists a new level, if there is one.
    pub(super) fn run_level(&mut self, now: Now) {
        if self.level.may_rise() {
            let is_new_cluster =
                self.incarnations.is_voting() && self.incarnations.is_new_cluster();
            self.level.run(is_new_cluster, context!(self, now));
        }
    }
}
