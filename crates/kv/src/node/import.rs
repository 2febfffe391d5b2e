//! Loads a backup file or the data of a [`Store`] into the cluster.

use std::{fs::File, path::Path};

use quorate_client::Client;
use quorate_transfer::{
    Entry, Import, ImportError, ImportOptions, ImportPlan, ImportRun, Imported, InputError,
    InputFile, Lease, has_age_suffix, task_name, verify_checksum, wait_for_transactions,
};

use super::{Node, TransferError};
use crate::{Store, store::is_store};

impl Node {
    /// Loads a file from [`backup`](Self::backup) or `quorate backup --all` into the cluster, like `quorate import`. The whole file is
    /// checked before anything is written. One that does not match its checksum is a [`TransferError::File`]. If you have edited it, use
    /// `quorate import --accept edited-backup`.
    ///
    /// By default, a key keeps its value if that is newer than the one in the backup. [`ImportOptions::overwrite`] rolls such keys back.
    /// Keys that the backup lacks are never deleted. It waits for any other import or undo in the cluster. An import that overwrites fails
    /// before it writes if transactions are still running or unfinished after five seconds.
    ///
    /// # Errors
    /// [`TransferError`]. Some keys may have been imported, so run it again. Until then, `quorate backup --keep` deletes nothing.
    pub async fn import_backup(
        &self,
        path: impl AsRef<Path>,
        options: &ImportOptions,
    ) -> Result<Imported, TransferError> {
        let path = path.as_ref().to_owned();
        let options = options.clone();
        let lease = self.lease(&path, &options);
        self.transfer(async move |client| {
            if has_age_suffix(&path) {
                let problem = "a backup that is named *.age must be encrypted, and only `quorate import` can decrypt it";
                return Err(TransferError::file(&path, problem));
            }
            let by_label =
                verify_checksum(&path).map_err(|error| TransferError::file(&path, error))?;
            let file = File::open(&path).map_err(|error| TransferError::file(&path, error))?;
            check_transactions(&client, &options).await?;
            let plan = ImportPlan { options, needs_backups: true, lease, ..ImportPlan::default() };
            let mut run = ImportRun::new(client, plan, |_| {});
            let failed = |error| import_error(&path, error);
            run.check_integrity(by_label, "the backup").map_err(failed)?;
            run.add_input(InputFile::Regular(file, 0), "the backup").await.map_err(failed)?;
            let imported = run.finish().await.map_err(failed)?;
            run.lease().finish().await;
            Ok(imported)
        })
        .await
    }

    /// Copies all keys of the [`Store`] in `dir` into the cluster. The store must be closed. It keeps its data, so you can delete it
    /// afterward.
    ///
    /// By default, a key keeps its value if that is newer than the one in the store. Repeating the call does not bring back values that
    /// the application has replaced or deleted since. It waits for any other import or undo in the cluster.
    ///
    /// ```
    /// use quorate_kv::{Config, ImportOptions, Node, Store};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (store_dir, node_dir) = (tempfile::tempdir()?, tempfile::tempdir()?);
    /// Store::open(&store_dir)?.put("cat", "meow")?;
    ///
    /// let node = Node::start(&node_dir, Config::single().without_client_api()).await?;
    /// let imported = node.import_store(&store_dir, &ImportOptions::default()).await?;
    /// assert_eq!(imported.written, 1);
    /// assert_eq!(node.get("cat").await?.as_deref(), Some(&b"meow"[..]));
    /// # node.stop().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`TransferError::File`] if `dir` has no store, or the store is open or [has lost data](Store::is_damaged). To keep the rest
    /// of such a store, copy the keys of [`Store::iter`] yourself. After other errors, some keys may have been imported, so run it again.
    pub async fn import_store(
        &self,
        dir: impl AsRef<Path>,
        options: &ImportOptions,
    ) -> Result<Imported, TransferError> {
        let dir = dir.as_ref().to_owned();
        let options = options.clone();
        let mut lease = self.lease(&dir, &options);
        self.transfer(async move |client| {
            // Opening would create an empty store at a mistyped path.
            if !is_store(&dir) {
                return Err(TransferError::file(&dir, "it is not the directory of a Store"));
            }
            let store = Store::open(&dir).map_err(|error| TransferError::file(&dir, error))?;
            if store.is_damaged() {
                let problem = "the store has lost data, so keys may be missing or outdated";
                return Err(TransferError::file(&dir, problem));
            }
            check_transactions(&client, &options).await?;
            let mut records = store.iter();
            let mut import = Import::with_options(client, options);
            while let Some(record) = records.next_record() {
                lease.hold().await.map_err(TransferError::cluster)?;
                let (key, value, at) = record.map_err(|error| TransferError::file(&dir, error))?;
                import
                    .add(Entry::new(key, Some(value), at))
                    .await
                    .map_err(TransferError::cluster)?;
            }
            let imported = import.finish().await.map_err(TransferError::cluster)?;
            lease.finish().await;
            Ok(imported)
        })
        .await
    }

    /// The task has the name that `quorate import` would give it, so either can finish it.
    fn lease(&self, source: &Path, options: &ImportOptions) -> Lease {
        let lease = self.node.client().filter(|_| !options.dry_run).map(Lease::new);
        let task = task_name("import", [Some(source)], None, &options.prefix);
        lease.unwrap_or_default().with_task(&task)
    }
}

/// The writes of an unfinished transaction could appear after the import has rolled their keys back.
async fn check_transactions(client: &Client, options: &ImportOptions) -> Result<(), TransferError> {
    if options.overwrite && !wait_for_transactions(client, &client.nodes()[0]).await {
        return Err(TransferError::cluster(
            "transactions are running or unfinished, so nothing was imported",
        ));
    }
    Ok(())
}

fn import_error(path: &Path, error: ImportError) -> TransferError {
    match error {
        ImportError::Input(InputError::Read(error)) => TransferError::file(path, error),
        ImportError::Input(InputError::Invalid { line, reason, .. }) => {
            TransferError::InvalidBackup { path: path.to_owned(), line: line as u64, reason }
        }
        ImportError::Edited(_) => TransferError::file(path, error),
        ImportError::Transfer(error) => TransferError::cluster(error),
        error => TransferError::cluster(error),
    }
}

#[cfg(test)]
mod tests {
    use std::{error::Error, fs};

    use super::*;
    use crate::Config;

    /// Changes the first occurrence of `text` in the files under `dir`.
    fn damage(dir: &Path, text: &[u8]) {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            if path.is_dir() {
                damage(&path, text);
                continue;
            }
            let mut bytes = fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(text.len()).position(|it| it == text) {
                bytes[at] ^= 1;
                fs::write(path, bytes).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn nothing_is_imported_from_a_store_that_has_lost_data() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("store");
        let store = Store::open(&path).unwrap();
        for (key, value) in [("cat", "old"), ("cat", "lost value"), ("dog", "woof"), ("cow", "moo")]
        {
            store.put(key, value).unwrap();
        }
        drop(store);
        damage(&path, b"lost value");

        let config = Config::single().without_client_api();
        let node = Node::start(dir.path().join("node"), config).await.unwrap();
        // Opening the store must not hide the loss from a second attempt.
        for _ in 0..2 {
            let error = node.import_store(&path, &ImportOptions::default()).await.unwrap_err();
            assert!(error.source().unwrap().to_string().contains("lost data"), "{error:?}");
        }
        assert_eq!(node.get("dog").await.unwrap(), None);
    }
}
