//! Reads the keys of entries, and carries out the [decisions](crate::decision) about them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{
    BatchItem, BatchResult, Client, ClientError, Conditional, Consistency, Content, GetOptions,
    PutOptions,
};
use quorate_record::{MediaType, Version};

use crate::{
    Entry, TransferError,
    decision::{Action, Current, Facts, Outcome, Policy},
    entry::now_ms,
    error::failed,
    ledger::{Id, Noted, State},
    patience::{CALL_TIMEOUT, batch, patiently, write_options},
};

/// Larger values are written individually, so that a batch of the others fits in one request.
const MAX_GROUPED_BYTES: usize = 64 << 10;

/// An entry, and the ledger's record of its key.
pub(crate) struct Job {
    pub(crate) id: Id,
    pub(crate) entry: Entry,
    pub(crate) noted: Option<Noted>,
}

/// The result of a [`Job`].
pub(crate) struct Handled {
    pub(crate) id: Id,
    pub(crate) outcome: Outcome,
    /// The new record for the ledger, if any.
    pub(crate) noted: Option<Noted>,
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
    /// Imports a group of entries with one batched read and one batched write. Large values,
    /// deletions and items that failed in a batch are handled individually.
    pub(crate) async fn import(self, group: Vec<Job>) -> Result<Vec<Handled>, TransferError> {
        let reads = group.iter().map(|job| BatchItem::get(job.entry.key.as_bytes())).collect();
        let reads = batch(&self.client, reads, Consistency::Quorum).await;
        let (mut handled, mut grouped, mut single) = (Vec::new(), Vec::new(), Vec::new());
        for (read, job) in reads.into_iter().zip(group) {
            let current = match read {
                Some(BatchResult { value, version, media_type, expires_ms, .. }) => value
                    .zip(version)
                    .map(|(value, version)| job.compare(version, &value, media_type, expires_ms)),
                None => self.read(&job, Consistency::Quorum).await?,
            };
            let (action, outcome) = job.facts(current).decide(self.policy);
            let is_small = job.entry.value_bytes() <= MAX_GROUPED_BYTES;
            let pending = Pending { job, current, action, outcome };
            match action {
                Action::Skip => handled.push(self.skipped(&pending.job, current, outcome)),
                _ if self.writes == Writes::None => {
                    handled.push(Handled { id: pending.job.id, outcome, noted: None });
                }
                Action::Delete if current.is_none() => handled.push(pending.done(State::Deleted)),
                Action::Put if is_small => grouped.push(pending),
                Action::Put | Action::Delete => single.push(pending),
            }
        }
        let items = grouped.iter().map(|pending| self.batch_item(pending)).collect();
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

    fn batch_item(&self, Pending { job, current, .. }: &Pending) -> BatchItem {
        let item = BatchItem::put(job.entry.key.as_bytes(), job.entry.content());
        match (self.writes, current) {
            (Writes::Conditional, Some(current)) => item.if_match(&current.version),
            (Writes::Conditional, None) => item.if_absent(),
            _ => item,
        }
    }

    /// Carries out one write, with retries.
    async fn write(&self, mut pending: Pending) -> Result<Handled, TransferError> {
        loop {
            let written = patiently(|| self.try_write(&pending)).await;
            let key = &pending.job.entry.key;
            if let Some(state) = written.map_err(|source| failed("import", key, source))? {
                return Ok(pending.done(state));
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
                None if expires_ms.is_some_and(|ms| ms <= now_ms()) => pending.current = None,
                _ => {
                    let outcome = pending.job.facts(current).reason_to_skip();
                    return Ok(self.skipped(&pending.job, current, outcome));
                }
            }
        }
    }

    /// Returns the key's new state, or `None` if the condition failed.
    async fn try_write(&self, pending: &Pending) -> Result<Option<State>, ClientError> {
        let (client, entry) = (&self.client, &pending.job.entry);
        let (key, options) = (entry.key.as_bytes(), write_options(Consistency::Atomic));
        let content = (pending.action == Action::Put).then(|| entry.content());
        let written = match self.writes {
            Writes::Conditional => {
                let expected = pending.current.map(|current| current.version);
                match write_if(client, key, expected, content, &options).await? {
                    Conditional::Written(written) => written,
                    _ => return Ok(None),
                }
            }
            _ => match content {
                Some(content) => client.put(key, content, &options).await?,
                None => client.delete(key, &options).await?,
            },
        };
        Ok(Some(match pending.action {
            Action::Put => State::Written(written.version.timestamp),
            _ => State::Deleted,
        }))
    }

    async fn read(
        &self,
        job: &Job,
        consistency: Consistency,
    ) -> Result<Option<Current>, TransferError> {
        let (key, consistency) = (&job.entry.key, Some(consistency));
        let options = GetOptions { consistency, timeout: Some(CALL_TIMEOUT), ..Default::default() };
        let found = patiently(|| self.client.get_content(key.as_bytes(), &options)).await;
        let found = found.map_err(|source| failed("read", key, source))?;
        Ok(found
            .map(|it| job.compare(it.found.version, &it.found.value, it.media_type, it.expires_ms)))
    }

    fn skipped(&self, job: &Job, current: Option<Current>, outcome: Outcome) -> Handled {
        Handled { id: job.id, outcome, noted: job.facts(current).noted_as_skipped(self.policy) }
    }
}

/// Writes `content`, or deletes the key if it is `None`, provided that the key has the version
/// `expected`.
async fn write_if(
    client: &Client,
    key: &[u8],
    expected: Option<Version>,
    content: Option<Content>,
    options: &PutOptions,
) -> Result<Conditional, ClientError> {
    match (expected, content) {
        (Some(version), Some(content)) => client.replace(key, &version, content, options).await,
        (Some(version), None) => client.delete_if(key, &version, options).await,
        (None, Some(content)) => client.create(key, content, options).await,
        (None, None) => unreachable!("a key without a value needs no delete"),
    }
}

impl Job {
    fn facts(&self, current: Option<Current>) -> Facts<'_> {
        Facts { entry: &self.entry, noted: self.noted, current, now_ms: now_ms() }
    }

    /// Compares a value that was read with the entry.
    fn compare(
        &self,
        version: Version,
        value: &Bytes,
        media_type: Option<MediaType>,
        expires_ms: Option<u64>,
    ) -> Current {
        // A read cannot distinguish this type from none.
        fn served(media_type: Option<&MediaType>) -> &str {
            media_type.map_or("application/octet-stream", MediaType::as_str)
        }
        let equals_entry = self.entry.value.as_ref() == Some(value)
            && self.entry.expires_ms == expires_ms
            && served(self.entry.media_type.as_ref()) == served(media_type.as_ref());
        Current { version, expires_ms, equals_entry }
    }
}

impl Pending {
    fn done(&self, state: State) -> Handled {
        let noted = Some(self.job.facts(self.current).noted_as(state));
        Handled { id: self.job.id, outcome: self.outcome, noted }
    }
}
