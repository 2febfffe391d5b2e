//! Loads entries into a cluster, so that a repeated import does not undo what clients have written since.
//!
//! | module | job |
//! |---|---|
//! | `input`, `reference` | read entries from files and objects, and from the data directories of mini-dynamo |
//! | `buffer`, `spool` | sort them by token, in batches or as a whole |
//! | `decision`, `writer` | decide what to do with each key, and do it |
//! | `occupancy` | finds the keys that the target already has |
//! | `run`, `once` | import whole inputs, and run a named import at most once |

mod buffer;
pub(crate) mod decision;
#[cfg(feature = "history")]
pub(crate) mod input;
#[cfg(feature = "history")]
mod occupancy;
pub(crate) mod once;
pub(crate) mod reference;
#[cfg(feature = "history")]
pub(crate) mod run;
mod spool;
mod writer;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_client::{Client, ClientError, Consistency};
use quorate_record::{Key, Timestamp};
use quorate_redis::ValueType;

use self::{
    buffer::Buffer,
    decision::{Outcome, Policy},
    spool::Spool,
    writer::{Job, Writer, Writes},
};
use crate::{
    Entry, TransferError,
    entry::sibling_digest,
    error::failed,
    expiry_clock::ExpiryClock,
    ledger::{self, Id, Namespace, Noted, StoredPart},
    limits::Limits,
    patience::{at_once, groups, read_values},
    probe::Probe,
};

/// The maximum number of keys in [`TransferError::Rejected`].
const MAX_REPORTED: usize = 100;

/// Imports entries, in any order, into a cluster. Imported values get new versions.
///
/// The cluster records what was imported in keys that start with `quorate-import/`, so repeating an
/// import does not restore values that clients have since overwritten or deleted. You can delete
/// those keys once you no longer need to repeat an import. Run only one import at a time.
///
/// With a token that has a `key_prefix`, [`ImportOptions::prefix`] must start with that prefix. The records
/// are then under the token's prefix, followed by `\xffquorate-import/`.
///
/// Entries are sorted in a buffer of about 128 MiB. Input much larger than that is imported fastest
/// in the order in which [`export`](crate::export) writes it.
///
/// If a call fails or is cancelled, the entries that it was writing are dropped. Start a new import
/// from the beginning in that case.
pub struct Import {
    client: Arc<Client>,
    options: ImportOptions,
    /// It is known once the cluster has been probed.
    namespace: Namespace,
    /// The entries of an import that writes while it reads.
    buffer: Buffer,
    /// The entries of an import that reads its whole input first.
    spool: Spool,
    limits: Limits,
    /// The first entries that the cluster has rejected.
    rejections: Vec<(Key, ClientError)>,
    /// The keys of the entries that have only the rest of a collection.
    partial: Vec<Key>,
    /// In a dry run, the last ledger part of the previous batch, which the next batch may add to.
    unwritten_part: Option<(u64, StoredPart)>,
    probe: Option<Probe>,
    clock: ExpiryClock,
    is_restore: bool,
    /// Whether the whole input is read first, although the options would allow writing meanwhile.
    defers_writes: bool,
    /// Why a dry run has no `probe`.
    probe_error: Option<ClientError>,
    done: Imported,
}

/// The options of an [`Import`].
///
/// With `overwrite` or `dry_run`, [`Import::add`] never writes an entry. It collects the whole
/// input, in a private file in the [temporary directory](std::env::temp_dir) if it is large. You can
/// therefore abandon the import if the input turns out to be invalid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// Give every key the value of its newest entry, even if clients have written or deleted the
    /// key since. If that entry has expired, the key is left unchanged, even if the input also has
    /// an older entry that has not expired.
    pub overwrite: bool,
    /// Count what the import would do, and fail where it would fail. This writes only to an
    /// internal key, to test what the cluster accepts. If it cannot, it continues
    /// [without these tests](Import::unchecked_reason).
    pub dry_run: bool,
    /// Ignore entries whose key does not start with this.
    pub prefix: Bytes,
}

/// The progress of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    /// The number of entries written: the sum of `created`, `replaced` and `deletions`.
    pub written: u64,
    /// The number of entries skipped: the sum of `kept`, `skipped_as_deleted`, `expired`,
    /// `duplicates` and `rejected`.
    pub left: u64,
    /// Entries written to a key that had no value.
    pub created: u64,
    /// Entries that replaced a value.
    pub replaced: u64,
    /// Entries without a value that were applied.
    pub deletions: u64,
    /// Entries whose key kept its value, because that is the same, newer, or a client's change.
    pub kept: u64,
    /// Entries whose key was deleted during this import or after an earlier one, and stays deleted.
    pub skipped_as_deleted: u64,
    /// Entries that have expired, or are superseded by a value that has.
    pub expired: u64,
    /// Entries whose key occurs more than once in the input, not counting one entry per key.
    pub duplicates: u64,
    /// Entries ignored because of [`ImportOptions::prefix`].
    pub outside_prefix: u64,
    /// Entries that exceed a limit of the cluster, such as `max_value_bytes`, or have a damaged Redis collection.
    pub rejected: u64,
}

impl Imported {
    pub(crate) fn count(&mut self, outcome: Outcome, entries: u64) {
        let (counter, sum) = match outcome {
            Outcome::Created => (&mut self.created, &mut self.written),
            Outcome::Replaced => (&mut self.replaced, &mut self.written),
            Outcome::Deletion => (&mut self.deletions, &mut self.written),
            Outcome::Kept => (&mut self.kept, &mut self.left),
            Outcome::SkippedAsDeleted => (&mut self.skipped_as_deleted, &mut self.left),
            Outcome::Expired => (&mut self.expired, &mut self.left),
            Outcome::Duplicate => (&mut self.duplicates, &mut self.left),
            Outcome::Rejected => (&mut self.rejected, &mut self.left),
        };
        *counter += entries;
        *sum += entries;
    }
}

type Parts = BTreeMap<u64, StoredPart>;

impl Import {
    /// Creates an import with the default options that writes through `client`.
    #[must_use]
    pub fn new(client: Arc<Client>) -> Self {
        Self::with_options(client, ImportOptions::default())
    }

    /// Creates an import that writes through `client`.
    #[must_use]
    pub fn with_options(client: Arc<Client>, options: ImportOptions) -> Self {
        let (buffer, spool, done) = Default::default();
        Self {
            limits: Limits::new(Arc::clone(&client), Namespace::default()),
            namespace: Namespace::default(),
            client,
            options,
            buffer,
            spool,
            rejections: Vec::new(),
            partial: Vec::new(),
            unwritten_part: None,
            probe: None,
            clock: ExpiryClock::default(),
            is_restore: false,
            defers_writes: false,
            probe_error: None,
            done,
        }
    }

    /// Declares that the entries are the state of one moment. If the import overwrites, an entry that expires before it is written
    /// then deletes its key.
    pub const fn set_restore(&mut self) {
        self.is_restore = true;
    }

    /// Marks the start of the import: unless it overwrites, it replaces no value that clients write
    /// from now on. [`add`](Self::add) calls this, so you need it only if the first entry may take
    /// a while to arrive.
    ///
    /// # Errors
    /// [`TransferError`] if a request fails.
    pub async fn start(&mut self) -> Result<(), TransferError> {
        self.probe().await.map(drop)
    }

    /// Why a dry run could not make test writes, for example because its token is read-only. It then
    /// assumes that the cluster's limits and features allow every entry.
    #[must_use]
    pub const fn unchecked_reason(&self) -> Option<&ClientError> {
        self.probe_error.as_ref()
    }

    /// Adds an entry to the buffer. If the buffer is then full, writes batches of entries until it
    /// has room again.
    ///
    /// # Errors
    /// [`TransferError`] if a request fails or the record of earlier imports is corrupt. It is safe
    /// to restart the import from the beginning.
    pub async fn add(&mut self, mut entry: Entry) -> Result<(), TransferError> {
        self.start().await?;
        entry.older.retain(|sibling| sibling.expires_ms.is_none_or(|ms| ms > self.clock.now_ms()));
        if !entry.key.as_bytes().starts_with(&self.options.prefix) {
            self.done.outside_prefix += 1;
        } else if ledger::is_ledger_data(&entry.key, entry.value.as_deref().unwrap_or_default()) {
            // Another cluster's ledger would corrupt this one's.
            self.done.count(Outcome::Kept, 1);
        } else if !self.note_loss(&mut entry) {
            self.done.count(Outcome::Kept, 1);
        } else if let Some(claimed) = entry.damaged_type() {
            self.reject_damaged(entry, claimed).await?;
        } else if self.is_spooled() {
            self.validate(&entry).await?;
            self.spool.insert(entry).map_err(TransferError::Spool)?;
        } else {
            self.validate(&entry).await?;
            let is_duplicate = !self.buffer.insert(entry);
            self.done.count(Outcome::Duplicate, is_duplicate.into());
        }
        while self.buffer.is_full() {
            self.write_batch().await?;
        }
        Ok(())
    }

    /// Writes one batch of buffered entries, and returns whether any remain. Call this in a loop
    /// before [`finish`](Self::finish) if you want to show progress.
    ///
    /// # Errors
    /// [`TransferError`] if a request fails or the record of earlier imports is corrupt. It is safe
    /// to restart the import from the beginning. [`TransferError::Rejected`] and [`TransferError::LostPages`] come after the last batch.
    pub async fn write_some(&mut self) -> Result<bool, TransferError> {
        self.write_batch().await?;
        let has_more = !(self.buffer.is_empty() && self.spool.is_empty());
        if has_more {
            return Ok(true);
        }
        if self.rejections.is_empty() {
            return TransferError::check_lost_pages(&self.partial).map(|()| false);
        }
        Err(TransferError::Rejected { count: self.done.rejected, first: self.rejections.clone() })
    }

    /// The totals so far.
    #[must_use]
    pub fn done(&self) -> Imported {
        self.done
    }

    /// Writes all remaining buffered entries, and returns the totals.
    ///
    /// # Errors
    /// [`TransferError`] if a request fails or the record of earlier imports is corrupt. It is safe
    /// to restart the import from the beginning. [`TransferError::Rejected`] and [`TransferError::LostPages`] come after the last batch.
    pub async fn finish(mut self) -> Result<Imported, TransferError> {
        while self.write_some().await? {}
        Ok(self.done)
    }

    /// Remembers a collection that has lost pages. Returns `false` if nothing is left of it.
    fn note_loss(&mut self, entry: &mut Entry) -> bool {
        if entry.is_partial {
            self.partial.push(entry.key.clone());
            // A whole copy of the same version must win, in this input and against the ledger.
            entry.at = Timestamp::from_bits(entry.at.bits().saturating_sub(1));
        }
        !entry.is_partial || entry.value.is_some()
    }

    const fn is_spooled(&self) -> bool {
        self.options.overwrite || self.options.dry_run || self.defers_writes
    }

    /// Writes nothing more until the whole input has been added.
    #[cfg(feature = "history")]
    fn defer_writes(&mut self) -> Result<(), TransferError> {
        self.defers_writes = true;
        while !self.buffer.is_empty() {
            for (_, entry) in self.buffer.take_batch() {
                self.spool.insert(entry).map_err(TransferError::Spool)?;
            }
        }
        Ok(())
    }

    /// Probes the cluster once. Returns `None` in a dry run that cannot write.
    async fn probe(&mut self) -> Result<Option<Probe>, TransferError> {
        if self.probe.is_none() && self.probe_error.is_none() {
            match self.first_probe().await {
                Ok(probe) => self.probe = Some(probe),
                Err(TransferError::Client { source, .. }) if self.options.dry_run => {
                    self.probe_error = Some(source);
                }
                Err(error) => return Err(error),
            }
            self.clock = ExpiryClock::read(&self.client).await;
        }
        Ok(self.probe)
    }

    async fn first_probe(&mut self) -> Result<Probe, TransferError> {
        self.namespace = Namespace::find(&self.client, &self.options.prefix).await?;
        self.limits = Limits::new(Arc::clone(&self.client), self.namespace.clone());
        Probe::run(&self.client, &self.namespace).await
    }

    /// Checks that the cluster has the features that `entry` needs. An import that overwrites is all
    /// or nothing, so it also checks the limits before it writes.
    async fn validate(&mut self, entry: &Entry) -> Result<(), TransferError> {
        if self.probe_error.is_some() || entry.has_expired(self.clock.now_ms()) {
            return Ok(());
        }
        if self.options.overwrite
            && self.probe().await?.is_some()
            && let Err(source) = self.limits.check(entry).await?
        {
            // The key may still have the value, from before the limit was lowered.
            if !self.is_stored(entry).await? {
                return Err(TransferError::Unacceptable { key: entry.key.to_string(), source });
            }
        }
        Ok(())
    }

    /// Leaves out an entry whose value is not the collection that its media type claims. Clients can store such a value over HTTP, so
    /// it must not make the rest of a backup or an archive unusable.
    async fn reject_damaged(
        &mut self,
        entry: Entry,
        claimed: ValueType,
    ) -> Result<(), TransferError> {
        if entry.older.is_empty() && entry.has_expired(self.clock.now_ms()) {
            self.done.count(Outcome::Expired, 1);
            return Ok(());
        }
        if self.is_stored(&entry).await? {
            self.done.count(Outcome::Kept, 1);
            return Ok(());
        }
        let detail = format!(
            "the value is not a valid {}, although it has that content type",
            claimed.name()
        );
        let source = ClientError::Rejected { detail, acks: None };
        if self.options.overwrite && !self.is_restore {
            return Err(TransferError::Unacceptable { key: entry.key.to_string(), source });
        }
        self.done.count(Outcome::Rejected, 1);
        self.rejections.push((entry.key, source));
        self.rejections.truncate(MAX_REPORTED);
        Ok(())
    }

    /// Whether the key has exactly the values of its entry.
    async fn is_stored(&self, entry: &Entry) -> Result<bool, TransferError> {
        let held = read_values(&self.client, &entry.key, None, Consistency::Quorum).await?;
        Ok(entry.digests() == held.iter().map(sibling_digest).collect())
    }

    fn writer(&self, probe: Option<Probe>) -> Writer {
        let started = probe.map(|probe| probe.started);
        let ImportOptions { overwrite, dry_run, .. } = self.options;
        let policy = match overwrite {
            true if self.is_restore => Policy::Restore,
            true => Policy::Overwrite,
            false => Policy::Merge { started },
        };
        let writes = match dry_run {
            true => Writes::None,
            false if !overwrite => Writes::Conditional,
            false => Writes::Unconditional,
        };
        Writer { client: Arc::clone(&self.client), policy, writes }
    }

    async fn write_batch(&mut self) -> Result<(), TransferError> {
        let batch = if self.is_spooled() {
            self.spool.take_batch().map_err(TransferError::Spool)?
        } else {
            self.buffer.take_batch()
        };
        self.done.count(Outcome::Duplicate, self.spool.take_duplicates());
        if batch.is_empty() {
            return Ok(());
        }
        let probe = self.probe().await?;
        let writer = self.writer(probe);
        if !self.options.dry_run {
            for (_, entry) in &batch {
                ledger::vacate(&self.client, &entry.key, self.options.overwrite).await?;
            }
        }
        let mut parts = self.read_parts(batch.iter().map(|(id, _)| id)).await?;
        parts.extend(self.unwritten_part.take());
        let mut jobs = Vec::new();
        for (id, entry) in batch {
            let stored = &parts[&id.part()];
            let noted = stored.part.get(id, entry.written());
            let verdict = match probe {
                Some(_) => self.limits.check(&entry).await?,
                None => Ok(()),
            };
            jobs.push(Job {
                id,
                entry,
                noted,
                intent_stored: stored.details_written,
                verdict,
                clock: self.clock,
            });
        }
        let prepared = at_once(groups(jobs), |group| writer.clone().prepare(group)).await?;
        let mut jobs = Vec::new();
        for (job, noted) in prepared.into_iter().flatten() {
            note(&mut parts, job.id, noted);
            jobs.push(job);
        }
        if !self.options.overwrite && probe.is_some() {
            self.check_parts(&parts).await?;
        }
        // Update the ledger first, so that after an interruption it shows which values this import
        // may have written.
        let mut parts = self.write_parts(parts).await?;
        let handled = at_once(groups(jobs), |group| writer.clone().import(group)).await?;
        for handled in handled.into_iter().flatten() {
            self.done.count(handled.outcome, 1);
            note(&mut parts, handled.id, handled.noted);
            self.rejections.extend(handled.rejection);
            self.rejections.truncate(MAX_REPORTED);
        }
        let mut parts = self.write_parts(parts).await?;
        self.unwritten_part = parts.pop_last().filter(|_| self.options.dry_run);
        Ok(())
    }

    /// Fails if a part of the ledger is full.
    async fn check_parts(&mut self, parts: &Parts) -> Result<(), TransferError> {
        let writes = parts.values().filter_map(StoredPart::pending_write);
        let Some((key, bytes)) = writes.max_by_key(|(_, bytes)| *bytes) else { return Ok(()) };
        self.limits.check_size(bytes).await?.map_err(|source| failed("write", &key, source))
    }

    async fn read_parts(&self, ids: impl Iterator<Item = &Id>) -> Result<Parts, TransferError> {
        let mut numbers: Vec<_> = ids.map(|id| id.part()).collect();
        numbers.dedup();
        // Overwriting does not depend on the ledger, so it replaces a corrupt part.
        let overwrite = self.options.overwrite;
        let read = at_once(numbers, |number| {
            let client = Arc::clone(&self.client);
            let namespace = self.namespace.clone();
            async move { Ok((number, StoredPart::read(&client, &namespace, number, overwrite).await?)) }
        });
        Ok(read.await?.into_iter().collect())
    }

    /// Writes the parts that have changed, and returns all of them.
    async fn write_parts(&self, parts: Parts) -> Result<Parts, TransferError> {
        if self.options.dry_run {
            return Ok(parts);
        }
        let overwrite = self.options.overwrite;
        let written = at_once(parts, |(number, mut part)| {
            let client = Arc::clone(&self.client);
            async move {
                match part.write(&client).await {
                    // Overwriting does not depend on the ledger, so a full part must not stop it.
                    Err(TransferError::Client { source: ClientError::TooLarge { .. }, .. })
                        if overwrite => {}
                    written => written?,
                }
                Ok((number, part))
            }
        });
        Ok(written.await?.into_iter().collect())
    }
}

fn note(parts: &mut Parts, id: Id, noted: Option<Noted>) {
    if let Some(noted) = noted {
        parts.get_mut(&id.part()).expect("the batch's parts were read").part.note(id, noted);
    }
}
