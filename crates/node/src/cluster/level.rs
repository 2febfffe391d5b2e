//! The level of a cluster, which decides the formats and messages that its nodes may use.
//!
//! A later release can write data that an earlier one cannot read. During a rolling upgrade the level does not change, so the
//! upgrade can be rolled back. The level rises when an operator finishes the upgrade. It also rises if all data directories were
//! created by releases that support the newer level, because then there is nothing to roll back to.
//!
//! The level never falls. Peers learn it from each other's [`Facts`](crate::Facts).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_quorum::Failure;
use quorate_record::NodeId;

use crate::{
    PeerRequest, PeerResponse, Refusal, Reply, StoreOp,
    api::level::{Level, Levels, UpgradeError},
    context::{
        Context,
        routing::Origin,
        waiters::{ClusterCall, ClusterStore},
    },
    timing::MAX_LEVELS_AGE,
};

/// How long the operator waits for the nodes to persist the new level.
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before a failed write of the level is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Tracks and raises the level of the cluster.
#[derive(Debug)]
pub(crate) struct ClusterLevel {
    /// The persisted levels.
    own: Levels,
    wanted: Option<Level>,
    is_saving: bool,
    retry_at: Option<Instant>,
    /// Requests that get their response once the level is durable.
    waiting: Vec<Origin>,
    peers: BTreeMap<NodeId, (Levels, Instant)>,
    /// The newest supported level of each peer that runs an earlier release. Unlike `peers`, this is kept when a connection closes.
    older: BTreeMap<NodeId, Level>,
    finishing: BTreeMap<u64, Finishing>,
}

/// An operator's request to finish an upgrade.
#[derive(Debug)]
struct Finishing {
    request: u64,
    responses_due: usize,
    unconfirmed: Vec<NodeId>,
    refusal: Option<Refusal>,
}

impl ClusterLevel {
    pub(crate) const fn new(own: Levels) -> Self {
        Self {
            own,
            wanted: None,
            is_saving: false,
            retry_at: None,
            waiting: Vec::new(),
            peers: BTreeMap::new(),
            older: BTreeMap::new(),
            finishing: BTreeMap::new(),
        }
    }

    /// The levels to report to peers.
    pub(crate) const fn levels(&self) -> Levels {
        self.own
    }

    /// The level that the cluster has reached.
    pub(crate) const fn reached(&self) -> Level {
        self.own.reached
    }

    /// Notes the levels that a peer has reported.
    pub(crate) fn told(&mut self, peer: NodeId, levels: Levels, now: Instant) {
        self.peers.insert(peer, (levels, now));
        self.want(levels.reached);
        if levels.newest < self.own.newest {
            self.older.insert(peer, levels.newest)
        } else {
            self.older.remove(&peer)
        };
    }

    /// The peers whose release does not support the cluster's level. They would misread its records, so they are treated as down.
    pub(crate) fn outdated_peers(&self) -> impl Iterator<Item = NodeId> {
        self.older.iter().filter(|(_, newest)| **newest < self.reached()).map(|(peer, _)| *peer)
    }

    /// Forgets a peer's levels when a connection opens or closes: the peer may run another release now.
    pub(crate) fn parted(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
    }

    /// Schedules a rise to this level.
    fn want(&mut self, level: Level) {
        if level > self.reached() && level <= self.own.newest {
            self.wanted = self.wanted.max(Some(level));
        }
    }

    /// Whether all members have reported that their data directories were created by a release with the newest level.
    fn is_all_new(&self, cx: &Context<'_>) -> bool {
        let is_new = |levels: &Levels| levels.founded >= self.own.newest;
        let mut others = cx.ring.nodes().iter().filter(|node| node.id != cx.id);
        is_new(&self.own)
            && others.all(|node| self.peers.get(&node.id).is_some_and(|(levels, _)| is_new(levels)))
    }

    /// Whether there is a newer level than the one reached, and none is being persisted.
    pub(crate) fn may_rise(&self) -> bool {
        self.own.reached < self.own.newest && !self.is_saving
    }

    /// Persists a new level if there is one. `is_new_cluster` is true if this node votes in a cluster that an operator has
    /// declared new.
    pub(crate) fn run(&mut self, is_new_cluster: bool, cx: &mut Context<'_>) {
        let own = self.own;
        let is_founded_now = is_new_cluster && own.founded >= self.own.newest;
        if is_founded_now || self.is_all_new(cx) {
            self.want(self.own.newest);
        }
        let Some(wanted) = self.wanted else { return };
        if self.retry_at.is_some_and(|at| cx.now.instant < at) {
            return;
        }
        self.is_saving = true;
        let levels = Levels { reached: wanted, ..own };
        cx.store(StoreOp::SaveLevels { levels }, ClusterStore::Levels { levels });
    }

    /// Handles the result of persisting the levels.
    pub(crate) fn saved(
        &mut self,
        levels: Levels,
        outcome: &Result<(), Refusal>,
        cx: &mut Context<'_>,
    ) {
        self.is_saving = false;
        match outcome {
            Ok(()) => {
                self.own = levels;
                self.wanted = self.wanted.filter(|wanted| *wanted > levels.reached);
                self.retry_at = None;
            }
            Err(_) => self.retry_at = Some(cx.now.instant + RETRY_AFTER),
        }
        if self.wanted.is_some() && outcome.is_ok() {
            return;
        }
        let response = match outcome {
            Ok(()) => PeerResponse::Level(levels.reached),
            Err(why) => PeerResponse::Refused(why.clone()),
        };
        for origin in std::mem::take(&mut self.waiting) {
            cx.respond(origin, response.clone());
        }
    }

    /// Handles a request to rise to this level.
    pub(crate) fn raise(&mut self, origin: Origin, level: Level, cx: &mut Context<'_>) {
        if level > self.own.newest {
            cx.respond(origin, PeerResponse::Unsupported);
        } else if level <= self.reached() {
            cx.respond(origin, PeerResponse::Level(self.reached()));
        } else {
            self.want(level);
            self.retry_at = None;
            self.waiting.push(origin);
        }
    }

    /// Raises all nodes to the newest level, and replies to `request` once they have confirmed it.
    pub(crate) fn finish(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Err(why) = self.check_members(cx) {
            return cx.reply(request, Reply::Upgrade(Err(why)));
        }
        let nodes: Vec<NodeId> = cx.ring.nodes().iter().map(|node| node.id).collect();
        let id = cx.fresh_id();
        let responses_due = nodes.len();
        let finishing =
            Finishing { request, responses_due, unconfirmed: Vec::new(), refusal: None };
        self.finishing.insert(id, finishing);
        for node in nodes {
            let body = PeerRequest::RaiseLevel { level: self.own.newest };
            cx.call_within(RAISE_TIMEOUT, node, body, ClusterCall::RaiseLevel { id });
        }
    }

    /// Checks that all members are up and support the newest level.
    fn check_members(&self, cx: &Context<'_>) -> Result<(), UpgradeError> {
        let is_newest = |peer: &NodeId| {
            let told = self.peers.get(peer).filter(|(_, at)| cx.now.instant < *at + MAX_LEVELS_AGE);
            told.is_some_and(|(levels, _)| levels.newest >= self.own.newest)
        };
        let peers = cx.peers.iter().map(|(peer, _)| peer);
        let (up, down): (Vec<_>, Vec<_>) = peers.partition(|peer| cx.peers.is_up(*peer));
        if !down.is_empty() {
            return Err(UpgradeError::NotUp(down));
        }
        let older: Vec<_> = up.into_iter().filter(|peer| !is_newest(peer)).collect();
        if older.is_empty() { Ok(()) } else { Err(UpgradeError::Older(older)) }
    }

    /// Handles a node's response to the request to rise, or its failure.
    pub(crate) fn confirmed(
        &mut self,
        id: u64,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(finishing) = self.finishing.get_mut(&id) else { return };
        finishing.responses_due -= 1;
        match outcome {
            Ok(PeerResponse::Level(_)) => {}
            Ok(PeerResponse::Refused(why)) if from == cx.id => finishing.refusal = Some(why),
            _ => finishing.unconfirmed.push(from),
        }
        if finishing.responses_due > 0 {
            return;
        }
        let Some(Finishing { request, unconfirmed, refusal, .. }) = self.finishing.remove(&id)
        else {
            return;
        };
        let outcome = match refusal {
            Some(why) => Err(UpgradeError::Refused(why)),
            None if unconfirmed.is_empty() => Ok(self.reached()),
            None => Err(UpgradeError::Unconfirmed(unconfirmed)),
        };
        cx.reply(request, Reply::Upgrade(outcome));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        context::waiters::StoreWaiter,
        testing::{MS, Surroundings, id},
    };

    /// The level of the next release.
    const NEXT: Level = Level::new(Level::NEWEST.number() + 1);
    /// A node of that release, with a data directory of this one.
    const OLD: Levels = Levels { reached: Level::OLDEST, founded: Level::OLDEST, newest: NEXT };

    /// The level of n1 after its peers have told theirs.
    fn levels(own: Levels, told: &[(&str, Levels)], surroundings: &mut Surroundings) -> Level {
        let mut part = ClusterLevel::new(own);
        for (peer, levels) in told {
            part.told(id(peer), *levels, surroundings.now.instant);
        }
        part.run(false, &mut surroundings.context());
        for (request, waiter) in surroundings.stores() {
            let StoreOp::SaveLevels { levels } = request else { panic!("{request:?}") };
            assert_eq!(waiter, StoreWaiter::Cluster(ClusterStore::Levels { levels }));
            part.saved(levels, &Ok(()), &mut surroundings.context());
        }
        part.reached()
    }

    #[test]
    fn a_cluster_whose_directories_are_all_new_is_at_the_newest_level_and_an_upgraded_one_is_not() {
        let mut surroundings = Surroundings::new(3);
        let new = Levels { founded: NEXT, ..OLD };
        for (own, told, expected) in [
            (new, [("n2", new), ("n3", new)], NEXT),
            (new, [("n2", new), ("n3", OLD)], Level::OLDEST),
            (OLD, [("n2", new), ("n3", new)], Level::OLDEST),
            (OLD, [("n2", OLD), ("n3", Levels { reached: NEXT, ..OLD })], NEXT),
        ] {
            assert_eq!(levels(own, &told, &mut surroundings), expected, "{told:?}");
        }
        assert_eq!(levels(new, &[("n2", new)], &mut surroundings), Level::OLDEST, "n3 is absent");
    }

    #[test]
    fn a_peer_is_outdated_while_its_release_lacks_the_level_of_the_cluster() {
        let mut part = ClusterLevel::new(Levels { reached: NEXT, ..OLD });
        let now = Surroundings::new(3).now.instant;
        for (newest, outdated) in [(NEXT, 0), (Level::NEWEST, 1), (NEXT, 0)] {
            part.told(id("n2"), Levels { newest, ..OLD }, now);
            part.parted(id("n2"));
            assert_eq!(part.outdated_peers().count(), outdated);
        }
    }

    #[test]
    fn an_upgrade_is_not_finished_while_a_member_is_older_or_has_not_told_its_version() {
        let mut surroundings = Surroundings::new(3);
        let mut part = ClusterLevel::new(OLD);
        let older = Levels { newest: Level::OLDEST, ..OLD };
        part.told(id("n2"), older, surroundings.now.instant);
        let refused = |part: &ClusterLevel, surroundings: &mut Surroundings| {
            part.check_members(&surroundings.context()).unwrap_err()
        };
        let both = UpgradeError::Older(["n2", "n3"].map(id).to_vec());
        assert_eq!(refused(&part, &mut surroundings), both);
        part.told(id("n2"), OLD, surroundings.now.instant);
        assert_eq!(refused(&part, &mut surroundings), UpgradeError::Older(vec![id("n3")]));
        part.told(id("n3"), OLD, surroundings.now.instant);
        assert_eq!(part.check_members(&surroundings.context()), Ok(()));
        surroundings.pass(MS * 6_000);
        assert_eq!(refused(&part, &mut surroundings), both, "they may be other programs by now");
    }
}
