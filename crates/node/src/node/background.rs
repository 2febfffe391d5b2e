//! Hinted handoff, anti-entropy exchanges, and the purging of tombstones that depends on them.

use quorate_membership::PeerState;
use quorate_planted::planted;
use quorate_record::{NodeId, Timestamp};

use super::Node;
use crate::{
    Now,
    repair::anti_entropy::{Ended, Wanted},
};

impl Node {
    pub(super) fn run_handoff(&mut self, now: Now) {
        self.handoff.run(context!(self, now));
        if let Some((batch, writes)) = self.handoff.poll_pending_writes() {
            self.coordinate(now, |it, cx| it.deliver(batch, writes, cx));
        }
    }

    /// Schedules an exchange with every co-owner that is up, and returns their number.
    pub(crate) fn schedule_exchanges(&mut self, now: Now) -> usize {
        let peers = &self.environment.peers;
        let up: Vec<_> = self.anti_entropy.co_owners().filter(|&it| peers.is_up(it)).collect();
        up.iter().filter(|&&it| self.anti_entropy.compare_soon(it, now.instant)).count()
    }

    pub(super) fn run_purge(&mut self, now: Now) {
        if self.purge.is_due(now.instant) {
            let all_report = self.not_reporting().next().is_none();
            self.purge.begin(all_report, context!(self, now));
        }
        self.purge.run(context!(self, now));
        if self.purge.waits_for_exchanges() {
            self.admission.keep_background_running(now.instant);
        }
    }

    /// The peers that keep the purge horizon from rising, because they are not up or are recovering. A recovering node may have
    /// lost exactly the record that a purge round has to spread.
    pub(super) fn not_reporting(&self) -> impl Iterator<Item = NodeId> {
        let votes = |peer| {
            planted!(HorizonOfAnyPeer | RecoveringCountsForHorizon, return true);
            self.incarnations.status(peer).is_some_and(|status| !status.is_recovering)
        };
        let peers =
            self.environment.peers.iter().filter(|(id, _)| !self.environment.epoch.is_sealed(*id));
        peers.filter(move |&(id, state)| state != PeerState::Up || !votes(id)).map(|(id, _)| id)
    }

    pub(super) fn raise_horizon(&mut self, horizon: Option<Timestamp>, now: Now) {
        if let Some(horizon) = horizon {
            self.purge.record_time(horizon, context!(self, now));
            self.incarnations.raise_horizon(horizon, context!(self, now));
        }
    }

    pub(super) fn run_exchanges(&mut self, now: Now) {
        let floor = self.incarnations.durable_floor();
        let is_wanted = !self.incarnations.is_voting()
            || self.purge.waits_for_exchanges()
            || self.layout.comparable(floor).next().is_some();
        if !is_wanted && self.anti_entropy.is_idle(now.instant) {
            return;
        }
        let cx = context!(self, now);
        // An exchange with a recovering owner does not count toward bootstrapping a new one.
        let sources =
            self.layout.comparable(floor).filter(|peer| !self.incarnations.is_recovering(*peer));
        let wanted = Wanted {
            for_recovery: self.incarnations.wanted(self.anti_entropy.co_owners(), cx),
            for_purge: self.purge.wanted().chain(sources).collect(),
        };
        let is_filled = cx.is_filled();
        let horizons = |peer| {
            let theirs = self.incarnations.status(peer).map(|status| status.horizon);
            let ours = if is_filled { self.incarnations.purge_horizon() } else { Timestamp::ZERO };
            (ours, theirs.unwrap_or_default())
        };
        for (peer, id) in self.anti_entropy.begin(wanted, horizons, cx) {
            self.incarnations.exchange_begun(peer, id);
            if self.incarnations.status(peer).is_some_and(|status| !status.is_recovering) {
                self.layout.exchange_begun(peer, id, floor);
            }
        }
        while let Some(ended) = self.anti_entropy.run(context!(self, now)) {
            self.exchange_ended(ended, now);
        }
    }

    fn exchange_ended(&mut self, ended: Ended, now: Now) {
        let Ended { peer, id, is_complete, is_aborted, covers_all_ranges } = ended;
        if covers_all_ranges {
            self.repair.compared(peer);
        }
        if is_aborted {
            self.incarnations.exchange_failed(now.instant);
        }
        self.layout.exchange_ended(peer, id, is_complete);
        self.incarnations.exchange_ended(peer, id, is_complete, context!(self, now));
        if is_complete {
            let horizon = self.purge.compared(peer, id);
            self.raise_horizon(horizon, now);
        }
    }
}
