//! Writes all values of the cluster to a file, in the format of `quorate backup --all`.

use std::{
    error::Error,
    io,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use quorate_client::{
    Client,
    internal::{ClusterView, get_json, read_log, report_backup},
};
use quorate_record::NodeId;
use quorate_transfer::{
    BackedUp, BackupError, BackupPlan, BackupSource, BackupWriter, Export, Exported, Output,
    SnapshotError, Source, SourceError, has_age_suffix, spare_for_listings,
    warn_of_misleading_name,
};

use super::{Node, TransferError};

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
    /// The second whose state the file has. It is `None` with [`BackupOptions::quick`].
    pub as_of: Option<SystemTime>,
}

impl Node {
    /// Writes all keys of the cluster to the file `path`, like `quorate backup --all`. Load it with
    /// [`import_backup`](Self::import_backup) or `quorate import`.
    ///
    /// The file is readable only by its owner, and gets its name only when it is complete and synced. It is not encrypted, so its name
    /// cannot end in `.age`. The cluster records the time of the backup for its status and metrics.
    ///
    /// It has the state of [one second](Backup::as_of) after the call, with all or none of each transaction. Meanwhile, the directory
    /// needs room for a second copy of the data.
    ///
    /// # Errors
    /// [`TransferError`] if the file cannot be written, or too many nodes are down. If they only prevent a consistent state, a backup with
    /// [`BackupOptions::quick`] still works. If a Redis collection has lost pages, the error names its key, and the file has everything else.
    pub async fn backup(
        &self,
        path: impl AsRef<Path>,
        options: &BackupOptions,
    ) -> Result<Backup, TransferError> {
        let path = path.as_ref().to_owned();
        let options = options.clone();
        self.transfer(async move |client| write_file(&client, &path, &options).await).await
    }
}

async fn write_file(
    client: &Arc<Client>,
    path: &Path,
    options: &BackupOptions,
) -> Result<Backup, TransferError> {
    let failed = |error: io::Error| TransferError::file(path, error);
    if has_age_suffix(path) {
        return Err(TransferError::file(
            path,
            "the backup is not encrypted, so its name cannot end in .age",
        ));
    }
    let mut output = Output::regular_file(path, options.replace).map_err(failed)?;
    warn_of_misleading_name(path);
    let dir = output.directory().expect("it is a regular file").to_owned();
    let plan = BackupPlan { is_quick: options.quick, scratch: &dir, other_scratch: None };
    let writer = BackupWriter::begin(&mut output).map_err(failed)?;
    let written = writer.finish(&OwnCluster(client), plan, &mut |_| {}).await;
    let BackedUp { values, bytes, at_s, partial } = written.map_err(|error| match error {
        BackupError::Output(error) => failed(error),
        BackupError::Scratch(error) | BackupError::Inconsistent(SnapshotError::Scratch(error)) => {
            TransferError::file(&dir, error)
        }
        error => TransferError::cluster(error),
    })?;
    output.finish().map_err(failed)?;
    quorate_transfer::TransferError::check_lost_pages(&partial).map_err(TransferError::cluster)?;
    if let Err(error) = report_backup(client, &client.nodes()[0]).await {
        tracing::warn!(%error, "the backup is complete, but the cluster has not recorded its time");
    }
    Ok(Backup { values, bytes, as_of: at_s.map(|it| UNIX_EPOCH + Duration::from_secs(it)) })
}

/// The cluster, as a client within the process reaches it. This node relays the requests for the logs of the others.
struct OwnCluster<'a>(&'a Arc<Client>);

impl OwnCluster<'_> {
    /// The number of nodes, and how many may be unreachable.
    async fn nodes(&self) -> Result<(usize, usize), SourceError> {
        let ClusterView { nodes, quorum, .. } = self.view().await?;
        Ok((nodes.len(), spare_for_listings(nodes.len(), &quorum)))
    }

    async fn view(&self) -> Result<ClusterView, SourceError> {
        get_json(self.0, &self.0.nodes()[0], "/cluster").await.map_err(source_error)
    }
}

impl BackupSource for OwnCluster<'_> {
    async fn export_quickly(
        &self,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<(Exported, Vec<quorate_record::Key>), SourceError> {
        let mut export = Export::new(self.0, b"", sink);
        let (nodes, spare) = self.nodes().await?;
        let done = export.read_listings(nodes, spare).await.map_err(source_error)?;
        Ok((done, export.partial_keys().to_vec()))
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
        let mut export = Export::new(self.0, b"", sink);
        let (nodes, spare) = self.nodes().await?;
        let base = export.read_base(nodes, spare, async |it| it.read_listings(nodes, spare).await);
        base.await.map_err(source_error)
    }
}

fn source_error(error: impl Error) -> SourceError {
    let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
    SourceError { reason: format!("{error}{cause}"), is_permanent: false }
}
