//! The rules of a connection for pub/sub.

use super::{Host, Session};
use crate::{
    Command, Protocol, Reply, error,
    pubsub::{Deferred, PubSubCommand},
};

impl Session {
    /// Notes whether the connection has subscriptions, after they have changed.
    pub const fn set_subscribed(&mut self, is_subscribed: bool) {
        self.is_subscribed = is_subscribed;
    }

    /// Whether the client takes every reply for a push, because RESP2 does not tell them apart.
    pub(super) fn expects_only_pushes(&self) -> bool {
        self.is_subscribed && self.protocol == Protocol::Resp2
    }

    pub(super) fn check_while_subscribed(&self, command: &Command) -> Result<(), Reply> {
        let spec = command.spec();
        let name = command.spec().name();
        if !self.expects_only_pushes()
            || spec.changes_subscriptions()
            || matches!(name, "ping" | "quit" | "reset")
        {
            return Ok(());
        }
        Err(error::formatted(format!(
            "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
        )))
    }

    /// Returns the [`Deferred`] work of a command, or queues it in the open transaction.
    pub(super) fn pubsub(&mut self, command: Command, host: &impl Host) -> Reply {
        let parsed = if host.has_pubsub() {
            PubSubCommand::parse(&command).and_then(|it| it.check(host).map(|()| deferred(it)))
        } else {
            Err(error::formatted(format!(
                "ERR unsupported command '{}': this server does not support pub/sub",
                command.spec().name()
            )))
        };
        match (&mut self.transaction, parsed) {
            (None, Ok(reply) | Err(reply)) => reply,
            (Some(transaction), Err(error)) => transaction.queue(Err(error)),
            (Some(transaction), Ok(reply)) if reply.publishes() => transaction.queue_reply(reply),
            (Some(transaction), Ok(_)) => transaction.queue(Ok(command)),
        }
    }
}

pub(super) fn deferred(command: PubSubCommand) -> Reply {
    Reply::Deferred(Box::new(Deferred::Command(command)))
}
