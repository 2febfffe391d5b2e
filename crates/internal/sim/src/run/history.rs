//! The end of a run with a follower: it must catch up, and every second of its archive must meet the guarantee.

use super::Run;
use crate::actors::Actor;

impl Run {
    pub(super) fn finish_history(&mut self) {
        if !self.settings.has_follower || !self.world.broken().is_empty() {
            return;
        }
        self.deliver_results();
        self.actors.archiving.resume(&mut self.world);
        let now_ms = self.world.clock_range_ms().1;
        let lagging = "[followed] the archive does not catch up after the last fault";
        self.wait_for(|run| {
            (!run.actors.archiving.has_reached(now_ms)).then(|| lagging.to_owned())
        });
        self.actors.archiving.begin_last_export(&mut self.world);
        let failing = "[unblocked] an export fails after the last fault";
        self.wait_for(|run| run.actors.archiving.is_exporting().then(|| failing.to_owned()));
        if self.world.broken().is_empty() {
            self.actors.archiving.check_last_state(&self.actors.ledger, &mut self.world);
        }
        self.actors.archiving.stop();
    }
}
