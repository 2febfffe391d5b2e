use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use quorate_client::{Client, ClientError};

use crate::{
    Entry, TransferError,
    buffer::Buffer,
    decision::{Outcome, Policy},
    entry::now_ms,
    ledger::{self, Id, Noted, StoredPart},
    patience::{at_once, groups},
    probe::{Extremes, Probe, require_siblings},
    spool::Spool,
    writer::{Job, Writer, Writes},
};

/// Imports entries, in any order, into a cluster. Imported values get new versions.
///
/// The cluster records what was imported in keys that start with `quorate-import/`, so repeating an
/// import does not restore values that clients have since overwritten or deleted. You can delete
/// those keys once you no longer need to repeat an import. Run only one import at a time.
///
/// Entries are sorted in a buffer of about 128 MiB. Input much larger than that is imported fastest
/// in the order in which [`export`](crate::export) writes it.
///
/// If a call fails or is cancelled, the entries that it was writing are dropped. Start a new import
/// from the beginning in that case.
pub struct Import {
    client: Arc<Client>,
    options: ImportOptions,
    /// The entries of an import that writes while it reads.
    buffer: Buffer,
    /// The entries of an import that reads its whole input first.
    spool: Spool,
    extremes: Extremes,
    probe: Option<Probe>,
    /// Whether the cluster is known to accept writes with a context.
    accepts_siblings: bool,
    done: Imported,
}

/// The options of an [`Import`].
///
/// With `overwrite` or `dry_run`, [`Import::add`] never writes to the cluster. It collects the whole
/// input, in a private file in the [temporary directory](std::env::temp_dir) if it is large. You can
/// therefore abandon the import if the input turns out to be invalid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ImportOptions {
    /// Give every key the value of its newest entry, even if clients have written or deleted the
    /// key since. If that entry has expired, the key is left unchanged, even if the input also has
    /// an older entry that has not expired.
    pub overwrite: bool,
    /// Count what the import would do, without writing.
    pub dry_run: bool,
    /// Ignore entries whose key does not start with this.
    pub prefix: Bytes,
}

/// The progress of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Imported {
    /// The number of entries written: the sum of `created`, `replaced` and `deletions`.
    pub written: u64,
    /// The number of entries skipped: the sum of `kept`, `skipped_as_deleted`, `expired` and
    /// `duplicates`.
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
}

impl Imported {
    fn count(&mut self, outcome: Outcome, entries: u64) {
        let (counter, sum) = match outcome {
            Outcome::Created => (&mut self.created, &mut self.written),
            Outcome::Replaced => (&mut self.replaced, &mut self.written),
            Outcome::Deletion => (&mut self.deletions, &mut self.written),
            Outcome::Kept => (&mut self.kept, &mut self.left),
            Outcome::SkippedAsDeleted => (&mut self.skipped_as_deleted, &mut self.left),
            Outcome::Expired => (&mut self.expired, &mut self.left),
            Outcome::Duplicate => (&mut self.duplicates, &mut self.left),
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
        let (buffer, spool, extremes, done) = Default::default();
        Self {
            client,
            options,
            buffer,
            spool,
            extremes,
            probe: None,
            accepts_siblings: false,
            done,
        }
    }

    /// Marks the start of the import: unless it overwrites, it replaces no value that clients write
    /// from now on. [`add`](Self::add) calls this, so you need it only if the first entry may take
    /// a while to arrive.
    ///
    /// # Errors
    /// [`TransferError`] if a request fails.
    pub async fn start(&mut self) -> Result<(), TransferError> {
        if !self.is_spooled() {
            self.probe().await?;
        }
        Ok(())
    }

    /// Whether the import has found that the cluster's upgrade is not finished. Such a cluster has
    /// no conditional writes, so the import may replace a value that a client writes at the same
    /// moment.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.probe.is_some_and(|probe| !probe.is_upgraded)
    }

    /// Adds an entry to the buffer. If the buffer is then full, writes batches of entries until it
    /// has room again.
    ///
    /// # Errors
    /// [`TransferError`] if a request fails or the record of earlier imports is corrupt. It is safe
    /// to restart the import from the beginning.
    pub async fn add(&mut self, mut entry: Entry) -> Result<(), TransferError> {
        self.start().await?;
        entry.older.retain(|sibling| sibling.expires_ms.is_none_or(|ms| ms > now_ms()));
        if !entry.key.as_bytes().starts_with(&self.options.prefix) {
            self.done.outside_prefix += 1;
        } else if entry.key.as_bytes().starts_with(ledger::PREFIX.as_bytes()) {
            // Another cluster's ledger would corrupt this one's.
            self.done.count(Outcome::Kept, 1);
        } else if self.is_spooled() {
            if !entry.has_expired(now_ms()) {
                self.extremes.include(&entry);
            }
            self.spool.insert(entry).map_err(TransferError::Spool)?;
        } else {
            if !entry.older.is_empty() && !self.accepts_siblings {
                require_siblings(&self.client, &entry.key).await?;
                self.accepts_siblings = true;
            }
            if self.is_degraded() && entry.has_attributes() && !entry.has_expired(now_ms()) {
                self.require_upgrade(&entry).await?;
            }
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
    /// to restart the import from the beginning.
    pub async fn write_some(&mut self) -> Result<bool, TransferError> {
        self.write_batch().await?;
        Ok(!(self.buffer.is_empty() && self.spool.is_empty()))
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
    /// to restart the import from the beginning.
    pub async fn finish(mut self) -> Result<Imported, TransferError> {
        while self.write_some().await? {}
        Ok(self.done)
    }

    const fn is_spooled(&self) -> bool {
        self.options.overwrite || self.options.dry_run
    }

    async fn probe(&mut self) -> Result<Probe, TransferError> {
        if let Some(probe) = self.probe {
            return Ok(probe);
        }
        let probe = Probe::run(&self.client).await?;
        self.extremes.check(&self.client, probe).await?;
        Ok(*self.probe.insert(probe))
    }

    /// Fails unless the upgrade has been finished since the import started. The cluster would
    /// otherwise accept `entry` and drop its content type.
    async fn require_upgrade(&mut self, entry: &Entry) -> Result<(), TransferError> {
        if !Probe::run(&self.client).await?.is_upgraded {
            return Err(TransferError::NeedsUpgrade(entry.key.to_string()));
        }
        self.probe = self.probe.map(|probe| Probe { is_upgraded: true, ..probe });
        Ok(())
    }

    async fn writer(&mut self) -> Result<Writer, TransferError> {
        let probe = if self.options.dry_run { None } else { Some(self.probe().await?) };
        let policy = match self.options.overwrite {
            true => Policy::Overwrite,
            false => Policy::Merge { started: probe.map(|probe| probe.started) },
        };
        let writes = match probe {
            None => Writes::None,
            Some(probe) if probe.is_upgraded && !self.options.overwrite => Writes::Conditional,
            Some(_) => Writes::Unconditional,
        };
        Ok(Writer { client: Arc::clone(&self.client), policy, writes })
    }

    async fn write_batch(&mut self) -> Result<(), TransferError> {
        let batch = match self.is_spooled() {
            true => self.spool.take_batch().map_err(TransferError::Spool)?,
            false => self.buffer.take_batch(),
        };
        self.done.count(Outcome::Duplicate, self.spool.take_duplicates());
        if batch.is_empty() {
            return Ok(());
        }
        let writer = self.writer().await?;
        let mut parts = self.read_parts(batch.iter().map(|(id, _)| id)).await?;
        let jobs = batch.into_iter().map(|(id, entry)| {
            let stored = &parts[&id.part()];
            let noted = stored.part.get(id, entry.written());
            Job { id, entry, noted, intent_stored: stored.details_written }
        });
        let prepared = at_once(groups(jobs), |group| writer.clone().prepare(group)).await?;
        let mut jobs = Vec::new();
        for (job, noted) in prepared.into_iter().flatten() {
            note(&mut parts, job.id, noted);
            jobs.push(job);
        }
        // Update the ledger first, so that after an interruption it shows which values this import
        // may have written.
        let mut parts = self.write_parts(parts).await?;
        let handled = at_once(groups(jobs), |group| writer.clone().import(group)).await?;
        for handled in handled.into_iter().flatten() {
            self.done.count(handled.outcome, 1);
            note(&mut parts, handled.id, handled.noted);
        }
        self.write_parts(parts).await.map(drop)
    }

    async fn read_parts(&self, ids: impl Iterator<Item = &Id>) -> Result<Parts, TransferError> {
        let mut numbers: Vec<_> = ids.map(|id| id.part()).collect();
        numbers.dedup();
        // Overwriting does not depend on the ledger, so it replaces a corrupt part.
        let overwrite = self.options.overwrite;
        let read = at_once(numbers, |number| {
            let client = Arc::clone(&self.client);
            async move { Ok((number, StoredPart::read(&client, number, overwrite).await?)) }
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
