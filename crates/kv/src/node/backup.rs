//! Writes all values of the cluster to a file, in the format of `quorate backup --all`.

use std::{
    error::Error,
    io::{self, Write},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use quorate_client::{
    Client,
    internal::{ClusterView, Quorum, get_json, read_log, report_backup},
};
use quorate_record::NodeId;
use quorate_transfer::{
    BackupLine, Exported, export_listed,
    internal::{ArchiveError, Snapshot, SnapshotError, Source, SourceError},
};
use tempfile::NamedTempFile;

use super::{Node, TransferError};
use crate::store::wall_ms;

/// The options of [`Node::backup`].
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// Whether to replace an existing file, once the new backup is complete. By default, an existing file is an error.
    pub replace: bool,
    /// Whether to export at once, instead of waiting some seconds for a consistent state. Concurrent writes, and parts of concurrent
    /// transactions, may then be included or not.
    pub quick: bool,
}

/// A backup that has been written.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The number of keys.
    pub values: u64,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// The second whose state the file has. It is `None` with [`BackupOptions::quick`], before an upgrade is finished, and if too many
    /// nodes were down.
    pub as_of: Option<SystemTime>,
}

impl Node {
    /// Writes all keys of the cluster to the file `path`, like `quorate backup --all`. Load it with
    /// [`import_backup`](Self::import_backup) or `quorate import`.
    ///
    /// The file is readable only by its owner, and gets its name only when it is complete and synced. The cluster records the time of
    /// the backup for its status and metrics.
    ///
    /// It has the state of [one second](Backup::as_of) after the call, with all or none of each transaction. Meanwhile, the directory
    /// needs room for a second copy of the data.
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

    let cluster = OwnCluster(client);
    let snapshot = if options.quick { None } else { cluster.snapshot(dir).await? };
    let (values, at_s) =
        write_lines(&cluster, snapshot, &mut file).await.map_err(|error| match error {
            ArchiveError::Transfer(quorate_transfer::TransferError::Output(error))
            | ArchiveError::Scratch { source: error, .. } => failed(error),
            error => TransferError::cluster(error),
        })?;

    let finish = || {
        file.as_file().sync_all()?;
        let file = if options.replace { file.persist(path) } else { file.persist_noclobber(path) }?;
        quorate_transfer::internal::sync_directory_if_supported(dir)?;
        Ok(file.metadata()?.len())
    };
    let bytes = finish().map_err(failed)?;
    if let Err(error) = report_backup(client, &client.nodes()[0]).await {
        tracing::warn!(%error, "the backup is complete, but the cluster has not recorded its time");
    }
    Ok(Backup { values, bytes, as_of: at_s.map(|it| UNIX_EPOCH + Duration::from_secs(it)) })
}

/// Writes the header, the values and the trailer. Returns the number of values, and their second if they belong to one.
async fn write_lines(
    cluster: &OwnCluster<'_>,
    mut snapshot: Option<Snapshot>,
    output: &mut impl Write,
) -> Result<(u64, Option<u64>), ArchiveError> {
    let mut write = |lines: &[u8]| output.write_all(lines);
    let failed = quorate_transfer::TransferError::Output;
    let mut done = Exported::default();
    write(&BackupLine::BackupBeganMs(wall_ms()).to_line()).map_err(failed)?;
    match &mut snapshot {
        Some(snapshot) => {
            while let Some(lines) = snapshot.next_lines(&mut done)? {
                write(&lines).map_err(failed)?;
                // The backup can be cancelled here.
                tokio::task::yield_now().await;
            }
        }
        None => done = cluster.export_values(|lines, _| write(lines)).await?,
    }
    write(&BackupLine::BackupValues(done.values).to_line()).map_err(failed)?;
    Ok((done.values, snapshot.map(|it| it.at_s)))
}

/// The cluster, as a client within the process reaches it. This node relays the requests for the logs of the others.
struct OwnCluster<'a>(&'a Arc<Client>);

impl OwnCluster<'_> {
    /// Returns `None` after a warning if only an ordinary export may work.
    async fn snapshot(&self, dir: &Path) -> Result<Option<Snapshot>, TransferError> {
        match Snapshot::take(self, dir, |_| {}).await {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(SnapshotError::NotFollowed(reason)) => {
                tracing::warn!(reason, "the backup is not of one point in time");
                Ok(None)
            }
            Err(SnapshotError::Scratch(error)) => Err(TransferError::file(dir, error)),
            Err(error) => Err(TransferError::cluster(error)),
        }
    }

    async fn export_values(
        &self,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<Exported, quorate_transfer::TransferError> {
        let view = get_json(self.0, &self.0.nodes()[0], "/cluster").await;
        let view: ClusterView = view.map_err(|source| quorate_transfer::TransferError::Client {
            what: "cannot get the list of nodes".to_owned(),
            source,
        })?;
        let (Quorum { n, r, w }, nodes) = (view.quorum, view.nodes.len());
        // With overlapping quorums, a list that is complete has seen every acknowledged write.
        let spare = if r + w > n { nodes } else { w.saturating_sub(1) };
        export_listed(self.0, nodes, spare, b"", sink).await
    }
}

impl Source for OwnCluster<'_> {
    async fn read_log(&self, node: Option<NodeId>, request: &[u8]) -> Result<Bytes, SourceError> {
        read_log(self.0, &self.0.nodes()[0], node, request).await.map_err(source_error)
    }

    async fn export(
        &self,
        _cluster: u64,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<Exported, SourceError> {
        self.export_values(sink).await.map_err(source_error)
    }
}

fn source_error(error: impl Error) -> SourceError {
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    SourceError { reason: format!("{error}{cause}"), is_permanent: false }
}
