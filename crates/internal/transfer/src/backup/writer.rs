//! Writes a backup with the values of one second, for `quorate backup --all`, `quorate export` and `Node::backup`.
//!
//! A file does not show whether its transactions are whole. Only a quick backup may therefore be one in which they are not.

use std::{
    io::{self, Write},
    path::Path,
};

use quorate_client::Client;
use quorate_record::Key;

use crate::{
    Exported,
    archive::{ArchiveError, Selection, Snapshot, SnapshotError, Source, SourceError},
    backup_format::{BackupLine, Trailer, checksum::Checksum, json_line},
    entry::now_ms,
    export::transaction::{TransactionReadError, read_lines},
};

/// A cluster that can be backed up.
#[expect(async_fn_in_trait, reason = "a backup runs on one thread")]
pub trait BackupSource: Source {
    /// Exports the keys as they are, without reading any log. `sink` gets whole lines. Also returns the keys of the collections that have
    /// lost pages.
    async fn export_quickly(
        &self,
        sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
    ) -> Result<(Exported, Vec<Key>), SourceError>;

    /// The keys that the source exports. Its logs also have the changes of other keys.
    fn selection(&self) -> Selection {
        Selection::default()
    }
}

/// The options of a [`BackupWriter`].
#[derive(Clone, Copy, Debug)]
pub struct BackupPlan<'a> {
    /// Whether to export at once, possibly with parts of transactions.
    pub is_quick: bool,
    /// The directory for temporary files.
    pub scratch: &'a Path,
    /// The directory to try if `scratch` cannot be used.
    pub other_scratch: Option<&'a Path>,
}

/// A backup whose trailer has been written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackedUp {
    /// The number of keys.
    pub values: u64,
    /// The size of all lines.
    pub bytes: u64,
    /// The second that the values belong to, in Unix time, if there is one.
    pub at_s: Option<u64>,
    /// The keys of the collections that have lost pages. The backup has their other elements, and must not count as complete.
    pub partial: Vec<Key>,
}

/// Why a backup has no trailer.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The output cannot be written.
    #[error(transparent)]
    Output(#[from] io::Error),
    /// There is no snapshot. A quick backup may still work.
    #[error("cannot take a consistent backup")]
    Inconsistent(#[source] SnapshotError),
    /// The keys cannot be read in one transaction. A quick backup may still work.
    #[error(transparent)]
    Transaction(#[from] TransactionReadError),
    /// The temporary files of the snapshot cannot be read.
    #[error(transparent)]
    Scratch(#[from] ArchiveError),
    /// The cluster cannot be exported.
    #[error(transparent)]
    Source(#[from] SourceError),
}

/// A backup whose header has been written.
pub struct BackupWriter<'a> {
    output: &'a mut dyn Write,
    bytes: u64,
    checksum: Checksum,
}

impl<'a> BackupWriter<'a> {
    /// Writes the header. Call this before anything else can fail: the reader of a pipe then gets a truncated backup, which an
    /// import rejects, instead of an empty stream.
    pub fn begin(output: &'a mut dyn Write) -> io::Result<Self> {
        let mut writer = Self { output, bytes: 0, checksum: Checksum::default() };
        writer.write(&BackupLine::BackupBeganMs(now_ms()).to_line())?;
        Ok(writer)
    }

    /// Writes the values and the trailer.
    pub async fn finish(
        mut self,
        source: &impl BackupSource,
        plan: BackupPlan<'_>,
        progress: &mut dyn FnMut(Exported),
    ) -> Result<BackedUp, BackupError> {
        let mut snapshot =
            if plan.is_quick { None } else { Some(snapshot(source, plan, progress).await?) };
        let (mut done, partial);
        if let Some(snapshot) = &mut snapshot {
            done = Exported::default();
            while let Some(lines) = snapshot.next_lines(&mut done)? {
                self.write(&lines)?;
                progress(done);
                // The backup can be cancelled here.
                tokio::task::yield_now().await;
            }
            partial = std::mem::take(&mut snapshot.partial);
        } else {
            (done, partial) = self.export(source, progress).await?;
        }
        self.write(&self.trailer(done.values))?;
        Ok(BackedUp {
            values: done.values,
            bytes: self.bytes,
            at_s: snapshot.map(|it| it.at_s),
            partial,
        })
    }

    /// Like [`finish`](Self::finish), but needs only a client token for the selected keys, which must fit into one transaction.
    pub async fn finish_as_client(
        mut self,
        client: &Client,
        selection: &Selection,
    ) -> Result<BackedUp, BackupError> {
        let lines = read_lines(client, selection).await?;
        self.write(&lines.concat())?;
        let values = lines.len() as u64;
        self.write(&self.trailer(values))?;
        Ok(BackedUp { values, bytes: self.bytes, at_s: None, partial: Vec::new() })
    }

    fn trailer(&self, values: u64) -> Vec<u8> {
        json_line(&Trailer { backup_values: values, checksum: self.checksum.to_hex() })
    }

    async fn export(
        &mut self,
        source: &impl BackupSource,
        progress: &mut dyn FnMut(Exported),
    ) -> Result<(Exported, Vec<Key>), BackupError> {
        // The source would report a failed write as its own error.
        let mut write_error = None;
        let sink = |lines: &[u8], done| {
            progress(done);
            self.write(lines).map_err(|error| write_error.insert(error).kind().into())
        };
        let exported = source.export_quickly(sink).await;
        exported.map_err(|error| write_error.map_or(error.into(), BackupError::Output))
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        self.bytes += lines.len() as u64;
        self.checksum.update(lines);
        self.output.write_all(lines)
    }
}

async fn snapshot(
    source: &impl BackupSource,
    plan: BackupPlan<'_>,
    progress: &mut dyn FnMut(Exported),
) -> Result<Snapshot, BackupError> {
    let mut taken = Snapshot::take(source, &source.selection(), plan.scratch, &mut *progress).await;
    if let (Err(SnapshotError::Scratch(_)), Some(other)) = (&taken, plan.other_scratch) {
        taken = Snapshot::take(source, &source.selection(), other, progress).await;
    }
    match taken {
        Ok(snapshot) => Ok(snapshot),
        Err(SnapshotError::Export(reason)) => {
            Err(SourceError { reason, is_permanent: false }.into())
        }
        Err(error) => Err(BackupError::Inconsistent(error)),
    }
}

#[cfg(test)]
mod tests {

    use std::assert_matches;

    use bytes::Bytes;
    use quorate_record::NodeId;

    use super::*;

    /// A cluster that can be exported, but not followed.
    struct WithoutLogs;

    impl Source for WithoutLogs {
        async fn read_log(&self, _: Option<NodeId>, _: &[u8]) -> Result<Bytes, SourceError> {
            Err(SourceError { reason: "down".into(), is_permanent: false })
        }

        async fn export(
            &self,
            _: u64,
            sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
        ) -> Result<Exported, SourceError> {
            Ok(self.export_quickly(sink).await?.0)
        }
    }

    impl BackupSource for WithoutLogs {
        async fn export_quickly(
            &self,
            mut sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
        ) -> Result<(Exported, Vec<Key>), SourceError> {
            let done = Exported { values: 1, bytes: 100, is_partial: false };
            let written = sink(&[b'\n'; 100], done).map(|()| (done, Vec::new()));
            written.map_err(|error| SourceError { reason: error.to_string(), is_permanent: false })
        }
    }

    async fn back_up(is_quick: bool, room_bytes: usize) -> Result<BackedUp, BackupError> {
        let directory = tempfile::tempdir().unwrap();
        let mut output = vec![0; room_bytes];
        let plan = BackupPlan { is_quick, scratch: directory.path(), other_scratch: None };
        let source = WithoutLogs;
        let result =
            BackupWriter::begin(&mut &mut output[..])?.finish(&source, plan, &mut |_| {}).await;
        let output = String::from_utf8_lossy(&output);
        assert_eq!(output.contains("backup_values"), result.is_ok());
        assert_eq!(output.contains("checksum"), result.is_ok());
        result
    }

    #[tokio::test]
    async fn only_a_quick_backup_can_have_parts_of_transactions() {
        assert_eq!(back_up(true, 1_000).await.unwrap().at_s, None);
        let result = back_up(false, 1_000).await;
        assert_matches!(result, Err(BackupError::Inconsistent(_)));
    }

    #[tokio::test]
    async fn a_full_output_is_not_an_error_of_the_cluster() {
        assert_matches!(back_up(true, 50).await, Err(BackupError::Output(_)));
    }
}
