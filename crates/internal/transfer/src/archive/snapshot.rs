//! A consistent snapshot of a running cluster. It runs a follower that writes to temporary files, and stops as soon as one
//! second can be restored.

use std::{
    cell::{Cell, RefCell},
    hash::{BuildHasher, RandomState},
    io,
    path::Path,
    time::Duration,
};

use bytes::Bytes;
use quorate_history::{BaseBounds, Follower, FollowerOptions, HistoryRecords, Notice, page_of};
use quorate_protocol::{is_marker, root_of, serves_trees};
use quorate_record::{Key, Sibling, Timestamp};
use quorate_tree::Cursor;
use tokio::time::timeout;

use super::{
    ArchiveError, Selection, Source,
    replay::{KeyValues, Replay, States, is_live, scratch},
    session::{BaseWriter, Event, ExportError, Session, now},
    sorter::decode,
};
use crate::{
    Entry, Exported,
    collection::{lines::PartLines, pages::PageFile},
    entry::BaseLine,
    tape::Tape,
};

/// Shorter than for an archive, because a snapshot has to wait for four passes.
const PASS_INTERVAL: Duration = Duration::from_millis(200);
const FILE_BYTES: usize = 8 << 20;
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

/// The selected values of a cluster at one second.
pub struct Snapshot {
    /// The second, in Unix time. It is later than the start of [`take`](Self::take).
    pub at_s: u64,
    /// The keys of the collections so far that have lost pages.
    pub partial: Vec<Key>,
    states: States,
    selection: Selection,
    /// The large collection whose lines have begun, with its root.
    open: Option<(PartLines, Cursor, Key, Sibling)>,
}

/// Adds the lines of the export to a [`Replay`].
struct ReplayWriter<'a> {
    replay: Replay,
    /// Shared with the changes, which have some of the same pages.
    pages: &'a RefCell<PageFile>,
    progress: &'a Cell<Exported>,
}

impl BaseWriter for ReplayWriter<'_> {
    type Finished = Replay;

    fn write_lines(&mut self, lines: &[u8], done: Exported) -> io::Result<()> {
        self.progress.set(done);
        lines.split_inclusive(|byte| *byte == b'\n').try_for_each(|line| {
            match BaseLine::parse(line).map_err(io::Error::other)? {
                BaseLine::Values(key, values) => self.replay.add_base(&key, values),
                BaseLine::Page(address, page) => self.pages.borrow_mut().insert(address, &page),
            }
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
        selection: &Selection,
        directory: &Path,
        mut progress: impl FnMut(Exported),
    ) -> Result<Self, SnapshotError> {
        let options = FollowerOptions {
            pass_interval: PASS_INTERVAL,
            file_interval: Duration::ZERO,
            file_bytes: FILE_BYTES,
            hold: quorate_protocol::BACKUP_LOG_HOLD,
            ..FollowerOptions::new(RandomState::new().hash_one(directory))
        };
        let exported = Cell::default();
        let pages = RefCell::new(PageFile::new(directory));
        let mut session = Session::new(source, Follower::new(options, None, None, now()));
        let mut changes = Tape::new(directory);
        let mut replay = None;
        let mut bounds = None;
        let mut complete = Timestamp::ZERO;
        let mut advanced_at = now();
        let mut reason = None;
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
                Event::Connected => continue,
                Event::NeedsBase => {
                    session.export(Ok(ReplayWriter {
                        replay: Replay::new(directory),
                        pages: &pages,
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
            store_changes(&batch.records, &mut changes, &mut pages.borrow_mut())
                .map_err(scratch(directory))?;
            if batch.chain.complete > complete {
                complete = batch.chain.complete;
                advanced_at = now();
                reason = None;
            }
            bounds = bounds.or(batch.base);
            let Some(BaseBounds { since, end }) = bounds else { continue };
            let second = end.wall_ms() / 1_000 + 1;
            let cut = Timestamp::from_wall_ms(1_000 * second);
            if let Some(mut replay) = replay.take_if(|_| complete >= cut) {
                replay.since = since;
                replay.cuts = vec![cut];
                replay.trees.pages = pages.replace(PageFile::new(directory));
                add_changes(changes, &mut replay).map_err(scratch(directory))?;
                let at_s = second.saturating_add_signed(batch.chain.ahead_s.saturating_neg());
                return Ok(Self {
                    at_s,
                    partial: Vec::new(),
                    states: replay.finish()?,
                    selection: selection.clone(),
                    open: None,
                });
            }
        }
    }

    /// Returns the next lines in the format of an [`export`](crate::export), and adds them to `done`.
    ///
    /// # Errors
    /// [`ArchiveError::Scratch`].
    pub fn next_lines(&mut self, done: &mut Exported) -> Result<Option<Vec<u8>>, ArchiveError> {
        let mut lines = Vec::new();
        while lines.len() < CHUNK_BYTES {
            let next = if self.open.is_some() {
                self.continue_collection(done)
            } else {
                match self.states.next()? {
                    Some(values) if !self.selection.contains(&values.key) => continue,
                    Some(values) => self.begin_key(values, done),
                    None => break,
                }
            };
            lines.extend(next.map_err(scratch(&self.states.directory))?);
        }
        done.bytes += lines.len() as u64;
        Ok(Some(lines).filter(|lines| !lines.is_empty()))
    }

    /// Returns the line of a key, unless it has no value or a large collection.
    fn begin_key(
        &mut self,
        KeyValues { key, mut at, .. }: KeyValues,
        done: &mut Exported,
    ) -> io::Result<Vec<u8>> {
        let mut values = at.remove(0);
        values.retain(|it| is_live(it, 1_000 * self.at_s));
        if let Some(root) = values.first().and_then(root_of) {
            let Some(flat) = self.states.trees.flat_form(&root)? else {
                self.open =
                    Some((PartLines::new(key.clone()), Cursor::new(root), key, values.remove(0)));
                return Ok(Vec::new());
            };
            values[0].value = flat;
        }
        let line = Entry::of_siblings(key, values).map(|(entry, version)| entry.to_line(&version));
        done.values += u64::from(line.is_some());
        Ok(line.unwrap_or_default())
    }

    fn continue_collection(&mut self, done: &mut Exported) -> io::Result<Vec<u8>> {
        let (lines, cursor, ..) = self.open.as_mut().expect("one has begun");
        if let Some(part) = self.states.trees.pages.next_part(cursor)? {
            return Ok(lines.part(part));
        }
        let (lines, cursor, key, root) = self.open.take().expect("one has begun");
        self.partial.extend((cursor.lost_elements() > 0).then_some(key));
        done.values += 1;
        Ok(lines.end(root, cursor.lost_elements()))
    }
}

/// Stores each record in one of the files. All pages are kept, because the final roots are not known yet.
fn store_changes(records: &Bytes, changes: &mut Tape, pages: &mut PageFile) -> io::Result<()> {
    HistoryRecords(records.clone()).try_for_each(|decoded| {
        let (key, record, encoded) = decoded.ok_or(io::ErrorKind::InvalidData)?;
        match page_of(&key, &record) {
            Some((address, page)) => pages.insert(address, &page),
            None if serves_trees(&key) || is_marker(&key) => Ok(()),
            None => changes.push(&encoded),
        }
    })
}

fn add_changes(changes: Tape, replay: &mut Replay) -> io::Result<()> {
    let mut records = changes.finish()?.items();
    while let Some(encoded) = records.next()? {
        let (key, record) = decode(&encoded)?;
        replay.add_change(&key, &record, &encoded)?;
    }
    Ok(())
}
