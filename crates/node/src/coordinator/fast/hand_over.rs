//! Hands requests over from the fast path to the coordinator.

use std::time::Instant;

use quorate_planted::planted;
use quorate_quorum::Round;

use super::{
    Event, FastContext, FastPath, MAX_OWN_DELAY,
    slots::{Compared, FastQuery, FastRequest, FastWrite, call_id},
};
use crate::{
    api::peer::value_bytes,
    context::{
        Environment,
        hedge::is_hanging,
        routing::Origin,
        waiters::{DirectCall, ReplicaStore, StoreWaiter, Waiter},
    },
    direct::{HandedOverWrite, max_wait_for_node},
    request::KeyRequest,
};

impl FastPath {
    /// Hands over the next request whose deadline has passed, unless it can keep waiting. Returns `false` if there is none.
    pub(crate) fn check_next_deadline(&mut self, cx: &mut FastContext<'_>) -> bool {
        let Some((due, id)) = self.slots.poll_due(cx.now.instant) else { return false };
        let is_delayed = cx.now.instant > due + MAX_OWN_DELAY;
        if !self.keeps_waiting(id, is_delayed, cx) {
            self.hand_over(id, cx);
        }
        true
    }

    /// Keeps an overdue query on the fast path if it cannot hedge, because the coordinator would only wait as well.
    ///
    /// It also stays if this node `is_delayed` itself: the response may already have arrived, and a hedge would only add work.
    fn keeps_waiting(&mut self, id: u64, is_delayed: bool, cx: &mut FastContext<'_>) -> bool {
        let query = match self.slots.get(id) {
            Some(FastRequest::Query(query)) => query,
            Some(FastRequest::Reads(_)) => return self.batch_keeps_waiting(id, is_delayed, cx),
            _ => return self.remote_keeps_waiting(id, is_delayed, cx),
        };
        let (Some(peer), &Some(Compared { asked, .. })) = (query.nearest, &query.compared) else {
            return false;
        };
        let until = query.began + max_wait_for_node(query.write.timeout);
        let may_hedge = cx.environment.hedge.may_spend()
            || is_hanging(&cx.environment.peers, peer, asked, cx.now.instant);
        let keeps_waiting =
            (is_delayed || !may_hedge) && self.slots.schedule_recheck(id, until, cx.now.instant);
        if !(keeps_waiting && is_delayed) {
            cx.environment.peers.overdue(peer, asked);
        }
        if !keeps_waiting {
            cx.environment.hedge.spend();
        }
        keeps_waiting
    }

    /// Hands over the request with this slot or call id. Later responses go to the coordinator.
    pub(crate) fn hand_over(&mut self, id: u64, cx: &mut FastContext<'_>) {
        match self.slots.remove(id) {
            Some(FastRequest::Reads(batch)) => self.hand_over_batch(id, batch, cx),
            Some(FastRequest::Query(query)) => self.hand_over_query(query, cx),
            Some(FastRequest::Write(write)) => self.hand_over_write(id, write, cx),
            Some(FastRequest::Remote(query)) => self.hand_over_remote(query, cx),
            None => {}
        }
    }

    fn hand_over_query(&mut self, query: FastQuery, cx: &mut FastContext<'_>) {
        if let (Some(peer), Some(_)) = (query.nearest, query.compared) {
            cx.environment.routing.drop_fast_call(peer);
        }
        self.restart_write(query.request, query.write, query.began, cx);
    }

    /// Passes an atomic write that has no version yet to the coordinator.
    pub(super) fn restart_write(
        &mut self,
        request: u64,
        mut write: KeyRequest,
        began: Instant,
        cx: &mut FastContext<'_>,
    ) {
        write.timeout = (began + write.timeout).saturating_duration_since(cx.now.instant);
        self.events.push(Event::Start { request, body: write });
    }

    fn hand_over_write(&mut self, slot: u64, write: FastWrite, cx: &mut FastContext<'_>) {
        let Environment { id: own, ring, routing, epoch, .. } = &mut *cx.environment;
        let id = routing.fresh_id();
        let waiter = Waiter::Direct(DirectCall::Write { id, phase: Round::First });
        let bytes = value_bytes(&write.record);
        let began = write.header.began;
        let mut owners = Vec::with_capacity(ring.owners());
        for (place, &owner) in
            ring.owners_of(write.token).enumerate().filter(|(_, it)| !epoch.suspended.contains(it))
        {
            let call = call_id(slot, place);
            if write.is_held(place) {
                owners.push((owner, None));
            } else if owner == *own {
                // The pending store operation becomes the response to a call of this node to itself.
                let stored = call;
                let call = routing.fresh_id();
                let origin = Origin::Own { call };
                routing.adopt_store(
                    stored,
                    StoreWaiter::Replica(ReplicaStore::Put { origin, votes: true }),
                );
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
        let write = HandedOverWrite { header, record, owners, has_replied };
        self.events.push(Event::ContinueWrite { id, write });
    }
}
