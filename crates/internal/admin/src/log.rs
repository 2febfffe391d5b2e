//! A log writer that never blocks and never fails.
//!
//! If the log output is an unread pipe, a full disk or a closed terminal, log lines are dropped and
//! the node keeps running.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, Write},
    sync::{
        Arc, Condvar, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

/// The size of a node's log queue in bytes, enough for about 2,000 lines.
pub const MAX_QUEUED_BYTES: usize = 256 << 10;

/// The delay before retrying a write that returned `WouldBlock`.
const RETRY_AFTER: Duration = Duration::from_millis(10);

static DROPPED_LINES: AtomicU64 = AtomicU64::new(0);

/// The number of log lines dropped by all log queues in this process.
#[must_use]
pub fn dropped_lines() -> u64 {
    DROPPED_LINES.load(Relaxed)
}

/// A bounded queue of log lines, which a dedicated thread writes in order.
///
/// Each call to [`write`](Write::write) enqueues one line or one multi-line event, and returns
/// immediately. Lines that do not fit in the queue or cannot be written are dropped and counted.
/// Once output works again, a warning reports how many were lost.
#[derive(Clone)]
pub struct LogQueue(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    max_bytes: usize,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Box<[u8]>>,
    bytes: usize,
    /// The number of lines processed so far, whether or not writing them succeeded.
    taken: u64,
    is_writing: bool,
    dropped: u64,
}

impl LogQueue {
    /// Starts a thread that writes to `file`, with a queue of at most `max_bytes`.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn start(file: impl Write + Send + 'static, max_bytes: usize) -> io::Result<Self> {
        let state = Mutex::default();
        let changed = Condvar::new();
        let shared = Arc::new(Shared { state, changed, max_bytes });
        let writer = Writer { file, shared: Arc::clone(&shared), is_torn: false };
        thread::Builder::new().name("log-lines".into()).spawn(move || writer.run())?;
        Ok(Self(shared))
    }

    /// How many lines this queue has dropped.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.0.lock().dropped
    }

    /// Waits until all queued lines have been written. The call times out if no line is written for
    /// the duration `patience`. Returns whether the queue was emptied.
    pub fn flush(&self, patience: Duration) -> bool {
        let mut state = self.0.lock();
        while state.is_writing || !state.lines.is_empty() {
            let taken = state.taken;
            let stuck = |state: &mut State| {
                state.taken == taken && (state.is_writing || !state.lines.is_empty())
            };
            let waited = self.0.changed.wait_timeout_while(state, patience, stuck);
            let (after, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            if timeout.timed_out() {
                return false;
            }
            state = after;
        }
        true
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.0.lock();
        if state.bytes + line.len() > self.0.max_bytes {
            state.drop_line();
        } else {
            state.bytes += line.len();
            state.lines.push_back(line.into());
            self.0.changed.notify_all();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn drop_line(&mut self) {
        self.dropped += 1;
        DROPPED_LINES.fetch_add(1, Relaxed);
    }
}

struct Writer<W> {
    file: W,
    shared: Arc<Shared>,
    /// Whether the last line was only partly written.
    is_torn: bool,
}

impl<W: Write> Writer<W> {
    fn run(mut self) {
        let mut reported = 0;
        loop {
            let line = self.next();
            let written = self.write(&line);
            let mut state = self.shared.lock();
            state.is_writing = false;
            state.taken += 1;
            state.bytes -= line.len();
            if written.is_err() {
                state.drop_line();
            }
            let dropped = state.dropped;
            let has_room = state.bytes <= self.shared.max_bytes / 2;
            drop(state);
            self.shared.changed.notify_all();
            if dropped > reported && written.is_ok() && has_room {
                let lines = dropped - reported;
                // Goes through this queue like every other line.
                tracing::warn!(lines, "log lines were dropped: they could not be written in time");
                reported = dropped;
            }
        }
    }

    fn next(&self) -> Box<[u8]> {
        let empty = |state: &mut State| state.lines.is_empty();
        let state = self.shared.changed.wait_while(self.shared.lock(), empty);
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        state.is_writing = true;
        state.lines.pop_front().unwrap_or_default()
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.write_all(b"\n")?;
        }
        self.write_all(line)
    }

    /// Like [`Write::write_all`], but retries on `WouldBlock`. Another process may have left the
    /// terminal in non-blocking mode.
    fn write_all(&mut self, mut rest: &[u8]) -> io::Result<()> {
        while !rest.is_empty() {
            match self.file.write(rest) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    rest = &rest[written..];
                    self.is_torn = !rest.is_empty();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(RETRY_AFTER),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    /// A mock file that sends each write to the test, and waits for the test to supply its result.
    struct Asking(mpsc::Sender<Vec<u8>>, mpsc::Receiver<io::Result<usize>>);

    impl Write for Asking {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes.to_vec()).map_err(io::Error::other)?;
            self.1.recv().map_err(io::Error::other)?
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn asking(
        max_bytes: usize,
    ) -> (LogQueue, mpsc::Receiver<Vec<u8>>, mpsc::Sender<io::Result<usize>>) {
        let (written, seen) = mpsc::channel();
        let (answers, answered) = mpsc::channel();
        (LogQueue::start(Asking(written, answered), max_bytes).unwrap(), seen, answers)
    }

    #[test]
    fn lines_are_written_in_their_order() {
        let (mut queue, seen, answers) = asking(100);
        for line in ["one\n", "two\n", "three\n"] {
            answers.send(Ok(line.len())).unwrap();
            queue.write_all(line.as_bytes()).unwrap();
        }
        assert!(queue.flush(PATIENCE));
        assert_eq!(seen.try_iter().collect::<Vec<_>>(), [&b"one\n"[..], b"two\n", b"three\n"]);
        assert_eq!(queue.dropped(), 0);
    }

    #[test]
    fn lines_that_do_not_fit_are_dropped_and_counted_and_nothing_waits() {
        let (mut queue, seen, answers) = asking(10);
        queue.write_all(b"stuck\n").unwrap();
        seen.recv().unwrap();
        queue.write_all(b"fits").unwrap();
        queue.write_all(b"too long").unwrap();
        assert_eq!(queue.dropped(), 1);
        assert!(!queue.flush(Duration::ZERO), "the first is not written");
        answers.send(Ok(6)).unwrap();
        answers.send(Ok(4)).unwrap();
        assert!(queue.flush(PATIENCE));
        assert_eq!(seen.recv().unwrap(), b"fits");
    }

    #[test]
    fn a_line_that_cannot_be_written_costs_only_itself() {
        let (mut queue, seen, answers) = asking(100);
        let full = || io::Error::from(ErrorKind::StorageFull);
        for answer in [Ok(2), Err(full()), Err(ErrorKind::WouldBlock.into()), Ok(1), Ok(4)] {
            answers.send(answer).unwrap();
        }
        queue.write_all(b"torn\n").unwrap();
        queue.write_all(b"next").unwrap();
        assert!(queue.flush(PATIENCE));
        assert_eq!(queue.dropped(), 1);
        let seen: Vec<_> = seen.try_iter().collect();
        assert_eq!(seen, [&b"torn\n"[..], b"rn\n", b"\n", b"\n", b"next"]);
    }
}
