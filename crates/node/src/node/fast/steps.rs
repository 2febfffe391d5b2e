//! Runs the reads of transactions as [batches](super::reads).

use quorate_record::{Record, Timestamp, Version};

use super::Node;
use crate::{
    Now,
    api::read_batch::MAX_BATCHED_READS,
    request::{
        header::{Header, Mode},
        read_batch::{Purpose, Read, ReadTerms},
        transaction::{StepReads, StepReply},
    },
};

impl Node {
    /// Starts the reads that transactions have asked for.
    #[inline]
    pub(in crate::node) fn begin_step_reads(&mut self, now: Now) {
        while let Some(StepReads { headers, needs_only_versions }) =
            self.coordinator.poll_step_reads()
        {
            let purpose = if needs_only_versions { Purpose::Versions } else { Purpose::Steps };
            let alike = headers.chunk_by(|a, b| (a.deadline, a.quorum) == (b.deadline, b.quorum));
            alike
                .flat_map(|it| it.chunks(MAX_BATCHED_READS))
                .for_each(|it| self.begin_steps(it, purpose, now));
        }
    }

    fn begin_steps(&mut self, headers: &[Header], purpose: Purpose, now: Now) {
        let Header { quorum, began, deadline, .. } = headers[0];
        let terms =
            ReadTerms { quorum, mode: Mode::Atomic, purpose, began, timeout: deadline - began };
        let reads = headers.iter().map(|it| (it.request, it.key.clone()));
        let declined = match self.allows_fast_path(quorum) && !self.is_fast_path_full() {
            true => self.begin_batch(reads, terms, now),
            false => reads.collect(),
        };
        declined.into_iter().for_each(|(step, key)| self.restart_read(step, key, &terms, now));
    }

    /// Ends steps whose replicas agree. An absent key is a tombstone at their purge horizon.
    pub(super) fn end_step_reads(&mut self, reads: Vec<Read>, now: Now) {
        let (mut results, mut newest) = (Vec::with_capacity(reads.len()), Timestamp::ZERO);
        for Read { request, key, source, record, mut horizon, .. } in reads {
            let found = record.flatten().or_else(|| {
                if source == self.environment.id {
                    let token = quorate_ring::token(key.as_bytes());
                    horizon = horizon
                        .max(self.incarnations.purge_horizon_at(token, &*context!(self, now)));
                }
                (horizon > Timestamp::ZERO).then(|| Record::tombstone(Version::buried(horizon)))
            });
            newest = newest.max(found.as_ref().map_or(newest, |it| it.version.timestamp));
            results.push((request, found));
        }
        self.observe_newest(Some(newest), None, now);
        self.coordinate(now, |it, cx| {
            for (step, found) in results {
                it.step_ended(step, Ok(StepReply::Found(found)), cx);
            }
        });
    }
}
