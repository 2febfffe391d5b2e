//! Delivers pending writes through the rounds of their keys (decision 62).
//!
//! An atomic read usually shows that a majority has the write or a later one. Otherwise a round stores it. Both steps can be repeated,
//! so a write whose step fails just stays pending.

use std::{collections::BTreeSet, time::Instant};

use quorate_planted::planted;
use quorate_record::{Key, Record, Version};

use super::{
    direct::Unprotected,
    header::ClientOperation,
    participants::{majorities, participants, sees_majority},
    report::{Report, Reports},
    transaction::{OpenStep, StepOutcome, StepReply, Steps},
};
use crate::{
    PendingWriteStatus,
    api::step::{Step, StepResult},
    context::Context,
};

/// The batch of pending writes that is being delivered. The handoff starts one at a time.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    /// Each step has its write.
    steps: Steps<Record>,
    batch: u64,
    /// The number of writes with an open step.
    open: usize,
    is_complete: bool,
    restored: u64,
    /// The writes that this node has given up in order to leave.
    unprotected: Unprotected,
    reports: Reports,
}

impl Deliveries {
    /// Starts a batch. It skips the keys without a majority, and the writes whose versions are in `skipped`.
    pub(super) fn start(
        &mut self,
        batch: u64,
        writes: Vec<(Key, Record)>,
        skipped: &BTreeSet<Version>,
        cx: &mut Context<'_>,
    ) {
        (self.batch, self.is_complete) = (batch, true);
        for (key, write) in writes {
            if blocks_leaving(&key, cx) {
                self.unprotected.note(cx.now.instant);
                self.reports.push(Report::Confirmed { key, record: write });
            } else if sees_majority(&key, cx) && !skipped.contains(&write.version) {
                self.open += 1;
                self.steps.send(key, Step::Read, write, cx);
            } else {
                self.is_complete = false;
            }
        }
        self.end_batch_if_done();
    }

    pub(super) fn has_step(&self, id: u64) -> bool {
        self.open > 0 && self.steps.contains(id)
    }

    pub(super) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let Some(OpenStep { key, purpose: write, .. }) = self.steps.end(id) else { return };
        match outcome {
            Ok(StepReply::Found(found)) => {
                let mut value_version = found.as_ref().map(Record::name);
                planted!(DeliveryComparesBallot, value_version = found.map(|it| it.version));
                if value_version < Some(write.version) {
                    return self.steps.send(key, Step::Deliver(write.clone()), write, cx);
                }
                self.reports.push(Report::Confirmed { key, record: write });
            }
            Ok(StepReply::Applied(StepResult::Delivered { was_stored })) => {
                self.restored += u64::from(was_stored);
                self.reports.push(Report::Confirmed { key, record: write });
            }
            _ => self.is_complete = false,
        }
        self.open -= 1;
        self.end_batch_if_done();
    }

    fn end_batch_if_done(&mut self) {
        if self.open == 0 {
            self.reports
                .push(Report::Delivered { batch: self.batch, is_complete: self.is_complete });
        }
    }

    /// Adds what this part has counted since the start.
    pub(super) fn add_counts(&self, status: &mut PendingWriteStatus, now: Instant) {
        status.restored += self.restored;
        self.unprotected.add_to(status, now);
    }

    pub(super) fn poll_step(&mut self) -> Option<Box<ClientOperation>> {
        self.steps.poll()
    }

    pub(super) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }
}

/// Whether this node is leaving, and the key cannot have a majority until it has left, because owners are lost or suspended. The
/// owners and fallbacks that have acknowledged the write still keep it.
fn blocks_leaving(key: &Key, cx: &Context<'_>) -> bool {
    let may_vote = |owner: &_| !cx.epoch.suspended.contains(owner);
    cx.epoch.change.is_some()
        && !cx.epoch.is_keeper
        && !participants(key, majorities(cx), true, cx).has_write_quorum(may_vote)
}
