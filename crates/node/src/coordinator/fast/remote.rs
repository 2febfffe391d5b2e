//! The first phase of an atomic write on the fast path, for keys that this node does not own.
//!
//! The two nearest owners are contacted at once. If anything else happens than that both report a version, the coordinator
//! starts the write again.

use std::time::Instant;

use quorate_record::{NodeId, Version};

use super::{
    FastContext, FastPath,
    query::Queried,
    slots::{FastRequest, RemoteQuery, call_id, place_of},
};
use crate::{
    PeerRequest, PeerResponse,
    context::{Environment, hedge::is_hanging},
    direct::max_wait_for_node,
    request::KeyRequest,
};

impl FastPath {
    /// Returns the request if it does not qualify. `owners` are the two nearest.
    pub(super) fn begin_remote_query(
        &mut self,
        request: u64,
        write: KeyRequest,
        token: u64,
        owners: [NodeId; 2],
        due: Instant,
        cx: &mut FastContext<'_>,
    ) -> Option<KeyRequest> {
        let Environment { routing, clock, hedge, .. } = &mut *cx.environment;
        if owners.iter().any(|it| !routing.has_room(*it, 0)) {
            return Some(write);
        }
        let Some(Version { timestamp, .. }) = clock.issue_accepted(cx.now, routing) else {
            return Some(write);
        };
        let key = write.key.clone();
        let timeout = write.timeout;
        let began = cx.now.instant;
        let query = RemoteQuery {
            request,
            write,
            token,
            began,
            announced: timestamp,
            owners,
            versions: [None; 2],
        };
        let slot = self.slots.insert(FastRequest::Remote(query));
        self.slots.expect_read(slot, due);
        hedge.earn();
        for (place, to) in owners.into_iter().enumerate() {
            routing.begin_fast_call(to, 0);
            let body = PeerRequest::Announce { key: key.clone(), timestamp };
            routing.send(to, call_id(slot, place), timeout, body);
        }
        None
    }

    pub(super) fn remote_responded(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        response: &PeerResponse,
        cx: &mut FastContext<'_>,
    ) {
        let Some(FastRequest::Remote(query)) = self.slots.get(id) else { return };
        let place = place_of(id);
        if !query.pending().any(|it| it == (place, from)) {
            return;
        }
        query.versions[place] = match *response {
            PeerResponse::Version(version) if cx.incarnations.counts(from, fence) => Some(version),
            _ => return self.hand_over(id, cx),
        };
        cx.environment.routing.end_fast_call(from, 0, query.began, cx.now.instant);
        let [Some(first), Some(second)] = query.versions else { return };
        cx.environment.hedge.answered(query.began, cx.now.instant);

        let Some(FastRequest::Remote(query)) = self.slots.remove(id) else { return };
        let RemoteQuery { request, write, token, began, announced, .. } = query;
        let seen = first.max(second).map(|version| version.timestamp);
        let announced = Some(announced);
        self.continue_write(Queried { request, write, token, began, announced, seen }, cx);
    }

    /// Like [`keeps_waiting`](Self::keeps_waiting).
    pub(super) fn remote_keeps_waiting(
        &mut self,
        id: u64,
        is_delayed: bool,
        cx: &mut FastContext<'_>,
    ) -> bool {
        let Some(FastRequest::Remote(query)) = self.slots.get(id) else { return false };
        let peers = &mut cx.environment.peers;
        let began = query.began;
        let pending = query.pending();
        let may_hedge = cx.environment.hedge.may_spend()
            || query.pending().any(|(_, peer)| is_hanging(peers, peer, began, cx.now.instant));
        let until = began + max_wait_for_node(query.write.timeout);
        let keeps_waiting =
            (is_delayed || !may_hedge) && self.slots.schedule_recheck(id, until, cx.now.instant);
        if !(keeps_waiting && is_delayed) {
            pending.for_each(|(_, peer)| peers.overdue(peer, began));
        }
        if !keeps_waiting {
            cx.environment.hedge.spend();
        }
        keeps_waiting
    }

    pub(super) fn hand_over_remote(&mut self, query: RemoteQuery, cx: &mut FastContext<'_>) {
        query.pending().for_each(|(_, peer)| cx.environment.routing.drop_fast_call(peer));
        self.restart_write(query.request, query.write, query.began, cx);
    }
}
