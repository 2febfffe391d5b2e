//! `import` and `import --dry-run`: one pass over the server's keys.

use std::time::Duration;

use tokio::time::sleep;

use super::{
    Event, Migration, Mode,
    error::{MigrationError, Result},
    identity::ensure_distinct,
    migration::Destination,
    server::{advice::findings, source::Source},
};
use crate::import::decision::Outcome;

/// How often to start again after losing the server.
const RESTARTS: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);

impl Migration<'_> {
    /// Copies all keys once. It deletes nothing.
    ///
    /// # Errors
    /// [`MigrationError`] if either store fails. Keys that cannot be copied are only reported.
    pub async fn copy(&mut self, mode: Mode) -> Result<()> {
        let mut source = self.open_source()?;
        ensure_distinct(&self.client, &self.scope, &mut source.server).await?;
        let mut to = self.open_destination(Some(mode)).await?;
        if mode.dry_run {
            findings(&mut source.server)?
                .iter()
                .for_each(|line| self.report.emit(Event::Finding(line)));
        }
        let mut outcome = self.copy_all(source, &mut to).await;
        for _ in 0..RESTARTS {
            let Err(MigrationError::Interrupted(cause)) = &outcome else { break };
            self.report.emit(Event::Notice(&format!("{cause}; starting again")));
            sleep(PAUSE).await;
            self.report.start_over();
            if mode.dry_run {
                self.report.totals = Default::default();
            }
            outcome = match self.open_source() {
                Ok(source) => self.copy_all(source, &mut to).await,
                Err(error) => Err(error),
            };
        }
        outcome
    }

    async fn copy_all(&mut self, mut source: Source, to: &mut Destination) -> Result<()> {
        let mut scan = source.start_scan()?;
        while let Some(keys) = source.scan(&mut scan)? {
            let mut measured = source.measure(&self.select(keys))?;
            while let Some(mut readings) = source.fetch(&mut measured, to.writer.clock)? {
                for _gone in readings.extract_if(.., |(_, reading)| matches!(reading, Ok(None))) {
                    self.report.count(Outcome::Expired);
                }
                self.write(to, readings).await?;
                self.report.emit(Event::Progress(self.report.totals));
            }
        }
        source.check()
    }
}
