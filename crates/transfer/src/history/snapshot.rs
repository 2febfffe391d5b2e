//! A consistent snapshot of a running cluster. It runs a follower that writes to temporary files, and stops as soon as one
//! second can be restored.

use std::{
    cell::Cell,
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
    time::Duration,
};

use quorate_history::internal::{BaseBounds, Follower, FollowerOptions, HistoryRecords, Notice};
use quorate_record::Timestamp;
use tokio::time::timeout;

use super::{
    ArchiveError, Source,
    replay::{KeyValues, Replay, States, is_live, scratch},
    session::{BaseWriter, Event, ExportError, Session, now},
};
use crate::{Entry, Exported, entry::exported_values, tape::Tape};

/// Shorter than for an archive, because a snapshot has to wait for four passes.
const PASS_INTERVAL: Duration = Duration::from_millis(200);
const FILE_BYTES: usize = 8 << 20;
/// The nodes keep their logs for this long after the backup has ended.
const HOLD: Duration = Duration::from_secs(60);
/// The snapshot fails if it cannot read enough logs to begin within this time after its first failed pass. That pass may
/// have waited for addresses that the next one avoids.
const START_PATIENCE: Duration = Duration::from_secs(1);
/// The snapshot fails if its chain does not advance for this long. It allows for a node to restart and release its locks.
const MAX_STALL: Duration = Duration::from_secs(20);
const CHUNK_BYTES: usize = 64 << 10;

/// Why there is no snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The cluster cannot be followed now. An ordinary export may still work.
    #[error("{0}")]
    NotFollowed(String),
    /// The export has failed.
    #[error("{0}")]
    Export(String),
    /// The temporary files cannot be used.
    #[error(transparent)]
    Scratch(#[from] ArchiveError),
}

/// All values of a cluster at one second.
pub struct Snapshot {
    /// The second, in Unix time. It is later than the start of [`take`](Self::take).
    pub at_s: u64,
    states: States,
}

/// Adds the lines of the export to a [`Replay`].
struct ReplayWriter<'a> {
    replay: Replay,
    progress: &'a Cell<Exported>,
}

impl BaseWriter for ReplayWriter<'_> {
    type Finished = Replay;

    fn write_lines(&mut self, lines: &[u8], done: Exported) -> io::Result<()> {
        self.progress.set(done);
        lines.split_inclusive(|byte| *byte == b'\n').try_for_each(|line| {
            let (key, values) = exported_values(line).map_err(io::Error::other)?;
            self.replay.add_base(&key, values)
        })
    }

    async fn finish(self, _: Exported) -> io::Result<Replay> {
        Ok(self.replay)
    }
}

impl Snapshot {
    /// Follows the cluster while it is exported, with temporary files in `directory`. `progress` gets the size of the export.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub async fn take(
        source: &impl Source,
        directory: &Path,
        mut progress: impl FnMut(Exported),
    ) -> Result<Self, SnapshotError> {
        let options = FollowerOptions {
            pass_interval: PASS_INTERVAL,
            file_interval: Duration::ZERO,
            file_bytes: FILE_BYTES,
            hold: HOLD,
            ..FollowerOptions::new(RandomState::new().hash_one(directory))
        };
        let exported = Cell::default();
        let mut session = Session::new(source, Follower::new(options, None, None, now()));
        let (mut changes, mut replay, mut bounds) = (Tape::new(directory), None, None);
        let (mut complete, mut advanced_at, mut reason) = (Timestamp::ZERO, now(), None);
        let mut first_failed_at = None;
        loop {
            progress(exported.get());
            if now() >= advanced_at + MAX_STALL {
                let reason = reason.unwrap_or_else(|| {
                    "a lock or hints hold back the logs of too many nodes".into()
                });
                return Err(SnapshotError::NotFollowed(reason));
            }
            let Ok(event) = timeout(PASS_INTERVAL, session.next()).await else { continue };
            let batch = match event {
                Event::NeedsBase => {
                    session.export(Ok(ReplayWriter {
                        replay: Replay::new(directory),
                        progress: &exported,
                    }));
                    continue;
                }
                Event::Exported(base, _) => {
                    replay = Some(base);
                    continue;
                }
                Event::ExportFailed(ExportError::Output(error)) => {
                    return Err(scratch(directory)(error).into());
                }
                Event::ExportFailed(error) => return Err(SnapshotError::Export(error.to_string())),
                Event::Notice(Notice::ChainEnded(why)) => {
                    return Err(SnapshotError::NotFollowed(why.to_string()));
                }
                Event::Notice(Notice::Unread(nodes)) => {
                    let why = session.failures.explain_unread(&nodes);
                    let deadline = *first_failed_at.get_or_insert_with(now) + START_PATIENCE;
                    if session.follower.chain().is_none() && now() >= deadline {
                        return Err(SnapshotError::NotFollowed(why));
                    }
                    reason = Some(why);
                    continue;
                }
                Event::Notice(Notice::HeldBack) => continue,
                Event::Save(batch) => batch,
            };
            changes.push(&batch.records).map_err(scratch(directory))?;
            if batch.chain.complete > complete {
                (complete, advanced_at, reason) = (batch.chain.complete, now(), None);
            }
            bounds = bounds.or(batch.base);
            let Some(BaseBounds { since, end }) = bounds else { continue };
            let second = end.wall_ms() / 1_000 + 1;
            let cut = Timestamp::from_wall_ms(1_000 * second);
            if let Some(mut replay) = replay.take_if(|_| complete >= cut) {
                (replay.since, replay.cuts) = (since, vec![cut]);
                add_changes(changes, &mut replay).map_err(scratch(directory))?;
                let at_s = second.saturating_add_signed(batch.chain.ahead_s.saturating_neg());
                return Ok(Self { at_s, states: replay.finish()? });
            }
        }
    }

    /// Returns the next lines in the format of an [`export`](crate::export), and adds them to `done`.
    ///
    /// # Errors
    /// [`ArchiveError::Scratch`].
    pub fn next_lines(&mut self, done: &mut Exported) -> Result<Option<Vec<u8>>, ArchiveError> {
        let (mut lines, now_ms) = (Vec::new(), 1_000 * self.at_s);
        while lines.len() < CHUNK_BYTES
            && let Some(KeyValues { key, mut at, .. }) = self.states.next()?
        {
            let mut values = at.remove(0);
            values.retain(|it| is_live(it, now_ms));
            if let Some((entry, version)) = Entry::of_siblings(key, values) {
                lines.extend(entry.to_line(&version));
                done.values += 1;
            }
        }
        done.bytes += lines.len() as u64;
        Ok(Some(lines).filter(|lines| !lines.is_empty()))
    }
}

fn add_changes(changes: Tape, replay: &mut Replay) -> io::Result<()> {
    let mut batches = changes.finish()?.items();
    while let Some(records) = batches.next()? {
        for decoded in HistoryRecords(records) {
            let (key, record, encoded) = decoded.ok_or(io::ErrorKind::InvalidData)?;
            replay.add_change(&key, &record, &encoded)?;
        }
    }
    Ok(())
}
