//! Tracks which process runs each node.
//!
//! Two processes may run as the same node if a unit file or a whole machine was copied. If peers accepted both, each would
//! mistake their records of the other for its own data loss, and a response of one would count for data that only the other
//! holds. So each process has a random instance id, and a node accepts only one process for each peer.
//!
//! A second process is rejected if the first responds to a ping, from any node, that was sent after the second arrived. The first
//! has one second for that. So a half-open connection after a power loss delays a restarted node by no more.
//!
//! Peers report the processes that they have accepted in their [`Facts`]. While two of them have accepted different processes of
//! a node, it is *disputed*, and its responses do not count toward quorums. A node ignores reports of a process that has not
//! responded since the node accepted its own, as after a power loss. The reporting peer still sees the dispute, so only one of the two counts.
//!
//! A copy that starts while the original is down looks like a restart. Peers detect its outdated files by the length of its log.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use quorate_membership::{Membership, PeerState};
use quorate_planted::planted;
use quorate_record::NodeId;

use crate::{
    ClusterId, PeerMessage, PeerRequest, PeerResponse,
    api::facts::{Claim, Facts, Instance, Process, Verdict},
    cluster::cluster_id::Agreement,
    context::Context,
    timing::{MAX_PROCESS_SILENCE, PROCESS_TIMEOUT, SEND_CLAIMS_FOR, VERDICT_POLL_INTERVAL},
};

/// How long a rejected process stays rejected, unless it is found at the node's address. Otherwise a copy that keeps retrying
/// would replace a node that is being restarted.
const HOLD_OFF: Duration = Duration::from_secs(30);

/// With more peers than this, the accepted processes are not checked for changes before every status request.
const FEW_PEERS: usize = 16;
/// In such a cluster, they are checked at this interval.
const CHECK_CLAIMS_EVERY: Duration = Duration::from_millis(500);

/// How long this process counts as rejected after a peer has rejected it. It retries every two seconds.
const REFUSED_FOR: Duration = Duration::from_secs(10);

/// The processes of all nodes. If the driver has not identified its own process, all are accepted.
#[derive(Debug, Default)]
pub(crate) struct Instances {
    own: Option<Process>,
    cluster: Option<Agreement>,
    peers: BTreeMap<NodeId, Known>,
    arrivals: BTreeMap<u64, Arrival>,
    verdicts: VecDeque<Verdict>,
    has_news: bool,
    must_notify_peers: bool,
    /// Whether any two processes of a node are reported, even if one of them is ignored.
    has_conflict: bool,
    /// Whether a peer has rejected this process, and none has accepted it since.
    was_refused: bool,
    /// For each peer that has rejected this process: the process that it prefers, and when that expires.
    rivals: BTreeMap<NodeId, (Process, Instant)>,
    facts_sent: u64,
    /// The claims that were sent last. They are sent in full until `send_claims_until`, and until every connected peer has
    /// responded to a status request from after `claims_changed`.
    own_claims: Vec<(NodeId, Instance, bool)>,
    claims_changed: Option<Instant>,
    send_claims_until: Option<Instant>,
    /// When the claims were last checked for changes; `None` if a connection has opened or closed since.
    looked: Option<Instant>,
}

/// The processes of one peer.
#[derive(Debug, Default)]
struct Known {
    accepted: Option<Process>,
    accepted_at: Option<Instant>,
    /// The connections of the accepted process, and whether this node has dialled them.
    connections: BTreeMap<u64, bool>,
    /// Whether this node has lost its dialled connection to that process, and has received no facts since. After a power loss, the
    /// other connections stay half-open.
    may_have_ended: bool,
    /// The send time of the latest ping that the accepted process has responded to.
    proven: Option<Instant>,
    facts: Option<PeerFacts>,
    held_off: Option<HeldOff>,
    /// An unresponsive process that was replaced, and its replacement. If it returns, both have run at the same time.
    replaced: Option<(Instance, Process)>,
}

/// The latest facts of a peer.
#[derive(Debug)]
struct PeerFacts {
    number: u64,
    /// When the first facts of this connection arrived.
    first_received: Instant,
    /// When the latest facts arrived, with or without claims.
    last_received: Instant,
    /// The facts were true at this time or later.
    as_of: Option<Instant>,
    claims: Vec<Claim>,
    /// Whether any claim still waits for its verdict.
    has_pending: bool,
    /// When the peer stopped being unresponsive. Its claims cause no dispute until it has responded to a later request.
    outdated_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct HeldOff {
    instance: Instance,
    rival: Process,
    until: Instant,
}

#[derive(Clone, Copy, Debug)]
enum Judgement {
    Accept,
    /// `is_there` is true if the rival is connected to some node, and false if it only has a grace period to return.
    Refuse {
        rival: Process,
        is_there: bool,
    },
}

/// A connection that waits for its verdict.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    peer: NodeId,
    process: Process,
    is_dialled: bool,
    since: Instant,
    /// When it is accepted if no other process has responded by then.
    accept_at: Instant,
    ask_at: Instant,
}

impl Instances {
    /// Notes a change that may affect a verdict or a dispute.
    pub(crate) fn note_news(&mut self) {
        self.has_news = true;
    }

    /// Notes that a peer responds again. Its latest facts may name a process that has been restarted meanwhile.
    pub(crate) fn peer_up(&mut self, peer: NodeId, now: Instant) {
        if let Some(facts) = self.peers.get_mut(&peer).and_then(|known| known.facts.as_mut()) {
            let is_new_connection =
                facts.as_of.is_none() && now < facts.first_received + PROCESS_TIMEOUT;
            facts.outdated_at = (!is_new_connection).then_some(now);
        }
    }

    /// Notes a response of `peer` to a status request that was sent at `sent`.
    pub(crate) fn answered(&mut self, peer: NodeId, sent: Instant) {
        let Some(known) = self.peers.get_mut(&peer) else { return };
        if known.connections.values().any(|is_dialled| *is_dialled) {
            known.proven = known.proven.max(Some(sent));
        }
        if let Some(facts) = &mut known.facts {
            facts.as_of = facts.as_of.max(Some(sent));
            self.has_news |= facts.outdated_at.take_if(|at| *at <= sent).is_some();
        }
        self.has_news |= !self.arrivals.is_empty();
    }

    /// Drops the facts of a peer whose connection has ended, because they may become stale.
    pub(crate) fn parted(&mut self, peer: NodeId) {
        if let Some(known) = self.peers.get_mut(&peer)
            && known.facts.take().is_some()
        {
            self.has_news = true;
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Instant> {
        let asks = self.arrivals.values().map(|arrival| arrival.ask_at);
        asks.chain(self.rivals.values().map(|(_, until)| *until)).min()
    }

    /// Whether [`run`](Self::run) has nothing to do.
    pub(crate) fn is_idle(&self, now: Instant) -> bool {
        !self.has_news && !self.must_notify_peers && self.next_wake().is_none_or(|at| at > now)
    }

    /// Whether peers need the full list of accepted processes.
    fn is_unsettled(&self, now: Instant) -> bool {
        // A peer that has missed a change would take a restarted node for a duplicate.
        let needs_claims = |it: &PeerFacts| it.has_pending || it.as_of < self.claims_changed;
        !self.arrivals.is_empty()
            || self.has_conflict
            || self.send_claims_until.is_some_and(|until| now < until)
            || self.peers.values().filter_map(|known| known.facts.as_ref()).any(needs_claims)
    }

    fn note_own_claims(&mut self, claims: &[Claim], now: Instant, until: Instant) {
        let claims = claims.iter().map(Claim::summary);
        if !claims.clone().eq(self.own_claims.iter().copied()) {
            self.own_claims = claims.collect();
            self.send_claims_until = Some(until);
            self.claims_changed = Some(now);
        }
    }

    /// Whether to request the status of peers now, which also sends them the facts.
    fn take_status_due(&mut self, now: Instant) -> bool {
        let mut asks = std::mem::take(&mut self.must_notify_peers);
        for arrival in self.arrivals.values_mut().filter(|arrival| arrival.ask_at <= now) {
            arrival.ask_at = now + VERDICT_POLL_INTERVAL;
            asks = true;
        }
        asks
    }

    /// Gives all verdicts that can be given now.
    fn give_verdicts(&mut self, states: &BTreeMap<NodeId, PeerState>, now: Instant) {
        let judged = |it: &Self| {
            let mut arrivals = it.arrivals.iter();
            arrivals.find_map(|(&connection, arrival)| {
                Some((connection, it.judge(arrival, states, now)?))
            })
        };
        while let Some((connection, judgement)) = judged(self) {
            let Some(arrival) = self.arrivals.remove(&connection) else { return };
            match judgement {
                Judgement::Accept => self.accept(connection, arrival, now),
                Judgement::Refuse { rival, is_there } => {
                    let instance = arrival.process.instance;
                    let known = self.peers.entry(arrival.peer).or_default();
                    if is_there {
                        known.held_off = Some(HeldOff { instance, rival, until: now + HOLD_OFF });
                    }
                    // One rejection is enough to make it start a new incarnation.
                    known.replaced = known.replaced.filter(|(replaced, _)| *replaced != instance);
                    self.verdicts.push_back(Verdict::Refused { connection, rival });
                }
            }
        }
    }

    /// The verdict on a process; `None` if it cannot be given yet.
    fn judge(
        &self,
        arrival: &Arrival,
        states: &BTreeMap<NodeId, PeerState>,
        now: Instant,
    ) -> Option<Judgement> {
        let Arrival { peer, process, is_dialled, since, accept_at, .. } = *arrival;
        let is_other = |other: &Process| other.instance != process.instance;
        let known = self.peers.get(&peer)?;
        let first = known.accepted.filter(is_other);
        planted!(SecondInstanceAccepted, return Some(Judgement::Accept));
        if known.accepted.is_some() && first.is_none() {
            return Some(Judgement::Accept);
        }
        let facts = || {
            let others = self
                .peers
                .iter()
                .filter(|(id, _)| **id != peer && states.get(id) == Some(&PeerState::Up));
            others.filter_map(|(_, known)| known.facts.as_ref())
        };
        let rivals = || {
            let claims = facts().flat_map(|facts| facts.claims_of(peer).map(move |it| (facts, it)));
            claims.filter(|(_, claim)| is_other(&claim.process))
        };
        let proven_here = first.filter(|_| known.proven >= Some(since));
        let proven = proven_here.or_else(|| {
            let mut proven = rivals().filter(|(facts, claim)| facts.proves(claim, since));
            proven.next().map(|(_, claim)| claim.process)
        });
        if let Some(rival) = proven {
            return Some(Judgement::Refuse { rival, is_there: true });
        }
        if let Some((instance, by)) = known.replaced
            && instance == process.instance
        {
            return Some(Judgement::Refuse { rival: by, is_there: false });
        }
        let has_first = first.is_some() || rivals().any(|(_, claim)| !claim.is_pending);
        if let Some(HeldOff { instance, rival, until }) = known.held_off
            && instance == process.instance
            && !is_dialled
            && now < until
        {
            return Some(Judgement::Refuse { rival, is_there: has_first });
        }
        if now >= accept_at {
            return Some(Judgement::Accept);
        }
        // Of processes that arrive at the same time, here or at other nodes, the lowest instance wins. A peer that has responded
        // since knows of this arrival, and orders its own in the same way.
        let goes_first = |other: &Process| other.instance < process.instance;
        // Right after its start, this node does not know yet which process is at each peer's address.
        let is_untried = |state: &PeerState| *state == PeerState::Suspect;
        let is_waiting = has_first
            || (!is_dialled && states.values().any(is_untried))
            || facts().any(|facts| facts.as_of < Some(since))
            || rivals().any(|(_, claim)| goes_first(&claim.process))
            || self.arrivals.values().any(|it| it.peer == peer && goes_first(&it.process));
        (!is_waiting).then_some(Judgement::Accept)
    }

    fn accept(&mut self, connection: u64, arrival: Arrival, now: Instant) {
        let Arrival { peer, process, is_dialled, .. } = arrival;
        let known = self.peers.entry(peer).or_default();
        if known.accepted.is_none_or(|first| first.instance != process.instance) {
            let ended = std::mem::take(&mut known.connections).into_keys();
            let replaced = |connection| Verdict::Replaced { connection, by: process };
            self.verdicts.extend(ended.map(replaced));
            known.proven = None;
            known.accepted_at = Some(now);
            // The new process numbers its facts from the start, so those of the old one would outrank them forever.
            known.facts = None;
            let replaced = known.accepted.map(|first| (first.instance, process));
            // Otherwise peers would consider the node disputed until the next status request.
            self.must_notify_peers |= replaced.is_some();
            known.replaced = replaced.or(known.replaced);
            // This is now the first process, and gets its time to respond.
            for other in self.arrivals.values_mut().filter(|other| other.peer == peer) {
                other.since = now;
                other.ask_at = now;
                other.accept_at = now + PROCESS_TIMEOUT;
            }
        }
        known.accepted = Some(process);
        known.may_have_ended = false;
        known.connections.insert(connection, is_dialled);
        self.looked = None;
        self.verdicts.push_back(Verdict::Accepted { connection });
        self.has_news = true;
    }

    /// The nodes for which different nodes have accepted different processes.
    fn find_disputes(
        &mut self,
        id: NodeId,
        states: &BTreeMap<NodeId, PeerState>,
        now: Instant,
    ) -> BTreeSet<NodeId> {
        let Some(own) = self.own else { return BTreeSet::new() };
        let mut accepted = BTreeMap::from([(id, own.instance)]);
        let mut disputed = BTreeSet::new();
        let mut note = |node, process: Process| {
            if *accepted.entry(node).or_insert(process.instance) != process.instance {
                disputed.insert(node);
            }
        };
        let mut has_predecessor = false;
        self.rivals.retain(|_, (_, until)| now < *until);
        self.rivals.values().for_each(|(rival, _)| note(id, *rival));
        for (&peer, known) in &self.peers {
            known.accepted.into_iter().for_each(|process| note(peer, process));
            let facts = known
                .facts
                .iter()
                .filter(|it| it.outdated_at.is_none() && states.get(&peer) == Some(&PeerState::Up));
            let claims = facts.flat_map(|facts| facts.claims.iter().map(move |it| (facts, it)));
            for (facts, claim) in claims.filter(|(_, claim)| !claim.is_pending) {
                if self.is_predecessor(claim, facts) {
                    has_predecessor = true
                } else {
                    note(claim.node, claim.process)
                }
            }
        }
        self.has_conflict = has_predecessor || !disputed.is_empty();
        disputed
    }

    /// Whether a reported process last responded before this node accepted another one.
    ///
    /// Time in transit, and facts that omit their claims, make the response seem later. That errs on the side of a dispute.
    fn is_predecessor(&self, claim: &Claim, facts: &PeerFacts) -> bool {
        let Some(Known { accepted: Some(own), accepted_at: Some(at), .. }) =
            self.peers.get(&claim.node)
        else {
            return false;
        };
        own.instance != claim.process.instance
            && claim.answered_ago > Some(facts.last_received.saturating_duration_since(*at))
    }
}

impl PeerFacts {
    fn claims_of(&self, node: NodeId) -> impl Iterator<Item = &Claim> {
        self.claims.iter().filter(move |claim| claim.node == node)
    }

    /// Whether the process has responded to a ping that was sent at `since` or later.
    fn proves(&self, claim: &Claim, since: Instant) -> bool {
        let sent = self.as_of.zip(claim.answered_ago).and_then(|(at, ago)| at.checked_sub(ago));
        sent >= Some(since)
    }
}

/// The actions that follow from a peer's facts.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// The peer accepts this process after another one has run as this node. So one of the two has a copy of the files, which may
    /// lack writes that the other has acknowledged.
    pub(crate) is_accepted_again: bool,
    /// The nodes to ping, because the peer must know whether their first processes respond.
    pub(crate) unproven: Vec<NodeId>,
}

/// The actions that follow from a change of processes.
#[derive(Debug)]
pub(crate) struct Changes {
    /// Request the status of all peers that are up, which also sends them the facts.
    pub(crate) must_notify_peers: bool,
    pub(crate) disputed: BTreeSet<NodeId>,
}

/// The inputs and queries that [`Node`](crate::Node) passes on from the driver.
impl Instances {
    pub(crate) fn identify(&mut self, process: Process, cluster: ClusterId) {
        self.own = Some(process);
        self.cluster = Some(Agreement::new(cluster));
    }

    pub(crate) fn process(&self) -> Option<Process> {
        self.own
    }

    pub(crate) fn process_of(&self, peer: NodeId) -> Option<Process> {
        self.peers.get(&peer)?.accepted
    }

    /// Whether a peer that is up reports that it hears from `node`.
    pub(crate) fn is_heard_by_a_peer(&self, node: NodeId, peers: &Membership<NodeId>) -> bool {
        let others = self.peers.iter().filter(|(peer, _)| **peer != node && peers.is_up(**peer));
        let mut facts = others.filter_map(|(_, known)| known.facts.as_ref());
        facts.any(|facts| facts.claims_of(node).any(|claim| !claim.is_pending))
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.as_ref().map(Agreement::id)
    }

    pub(crate) fn is_of_other_cluster(&self, peer: NodeId) -> bool {
        self.cluster.as_ref().is_some_and(|own| own.excludes(peer))
    }

    pub(crate) fn confirm_cluster_id(&mut self) {
        self.cluster.iter_mut().for_each(Agreement::confirm);
    }

    pub(crate) fn take_new_cluster_id(&mut self) -> Option<ClusterId> {
        self.cluster.as_mut()?.take_new_id()
    }

    /// Another process that runs as this node, and the peer that has accepted it.
    pub(crate) fn rival(&self, id: NodeId) -> Option<(NodeId, Process)> {
        let own = self.own?;
        let refused = self.rivals.iter().map(|(&peer, &(rival, _))| (peer, rival));
        let claims = self.peers.iter().flat_map(|(&peer, known)| {
            let claims = known.facts.iter().flat_map(|facts| facts.claims_of(id));
            claims.filter(|claim| !claim.is_pending).map(move |claim| (peer, claim.process))
        });
        refused.chain(claims).find(|(_, rival)| rival.instance != own.instance)
    }

    pub(crate) fn arrived(
        &mut self,
        connection: u64,
        peer: NodeId,
        process: Process,
        is_dialled: bool,
        cx: &Context<'_>,
    ) {
        let now = cx.now.instant;
        self.peers.entry(peer).or_default();
        // After a power loss, peers accept this node only once its previous process has been unresponsive for a second. Until
        // then they cannot report which process of `peer` was first.
        let is_untried = |(id, state): (NodeId, _)| id != peer && state == PeerState::Suspect;
        let is_alone = !is_dialled && cx.peers.iter().any(is_untried);
        let accept_at = now + if is_alone { 2 * PROCESS_TIMEOUT } else { PROCESS_TIMEOUT };
        let arrival = Arrival { peer, process, is_dialled, since: now, accept_at, ask_at: now };
        self.arrivals.insert(connection, arrival);
        self.looked = None;
    }

    pub(crate) fn departed(&mut self, connection: u64) {
        self.arrivals.remove(&connection);
        self.looked = None;
        for known in self.peers.values_mut() {
            let Some(is_dialled) = known.connections.remove(&connection) else { continue };
            known.may_have_ended |= is_dialled;
            if known.connections.is_empty() {
                known.accepted = None;
                known.proven = None;
                self.has_news = true;
            }
        }
    }

    pub(crate) fn poll_verdict(&mut self) -> Option<Verdict> {
        self.verdicts.pop_front()
    }

    pub(crate) fn facts_before(
        &mut self,
        message: &PeerMessage,
        peers: &Membership<NodeId>,
        now: Instant,
    ) -> Option<Facts> {
        let is_status = matches!(
            message,
            PeerMessage::Request { body: PeerRequest::Status { .. }, .. }
                | PeerMessage::Response { body: PeerResponse::Status { .. }, .. }
        );
        if !is_status || self.own.is_none() {
            return None;
        }
        let is_fresh = self.looked.is_some_and(|at| now < at + CHECK_CLAIMS_EVERY);
        if is_fresh && self.peers.len() > FEW_PEERS && !self.is_unsettled(now) {
            self.facts_sent += 1;
            let number = self.facts_sent;
            let cluster = self.cluster_id();
            return Some(Facts { number, cluster, ..Facts::default() });
        }
        let mut facts = self.facts(peers, now);
        // In a large cluster the claims are long, and they rarely change.
        if !self.is_unsettled(now) {
            facts.claims = None;
        }
        Some(facts)
    }

    pub(crate) fn facts(&mut self, peers: &Membership<NodeId>, now: Instant) -> Facts {
        self.facts_sent += 1;
        self.looked = Some(now);
        let ago = |at: Instant| now.saturating_duration_since(at);
        let is_heard = |peer: NodeId, known: &Known| {
            // Reporting a process that has ended keeps its successor disputed.
            let rest = if known.may_have_ended { Duration::ZERO } else { peers.longest_rest() };
            let evidence = peers.evidence(peer, now);
            let heard = evidence.and_then(|it| it.last_answered.max(it.last_spoke));
            heard.is_some_and(|at| ago(at) < MAX_PROCESS_SILENCE + rest)
        };
        let accepted = self.peers.iter().filter_map(|(&node, known)| {
            let process = known.accepted.filter(|_| is_heard(node, known))?;
            Some(Claim { answered_ago: known.proven.map(ago), ..Claim::new(node, process) })
        });
        let pending = self
            .arrivals
            .values()
            .map(|arrival| Claim { is_pending: true, ..Claim::new(arrival.peer, arrival.process) });
        let claims: Vec<Claim> = accepted.chain(pending).collect();
        self.note_own_claims(&claims, now, now + SEND_CLAIMS_FOR + peers.longest_rest());
        let number = self.facts_sent;
        let cluster = self.cluster_id();
        Facts { number, cluster, claims: Some(claims), ..Facts::default() }
    }

    pub(crate) fn told(&mut self, from: NodeId, facts: Facts, cx: &Context<'_>) -> News {
        let Facts { number, cluster, claims, rival, .. } = facts;
        if let Some(rival) = rival {
            self.rivals.insert(from, (rival, cx.now.instant + REFUSED_FOR));
            self.has_news = true;
            self.was_refused = true;
            return News::default();
        }
        if let Some(known) = self.peers.get_mut(&from) {
            known.may_have_ended = false;
            known.facts.iter_mut().for_each(|it| it.last_received = cx.now.instant);
        }
        self.has_news |= self.has_conflict;
        let is_accepted_again = std::mem::take(&mut self.was_refused);
        let members = cx.ring.nodes().iter().map(|node| node.id).filter(|id| *id != cx.id);
        if let Some((own, theirs)) = self.cluster.as_mut().zip(cluster) {
            self.must_notify_peers |= own.heard(from, theirs, members);
        }
        let unproven =
            claims.map(|claims| self.claims_received(from, number, claims, cx.now.instant));
        News { is_accepted_again, unproven: unproven.unwrap_or_default() }
    }

    /// Stores a peer's claims. Returns the nodes for which the peer must know whether their first process responds.
    fn claims_received(
        &mut self,
        from: NodeId,
        number: u64,
        claims: Vec<Claim>,
        now: Instant,
    ) -> Vec<NodeId> {
        let facts = &self.peers.entry(from).or_default().facts;
        if facts.as_ref().is_some_and(|facts| facts.number >= number) {
            return Vec::new();
        }
        let before = facts.iter().flat_map(|facts| &facts.claims).map(Claim::summary);
        let is_new = facts.is_none() || !before.eq(claims.iter().map(Claim::summary));
        let (as_of, outdated_at) =
            facts.as_ref().map_or((None, None), |it| (it.as_of, it.outdated_at));
        let first_received = facts.as_ref().map_or(now, |it| it.first_received);
        let has_first = |claim: &&Claim| {
            let first = self.process_of(claim.node);
            first.is_some_and(|first| first.instance != claim.process.instance)
        };
        let pending = claims.iter().filter(|claim| claim.is_pending);
        let unproven = pending.filter(has_first).map(|claim| claim.node).collect();
        // A peer that has accepted this process no longer prefers another one.
        let is_own =
            |claim: &Claim| self.own.is_some_and(|own| own.instance == claim.process.instance);
        if claims.iter().any(|claim| is_own(claim) && !claim.is_pending) {
            self.has_news |= self.rivals.remove(&from).is_some();
        }
        let has_pending = claims.iter().any(|claim| claim.is_pending);
        let facts = PeerFacts {
            number,
            first_received,
            last_received: now,
            as_of,
            claims,
            has_pending,
            outdated_at,
        };
        self.peers.entry(from).or_default().facts = Some(facts);
        self.has_news |= is_new || !self.arrivals.is_empty();
        unproven
    }

    /// Gives the verdicts that are due. Returns `None` if nothing has changed.
    pub(crate) fn run(&mut self, cx: &Context<'_>) -> Option<Changes> {
        let now = cx.now.instant;
        if self.is_idle(now) {
            return None;
        }
        let states: BTreeMap<NodeId, PeerState> = cx.peers.iter().collect();
        self.has_news = false;
        self.give_verdicts(&states, now);
        let must_notify_peers = self.take_status_due(now);
        Some(Changes { must_notify_peers, disputed: self.find_disputes(cx.id, &states, now) })
    }
}

#[cfg(test)]
mod tests;
