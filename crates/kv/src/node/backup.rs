//! Writes all values of the cluster to a file, in the format of `quorate backup --all`.

use std::{
    fs::File,
    io::{self, Write},
    path::Path,
    sync::Arc,
};

use quorate_client::{
    Client,
    internal::{ClusterView, Quorum, get_json, report_backup},
};
use quorate_transfer::{BackupLine, export_listed};
use tempfile::NamedTempFile;

use super::{Node, TransferError};
use crate::store::wall_ms;

/// The options of [`Node::backup`].
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// Whether to replace an existing file, once the new backup is complete. By default, an existing file is an error.
    pub replace: bool,
}

/// A backup that has been written.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The number of keys.
    pub values: u64,
    /// The size of the file, in bytes.
    pub bytes: u64,
}

impl Node {
    /// Writes all keys of the cluster to the file `path`, like `quorate backup --all`. Load it with
    /// [`import_backup`](Self::import_backup) or `quorate import`.
    ///
    /// The file is readable only by its owner, and gets its name only when it is complete and synced. The cluster records the time of
    /// the backup for its status and metrics.
    ///
    /// This is not a point-in-time snapshot: concurrent writes, and parts of concurrent transactions, may or may not be included.
    ///
    /// # Errors
    /// [`TransferError`] if the file cannot be written, or so many nodes are down that keys could be missing.
    pub async fn backup(
        &self,
        path: impl AsRef<Path>,
        options: &BackupOptions,
    ) -> Result<Backup, TransferError> {
        let (path, options) = (path.as_ref().to_owned(), options.clone());
        self.transfer(async move |client| write_file(&client, &path, &options).await).await
    }
}

async fn write_file(
    client: &Arc<Client>,
    path: &Path,
    options: &BackupOptions,
) -> Result<Backup, TransferError> {
    let failed = |error: io::Error| TransferError::file(path, error);
    if !options.replace && path.exists() {
        return Err(failed(io::ErrorKind::AlreadyExists.into()));
    }
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = NamedTempFile::with_suffix_in(".partial", dir).map_err(failed)?;

    let values = write_lines(client, &mut file).await.map_err(|error| match error {
        quorate_transfer::TransferError::Output(error) => failed(error),
        error => TransferError::cluster(error),
    })?;

    let finish = || {
        file.as_file().sync_all()?;
        let file = if options.replace { file.persist(path) } else { file.persist_noclobber(path) }?;
        File::open(dir)?.sync_all()?;
        Ok(file.metadata()?.len())
    };
    let bytes = finish().map_err(failed)?;
    if let Err(error) = report_backup(client, &client.nodes()[0]).await {
        tracing::warn!(%error, "the backup is complete, but the cluster has not recorded its time");
    }
    Ok(Backup { values, bytes })
}

/// Writes the header, the values and the trailer, and returns the number of values.
async fn write_lines(
    client: &Arc<Client>,
    output: &mut impl Write,
) -> Result<u64, quorate_transfer::TransferError> {
    use quorate_transfer::TransferError::{Client, Output};

    let cluster: ClusterView = get_json(client, &client.nodes()[0], "/cluster")
        .await
        .map_err(|source| Client { what: "cannot get the list of nodes".to_owned(), source })?;
    let (Quorum { n, r, w }, nodes) = (cluster.quorum, cluster.nodes.len());
    // With overlapping quorums, a list that is complete has seen every acknowledged write.
    let spare = if r + w > n { nodes } else { w.saturating_sub(1) };

    output.write_all(&BackupLine::BackupBeganMs(wall_ms()).to_line()).map_err(Output)?;
    let done = export_listed(client, nodes, spare, b"", |lines, _| output.write_all(lines)).await?;
    output.write_all(&BackupLine::BackupValues(done.values).to_line()).map_err(Output)?;
    Ok(done.values)
}
