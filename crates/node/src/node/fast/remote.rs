//! The first phase on the fast path for keys that this node does not own.
//!
//! Two owners are contacted at once. For a read, the nearest sends its record and the other only its version. If anything else
//! happens than that they agree, the coordinator starts the request again.

use std::time::Instant;

use quorate_planted::planted;
use quorate_record::{NodeId, Version};

use super::{Node, is_final};
use crate::{
    Now, PeerRequest, PeerResponse,
    context::{Environment, routing::Waiter},
    request::{
        Action, KeyRequest,
        direct::{is_hanging, max_wait_for_node},
        fast::{FastRequest, MAX_DISTANCE, RemoteRead, call_id, place_of},
    },
};

impl Node {
    /// Returns the request if it does not qualify. `owners` are the two nearest.
    pub(super) fn begin_remote_read(
        &mut self,
        request: u64,
        body: KeyRequest,
        owners: [NodeId; 2],
        due: Instant,
        now: Now,
    ) -> Option<KeyRequest> {
        let Environment { routing, clock, counters, distances, stores_results, .. } =
            &mut self.environment;
        if owners.iter().any(|it| !routing.has_room(*it, 0) || distances.to(*it) >= MAX_DISTANCE) {
            return Some(body);
        }
        let (key, timeout) = (|| body.key.clone(), body.timeout);
        let (announced, requests) = if body.action == Action::Read {
            counters.reads += 1;
            (
                None,
                [
                    PeerRequest::Get { key: key(), from_hints: false, known: None },
                    PeerRequest::Version { key: key() },
                ],
            )
        } else if *stores_results
            && let Some(Version { timestamp, .. }) = clock.issue_accepted(now, routing)
        {
            (Some(timestamp), owners.map(|_| PeerRequest::Announce { key: key(), timestamp }))
        } else {
            return Some(body);
        };
        let read = RemoteRead {
            request,
            body,
            began: now.instant,
            announced,
            owners,
            versions: [None; 2],
            found: None,
        };
        let slot = self.fast.insert(FastRequest::Remote(read));
        self.fast.expect_read(slot, due);
        self.coordinator.hedge().earn();
        for (place, (to, body)) in owners.into_iter().zip(requests).enumerate() {
            routing.begin_fast_call(to, 0);
            routing.send(to, call_id(slot, place), timeout, body);
        }
        None
    }

    pub(super) fn remote_responded(
        &mut self,
        from: NodeId,
        id: u64,
        fence: u32,
        response: PeerResponse,
        now: Now,
    ) {
        let Some(FastRequest::Remote(read)) = self.fast.get(id) else { return };
        let (place, is_write) = (place_of(id), read.announced.is_some());
        if !read.pending().any(|it| it == (place, from)) {
            return;
        }
        read.versions[place] = Some(match response {
            _ if !self.incarnations.counts(from, fence) => return self.hand_over(id, now),
            PeerResponse::Version(version) if is_write || place > 0 => version,
            PeerResponse::Found(found) if !is_write && place == 0 => {
                read.found = found.filter(|it| !it.version.is_buried());
                read.found.as_ref().map(|it| it.version)
            }
            _ => return self.hand_over(id, now),
        });
        self.environment.routing.end_fast_call(from, 0, read.began, now.instant);
        let [Some(first), Some(second)] = read.versions else { return };
        self.coordinator.hedge().answered(read.began, now.instant);

        let mut agree = first == second.filter(|it| !it.is_buried());
        planted!(FastReadTrustsOneOwner, agree = true);
        if !(is_write
            || agree && is_final(read.found.as_ref(), read.body.quorum, &self.environment, now))
        {
            return self.hand_over(id, now);
        }
        let Some(FastRequest::Remote(read)) = self.fast.remove(id) else { return };
        let RemoteRead { request, body, began, announced, owners, found, .. } = read;
        let is_newest = self.observe_newest(first.max(second), announced, now);
        match is_write {
            true => self.continue_write(request, body, is_newest, announced, began, now),
            false => {
                self.reply_with_record(request, found, body.quorum, owners.to_vec(), began, now)
            }
        }
    }

    /// Like [`keeps_waiting`](Self::keeps_waiting).
    pub(super) fn remote_keeps_waiting(&mut self, id: u64, is_delayed: bool, now: Now) -> bool {
        let Some(FastRequest::Remote(read)) = self.fast.get(id) else { return false };
        let (peers, began, pending) = (&mut self.environment.peers, read.began, read.pending());
        let may_hedge = self.coordinator.hedge().may_spend()
            || read.pending().any(|(_, peer)| is_hanging(peers, peer, began, now.instant));
        let until = began + max_wait_for_node(read.body.timeout);
        let keeps_waiting =
            (is_delayed || !may_hedge) && self.fast.schedule_recheck(id, until, now.instant);
        if !(keeps_waiting && is_delayed) {
            pending.for_each(|(_, peer)| peers.overdue(peer, began));
        }
        if !keeps_waiting {
            self.coordinator.hedge().spend();
        }
        keeps_waiting
    }

    pub(super) fn hand_over_remote(&mut self, slot: u64, read: RemoteRead, now: Now) {
        let routing = &mut self.environment.routing;
        for (place, to) in read.pending() {
            routing.adopt_call(call_id(slot, place), to, Waiter::Nothing, 0, read.began);
            routing.end_call(call_id(slot, place));
        }
        let RemoteRead { request, body, began, .. } = read;
        if body.action != Action::Read {
            return self.restart_write(request, body, began, now);
        }
        let header = body.header(request, began);
        self.coordinate(now, |it, cx| _ = it.direct().start_read(header, cx));
    }
}
