//! Writes a base on a thread of its own, so that the follower keeps saving changes, and can stop, while its store is slow.

use std::{
    io,
    sync::mpsc::{self, Receiver, Sender},
    task::{Context, Poll, ready},
    thread,
};

use tokio::sync::{
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    oneshot,
};

use super::{ExportedBase, NewBase};
use crate::{Exported, archive::session::BaseWriter};

/// The export pauses while the thread is further behind than this.
const MAX_QUEUED_BYTES: usize = 4 << 20;

/// A [`NewBase`] whose writes do not block. Dropping it discards the base.
pub(in crate::archive) struct BaseThread {
    parts: Sender<Part>,
    /// The bytes that were sent, less those that were taken from `written`.
    queued_bytes: usize,
    written: UnboundedReceiver<usize>,
    outcome: oneshot::Receiver<io::Result<ExportedBase>>,
}

enum Part {
    Lines(Vec<u8>),
    End(Exported),
}

impl BaseThread {
    pub(in crate::archive) fn spawn(base: NewBase) -> io::Result<Self> {
        let (parts, to_write) = mpsc::channel();
        let (report, written) = unbounded_channel();
        let (finish, outcome) = oneshot::channel();
        // The channels close only after the outcome was sent.
        thread::Builder::new().spawn(move || drop(finish.send(write(base, &to_write, &report))))?;
        Ok(Self { parts, queued_bytes: 0, written, outcome })
    }
}

fn write(
    mut base: NewBase,
    parts: &Receiver<Part>,
    written: &UnboundedSender<usize>,
) -> io::Result<ExportedBase> {
    loop {
        match parts.recv().map_err(io::Error::other)? {
            Part::Lines(lines) => {
                base.write_lines(&lines)?;
                written.send(lines.len()).map_err(io::Error::other)?;
            }
            Part::End(done) => return base.finish(done),
        }
    }
}

impl BaseWriter for BaseThread {
    type Finished = ExportedBase;

    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.queued_bytes > MAX_QUEUED_BYTES {
            // If the thread has ended, the next call returns its error.
            let Some(bytes) = ready!(self.written.poll_recv(cx)) else { break };
            self.queued_bytes -= bytes;
        }
        Poll::Ready(())
    }

    fn write_lines(&mut self, lines: &[u8], _: Exported) -> io::Result<()> {
        self.queued_bytes += lines.len();
        match self.parts.send(Part::Lines(lines.to_vec())) {
            Ok(()) => Ok(()),
            Err(_) => self.outcome.try_recv().map_err(io::Error::other)?.map(drop),
        }
    }

    async fn finish(self, done: Exported) -> io::Result<ExportedBase> {
        drop(self.parts.send(Part::End(done)));
        self.outcome.await.map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, io::Write, task::Waker};

    use super::*;
    use crate::store::{Draft, Recipients};

    /// A store that hangs until the test sends the result of its writes.
    struct Hanging(Receiver<io::ErrorKind>);

    impl Write for Hanging {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let is_header = bytes.len() < 1_000;
            if is_header {
                Ok(bytes.len())
            } else {
                Err(self.0.recv().unwrap_or(io::ErrorKind::Other).into())
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Draft for Hanging {
        fn finish(&mut self) -> io::Result<()> {
            Ok(())
        }

        fn rename(&mut self, _: &str) -> bool {
            true
        }

        fn commit(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_hanging_store_pauses_the_export_without_blocking_and_its_error_is_returned() {
        let (result, results) = mpsc::channel();
        let base = NewBase::new(Box::new(Hanging(results)), 1, &Recipients::default()).unwrap();
        let mut base = BaseThread::spawn(base).unwrap();
        let lines: Vec<u8> =
            (0..=MAX_QUEUED_BYTES / 4).flat_map(|it| (it as u64).to_le_bytes()).collect();
        base.write_lines(&lines, Exported::default()).unwrap();
        assert!(base.poll_room(&mut Context::from_waker(Waker::noop())).is_pending());

        result.send(io::ErrorKind::StorageFull).unwrap();
        drop(result);
        poll_fn(|cx| base.poll_room(cx)).await;
        let error = base.finish(Exported::default()).await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
