//! Connects the parts that promises concern: the promise table, recovery, layout changes and the coordinator.

use quorate_record::NodeId;

use super::Node;
use crate::{
    Now, PromiseTable, cluster::layout::DeferredRequest, replica::promises::adoption::Progress,
};

impl Node {
    /// Reviews the promise table when that is due, and adopts the promises of other owners if this node needs them.
    pub(super) fn run_promises(&mut self, now: Now) {
        let cx = context!(self, now);
        let floor = self.incarnations.durable_floor();
        self.promises.run(floor, cx);
        for peer in self.incarnations.peers_to_adopt_from(self.anti_entropy.co_owners(), cx) {
            self.adoptions.start(peer, cx);
        }
        if cx.epoch.change.is_none() {
            return;
        }
        for peer in self.layout.unlisted(now.instant) {
            if cx.peers.is_up(peer) && self.incarnations.status(peer).is_some() {
                self.adoptions.start(peer, cx);
            }
        }
        for DeferredRequest { origin, body } in self.layout.take_deferred(floor, cx.is_filled()) {
            self.serve(origin, body, now);
        }
    }

    pub(super) fn promises_reviewed(&mut self, table: PromiseTable, now: Now) {
        let cx = context!(self, now);
        let cleanup = self.promises.reviewed(table, cx);
        if let Some(floor) = cleanup.floor {
            self.incarnations.persist_floor(floor, cx);
        }
        for (key, version) in cleanup.settle {
            let gone = self.incarnations.rebuilt_without();
            self.coordinate(now, |it, cx| it.settle_key(key, version, gone, cx));
        }
    }

    pub(super) fn adoption_progressed(&mut self, peer: NodeId, progress: Progress, now: Now) {
        match progress {
            Progress::Running => {}
            Progress::NeedsFloor => self.incarnations.request_status(peer, context!(self, now)),
            Progress::Failed => {
                self.incarnations.exchange_failed(now.instant);
                self.layout.listing_failed(now.instant);
            }
        }
    }
}
