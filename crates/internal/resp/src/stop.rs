//! Tells a connection to close, because the node is stopping or cannot serve it.

use std::task::{Context, Poll, Waker};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{sync::watch, task::coop::unconstrained};

/// Waits for the sender of a channel to be dropped. Polling [`watch::Receiver::changed`] takes a lock that many connections share,
/// and this avoids that while the waker stays the same.
pub(super) struct StopSignal {
    channel: watch::Receiver<()>,
    /// `None` once it has completed.
    closed: Option<BoxFuture<'static, ()>>,
    /// The waker with which `closed` was last polled.
    waker: Option<Waker>,
}

impl StopSignal {
    pub(super) fn new(channel: watch::Receiver<()>) -> Self {
        let mut receiver = channel.clone();
        // Unconstrained, so that each poll registers the waker.
        let closed = unconstrained(async move { _ = receiver.changed().await });
        Self { channel, closed: Some(closed.boxed()), waker: None }
    }

    /// Returns `Ready` once, and `Pending` afterward.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let is_registered = self.waker.as_ref().is_some_and(|it| it.will_wake(cx.waker()));
        if is_registered && self.channel.has_changed().is_ok() {
            return Poll::Pending;
        }
        let Some(closed) = &mut self.closed else { return Poll::Pending };
        self.waker = Some(cx.waker().clone());
        closed.poll_unpin(cx).map(|()| self.closed = None)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn the_last_task_that_polled_is_woken_and_gets_the_signal_once() {
        let (sender, receiver) = watch::channel(());
        let mut signal = StopSignal::new(receiver);
        let other = &mut Context::from_waker(Waker::noop());
        assert!(signal.poll(other).is_pending() && signal.poll(other).is_pending());
        tokio::spawn(async move { drop(sender) });
        poll_fn(|cx| signal.poll(cx)).await;
        assert!(signal.poll(other).is_pending());
    }
}
