//! Runs the blocking calls of a follower on other threads, so that it still reports and stops while its store hangs.

use std::{pin::Pin, thread, time::Duration};

use tokio::{sync::oneshot, time::sleep};

/// How long a call may go on after the follower was told to stop.
const PATIENCE: Duration = Duration::from_secs(10);

/// The request to stop a follower.
pub(super) struct Stop<'a> {
    /// `None` once it has completed.
    signal: Option<Pin<&'a mut dyn Future<Output = ()>>>,
}

impl<'a> Stop<'a> {
    pub(super) const fn new(signal: Pin<&'a mut dyn Future<Output = ()>>) -> Self {
        Self { signal: Some(signal) }
    }

    /// Completes once the follower should stop, and from then on at once.
    pub(super) async fn requested(&mut self) {
        if let Some(signal) = &mut self.signal {
            signal.await;
            self.signal = None;
        }
    }

    /// Returns `false` early if the follower should stop.
    pub(super) async fn pause(&mut self, duration: Duration) -> bool {
        tokio::select! {
            () = self.requested() => false,
            () = sleep(duration) => true,
        }
    }

    /// Returns `None` if the follower should stop, and `call` does not end soon. A runtime would wait for its own threads.
    pub(super) async fn run<T: Send + 'static>(
        &mut self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, outcome) = oneshot::channel();
        thread::spawn(move || drop(sender.send(call())));
        tokio::select! {
            outcome = outcome => Some(outcome.expect("the call does not panic")),
            () = async { self.requested().await; sleep(PATIENCE).await } => None,
        }
    }
}
