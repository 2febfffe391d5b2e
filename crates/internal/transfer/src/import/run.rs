//! An import of whole inputs: when they are checked, which keys are selected, and when a named import counts as begun.

use std::sync::Arc;

use quorate_client::{Client, ClientError, internal::split_database};

use super::{
    Import, ImportOptions, Imported,
    input::{Entries, InputError, InputFile, Integrity, decrypted},
    occupancy::find_other_key,
    once::OnceMarker,
};
use crate::{
    Entry, TransferError,
    archive::Selection,
    io_context::IoContext,
    lease::{Lease, LeaseError},
    store::Identities,
};

/// The options of an [`ImportRun`].
#[derive(Default)]
pub struct ImportPlan {
    /// The options for writing the entries.
    pub options: ImportOptions,
    /// Selects the keys of one Redis database.
    pub database: Option<u8>,
    /// The marker of an import that may run only once.
    pub once: Option<OnceMarker>,
    /// The keys for encrypted inputs.
    pub identities: Identities,
    /// Whether each input must be a single unencrypted backup.
    pub needs_backups: bool,
    /// Whether to import a backup that does not match its checksum.
    pub accepts_edited: bool,
    /// The keys of which the cluster must have none, apart from those of an interrupted run of this import.
    pub must_be_empty: Vec<Selection>,
    /// It is held from the first entry on.
    pub lease: Lease,
}

/// Why an [`ImportRun`] has failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// An input is unreadable or invalid.
    #[error(transparent)]
    Input(#[from] InputError),
    /// The named input of an import that overwrites is empty, as after a failed download.
    #[error("{0} is empty")]
    Empty(String),
    /// The named input was changed after it was written.
    #[error("{0} does not match its checksum, so it is damaged or was edited")]
    Edited(String),
    /// The entries cannot be written.
    #[error(transparent)]
    Transfer(#[from] TransferError),
    /// The target has the named key, and the operator has not chosen what happens to such keys.
    #[error(
        "the cluster already has keys, such as {0}; add --overwrite to give keys the values of the input, or --merge, which can also bring back deleted keys. It keeps the newer value of a file and the cluster, but a Redis server's value replaces the cluster's"
    )]
    Occupied(String),
    /// The keys of the target cannot be listed.
    #[error("cannot check that the cluster has no keys; --merge and --overwrite skip this check")]
    Unlisted(#[source] TransferError),
    /// The import cannot keep other imports, undos and the pruning of backups out.
    #[error(transparent)]
    Lease(#[from] LeaseError),
    /// The marker of a named import cannot be written.
    #[error("cannot record the {0} of the import")]
    Marker(&'static str, #[source] ClientError),
    /// The name of the import has been used.
    #[error("another process has started the import with this name")]
    Claimed,
}

/// An import in progress.
pub struct ImportRun<'a> {
    /// The import that writes the selected entries.
    pub import: Import,
    /// The keys to import.
    pub selection: Selection,
    /// The number of entries that have the prefix only within their Redis database.
    pub in_databases: u64,
    /// The number of selected entries that delete their key.
    pub deletes: u64,
    plan: ImportPlan,
    marker: Option<OnceMarker>,
    is_claimed: bool,
    has_entries: bool,
    progress: Box<dyn FnMut(Imported) + 'a>,
}

impl<'a> ImportRun<'a> {
    /// Prepares an import through `client`. `progress` gets the running totals.
    pub fn new(client: Arc<Client>, plan: ImportPlan, progress: impl FnMut(Imported) + 'a) -> Self {
        Self {
            import: Import::with_options(client, plan.options.clone()),
            selection: Selection::of_prefix(plan.database, &plan.options.prefix),
            in_databases: 0,
            deletes: 0,
            marker: plan.once.clone().filter(|_| !plan.options.dry_run),
            plan,
            is_claimed: false,
            has_entries: false,
            progress: Box::new(progress),
        }
    }

    /// The lease that keeps other imports, undos and the pruning of backups out.
    pub const fn lease(&mut self) -> &mut Lease {
        &mut self.plan.lease
    }

    /// Writes nothing before [`finish`](Self::finish), so that a damaged input also stops the inputs before it.
    pub fn defer_writes(&mut self) -> Result<(), ImportError> {
        Ok(self.import.defer_writes()?)
    }

    /// Fails for an input that has been edited, unless the plan accepts that.
    pub fn check_integrity(&self, integrity: Integrity, name: &str) -> Result<(), ImportError> {
        if integrity == Integrity::Edited && !self.plan.accepts_edited {
            return Err(ImportError::Edited(name.to_owned()));
        }
        Ok(())
    }

    /// Adds all entries of an input, which errors call `name`. Returns `false` if it has nothing but whitespace.
    pub async fn add_input(
        &mut self,
        mut input: InputFile,
        name: &str,
    ) -> Result<bool, ImportError> {
        // A plain import writes while it reads, so check an input that can be read twice, or may be encrypted, beforehand.
        let is_streamed = matches!(input, InputFile::Pipe(_)) && self.plan.identities.is_empty();
        if !self.import.is_spooled() && !is_streamed {
            input = input.stored().map_err(InputError::Read)?;
            let mut entries = self.entries(&input, name)?;
            while entries.read()?.is_some() {}
            self.check_integrity(entries.integrity(), name)?;
        }
        let mut entries = self.entries(&input, name)?;
        while let Some(entry) = entries.read()? {
            // The checksum of a backup is in its last line.
            if is_streamed && entries.has_backup() {
                self.defer_writes()?;
            }
            self.add(entry).await?;
        }
        self.check_integrity(entries.integrity(), name)?;
        if entries.is_empty() && self.plan.options.overwrite {
            return Err(ImportError::Empty(name.to_owned()));
        }
        Ok(!entries.is_empty())
    }

    /// Adds an entry, if its key is selected.
    pub async fn add(&mut self, entry: Entry) -> Result<(), ImportError> {
        let key = entry.key.as_bytes();
        let prefix = &self.plan.options.prefix;
        let (database, name) = split_database(key).unzip();
        // The keys of other databases are not counted. Those without the prefix reach the import, which counts them.
        if self.plan.database.is_some() && self.plan.database != database {
            return Ok(());
        }
        if !key.starts_with(prefix) {
            self.in_databases += u64::from(name.is_some_and(|it| it.starts_with(prefix)));
            // It writes nothing, so it must not use up the name of `--once`.
            return Ok(self.import.add(entry).await?);
        }
        if !self.selection.contains(&entry.key) {
            return Ok(());
        }
        self.deletes += u64::from(entry.value.is_none() && !entry.is_partial);
        if self.import.is_spooled() {
            self.lease().reserve().await?;
        } else {
            self.begin_writes().await?;
            self.claim().await?;
        }
        self.has_entries = true;
        self.import.add(entry).await?;
        (self.progress)(self.import.done());
        Ok(())
    }

    /// Takes the lease for writing. The first call fails if the cluster has keys that the plan does not allow.
    pub async fn begin_writes(&mut self) -> Result<(), ImportError> {
        let selections = std::mem::take(&mut self.plan.must_be_empty);
        if !selections.is_empty() {
            // Otherwise, two imports could both find the cluster empty.
            self.lease().reserve().await?;
            let client = &self.import.client;
            let is_resumed = self.plan.lease.is_resuming(client).await?;
            let found =
                find_other_key(client, &self.plan.lease.namespace, &selections, is_resumed).await;
            if let Some(key) = found.map_err(ImportError::Unlisted)? {
                return Err(ImportError::Occupied(key.to_string()));
            }
        }
        Ok(self.lease().hold().await?)
    }

    /// Writes the remaining entries, and returns the totals.
    pub async fn finish(&mut self) -> Result<Imported, ImportError> {
        // An empty input, as after a failed download, does not use up the name. An empty second of an archive can delete keys.
        self.marker.take_if(|_| !self.has_entries && !self.import.is_restore);
        if self.has_entries {
            self.begin_writes().await?;
        }
        self.claim().await?;
        while self.import.write_some().await? {
            self.lease().hold().await?;
            (self.progress)(self.import.done());
        }
        if let Some(marker) = &self.marker {
            marker
                .finish(&self.import.client)
                .await
                .map_err(|it| ImportError::Marker("end", it))?;
        }
        Ok(self.import.done())
    }

    /// Fails unless this is the only process that runs a named import. This comes just before the first write, so that an invalid
    /// input does not use up the name.
    async fn claim(&mut self) -> Result<(), ImportError> {
        let Some(marker) = self.marker.as_ref().filter(|_| !self.is_claimed) else { return Ok(()) };
        let claimed = marker.claim(&self.import.client).await;
        self.is_claimed = claimed.map_err(|error| ImportError::Marker("start", error))?;
        if self.is_claimed { Ok(()) } else { Err(ImportError::Claimed) }
    }

    fn entries<'b>(&self, input: &InputFile, name: &'b str) -> Result<Entries<'b>, InputError> {
        let input = if self.plan.needs_backups {
            input.reader()
        } else {
            decrypted(input.reader()?, &self.plan.identities)
        };
        let mut entries =
            Entries::new(input.with_context(|| format!("cannot read {name}"))?, name)?;
        entries.needs_one_backup = self.plan.needs_backups;
        Ok(entries)
    }
}
