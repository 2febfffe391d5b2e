//! Reads that give up instead of waiting for the device (`docs/design/log.md`).
//!
//! Most Linux file systems report whether data is in the page cache. On others, such as FUSE, the durations of recent
//! reads predict it.
//!
//! `mincore` is no substitute: it needs a memory mapping and a second system call, and its result can be outdated.

use std::{
    io::{self, ErrorKind},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use crate::{fs::File, log::read::ReadError};

/// The duration that a read may take without counting as a stall, in addition to one nanosecond per byte. It is about
/// the cost of handing the read to another thread.
const ALLOWANCE_NS: u64 = 20_000;

/// The backlog of stalls at which reads are predicted to block. A single preemption of the thread rarely reaches it.
const SLOW_AT_NS: u64 = 5_000_000;

/// The limit of the backlog, so that a few hundred fast reads end the prediction.
const MAX_STALLED_NS: u64 = 2 * SLOW_AT_NS;

/// Whether a read may wait for the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadMode {
    Blocking,
    /// The read fails with [`ErrorKind::WouldBlock`] instead.
    CachedOnly,
}

/// Reads the files of one log, and tracks what is known about their file system.
#[derive(Default)]
pub(crate) struct PageCache {
    /// Whether the file system cannot report cache misses, so that reads are timed.
    is_timed: AtomicBool,
    /// A leaky bucket: every read adds its duration, and subtracts its allowance.
    stalled_ns: AtomicU64,
}

impl PageCache {
    /// Reads like [`File::read_at`].
    pub(crate) fn read(
        &self,
        file: &dyn File,
        buf: &mut [u8],
        offset: u64,
        mode: ReadMode,
    ) -> io::Result<usize> {
        if !self.is_timed.load(Relaxed) {
            if mode == ReadMode::Blocking {
                return file.read_at(buf, offset);
            }
            match file.read_cached_at(buf, offset) {
                Err(error) if error.kind() == ErrorKind::Unsupported => {
                    self.is_timed.store(true, Relaxed);
                }
                outcome => return outcome.map(|()| buf.len()),
            }
        }
        if mode == ReadMode::CachedOnly && self.is_slow() {
            return Err(ErrorKind::WouldBlock.into());
        }
        #[expect(clippy::disallowed_methods, reason = "simulated files are never timed")]
        let began = Instant::now();
        let read = file.read_at(buf, offset);
        self.record(began.elapsed(), buf.len());
        read
    }

    fn is_slow(&self) -> bool {
        self.stalled_ns.load(Relaxed) >= SLOW_AT_NS
    }

    fn record(&self, took: Duration, bytes: usize) {
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let stalled_ns = self.stalled_ns.load(Relaxed).saturating_add(took_ns);
        let stalled_ns = stalled_ns.saturating_sub(ALLOWANCE_NS + bytes as u64);
        // A concurrent update may be lost, which only delays the prediction.
        self.stalled_ns.store(stalled_ns.min(MAX_STALLED_NS), Relaxed);
    }
}

/// Converts the result of a [`ReadMode::CachedOnly`] read to `None` if the read would have blocked.
pub(crate) fn if_cached<T>(read: Result<T, ReadError>) -> Option<Result<T, ReadError>> {
    match read {
        Err(ReadError::Io(error)) if error.kind() == ErrorKind::WouldBlock => None,
        read => Some(read),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of sevens on a file system that cannot report cache misses.
    struct Opaque;

    impl File for Opaque {
        fn read_at(&self, buf: &mut [u8], _: u64) -> io::Result<usize> {
            buf.fill(7);
            Ok(buf.len())
        }

        fn read_cached_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
            Err(ErrorKind::Unsupported.into())
        }

        fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            unreachable!()
        }

        fn set_len(&self, _: u64) -> io::Result<()> {
            unreachable!()
        }

        fn size(&self) -> io::Result<u64> {
            unreachable!()
        }

        fn sync_data(&self) -> io::Result<()> {
            unreachable!()
        }
    }

    fn record(cache: &PageCache, reads: usize, micros: u64) {
        (0..reads).for_each(|_| cache.record(Duration::from_micros(micros), 100));
    }

    #[test]
    fn without_support_a_read_is_attempted_unless_recent_ones_were_slow() {
        let cache = PageCache::default();
        let mut buf = [0; 2];
        assert_eq!(cache.read(&Opaque, &mut buf, 0, ReadMode::CachedOnly).unwrap(), 2);
        assert_eq!(buf, [7, 7]);
        record(&cache, 3, 2_000);
        let error = cache.read(&Opaque, &mut buf, 0, ReadMode::CachedOnly).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
        assert_eq!(cache.read(&Opaque, &mut buf, 0, ReadMode::Blocking).unwrap(), 2);
    }

    #[test]
    fn rare_stalls_are_tolerated_and_fast_reads_end_the_prediction() {
        let cache = PageCache::default();
        for _ in 0..10 {
            record(&cache, 1, 2_000);
            assert!(!cache.is_slow());
            record(&cache, 200, 2);
        }
        record(&cache, 1_000, 2_000);
        record(&cache, 100, 2);
        assert!(cache.is_slow());
        record(&cache, 200, 2);
        assert!(!cache.is_slow());
    }
}
