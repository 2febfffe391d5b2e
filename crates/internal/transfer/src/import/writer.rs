//! Reads the keys of entries, and carries out the [decisions](crate::import::decision) about them.

mod siblings;

use std::{collections::BTreeSet, sync::Arc};

use quorate_client::{BatchItem, BatchResult, Client, ClientError, Consistency};
use quorate_protocol::root_of;
use quorate_record::{Key, Sibling, Timestamp};

use super::decision::{Action, Current, Facts, Outcome, Policy};
use crate::{
    Entry, TransferError,
    collection::live::{may_equal, summarize},
    entry::{combined_digest, sibling_digest},
    error::failed,
    expiry_clock::ExpiryClock,
    key_write::{Expected, KeyWrite, MAX_GROUPED_BYTES},
    ledger::{Id, Noted, State, is_ledger_data, is_used_by_imports},
    limits::{Verdict, is_rejection},
    patience::{batch, read_values},
};

/// An entry, and the ledger's record of its key.
pub(crate) struct Job {
    pub(crate) id: Id,
    pub(crate) entry: Entry,
    pub(crate) noted: Option<Noted>,
    /// A time by which the record's intent, if any, had been stored.
    pub(crate) intent_stored: Timestamp,
    /// Whether the cluster accepts the entry's values.
    pub(crate) verdict: Verdict,
    pub(crate) clock: ExpiryClock,
}

/// The result of reading a job's key.
#[derive(Clone, Copy, Default)]
struct KeyState {
    current: Option<Current>,
    /// The time of the key's tombstone.
    deleted: Option<Timestamp>,
}

/// The result of a [`Job`].
pub(crate) struct Handled {
    pub(crate) id: Id,
    pub(crate) outcome: Outcome,
    /// The new record for the ledger, if any.
    pub(crate) noted: Option<Noted>,
    /// The key and the reason, if the outcome is [`Outcome::Rejected`].
    pub(crate) rejection: Option<(Key, ClientError)>,
}

/// How an import writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Writes {
    /// A dry run.
    None,
    /// Only if the key has not changed since it was read.
    Conditional,
    Unconditional,
}

#[derive(Clone)]
pub(crate) struct Writer {
    pub(crate) client: Arc<Client>,
    pub(crate) policy: Policy,
    pub(crate) writes: Writes,
}

/// A write that is due.
struct Pending {
    job: Job,
    current: Option<Current>,
    action: Action,
    outcome: Outcome,
}

impl Writer {
    /// Resolves the intents of an interrupted import. Returns each job with the record that the
    /// ledger must have before the job runs, which has a new intent if the job may write.
    pub(crate) async fn prepare(
        self,
        group: Vec<Job>,
    ) -> Result<Vec<(Job, Option<Noted>)>, TransferError> {
        let overwrites = matches!(self.policy, Policy::Overwrite | Policy::Restore);
        let needs_read = |job: &Job| {
            job.noted.is_some_and(|noted| {
                let may_write = overwrites
                    || !noted.covers(job.entry.written())
                    || noted.expires_ms.is_some_and(|ms| ms <= job.clock.now_ms());
                noted.intent.is_some() || (may_write && self.writes != Writes::None)
            })
        };
        let (to_read, others): (Vec<_>, Vec<_>) = group.into_iter().partition(needs_read);
        let mut prepared = Vec::new();
        for (state, mut job) in self.read_all(&to_read).await?.into_iter().zip(to_read) {
            job.noted = job.facts_of(state).recovered(job.intent_stored);
            let facts = job.facts_of(state);
            let is_skipped = facts.decide(self.policy).0 == Action::Skip;
            let noted = if is_skipped { job.noted } else { Some(facts.noted_as_intended()) };
            prepared.push((job, noted));
        }
        for job in others {
            let is_first = job.noted.is_none() && !overwrites;
            let noted = is_first.then(|| job.facts(None).noted_as_intended());
            prepared.push((job, noted));
        }
        Ok(prepared)
    }

    /// Imports a group of entries with one batched read and one batched write. Large values,
    /// siblings, deletions and items that failed in a batch are handled individually.
    pub(crate) async fn import(self, group: Vec<Job>) -> Result<Vec<Handled>, TransferError> {
        let mut handled = Vec::new();
        let mut grouped = Vec::new();
        let mut single = Vec::new();
        for (state, job) in self.read_all(&group).await?.into_iter().zip(group) {
            let current = state.current;
            let (action, outcome) = job.facts_of(state).decide(self.policy);
            if let (Action::Put, Err(reason)) = (action, &job.verdict) {
                handled.push(job.rejected(reason.clone()));
                continue;
            }
            let is_small =
                job.entry.value_bytes() <= MAX_GROUPED_BYTES && job.entry.collection.is_none();
            let pending = Pending { job, current, action, outcome };
            match action {
                Action::Skip => handled.push(self.skipped(&pending.job, current, outcome)),
                _ if self.writes == Writes::None => {
                    handled.push(pending.job.handled(outcome, None));
                }
                Action::Delete if current.is_none() => handled.push(pending.done(State::Deleted)),
                _ if self.involves_siblings(&pending) => {
                    handled.push(self.write_siblings(pending).await?);
                }
                Action::Put if is_small => grouped.push(pending),
                Action::Put | Action::Delete => single.push(pending),
            }
        }
        let items =
            grouped.iter().map(|pending| pending.request(self.writes).into_item()).collect();
        let results = batch(&self.client, items, Consistency::Atomic).await;
        for (result, pending) in results.into_iter().zip(grouped) {
            match result.and_then(|result| result.version) {
                Some(version) => handled.push(pending.done(State::Written(version.timestamp))),
                None => single.push(pending),
            }
        }
        for pending in single {
            handled.push(self.write(pending).await?);
        }
        Ok(handled)
    }

    /// Carries out one write, with retries.
    async fn write(&self, mut pending: Pending) -> Result<Handled, TransferError> {
        loop {
            match pending.request(self.writes).send(&self.client).await? {
                Ok(Some(version)) if pending.action == Action::Put => {
                    return Ok(pending.done(State::Written(version.timestamp)));
                }
                Ok(Some(_)) => return Ok(pending.done(State::Deleted)),
                Ok(None) => {}
                Err(error) => return pending.job.write_failed(error),
            }
            // The condition failed: on a client's write, on an earlier attempt whose outcome was
            // unknown, or because the value has expired since it was read.
            let current = self.read(&pending.job, Consistency::Atomic).await?;
            let expires_ms = pending.current.and_then(|current| current.expires_ms);
            match current {
                Some(current) if current.equals_entry => {
                    return Ok(pending.done(State::Written(current.version.timestamp)));
                }
                None if pending.action == Action::Delete => return Ok(pending.done(State::Deleted)),
                None if expires_ms.is_some_and(|ms| ms <= pending.job.clock.now_ms()) => {
                    pending.current = None
                }
                _ => {
                    let outcome = pending.job.facts(current).reason_to_skip();
                    return Ok(self.skipped(&pending.job, current, outcome));
                }
            }
        }
    }

    /// Reads the keys of `jobs` in one batch, and individually where that fails.
    async fn read_all(&self, jobs: &[Job]) -> Result<Vec<KeyState>, TransferError> {
        let item = |job: &Job| BatchItem::get(job.entry.key.as_bytes());
        let reads = batch(&self.client, jobs.iter().map(item).collect(), Consistency::Quorum).await;
        let mut states = Vec::new();
        for (mut read, job) in reads.into_iter().zip(jobs) {
            if read.is_none() {
                let current = self.read(job, Consistency::Quorum).await?;
                if current.is_none() {
                    // The client returns the version of a tombstone only from a batch.
                    let again = batch(&self.client, vec![item(job)], Consistency::Quorum).await;
                    read = again.into_iter().next().flatten();
                }
                if read.is_none() {
                    states.push(KeyState { current, deleted: None });
                    continue;
                }
            }
            let version = read.as_ref().and_then(|read| read.version);
            let current = self.compare(job, read, Consistency::Quorum).await?;
            let deleted = version.filter(|_| current.is_none()).map(|version| version.timestamp);
            states.push(KeyState { current, deleted });
        }
        Ok(states)
    }

    async fn read(
        &self,
        job: &Job,
        consistency: Consistency,
    ) -> Result<Option<Current>, TransferError> {
        self.compare(job, None, consistency).await
    }

    /// The pages of a large collection are read only if it may be the entry or the write of an interrupted import, or if the entry is partial.
    async fn compare(
        &self,
        job: &Job,
        batched: Option<BatchResult>,
        consistency: Consistency,
    ) -> Result<Option<Current>, TransferError> {
        let Entry { key, value, is_partial, .. } = &job.entry;
        let mut values = read_values(&self.client, key, batched, consistency).await?;
        let has_intent = job.noted.is_some_and(|it| it.intent.is_some());
        if may_equal(&values, value.as_ref()) || has_intent || *is_partial {
            summarize(&self.client, key, &mut values, consistency).await?;
        }
        Ok(job.compare(&values))
    }

    fn skipped(&self, job: &Job, current: Option<Current>, outcome: Outcome) -> Handled {
        job.handled(outcome, job.facts(current).noted_as_skipped(self.policy))
    }
}

impl Job {
    const fn handled(&self, outcome: Outcome, noted: Option<Noted>) -> Handled {
        Handled { id: self.id, outcome, noted, rejection: None }
    }

    /// The intent stays in the ledger, so the next import treats the entry like an interrupted write.
    fn rejected(&self, reason: ClientError) -> Handled {
        Handled {
            rejection: Some((self.entry.key.clone(), reason)),
            ..self.handled(Outcome::Rejected, None)
        }
    }

    /// Ends the import, unless the error concerns only this entry.
    fn write_failed(&self, error: ClientError) -> Result<Handled, TransferError> {
        if is_rejection(&error) {
            Ok(self.rejected(error))
        } else {
            Err(failed("import", &self.entry.key, error))
        }
    }

    fn facts(&self, current: Option<Current>) -> Facts<'_> {
        self.facts_of(KeyState { current, deleted: None })
    }

    fn facts_of(&self, KeyState { current, deleted }: KeyState) -> Facts<'_> {
        let deleted = deleted.filter(|_| !is_used_by_imports(&self.entry.key));
        Facts {
            entry: &self.entry,
            noted: self.noted,
            current,
            deleted,
            now_ms: self.clock.now_ms(),
        }
    }

    /// Compares the values that were read, newest first, with the entry; `None` if there are none.
    fn compare(&self, values: &[Sibling]) -> Option<Current> {
        // A dry run does not move the ledger out of the key.
        let newest = values.first().filter(|it| !is_ledger_data(&self.entry.key, &it.value))?;
        let Sibling { version, expires_ms, .. } = *newest;
        let held: BTreeSet<_> = values.iter().map(sibling_digest).collect();
        let wanted = self.entry.digests();
        Some(Current {
            version,
            expires_ms,
            equals_entry: held == wanted,
            is_part_of_entry: held != wanted && held.is_subset(&wanted),
            has_siblings: values.len() > 1,
            // An intact root has been replaced with its summary.
            is_damaged: self.entry.is_partial && root_of(newest).is_some(),
            digest: combined_digest(&held),
        })
    }
}

impl Pending {
    fn request(&self, writes: Writes) -> KeyWrite<'_> {
        let expected = match (writes, self.current) {
            (Writes::Conditional, Some(current)) => Expected::Version(current.version),
            (Writes::Conditional, None) => Expected::Absent,
            _ => Expected::Any,
        };
        let content = (self.action == Action::Put).then(|| self.job.entry.content());
        let collection = content.as_ref().and(self.job.entry.collection.as_deref().cloned());
        KeyWrite { key: &self.job.entry.key, content, collection, expected }
    }

    fn done(&self, state: State) -> Handled {
        let noted = Some(self.job.facts(self.current).noted_as(state));
        self.job.handled(self.outcome, noted)
    }
}
