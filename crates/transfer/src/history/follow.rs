//! Writes an archive: saves a follower's batches and bases as files, and deletes old ones.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    hash::{BuildHasher, RandomState},
    io::{self, ErrorKind, Write},
    num::NonZeroUsize,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
    pin::pin,
    time::Duration,
};

use quorate_history::internal::{Batch, Follower, FollowerOptions, Notice};
use rustix::fs::{FlockOperation, flock};
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::{
    Archive, ArchiveError, Source,
    files::{BaseFile, FileHeader, Name, NewBase, UNFINISHED_PREFIX, unfinished_file},
    session::{Event, Session, now},
};

pub(super) const LOCK_FILE: &str = "lock";
/// The pause after a file could not be written. The nodes keep their logs meanwhile.
const SAVE_RETRY: Duration = Duration::from_secs(5);
/// A new cluster needs a moment to enable its features, so even a permanent error is retried for this long.
const START_PATIENCE: Duration = Duration::from_secs(3);

/// Something that the operator of a follower should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowEvent {
    /// The archive can restore the seconds up to this Unix time.
    Restorable(u64),
    /// The export of a base has begun.
    BaseBegun,
    /// A base with this many values is durable.
    BaseExported(u64),
    /// The archive does not advance for this reason. The follower keeps trying.
    Stalled(String),
    /// Something has gone wrong once.
    Warning(String),
}

/// Copies the changes of a cluster into the archive in `directory` until `stop` completes. With `keep`, only that many bases remain.
///
/// # Errors
/// [`ArchiveError`] if the directory cannot be used, or if the cluster rejects the follower from the start.
pub async fn follow(
    source: &impl Source,
    directory: &Path,
    keep: Option<NonZeroUsize>,
    stop: impl Future<Output = ()>,
    mut notify: impl FnMut(FollowEvent),
) -> Result<(), ArchiveError> {
    let mut writer = Writer::open(directory, keep)?;
    writer.archive.damages().iter().for_each(|it| notify(FollowEvent::Warning(it.to_string())));
    let (mut session, started, mut stop) =
        (Session::new(source, writer.follower()), now(), pin!(stop));
    loop {
        let event = tokio::select! {
            biased;
            () = &mut stop => break,
            event = session.next() => event,
        };
        match event {
            Event::NeedsBase => {
                writer.new_base = None;
                notify(FollowEvent::BaseBegun);
                session.export(NewBase::create(directory));
            }
            Event::Exported(base, done) => {
                notify(FollowEvent::BaseExported(done.values));
                writer.new_base = Some(base);
            }
            Event::ExportFailed(error) => {
                notify(FollowEvent::Warning(format!(
                    "cannot export a base, and will retry: {error}"
                )));
            }
            Event::Save(batch) => {
                while let Err(error) = writer.save(&batch) {
                    notify(FollowEvent::Stalled(format!(
                        "cannot write to {}: {error}",
                        directory.display()
                    )));
                    tokio::select! {
                        () = &mut stop => return Ok(()),
                        () = sleep(SAVE_RETRY) => {}
                    }
                }
                if let Err(error) = writer.delete_old_files() {
                    notify(FollowEvent::Warning(format!("cannot delete old files: {error}")));
                }
                writer
                    .restorable_s()
                    .into_iter()
                    .for_each(|it| notify(FollowEvent::Restorable(it)));
            }
            Event::Notice(Notice::ChainEnded(why)) => notify(FollowEvent::Warning(format!(
                "the times until the next base cannot be restored, because {why}"
            ))),
            Event::Notice(Notice::Unread(nodes)) => {
                let reason = session.explain_unread(&nodes);
                let is_rejected = !session.has_response
                    && session.failure.as_ref().is_some_and(|it| it.is_permanent);
                match is_rejected {
                    true if now() >= started + START_PATIENCE => {
                        return Err(ArchiveError::Source(reason));
                    }
                    true => {}
                    false => notify(FollowEvent::Stalled(reason)),
                }
            }
        }
    }
    session.follower.flush();
    while let Some(event) = session.poll_event() {
        if let Event::Save(batch) = event {
            writer
                .save(&batch)
                .map_err(|source| ArchiveError::Io { path: directory.into(), source })?;
        }
    }
    Ok(())
}

/// A locked archive.
pub(super) struct Writer {
    archive: Archive,
    keep: Option<NonZeroUsize>,
    id: u64,
    /// The latest export, until a batch makes it a base.
    pub(super) new_base: Option<(NamedTempFile, BaseFile)>,
    /// That base, while its batch is being retried.
    named_base: Option<BaseFile>,
    /// Whether the chain has a base, and every file since.
    has_base: bool,
    _lock: File,
}

impl Writer {
    pub(super) fn open(directory: &Path, keep: Option<NonZeroUsize>) -> Result<Self, ArchiveError> {
        let failed = |source| ArchiveError::Io { path: directory.to_owned(), source };
        let lock = lock(directory).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock => ArchiveError::Locked(directory.to_owned()),
            _ => failed(error),
        })?;
        let archive = Archive::open_or_empty(directory)?;
        let id = archive.last.as_ref().map(|(file, _)| file.follower);
        let id = id.unwrap_or_else(|| RandomState::new().hash_one(directory) >> 16);
        let has_base = archive.catalog.current_base().is_some();
        let mut writer =
            Self { archive, keep, id, new_base: None, named_base: None, has_base, _lock: lock };
        writer.delete_leftovers().map_err(failed)?;
        Ok(writer)
    }

    /// A follower that continues after the last file, unless that is damaged.
    fn follower(&self) -> Follower {
        let catalog = &self.archive.catalog;
        let last = catalog.last().filter(|it| it.number + 1 == self.next_number());
        let base_end = last.and(catalog.current_base()).map(|base| base.end);
        Follower::new(
            FollowerOptions::new(self.id),
            last.map(|it| it.chain.clone()),
            base_end,
            now(),
        )
    }

    fn next_number(&self) -> u64 {
        self.archive.numbers().next_back().map_or(1, |last| last + 1)
    }

    /// Adds a file. After a failure, it can be called again with the same batch.
    pub(super) fn save(&mut self, batch: &Batch) -> io::Result<()> {
        let number = self.next_number();
        if batch.base.is_some() && self.named_base.is_none() {
            let (file, base) = self.new_base.take().expect("a base follows its export");
            if let Err(failed) = file.persist(self.archive.path(Name::Base(number))) {
                self.new_base = Some((failed.file, base));
                return Err(failed.error);
            }
            self.named_base = Some(base);
        }
        let directory = File::open(&self.archive.directory)?;
        // The file that names a base must not be durable before the base.
        self.named_base.map(|_| directory.sync_all()).transpose()?;
        let last = self.archive.last.as_ref().filter(|_| !batch.is_first);
        let base_file = self.named_base.or(last.and_then(|(file, _)| file.base_file));
        let header = self.archive.catalog.header_for(number, batch, self.keep.map(usize::from));
        let header = FileHeader::new(self.id, last.map(|(_, it)| *it), base_file, header);
        let (bytes, checksum) = header.encode(&batch.records)?;

        let mut file = unfinished_file(&self.archive.directory)?;
        file.write_all(&bytes)?;
        file.as_file().sync_all()?;
        file.persist(self.archive.path(Name::Changes(number)))?;
        directory.sync_all()?;

        self.archive.sizes.insert(Name::Changes(number), bytes.len() as u64);
        self.archive.sizes.extend(self.named_base.take().map(|it| (Name::Base(number), it.bytes)));
        self.archive.add(header, checksum);
        self.has_base = batch.base.is_some() || (self.has_base && !batch.is_first);
        Ok(())
    }

    /// The last second that the current chain can restore.
    fn restorable_s(&self) -> Option<u64> {
        let last = self.archive.catalog.last().filter(|_| self.has_base)?;
        let is_after_base =
            last.chain.complete.wall_ms() / 1_000 > last.base?.end.wall_ms() / 1_000;
        is_after_base.then(|| last.chain.complete_s())
    }

    /// Deletes the bases that retention has given up, and the files that only they need.
    pub(super) fn delete_old_files(&mut self) -> io::Result<()> {
        let Archive { catalog, sizes, .. } = &mut self.archive;
        let first_base = catalog.last().map_or(0, |last| last.first_base);
        let Some(first_file) = catalog.first_needed().filter(|_| first_base > 0) else {
            return Ok(());
        };
        catalog.forget_before(first_file);
        let files = sizes.range(..Name::Changes(first_file));
        let old = sizes.range(Name::Base(0)..Name::Base(first_base)).chain(files);
        old.map(|(name, _)| *name)
            .collect::<Vec<_>>()
            .into_iter()
            .try_for_each(|name| self.delete(name))
    }

    /// Deletes what a follower has left when it was killed: unfinished files, and a base that no file names.
    fn delete_leftovers(&mut self) -> io::Result<()> {
        for entry in fs::read_dir(&self.archive.directory)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(UNFINISHED_PREFIX.as_bytes()) {
                fs::remove_file(entry.path())?;
            }
        }
        self.delete(Name::Base(self.next_number()))
    }

    fn delete(&mut self, name: Name) -> io::Result<()> {
        match fs::remove_file(self.archive.path(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => self.archive.sizes.remove(&name),
        };
        Ok(())
    }
}

fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(directory.join(LOCK_FILE))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    Ok(file)
}
