//! Corking, which groups several submissions into one batch.

use super::Log;

impl Log {
    /// Stops newly submitted frames from waking the log's writer thread until
    /// [`uncork`](Self::uncork) is called, much as `TCP_CORK` holds back packets.
    ///
    /// Without corking, the first of several submissions wakes the writer thread, and the others
    /// have to wait for a second sync. A corked log is still written when its queue is one
    /// sixteenth full, when a sync is requested, and when it is closed. A writer that is already
    /// awake also takes whatever is queued.
    ///
    /// Uncork before waiting for a result: [`wait`](Self::wait) and [`append`](Self::append) may block until then.
    pub fn cork(&self) {
        self.shared.cork();
    }

    /// Wakes the log's writer thread to write the frames submitted since [`cork`](Self::cork). One
    /// call undoes any number of `cork` calls.
    pub fn uncork(&self) {
        self.shared.uncork();
    }
}
