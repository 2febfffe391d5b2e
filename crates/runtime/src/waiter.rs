//! Keeps a blocking command of a Redis client in the node's lines.

use std::{
    mem,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, ready},
};

use quorate_node::{Command, Input, RedisCall, internal::Sender};
use quorate_redis::{Reply, Wait, Waited};
use tokio::sync::oneshot;

use crate::{
    Handle, Stopped,
    driver::Driver,
    mailbox::{ChannelReply, ReplyTo},
};

/// A command that waits at the node, or has been released. Dropping this ends its wait or its turn.
pub struct Waiter {
    /// `None` once the node has nothing to end.
    driver: Option<Weak<Driver>>,
    request: u64,
    /// `None` after the reply.
    receiver: Option<oneshot::Receiver<ChannelReply>>,
    /// Whether later waiters may depend on the start of its attempt.
    is_awaited: bool,
}

impl Waiter {
    /// The caller has checked the client's rights.
    #[must_use]
    pub fn join(Handle(driver): &Handle, sender: Sender, wait: Wait) -> Self {
        let (reply_to, receiver) = oneshot::channel();
        let command = Box::new(Command::Wait(wait));
        let request = driver.submit(sender, command, ReplyTo::Channel(reply_to));
        Self {
            driver: Some(Arc::downgrade(driver)),
            request,
            receiver: Some(receiver),
            is_awaited: false,
        }
    }

    /// Returns the result once, and `Pending` afterward.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Waited, Reply>> {
        let Some(receiver) = &mut self.receiver else { return Poll::Pending };
        let result = match ready!(Pin::new(receiver).poll(cx)) {
            Ok((reply, ..)) => RedisCall::waited(*reply),
            Err(_) => Err(Reply::error("TRYAGAIN", Stopped)),
        };
        self.receiver = None;
        self.driver.take_if(|_| !result.as_ref().is_ok_and(|it| it.is_released));
        self.is_awaited = result.as_ref().is_ok_and(|it| it.is_awaited);
        Poll::Ready(result)
    }

    /// The caller has submitted the attempt that follows a release. Further calls have no effect.
    pub fn attempt_started(&mut self) {
        if mem::take(&mut self.is_awaited)
            && let Some(driver) = self.driver.as_ref().and_then(Weak::upgrade)
        {
            driver.report(Input::AttemptStarted { request: self.request });
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(driver) = self.driver.as_ref().and_then(Weak::upgrade) {
            driver.end_wait(self.request);
        }
    }
}
