//! Runs a follower that writes an archive, and reports what it does.

use std::{io::ErrorKind, ops::ControlFlow, pin::pin, sync::Arc, time::Duration};

use quorate_history::{Batch, Notice};

use super::{
    ArchiveError, Destination, Source,
    base::BaseThread,
    blocking::Stop,
    lock::MountPoint,
    session::{Event, RunningExport, Session, now},
    writer::{SaveError, Writer, is_full},
};

/// The pause after a file could not be written. The nodes keep their logs meanwhile.
const SAVE_RETRY: Duration = Duration::from_secs(5);
/// A new cluster needs a moment to enable its features, so even a permanent error is retried for this long.
const START_PATIENCE: Duration = Duration::from_secs(3);
const UNSAVED: &str = "the follower stops without having saved the latest changes; start it again within an hour, or the archive will have a gap";

/// Something that the operator of a follower should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowEvent {
    /// The archive can restore the seconds up to this Unix time.
    Restorable(u64),
    /// The state of the bases at the start, and after each change.
    Bases {
        /// Whether the chain has no base, so that its changes cannot be restored.
        is_missing: bool,
        /// Whether the last base could not be exported or stored, or a base is long overdue.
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

/// The facts behind [`FollowEvent::Bases`]. They outlast a restart of the follower.
#[derive(Default)]
pub(super) struct BaseHealth {
    is_missing: bool,
    is_export_failing: bool,
    /// Whether the store has failed to save the last base. The follower counts a base once it is exported.
    is_rejected: bool,
    reported: Option<FollowEvent>,
}

impl BaseHealth {
    fn report_change(&mut self, notify: &mut impl FnMut(FollowEvent)) {
        let is_failing = self.is_export_failing || self.is_rejected;
        let event = FollowEvent::Bases { is_missing: self.is_missing, is_failing };
        if self.reported.as_ref() != Some(&event) {
            notify(self.reported.insert(event).clone());
        }
    }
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
    let mut bases = BaseHealth::default();
    let mut stop = Stop::new(signal);
    let mut is_first = true;
    let mut volume = None::<MountPoint>;
    loop {
        let to = destination.clone();
        let mounted = volume.clone();
        let open =
            move || mounted.iter().try_for_each(MountPoint::check).and_then(|()| Writer::open(&to));
        let writer = match stop.run(open).await {
            None => break,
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
                break;
            }
        };
        volume = MountPoint::of(destination.store.location());
        let Some(reason) =
            run(source, writer, is_first, &mut bases, &mut stop, &mut notify).await?
        else {
            return Ok(());
        };
        notify(FollowEvent::Warning(format!("{reason}, so the follower starts again")));
        is_first = false;
    }
    notify(FollowEvent::Warning(UNSAVED.into()));
    Ok(())
}

/// Follows until `stop` completes, and returns `None`. If the caller must open the archive again, returns the reason
/// instead. Only the first run fails if the cluster rejects the follower.
async fn run(
    source: &impl Source,
    mut writer: Writer,
    is_first: bool,
    bases: &mut BaseHealth,
    stop: &mut Stop<'_>,
    notify: &mut impl FnMut(FollowEvent),
) -> Result<Option<String>, ArchiveError> {
    let location = &writer.archive.store.location().to_owned();
    writer.warnings.drain(..).for_each(|it| notify(FollowEvent::Warning(it)));
    let mut session = Session::new(source, writer.follower());
    let started = now();
    loop {
        bases.is_missing = !session.follower.has_base();
        bases.is_export_failing = session.follower.is_base_failing();
        bases.report_change(notify);
        let event = tokio::select! {
            biased;
            () = stop.requested() => break,
            event = session.next() => event,
        };
        match event {
            Event::Connected if is_first => {
                let store = Arc::clone(&writer.archive.store);
                match stop.run(move || store.check_large_write()).await {
                    None | Some(Ok(())) => {}
                    // Retention may make room, and a later write may get through.
                    Some(Err(error)) if is_full(&error) || error.kind() == ErrorKind::TimedOut => {
                        notify(FollowEvent::Warning(error.to_string()));
                    }
                    Some(Err(error)) => return Err(ArchiveError::at(location)(error)),
                }
            }
            Event::Connected => {}
            Event::NeedsBase => {
                notify(FollowEvent::BaseBegun);
                session.export(writer.begin_base().and_then(BaseThread::spawn));
            }
            Event::Exported(base, done) => {
                notify(FollowEvent::BaseExported(done.values));
                if done.is_partial {
                    notify(FollowEvent::Warning(
                        "the base lacks lost pages, so it does not count toward --keep".into(),
                    ));
                }
                writer.new_base = Some(base);
            }
            Event::ExportFailed(error) => {
                notify(FollowEvent::Warning(format!(
                    "cannot export a base, and will retry: {error}"
                )));
            }
            Event::Save(batch) => {
                let export = &mut session.export;
                writer = match keep_saving(writer, &batch, bases, export, stop, notify).await {
                    ControlFlow::Continue(writer) => writer,
                    ControlFlow::Break(reason) => return Ok(reason),
                };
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
                let reason = session.failures.explain_unread(&nodes);
                let is_rejected =
                    is_first && !session.has_response && session.failures.is_permanent(&nodes);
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
            Some((_, Err(SaveError::Changed(_) | SaveError::BaseLost(_)))) | None => {
                notify(FollowEvent::Warning(UNSAVED.into()));
                break;
            }
        };
    }
    Ok(None)
}

/// Retries until a batch is saved, or breaks with the result for [`run`].
///
/// The export continues meanwhile. With a slow store, the next batch is due as soon as this one is saved.
pub(super) async fn keep_saving<'a, T: 'a>(
    mut writer: Writer,
    batch: &Batch,
    bases: &mut BaseHealth,
    export: &mut RunningExport<'a, T>,
    stop: &mut Stop<'_>,
    notify: &mut impl FnMut(FollowEvent),
) -> ControlFlow<Option<String>, Writer> {
    while let Some((returned, saved)) = export.continue_during(save(writer, batch, stop)).await {
        writer = returned;
        if batch.base.is_some() {
            bases.is_rejected = matches!(saved, Err(SaveError::BaseLost(_) | SaveError::Failed(_)));
            bases.report_change(notify);
        }
        let error = match saved {
            Ok(()) => return ControlFlow::Continue(writer),
            Err(SaveError::Changed(path)) => {
                let reason = format!("another program has changed {}", path.display());
                return ControlFlow::Break(Some(reason));
            }
            Err(SaveError::BaseLost(error)) => {
                let reason = format!("the new base could not be completed ({error})");
                return ControlFlow::Break(Some(reason));
            }
            Err(SaveError::Failed(error)) => error,
        };
        if is_full(&error) {
            // The export may have the space that this file needs.
            export.fail(error.kind().into());
        }
        writer.warnings.drain(..).for_each(|it| notify(FollowEvent::Warning(it)));
        let location = writer.archive.store.location().display();
        notify(FollowEvent::Stalled(format!("cannot write to {location}: {error}")));
        if !stop.pause(SAVE_RETRY).await {
            break;
        }
    }
    notify(FollowEvent::Warning(UNSAVED.into()));
    ControlFlow::Break(None)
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
