//! Chooses the preferred coordinator of a key, and remembers which peers are not fit for that.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, NodeId};

use crate::{
    PeerRequest,
    context::{Context, waiters::RoundsCall},
    timing::AVOID_AFTER_TIMEOUT,
};

#[derive(Debug, Default)]
pub(crate) struct Preference {
    /// The peers that are not preferred until this time.
    avoided: BTreeMap<NodeId, Instant>,
    probes: BTreeMap<NodeId, Probe>,
    is_stopping: bool,
}

/// A ping without a response so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Sent(Instant),
    Overdue,
}

impl Preference {
    /// The first owner of a key that responds and is close to a majority, or else this node.
    pub(crate) fn preferred(&self, key: &Key, cx: &Context<'_>) -> NodeId {
        self.preferred_with(None, key, cx)
    }

    /// The coordinator that would be preferred if `peer` were not avoided.
    pub(crate) fn preferred_with(
        &self,
        peer: Option<NodeId>,
        key: &Key,
        cx: &Context<'_>,
    ) -> NodeId {
        let is_avoided = |owner: NodeId| {
            let until = self.avoided.get(&owner).filter(|_| Some(owner) != peer);
            until.is_some_and(|until| cx.now.instant < *until)
        };
        self.first_except(is_avoided, key, cx)
    }

    /// The coordinator that would be preferred if no peer were avoided.
    pub(crate) fn first_responsive(&self, key: &Key, cx: &Context<'_>) -> NodeId {
        self.first_except(|_| false, key, cx)
    }

    /// Like [`first_responsive`](Self::first_responsive), but owners with a doubtful link come last.
    pub(crate) fn best_connected(&self, key: &Key, cx: &Context<'_>) -> NodeId {
        let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
        owners.retain(|it| self.is_responsive(*it, cx));
        let rank = |owner| {
            (
                !cx.health.is_healthy(owner),
                cx.health.has_doubtful_link(owner, |it| self.is_responsive(it, cx)),
            )
        };
        let best = owners.iter().copied().map(rank).min();
        owners.retain(|it| Some(rank(*it)) == best);
        let first = owners.iter().find(|it| cx.distances.is_in_best_region(**it, &owners));
        first.copied().unwrap_or(cx.id)
    }

    fn is_responsive(&self, node: NodeId, cx: &Context<'_>) -> bool {
        if node == cx.id {
            self.is_fit(cx)
        } else {
            cx.peers.is_up(node) && !self.is_unresponsive(node)
        }
    }

    fn first_except(
        &self,
        is_avoided: impl Fn(NodeId) -> bool,
        key: &Key,
        cx: &Context<'_>,
    ) -> NodeId {
        let is_fit =
            |owner| self.is_responsive(owner, cx) && (owner == cx.id || !is_avoided(owner));
        first_well_placed(key, is_fit, cx).unwrap_or(cx.id)
    }

    /// Whether this node should coordinate operations that another owner can take.
    pub(crate) fn is_fit(&self, cx: &Context<'_>) -> bool {
        !self.is_stopping && !cx.clock().lacks_ceiling()
    }

    /// The coordinator that all nodes prefer unless it has recently failed them.
    pub(crate) fn first_choice(key: &Key, cx: &Context<'_>) -> Option<NodeId> {
        first_well_placed(key, |owner| owner == cx.id || cx.peers.is_up(owner), cx)
    }

    pub(super) fn avoid(&mut self, peer: NodeId, time: Duration, now: Instant) {
        self.avoided.retain(|_, until| now < *until);
        let until = self.avoided.entry(peer).or_insert(now);
        *until = (*until).max(now + time);
    }

    pub(super) fn stop_avoiding(&mut self, peer: NodeId) {
        self.avoided.remove(&peer);
    }

    pub(super) const fn stop(&mut self) {
        self.is_stopping = true;
    }

    pub(super) const fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    pub(crate) fn is_unresponsive(&self, peer: NodeId) -> bool {
        self.probes.get(&peer) == Some(&Probe::Overdue)
    }

    pub(crate) fn unresponsive(&self) -> impl Iterator<Item = NodeId> {
        self.probes.keys().copied().filter(|peer| self.is_unresponsive(*peer))
    }

    /// Pings a peer unless a ping is pending, and notes if that is overdue.
    pub(super) fn probe(&mut self, peer: NodeId, patience: Duration, cx: &mut Context<'_>) {
        let now = cx.now.instant;
        let probe = self.probes.entry(peer).or_insert_with(|| {
            let ping = PeerRequest::Ping { wall_ms: cx.clock().reported_ms(cx.now) };
            cx.call_within(AVOID_AFTER_TIMEOUT, peer, ping, RoundsCall::Probe);
            Probe::Sent(now)
        });
        if matches!(*probe, Probe::Sent(at) if at + patience <= now) {
            *probe = Probe::Overdue;
        }
    }

    /// Notes another response of a peer whose ping may be queued after large messages.
    pub(super) fn note_response(&mut self, peer: NodeId, now: Instant) {
        if let Some(probe) = self.probes.get_mut(&peer) {
            *probe = Probe::Sent(now);
        }
    }

    pub(super) fn probe_ended(&mut self, peer: NodeId) {
        self.probes.remove(&peer);
    }
}

/// The first owner of a key that `is_fit`, and is about as close to a majority as the other such owners. Healthy owners go first.
fn first_well_placed(
    key: &Key,
    is_fit: impl Fn(NodeId) -> bool,
    cx: &Context<'_>,
) -> Option<NodeId> {
    let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
    owners.retain(|owner| is_fit(*owner));
    if owners.iter().any(|owner| cx.health.is_healthy(*owner)) {
        owners.retain(|owner| cx.health.is_healthy(*owner));
    }
    let owners = || owners.iter().copied();
    owners().find(|it| cx.distances.is_well_placed(*it, owners()))
}
