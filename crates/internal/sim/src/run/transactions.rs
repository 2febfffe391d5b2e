//! The end of a run with transactions: nothing of them may be left, and every group of keys is read once more.

use std::time::Duration;

use super::Run;
use crate::{describe::describe_key, name};

/// One a second, which outlasts the rebuild of a node.
const FINAL_RETRIES: usize = 60;

impl Run {
    /// Checks that the owners finish all locks and journals on their own, and then adds the final state to the histories.
    pub(super) fn finish_transactions(&mut self) {
        if !self.settings.has_transactions {
            return;
        }
        self.wait_for(|run| {
            run.open_request()
                .or_else(|| run.unfinished())
                .or_else(|| run.world.undelivered_pending_write())
        });
        while self.world.broken().is_empty()
            && self.actors.transactions.read_final_state(&mut self.world)
        {
            self.wait_for(Self::open_request);
        }
        while self.world.broken().is_empty()
            && self.actors.workers.read_final_state(&mut self.world)
        {
            self.wait_for(Self::open_request);
        }
        self.finish_retries();
        self.finish_collections();
        self.wait_for(Self::unfinished);
    }

    /// Retries the writes whose outcome is still unknown, and then checks that each has counted exactly once.
    fn finish_retries(&mut self) {
        if !self.settings.has_retriers {
            return;
        }
        for _ in 0..FINAL_RETRIES {
            let has_unknown = self.actors.retriers.retry_unknown(&mut self.world);
            self.wait_for(Self::open_request);
            if !self.world.broken().is_empty()
                || (!has_unknown && self.actors.retriers.check_totals(&mut self.world))
            {
                return;
            }
            self.run_for(Duration::from_secs(1));
        }
        self.world.breaks("[once] retries still fail after all faults have ended".to_owned());
    }

    fn unfinished(&self) -> Option<String> {
        self.world.members().into_iter().find_map(|node| {
            let mut records = self.world.records(node).into_iter();
            let (key, _) = records.find(|(key, record)| {
                record.is_unfinished() && self.world.owners_of(key).contains(&node)
            })?;
            Some(format!(
                "[finished] {} keeps a lock or the writes of a commit in {}",
                name(node),
                describe_key(&key)
            ))
        })
    }
}
