//! Delivers pending writes through the rounds of their keys (`docs/design/rounds.md`).
//!
//! An atomic read usually shows that a majority has the write or a later one. Otherwise a round stores it. Both steps can be repeated,
//! so a write whose step fails just stays pending.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::PutError;
use quorate_record::{Key, Record, Version};

use crate::{
    PeerRequest, PendingWriteStatus, Refusal,
    api::step::{Step, StepFailure, StepOutcome, StepReply, StepResult, with_sibling},
    context::{Context, waiters::Waiter},
    direct::Unprotected,
    request::{
        header::ClientOperation,
        participants::{majorities, participants, sees_majority},
        report::{Report, Reports},
        steps::{OpenStep, Steps},
    },
};

/// A key that stays damaged for this long with all owners up has no good copy: its repair has been tried three times.
const REPAIR_TIME: Duration = Duration::from_secs(25);

/// The batch of pending writes that is being delivered. The handoff starts one at a time.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    /// Each step has its write.
    steps: Steps<Record>,
    batch: u64,
    /// The number of writes with an open step.
    open: usize,
    is_complete: bool,
    restored: u64,
    /// Since when each of these keys has been unreadable because of damage.
    damaged: BTreeMap<Key, Instant>,
    /// The writes that this node has given up.
    unprotected: Unprotected,
    reports: Reports,
}

impl Deliveries {
    /// Starts a batch. It skips the keys without a majority, and the writes whose versions are in `skipped`.
    pub(crate) fn start(
        &mut self,
        batch: u64,
        writes: Vec<(Key, Record)>,
        skipped: &BTreeSet<Version>,
        cx: &mut Context<'_>,
    ) {
        self.batch = batch;
        self.is_complete = true;
        // A write can also end without a delivery.
        self.damaged.retain(|_, since| cx.now.instant < *since + 4 * REPAIR_TIME);
        for (key, write) in writes {
            if blocks_leaving(&key, cx) {
                self.give_up(key, write, cx);
            } else if sees_majority(&key, cx) && !skipped.contains(&write.version) {
                self.open += 1;
                self.steps.send(key, Step::Read, write, cx);
            } else {
                self.damaged.remove(&key);
                self.is_complete = false;
            }
        }
        self.end_batch_if_done();
    }

    pub(crate) fn has_step(&self, id: u64) -> bool {
        self.open > 0 && self.steps.contains(id)
    }

    pub(crate) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let Some(OpenStep { key, purpose: write, .. }) = self.steps.end(id) else { return };
        let damaged_since = self.damaged.remove(&key).unwrap_or(cx.now.instant);
        match outcome {
            Ok(StepReply::Found(found)) => {
                if found.as_ref().is_none_or(|it| it.version < write.version) {
                    offer_to_owners(&key, &write, cx);
                }
                let is_unseen = found.as_ref().and_then(|it| with_sibling(it, &write)).is_some();
                let mut value_version = found.as_ref().map(Record::name);
                planted!(DeliveryComparesBallot, value_version = found.map(|it| it.version));
                if is_unseen || value_version < Some(write.version) {
                    return self.steps.send(key, Step::Deliver(write.clone()), write, cx);
                }
                self.reports.push(Report::Confirmed { key, record: write });
            }
            Ok(StepReply::Applied(StepResult::Delivered { was_stored })) => {
                self.restored += u64::from(was_stored);
                self.reports.push(Report::Confirmed { key, record: write });
            }
            // Only a new write makes such a key readable, and until then this one would keep all tombstones from being purged.
            Err(failure) if is_damaged(&key, &failure, cx) => {
                if damaged_since + REPAIR_TIME <= cx.now.instant {
                    self.give_up(key, write, cx);
                } else {
                    self.damaged.insert(key, damaged_since);
                    self.is_complete = false;
                }
            }
            _ => self.is_complete = false,
        }
        self.open -= 1;
        self.end_batch_if_done();
    }

    /// Drops a write. The owners and fallbacks that have acknowledged it still keep it.
    fn give_up(&mut self, key: Key, record: Record, cx: &Context<'_>) {
        self.unprotected.note(cx.now.instant);
        self.reports.push(Report::Confirmed { key, record });
    }

    fn end_batch_if_done(&mut self) {
        if self.open == 0 {
            self.reports
                .push(Report::Delivered { batch: self.batch, is_complete: self.is_complete });
        }
    }

    /// Adds what this part has counted since the start.
    pub(crate) fn add_counts(&self, status: &mut PendingWriteStatus, now: Instant) {
        status.restored += self.restored;
        self.unprotected.add_to(status, now);
    }

    pub(crate) fn poll_step(&mut self) -> Option<Box<ClientOperation>> {
        self.steps.poll()
    }

    pub(crate) fn poll_report(&mut self) -> Option<Report> {
        self.reports.poll()
    }
}

/// Sends the owners the original record of a write that no round has hidden. The round of its delivery would supersede its hints, and
/// an archive would then date the write by that round.
fn offer_to_owners(key: &Key, write: &Record, cx: &mut Context<'_>) {
    for owner in cx.owners(quorate_ring::token(key.as_bytes())) {
        if !cx.is_marked_down(owner) {
            let body = PeerRequest::Merge { records: vec![(key.clone(), write.clone())] };
            cx.call_within(cx.requests.timeout, owner, body, Waiter::Nothing);
        }
    }
}

/// Whether this node is leaving, and the key cannot have a majority until it has left, because owners are lost or suspended.
fn blocks_leaving(key: &Key, cx: &Context<'_>) -> bool {
    let may_vote = |owner: &_| !cx.epoch.suspended.contains(owner);
    cx.epoch.change.is_some()
        && !cx.epoch.is_keeper
        && !participants(key, majorities(cx), true, cx).has_write_quorum(may_vote)
}

/// Whether damage has kept a step from getting a majority, although all owners are up.
fn is_damaged(key: &Key, failure: &StepFailure, cx: &Context<'_>) -> bool {
    failure.reason == Some(Refusal::Damaged)
        && matches!(failure.error, PutError::TooFewReplicas { .. })
        && cx.ring.owners_of_key(key.as_bytes()).all(|it| *it == cx.id || cx.peers.is_up(*it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        request::steps::refused_step,
        testing::{Surroundings, id, key, record},
    };

    /// Fails one delivery for each reason, half of the repair time apart. Returns whether the write has been given up.
    fn is_given_up(mut node: Surroundings, reasons: &[Refusal]) -> bool {
        let mut deliveries = Deliveries::default();
        for reason in reasons {
            let cx = &mut node.context();
            deliveries.start(0, vec![(key("cat"), record(1))], &BTreeSet::new(), cx);
            let step = deliveries.poll_step().unwrap().header.request;
            deliveries.step_ended(step, Err(refused_step(reason.clone(), cx)), cx);
            node.pass(REPAIR_TIME / 2);
        }
        std::iter::from_fn(|| deliveries.poll_report())
            .any(|it| matches!(it, Report::Confirmed { .. }))
    }

    #[test]
    fn the_owners_get_the_original_record_unless_they_have_a_later_one() {
        for (found, offers) in [(None, 3), (Some(record(1)), 3), (Some(record(3)), 0)] {
            let mut node = Surroundings::new(3);
            let mut deliveries = Deliveries::default();
            let writes = vec![(key("cat"), record(2))];
            let cx = &mut node.context();
            deliveries.start(0, writes.clone(), &BTreeSet::new(), cx);
            let step = deliveries.poll_step().unwrap().header.request;
            deliveries.step_ended(step, Ok(StepReply::Found(found)), cx);
            let sent = Vec::from_iter(node.requests().into_iter().map(|(_, body)| body));
            assert_eq!(sent, vec![PeerRequest::Merge { records: writes }; offers]);
        }
    }

    #[test]
    fn a_write_is_given_up_only_after_lasting_damage_with_all_owners_up() {
        use Refusal::{Damaged, Overloaded};

        assert!(is_given_up(Surroundings::new(3), &[Damaged, Damaged, Damaged]));
        assert!(!is_given_up(Surroundings::new(3), &[Damaged, Damaged, Overloaded, Damaged]));
        let mut node = Surroundings::new(3);
        node.mark_down(id("n3"));
        assert!(!is_given_up(node, &[Damaged, Damaged, Damaged]));
    }
}
