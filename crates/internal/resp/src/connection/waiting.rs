//! Blocking commands, and the pauses between the attempts of other commands (`docs/design/redis.md`).

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::{FutureExt, future::BoxFuture};
use quorate_redis::{Action, Command, Interruption, Reply, Retry, WaitStep};
use quorate_runtime::internal::Waiter;
use tokio::{
    sync::oneshot,
    time::{Instant, Sleep, sleep_until, timeout},
};

use super::{Connection, Event};
use crate::statistics::Call;

/// What a connection waits for on behalf of its pipeline.
#[derive(Default)]
pub(super) struct Waiting {
    waiter: Option<Waiter>,
    timer: Option<Pin<Box<Sleep>>>,
    /// Dropping it ends the retries of the exclusive command.
    allows_retries: Option<oneshot::Sender<()>>,
}

impl<'a> Connection<'a> {
    /// Returns the command unless it is one that may block.
    pub(super) fn try_blocking(&mut self, command: Command, call: Call) -> Option<Command> {
        match self.session.blocking(&command, &self.client) {
            None => return Some(command),
            Some(Ok(blocking)) => {
                self.client.entry.note_command(command.spec(), call.began);
                let protocol = self.session.protocol();
                let now = call.began.into_std();
                let call = Call { has_operations: true, ..call };
                self.pipeline.push_blocking(blocking, protocol, call, now);
            }
            Some(Err(error)) => self.act(Action::Reply(error), call),
        }
        None
    }

    /// Continues the blocking command, and ends all retries once the client has left or the node drains.
    #[inline]
    pub(super) fn advance_waiting(&mut self, now: impl Fn() -> Instant) {
        if self.drain_timer.is_some() || !self.input.is_open() || !self.is_replying {
            self.waiting.allows_retries = None;
            self.pipeline.stop_retries();
            if !self.has_client() {
                // It cannot resend its commands, so they all run.
                self.pipeline.set_node_unavailable(false);
            }
            let may_resend_write = self.has_client() && self.pipeline.may_have_written();
            let how = if may_resend_write { Interruption::Reject } else { Interruption::Close };
            self.pipeline.interrupt(how);
        }
        if self.pipeline.has_blocking() {
            self.advance_blocking(now());
        }
    }

    fn advance_blocking(&mut self, now: Instant) {
        self.client.refresh();
        // Other waiters would have to wait until this client has read its replies.
        let has_room = self.may_start_operations();
        while let Some(step) = self.pipeline.next_wait_step(now.into_std(), |blocking, attempt| {
            let plan = self.session.plan_attempt(blocking, attempt, &self.client)?;
            if has_room { Ok(plan) } else { Err(Reply::NO_MEMORY) }
        }) {
            match step {
                WaitStep::Join(wait) => {
                    let handle = &self.service.store.handle;
                    self.waiting.waiter = Some(Waiter::join(handle, self.client.sender(), wait));
                }
                WaitStep::Leave => self.waiting.waiter = None,
                WaitStep::Close => self.stop_reading(),
            }
        }
        self.client.set_blocked(self.pipeline.is_blocked());
    }

    /// Completes when the node, another client or the time lets a waiting command continue.
    #[inline]
    pub(super) fn poll_waiting(&mut self, cx: &mut Context<'_>) -> Poll<Event> {
        let Waiting { waiter, timer, .. } = &mut self.waiting;
        if self.pipeline.is_blocked()
            && let Some(how) = self.client.entry.take_unblock(cx.waker())
        {
            return Poll::Ready(Event::Unblocked(how));
        }
        if let Some(waiter) = waiter {
            // A blocking command is alone in its pipeline, so any operation is its attempt.
            if !self.operations.is_idle() {
                waiter.attempt_started();
            }
            if let Poll::Ready(result) = waiter.poll(cx) {
                return Poll::Ready(Event::Waited(result));
            }
        }
        let Some(at) = self.pipeline.next_wake().map(Instant::from_std) else {
            *timer = None;
            return Poll::Pending;
        };
        timer.take_if(|it| it.deadline() != at);
        ready!(timer.get_or_insert_with(|| Box::pin(sleep_until(at))).poll_unpin(cx));
        Poll::Ready(Event::Woken)
    }

    /// Runs an exclusive command, and repeats it after errors like an operation of the pipeline.
    pub(super) fn with_retries<T: Send + 'a>(
        &mut self,
        call: Call,
        attempt: impl Fn() -> BoxFuture<'a, Result<T, Reply>> + Send + 'a,
    ) -> BoxFuture<'a, Result<T, Reply>> {
        let (allows, mut stopped) = oneshot::channel();
        self.waiting.allows_retries = self.pipeline.has_retries().then_some(allows);
        let mut retry = Retry::since(call.began.into_std());
        let store = &self.service.store;
        let retries = &self.service.status.retries;
        async move {
            loop {
                let error = match attempt().await {
                    Ok(result) => return Ok(result),
                    Err(error) => error,
                };
                match retry.after(&error, store.deadline(false), Instant::now().into_std()) {
                    Some(pause) if timeout(pause, &mut stopped).await.is_err() => retries.inc(),
                    _ => return Err(error),
                };
            }
        }
        .boxed()
    }
}
