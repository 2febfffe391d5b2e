//! Hands requests over from the fast path to the coordinator.

use std::time::Instant;

use quorate_planted::planted;
use quorate_quorum::Round;

use super::Node;
use crate::{
    Now,
    api::peer::value_bytes,
    context::{
        Environment,
        routing::{Origin, StoreWaiter, Waiter},
    },
    request::{
        KeyRequest,
        direct::{HandedOverRead, HandedOverWrite, is_hanging, max_wait_for_node},
        fast::{Compared, FastRead, FastRequest, FastWrite, MAX_OWN_DELAY, call_id},
    },
};

impl Node {
    /// Hands over the requests whose fast-path deadline has passed.
    pub(in crate::node) fn hand_over_late(&mut self, now: Now) {
        while let Some((due, id)) = self.fast.poll_due(now.instant) {
            let is_delayed = now.instant > due + MAX_OWN_DELAY;
            if !self.keeps_waiting(id, is_delayed, now) {
                self.hand_over(id, now);
            }
        }
    }

    /// Keeps an overdue read on the fast path if it cannot hedge, because the coordinator would only wait as well.
    ///
    /// It also stays if this node `is_delayed` itself: the response may already have arrived, and a hedge would only add work.
    fn keeps_waiting(&mut self, id: u64, is_delayed: bool, now: Now) -> bool {
        let Some(FastRequest::Read(read)) = self.fast.get(id) else {
            return self.remote_keeps_waiting(id, is_delayed, now);
        };
        let (Some(peer), Some(Compared { own, asked, .. })) = (read.nearest, &read.compared) else {
            return false;
        };
        let is_restarted = read.write.is_some() || own.is_none();
        let (until, asked) = (read.header.began + max_wait_for_node(read.header.timeout()), *asked);
        let may_hedge = self.coordinator.hedge().may_spend()
            || is_hanging(&self.environment.peers, peer, asked, now.instant);
        let keeps_waiting =
            (is_delayed || !may_hedge) && self.fast.schedule_recheck(id, until, now.instant);
        if keeps_waiting && !is_delayed {
            self.environment.peers.overdue(peer, asked);
        } else if !keeps_waiting && is_restarted {
            self.environment.peers.overdue(peer, asked);
            self.coordinator.hedge().spend();
        }
        keeps_waiting
    }

    /// Hands over all requests, after an event that only the coordinator can handle.
    pub(in crate::node) fn hand_over_all(&mut self, now: Now) {
        for id in self.fast.ids() {
            self.hand_over(id, now);
        }
    }

    /// Hands over the request with this slot or call id. Later responses go to the coordinator.
    pub(in crate::node) fn hand_over(&mut self, id: u64, now: Now) {
        match self.fast.remove(id) {
            Some(FastRequest::Read(read)) => self.hand_over_read(id, read, now),
            Some(FastRequest::Write(write)) => self.hand_over_write(id, write, now),
            Some(FastRequest::Remote(read)) => self.hand_over_remote(id, read, now),
            None => {}
        }
    }

    fn hand_over_read(&mut self, slot: u64, read: FastRead, now: Now) {
        let FastRead { header, write, hedge_after, .. } = read;
        let routing = &mut self.environment.routing;
        let (id, call) = (routing.fresh_id(), call_id(slot, 1));
        let pending = read.nearest.zip(read.compared);
        if let Some((to, compared)) = &pending {
            routing.adopt_call(call, *to, Waiter::Read { id }, 0, compared.asked);
        }
        let (Some((to, Compared { own: Some(own), asked, .. })), None) = (pending, &write) else {
            // Nothing is known yet that is worth keeping, so the request starts again.
            routing.end_call(call);
            return match write {
                Some(write) => self.restart_write(header.request, *write, header.began, now),
                None => self.coordinate(now, |it, cx| _ = it.direct().start_read(header, cx)),
            };
        };
        let taken = HandedOverRead { header, own, asked, hedge_after, to, call };
        self.coordinate(now, |it, cx| it.direct().take_over_read(id, taken, cx));
    }

    /// Passes an atomic write that has no version yet to the coordinator.
    pub(super) fn restart_write(
        &mut self,
        request: u64,
        mut write: KeyRequest,
        began: Instant,
        now: Now,
    ) {
        write.timeout = (began + write.timeout).saturating_duration_since(now.instant);
        self.coordinate(now, |it, cx| it.start(request, write, cx));
    }

    fn hand_over_write(&mut self, slot: u64, write: FastWrite, now: Now) {
        let Environment { id: own, ring, routing, epoch, .. } = &mut self.environment;
        let id = routing.fresh_id();
        let waiter = Waiter::Write { id, phase: Round::First };
        let (bytes, began) = (value_bytes(&write.record), write.header.began);
        let mut owners = Vec::with_capacity(ring.owners());
        for (place, &owner) in
            ring.owners_of(write.token).enumerate().filter(|(_, it)| !epoch.suspended.contains(it))
        {
            let call = call_id(slot, place);
            if write.is_held(place) {
                owners.push((owner, None));
            } else if owner == *own {
                // The pending store operation becomes the response to a call of this node to itself.
                let (stored, call) = (call, routing.fresh_id());
                let origin = Origin::Own { call };
                routing.adopt_store(stored, StoreWaiter::Put { origin, votes: true });
                routing.adopt_call(call, owner, waiter, 0, began);
                owners.push((owner, Some(call)));
            } else {
                routing.adopt_call(call, owner, waiter, bytes, began);
                planted!(HandOverAssumesAcks, {
                    routing.end_call(call);
                    owners.push((owner, None));
                    continue;
                });
                owners.push((owner, Some(call)));
            }
        }
        let FastWrite { header, record, has_replied, .. } = write;
        let taken = HandedOverWrite { header, record, owners, has_replied };
        self.coordinate(now, |it, cx| it.direct().take_over_write(id, taken, cx));
    }
}
