//! Finds out whether clients still write to Redis after the stop.
//!
//! A reported name proves a writer unless an expiry, an eviction or a database outside the scope explains it. A report shows none of those,
//! so they are ruled out by `WATCH`, by the server's counters, and by comparing the key with its copy.

use std::{collections::BTreeSet, slice, time::Duration};

use bytes::Bytes;
use tokio::time::sleep;

use super::{IDLE_PAUSE, NAMES_AT_ONCE, Session, flushed_after_stop};
use crate::redis::{
    MigrationError, RemoteKey,
    clock::now,
    cluster::{Job, read_currents},
    error::Result,
    server::source::Removals,
};

/// How long Redis is watched for writers at the end. This adds to the downtime of the switch, and a stop should take less than a second.
const WATCH: Duration = Duration::from_millis(500);
/// Each watched key takes memory in the server. Half of these are reserved for names that are reported repeatedly, so that expiries
/// cannot use them up.
const MAX_WATCHED_KEYS: usize = 512;
/// How many suspected keys the error names.
const NAMED_KEYS: usize = 5;

impl Session<'_, '_> {
    /// Fails if a client has changed a selected key since the server's counters were `at_stop`.
    pub(super) async fn check_for_writers(&mut self, at_stop: Removals) -> Result<()> {
        let names = Vec::from_iter(self.watch_reports(at_stop).await?);
        let mut evicted = 0;
        for names in names.chunks(NAMES_AT_ONCE) {
            let keys = self.keys_named(names)?;
            self.compare_reported(&keys, at_stop, &mut evicted).await?;
            self.report_ending();
        }
        Ok(())
    }

    /// Collects the reported names for the time of [`WATCH`]. Fails if their keys are written again, or if they outnumber the removals.
    async fn watch_reports(&mut self, at_stop: Removals) -> Result<BTreeSet<Bytes>> {
        let deadline = now() + WATCH;
        let mut names = BTreeSet::new();
        let mut watched = BTreeSet::<RemoteKey>::new();
        let mut repeated = BTreeSet::new();
        while now() < deadline {
            let mut candidates = Vec::new();
            for name in self.take_reports()? {
                if names.insert(name.clone()) {
                    candidates.extend((watched.len() < MAX_WATCHED_KEYS / 2).then_some(name));
                } else {
                    repeated.insert(name.clone());
                    candidates.push(name);
                }
            }
            if !candidates.is_empty() {
                let mut keys = self.keys_named(&candidates)?;
                keys.retain(|key| !watched.contains(key));
                keys.truncate((MAX_WATCHED_KEYS - watched.len()).min(MAX_WATCHED_KEYS / 4));
                watched.extend(self.source.watch(&keys, at_stop.evicts_any_key)?);
            }
            sleep(IDLE_PAUSE).await;
        }
        let is_written = !watched.is_empty() && self.source.end_watch()?;
        self.check_for_late_flush().await?;
        for name in self.take_reports()? {
            repeated.extend(names.replace(name));
        }
        let mut suspects = if is_written {
            Vec::from_iter(watched)
        } else if self.outnumber_removals(names.len(), at_stop)? {
            self.keys_named(&Vec::from_iter(names.iter().cloned()))?
        } else {
            return Ok(names);
        };
        // Neither sign shows which key it was.
        suspects.sort_by_key(|key| (!repeated.contains(&key.name), !self.seen.may_contain(key)));
        if suspects.is_empty() { Ok(names) } else { Err(written_after_stop(&suspects)) }
    }

    fn take_reports(&mut self) -> Result<BTreeSet<Bytes>> {
        let changes = self.tracker.take()?;
        if changes.has_flush { Err(flushed_after_stop()) } else { Ok(changes.names) }
    }

    /// Whether more selected keys have been reported than have expired or been evicted.
    fn outnumber_removals(&mut self, reported: usize, at_stop: Removals) -> Result<bool> {
        if reported == 0 || !self.migration.scope.is_whole_server() {
            return Ok(false);
        }
        Ok(self.source.removals()?.since(at_stop).total().is_some_and(|it| reported as u64 > it))
    }

    /// Fails if a key differs from its copy, unless it has expired or been evicted. `evicted` counts the latter.
    async fn compare_reported(
        &mut self,
        keys: &[RemoteKey],
        at_stop: Removals,
        evicted: &mut u64,
    ) -> Result<()> {
        let clock = self.to.writer.clock;
        let mut measured = self.source.measure(keys)?;
        while let Some(mut readings) = self.source.fetch(&mut measured, clock)? {
            let removals = self.source.removals()?.since(at_stop);
            readings.retain(|(key, it)| !matches!(it, Ok(None)) || self.seen.may_contain(key));
            let jobs: Vec<_> =
                readings.into_iter().filter_map(|(key, it)| self.migration.job(key, it)).collect();
            let comparisons = jobs.iter().map(Job::comparison).collect();
            let copies = read_currents(&self.migration.client, comparisons).await?;
            for (job, copy) in jobs.iter().zip(copies) {
                let is_explained = match (&job.wanted, copy) {
                    (Some(wanted), Some(copy)) => wanted.difference(copy).is_none(),
                    (Some(_), None) => false,
                    (None, None) => true,
                    (None, Some(copy)) if clock.is_expiring(copy.expires_ms) => true,
                    (None, Some(copy)) => {
                        *evicted += 1;
                        (removals.evicts_any_key || copy.expires_ms.is_some())
                            && *evicted <= removals.evicted
                    }
                };
                if !is_explained {
                    return Err(written_after_stop(slice::from_ref(&job.remote)));
                }
            }
        }
        Ok(())
    }
}

/// At least one of the `suspects` has been written. The likeliest are first.
pub(super) fn written_after_stop(suspects: &[RemoteKey]) -> MigrationError {
    let describe =
        |key: &RemoteKey| format!("{} in database {}", key.name.escape_ascii(), key.database);
    let mut keys: Vec<_> = suspects.iter().take(NAMED_KEYS).map(describe).collect();
    if suspects.len() > NAMED_KEYS {
        keys.push("another key".to_owned());
    }
    MigrationError::Refused(format!(
        "Redis is still being written: {} has changed since the stop; stop all writers and consumers, and run --follow again",
        keys.join(" or ")
    ))
}
