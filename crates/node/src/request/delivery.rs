//! Delivers pending writes through the rounds of their keys (decision 62).
//!
//! An atomic read usually shows that a majority has the write or a later one. Otherwise a round stores it. Both steps can be repeated,
//! so a write whose step fails just stays pending.

use std::collections::BTreeSet;

use quorate_planted::planted;
use quorate_record::{Key, Record, Version};

use super::{
    header::ClientOperation,
    participants::sees_majority,
    report::{Report, Reports},
    transaction::{OpenStep, StepOutcome, StepReply, Steps},
};
use crate::{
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
            if sees_majority(&key, cx) && !skipped.contains(&write.version) {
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

    /// The number of writes that rounds have stored since the start.
    pub(super) const fn restored(&self) -> u64 {
        self.restored
    }

    pub(super) fn poll_step(&mut self) -> Option<Box<ClientOperation>> {
        self.steps.poll()
    }

    pub(super) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }
}
