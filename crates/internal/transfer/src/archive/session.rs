//! Runs a [`Follower`] against a [`Source`]. The caller stores what it produces.

mod failures;

use std::{
    cell::RefCell,
    future::{pending, poll_fn},
    io,
    pin::pin,
    task::{Context, Poll, ready},
    time::Instant,
};

use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use quorate_history::{Action, Batch, Follower, HistoryRequest, HistoryResponse, Notice};
use quorate_record::NodeId;
use tokio::time::sleep_until;

use self::failures::Failures;
use super::{Source, SourceError};
use crate::Exported;

/// The destination of an export.
pub(super) trait BaseWriter {
    type Finished;

    /// The export pauses while this is pending.
    fn poll_room(&mut self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    /// Writes whole lines. `done` is the progress of the export, including these lines.
    fn write_lines(&mut self, lines: &[u8], done: Exported) -> io::Result<()>;

    /// Ends a complete export.
    async fn finish(self, done: Exported) -> io::Result<Self::Finished>;
}

/// Something that the caller of [`Session::next`] must handle.
pub(super) enum Event<W> {
    /// The cluster has accepted a request for the first time.
    Connected,
    /// Call [`Session::export`].
    NeedsBase,
    /// The latest export is complete.
    Exported(W, Exported),
    ExportFailed(ExportError),
    /// Store this batch durably before calling [`Session::next`] again.
    Save(Box<Batch>),
    Notice(Notice),
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error(transparent)]
    Source(SourceError),
    #[error(transparent)]
    Output(io::Error),
}

type Response = Result<HistoryResponse, SourceError>;

/// The export whose outcome has not been reported yet, if there is one.
pub(super) struct RunningExport<'a, T>(
    pub(super) Option<LocalBoxFuture<'a, Result<T, ExportError>>>,
);

impl<'a, T: 'a> RunningExport<'a, T> {
    /// Never completes without an export. Cancelling this loses nothing.
    async fn outcome(&mut self) -> Result<T, ExportError> {
        let Some(export) = &mut self.0 else { return pending().await };
        let outcome = export.await;
        self.0 = None;
        outcome
    }

    /// Awaits `work`, and lets the export continue meanwhile. A later event reports its outcome.
    pub(super) async fn continue_during<O>(&mut self, work: impl Future<Output = O>) -> O {
        let mut work = pin!(work);
        let outcome = tokio::select! {
            biased;
            outcome = self.outcome() => outcome,
            output = &mut work => return output,
        };
        self.0 = Some(async { outcome }.boxed_local());
        work.await
    }

    /// Drops the export with its output. The next event reports `error` as its failure.
    pub(super) fn fail(&mut self, error: io::Error) {
        if self.0.is_some() {
            self.0 = Some(async { Err(ExportError::Output(error)) }.boxed_local());
        }
    }
}

pub(super) struct Session<'a, S, W: BaseWriter> {
    source: &'a S,
    pub(super) follower: Follower,
    requests: FuturesUnordered<LocalBoxFuture<'a, (u64, Option<NodeId>, Response)>>,
    export_id: u64,
    pub(super) export: RunningExport<'a, (W::Finished, Exported)>,
    pub(super) failures: Failures,
    /// Whether any request has succeeded.
    pub(super) has_response: bool,
}

#[expect(clippy::disallowed_methods, reason = "this is the driver of the follower's clock")]
pub(super) fn now() -> Instant {
    Instant::now()
}

impl<'a, S: Source, W: BaseWriter + 'a> Session<'a, S, W> {
    pub(super) fn new(source: &'a S, follower: Follower) -> Self {
        let requests = FuturesUnordered::new();
        Self {
            source,
            follower,
            requests,
            export_id: 0,
            export: RunningExport(None),
            failures: Failures::default(),
            has_response: false,
        }
    }

    /// Runs until the caller has something to do. Cancelling this loses nothing.
    pub(super) async fn next(&mut self) -> Event<W::Finished> {
        loop {
            if let Some(event) = self.poll_event() {
                return event;
            }
            let wake = self.follower.next_wake();
            let timer = async {
                match wake {
                    Some(at) => sleep_until(at.into()).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                Some((id, node, response)) = self.requests.next() => {
                    let is_first = response.is_ok() && !self.has_response;
                    self.failures.note(node, response.as_ref().err());
                    self.follower.responded(id, response.ok(), now());
                    if is_first {
                        self.has_response = true;
                        return Event::Connected;
                    }
                }
                outcome = self.export.outcome() => {
                    self.follower.exported(self.export_id, outcome.is_ok());
                    return outcome.map_or_else(Event::ExportFailed, |(base, done)| Event::Exported(base, done));
                }
                () = timer => self.follower.tick(now()),
            }
        }
    }

    /// Returns the next event if one is ready, and queues the follower's requests on the way.
    pub(super) fn poll_event(&mut self) -> Option<Event<W::Finished>> {
        loop {
            match self.follower.poll_action()? {
                Action::Request { id, node, request } => {
                    let response = send(self.source, node, request);
                    self.requests.push(response.map(move |it| (id, node, it)).boxed_local());
                }
                Action::Export { id } => {
                    self.export_id = id;
                    self.export.0 = None;
                    return Some(Event::NeedsBase);
                }
                Action::Save(batch) => return Some(Event::Save(batch)),
                Action::Notify(notice) => return Some(Event::Notice(notice)),
            }
        }
    }

    /// Starts the export that [`Event::NeedsBase`] has asked for.
    pub(super) fn export(&mut self, base: io::Result<W>) {
        let source = self.source;
        // If the chain has ended since it asked for a base, the follower ignores this export.
        let cluster = self.follower.chain().map_or(0, |chain| chain.cluster);
        let export = async move {
            let base = RefCell::new(base.map_err(ExportError::Output)?);
            let mut failure = None;
            let sink = |lines: &[u8], done| {
                let written = base.borrow_mut().write_lines(lines, done);
                written.map_err(|error| failure.insert(error).kind().into())
            };
            let done = {
                let mut export = pin!(source.export(cluster, sink));
                let paced = poll_fn(|cx| {
                    ready!(base.borrow_mut().poll_room(cx));
                    export.as_mut().poll(cx)
                });
                paced.await
            };
            failure.map_or(Ok(()), |error: io::Error| Err(ExportError::Output(error)))?;
            let done = done.map_err(ExportError::Source)?;
            Ok((base.into_inner().finish(done).await.map_err(ExportError::Output)?, done))
        };
        self.export.0 = Some(export.boxed_local());
    }
}

async fn send(source: &impl Source, node: Option<NodeId>, request: HistoryRequest) -> Response {
    let mut encoded = Vec::new();
    request.encode(&mut encoded);
    HistoryResponse::decode(source.read_log(node, &encoded).await?).ok_or_else(|| SourceError {
        reason: "the response to /admin/log is malformed".into(),
        is_permanent: false,
    })
}
