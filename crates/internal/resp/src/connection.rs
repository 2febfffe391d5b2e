//! Serves one connection: reads requests, runs their operations, and writes the replies.
//!
//! Many clients send a whole pipeline before they read any reply, so reading continues while replies wait to be written.

mod accounting;
mod departure;
mod exec;
mod failures;
mod monitoring;
mod operations;

mod replies;
mod waiting;

use std::{
    cell::OnceCell,
    future::poll_fn,
    io, mem,
    pin::Pin,
    ptr,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use quorate_listener::{MAX_STALL, Permit, Placement};

use quorate_redis::{
    Action, Command, Database, Deadline, Host, Interruption, KeyspaceCommand, Pipeline, Reply,
    RequestLimits, Session, Waited, Watch,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    task::yield_now,
    time::{Instant, Sleep, sleep, sleep_until},
};

use self::{accounting::Buffers, departure::Patience, operations::Operations, waiting::Waiting};
use super::{
    Service,
    client::Client,
    input::{Input, MAX_LOOKAHEAD_BYTES, READ_BYTES},
    keyspace,
    output::{self, Linger, Output},
    pubsub::PubSub,
    random_key,
    registry::Entry,
    scripts::Resolved,
    slots::Slots,
    statistics::Call,
    stop::StopSignal,
};

/// The size of unsent and waiting replies at which no further command is started.
const MAX_OUTPUT_BYTES: usize = 32 << 20;
/// How long the client may read none of those replies before the connection assumes that it is blocked in sending, and reads ahead.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(100);
/// This much is read ahead even if the shared memory is short, so that a client that has sent everything is not taken for blocked.
const MIN_READ_AHEAD_BYTES: usize = 256 << 10;
/// How long the client may read nothing once there is no memory to read ahead.
const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a draining connection continues a pipeline. Clients resend all of a pipeline if some of its replies are missing.
const LAST_PIPELINE: Duration = Duration::from_secs(1);
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);
const TOO_MANY_WATCHES: &str = "overloaded: the node's memory for watched keys is full";
const PIPELINE_TOO_LARGE: &str =
    "the pipeline does not fit in the node's memory for requests: read replies before sending more";

/// The reason for which a connection is closed.
#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error(
        "the node is short of memory for large requests and replies, and this connection holds too much of it"
    )]
    NoMemory,
    #[error("the client did not authenticate, finish its request or read its replies in time")]
    TooSlow,
    #[error("the subscriber does not read its messages in time")]
    Backlog,
    #[error("the subscriber may have missed a message, or has lost its rights")]
    Interrupted,
    #[error("CLIENT KILL has selected the client")]
    Killed,
}

struct Connection<'a> {
    /// The service of the node on whose thread the connection runs.
    service: &'a Service,
    placement: &'a Placement,
    client: Client<'a>,
    session: Session,
    input: Input,
    /// A command that waits for all earlier ones.
    held: Option<Command>,
    /// A command that all later ones wait for.
    exclusive: Option<(Call, BoxFuture<'a, Finished>)>,
    pipeline: Pipeline<Call>,
    operations: Operations<'a>,
    waiting: Waiting,
    slots: Slots,
    watch_memory: Permit,
    /// `None` until the client uses pub/sub.
    pubsub: Option<Box<PubSub>>,
    output: Output,
    /// `None` while it needs little memory.
    buffers: Option<Box<Buffers>>,
    /// Whether replies can still reach the client.
    is_replying: bool,
    is_reading_ahead: bool,
    patience: Patience,
    is_draining: bool,
    /// While the connection drains, the time from which it accepts no further command.
    drain_timer: Option<Pin<Box<Sleep>>>,
    /// The error to send before closing.
    last_error: Option<Reply>,
    linger: Linger,
    /// The start of the authentication timeout; `None` while the client is authenticated.
    anonymous_since: Option<Instant>,
    /// The start of the stall timeout, which runs while the client does not read its replies or does not finish a large request.
    stalled_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
}

/// The result of an exclusive command.
enum Finished {
    Reply(Reply),
    Watch(Result<Vec<Watch>, Reply>),
    Script(Resolved),
    Counted(Result<Command, Reply>),
}

enum Event {
    /// The node has replied to operations of the pipeline.
    Completed,
    Finished(Finished),
    /// The node has replied to the wait of a blocking command.
    Waited(Result<Waited, Reply>),
    Unblocked(Interruption),
    /// A pause between two attempts has ended, or the timeout of a blocking command.
    Woken,
    /// The node has sent a message or a reply of pub/sub.
    PubSub,
    /// The socket has delivered bytes, or has ended.
    Read,
    /// A chunk that was read ahead is ready to be parsed.
    NextChunk,
    Written(io::Result<()>),
    /// The client has stopped reading, and no further command can start.
    Blocked,
    /// The client has waited long, and may have closed the connection behind its further commands.
    Late,
    /// A blocked client has not read since, and there is no memory to read ahead.
    Deadlocked,
    /// The client has stalled while the connection holds memory.
    Stalled,
    MemoryGranted,
    /// A large request has waited for memory for too long.
    UploadTimedOut,
    Disconnect(Cause),
    /// The connection runs on the thread of another node now.
    Moved,
    Draining,
    DrainTimedOut,
}

/// The sender of `stopped` is dropped when the connection has to drain.
pub(super) async fn serve(
    mut socket: impl AsyncRead + AsyncWrite + Unpin + Send,
    entry: Arc<Entry>,
    service: &Service,
    placement: &Placement,
    stopped: watch::Receiver<()>,
) {
    entry.task.register(&poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
    let mut connection = Connection {
        service,
        placement,
        session: Session::new(entry.id),
        client: Client::new(service, entry),
        input: Input::new(),
        held: None,
        exclusive: None,
        pubsub: None,
        pipeline: Pipeline::new(service.orders_pipelines)
            .with_scripts(Arc::clone(&service.script_history))
            .with_retries(true),
        waiting: Waiting::default(),
        operations: Operations::new(&service.store),
        slots: service.pipeline_slots.for_pipeline(),
        watch_memory: service.watch_memory.empty(),
        output: Output::default(),
        buffers: None,
        is_replying: true,
        is_reading_ahead: false,
        patience: Patience::new(),
        is_draining: false,
        drain_timer: None,
        last_error: None,
        linger: Linger::IDLE,
        anonymous_since: None,
        stalled_since: None,
        timer: None,
    };
    connection.pipeline.set_deadline(Deadline::new(service.timeout, Duration::ZERO));
    connection.run(&mut socket, StopSignal::new(stopped)).await;
    let error = connection.last_error.take();
    let linger = connection.linger;
    drop(connection);
    output::close(socket, error, linger).await;
}

impl<'a> Connection<'a> {
    async fn run(
        &mut self,
        socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
        mut stop: StopSignal,
    ) {
        // One reading of the clock serves everything that follows from an event.
        let mut clock = OnceCell::new();
        loop {
            let time = mem::take(&mut clock);
            let is_busy = self.has_commands() || !self.input.is_empty();
            if is_busy && self.may_have_missed_end(*time.get_or_init(Instant::now)) {
                self.check_socket(socket).await;
            }
            let now = || *time.get_or_init(Instant::now);

            self.advance(socket, now);
            let has_arrived = self.follow_move();
            self.account();
            if self.reserve_operations() && has_arrived && !self.pipeline.is_empty() {
                self.start_operations(now);
            }
            if self.pipeline.is_abandoned() {
                self.abandon();
            }
            if self.drain_timer.is_some() && !self.has_commands() && !self.input.expects_more() {
                self.stop_reading();
            }
            if self.input.is_rejecting() && self.is_idle() && !self.input.has_request() {
                self.stop_reading();
            }
            if !self.input.is_open() && self.input.is_empty() && self.is_idle() {
                return;
            }
            self.anonymous_since = (!self.client.is_authenticated())
                .then(|| self.anonymous_since.unwrap_or_else(Instant::now));
            // All replies that are ready are collected before writing, so that they share a system call.
            let event = poll_fn(|cx| match self.operations.poll(cx) {
                Poll::Ready(()) => Poll::Ready(Event::Completed),
                Poll::Pending => self.poll_event(socket, &mut stop, cx),
            });
            match event.await {
                Event::Completed => {
                    self.stalled_since = None;
                    self.complete_operations(*clock.get_or_init(Instant::now));
                }
                Event::Finished(finished) => self.finish(finished),
                Event::Waited(result) => {
                    let now = *clock.get_or_init(Instant::now);
                    if result.is_err() {
                        self.note_failure(false, now);
                    }
                    self.pipeline.wait_ended(result, now.into_std());
                }
                Event::Unblocked(how) => self.pipeline.interrupt(how),
                Event::Woken => {
                    self.pipeline.resume_retries(clock.get_or_init(Instant::now).into_std());
                }
                Event::Read if self.is_replying => {
                    let is_progress = self.is_read_progress();
                    self.stalled_since.take_if(|_| self.input.is_open() && is_progress);
                    // Receiving a large request or a long `MULTI` rarely blocks, and could starve other connections.
                    if self.input.parser.is_skipping()
                        || (self.input.is_streaming()
                            && (self.is_uploading() || self.session.is_in_multi()))
                    {
                        yield_now().await;
                    }
                }
                // Handling this input never waits for the client, so it could starve other tasks.
                Event::Read | Event::NextChunk => yield_now().await,
                Event::Written(Ok(())) => {
                    self.stalled_since = None;
                    self.is_reading_ahead = false;
                    if !self.output.is_empty() {
                        yield_now().await; // one write can copy several MiB, and small requests must not wait for many
                    }
                }
                Event::Written(Err(error)) => {
                    tracing::debug!(%error, "cannot write to a Redis connection");
                    self.stop_replying();
                }
                Event::PubSub | Event::Moved => {}
                Event::Blocked => self.is_reading_ahead = true,
                Event::Late => self.patience.look_for_end(),
                Event::Deadlocked => self.reject_rest(),
                Event::Stalled => self.check_stall(),
                Event::MemoryGranted => _ = self.stalled_since.take_if(|_| self.output.is_empty()),
                Event::UploadTimedOut => self.reject_upload(),
                Event::Disconnect(cause) => self.disconnect(&cause),
                Event::Draining => self.drain(),
                Event::DrainTimedOut => self.stop_reading(),
            }
        }
    }

    /// Switches to the node whose thread the connection has moved to. Returns `false` while operations still run at the previous
    /// node, whose ledger must see the buffers that their replies fill.
    fn follow_move(&mut self) -> bool {
        let Some(service) = self.moved_to() else { return true };
        if !self.operations.move_to(&service.store) {
            return false;
        }
        self.service = service;
        self.client.service = service;
        self.slots = service.pipeline_slots.for_pipeline();
        self.buffers = None;
        true
    }

    fn moved_to(&self) -> Option<&'a Service> {
        self.placement.service().filter(|it| !ptr::eq(*it, self.service))
    }

    /// Polls everything except the running operations.
    fn poll_event(
        &mut self,
        socket: &mut (impl AsyncRead + AsyncWrite + Unpin),
        stop: &mut StopSignal,
        cx: &mut Context<'_>,
    ) -> Poll<Event> {
        if let Some((_, future)) = &mut self.exclusive
            && let Poll::Ready(finished) = future.poll_unpin(cx)
        {
            return Poll::Ready(Event::Finished(finished));
        }
        // A steady flow of messages must not keep the connection from writing and reading.
        let has_news = self.pubsub.as_mut().is_some_and(|it| it.poll(cx).is_ready());
        if self.buffers.as_mut().is_some_and(|it| it.poll_granted(cx).is_ready()) {
            return Poll::Ready(Event::MemoryGranted);
        }
        // Once the error is written, a command that its client sends in response could not be told from the rest of the pipeline.
        if self.pipeline.has_reported_failure()
            && !self.has_unplanned_commands()
            && !self.session.is_in_multi()
        {
            if self.input.is_open() && self.poll_read(socket, cx).is_ready() {
                return Poll::Ready(Event::Read);
            }
            self.pipeline.forget_failure();
        }
        if let Poll::Ready(result) = self.output.poll_write(socket, cx) {
            return Poll::Ready(Event::Written(result));
        }
        if self.client.entry.take_kill() {
            return Poll::Ready(Event::Disconnect(Cause::Killed));
        }
        if self.moved_to().is_some() && self.operations.is_idle() {
            return Poll::Ready(Event::Moved);
        }
        if stop.poll(cx).is_ready() {
            return Poll::Ready(Event::Draining);
        }
        // A client that is gone cannot resend its commands, so they all run.
        if self.is_replying
            && self.drain_timer.as_mut().is_some_and(|it| it.poll_unpin(cx).is_ready())
        {
            return Poll::Ready(Event::DrainTimedOut);
        }
        if self.may_parse_backlog() && self.input.next_chunk() {
            return Poll::Ready(Event::NextChunk);
        }
        if !self.has_commands() && !self.input.has_request() {
            self.pipeline.mark_start();
        }
        if self.may_read() && self.poll_read(socket, cx).is_ready() {
            return Poll::Ready(Event::Read);
        }
        // This follows the socket and the drain, so that no attempt starts for a client that has left.
        if let Poll::Ready(event) = self.poll_waiting(cx) {
            return Poll::Ready(event);
        }
        if has_news {
            return Poll::Ready(Event::PubSub);
        }
        let deadline = self.deadline().or_else(|| {
            self.stalled_since = None;
            Some((self.look_for_end_at()?, Event::Late))
        });
        let Some((deadline, event)) = deadline else {
            self.timer = None;
            return Poll::Pending;
        };
        self.timer.take_if(|timer| timer.deadline() != deadline);
        ready!(self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline))).poll_unpin(cx));
        Poll::Ready(event)
    }

    fn poll_read(
        &mut self,
        socket: &mut (impl AsyncRead + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        ready!(self.input.poll_read(socket, cx));
        if self.input.is_at_end() {
            self.input_ended();
        }
        Poll::Ready(())
    }

    /// If the connection waits for its client or for memory, returns until when, and what happens then.
    fn deadline(&mut self) -> Option<(Instant, Event)> {
        let limits = &self.service.limits;
        let too_slow = Event::Disconnect(Cause::TooSlow);
        if let Some(deadline) = self.buffers.as_ref().and_then(|it| it.upload_deadline()) {
            return Some((deadline, Event::UploadTimedOut));
        }
        if !self.is_replying && self.has_commands() {
            return None;
        }
        if let Some(since) = self.anonymous_since {
            return Some((since + limits.head_timeout, too_slow));
        }
        let is_blocked = !self.may_start() && self.input.is_open() && !self.may_read();
        let (timeout, event) = if is_blocked && self.is_reading_ahead {
            (DEADLOCK_TIMEOUT, Event::Deadlocked)
        } else if is_blocked {
            (READ_AHEAD_AFTER, Event::Blocked)
        } else if !self.output.is_empty() || (self.buffers.is_some() && self.is_idle()) {
            (limits.write_timeout, too_slow)
        } else if self.buffers.is_some() && self.pipeline.is_blocked() {
            (NEVER, too_slow) // but it loses its memory if others need that
        } else {
            return None;
        };
        let since = *self.stalled_since.get_or_insert_with(Instant::now);
        // From then on, its socket has a reservation.
        let first_check = (!self.output.is_empty()).then(|| since + MAX_STALL);
        Some(match self.buffers.as_ref().map(|it| it.next_stall_check(since)).or(first_check) {
            Some(check) if check < since + timeout => (check, Event::Stalled),
            _ => (since + timeout, event),
        })
    }

    /// Encodes the replies that are ready, and handles the requests that may start, until neither is left.
    fn advance(&mut self, socket: &mut (impl AsyncRead + Unpin), now: impl Fn() -> Instant) {
        if self.held.is_some() || !self.input.is_empty() {
            self.client.refresh();
        }
        self.input.drop_rejected();
        loop {
            self.advance_waiting(&now);
            let may_write = self.has_unplanned_commands() && !self.is_rest_read_only(socket);
            self.pipeline.set_more_input(may_write);
            while self.may_start()
                && let Some((reply, protocol, call)) =
                    self.pipeline.pop_reply(|it| self.session.execute_local(it, &mut self.client))
            {
                self.reply(reply, protocol, call, now());
            }
            if self.pubsub.is_some() {
                self.advance_pubsub();
            }
            let is_blocked = self.pipeline.is_abandoned()
                || !self.slots.reserve_command(self.client.holder, self.pipeline.command_count())
                || self.exclusive.is_some()
                || !self.pipeline.has_room()
                || self.pubsub.as_ref().is_some_and(|it| it.is_full());
            let has_input =
                self.held.is_some() || !self.input.is_empty() || self.input.has_rejected();
            if !has_input || is_blocked || !self.may_start() {
                return;
            }
            let Some(command) = self.next_command() else { return };
            let call = Call {
                spec: command.as_ref().ok().map(Command::spec),
                began: now(),
                has_operations: false,
            };
            let command = match command {
                Ok(info) if info.spec().name() == "info" && self.client.allows(b"", false) => {
                    self.count_keys(info, call);
                    continue;
                }
                Ok(command) if !self.client.lacks_slot() => {
                    let Some(other) = self.try_blocking(command, call) else { continue };
                    if let Some(database) = self.session.random_key(&other, &self.client) {
                        self.choose_key(database, call);
                        continue;
                    }
                    Ok(other)
                }
                Err(error) if error.has_code("EXECABORT") => {
                    exec::abort(&mut self.session, &mut self.client);
                    self.act(Action::Reply(error), call);
                    continue;
                }
                command => command,
            };
            let mut action = self.session.handle(command, &mut self.client);
            if self.client.lacks_slot() {
                self.client
                    .note_limited("rejecting a Redis connection, because its token has too many");
                action = Action::Close(Reply::error(
                    "ERR",
                    "max number of clients reached for this token",
                ));
            }
            self.act(action, call);
        }
    }

    /// Starts a `RANDOMKEY`, unless nobody would get its result.
    fn choose_key(&mut self, database: Database, call: Call) {
        if let Some(error) = self.pipeline.cancellation() {
            self.act(Action::Reply(error), call);
        } else if self.is_replying {
            let prefix = self.client.principal().key_prefix().clone();
            let store = &self.service.store;
            let chosen = self
                .with_retries(call, move || {
                    random_key::execute(database, prefix.clone(), store).boxed()
                })
                .map(|result| Finished::Reply(result.unwrap_or_else(|error| error)));
            self.exclusive = Some((call, chosen.boxed()));
        }
    }

    /// Holds an `INFO` back until its counts of keys are current.
    fn count_keys(&mut self, info: Command, call: Call) {
        let Service { census, store, .. } = self.service;
        let counted = self.with_retries(call, move || {
            let info = info.clone();
            async move { census.prepare(&info, store).await.map(|()| info) }.boxed()
        });
        self.exclusive = Some((call, counted.map(Finished::Counted).boxed()));
    }

    fn next_command(&mut self) -> Option<Result<Command, Reply>> {
        let command = match self.held.take() {
            Some(held) => held,
            None => match self.parse()? {
                Ok(command) => command,
                Err(reply) => return Some(Err(reply)),
            },
        };
        if let Some(pubsub) = &mut self.pubsub
            && command.spec().name() == "reset"
            && self.pipeline.is_empty()
        {
            pubsub.prepare_reset();
        }
        // Which commands are allowed depends on the subscriptions.
        let awaits_change = self.pubsub.as_ref().is_some_and(|it| it.is_changing())
            && !command.spec().changes_subscriptions();
        if awaits_change || (!self.pipeline.is_empty() && self.session.must_wait(&command)) {
            self.held = Some(command);
            return None;
        }
        Some(Ok(command))
    }

    fn parse(&mut self) -> Option<Result<Command, Reply>> {
        if self.input.is_rejecting() {
            return self
                .input
                .take_rejected()
                .then(|| Err(Reply::error("OOM", PIPELINE_TOO_LARGE)));
        }
        let parsed = self.input.parse(if self.client.is_authenticated() {
            RequestLimits::AUTHENTICATED
        } else {
            RequestLimits::UNAUTHENTICATED
        });
        if matches!(parsed, Ok(Some(_))) {
            self.end_upload();
        }
        match parsed {
            Ok(Some(args)) if args.is_empty() => Some(Err(Reply::NO_MEMORY)),
            Ok(args) => args.map(Command::from_client),
            Err(error) => {
                tracing::debug!(%error, "closing a Redis connection");
                self.stop_reading();
                error.reply().map(Err)
            }
        }
    }

    fn act(&mut self, mut action: Action, mut call: Call) {
        // Only `WATCH` needs more memory, but several commands release it.
        if !self.reserve_watches() {
            action = Action::Reply(Reply::error("TRYAGAIN", TOO_MANY_WATCHES));
        }
        if let Action::Keyspace(_) = action
            && let Some(error) = self.pipeline.cancellation()
        {
            action = Action::Reply(error);
        }
        call.has_operations = matches!(action, Action::Run(..)) || self.session.queued_bytes() > 0;
        if let Action::Keyspace(KeyspaceCommand::Flush(databases)) = &action {
            self.note_flush(databases);
        }
        let Service { store, scripts, .. } = self.service;
        let protocol = self.session.protocol();
        let future = match action {
            Action::Reply(reply) => {
                self.pipeline.note_rejection(call.spec, &reply);
                return self.pipeline.push_reply(reply, protocol, call);
            }
            Action::Close(reply) => {
                self.stop_reading();
                return self.pipeline.push_reply(reply, protocol, call);
            }
            Action::Run(plan) => {
                return self.pipeline.push_plan(plan, protocol, call, call.began.into_std());
            }
            Action::Watch(_) => {
                let sender = self.client.principal().sender;
                let keys = self.session.unread_watches();
                let states =
                    self.with_retries(call, move || store.watch_all(sender, keys.clone()).boxed());
                states.map(Finished::Watch).boxed()
            }
            // Nobody would get the result of these scans.
            Action::Keyspace(
                KeyspaceCommand::Scan(..) | KeyspaceCommand::Keys(..) | KeyspaceCommand::Count(_),
            ) if !self.is_replying => return,
            Action::Keyspace(command) => {
                let sender = self.client.principal().sender;
                let service = self.service;
                let command = Arc::new(command);
                let result = self.with_retries(call, move || {
                    let command = Arc::clone(&command);
                    async move { keyspace::execute(&command, sender, service).await }.boxed()
                });
                result.map(|it| Finished::Reply(it.unwrap_or_else(|error| error))).boxed()
            }
            Action::Script(command) => {
                scripts.execute(command, self.client.caller()).map(Finished::Script).boxed()
            }
        };
        self.exclusive = Some((call, future));
    }

    fn finish(&mut self, finished: Finished) {
        let (call, _) = self.exclusive.take().expect("it was running");
        self.note_exclusive(&finished, call);
        let action = match finished {
            Finished::Reply(reply) => Action::Reply(reply),
            Finished::Counted(info) => self.session.handle(info, &mut self.client),
            Finished::Watch(states) => Action::Reply(self.session.watch_all(states)),
            Finished::Script(Resolved::Reply(reply)) => {
                Action::Reply(self.session.reply_or_queue(reply))
            }
            Finished::Script(Resolved::Reject(error)) => {
                self.session.handle(Err(error), &mut self.client)
            }
            Finished::Script(Resolved::Run(command)) => {
                self.session.run_script(command, &self.client)
            }
        };
        self.act(action, call);
    }

    /// Lets the client's current pipeline finish, after which the connection closes.
    fn drain(&mut self) {
        self.drain_timer = Some(Box::pin(sleep(LAST_PIPELINE)));
        self.is_draining = true;
        self.pipeline.set_node_unavailable(self.has_client());
        if self.is_replying && (!self.is_idle() || self.input.expects_more()) {
            self.linger = Linger::BUSY;
        }
    }

    /// Discards the requests that have not started. The client sends them again on another connection.
    fn stop_reading(&mut self) {
        self.held = None;
        self.drain_timer = None;
        self.input.discard();
    }

    /// Discards all replies, now and later.
    fn stop_replying(&mut self) {
        self.is_replying = false;
        self.is_reading_ahead = false;
        self.output = Output::default();
        self.pipeline.discard_replies();
        self.pubsub = None;
    }

    /// Closes the connection as soon as the writes that have started have ended.
    fn disconnect(&mut self, cause: &Cause) {
        if self.is_replying {
            let message = format!("closing a Redis connection: {cause}");
            match cause {
                Cause::NoMemory | Cause::Backlog => self.client.note_limited(&message),
                Cause::TooSlow if self.client.is_authenticated() => {
                    self.client.note_limited(&message)
                }
                Cause::Interrupted => self
                    .service
                    .events
                    .interrupted_subscribers
                    .note(&message, &self.client.entry.describe()),
                Cause::TooSlow | Cause::Killed => tracing::debug!("{message}"),
            }
            self.service.status.disconnects.inc();
            // Otherwise the error would be taken for the reply to an earlier command, or land inside of one.
            if self.is_idle() && matches!(cause, Cause::NoMemory) {
                self.last_error = Some(Reply::error("TRYAGAIN", cause));
            }
            self.stop_replying();
        }
        self.linger = Linger::REJECTED;
        self.stop_reading();
    }

    fn may_read(&self) -> bool {
        if self.is_reading_ahead && self.client.is_authenticated() {
            return self.input.memory_bytes() < MIN_READ_AHEAD_BYTES
                || self.has_room_for_requests();
        }
        // These commands react to the end of the input, which follows the rest of the pipeline.
        let watches_end = || {
            self.pipeline.has_blocking()
                || self.pipeline.is_retrying()
                || self.patience.is_looking_for_end()
        };
        if !self.input.is_empty() && watches_end() {
            return self.input.memory_bytes() < MAX_LOOKAHEAD_BYTES && self.has_room_for_requests();
        }
        self.input.is_empty() && (self.has_room_for_requests() || !self.input.is_open())
    }

    fn has_room_for_requests(&self) -> bool {
        self.buffers.as_ref().is_none_or(|it| it.has_room_for_requests())
    }

    #[inline]
    fn may_start(&self) -> bool {
        self.output.is_buffered_below(READ_BYTES) || self.has_room_for_output()
    }

    #[cold]
    fn has_room_for_output(&self) -> bool {
        // A client without a token must not use up the shared memory with replies that it does not read.
        let unsent_bytes = self.output.unsent_bytes();
        unsent_bytes < READ_BYTES
            || (self.client.is_authenticated()
                && self.buffers.as_ref().is_none_or(|it| it.has_room_for_replies())
                && unsent_bytes + self.pipeline.size_bytes() < MAX_OUTPUT_BYTES)
    }

    /// Whether a command has been parsed, and has no encoded reply yet.
    fn has_commands(&self) -> bool {
        !self.pipeline.is_empty()
            || self.exclusive.is_some()
            || self.held.is_some()
            || self.input.has_rejected()
            || self.pubsub.as_ref().is_some_and(|it| it.has_replies())
    }

    /// Whether the client has sent commands whose operations the pipeline does not have yet.
    fn has_unplanned_commands(&self) -> bool {
        self.input.expects_more()
            || self.held.is_some()
            || self.exclusive.is_some()
            || self.session.queued_bytes() > 0
    }

    /// Whether no unplanned command writes. Finding out is expensive, so this is `false` unless the next reply depends on it.
    fn is_rest_read_only(&mut self, socket: &mut (impl AsyncRead + Unpin)) -> bool {
        self.pipeline.depends_on_more_input()
            && self.may_start()
            && self.client.is_authenticated()
            && self.has_room_for_requests()
            && self.exclusive.is_none()
            && !self.held.as_ref().is_some_and(|command| command.spec().has_effect())
            && !self.session.has_queued_writes()
            && self.input.has_only_reads(socket, self.max_lookahead_bytes())
    }

    fn is_idle(&self) -> bool {
        !self.has_commands() && self.output.is_empty()
    }
}
