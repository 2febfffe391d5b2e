//! `import --follow`: a pass over all keys, interleaved with the keys that Redis reports as changed.
//!
//! Tracking starts before the pass, and each key is read after its report. One loop does the reads and writes in turn, so
//! an older value never replaces a newer one. It hands large collections to [`background`], and leaves them alone until they are copied.

mod background;
mod ending;
mod pacer;
mod sample;
mod seen;
mod writers;

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_redis::ValueType;
use tokio::{task::yield_now, time::sleep};

use self::{background::Background, pacer::Pacer, sample::Sample, seen::Seen};
use super::{
    ClusterClock, Event, Migration, MigrationError, RemoteKey,
    clock::now,
    cluster::{Listing, Turn},
    error::Result,
    migration::Destination,
    server::{
        source::{Reading, RemoteValue, Scan, Source},
        tracker::{Changes, Tracker},
    },
};
use crate::probe::Probe;

const IDLE_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the cluster's clock is read again, because that of this machine drifts.
const CLOCK_INTERVAL: Duration = Duration::from_secs(60);
/// A signal can be noticed this much later than a flush that has followed it.
const SIGNAL_DELAY: Duration = Duration::from_secs(1);
/// How many changed names are handled together.
const NAMES_AT_ONCE: usize = 2048;

/// The time between two interruptions.
struct Session<'a, 'b> {
    migration: &'a mut Migration<'b>,
    to: &'a mut Destination,
    stop: &'a OnceLock<Instant>,
    source: Source,
    tracker: Tracker,
    seen: Seen,
    pacer: Pacer,
    sample: Sample,
    background: Background,
    /// Redis does not report the changes of consumer groups, so these are copied again at the end.
    streams: BTreeSet<RemoteKey>,
    /// The keys that could not be read. Some may be streams.
    unreadable: BTreeSet<RemoteKey>,
    /// The cluster's keys that have not been looked up in Redis, which finds deletes that had no report.
    sweep: Option<Listing>,
    /// The keys of Redis that have not been copied.
    scan: Option<Scan>,
    /// The time of the last flush. It is cleared once all keys have been compared again.
    flushed_at: Option<Instant>,
}

impl Migration<'_> {
    /// Copies all keys, and applies their changes until `stop` is set. Returns once the cluster has all changes up to
    /// that time.
    ///
    /// # Errors
    /// [`MigrationError`] if a store cannot be used at the start, if retrying cannot help, or if
    /// a store is unavailable or Redis is written or flushed after `stop` is set.
    pub async fn follow(&mut self, stop: &OnceLock<Instant>) -> Result<()> {
        let mut connections = Ok(self.connect(stop)?);
        let mut to = self.open_destination(None).await?;
        let client = Arc::clone(&self.client);
        let probe = to.probe.expect("only a dry run has no probe");
        let turn =
            Turn::take(&client, &to.namespace, &self.url, &self.scope, probe.started).await?;
        to.writer.lease = turn.lease();
        let mut last_cause = String::new();
        loop {
            let error = match connections {
                Ok((source, tracker)) => {
                    last_cause.clear();
                    let session = Session {
                        migration: self,
                        to: &mut to,
                        stop,
                        source,
                        tracker,
                        seen: Seen::new(),
                        pacer: Pacer::default(),
                        sample: Sample::default(),
                        background: Background::default(),
                        streams: BTreeSet::new(),
                        unreadable: BTreeSet::new(),
                        sweep: None,
                        scan: None,
                        flushed_at: None,
                    };
                    tokio::select! {
                        biased;
                        error = turn.keep(&client) => error,
                        outcome = session.run(&turn) => match outcome {
                            Ok(()) => return Ok(()),
                            Err(error) => error,
                        },
                    }
                }
                Err(error) => error,
            };
            if !error.is_transient() || stop.get().is_some() {
                return Err(error);
            }
            if last_cause != error.describe() {
                last_cause = error.describe();
                self.report.emit(Event::Notice(&format!(
                    "{last_cause}; retrying, and then copying all keys again"
                )));
            }
            self.report.emit(Event::Lag(None, self.report.totals));
            sleep(RETRY_PAUSE).await;
            if stop.get().is_some() {
                return Err(error);
            }
            connections = self.connect(stop);
        }
    }

    fn connect(&mut self, stop: &OnceLock<Instant>) -> Result<(Source, Tracker)> {
        let source = self.open_source()?;
        if !source.server.has_info() {
            self.report.warn("Redis does not allow INFO, so a SWAPDB would go unnoticed");
        }
        let tracker = Tracker::start(&source.server)?;
        // Redis may have been emptied since the stop. The tracker would not know, and the sweep would delete the copy.
        match stop.get() {
            Some(_) => {
                Err(MigrationError::Refused("it was stopped while connecting to Redis".into()))
            }
            None => Ok((source, tracker)),
        }
    }
}

fn flushed_after_stop() -> MigrationError {
    MigrationError::Refused(
        "Redis has flushed a database just before or after the stop; if it still has the data, run --follow again".into(),
    )
}

impl Session<'_, '_> {
    async fn run(mut self, turn: &Turn) -> Result<()> {
        let stop = self.stop;
        self.start_pass()?;
        let mut checked_at = now();
        let mut clock_read_at = now();
        let mut is_in_step = false;
        let mut applied_until = None;
        let mut needs_pass = false;
        // The server's counters, and a time after the stop by which they had been read.
        let mut cutoff = None;
        loop {
            if stop.get().is_some() && cutoff.is_none() {
                cutoff = Some((self.source.removals()?, now()));
            }
            // Later changes stay in the tracker for the final check. They could also keep this loop from ending.
            let has_all_reports = cutoff.is_some_and(|(_, at)| self.pacer.has_reports_until(at));
            let changes = if has_all_reports { Changes::default() } else { self.tracker.take()? };
            if changes.has_flush && stop.get().is_some() {
                return Err(flushed_after_stop());
            }
            self.flushed_at = changes.has_flush.then(now).or(self.flushed_at);
            if changes.has_flush {
                // The next sweep must come after the copies of what was read before the flush.
                self.background.await_all_in_pass();
            }
            // A report does not name the database, so flushes may keep coming. They must not restart a pass.
            if changes.has_flush && !needs_pass {
                self.notice("Redis has flushed a database; comparing all keys again");
                needs_pass = true;
                is_in_step = false;
            }
            if stop.get().is_some() {
                self.pacer.end_pauses();
            }
            let names = self.pacer.due(changes.names, changes.complete_until, now());
            for (index, names) in names.chunks(NAMES_AT_ONCE).enumerate() {
                // A backlog must neither starve the pass nor look like a stall.
                if index > 0 {
                    self.continue_background().await?;
                    self.continue_pass().await?;
                    self.report_lag(applied_until.filter(|_| is_in_step));
                }
                self.apply_changes(names).await?;
            }
            self.continue_background().await?;
            applied_until = self.pacer.complete_until();
            let has_advanced = self.continue_pass().await?;
            let is_pass_running = has_advanced || self.background.delays_pass();
            if !is_pass_running && std::mem::take(&mut needs_pass) {
                // A server also flushes before it loads data, as from a new primary, and reports none of those keys.
                self.start_pass()?;
            } else if !is_pass_running {
                self.flushed_at = None;
                if !std::mem::replace(&mut is_in_step, true) {
                    self.migration.warn_of_near_misses();
                    self.notice("all keys are copied; following changes until SIGINT or SIGTERM");
                }
                if let Some((removals, at)) = cutoff
                    && applied_until >= Some(at)
                {
                    return self.end(turn, removals).await;
                }
            }
            if names.is_empty() && !has_advanced {
                sleep(IDLE_PAUSE).await;
            } else {
                // The background writes need this even if all names are outside the scope.
                yield_now().await;
            }
            if now() - checked_at >= CHECK_INTERVAL {
                self.source.check()?;
                checked_at = now();
            }
            if now() - clock_read_at >= CLOCK_INTERVAL {
                self.to.writer.clock = ClusterClock::of_version(
                    Probe::run(&self.migration.client, &self.to.namespace).await?.started,
                );
                clock_read_at = now();
            }
            self.report_lag(applied_until.filter(|_| is_in_step));
        }
    }

    fn report_lag(&mut self, applied_until: Option<Instant>) {
        let lag = applied_until.map(|until| now() - until);
        self.migration.report.emit(Event::Lag(lag, self.migration.report.totals));
    }

    /// Fails if Redis has been flushed or has swapped databases since the stop. An operator who is done with it does not mean to
    /// delete the copy.
    async fn check_for_late_flush(&mut self) -> Result<()> {
        let Some(&stopped) = self.stop.get() else { return Ok(()) };
        if self.flushed_at.is_some_and(|at| stopped < at + SIGNAL_DELAY) {
            return Err(flushed_after_stop());
        }
        let began = now();
        loop {
            match self.tracker.has_flush_by(began)? {
                Some(true) => return Err(flushed_after_stop()),
                Some(false) => return self.source.check(),
                None => sleep(IDLE_PAUSE).await,
            }
        }
    }

    fn notice(&mut self, text: &str) {
        self.migration.report.emit(Event::Notice(text));
    }

    fn start_pass(&mut self) -> Result<()> {
        self.sweep =
            Some(Listing::of(self.migration.scope.selections().map(|(_, selection)| selection)));
        self.migration.report.start_over();
        self.scan = Some(self.source.start_scan()?);
        Ok(())
    }

    /// Does one step of the pass over all keys. Returns `false` if none was left.
    async fn continue_pass(&mut self) -> Result<bool> {
        if let Some(sweep) = &mut self.sweep {
            match sweep.next(&self.migration.client).await? {
                Some(keys) => {
                    let keys = keys
                        .iter()
                        .filter_map(|key| self.migration.scope.remote_key(key))
                        .collect();
                    self.delete_missing(keys).await?;
                }
                None => self.sweep = None,
            }
        } else if let Some(scan) = &mut self.scan {
            match self.source.scan(scan)? {
                Some(keys) => {
                    let keys = self.migration.select(keys);
                    self.copy(&keys).await?;
                    self.background.await_in_pass(&keys);
                }
                None => self.scan = None,
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    async fn delete_missing(&mut self, mut keys: Vec<RemoteKey>) -> Result<()> {
        keys.retain(|key| !self.background.contains(key));
        let mut missing = Vec::new();
        for (exists, key) in self.source.exist(&keys)?.into_iter().zip(keys) {
            if exists { self.seen.insert(&key) } else { missing.push((key, Ok(None))) }
        }
        if !missing.is_empty() {
            self.check_for_late_flush().await?;
        }
        self.migration.write(self.to, missing).await
    }

    async fn apply_changes(&mut self, names: &[Bytes]) -> Result<()> {
        let keys = self.keys_named(names)?;
        self.copy(&keys).await
    }

    /// A report does not name the database, so each name is looked up in all that are in use.
    fn keys_named(&mut self, names: &[Bytes]) -> Result<Vec<RemoteKey>> {
        let in_database =
            |database| names.iter().map(move |name| RemoteKey { database, name: name.clone() });
        let keys = self.source.databases()?.into_iter().flat_map(in_database);
        Ok(keys.filter(|key| self.migration.scope.contains(key)).collect())
    }

    /// Copies the keys, except that large collections only start being copied.
    async fn copy(&mut self, keys: &[RemoteKey]) -> Result<()> {
        // A change that a copy in the background misses has a report of its own.
        let keys: Vec<_> =
            keys.iter().filter(|key| !self.background.contains(key)).cloned().collect();
        let mut measured = self.source.measure(&keys)?.skipping_large();
        let mut began = now();
        while let Some(mut readings) = self.source.fetch(&mut measured, self.to.writer.clock)? {
            self.note_readings(&mut readings, began).await?;
            self.migration.write(self.to, readings).await?;
            began = now();
        }
        for key in measured.into_skipped() {
            self.copy_in_background(key);
        }
        Ok(())
    }

    /// Records what was read since `began`, and removes the keys that need no write.
    async fn note_readings(
        &mut self,
        readings: &mut Vec<(RemoteKey, Reading)>,
        began: Instant,
    ) -> Result<()> {
        readings.retain_mut(|(key, reading)| {
            if let Ok(Some(value)) = reading {
                // That change has a report, so the key is copied again.
                value.has_changed = false;
            }
            if !matches!(reading, Ok(None)) {
                self.seen.insert(key);
            }
            let found = reading.iter().flatten().next();
            match found.map(|it| ValueType::of(it.value.media_type.as_ref())) {
                Some(ValueType::Stream) => self.streams.insert(key.clone()),
                _ => self.streams.remove(key),
            };
            if reading.is_ok() {
                self.unreadable.remove(key);
            } else {
                self.unreadable.insert(key.clone());
            }
            let bytes = found.map(RemoteValue::size_bytes);
            match reading {
                Ok(_) => self.pacer.note_read(&key.name, bytes.unwrap_or(0), now()),
                Err(_) => self.pacer.note_rejected(&key.name, began, now()),
            }
            self.sample.note(key, bytes);
            self.seen.may_contain(key)
        });
        if readings.iter().any(|(_, reading)| matches!(reading, Ok(None))) {
            self.check_for_late_flush().await?;
        }
        Ok(())
    }
}
