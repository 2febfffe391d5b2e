//! Connects the requests of followers to the write floor, the hints and the layout.

use quorate_layout::Epochs;
use quorate_planted::planted;

use super::Node;
use crate::{
    ClusterId, Now, PeerResponse, Refusal,
    api::history::HistoryRequest,
    context::{routing::Origin, waiters::SavedFor},
    logs::follower,
    repair::purge,
};

impl Node {
    pub(super) fn serve_history(&mut self, origin: Origin, request: &HistoryRequest, now: Now) {
        let cluster = self.cluster_id().map_or(0, ClusterId::number);
        let cx = context!(self, now);
        if self.history.is_full() {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        // The versions of such a node may be far ahead, and it cannot convert them to Unix time.
        if cx.unix_time(1).agreed_ms().is_none() {
            return cx.respond(origin, PeerResponse::Refused(Refusal::ClockAhead));
        }
        let mut raises_floor = match request {
            HistoryRequest::Status { raises_floor } => *raises_floor,
            HistoryRequest::Records(it) => {
                return self.history.read_records(origin, cluster, it, cx);
            }
        };
        let epochs = self.layout.epochs();
        let members = follower::members(cluster, epochs.map(|it| &**it.epoch()), cx);
        let id = self.history.begin_status(origin, members, cx);
        // New members begin with the floor that this node has promised with its vote.
        raises_floor &= !epochs.is_some_and(Epochs::has_promised);
        let floor = purge::promised_floor(cx);
        planted!(FollowerRaisesNoFloor, {
            let hints = self.handoff.book().oldest_pending();
            return self.history.floor_persisted(id, floor, hints, cx);
        });
        if !raises_floor || self.incarnations.promise_floor(floor, SavedFor::History { id }, cx) {
            self.continue_history_status(id, now);
        }
    }

    /// Continues a status with the durable write floor. If the disk is full, that is an earlier one.
    pub(super) fn continue_history_status(&mut self, id: u64, now: Now) {
        let floor = self.incarnations.durable_floor();
        let cx = context!(self, now);
        let mut hints = self.handoff.book().oldest_pending();
        // The floor does not stop a coordinator's own hints, and the follower would skip a record that arrives below all bounds.
        hints.extend(self.coordinator.possible_hints(floor, cx));
        for (token, timestamp) in self.fast.issued_writes().filter(|(_, it)| *it < floor) {
            hints.extend(cx.owners(token).into_iter().map(|owner| (owner, timestamp)));
        }
        hints.sort_unstable();
        hints.dedup_by_key(|(target, _)| *target);
        self.history.floor_persisted(id, floor, hints, cx);
    }
}
