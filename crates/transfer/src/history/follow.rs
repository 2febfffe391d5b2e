//! Runs a follower that writes an archive, and reports what it does.

use std::{io::ErrorKind, pin::pin, time::Duration};

use quorate_history::internal::{Batch, Notice};

use super::{
    ArchiveError, Destination, Source,
    base::BaseThread,
    blocking::Stop,
    lock::MountPoint,
    session::{Event, Session, now},
    writer::{SaveError, Writer},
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

/// Copies the changes of a cluster into an archive until `stop` completes.
///
/// # Errors
/// [`ArchiveError`] if the store or the cluster rejects the follower from the start, or if another follower has the archive.
pub async fn follow(
    source: &impl Source,
    destination: &Destination,
    stop: impl Future<Output = ()>,
    mut notify: impl FnMut(FollowEvent),
) -> Result<(), ArchiveError> {
    let signal = pin!(stop);
    let (mut stop, mut is_first, mut volume) = (Stop::new(signal), true, None::<MountPoint>);
    loop {
        let (to, mounted) = (destination.clone(), volume.clone());
        let open =
            move || mounted.iter().try_for_each(MountPoint::check).and_then(|()| Writer::open(&to));
        let writer = match stop.run(open).await {
            None => return Ok(()),
            Some(Ok(writer)) => writer,
            Some(Err(error)) => {
                if !matches!(&error, ArchiveError::Io { source, .. } if !is_first || source.kind() == ErrorKind::TimedOut)
                {
                    return Err(error);
                }
                notify(FollowEvent::Stalled(error.with_cause()));
                if stop.pause(SAVE_RETRY).await {
                    continue;
                }
                return Ok(());
            }
        };
        volume = MountPoint::of(destination.store.location());
        let Some(reason) = run(source, writer, is_first, &mut stop, &mut notify).await? else {
            return Ok(());
        };
        notify(FollowEvent::Warning(format!("{reason}, so the follower starts again")));
        is_first = false;
    }
}

/// Follows until `stop` completes, and returns `None`. If the caller must open the archive again, returns the reason
/// instead. Only the first run fails if the cluster rejects the follower.
async fn run(
    source: &impl Source,
    mut writer: Writer,
    is_first: bool,
    stop: &mut Stop<'_>,
    notify: &mut impl FnMut(FollowEvent),
) -> Result<Option<String>, ArchiveError> {
    let location = &writer.archive.store.location().to_owned();
    writer.warnings.drain(..).for_each(|it| notify(FollowEvent::Warning(it)));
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
            () = stop.requested() => break,
            event = session.next() => event,
        };
        match event {
            Event::NeedsBase => {
                notify(FollowEvent::BaseBegun);
                session.export(writer.begin_base().and_then(BaseThread::spawn));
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
                    let Some((returned, saved)) = save(writer, &batch, stop).await else {
                        return Ok(None);
                    };
                    writer = returned;
                    let error = match saved {
                        Ok(()) => break,
                        Err(SaveError::Changed(path)) => {
                            return Ok(Some(format!(
                                "another program has changed {}",
                                path.display()
                            )));
                        }
                        Err(SaveError::BaseLost(error)) => {
                            return Ok(Some(format!(
                                "the new base could not be completed ({error})"
                            )));
                        }
                        Err(SaveError::Failed(error)) => error,
                    };
                    // The export cannot end before this file is saved, and may have the space that it needs.
                    if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                        session.fail_export(error.kind().into());
                    }
                    notify(FollowEvent::Stalled(format!(
                        "cannot write to {}: {error}",
                        location.display()
                    )));
                    if !stop.pause(SAVE_RETRY).await {
                        return Ok(None);
                    }
                }
                if writer.continue_upkeep() {
                    session.follower.renew_base();
                }
                writer.warnings.drain(..).for_each(|it| notify(FollowEvent::Warning(it)));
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
        let Event::Save(batch) = event else { continue };
        writer = match save(writer, &batch, stop).await {
            Some((writer, Ok(()))) => writer,
            Some((_, Err(SaveError::Failed(error)))) => {
                return Err(ArchiveError::at(location)(error));
            }
            Some((_, Err(SaveError::Changed(_) | SaveError::BaseLost(_)))) | None => break,
        };
    }
    Ok(None)
}

async fn save(
    mut writer: Writer,
    batch: &Batch,
    stop: &mut Stop<'_>,
) -> Option<(Writer, Result<(), SaveError>)> {
    let batch = batch.clone();
    stop.run(move || {
        let saved = writer.save(&batch);
        (writer, saved)
    })
    .await
}
