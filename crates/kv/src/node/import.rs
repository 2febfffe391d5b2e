//! Loads a backup file or the data of a [`Store`] into the cluster.

use std::{
    fs::File,
    io::{BufRead, BufReader, Read},
    path::Path,
};

use quorate_transfer::{BackupLine, Entry, Import, ImportOptions, Imported};

use super::{Node, TransferError};
use crate::{Store, store::is_store};

/// JSON can need six bytes for each byte of a value, as in `\u0000`.
const MAX_LINE_BYTES: u64 = 7 * quorate_record::MAX_VALUE_BYTES as u64;

impl Node {
    /// Loads a file from [`backup`](Self::backup) or `quorate backup --all` into the cluster, like `quorate import`. The whole file is
    /// checked before anything is written.
    ///
    /// By default, a key keeps its value if that is newer than the one in the backup. [`ImportOptions::overwrite`] rolls such keys back.
    /// Keys that the backup lacks are never deleted. Run only one import at a time in a cluster.
    ///
    /// # Errors
    /// [`TransferError`]. Some keys may have been imported, so run it again.
    pub async fn import_backup(
        &self,
        path: impl AsRef<Path>,
        options: &ImportOptions,
    ) -> Result<Imported, TransferError> {
        let (path, options) = (path.as_ref().to_owned(), options.clone());
        self.transfer(async move |client| {
            let mut file = BackupFile::open(&path)?;
            while file.next_entry()?.is_some() {}
            let mut file = BackupFile::open(&path)?;
            import(Import::with_options(client, options), || file.next_entry()).await
        })
        .await
    }

    /// Copies all keys of the [`Store`] in `dir` into the cluster. The store must be closed. It keeps its data, so you can delete it
    /// afterward.
    ///
    /// By default, a key keeps its value if that is newer than the one in the store. Repeating the call does not bring back values that
    /// the application has replaced or deleted since. Run only one import at a time in a cluster.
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
    /// [`TransferError::File`] if `dir` has no store, or the store is open or has a damaged record. After any error, some keys may
    /// have been imported, so run it again.
    pub async fn import_store(
        &self,
        dir: impl AsRef<Path>,
        options: &ImportOptions,
    ) -> Result<Imported, TransferError> {
        let (dir, options) = (dir.as_ref().to_owned(), options.clone());
        self.transfer(async move |client| {
            // Opening would create an empty store at a mistyped path.
            if !is_store(&dir) {
                return Err(TransferError::file(&dir, "it is not the directory of a Store"));
            }
            let store = Store::open(&dir).map_err(|error| TransferError::file(&dir, error))?;
            if store.is_damaged() {
                tracing::warn!(
                    "the store in {} has lost data, so keys may be missing or outdated",
                    dir.display()
                );
            }
            let mut records = store.iter();
            let next_entry = || match records.next_record().transpose() {
                Ok(record) => Ok(record.map(|(key, value, at)| Entry::new(key, Some(value), at))),
                Err(error) => Err(TransferError::file(&dir, error)),
            };
            import(Import::with_options(client, options), next_entry).await
        })
        .await
    }
}

async fn import(
    mut import: Import,
    mut next_entry: impl FnMut() -> Result<Option<Entry>, TransferError>,
) -> Result<Imported, TransferError> {
    while let Some(entry) = next_entry()? {
        import.add(entry).await.map_err(TransferError::cluster)?;
    }
    import.finish().await.map_err(TransferError::cluster)
}

/// Reads the entries between the header and the trailer of a backup.
struct BackupFile<'a> {
    path: &'a Path,
    input: BufReader<File>,
    /// The current line, and its number from 1.
    text: Vec<u8>,
    line: u64,
}

impl<'a> BackupFile<'a> {
    fn open(path: &'a Path) -> Result<Self, TransferError> {
        let input = File::open(path).map_err(|error| TransferError::file(path, error))?;
        let mut file = Self { path, input: BufReader::new(input), text: Vec::new(), line: 0 };
        file.read_line()?;
        match BackupLine::from_line(&file.text) {
            Some(BackupLine::BackupBeganMs(_)) => Ok(file),
            _ => Err(file.invalid("this is not the header of a backup")),
        }
    }

    /// Returns `None` after the last entry of a complete backup.
    fn next_entry(&mut self) -> Result<Option<Entry>, TransferError> {
        if !self.read_line()? {
            return Err(self.invalid("the backup is truncated"));
        }
        let Some(BackupLine::BackupValues(count)) = BackupLine::from_line(&self.text) else {
            let entry = Entry::from_line(&self.text);
            return entry.map(Some).map_err(|error| {
                self.invalid(&format!("the backup is truncated or damaged: {error}"))
            });
        };
        let values = self.line - 2;
        if values != count {
            return Err(
                self.invalid(&format!("the file has {values} values, but the backup had {count}"))
            );
        }
        if self.read_line()? {
            Err(self.invalid("data follows the end of the backup"))
        } else {
            Ok(None)
        }
    }

    /// Returns `false` at the end of the file.
    fn read_line(&mut self) -> Result<bool, TransferError> {
        self.text.clear();
        self.line += 1;
        let read = (&mut self.input).take(MAX_LINE_BYTES).read_until(b'\n', &mut self.text);
        Ok(read.map_err(|error| TransferError::file(self.path, error))? > 0)
    }

    fn invalid(&self, reason: &str) -> TransferError {
        let (path, line) = (self.path.to_owned(), self.line);
        TransferError::InvalidBackup { path, line, reason: reason.to_owned() }
    }
}
