//! The first phase of an atomic write on the fast path, which finds the versions that a majority holds.

use std::time::Instant;

use quorate_record::{Timestamp, Version};

use super::{
    FastContext, FastPath, nearest_owners,
    slots::{Compared, FastQuery, FastRequest, call_id},
};
use crate::{Output, PeerRequest, StoreOp, context::Environment, request::KeyRequest};

/// An atomic write after its first phase.
pub(super) struct Queried {
    pub(super) request: u64,
    pub(super) write: KeyRequest,
    pub(super) token: u64,
    pub(super) began: Instant,
    /// The timestamp that the write has announced.
    pub(super) announced: Option<Timestamp>,
    /// The newest timestamp that the replicas have reported.
    pub(super) seen: Option<Timestamp>,
}

impl FastPath {
    /// Starts the first phase of an atomic write. Returns the request if it does not qualify.
    pub(super) fn begin_query(
        &mut self,
        request: u64,
        write: KeyRequest,
        token: u64,
        cx: &mut FastContext<'_>,
    ) -> Option<KeyRequest> {
        let hedge_after = cx.environment.hedge.hedge_after(write.timeout);
        let due = self.slots.read_due(cx.now.instant + hedge_after);
        // Deadlines must stay sorted, which excludes the rare write with a shorter timeout than the requests before it.
        if due > cx.now.instant + write.timeout {
            return Some(write);
        }
        let nearest = match (nearest_owners(token, cx.environment), write.quorum.w()) {
            ((true, _), 1) => None,
            ((true, [Some(nearest), _]), 2) => Some(nearest),
            ((false, [Some(nearest), Some(second)]), 2) => {
                return self.begin_remote_query(request, write, token, [nearest, second], due, cx);
            }
            _ => return Some(write),
        };
        let op = StoreOp::Version { key: write.key.clone() };
        let query =
            FastQuery { request, write, token, began: cx.now.instant, nearest, compared: None };
        let id = self.slots.insert(FastRequest::Query(query));
        self.slots.expect_read(id, due);
        cx.environment.routing.output(Output::Store { id, op });
        None
    }

    /// Asks the nearest replica for its version, and announces that of the write.
    pub(super) fn own_version_found(
        &mut self,
        id: u64,
        own: Option<Version>,
        cx: &mut FastContext<'_>,
    ) {
        let Some(FastRequest::Query(query)) = self.slots.get(id) else { return };
        let key = query.write.key.clone();
        let nearest = query.nearest;
        let Environment { clock, routing, recent_rounds, hedge, .. } = &mut *cx.environment;

        let Some(Version { timestamp, .. }) = clock.issue_accepted(cx.now, routing) else {
            return self.hand_over(id, cx);
        };
        recent_rounds.note_write(&key, timestamp);
        if nearest.is_some_and(|to| !routing.try_fast_call(to)) {
            return self.hand_over(id, cx);
        }
        hedge.earn();
        query.compared = Some(Compared { own, asked: cx.now.instant, announced: timestamp });
        let Some(to) = nearest else { return self.end_query(id, None, cx) };
        let time_left =
            (query.began + query.write.timeout).saturating_duration_since(cx.now.instant);
        routing.send(to, call_id(id, 1), time_left, PeerRequest::Announce { key, timestamp });
    }

    /// Continues an atomic write. `theirs` is the version that the nearest replica has reported.
    pub(super) fn end_query(&mut self, id: u64, theirs: Option<Version>, cx: &mut FastContext<'_>) {
        let Some(FastRequest::Query(query)) = self.slots.remove(id) else { return };
        let FastQuery { request, write, token, began, compared, .. } = query;
        let (own, announced) = compared.map_or((None, None), |it| (it.own, Some(it.announced)));
        let seen = own.max(theirs).map(|version| version.timestamp);
        self.continue_write(Queried { request, write, token, began, announced, seen }, cx);
    }

    /// Starts the second phase of an atomic write.
    #[inline]
    pub(super) fn continue_write(&mut self, queried: Queried, cx: &mut FastContext<'_>) {
        let Queried { request, write, token, began, announced, seen } = queried;
        let is_newest = cx.observe_newest(seen, announced);
        // A round may have begun during the query, and could not tell its outcome after this write.
        let is_alone = !cx.coordinator.is_contended(&write.key, &cx.shared());
        let declined = if is_newest && is_alone && self.may_be_fast(&write, cx) {
            self.begin_write(request, write, token, announced, began, cx)
        } else {
            Some(write)
        };
        if let Some(write) = declined {
            self.restart_write(request, write, began, cx);
        }
    }
}
