//! Records when something has happened to a key or a node that can explain a failure.

use std::ops::Range;

use quorate_node::{
    Capacity, Command, Fullness, Input, Node, PeerResponse, PutOutcome, RedisReply, Refusal, Reply,
    StoreOp, StoreResult, Update,
};
use quorate_record::Key;

use super::{Availability, LEAD_US, Request, clocks::ClockReadings};

/// For this long after an update was acknowledged, a majority of the owners remembers it, whatever the timeout is.
const RECENT_UPDATE_US: u64 = 1_000_000;

/// The capacities at which a client's request is rejected or has to wait.
const REQUEST_QUEUES: [Capacity; 14] = [
    Capacity::Polls,
    Capacity::QueuedBytes,
    Capacity::RunningLists,
    Capacity::QueuedLists,
    Capacity::ServedLists,
    Capacity::DeferredRequests,
    Capacity::DeferredBytes,
    Capacity::SiblingWrites,
    Capacity::SiblingBytes,
    Capacity::RoundOperations,
    Capacity::QueuedOperations,
    Capacity::QueuedOperationBytes,
    Capacity::RequestBytes,
    Capacity::RequestPageBytes,
];

/// The latest time of each event of a key.
#[derive(Debug, Default)]
pub(super) struct KeyActivity {
    pub(super) reply_us: Option<u64>,
    pub(super) promise_us: Option<u64>,
    /// An update or a conditional write has changed it.
    update_us: Option<u64>,
    /// A write that is not atomic has ended.
    pub(super) plain_write_us: Option<u64>,
    /// An owner has received a record whose version was not promised.
    pub(super) write_us: Option<u64>,
    /// An owner has received such a record, and there had been no update within [`RECENT_UPDATE_US`].
    pub(super) idle_write_us: Option<u64>,
    /// An owner has received such a record within [`LEAD_US`] of a promise.
    pub(super) write_over_round_us: Option<u64>,
    /// An owner has had no room in its promise table.
    pub(super) full_table_us: Option<u64>,
    /// An owner has received a version below its write floor.
    pub(super) below_floor_us: Option<u64>,
    pub(super) needs_unix_time: bool,
    pub(super) has_transactions: bool,
    /// An owner has been sent a record or a promise.
    pub(super) served_us: Option<u64>,
    /// The journal of the latest lock that an owner has received.
    pub(super) journal: Option<Key>,
    /// The times during which its scripts were running, by their start.
    scripts_us: Vec<Range<u64>>,
    /// The owners that have served writes or promises, with the epoch and the time of the first.
    pub(super) served_by: Vec<(usize, u64, u64)>,
}

/// The latest time of each event of a node.
#[derive(Debug, Default)]
pub(super) struct NodeActivity {
    pub(super) input_us: u64,
    pub(super) clock: ClockReadings,
    /// Open promises have filled at least half of its promise table.
    pub(super) crowded_table_us: Option<u64>,
    pub(super) full_queue: Rises,
    /// Its store has rejected an operation as overloaded.
    pub(super) busy_store_us: Option<u64>,
    pub(super) full_disk_us: Option<u64>,
    pub(super) full_memory_us: Option<u64>,
    pub(super) rejected_hints: Rises,
    /// A site has rejected or queued a request, or has kept one in the queue.
    pub(super) injected_overload_us: Option<u64>,
    /// A site has held up its admission queue, which has not been empty since.
    pub(super) queue_held_since_us: Option<u64>,
    /// A site has made it give up on a peer at once.
    pub(super) hasty_us: Option<u64>,
    /// A site has made it coordinate an operation that it may not pass on.
    pub(super) competing_us: Option<u64>,
    /// A site has made it overlook the rounds of a key.
    pub(super) forgetful_us: Option<u64>,
    /// A site may have made a batch of published messages fail.
    pub(super) failed_batch_us: Option<u64>,
}

/// Follows a counter of a node, which starts at 0 in each process.
#[derive(Debug, Default)]
pub(super) struct Rises {
    count: u64,
    pub(super) last_us: Option<u64>,
}

impl Rises {
    const fn observe(&mut self, count: u64, now_us: u64) {
        if count > self.count {
            self.last_us = Some(now_us);
        }
        self.count = count;
    }
}

impl NodeActivity {
    /// Reads the counters of a node after an input.
    pub(super) fn observe(&mut self, node: &Node, now_us: u64) {
        self.input_us = now_us;
        self.full_queue.observe(REQUEST_QUEUES.iter().map(|it| node.times_full(*it)).sum(), now_us);
        if node.has_peer_backlog()
            || node.open_requests() >= node.admitted().min(node.options().max_requests)
        {
            self.full_queue.last_us = Some(now_us);
        }
        let shortage = node.shortage(node.writer().node);
        let if_full = |fullness| (fullness >= Fullness::Full).then_some(now_us);
        self.full_disk_us = if_full(shortage.disk).or(self.full_disk_us);
        self.full_memory_us = if_full(shortage.memory).or(self.full_memory_us);
        self.rejected_hints.observe(node.hints().stats(0).refused, now_us);
    }
}

/// Whether an input reports that the store was too busy for an operation.
pub(super) const fn shows_busy_store(input: &Input) -> bool {
    use Refusal::Overloaded;
    let Input::Stored { result, .. } = input else { return false };
    matches!(
        result,
        StoreResult::Written(PutOutcome::Refused(Overloaded))
            | StoreResult::Read(PeerResponse::Refused(Overloaded))
            | StoreResult::Hint(Err(Overloaded))
            | StoreResult::Hints(Err(Overloaded))
    )
}

impl KeyActivity {
    pub(super) const fn note_command(&mut self, command: &Command) {
        self.needs_unix_time |= match command {
            Command::Write(it) => it.expiry.is_some(),
            Command::Update(it) => it.expiry.is_some() || matches!(it.update, Update::Redis(_)),
            _ => false,
        };
    }

    pub(super) fn note_end(&mut self, request: &Request, reply: Option<&Reply>, now_us: u64) {
        self.reply_us = Some(now_us);
        let has_written = matches!(
            reply,
            Some(
                Reply::Written(_)
                    | Reply::Updated(_)
                    | Reply::Redis(RedisReply { written: Some(_), .. })
            )
        );
        if request.is_update && has_written {
            self.update_us = Some(now_us);
        } else if request.is_plain_write() {
            self.plain_write_us = Some(now_us);
        }
    }

    /// For how much of this time at least one of its scripts was running.
    pub(super) fn script_time_us(&self, Range { mut start, end }: Range<u64>) -> u64 {
        let mut sum_us = 0;
        for script in &self.scripts_us {
            sum_us += script.end.min(end).saturating_sub(script.start.max(start));
            start = start.max(script.end);
        }
        sum_us
    }
}

impl Availability {
    pub(super) fn key_mut(&mut self, key: &Key) -> &mut KeyActivity {
        self.keys.entry(key.clone()).or_default()
    }

    /// Whether an event of a node has happened at `since_us` or later.
    pub(super) fn has_had(
        &self,
        node: usize,
        event: impl Fn(&NodeActivity) -> Option<u64>,
        since_us: u64,
    ) -> bool {
        self.nodes.get(&node).and_then(event) >= Some(since_us)
    }

    /// Notes a client's write or promise that a node passes to its store in this epoch.
    pub(in crate::world) fn note_served(
        &mut self,
        node: usize,
        epoch: u64,
        op: &StoreOp,
        now_us: u64,
    ) {
        let (key, version, floor) = match op {
            StoreOp::Write { key, record, floor, .. }
            | StoreOp::WriteBack { key, record, floor, .. } => (key, record.version, floor),
            StoreOp::Promise { key, version, floor } => (key, *version, floor),
            _ => return,
        };
        let activity = self.key_mut(key);
        activity.served_us = Some(now_us);
        if let StoreOp::Write { record, .. } = op
            && let Some(lock) = record.lock()
        {
            activity.journal = Some(lock.holder.journal.key());
        }
        if version.timestamp < *floor {
            activity.below_floor_us = Some(now_us);
        }
        if !activity.served_by.iter().any(|it| (it.0, it.1) == (node, epoch)) {
            activity.served_by.push((node, epoch, now_us));
        }
    }

    /// Notes a record whose version was not promised.
    pub(in crate::world) fn note_write(&mut self, key: &Key, now_us: u64) {
        let activity = self.key_mut(key);
        activity.write_us = Some(now_us);
        if activity.update_us.is_none_or(|it| now_us >= it + RECENT_UPDATE_US) {
            activity.idle_write_us = Some(now_us);
        }
        if activity.promise_us.is_some_and(|it| now_us < it + LEAD_US) {
            activity.write_over_round_us = Some(now_us);
        }
    }

    pub(in crate::world) fn note_promise(&mut self, key: &Key, now_us: u64) {
        self.key_mut(key).promise_us = Some(now_us);
    }

    pub(in crate::world) fn note_script(&mut self, key: Option<&[u8]>, during_us: Range<u64>) {
        if let Some(key) = key.and_then(|it| Key::new(it.to_vec()).ok()) {
            self.key_mut(&key).scripts_us.push(during_us);
        }
    }

    pub(in crate::world) fn note_full_table(&mut self, key: &Key, now_us: u64) {
        self.key_mut(key).full_table_us = Some(now_us);
    }

    pub(in crate::world) fn note_crowded_table(&mut self, node: usize, now_us: u64) {
        self.nodes.entry(node).or_default().crowded_table_us = Some(now_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_that_overlap_count_once() {
        let scripts_us = vec![0..20, 15..40, 16..18, 90..200];
        assert_eq!(
            KeyActivity { scripts_us, ..KeyActivity::default() }.script_time_us(10..100),
            40
        );
    }
}
