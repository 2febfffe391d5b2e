//! Chooses the next batch of a pipeline whose commands take effect in order.
//!
//! The waiting requests become one transaction, so no other client can see a later one without the earlier ones.

use quorate_planted::planted;

use super::{
    Pipeline, Request,
    job::{MAX_JOB_BYTES, MAX_JOB_KEYS, Members},
};

/// Up to this many operations run one after the other, because that costs less than a transaction (`docs/design/redis.md`).
const MAX_SEQUENTIAL: usize = 6;

impl<T> Pipeline<T> {
    pub(super) fn ordered_batch(&self) -> Option<Members> {
        let mut members = self.oldest_requests(|_| true)?;
        if members.len() == 1 {
            return Some(members);
        }
        let key_of = |number: &u64| self.request(*number).plan.key();
        let mut operations = members.chunk_by(|a, b| key_of(a) == key_of(b));
        let first_len = operations.next().map_or(0, <[u64]>::len);
        if operations.count() < MAX_SEQUENTIAL && members.iter().all(|it| key_of(it).is_some()) {
            planted!(
                PipelineSkipsCommand,
                return Some(Members::from([members[members.len() - 1]]))
            );
            members.truncate(first_len);
        }
        Some(members)
    }

    /// The oldest waiting request, and the following ones that fit in its job and `may_follow` it.
    pub(super) fn oldest_requests(&self, may_follow: impl Fn(&Request) -> bool) -> Option<Members> {
        // A message is published when its reply is taken, which must precede the later commands.
        let slots = self.numbered().take_while(|(_, slot)| !slot.state.publishes());
        let mut waiting =
            slots.filter_map(|(number, it)| Some((number, it.bytes, it.state.request()?)));
        let (number, mut bytes, first) = waiting.next()?;
        let mut keys = first.plan.key_count();
        let mut members = Members::from([number]);
        for (number, own_bytes, request) in waiting.take(self.max_members - 1) {
            bytes += own_bytes;
            keys += request.plan.key_count();
            let fits = bytes <= MAX_JOB_BYTES && keys <= MAX_JOB_KEYS;
            if !(fits && first.plan.may_merge(&request.plan) && may_follow(request)) {
                break;
            }
            members.push(number);
        }
        Some(members)
    }
}
