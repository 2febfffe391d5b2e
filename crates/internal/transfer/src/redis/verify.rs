//! `import --verify`: compares the two stores, and writes to neither.

use super::{
    ClusterClock, Event, Migration, RemoteKey,
    cluster::{Job, Listing, read_currents},
    error::Result,
    identity::ensure_distinct,
};
use crate::{import::decision::Outcome, ledger};

impl Migration<'_> {
    /// Reports each key that is missing on one side, or has another value, type or expiry. Equal keys count as kept.
    ///
    /// # Errors
    /// [`MigrationError`](super::MigrationError) if either store fails.
    pub async fn verify(&mut self) -> Result<()> {
        let mut source = self.open_source()?;
        ensure_distinct(&self.client, &self.scope, &mut source.server).await?;
        let clock = ClusterClock::read(&self.client).await?;
        let mut scan = source.start_scan()?;
        while let Some(keys) = source.scan(&mut scan)? {
            let mut measured = source.measure(&self.select(keys))?;
            while let Some(readings) = source.fetch(&mut measured, clock)? {
                let jobs = readings.into_iter().filter_map(|(key, reading)| self.job(key, reading));
                let jobs = jobs.filter(|job| job.wanted.is_some()).collect();
                self.compare(jobs, clock).await?;
            }
        }
        self.warn_of_near_misses();
        let mut listing = Listing::of(self.scope.selections().map(|(_, selection)| selection));
        while let Some(keys) = listing.next(&self.client).await? {
            let (remotes, keys): (Vec<RemoteKey>, Vec<_>) = keys
                .into_iter()
                .filter(ledger::is_user_key)
                .filter_map(|key| Some((self.scope.remote_key(&key)?, key)))
                .unzip();
            let found = source.exist(&remotes)?.into_iter().zip(remotes).zip(keys);
            let missing = found.filter(|((exists, _), _)| !exists);
            self.compare(
                missing.map(|((_, remote), key)| Job { remote, key, wanted: None }).collect(),
                clock,
            )
            .await?;
        }
        source.check()
    }

    async fn compare(&mut self, jobs: Vec<Job>, clock: ClusterClock) -> Result<()> {
        let currents =
            read_currents(&self.client, jobs.iter().map(Job::comparison).collect()).await?;
        for (job, current) in jobs.into_iter().zip(currents) {
            let difference = match (&job.wanted, current) {
                (Some(wanted), Some(current)) => wanted.difference(current),
                (Some(wanted), None) if !clock.is_expiring(wanted.entry.expires_ms) => {
                    Some("only in Redis")
                }
                (None, Some(current)) if !clock.is_expiring(current.expires_ms) => {
                    Some("only in Quorate")
                }
                _ => continue,
            };
            match difference {
                Some(cause) => self.report.differs(&job.remote, Outcome::Rejected, cause),
                None => self.report.count(Outcome::Kept),
            }
        }
        self.report.emit(Event::Progress(self.report.totals));
        Ok(())
    }
}
