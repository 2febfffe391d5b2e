//! The scripts that this node has used recently.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;

/// The memory of a copy besides its text.
const OVERHEAD_BYTES: usize = 256;

/// How often a copy in use is compared with the stored script.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Whether a script is stored in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stored {
    No,
    /// It expires at this time, in milliseconds since the Unix epoch.
    UntilMs(u64),
    Permanently,
}

/// The copies by their digests.
pub(super) struct Copies {
    scripts: BTreeMap<String, LocalCopy>,
    bytes: usize,
    /// The size above which the older copies are dropped, until half of it is left.
    max_bytes: usize,
    flushes: u64,
}

struct LocalCopy {
    body: Bytes,
    stored: Stored,
    /// When the latest check began.
    checked_at: Instant,
    /// Whether that check has found the script stored.
    is_confirmed: bool,
}

/// A copy that is about to run.
pub(super) struct Run {
    pub(super) body: Bytes,
    /// Whether the caller must start a check.
    pub(super) needs_check: bool,
    /// Whether the previous check has found the script stored.
    pub(super) is_confirmed: bool,
}

impl Stored {
    pub(super) const fn lasts_beyond(self, time_ms: u64) -> bool {
        match self {
            Self::No => false,
            Self::UntilMs(expires_ms) => expires_ms > time_ms,
            Self::Permanently => true,
        }
    }
}

impl Copies {
    pub(super) const fn new(max_bytes: usize) -> Self {
        Self { scripts: BTreeMap::new(), bytes: 0, max_bytes, flushes: 0 }
    }

    pub(super) fn get(&self, digest: &str) -> Option<(Bytes, Stored)> {
        self.scripts.get(digest).map(|copy| (copy.body.clone(), copy.stored))
    }

    /// Of the commands that run a copy, one per second is told to check it.
    pub(super) fn start_run(&mut self, digest: &str, now: Instant) -> Option<Run> {
        let copy = self.scripts.get_mut(digest)?;
        let needs_check = now >= copy.checked_at + CHECK_EVERY;
        let run = Run { body: copy.body.clone(), needs_check, is_confirmed: copy.is_confirmed };
        if needs_check {
            copy.checked_at = now;
            copy.is_confirmed = false;
        }
        Some(run)
    }

    /// Records the result of a check, if the copy is still there.
    pub(super) fn confirm(&mut self, digest: &str, stored: Stored) {
        if let Some(copy) = self.scripts.get_mut(digest) {
            copy.stored = stored;
            copy.is_confirmed = stored != Stored::No;
        }
    }

    pub(super) fn insert(&mut self, digest: &str, body: &[u8], stored: Stored, now: Instant) {
        self.remove(digest);
        if self.bytes > self.max_bytes {
            let mut ages: Vec<_> =
                self.scripts.iter().map(|(digest, it)| (it.checked_at, digest.clone())).collect();
            ages.sort_unstable();
            for (_, oldest) in ages {
                if self.bytes > self.max_bytes / 2 {
                    self.remove(&oldest);
                }
            }
        }
        self.bytes += OVERHEAD_BYTES + body.len();
        let body = Bytes::copy_from_slice(body);
        let is_confirmed = stored != Stored::No;
        self.scripts
            .insert(digest.to_owned(), LocalCopy { body, stored, checked_at: now, is_confirmed });
    }

    pub(super) fn remove(&mut self, digest: &str) {
        self.bytes -= self.scripts.remove(digest).map_or(0, |it| OVERHEAD_BYTES + it.body.len());
    }

    /// Drops all copies if the node's count of flushes has risen.
    pub(super) fn note_flushes(&mut self, flushes: u64) {
        if flushes > self.flushes {
            *self = Self { flushes, ..Self::new(self.max_bytes) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_is_bounded_and_a_script_in_use_stays() {
        let mut copies = Copies::new(16 << 20);
        let body = vec![0; 1 << 20];
        let start = quorate_runtime::now().instant;
        copies.insert("in use", &body, Stored::No, start);
        for second in 0..100 {
            let now = start + Duration::from_secs(second);
            copies.insert(&second.to_string(), &body, Stored::No, now);
            assert!(copies.start_run("in use", now).is_some() && copies.scripts.len() <= 16);
        }
    }

    #[test]
    fn one_run_per_second_checks_a_copy_and_knows_whether_the_last_check_has_succeeded() {
        let mut copies = Copies::new(16 << 20);
        let start = quorate_runtime::now().instant;
        copies.insert("a", b"text", Stored::Permanently, start);
        let run = |copies: &mut Copies, seconds| {
            let run = copies.start_run("a", start + Duration::from_secs(seconds)).unwrap();
            run.needs_check.then_some(run.is_confirmed)
        };
        assert_eq!(
            [0, 1, 1, 2].map(|it| run(&mut copies, it)),
            [None, Some(true), None, Some(false)]
        );
        copies.confirm("a", Stored::Permanently);
        assert_eq!(run(&mut copies, 3), Some(true));
    }
}
