//! The level of the cluster.

use super::Node;
use crate::{Level, Now};

impl Node {
    /// The level that the cluster has reached, which decides the formats and messages that it may use.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level.reached()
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
