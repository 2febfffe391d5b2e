//! Brings keys from the source to the cluster. Importing and following differ only in which keys they pass in.

use std::sync::Arc;

use quorate_client::Client;
use quorate_record::Timestamp;

use super::{
    ClusterClock, Event, RedisUrl, RemoteKey, Scope, Totals,
    cluster::{Job, Lease, Markers, Policy, Verdict, Wanted, Writer},
    error::Result,
    report::Report,
    server::source::{Reading, Source},
};
use crate::{
    Entry, TransferError,
    import::decision::Outcome,
    ledger::{self, MARKER_PREFIX, Namespace, is_team_record},
    limits::Limits,
    probe::Probe,
};

/// How [`Migration::copy`] treats the cluster's keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mode {
    /// Replace the changes of clients too.
    pub overwrite: bool,
    /// Only count and report.
    pub dry_run: bool,
}

/// A server, a cluster, and the keys to bring from one to the other.
pub struct Migration<'a> {
    pub(super) client: Arc<Client>,
    pub(super) url: RedisUrl,
    pub(super) scope: Scope,
    pub(super) report: Report<'a>,
    /// Whether to write keys that replace those of another server, that have changed while they were read, or that lose state.
    accepts_loss: bool,
}

/// The cluster, ready to be written.
pub(super) struct Destination {
    pub(super) writer: Writer,
    pub(super) namespace: Namespace,
    limits: Limits,
    /// `None` in a dry run that cannot write.
    pub(super) probe: Option<Probe>,
    /// Whether keys come again because they have changed.
    is_following: bool,
}

impl<'a> Migration<'a> {
    /// Connects to nothing yet.
    pub fn new(
        client: Arc<Client>,
        url: RedisUrl,
        scope: Scope,
        accepts_loss: bool,
        observer: impl FnMut(Event<'_>) + 'a,
    ) -> Self {
        Self { client, url, scope, report: Report::new(observer), accepts_loss }
    }

    /// The totals so far.
    #[must_use]
    pub const fn totals(&self) -> Totals {
        self.report.totals
    }

    pub(super) fn open_source(&mut self) -> Result<Source> {
        Source::open(&self.url, &self.scope, &mut self.report)
    }

    /// Prepares to copy in the given mode, or to follow.
    pub(super) async fn open_destination(&mut self, mode: Option<Mode>) -> Result<Destination> {
        let client = Arc::clone(&self.client);
        let is_dry_run = mode.is_some_and(|mode| mode.dry_run);
        let namespace = self.scope.namespace(&client).await?;
        let probe = match Probe::run(&client, &namespace).await {
            Ok(probe) => Some(probe),
            Err(TransferError::Client { source, .. }) if is_dry_run => {
                self.report.warn(&format!(
                    "this dry run does not check the cluster's max_value_bytes, because its test write failed: {source}"
                ));
                None
            }
            Err(error) => return Err(error.into()),
        };
        let clock = match probe {
            Some(probe) => ClusterClock::of_version(probe.started),
            None => ClusterClock::read(&client).await?,
        };
        let policy = match mode {
            None => Policy::Imported,
            Some(Mode { overwrite: true, .. }) => Policy::All,
            Some(_) => Policy::Older {
                started: probe.map_or(Timestamp::from_bits(u64::MAX), |probe| probe.started),
            },
        };
        let mut markers = Markers::open(&client, &namespace).await?;
        for (_, selection) in self.scope.selections() {
            markers.forget_if_emptied(selection, is_dry_run).await?;
        }
        if let Some(probe) = probe.filter(|_| !is_dry_run) {
            let databases = self.scope.selections().map(|(_, selection)| selection.local);
            markers.record_start(databases, probe.started).await?;
        }
        let limits = Limits::new(Arc::clone(&client), namespace.clone());
        let markers = Arc::new(markers);
        let url = self.url.clone();
        let lease = Lease::default();
        let replaces_foreign = self.accepts_loss || policy == Policy::All;
        let writer =
            Writer { client, markers, url, lease, clock, policy, replaces_foreign, is_dry_run };
        Ok(Destination { writer, namespace, limits, probe, is_following: mode.is_none() })
    }

    /// Removes and counts the scanned keys that are outside the scope.
    pub(super) fn select(&mut self, mut keys: Vec<RemoteKey>) -> Vec<RemoteKey> {
        let scope = &self.scope;
        let totals = &mut self.report.totals;
        for key in keys.extract_if(.., |key| !scope.contains(key)) {
            totals.counts.outside_prefix += 1;
            totals.near_misses += u64::from(scope.is_near_miss(&key));
        }
        keys
    }

    /// Warns if a scan has left out keys with the prefix.
    pub(super) fn warn_of_near_misses(&mut self) {
        self.report.warn_of_near_misses();
    }

    /// Converts what was read into a job. Returns `None` for a key that cannot be copied, and reports it.
    pub(super) fn job(&mut self, remote: RemoteKey, reading: Reading) -> Option<Job> {
        let key = self.scope.stored_key(&remote).and_then(|key| {
            let is_reserved = key.as_bytes().starts_with(MARKER_PREFIX.as_bytes());
            if is_reserved {
                Err(format!("Quorate reserves the prefix {MARKER_PREFIX}"))
            } else if is_team_record(key.as_bytes()) {
                Err("Quorate reserves this name for the records of imports".into())
            } else {
                Ok(key)
            }
        });
        let (key, found) = match (key, reading) {
            (Ok(key), Ok(found)) => (key, found),
            (Err(_), Ok(None)) => {
                self.report.agrees(&remote);
                return None;
            }
            (Err(cause), _) | (_, Err(cause)) => {
                self.report.differs(&remote, Outcome::Rejected, &cause);
                return None;
            }
        };
        let wanted = found.map(|found| {
            if found.expiry.is_some_and(|expiry| expiry.is_shifted) {
                self.report.warn("the clocks of Redis and the cluster differ, so keys keep their remaining time to live");
            }
            if found.has_changed {
                self.report.warn(&format!(
                    "{} in database {} has changed while it was read in parts, so its copy can mix earlier and later elements",
                    remote.name.escape_ascii(),
                    remote.database
                ));
            }
            let mut entry = Entry::new(key.clone(), Some(found.value.bytes), Timestamp::ZERO);
            entry.collection = found.large.map(Box::new);
            entry.media_type = found.value.media_type;
            entry.expires_ms = found.expiry.map(|it| it.at_ms);
            let mut wanted = Wanted::new(entry, found.expiry.map_or(0, |it| it.tolerance_ms));
            if !found.has_exact_times {
                wanted.ignore_times();
            }
            wanted
        });
        Some(Job { remote, key, wanted })
    }

    /// Writes the state that keys had in Redis to the cluster, and reports the outcomes.
    pub(super) async fn write(
        &mut self,
        to: &mut Destination,
        readings: Vec<(RemoteKey, Reading)>,
    ) -> Result<()> {
        let jobs = self.accepted_jobs(to, readings).await?;
        for (key, verdict) in to.writer.apply(jobs).await? {
            self.record(to, &key, verdict);
        }
        Ok(())
    }

    /// Converts what was read into jobs for the writer, and reports the keys that the cluster would reject.
    pub(super) async fn accepted_jobs(
        &mut self,
        to: &mut Destination,
        readings: Vec<(RemoteKey, Reading)>,
    ) -> Result<Vec<Job>> {
        let mut jobs = Vec::new();
        for (remote, reading) in readings {
            // A follower reads the key again, and a dry run usually precedes one.
            let is_final = !to.is_following && !to.writer.is_dry_run;
            if is_final && !self.accepts_loss && reading.iter().flatten().any(|it| it.has_changed) {
                let cause = "it has changed while it was read in parts; stop its writers, or add --accept lossy-copy";
                self.report.differs(&remote, Outcome::Rejected, cause);
                continue;
            }
            if !self.accepts_loss && reading.iter().flatten().any(|it| it.has_producer_state) {
                let cause = "Quorate does not keep the ids and settings of the stream's idempotent producers; to copy it without them, add --accept lossy-copy";
                self.report.differs(&remote, Outcome::Rejected, cause);
                continue;
            }
            let Some(job) = self.job(remote, reading) else { continue };
            if let Some(wanted) = &job.wanted
                && to.probe.is_some()
                && let Err(error) = to.limits.check(&wanted.entry).await?
            {
                self.report.differs(&job.remote, Outcome::Rejected, &error.to_string());
                continue;
            }
            if job.wanted.is_some() && !to.writer.is_dry_run {
                ledger::vacate(&self.client, &job.key, true).await?;
            }
            jobs.push(job);
        }
        Ok(jobs)
    }

    /// Reports the outcome of a job.
    pub(super) fn record(&mut self, to: &Destination, key: &RemoteKey, verdict: Verdict) {
        let report = &mut self.report;
        report.totals.has_conflicts |=
            matches!(verdict, Verdict::WrittenByClient | Verdict::DeletedByClient);
        match verdict {
            Verdict::Created => report.count(Outcome::Created),
            Verdict::Replaced => report.count(Outcome::Replaced),
            Verdict::ReplacedForeign => {
                report.count(Outcome::Replaced);
                report.warn_of_collision(key);
            }
            Verdict::Deleted => report.count(Outcome::Deletion),
            Verdict::Equal { .. } if to.is_following => {}
            // A key that this run has written was counted then.
            Verdict::Equal { imported: Some(version) } if to.probe.is_some_and(|it| version > it.started) => {}
            Verdict::Equal { .. } => report.count(Outcome::Kept),
            Verdict::Absent => {}
            Verdict::Unmarked => report.warn(
                "the cluster keeps keys that this server lacks, because they have no marker of an import; --verify \
                 lists them",
            ),
            Verdict::Foreign => report.warn(
                "the cluster keeps keys that this server lacks, because they were imported from a file, from another \
                 address or database, or by an earlier release; --verify lists them",
            ),
            Verdict::WrittenByClient => return report.differs(key, Outcome::Kept, "a client has written it in Quorate"),
            Verdict::DeletedByClient => {
                return report.differs(key, Outcome::SkippedAsDeleted, "a client has deleted it in Quorate");
            }
            Verdict::Rejected(cause) => return report.differs(key, Outcome::Rejected, &cause),
        }
        report.agrees(key);
    }
}
