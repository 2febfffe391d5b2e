//! The limits on the outstanding requests to a peer, and the requests that wait for room (`docs/design/memory.md`).
//!
//! A full queue is backpressure, and not a failure of the peer. Only requests for which a client is waiting wait, so admission
//! bounds their number, and a peer that hangs holds no memory beyond its limits.

use std::{collections::BTreeMap, time::Instant};

use quorate_histogram::Histogram;
use quorate_record::NodeId;

use super::{Internal, Routing};
use crate::PeerRequest;

/// A value is small up to this fraction of the limit on bytes.
const SMALL_DIVISOR: usize = 512;
/// Small values may exceed that limit by this fraction, so that they do not wait behind large ones.
const EXCESS_DIVISOR: usize = 64;

/// The most that may be outstanding at one peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerLimits {
    pub(super) requests: usize,
    pub(super) value_bytes: usize,
}

/// The calls to one peer.
#[derive(Debug, Default)]
pub(super) struct PeerCalls {
    /// The number of calls for clients that were sent and have not ended.
    pub(super) requests: usize,
    /// The same for background work. It has a limit of its own, because its calls can last long.
    pub(super) background_requests: usize,
    /// The size of the values of both.
    pub(super) value_bytes: usize,
    /// The peer's response times.
    pub(super) times: Histogram,
    /// The calls with small and with large values that wait, by id.
    backlogs: [BTreeMap<u64, WaitingCall>; 2],
}

#[derive(Debug)]
struct WaitingCall {
    body: PeerRequest,
    expires: Instant,
}

impl PeerLimits {
    const fn is_large(self, value_bytes: usize) -> bool {
        value_bytes > self.value_bytes / SMALL_DIVISOR
    }
}

impl PeerCalls {
    /// Whether a new request with a value of this size may be sent now.
    pub(super) fn has_room(&self, value_bytes: usize, limits: PeerLimits) -> bool {
        self.backlogs[usize::from(limits.is_large(value_bytes))].is_empty()
            && self.fits(value_bytes, limits)
    }

    /// Like [`has_room`](Self::has_room), for background work. Its large values do not overtake those of clients.
    pub(super) fn has_background_room(&self, value_bytes: usize, limits: PeerLimits) -> bool {
        self.background_requests < limits.requests
            && self.fits_value(value_bytes, limits)
            && (!limits.is_large(value_bytes) || self.backlogs[1].is_empty())
    }

    fn fits(&self, value_bytes: usize, limits: PeerLimits) -> bool {
        self.requests < limits.requests && self.fits_value(value_bytes, limits)
    }

    fn fits_value(&self, value_bytes: usize, limits: PeerLimits) -> bool {
        let excess =
            if limits.is_large(value_bytes) { 0 } else { limits.value_bytes / EXCESS_DIVISOR };
        value_bytes == 0
            || self.value_bytes == 0
            || self.value_bytes + value_bytes <= limits.value_bytes.saturating_add(excess)
    }

    /// Counts a request that is being sent.
    pub(super) const fn add(&mut self, value_bytes: usize, is_for_client: bool) {
        *self.count(is_for_client) += 1;
        self.value_bytes += value_bytes;
    }

    /// Stops counting a request that was sent.
    pub(super) const fn remove(&mut self, value_bytes: usize, is_for_client: bool) {
        *self.count(is_for_client) -= 1;
        self.value_bytes -= value_bytes;
    }

    const fn count(&mut self, is_for_client: bool) -> &mut usize {
        if is_for_client { &mut self.requests } else { &mut self.background_requests }
    }

    /// Takes the oldest waiting call that fits and is first in its backlog.
    fn pop(&mut self, limits: PeerLimits) -> Option<(u64, WaitingCall)> {
        let first = |index: usize| {
            let (id, call) = self.backlogs[index].first_key_value()?;
            self.fits(call.body.value_bytes(), limits).then_some((*id, index))
        };
        let (_, index) = (0..self.backlogs.len()).filter_map(first).min()?;
        self.backlogs[index].pop_first()
    }
}

impl Routing {
    /// Whether a new request of a client to a peer with a value of this size would be sent at once.
    pub(crate) fn has_room(&self, peer: NodeId, value_bytes: usize) -> bool {
        self.peers.get(peer).is_none_or(|calls| calls.has_room(value_bytes, self.peer_limits))
    }

    /// Lets a call wait until its peer has room.
    pub(super) fn add_to_backlog(
        &mut self,
        id: u64,
        to: NodeId,
        body: PeerRequest,
        expires: Instant,
    ) {
        let index = usize::from(self.peer_limits.is_large(body.value_bytes()));
        self.peers.value(to).backlogs[index].insert(id, WaitingCall { body, expires });
        self.backlog_len += 1;
    }

    /// Returns whether the call was waiting.
    pub(super) fn remove_from_backlog(&mut self, id: u64, to: NodeId) -> bool {
        let was_waiting =
            self.peers.value(to).backlogs.iter_mut().any(|it| it.remove(&id).is_some());
        self.backlog_len -= usize::from(was_waiting);
        was_waiting
    }

    pub(crate) const fn has_backlog(&self) -> bool {
        self.backlog_len > 0
    }

    /// Sends the waiting calls for which there is room.
    ///
    /// Call it only when an input has been handled completely. A lost connection or a new epoch ends calls one by one, and the
    /// room that the first leaves must not go to the next.
    pub(crate) fn send_backlog(&mut self, now: Instant) {
        let limits = self.peer_limits;
        let mut ready = Vec::new();
        for calls in self.peers.values_mut() {
            while let Some((id, waiting)) = calls.pop(limits) {
                calls.add(waiting.body.value_bytes(), true);
                ready.push((id, waiting));
            }
        }
        self.backlog_len -= ready.len();
        for (id, WaitingCall { body, expires }) in ready {
            let call = self.calls.get_mut(&id).expect("a call leaves the backlog when it ends");
            call.sent = now;
            call.is_sent = true;
            let to = call.to;
            let time_left = expires.saturating_duration_since(now);
            self.send(to, id, time_left, body);
        }
    }

    /// Fails a call that still waits, as if its peer had rejected it. Returns whether it was waiting.
    pub(crate) fn give_up_waiting(&mut self, id: u64) -> bool {
        let to = self.calls.get(&id).filter(|it| !it.is_sent).map(|it| it.to);
        let was_waiting = to.is_some_and(|to| self.remove_from_backlog(id, to));
        if was_waiting {
            self.report(Internal::Unsent { call: id });
        }
        was_waiting
    }
}
