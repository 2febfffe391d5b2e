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
        direct::{HandedOverWrite, is_hanging, max_wait_for_node},
        fast::{Compared, FastQuery, FastRequest, FastWrite, MAX_OWN_DELAY, call_id},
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

    /// Keeps an overdue query on the fast path if it cannot hedge, because the coordinator would only wait as well.
    ///
    /// It also stays if this node `is_delayed` itself: the response may already have arrived, and a hedge would only add work.
    fn keeps_waiting(&mut self, id: u64, is_delayed: bool, now: Now) -> bool {
        let query = match self.fast.get(id) {
            Some(FastRequest::Query(query)) => query,
            Some(FastRequest::Reads(_)) => return self.batch_keeps_waiting(id, is_delayed, now),
            _ => return self.remote_keeps_waiting(id, is_delayed, now),
        };
        let (Some(peer), &Some(Compared { asked, .. })) = (query.nearest, &query.compared) else {
            return false;
        };
        let until = query.began + max_wait_for_node(query.write.timeout);
        let may_hedge = self.coordinator.hedge().may_spend()
            || is_hanging(&self.environment.peers, peer, asked, now.instant);
        let keeps_waiting =
            (is_delayed || !may_hedge) && self.fast.schedule_recheck(id, until, now.instant);
        if !(keeps_waiting && is_delayed) {
            self.environment.peers.overdue(peer, asked);
        }
        if !keeps_waiting {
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
            Some(FastRequest::Reads(batch)) => self.hand_over_batch(id, batch, now),
            Some(FastRequest::Query(query)) => self.hand_over_query(query, now),
            Some(FastRequest::Write(write)) => self.hand_over_write(id, write, now),
            Some(FastRequest::Remote(query)) => self.hand_over_remote(query, now),
            None => {}
        }
    }

    fn hand_over_query(&mut self, query: FastQuery, now: Now) {
        if let (Some(peer), Some(_)) = (query.nearest, query.compared) {
            self.environment.routing.drop_fast_call(peer);
        }
        self.restart_write(query.request, query.write, query.began, now);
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
