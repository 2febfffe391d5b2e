//! Submissions that share one turn of the writer.

use super::Log;

impl Log {
    /// Lets the log's thread sleep until [`uncork`](Self::uncork), as `TCP_CORK` holds a packet back.
    ///
    /// The first of several submissions would wake the writer, and the others would wait for a second sync. A corked log is
    /// written all the same when a sixteenth of its queue is filled, when a sync is requested, and when it is closed. A writer
    /// that is awake takes what it finds.
    ///
    /// Uncork before you wait for an outcome: [`wait`](Self::wait) and [`append`](Self::append) may block until then.
    pub fn cork(&self) {
        self.shared.cork();
    }

    /// Has the log's thread write what was submitted since [`cork`](Self::cork), however often that was called.
    pub fn uncork(&self) {
        self.shared.uncork();
    }
}
