//! Carries out the [decisions](super::decision) about keys.
//!
//! A change takes three writes: the marker with the intent, the value on the condition that it is still the one that was
//! read, and the marker with the new version. The process may die between any two of them.

use std::{sync::Arc, time::Duration};

use quorate_backoff::Backoff;
use quorate_client::{Client, ClientError, Consistency};
use quorate_record::Key;
use tokio::time::sleep;

use super::{
    Lease, SINGLES_AT_ONCE,
    decision::{Current, Facts, MarkerChange, Policy, Verdict, Wanted},
    marker::{Claim, Marker},
    markers::Markers,
    state::{Comparison, currents, summarized},
};
use crate::{
    TransferError,
    error::failed,
    key_write::{Expected, KeyWrite, MAX_GROUPED_BYTES},
    limits::is_rejection,
    patience::{at_most, at_once, batch, groups},
    redis::{ClusterClock, RedisUrl, RemoteKey},
};

const ATTEMPTS: u32 = 16;
const PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
const FOREIGN: &str = "its value was imported from another address or database; to replace it, add --accept lossy-copy";

/// A key, and the value that it should have.
pub(in crate::redis) struct Job {
    pub(in crate::redis) remote: RemoteKey,
    pub(in crate::redis) key: Key,
    pub(in crate::redis) wanted: Option<Wanted>,
}

#[derive(Clone)]
pub(in crate::redis) struct Writer {
    pub(in crate::redis) client: Arc<Client>,
    pub(in crate::redis) markers: Arc<Markers>,
    pub(in crate::redis) url: RedisUrl,
    pub(in crate::redis) lease: Lease,
    pub(in crate::redis) clock: ClusterClock,
    pub(in crate::redis) policy: Policy,
    /// Whether a value that was imported from another address or database may be replaced.
    pub(in crate::redis) replaces_foreign: bool,
    pub(in crate::redis) is_dry_run: bool,
}

/// A job that is not finished.
struct Attempt {
    job: Job,
    /// The verdict of an earlier write that has failed, but may have taken effect.
    tried: Option<Verdict>,
}

/// A write whose intent is stored.
struct Write {
    job: Job,
    current: Option<Current>,
    verdict: Verdict,
}

/// The state of a group of jobs.
#[derive(Default)]
struct Group {
    open: Vec<Attempt>,
    done: Vec<(RemoteKey, Verdict)>,
    error: Option<ClientError>,
}

impl Job {
    pub(in crate::redis) fn comparison(&self) -> Comparison {
        (self.key.clone(), self.wanted.as_ref().and_then(|it| it.entry.value.clone()))
    }
}

impl Writer {
    /// Gives each key its wanted value, as far as the policy allows. The keys must be different.
    pub(in crate::redis) async fn apply(
        &self,
        jobs: Vec<Job>,
    ) -> Result<Vec<(RemoteKey, Verdict)>, TransferError> {
        let done = at_once(groups(jobs), |group| self.clone().apply_group(group)).await?;
        Ok(done.into_iter().flatten().collect())
    }

    async fn apply_group(self, jobs: Vec<Job>) -> Result<Vec<(RemoteKey, Verdict)>, TransferError> {
        let open = jobs.into_iter().map(|job| Attempt { job, tried: None }).collect();
        let mut group = Group { open, ..Group::default() };
        let mut backoff = Backoff::from_zero(PAUSE, LONGEST_PAUSE);
        for attempt in 0..ATTEMPTS {
            // Only an atomic read settles whether a write that has failed took effect.
            let consistency = if attempt == 0 { Consistency::Quorum } else { Consistency::Atomic };
            let writes = self.prepare(&mut group, consistency).await?;
            self.write(&mut group, writes).await?;
            if group.open.is_empty() {
                return Ok(group.done);
            }
            sleep(backoff.next_delay()).await;
        }
        let contended =
            || ClientError::Rejected { detail: "the key keeps changing".into(), acks: None };
        Err(failed("import", &group.open[0].job.key, group.error.unwrap_or_else(contended)))
    }

    /// Reads the open keys, finishes those that need no write, and stores the intents for the others.
    async fn prepare(
        &self,
        group: &mut Group,
        consistency: Consistency,
    ) -> Result<Vec<Write>, TransferError> {
        let open = std::mem::take(&mut group.open);
        let keys: Vec<_> = open.iter().map(|it| it.job.key.clone()).collect();
        let wanted: Vec<_> = open.iter().map(|it| it.job.comparison()).collect();
        let (currents, markers) = tokio::try_join!(
            currents(&self.client, &wanted, consistency),
            self.markers.read(&keys)
        )?;
        let now_ms = self.clock.now_ms();
        let mut writes = Vec::new();
        let mut changes = Vec::new();
        for ((Attempt { job, tried }, (mut current, tombstone)), marker) in
            open.into_iter().zip(currents).zip(markers)
        {
            let marker = marker.filter(|_| !(self.is_dry_run && self.markers.is_emptied(&job.key)));
            // The collection may be from a write whose outcome is unknown.
            if current.is_some_and(|it| it.is_root)
                && marker.as_ref().is_some_and(|it| !it.pending.is_empty())
            {
                current = summarized(&self.client, &job.key, consistency).await?;
            }
            let facts = Facts {
                wanted: job.wanted.as_ref(),
                current,
                tombstone,
                marker: marker.as_ref(),
                source: self.url.source_id(job.remote.database),
                now_ms,
            };
            let policy = self.policy.since(self.markers.first_start(&job.key));
            let (mut verdict, change) = facts.decide(policy);
            if verdict == Verdict::ReplacedForeign && !self.replaces_foreign {
                verdict = Verdict::Rejected(FOREIGN.into());
            }
            let is_in_doubt = marker.as_ref().is_some_and(|it| !it.pending.is_empty())
                || matches!(verdict, Verdict::WrittenByClient if change != MarkerChange::None);
            if self.is_dry_run {
                group.done.push((job.remote, verdict));
            } else if verdict.is_write() {
                changes.push((job.key.clone(), Some(facts.intent())));
                writes.push(Write { job, current, verdict });
            } else if is_in_doubt && consistency != Consistency::Atomic {
                group.open.push(Attempt { job, tried });
            } else {
                match change {
                    MarkerChange::None => {}
                    MarkerChange::Store(marker) => changes.push((job.key, Some(marker))),
                    MarkerChange::Remove => changes.push((job.key, None)),
                }
                let has_arrived =
                    matches!(verdict, Verdict::Equal { .. } | Verdict::Absent | Verdict::Unmarked);
                group.done.push((job.remote, tried.filter(|_| has_arrived).unwrap_or(verdict)));
            }
        }
        self.store_markers(changes).await?;
        Ok(writes)
    }

    /// Sends the writes in a batch, and individually where that fails. Then records their outcomes.
    async fn write(&self, group: &mut Group, writes: Vec<Write>) -> Result<(), TransferError> {
        let (mut single, grouped): (Vec<_>, Vec<_>) =
            writes.into_iter().partition(Write::is_special);
        let mut results = Vec::new();
        self.lease.wait().await;
        let items = grouped.iter().map(|write| write.request().into_item()).collect();
        let batched = batch(&self.client, items, Consistency::Atomic).await;
        for (write, result) in grouped.into_iter().zip(batched) {
            match result.filter(|it| it.status == 204).and_then(|it| it.version) {
                Some(version) => results.push((write, Ok(Some(version)))),
                None => single.push(write),
            }
        }
        let sent = at_most(SINGLES_AT_ONCE, single, |write| {
            let client = Arc::clone(&self.client);
            let lease = self.lease.clone();
            async move {
                lease.wait().await;
                let written = write.request().send_once(&client).await?;
                Ok((write, written))
            }
        });
        results.extend(sent.await?);
        let mut changes = Vec::new();
        for (Write { job, verdict, .. }, written) in results {
            match written {
                Ok(Some(version)) => {
                    let source = self.url.source_id(job.remote.database);
                    let claim = Claim::Value(version.timestamp);
                    let marker =
                        job.wanted.map(|it| Marker::new(source, claim, it.entry.expires_ms));
                    changes.push((job.key, marker));
                    group.done.push((job.remote, verdict));
                }
                Err(error) if is_rejection(&error) => {
                    group.done.push((job.remote, Verdict::Rejected(error.to_string())))
                }
                Err(error @ ClientError::BadRequest { .. }) => {
                    return Err(failed("import", &job.key, error));
                }
                failure => {
                    group.error = failure.err().or(group.error.take());
                    group.open.push(Attempt { job, tried: Some(verdict) });
                }
            }
        }
        self.store_markers(changes).await
    }

    async fn store_markers(
        &self,
        changes: Vec<(Key, Option<Marker>)>,
    ) -> Result<(), TransferError> {
        self.lease.wait().await;
        self.markers.write(changes).await
    }
}

impl Write {
    /// Whether it cannot be part of a batch.
    fn is_special(&self) -> bool {
        self.current.is_some_and(|current| current.has_siblings)
            || self.job.wanted.as_ref().is_some_and(|wanted| {
                wanted.entry.value_bytes() > MAX_GROUPED_BYTES || wanted.entry.collection.is_some()
            })
    }

    fn request(&self) -> KeyWrite<'_> {
        let content = self.job.wanted.as_ref().map(|wanted| wanted.entry.content());
        let expected = match self.current {
            // No condition matches a key that has siblings.
            Some(current) if current.has_siblings && content.is_some() => Expected::Any,
            Some(current) => Expected::Version(current.version),
            None => Expected::Absent,
        };
        let collection =
            self.job.wanted.as_ref().and_then(|it| it.entry.collection.as_deref().cloned());
        KeyWrite { key: &self.job.key, content, collection, expected }
    }
}
