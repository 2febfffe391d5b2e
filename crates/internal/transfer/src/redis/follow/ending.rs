//! The last steps of a follower: the changes that Redis does not report, and the check that its writers have stopped.

use std::slice;

use tokio::time::sleep;

use super::{IDLE_PAUSE, NAMES_AT_ONCE, Session, writers::written_after_stop};
use crate::redis::{cluster::Turn, error::Result, server::source::Removals};

impl Session<'_, '_> {
    /// Ends a session that has applied all reports up to the stop. `removals` are the server's counters at that time.
    pub(super) async fn end(mut self, turn: &Turn, removals: Removals) -> Result<()> {
        self.wait_for_background().await?;
        let unreadable = Vec::from_iter(std::mem::take(&mut self.unreadable));
        let digests = self.source.group_digests(&unreadable)?;
        self.streams
            .extend(unreadable.into_iter().zip(digests).filter_map(|(key, it)| it.map(|_| key)));
        let streams = Vec::from_iter(std::mem::take(&mut self.streams));
        let groups = self.source.group_digests(&streams)?;
        for keys in streams.chunks(NAMES_AT_ONCE) {
            self.copy(keys).await?;
            self.report_ending();
        }
        self.wait_for_background().await?;
        self.compare_sample().await?;

        self.check_for_writers(removals).await?;
        let latest = self.source.group_digests(&streams)?;
        for ((key, before), after) in streams.iter().zip(groups).zip(latest) {
            if after.is_some() && after != before {
                return Err(written_after_stop(slice::from_ref(key)));
            }
        }
        turn.check(&self.migration.client).await
    }

    pub(super) fn report_ending(&mut self) {
        self.report_lag(self.pacer.complete_until());
    }

    async fn wait_for_background(&mut self) -> Result<()> {
        loop {
            self.continue_background().await?;
            if self.background.is_empty() {
                return Ok(());
            }
            self.report_ending();
            sleep(IDLE_PAUSE).await;
        }
    }

    async fn compare_sample(&mut self) -> Result<()> {
        let differing = self.migration.report.totals.differing;
        self.copy(&self.sample.keys()).await?;
        self.wait_for_background().await?;
        if self.sample.is_partial && self.migration.report.totals.differing > differing {
            self.migration
                .report
                .warn("clients may have changed more keys in Quorate; --verify lists them");
        }
        Ok(())
    }
}
