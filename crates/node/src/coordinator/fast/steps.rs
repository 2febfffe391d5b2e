//! Runs the reads of transactions as [batches](super::reads).

use quorate_record::{Record, Timestamp, Version};

use super::{
    Event, FastContext, FastPath,
    read_batch::{Purpose, Read, ReadTerms},
};
use crate::{
    api::read_batch::MAX_BATCHED_READS,
    request::header::{Header, Mode},
    transactions::StepReads,
};

/// Divides reads into those that can share a batch.
pub(crate) fn step_batches(reads: &StepReads) -> impl Iterator<Item = (&[Header], Purpose)> {
    let purpose = if reads.needs_only_versions { Purpose::Versions } else { Purpose::Steps };
    let alike = reads.headers.chunk_by(|a, b| (a.deadline, a.quorum) == (b.deadline, b.quorum));
    alike.flat_map(|it| it.chunks(MAX_BATCHED_READS)).map(move |it| (it, purpose))
}

impl FastPath {
    /// Starts one of the [`step_batches`].
    pub(crate) fn begin_steps(
        &mut self,
        headers: &[Header],
        purpose: Purpose,
        cx: &mut FastContext<'_>,
    ) {
        let Header { quorum, began, deadline, scale, .. } = headers[0];
        let terms = ReadTerms {
            quorum,
            mode: Mode::Atomic,
            purpose,
            began,
            timeout: deadline - began,
            scale,
        };
        let reads = headers.iter().map(|it| (it.request, it.key.clone()));
        let declined = if self.accepts(quorum, cx) {
            self.begin_batch(reads, terms, cx)
        } else {
            reads.collect()
        };
        declined.into_iter().for_each(|(step, key)| self.restart_read(step, key, &terms));
    }

    /// Ends steps with their [results](step_result).
    pub(super) fn end_step_reads(
        &mut self,
        results: Vec<(u64, Option<Record>)>,
        cx: &mut FastContext<'_>,
    ) {
        let found = results.iter().filter_map(|(_, found)| found.as_ref());
        cx.observe_newest(found.map(|it| it.version.timestamp).max(), None);
        self.events.push(Event::StepsEnded(results));
    }
}

/// The id and the record of a step whose replicas agree. An absent key is a tombstone at their purge horizon.
pub(super) fn step_result(read: Read, cx: &mut FastContext<'_>) -> (u64, Option<Record>) {
    let Read { request, key, source, record, mut horizon, .. } = read;
    let found = record.flatten().or_else(|| {
        if source == cx.environment.id {
            let token = quorate_ring::token(key.as_bytes());
            horizon = horizon.max(cx.incarnations.purge_horizon_at(token, &cx.shared()));
        }
        (horizon > Timestamp::ZERO).then(|| Record::tombstone(Version::buried(horizon)))
    });
    (request, found)
}
