//! The slots that hold the requests of the fast path, with their ids and deadlines.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use quorate_record::{NodeId, Record, Timestamp, Version};

use super::read_batch::{Read, ReadBatch};
use crate::{
    api::{limits::MAX_SLOTS, read_batch::MAX_BATCHED_READS},
    request::{KeyRequest, header::Header},
    timing::HEDGE_RECHECK_INTERVAL,
};

/// Set in the ids of calls and store requests of the fast path, and in no others.
const MARK: u64 = 1 << 61;
const PLACE_BITS: u32 = 10;
const SLOT_BITS: u32 = MAX_SLOTS.ilog2();

/// The maximum number of owners of a key on the fast path, because a write has one bit for each.
pub(super) const MAX_OWNERS: usize = u16::BITS as usize;

// A read can add three calls to its batch.
const _: () = assert!(3 * MAX_BATCHED_READS <= 1 << PLACE_BITS);

/// Writes are handed over after at most this time. Few take longer, and with a common limit their deadlines are in arrival order.
const MAX_WRITE_TIME: Duration = Duration::from_millis(400);

/// A write with fewer acks than a majority waits this long for more, before it is handed over and becomes a pending write.
const MAJORITY_WAIT: Duration = Duration::from_millis(2);

/// Whether this id belongs to the fast path.
pub(crate) fn is_fast(id: u64) -> bool {
    id >> 61 == 1
}

/// The number of a call within its slot. For a write, it is the owner's index in the preference list.
pub(super) fn place_of(id: u64) -> usize {
    (id & ((1 << PLACE_BITS) - 1)) as usize
}

/// The id of the call with this number.
pub(super) fn call_id(slot: u64, place: usize) -> u64 {
    slot & !((1 << PLACE_BITS) - 1) | place as u64
}

#[derive(Debug, Default)]
pub(super) struct Slots {
    slots: Vec<Slot>,
    free: Vec<usize>,
    /// The number of requests that have taken a slot.
    taken: u64,
    /// The number of slots that hold batches, and of their open reads.
    batches: usize,
    batched_reads: usize,
    reads: Deadlines,
    late_reads: Deadlines,
    writes: Deadlines,
    /// The writes that have their quorum, but no majority.
    minority_writes: Deadlines,
}

/// Holds one request. Its id changes with each use, so that late responses match nothing.
#[derive(Debug)]
struct Slot {
    id: u64,
    request: Option<FastRequest>,
}

#[derive(Debug)]
pub(super) enum FastRequest {
    Reads(ReadBatch),
    Query(FastQuery),
    Remote(RemoteQuery),
    Write(FastWrite),
}

/// The first phase of an atomic write of a key that this node does not own.
#[derive(Debug)]
pub(super) struct RemoteQuery {
    pub(super) request: u64,
    pub(super) write: KeyRequest,
    pub(super) token: u64,
    pub(super) began: Instant,
    /// The timestamp that the write has announced.
    pub(super) announced: Timestamp,
    pub(super) owners: [NodeId; 2],
    /// The version that each has, once it has responded.
    pub(super) versions: [Option<Option<Version>>; 2],
}

impl RemoteQuery {
    /// The owners that have not responded, with their indexes.
    pub(super) fn pending(&self) -> impl Iterator<Item = (usize, NodeId)> + use<> {
        let is_pending = self.versions.map(|it| it.is_none());
        self.owners.into_iter().enumerate().filter(move |(place, _)| is_pending[*place])
    }
}

/// The first phase of an atomic write of a key that this node owns.
#[derive(Debug)]
pub(super) struct FastQuery {
    pub(super) request: u64,
    pub(super) write: KeyRequest,
    pub(super) token: u64,
    pub(super) began: Instant,
    /// The other replica to query; `None` if W is 1.
    pub(super) nearest: Option<NodeId>,
    /// Set once the local store has returned its version.
    pub(super) compared: Option<Compared>,
}

/// The local version, and when the nearest replica was asked for its own.
#[derive(Debug)]
pub(super) struct Compared {
    pub(super) own: Option<Version>,
    pub(super) asked: Instant,
    /// The timestamp that the write has announced.
    pub(super) announced: Timestamp,
}

#[derive(Debug)]
pub(super) struct FastWrite {
    pub(super) header: Header,
    pub(super) token: u64,
    pub(super) record: Record,
    /// The owners that have stored the record: one bit per index in the preference list.
    pub(super) held: u16,
    /// The first W of them. The receipt names these, even if the reply has waited for a majority.
    pub(super) acked: u16,
    /// The number of owners that are not suspended, and so get the record.
    pub(super) sent: usize,
    pub(super) has_replied: bool,
}

impl FastWrite {
    pub(super) fn is_held(&self, place: usize) -> bool {
        self.held >> place & 1 == 1
    }

    /// Notes that the owner with this index has stored the record. Returns how many have.
    pub(super) fn note_stored(&mut self, place: usize) -> usize {
        self.held |= 1 << place;
        let count = self.held.count_ones() as usize;
        if count <= self.header.quorum.w() {
            self.acked = self.held;
        }
        count
    }

    pub(super) fn is_acked(&self, place: usize) -> bool {
        self.acked >> place & 1 == 1
    }
}

/// Sorted deadlines with the ids of their requests. Those of ended requests are dropped when they reach the front.
#[derive(Debug, Default)]
struct Deadlines(VecDeque<(Instant, u64)>);

impl Deadlines {
    /// The earliest time from `at` on that keeps the queue sorted.
    fn in_order(&self, at: Instant) -> Instant {
        self.0.back().map_or(at, |&(last, _)| last.max(at))
    }
}

impl Slots {
    /// The number of slots in use.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) const fn has_reads(&self) -> bool {
        self.batched_reads > 0
    }

    /// The number of requests in all slots.
    pub(super) fn open_requests(&self) -> usize {
        self.len() - self.batches + self.batched_reads
    }

    /// Takes a slot for a request and returns its id. Fewer than [`MAX_SLOTS`] must be in use.
    #[inline]
    pub(super) fn insert(&mut self, request: FastRequest) -> u64 {
        let place = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { id: 0, request: None });
            self.slots.len() - 1
        });
        self.taken += 1;
        let number = self.taken << (SLOT_BITS + PLACE_BITS) & (MARK - 1);
        let id = MARK | number | (place as u64) << PLACE_BITS;
        self.slots[place] = Slot { id, request: Some(request) };
        id
    }

    /// Like [`insert`](Self::insert).
    pub(super) fn insert_batch(&mut self, batch: ReadBatch) -> u64 {
        self.batches += 1;
        self.batched_reads += batch.open();
        self.insert(FastRequest::Reads(batch))
    }

    /// The batch of a slot or of one of its calls; `None` once it has ended.
    pub(super) fn batch(&mut self, id: u64) -> Option<&mut ReadBatch> {
        if let FastRequest::Reads(batch) = self.get(id)? { Some(batch) } else { None }
    }

    /// Removes an open read from its batch.
    pub(super) fn remove_read(&mut self, id: u64, index: usize) -> Option<Read> {
        let read = self.batch(id)?.remove(index)?;
        self.batched_reads -= 1;
        Some(read)
    }

    /// The request of a slot or of one of its calls; `None` once it has ended.
    pub(super) fn get(&mut self, id: u64) -> Option<&mut FastRequest> {
        let slot = self.slots.get_mut(slot_of(id))?;
        if slot.id == call_id(id, 0) { slot.request.as_mut() } else { None }
    }

    /// The id of the client request that a call belongs to.
    pub(super) fn client_request_of(&self, call: u64) -> Option<u64> {
        let slot = self.slots.get(slot_of(call)).filter(|slot| slot.id == call_id(call, 0))?;
        match slot.request.as_ref()? {
            FastRequest::Reads(batch) if batch.terms.is_step() => None,
            FastRequest::Reads(batch) => batch.single().map(|read| read.request),
            FastRequest::Query(query) => Some(query.request),
            FastRequest::Remote(query) => Some(query.request),
            FastRequest::Write(write) => Some(write.header.request),
        }
    }

    /// Frees a slot, and returns its request.
    #[inline]
    pub(super) fn remove(&mut self, id: u64) -> Option<FastRequest> {
        if let FastRequest::Reads(batch) = self.get(id)? {
            self.batched_reads -= batch.open();
            self.batches -= 1;
        }
        let place = slot_of(id);
        self.release(place);
        self.slots[place].request.take()
    }

    fn release(&mut self, place: usize) {
        self.free.push(place);
        for deadlines in
            [&mut self.reads, &mut self.late_reads, &mut self.writes, &mut self.minority_writes]
        {
            let has_ended = |id: u64| {
                let slot = &self.slots[slot_of(id)];
                slot.id != id || slot.request.is_none() || slot_of(id) == place
            };
            while deadlines.0.front().is_some_and(|&(_, id)| has_ended(id)) {
                deadlines.0.pop_front();
            }
        }
    }

    /// The ids of all requests, in a fixed order.
    pub(super) fn ids(&self) -> Vec<u64> {
        let used = self.slots.iter().filter(|slot| slot.request.is_some());
        used.map(|slot| slot.id).collect()
    }

    /// The token and the timestamp of each write that has issued its version.
    pub(super) fn issued_writes(&self) -> impl Iterator<Item = (u64, Timestamp)> {
        self.slots.iter().filter_map(|slot| match slot.request.as_ref()? {
            FastRequest::Reads(_) => None,
            FastRequest::Query(it) => Some((it.token, it.compared.as_ref()?.announced)),
            FastRequest::Remote(it) => Some((it.token, it.announced)),
            FastRequest::Write(it) => Some((it.token, it.record.version.timestamp)),
        })
    }

    /// The deadline that a new read would get if it may hedge at this time.
    pub(super) fn read_due(&self, hedge_at: Instant) -> Instant {
        self.reads.in_order(hedge_at)
    }

    /// Sets the time at which a read is handed over.
    pub(super) fn expect_read(&mut self, id: u64, due: Instant) {
        self.reads.0.push_back((due, call_id(id, 0)));
    }

    /// Schedules another check of an overdue read. Returns `false` if that would not be before `until`.
    pub(super) fn schedule_recheck(&mut self, id: u64, until: Instant, now: Instant) -> bool {
        let at = now + HEDGE_RECHECK_INTERVAL;
        if at < until {
            self.late_reads.0.push_back((at, call_id(id, 0)));
        }
        at < until
    }

    /// Sets the deadline of a write, at most `patience` from now. Returns `false` if that is before the deadline of an earlier
    /// write.
    pub(super) fn expect_write(&mut self, id: u64, patience: Duration, now: Instant) -> bool {
        let at = now + patience.min(MAX_WRITE_TIME);
        let is_in_order = self.writes.in_order(at) == at;
        if is_in_order {
            self.writes.0.push_back((at, call_id(id, 0)));
        }
        is_in_order
    }

    /// Sets the deadline of a write that waits only for a majority.
    pub(super) fn expect_majority(&mut self, id: u64, now: Instant) {
        self.minority_writes.0.push_back((now + MAJORITY_WAIT, call_id(id, 0)));
    }

    /// Removes and returns the next expired deadline, with the id of its request.
    pub(super) fn poll_due(&mut self, now: Instant) -> Option<(Instant, u64)> {
        for deadlines in [&mut self.reads, &mut self.late_reads, &mut self.writes] {
            if deadlines.0.front().is_some_and(|&(at, _)| at <= now) {
                return deadlines.0.pop_front();
            }
        }
        while let Some(&(at, id)) = self.minority_writes.0.front().filter(|(at, _)| *at <= now) {
            self.minority_writes.0.pop_front();
            if matches!(self.get(id), Some(FastRequest::Write(write)) if !write.has_replied) {
                return Some((at, id));
            }
        }
        None
    }

    pub(super) fn next_wake(&self) -> Option<Instant> {
        let first = |deadlines: &Deadlines| deadlines.0.front().map(|&(at, _)| at);
        let all = [&self.reads, &self.late_reads, &self.writes, &self.minority_writes].map(first);
        all.into_iter().flatten().min()
    }
}

fn slot_of(id: u64) -> usize {
    (id >> PLACE_BITS & ((1 << SLOT_BITS) - 1)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        coordinator::fast::{Purpose, ReadTerms},
        testing::{MS, key, origin},
    };

    fn query(request: u64) -> FastRequest {
        let quorum = quorate_quorum::Quorum::new(3, 2, 2, true).unwrap();
        let began = origin();
        let terms = ReadTerms {
            scale: crate::request::TimeoutScale::FIXED,
            quorum,
            mode: crate::request::header::Mode::Plain,
            purpose: Purpose::Clients,
            began,
            timeout: MS * 800,
        };
        let write = terms.request(key("cat"));
        FastRequest::Query(FastQuery {
            request,
            write,
            token: 0,
            began,
            nearest: None,
            compared: None,
        })
    }

    #[test]
    fn late_answers_do_not_find_the_next_request_in_the_same_slot() {
        let mut slots = Slots::default();
        let first = slots.insert(query(1));
        let call = call_id(first, 2);
        assert!(is_fast(call) && place_of(call) == 2 && call_id(call, 0) == first);
        assert!(slots.get(call).is_some() && slots.remove(call).is_some());
        let second = slots.insert(query(2));
        assert_eq!((slot_of(first), slots.len()), (slot_of(second), 1));
        assert!(slots.get(call).is_none() && slots.remove(call).is_none());
        assert_eq!(slots.ids(), [second]);
        assert!(!is_fast(7) && !is_fast(call | 1 << 63));
    }

    #[test]
    fn requests_are_handed_over_in_the_order_of_their_deadlines_unless_they_have_ended() {
        let mut slots = Slots::default();
        let now = origin();
        let ids: Vec<u64> = (0..4).map(|number| slots.insert(query(number))).collect();
        for (&id, ms) in ids.iter().zip([5, 3, 9]) {
            let due = slots.read_due(now + MS * ms);
            slots.expect_read(id, due);
        }
        assert!(slots.expect_write(ids[3], MS * 50, now));
        assert!(!slots.expect_write(ids[3], MS * 49, now), "it would be late");
        slots.remove(ids[0]);
        assert_eq!(slots.next_wake(), Some(now + MS * 5), "no deadline is before an earlier one");
        assert_eq!(slots.poll_due(now + MS * 4), None);
        assert_eq!(slots.poll_due(now + MS * 5), Some((now + MS * 5, ids[1])));
        assert_eq!(slots.poll_due(now + MS * 50), Some((now + MS * 9, ids[2])));
        assert_eq!(slots.poll_due(now + MS * 50), Some((now + MS * 50, ids[3])));
    }
}
