//! Runs a follower that writes an archive, and reports what it does.

use std::{
    num::NonZeroUsize,
    path::{Path, PathBuf},
    pin::{Pin, pin},
    time::Duration,
};

use quorate_history::internal::Notice;
use tokio::time::sleep;

use super::{
    ArchiveError, Source,
    files::NewBase,
    session::{Event, Session, now},
    writer::Writer,
};

/// The pause after a file could not be written. The nodes keep their logs meanwhile.
const SAVE_RETRY: Duration = Duration::from_secs(5);
/// A new cluster needs a moment to enable its features, so even a permanent error is retried for this long.
const START_PATIENCE: Duration = Duration::from_secs(3);

/// Something that the operator of a follower should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowEvent {
    /// The archive can restore the seconds up to this Unix time.
    Restorable(u64),
    /// The state of the bases at the start, and after each change.
    Bases {
        /// Whether the chain has no base, so that its changes cannot be restored.
        is_missing: bool,
        /// Whether the last export has failed, or a base is long overdue.
        is_failing: bool,
    },
    /// The export of a base has begun.
    BaseBegun,
    /// A base with this many values is durable.
    BaseExported(u64),
    /// The archive does not advance for this reason. The follower keeps trying.
    Stalled(String),
    /// A single problem, such as a damaged file or a failed export. The follower continues.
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
    let (mut stop, mut is_first) = (pin!(stop), true);
    while let Some(changed) =
        run(source, Writer::open(directory, keep)?, is_first, stop.as_mut(), &mut notify).await?
    {
        let text = format!(
            "another program has changed {}, so the follower starts again",
            changed.display()
        );
        notify(FollowEvent::Warning(text));
        is_first = false;
    }
    Ok(())
}

/// Follows until `stop` completes, and returns `None`. If another process changes a file of the archive, returns its path
/// instead, and the caller must open the archive again. Only the first run fails if the cluster rejects the follower.
async fn run(
    source: &impl Source,
    mut writer: Writer,
    is_first: bool,
    mut stop: Pin<&mut impl Future<Output = ()>>,
    notify: &mut impl FnMut(FollowEvent),
) -> Result<Option<PathBuf>, ArchiveError> {
    let directory = &writer.archive.directory.clone();
    writer.archive.damages().iter().for_each(|it| notify(FollowEvent::Warning(it.to_string())));
    let (mut session, started) = (Session::new(source, writer.follower()), now());
    let mut known_bases = None;
    loop {
        let (has_base, is_failing) =
            (session.follower.has_base(), session.follower.is_base_failing());
        if known_bases.replace((has_base, is_failing)) != Some((has_base, is_failing)) {
            notify(FollowEvent::Bases { is_missing: !has_base, is_failing });
        }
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
                loop {
                    if let Some(changed) = writer.changed_file() {
                        return Ok(Some(changed));
                    }
                    let Err(error) = writer.save(&batch) else { break };
                    notify(FollowEvent::Stalled(format!(
                        "cannot write to {}: {error}",
                        directory.display()
                    )));
                    tokio::select! {
                        () = &mut stop => return Ok(None),
                        () = sleep(SAVE_RETRY) => {}
                    }
                }
                if let Err(error) = writer.delete_old_files() {
                    notify(FollowEvent::Warning(format!("cannot delete old files: {error}")));
                }
                // The last file of a chain is not progress: the addresses may belong to another cluster by now.
                if session.follower.chain().is_some_and(|it| it.cluster == batch.chain.cluster)
                    && let Some(second) = writer.restorable_s()
                {
                    notify(FollowEvent::Restorable(second));
                }
            }
            Event::Notice(Notice::ChainEnded(why)) => notify(FollowEvent::Warning(format!(
                "the times until the next base cannot be restored, because {why}"
            ))),
            Event::Notice(Notice::HeldBack) => notify(FollowEvent::Stalled(
                "the nodes have no majority, or an old lock or hint remains; see `quorate status`"
                    .into(),
            )),
            Event::Notice(Notice::Unread(nodes)) => {
                let reason = session.explain_unread(&nodes);
                let is_rejected = is_first
                    && !session.has_response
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
        if let Event::Save(batch) = event
            && writer.changed_file().is_none()
        {
            writer
                .save(&batch)
                .map_err(|source| ArchiveError::Io { path: directory.into(), source })?;
        }
    }
    Ok(None)
}
