//! Executes the [`Deferred`] work in the replies of one connection, and interleaves those replies with messages.

use std::{
    collections::VecDeque,
    task::{Context, Poll},
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all, ready},
};
use quorate_node::{
    RedisCall, Reply as NodeReply,
    internal::{Delivery, MAX_SUBSCRIBER_STALL, SUBSCRIBER_PROGRESS_BYTES},
};
use quorate_redis::{Deferred, Host, Protocol, PubSubCommand, Reply, Session};
use quorate_runtime::{Handle, internal::PubSubClient};
use tokio::time::Instant;

use super::{client::Client, output::Output, statistics::Call};

/// The number and the size of the replies that wait for the node, at which no further command starts.
const MAX_REPLIES: usize = 1024;
const MAX_REPLY_BYTES: usize = 1 << 20;
/// Messages are encoded only while less than this is unsent. Until then, subscribers share their memory.
const MAX_ENCODED_BYTES: usize = 32 << 10;

pub(super) struct PubSub {
    node: PubSubClient,
    replies: VecDeque<QueuedReply>,
    reply_bytes: usize,
    /// How many of the replies are to changes of subscriptions.
    changes: usize,
    backlog: VecDeque<Delivery>,
    /// The number of deliveries so far.
    received: u64,
    is_subscribed: bool,
    /// Whether a `RESET` waits for the end of the subscriptions.
    is_resetting: bool,
    /// The size of the messages in the backlog, and this connection's share of their memory.
    backlog_bytes: usize,
    backlog_share_bytes: usize,
    /// The size of the encoded messages that have not been reported as read, and the time of the last report.
    unreported_bytes: usize,
    reported_at: Option<Instant>,
}

struct QueuedReply {
    state: State,
    protocol: Protocol,
    call: Call,
    bytes: usize,
    is_change: bool,
    /// The number of deliveries that precede it.
    after: u64,
}

enum State {
    Running(BoxFuture<'static, Reply>),
    Done(Reply),
}

/// The subscriber has missed a message, or may no longer read a channel.
pub(super) struct Interrupted;

/// Whether a reply has deferred work.
pub(super) fn is_deferred(reply: &Reply, call: &Call) -> bool {
    match reply {
        Reply::Array(items) => {
            call.is("exec") && items.iter().any(|it| matches!(it, Reply::Deferred(_)))
        }
        reply => matches!(reply, Reply::Deferred(_)),
    }
}

impl PubSub {
    pub(super) fn new(handle: Handle) -> Self {
        Self {
            node: PubSubClient::new(handle),
            replies: VecDeque::new(),
            reply_bytes: 0,
            changes: 0,
            backlog: VecDeque::new(),
            received: 0,
            is_subscribed: false,
            is_resetting: false,
            backlog_bytes: 0,
            backlog_share_bytes: 0,
            unreported_bytes: 0,
            reported_at: None,
        }
    }

    pub(super) fn has_replies(&self) -> bool {
        !self.replies.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.replies.len() >= MAX_REPLIES || self.reply_bytes >= MAX_REPLY_BYTES
    }

    pub(super) const fn is_changing(&self) -> bool {
        self.changes > 0
    }

    pub(super) const fn backlog_bytes(&self) -> usize {
        self.backlog_bytes
    }

    /// The size of the commands that wait for the node.
    pub(super) const fn request_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// This connection's share of the memory of its backlog.
    pub(super) const fn message_bytes(&self) -> usize {
        self.backlog_share_bytes
    }

    /// Starts the work of a reply, if it has any, and queues the reply after the earlier ones. `is_last` is whether the client has
    /// sent no further command.
    pub(super) fn push(
        &mut self,
        reply: Reply,
        protocol: Protocol,
        call: Call,
        is_last: bool,
        client: &Client<'_>,
    ) {
        let mut bytes = reply.size_bytes();
        let earlier_changes = self.changes;
        if call.is("pubsub") {
            bytes = bytes.max(MAX_REPLY_BYTES); // a list of channels may be long, so one runs at a time
        }
        let state = match reply {
            reply if !is_deferred(&reply, &call) => State::Done(reply),
            Reply::Array(items) => {
                let items = items.into_iter().map(|item| self.resolve(item, false, client));
                State::Running(join_all(items).map(Reply::Array).boxed())
            }
            reply => State::Running(self.resolve(reply, is_last, client)),
        };
        self.reply_bytes += bytes;
        self.replies.push_back(QueuedReply {
            state,
            protocol,
            call,
            bytes,
            is_change: self.changes > earlier_changes,
            after: self.received,
        });
    }

    /// Ends all subscriptions before a `RESET` runs, so that their last messages are sent with the client's protocol and rights.
    pub(super) fn prepare_reset(&mut self) {
        if self.is_subscribed && !self.is_changing() {
            self.changes = 1;
            self.is_resetting = true;
            drop(self.node.execute(PubSubCommand::Reset));
        }
    }

    /// Completes when the node has delivered something, or has replied to the oldest command.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut progress = Poll::Pending;
        for QueuedReply { state, .. } in &mut self.replies {
            let State::Running(future) = state else { continue };
            let Poll::Ready(reply) = future.poll_unpin(cx) else { break };
            *state = State::Done(reply);
            progress = Poll::Ready(());
        }
        if let Poll::Ready(delivery) = self.node.poll_delivery(cx) {
            self.add_to_backlog(delivery);
            progress = Poll::Ready(());
        }
        while let Some(delivery) = self.node.try_delivery() {
            self.add_to_backlog(delivery);
            progress = Poll::Ready(());
        }
        progress
    }

    /// Encodes messages, up to the next change of subscriptions.
    pub(super) fn write_messages(
        &mut self,
        client: &mut Client<'_>,
        protocol: Protocol,
        output: &mut Output,
    ) -> Result<(), Interrupted> {
        if !self.backlog.is_empty() {
            client.refresh();
        }
        while output.unsent_bytes() < MAX_ENCODED_BYTES {
            match self.backlog.front() {
                None | Some(Delivery::Changed { .. }) => break,
                Some(Delivery::Message { message, pattern, receivers })
                    if client.allows(&message.channel, false) =>
                {
                    output.push_message(message, pattern.clone(), *receivers, protocol);
                    self.unreported_bytes += message.size_bytes();
                    self.backlog_bytes -= message.size_bytes();
                    self.backlog_share_bytes -= share(message.size_bytes(), *receivers);
                    self.backlog.pop_front();
                }
                Some(_) => return Err(Interrupted),
            }
        }
        self.report_progress(output.unsent_bytes());
        Ok(())
    }

    /// Whether the client reads fast enough for publishers to wait for it.
    pub(super) fn is_reading(&self) -> bool {
        self.reported_at.is_some_and(|at| at.elapsed() < MAX_SUBSCRIBER_STALL)
    }

    fn report_progress(&mut self, unsent_bytes: usize) {
        let read_bytes = self.unreported_bytes.saturating_sub(unsent_bytes);
        if read_bytes >= SUBSCRIBER_PROGRESS_BYTES {
            self.unreported_bytes = unsent_bytes;
            self.reported_at = Some(Instant::now());
            drop(self.node.execute(PubSubCommand::Progress(read_bytes)));
        }
    }

    /// Takes the oldest reply if it is ready. That to a change follows the messages from before the change.
    pub(super) fn pop_reply(
        &mut self,
        session: &mut Session,
        client: &Client<'_>,
    ) -> Option<(Reply, Protocol, Call)> {
        if self.is_resetting {
            self.is_resetting = !self.take_change(session);
        }
        let written = self.received - self.backlog.len() as u64;
        let is_due = |it: &&QueuedReply| it.after <= written && matches!(it.state, State::Done(_));
        if self.replies.front().filter(is_due)?.is_change && !self.take_change(session) {
            return None;
        }
        let QueuedReply { state, protocol, call, bytes, is_change, .. } =
            self.replies.pop_front()?;
        let State::Done(reply) = state else { unreachable!("a reply that is due has ended") };
        // The node gets only valid changes, so it uses this code only for its limits.
        if is_change
            && let Reply::Error(text) = &reply
            && let Some(cause) = text.strip_prefix(b"ERR ")
        {
            client.note_limited(&format!("rejecting a subscription: {}", cause.escape_ascii()));
        }
        self.reply_bytes -= bytes;
        Some((reply, protocol, call))
    }

    /// Applies the next change of subscriptions. Returns `false` if it has not arrived, or messages precede it.
    fn take_change(&mut self, session: &mut Session) -> bool {
        let Some(&Delivery::Changed { is_subscribed }) = self.backlog.front() else { return false };
        session.set_subscribed(is_subscribed);
        self.is_subscribed = is_subscribed;
        self.backlog.pop_front();
        self.changes -= 1;
        true
    }

    fn add_to_backlog(&mut self, delivery: Delivery) {
        if let Delivery::Message { message, receivers, .. } = &delivery {
            self.backlog_bytes += message.size_bytes();
            self.backlog_share_bytes += share(message.size_bytes(), *receivers);
        }
        self.backlog.push_back(delivery);
        self.received += 1;
    }

    /// Clients retry a whole transaction, script or pipeline, so a failed `PUBLISH` stays retryable only with `may_retry`.
    fn resolve(
        &mut self,
        reply: Reply,
        may_retry: bool,
        client: &Client<'_>,
    ) -> BoxFuture<'static, Reply> {
        let Reply::Deferred(work) = reply else { return ready(reply).boxed() };
        match *work {
            Deferred::Command(command @ PubSubCommand::Publish(_)) if !may_retry => {
                self.execute(command, client).map(Reply::forbid_retry).boxed()
            }
            Deferred::Command(command) => self.execute(command, client),
            Deferred::Listings(_) => unreachable!("its transaction runs again"),
            Deferred::Script(messages, result) => {
                let publish = |message| self.execute(PubSubCommand::Publish(message), client);
                let failure = |replies: Vec<Reply>| {
                    replies.into_iter().find(|it| matches!(it, Reply::Error(_)))
                };
                let failure = join_all(messages.into_iter().map(publish)).map(failure);
                failure.map(|it| it.map_or(result, Reply::forbid_retry)).boxed()
            }
        }
    }

    fn execute(
        &mut self,
        command: PubSubCommand,
        client: &Client<'_>,
    ) -> BoxFuture<'static, Reply> {
        if let Err(error) = command.check(client) {
            return ready(error).boxed();
        }
        self.changes += usize::from(command.changes_subscriptions());
        let lists_for =
            matches!(command, PubSubCommand::Channels(..)).then(|| client.principal().clone());
        self.node.token = client.token_among_several().map(u64::from);
        let reply = self.node.execute(command).map(move |reply| match (reply, lists_for) {
            (Ok(NodeReply::PubSub(Reply::Array(mut names))), Some(principal)) => {
                names.retain(
                    |it| matches!(it, Reply::Bulk(name) if principal.allows_key(name, false)),
                );
                Reply::Array(names)
            }
            (Ok(NodeReply::PubSub(reply)), _) => reply,
            (Ok(failure), _) => RedisCall::error(&failure),
            (Err(stopped), _) => Reply::indeterminate(stopped),
        });
        reply.boxed()
    }
}

const fn share(bytes: usize, receivers: usize) -> usize {
    size_of::<Delivery>() + bytes / receivers
}
