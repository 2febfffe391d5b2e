//! Finds the locks and the journals with writes that have been in this node's store for a second, and resolves them.
//!
//! Otherwise the keys of a dead node's transactions would never expire, and plain reads would never see their writes.

use std::{collections::BTreeMap, time::Duration};

use quorate_planted::planted;
use quorate_record::{Key, Record, Stamp, internal::Lock};

use super::steps::{StepOutcome, StepReply, Steps};
use crate::{
    PeerResponse, StoreOp,
    api::step::{Step, journal_of},
    context::{
        Context,
        routing::{StoreWaiter, Timer},
    },
    request::header::ClientOperation,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The number of records that one sweep reads. The next one continues after them.
const MAX_RECORDS: usize = 256;
/// A journal is left alone for one more interval for each this many writes.
const WRITES_PER_INTERVAL: usize = 1_024;

#[derive(Debug, Default)]
pub(crate) struct Sweeper {
    has_started: bool,
    /// The tokens and stamps that the last sweep has listed, sorted.
    listed: Vec<(u64, Stamp)>,
    last_token: u64,
    /// The keys with an open read, and the journals whose writes are being finished.
    open: BTreeMap<Key, OpenSweep>,
    /// The purpose of a step is the key of its sweep.
    steps: Steps<Key>,
}

#[derive(Debug, Default)]
struct OpenSweep {
    steps: usize,
    /// The attempt whose writes can be cleared once all steps have succeeded.
    clears: Option<u64>,
}

impl Sweeper {
    pub(crate) const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Sweeps from now on. The store must support transactions.
    pub(crate) fn start(&mut self, cx: &mut Context<'_>) {
        self.has_started = true;
        cx.set_timer(cx.now.instant + INTERVAL, Timer::Sweep);
    }

    pub(super) fn timer_fired(&mut self, cx: &mut Context<'_>) {
        if cx.epoch.is_member {
            cx.store(StoreOp::ListUnfinished, StoreWaiter::Sweep);
        }
        self.start(cx);
    }

    /// Handles the list of unfinished records, or one of those records.
    pub(crate) fn store_read(&mut self, response: PeerResponse, cx: &mut Context<'_>) {
        match response {
            PeerResponse::Stamps { items, .. } => self.fetch_unchanged(items, cx),
            // This replica's record may never take effect, so only an atomic read counts.
            PeerResponse::Fetched(records) => {
                for (key, _) in records.into_iter().filter(|(_, it)| it.is_unfinished()) {
                    if !self.open.contains_key(&key) {
                        let key = key.detached();
                        self.send(&key, key.clone(), Step::Read, cx);
                    }
                }
            }
            _ => {}
        }
    }

    fn fetch_unchanged(&mut self, mut listed: Vec<(u64, Stamp)>, cx: &mut Context<'_>) {
        listed.sort_unstable();
        let unchanged = listed.iter().filter(|it| self.listed.binary_search(it).is_ok());
        let mut tokens: Vec<u64> = unchanged.map(|(token, _)| *token).collect();
        let next = tokens.partition_point(|token| *token <= self.last_token);
        tokens.rotate_left(next);
        for token in tokens.into_iter().take(MAX_RECORDS) {
            let max_bytes = crate::MAX_BATCH_BYTES;
            cx.store(StoreOp::Fetch { tokens: vec![token], max_bytes }, StoreWaiter::Sweep);
            self.last_token = token;
        }
        self.listed = listed;
    }

    fn send(&mut self, swept: &Key, key: Key, step: Step, cx: &mut Context<'_>) {
        self.open.entry(swept.clone()).or_default().steps += 1;
        self.steps.send(key, step, swept.clone(), cx);
    }

    /// Returns a lock that must be released. After a failure, a later sweep starts again.
    pub(super) fn step_ended(
        &mut self,
        id: u64,
        outcome: StepOutcome,
        cx: &mut Context<'_>,
    ) -> Option<(Key, Lock)> {
        let swept = self.steps.end(id)?.purpose;
        let sweep = self.open.get_mut(&swept)?;
        sweep.steps -= 1;
        sweep.clears = sweep.clears.filter(|_| outcome.is_ok());
        let mut found = match outcome {
            Ok(StepReply::Found(found)) => found.filter(Record::is_unfinished),
            _ => None,
        };
        planted!(JournalsNotSwept, found.take_if(|it| it.is_journal()));
        planted!(LocksNotSwept, found.take_if(|it| it.is_locked()));
        let journal = found
            .as_ref()
            .and_then(|it| journal_of(it).filter(|journal| is_due(it, journal.writes.len(), cx)));
        if let Some(journal) = journal {
            sweep.clears = Some(journal.committed);
            for write in journal.writes {
                let (key, unlock) = write.into_unlock(journal.greatest);
                self.send(&swept, key, unlock, cx);
            }
        } else if sweep.steps == 0
            && let Some(attempt) = self.open.remove(&swept)?.clears
        {
            self.send(&swept, swept.clone(), Step::Clear(attempt), cx);
        }
        Some((swept, found?.lock()?))
    }

    pub(super) fn poll_step(&mut self) -> Option<Box<ClientOperation>> {
        self.steps.poll()
    }
}

/// Whether the holder of a journal has had the time to finish this many writes. All owners would otherwise repeat its work.
fn is_due(journal: &Record, writes: usize, cx: &Context<'_>) -> bool {
    let age_ms = cx.clock().now_ms(cx.now).saturating_sub(journal.version.timestamp.wall_ms());
    let intervals = u32::try_from(writes / WRITES_PER_INTERVAL).unwrap_or(u32::MAX);
    Duration::from_millis(age_ms) >= INTERVAL * intervals
}
