//! Lets a submitting thread write its own frames.

use super::Log;
use crate::{log::writer::Writer, sync::MutexGuard};

/// A guard that lets the calling thread write queued frames itself, instead of leaving that to the
/// log's background writer thread.
///
/// This avoids two context switches per write, which can cost more than the write itself. While the
/// guard exists, submitted frames stay in the queue until [`write`](Self::write) is called.
/// Dropping the guard leaves them to the writer thread.
#[must_use = "nothing is written before `write` is called"]
pub struct OwnTurn<'a> {
    log: &'a Log,
    writer: Option<MutexGuard<'a, Writer>>,
}

impl Log {
    /// Tries to lock the log's writer, so that the calling thread can write queued frames itself
    /// instead of waking the background writer thread.
    ///
    /// Submit frames while holding the returned guard, and then call [`OwnTurn::write`]. Returns
    /// `None` if another thread is writing, or if the log has no background threads.
    pub fn own_turn(&self) -> Option<OwnTurn<'_>> {
        self.clock.as_ref()?;
        let writer = self.writer.try_lock().ok()?;
        self.shared.expect_turn();
        Some(OwnTurn { log: self, writer: Some(writer) })
    }
}

impl OwnTurn<'_> {
    /// Writes all queued frames, including those of other threads, and syncs them if the policy
    /// requires it. The log's `on_progress` callback runs on the calling thread, and receives the
    /// results of all these frames before this method returns.
    pub fn write(mut self) {
        if let (Some(mut writer), Some(clock)) = (self.writer.take(), &self.log.clock) {
            let was_due = writer.deadline().is_some();
            let turn = writer.turn(clock.now());
            drop(writer);
            if !was_due && turn.deadline.is_some() {
                // The writer thread is asleep, and does not know yet that a sync is due.
                self.log.shared.nudge();
            }
        }
    }
}

/// Leaves any unwritten frames to the log's writer thread.
impl Drop for OwnTurn<'_> {
    fn drop(&mut self) {
        if self.writer.take().is_some() {
            self.log.shared.nudge();
        }
    }
}
