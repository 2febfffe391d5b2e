//! Serves one connection: reads requests, runs their operations, and writes the replies.
//!
//! Many clients send a whole pipeline before they read any reply, so reading continues while replies wait to be written.

use std::{
    future::poll_fn,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, BytesMut};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Fuse, FusedFuture},
    stream::{FuturesUnordered, StreamExt},
};
use quorate_redis::{
    Action, Batch, Command, Completion, Family, Host, Pipeline, Reply, RequestLimits,
    RequestParser, ScriptCommand, Session, Watch,
};
use quorate_runtime::Held;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::watch,
    time::{Instant, Sleep, sleep_until, timeout},
};

use super::{Service, client::Client, keyspace, scripts::Resolved, stop::StopSignal};

/// The size of one read from the socket.
const READ_BYTES: usize = 16 << 10;
/// The memory that a connection may use without taking it from the shared budget.
const OWN_BYTES: usize = 64 << 10;
/// The size of unsent replies at which no further command is started.
const MAX_OUTPUT_BYTES: usize = 32 << 20;
/// How long a closing connection discards input. Closing with unread input would reset the connection, and the client could
/// lose the last replies.
const LINGER: Duration = Duration::from_millis(100);

/// Why a connection ends early.
#[derive(Debug, thiserror::Error)]
enum Closed {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the node has no memory left for large requests and replies")]
    NoMemory,
    #[error("the client did not authenticate, finish its request or read its replies in time")]
    TooSlow,
}

struct Connection<'a> {
    service: &'a Service,
    client: Client<'a>,
    session: Session,
    parser: RequestParser,
    input: BytesMut,
    /// A command that waits for all earlier ones.
    held: Option<Command>,
    /// A command that all later ones wait for.
    exclusive: Option<(Option<Family>, BoxFuture<'a, Finished>)>,
    pipeline: Pipeline<Option<Family>>,
    output: Vec<u8>,
    /// The length of the part of `output` that has been written.
    written: usize,
    memory: Held,
    /// Whether the client may send more.
    is_reading: bool,
    is_flushed: bool,
    /// The start of the authentication timeout; `None` while the client is authenticated.
    anonymous_since: Option<Instant>,
    /// The start of the stall timeout, which runs while the client does not read its replies or does not finish a large request.
    stalled_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

/// The result of an exclusive command.
enum Finished {
    Reply(Reply),
    Watch(Result<Watch, Reply>),
    Script(Resolved),
}

enum Event {
    Completed(Batch, Completion),
    Finished(Finished),
    Read(usize),
    Written(usize),
    /// The last reply has been flushed.
    Ended,
    Stopping,
}

/// `id` is the number of the connection. The sender of `stopped` is dropped when the listener stops.
pub(super) async fn serve(
    mut socket: impl AsyncRead + AsyncWrite + Unpin + Send,
    (id, port): (i64, u16),
    service: &Service,
    stopped: watch::Receiver<()>,
) {
    let mut connection = Connection {
        service,
        client: Client::new(service, port),
        session: Session::new(id),
        parser: RequestParser::new(RequestLimits::UNAUTHENTICATED),
        input: BytesMut::new(),
        held: None,
        exclusive: None,
        pipeline: Pipeline::default(),
        output: Vec::new(),
        written: 0,
        memory: service.memory.hold(0).expect("nothing always fits"),
        is_reading: true,
        is_flushed: true,
        anonymous_since: None,
        stalled_since: None,
        timer: None,
    };
    let ended = connection.run(&mut socket, StopSignal::new(stopped)).await;
    // The error would otherwise be taken for the reply to an earlier command, or land inside of one.
    let may_explain = connection.is_idle();
    drop(connection);
    let mut last_words = Vec::new();
    if let Err(why) = &ended {
        tracing::debug!(%why, "a Redis connection ended early");
        if matches!(why, Closed::Io(_)) {
            return;
        }
        service.status.disconnects.inc();
        if may_explain && matches!(why, Closed::NoMemory) {
            Reply::error("TRYAGAIN", why).encode(Default::default(), &mut last_words);
        }
    }
    let closed = async {
        socket.write_all(&last_words).await?;
        socket.shutdown().await?;
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
    };
    let _ = timeout(LINGER, Box::pin(closed)).await; // the connection is closed in any case
}

impl<'a> Connection<'a> {
    async fn run(
        &mut self,
        socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
        mut stop: StopSignal,
    ) -> Result<(), Closed> {
        // Most clients have one operation at a time, which then needs no allocation.
        let (mut first, mut others) = (pin!(Fuse::terminated()), FuturesUnordered::new());
        let store = &self.service.store;
        loop {
            self.advance();
            self.account()?;
            while self.may_start()
                && let Some(batch) = self.pipeline.next_batch()
            {
                match first.is_terminated() {
                    true => first.set(store.execute(batch).fuse()),
                    false => others.push(store.execute(batch)),
                }
            }
            if self.may_start() && self.pipeline.has_reply() {
                continue;
            }
            if self.has_ended() {
                return Ok(());
            }
            self.anonymous_since = (!self.client.is_authenticated())
                .then(|| self.anonymous_since.unwrap_or_else(Instant::now));
            // All replies that are ready are collected before writing, so that they share a system call.
            let event = poll_fn(|cx| {
                let mut completed = first.as_mut().poll(cx).map(Some);
                if completed.is_pending() && !others.is_empty() {
                    completed = others.poll_next_unpin(cx);
                }
                match completed {
                    Poll::Ready(Some((batch, it))) => Poll::Ready(Ok(Event::Completed(batch, it))),
                    _ => self.poll_event(Pin::new(socket), &mut stop, cx),
                }
            });
            match event.await? {
                Event::Completed(batch, completion) => self.pipeline.complete(batch, completion),
                Event::Finished(finished) => self.finish(finished),
                Event::Read(0) => self.is_reading = false,
                Event::Read(_) => {
                    self.stalled_since = self.stalled_since.filter(|_| self.has_output());
                    self.client.refresh();
                }
                Event::Written(0) => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                Event::Written(bytes) => self.wrote(bytes),
                Event::Ended => return Ok(()),
                Event::Stopping => self.stop_reading(),
            }
        }
    }

    /// Polls everything except the running operations.
    fn poll_event(
        &mut self,
        mut socket: Pin<&mut (impl AsyncRead + AsyncWrite + Unpin)>,
        stop: &mut StopSignal,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Event, Closed>> {
        if let Some((_, future)) = &mut self.exclusive
            && let Poll::Ready(finished) = future.poll_unpin(cx)
        {
            return Poll::Ready(Ok(Event::Finished(finished)));
        }
        if self.has_output() {
            let unsent = &self.output[self.written..];
            if let Poll::Ready(bytes) = socket.as_mut().poll_write(cx, unsent)? {
                return Poll::Ready(Ok(Event::Written(bytes)));
            }
        } else if !self.is_flushed {
            self.is_flushed = socket.as_mut().poll_flush(cx)?.is_ready();
            if self.has_ended() {
                return Poll::Ready(Ok(Event::Ended));
            }
        }
        if stop.poll(cx).is_ready() {
            return Poll::Ready(Ok(Event::Stopping));
        }
        if self.is_reading && self.input.is_empty() {
            self.input.reserve(READ_BYTES);
            if let Poll::Ready(bytes) = pin!(socket.read_buf(&mut self.input)).poll(cx)? {
                return Poll::Ready(Ok(Event::Read(bytes)));
            }
        }
        ready!(self.poll_deadline(cx));
        Poll::Ready(Err(Closed::TooSlow))
    }

    /// Completes when the connection has waited too long for its client.
    fn poll_deadline(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let limits = &self.service.limits;
        let deadline = if let Some(since) = self.anonymous_since {
            since + limits.head_timeout
        } else if self.has_output() || (self.memory.amount() > 0 && self.is_idle()) {
            *self.stalled_since.get_or_insert_with(Instant::now) + limits.write_timeout
        } else {
            (self.stalled_since, self.timer) = (None, None);
            return Poll::Pending;
        };
        self.timer.take_if(|timer| timer.deadline() != deadline);
        self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline))).poll_unpin(cx)
    }

    /// Encodes the replies that are ready, and handles the requests that may start, until neither is left.
    fn advance(&mut self) {
        loop {
            while self.may_start()
                && let Some((reply, protocol, family)) =
                    self.pipeline.pop_reply(|it| self.session.execute_local(it, &mut self.client))
            {
                self.service.count(family, &reply);
                reply.encode(protocol, &mut self.output);
            }
            let is_blocked = self.exclusive.is_some() || !self.pipeline.has_room();
            let Some(command) =
                (self.may_start() && !is_blocked).then(|| self.next_command()).flatten()
            else {
                return;
            };
            let family = command.as_ref().ok().map(|command| command.spec().family());
            let action = self.session.handle(command, &mut self.client);
            self.act(action, family);
        }
    }

    fn next_command(&mut self) -> Option<Result<Command, Reply>> {
        let command = match self.held.take() {
            Some(held) => held,
            None => match self.parse()? {
                Ok(command) => command,
                Err(reply) => return Some(Err(reply)),
            },
        };
        if self.session.must_wait(&command) && !self.pipeline.is_empty() {
            self.held = Some(command);
            return None;
        }
        Some(Ok(command))
    }

    fn parse(&mut self) -> Option<Result<Command, Reply>> {
        if self.input.is_empty() {
            return None;
        }
        self.parser.set_limits(match self.client.is_authenticated() {
            true => RequestLimits::AUTHENTICATED,
            false => RequestLimits::UNAUTHENTICATED,
        });
        let mut rest = &self.input[..];
        let parsed = self.parser.parse(&mut rest);
        self.input.advance(self.input.len() - rest.len());
        match parsed {
            Ok(args) => args.map(Command::new),
            Err(error) => {
                tracing::debug!(%error, "closing a Redis connection");
                self.stop_reading();
                error.reply().map(Err)
            }
        }
    }

    fn act(&mut self, action: Action, family: Option<Family>) {
        let (Service { store, scripts, .. }, protocol) = (self.service, self.session.protocol());
        let future = match action {
            Action::Reply(reply) => return self.pipeline.push_reply(reply, protocol, family),
            Action::Close(reply) => {
                self.stop_reading();
                return self.pipeline.push_reply(reply, protocol, family);
            }
            Action::Run(database, plan) => {
                return self.pipeline.push_plan(database, plan, protocol, family);
            }
            Action::Watch(key) => store.watch(key).map(Finished::Watch).boxed(),
            Action::Keyspace(command) => {
                keyspace::execute(command, store).map(Finished::Reply).boxed()
            }
            Action::Script(command) => {
                let may_keep =
                    matches!(command, ScriptCommand::Load(_)) && self.client.allows(b"", true);
                scripts.execute(command, may_keep, store).map(Finished::Script).boxed()
            }
        };
        self.exclusive = Some((family, future));
    }

    fn finish(&mut self, finished: Finished) {
        let (family, _) = self.exclusive.take().expect("it was running");
        let action = match finished {
            Finished::Reply(reply) => Action::Reply(reply),
            Finished::Watch(state) => Action::Reply(self.session.watch(state)),
            Finished::Script(Resolved::Reply(reply)) => {
                Action::Reply(self.session.reply_or_queue(reply))
            }
            Finished::Script(Resolved::Run(command)) => {
                self.session.run_script(command, &self.client)
            }
        };
        self.act(action, family);
    }

    /// Discards the requests that have not started. The client sends them again on another connection.
    fn stop_reading(&mut self) {
        (self.is_reading, self.held) = (false, None);
        self.input.clear();
    }

    fn may_start(&self) -> bool {
        // A client without a token must not use up the shared memory with replies that it does not read.
        let limit_bytes =
            if self.client.is_authenticated() { MAX_OUTPUT_BYTES } else { READ_BYTES };
        self.output.len() - self.written < limit_bytes
    }

    fn is_idle(&self) -> bool {
        self.pipeline.is_empty() && self.exclusive.is_none() && self.output.is_empty()
    }

    fn has_output(&self) -> bool {
        self.written < self.output.len()
    }

    fn has_ended(&self) -> bool {
        !self.is_reading && self.input.is_empty() && self.is_idle() && self.is_flushed
    }

    fn wrote(&mut self, bytes: usize) {
        (self.stalled_since, self.is_flushed) = (None, false);
        self.written += bytes;
        // Moving the rest only once half is written keeps the cost linear.
        if 2 * self.written >= self.output.len() {
            self.output.drain(..self.written);
            self.output.shrink_to(READ_BYTES.max(2 * self.output.len()));
            self.written = 0;
        }
    }

    /// Takes the memory that the connection uses from the shared budget.
    fn account(&mut self) -> Result<(), Closed> {
        let requests = self.parser.buffered_bytes()
            + self.held.as_ref().map_or(0, Command::size_bytes)
            + self.session.queued_bytes();
        let bytes = requests + self.pipeline.size_bytes() + self.output.len();
        if self.memory.resize(bytes.saturating_sub(OWN_BYTES)) {
            Ok(())
        } else {
            Err(Closed::NoMemory)
        }
    }
}
