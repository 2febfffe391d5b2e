//! The invariant `available`.
//!
//! A request succeeds if its node and a [quorum](quorums) have been healthy and connected from shortly before it began. A node for
//! which this holds for half of the keys reports that it is ready, and published messages [reach](pubsub) healthy nodes at once.
//! [`exceptions`](crate::exceptions) lists everything that is accepted instead.

mod activity;
mod causes;
mod clocks;
mod failures;
mod pubsub;
mod quorums;
mod sites;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::{
    Command, Consistency, Input, NoSpace, Node, NotReady, PeerRequest, PeerResponse, Refusal,
    Rejection, Reply, RequestOptions, Scope, internal::HistoryResponse, internal::ReadyFor,
};
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Version};

use self::{
    activity::{KeyActivity, NodeActivity},
    quorums::Reached,
};
use super::{World, name};
use crate::{
    Site,
    actors::collections,
    describe::describe_reply,
    exceptions::{CHECKED, Exception, Skip, UnreadyNode},
};

/// How long before a request the faults must have ended. The failure detector needs a few pings to notice that.
const LEAD_US: u64 = 2_000_000;

#[derive(Debug, Default)]
pub(super) struct Availability {
    /// Scripts do not use the invariant: they state which of their requests must succeed.
    is_checked: bool,
    watches_sites: bool,
    open: BTreeMap<u64, Request>,
    keys: BTreeMap<Key, KeyActivity>,
    nodes: BTreeMap<usize, NodeActivity>,
    pubsub: pubsub::Clients,
    /// The highest write floor that a node has reported to the follower.
    follower_floor_ms: u64,
}

#[derive(Clone, Debug)]
struct Request {
    node: usize,
    /// `None` for a list or a transaction, which needs a quorum for every key.
    key: Option<Key>,
    epoch: u64,
    quorum: Quorum,
    start_us: u64,
    /// The start of the key's oldest request that was open then, whose round this one may have joined.
    round_start_us: u64,
    /// The start of its node's oldest request that was open then, behind which this one may have been queued.
    queue_start_us: u64,
    /// Until when a site has kept it in the admission queue, or else its start.
    held_until_us: u64,
    is_write: bool,
    is_atomic: bool,
    /// Whether it may need disk space. Reads and deletes never do.
    may_grow: bool,
    /// Whether its node has sent a plain write of its key since it began.
    has_plain_write: bool,
    /// Whether it is an update or a conditional write.
    is_update: bool,
    /// Whether it is a transaction, or is atomic and has a key that transactions use, or one with pages.
    meets_locks: bool,
    /// Its keys, and those of the concurrent transactions that may share an attempt with it or hold its locks.
    related_keys: BTreeSet<Key>,
    has_context: bool,
    has_short_timeout: bool,
    needs_ready_cluster: bool,
    /// The peers whose response to a ping has reached its node since it began.
    pinged: Vec<usize>,
    /// Those of them that have then been sent a write with a context for its key.
    issuers: Vec<usize>,
    /// Whether an injection site has made one of its replicas look faulty.
    has_injected_fault: bool,
    /// Whether its client has given up, which ends its time.
    is_abandoned: bool,
    /// How often a site may have delayed a step that it waits for.
    delayed_steps: u32,
}

impl Request {
    /// The time from which its quorum must have been healthy.
    const fn since_us(&self) -> u64 {
        self.start_us.saturating_sub(LEAD_US)
    }

    /// Whether it is a write that is not atomic.
    const fn is_plain_write(&self) -> bool {
        self.is_write && !self.is_atomic && (self.has_plain_write || self.has_context)
    }

    /// Whether it can need the space that a rejection names. The tombstone of a missing key takes memory.
    const fn may_need(&self, why: &NoSpace) -> bool {
        self.may_grow || (self.is_write && why.is_memory)
    }

    fn is_for(&self, key: &Key) -> bool {
        self.key.as_ref() == Some(key)
    }
}

impl Availability {
    /// Notes that a response to a ping has reached a node.
    pub(super) fn note_pong(&mut self, from: usize, to: usize) {
        for request in self.open.values_mut().filter(|it| it.has_context && it.node == to) {
            request.pinged.push(from);
        }
    }

    /// Notes a request that a node sends to a peer.
    pub(super) fn note_sent(
        &mut self,
        (from, to): (usize, usize),
        body: &PeerRequest,
        promised: &BTreeSet<Version>,
    ) {
        for request in self.open.values_mut().filter(|it| it.node == from) {
            match body {
                PeerRequest::Issue(it)
                    if request.is_for(&it.key) && request.pinged.contains(&to) =>
                {
                    request.issuers.push(to);
                }
                PeerRequest::Put { key, record, .. } if request.is_for(key) => {
                    request.has_plain_write |=
                        !record.version.is_atomic() && !promised.contains(&record.version);
                }
                _ => {}
            }
        }
    }
}

impl World {
    pub(crate) fn check_availability(&mut self, sites: &BTreeSet<Site>) {
        self.availability.watches_sites = sites::WATCHED.iter().any(|it| sites.contains(it));
        self.availability.is_checked = true;
    }

    /// Passes an input to a node, and notes the sites that fire and the limits that it reaches.
    pub(super) fn handle_observed(&mut self, number: usize, node: &mut Node, input: Input) {
        let now = self.now_at(number);
        if activity::shows_busy_store(&input) {
            self.availability.nodes.entry(number).or_default().busy_store_us = Some(self.now_us);
        }
        if self.availability.watches_sites {
            let subject = self.availability.subject_of(&input);
            let epoch = node.epoch();
            let fired = crate::sites::fired_during(|| node.handle_input(input, now));
            let has_new_epoch = node.epoch() != epoch;
            self.availability.note_sites(number, &subject, has_new_epoch, &fired, self.now_us);
            self.availability.note_queue(number, &fired, node.queued_requests(), self.now_us);
        } else {
            node.handle_input(input, now);
        }
        if self.availability.is_checked {
            let true_ms = self.true_ms();
            let activity = self.availability.nodes.entry(number).or_default();
            activity.observe(node, self.now_us);
            activity.clock.observe(node.clock(now), true_ms, self.now_us);
        }
    }

    /// Notes a command that a running node is about to get.
    pub(super) fn note_request(&mut self, number: usize, id: u64, command: &Command) {
        if let Command::Idempotent(it) = command {
            return self.note_request(number, id, &transactions::with_same_needs(it));
        }
        let Some(node) = self.node(number).filter(|_| self.availability.is_checked) else { return };
        let key = match (command, command.scope()) {
            (_, Scope::ReadKey(key) | Scope::WriteKey(key)) => Some(key),
            (Command::List(_) | Command::Transaction(_) | Command::RedisTransaction(_), _) => None,
            (Command::PubSub { subscriber, command, .. }, _) => {
                let epoch = node.epoch();
                return self.note_pubsub(number, epoch, id, *subscriber, command);
            }
            _ => return,
        };
        let Some(options) = command.options() else { return };
        let (is_update, has_context) = match command {
            Command::Write(write) => (write.condition.is_some(), write.context.is_some()),
            command => (
                matches!(
                    command,
                    Command::Update(_) | Command::Transaction(_) | Command::RedisTransaction(_)
                ),
                false,
            ),
        };
        // An invalid request has no quorum.
        let Ok(quorum) = node.rules().quorum(options, is_update) else { return };
        let earlier = self.availability.open.values().filter(|it| it.key.as_ref() == key);
        let at_node = self.availability.open.values().filter(|it| it.node == number);
        let is_write = matches!(command.scope(), Scope::WriteKey(_));
        let needed = if is_write { quorum.w() } else { quorum.r() };
        let is_default = !has_context
            && key.is_some()
            && !matches!(command, Command::Read(read) if read.siblings)
            && self.is_default(node, options, needed);
        let is_atomic = is_update || is_default || options.consistency == Some(Consistency::Atomic);
        let request = Request {
            node: number,
            key: key.cloned(),
            epoch: node.epoch(),
            quorum,
            start_us: self.now_us,
            round_start_us: earlier.map(|it| it.start_us).fold(self.now_us, u64::min),
            queue_start_us: at_node.map(|it| it.start_us).fold(self.now_us, u64::min),
            held_until_us: self.now_us,
            is_write,
            is_atomic,
            may_grow: match command {
                Command::Write(write) => write.value.is_some(),
                _ => is_update,
            },
            is_update,
            has_plain_write: false,
            meets_locks: key.map_or(is_update, |key| {
                is_atomic && (self.availability.has_transactions(key) || collections::is_key(key))
            }),
            related_keys: key.into_iter().cloned().collect(),
            has_context,
            needs_ready_cluster: options.needs_ready_cluster,
            has_short_timeout: options.timeout.is_some_and(|it| it < self.config.requests.timeout),
            pinged: Vec::new(),
            issuers: Vec::new(),
            has_injected_fault: false,
            is_abandoned: false,
            delayed_steps: 0,
        };
        if let Some(key) = key {
            self.availability.key_mut(key).note_command(command);
        }
        self.availability.open.insert(id, request);
        self.availability.note_transaction(id, command);
    }

    /// Whether a read or an unconditional write with these options, which needs this many replicas, is atomic by default.
    fn is_default(&self, node: &Node, options: &RequestOptions, needed: usize) -> bool {
        let asks_for_it = match options.consistency {
            None => !self.config.requests.is_plain_by_default && options.sloppy != Some(true),
            consistency => consistency == Some(Consistency::Quorum),
        };
        asks_for_it && needed > node.rules().settings().quorum.n() / 2
    }

    fn is_half_over(&self, request: &Request) -> bool {
        self.now_us - request.start_us >= self.timeout_us() / 2
    }

    pub(super) fn note_abandoned(&mut self, id: u64) {
        self.availability.open.entry(id).and_modify(|it| it.is_abandoned = true);
    }

    /// Checks the end of a command.
    pub(super) fn check_available(&mut self, id: u64, reply: Option<&Reply>) {
        if let Some(Reply::Replayed(first)) = reply {
            return self.check_available(id, Some(first));
        }
        if let Some(Reply::Replica(PeerResponse::History(response))) = reply
            && let HistoryResponse::Status(status) = &**response
        {
            let floor_ms = &mut self.availability.follower_floor_ms;
            *floor_ms = status.floor.wall_ms().max(*floor_ms);
        }
        self.check_pubsub(id, reply);
        let Some(request) = self.availability.open.remove(&id) else { return };
        if self.nodes_of(&request).iter().all(|it| *it == request.node) {
            self.note_lone_clock(request.node, request.start_us);
        }
        let reached =
            self.healthy_quorum(&request, &|_| false).filter(|_| self.reaches_journals(&request));
        let awaited = reply.filter(|_| !request.is_abandoned);
        if let Some((reply, reached)) = awaited.zip(reached) {
            match self.skip(&request, reached, reply) {
                Some(skip) => self.coverage.count(skip.name()),
                None => self.check_reply(id, &request, reached, reply),
            }
        }
        if let Some(reply) = awaited {
            self.check_cause(id, &request, reply);
        }
        if let Some(key) = &request.key {
            self.availability.key_mut(key).note_end(&request, reply, self.now_us);
        }
    }

    fn skip(&self, request: &Request, reached: Reached, reply: &Reply) -> Option<Skip> {
        let is_executed = match reply {
            Reply::Rejected(Rejection::TooManySiblings(_) | Rejection::Cancelled) => false,
            // The client judges whether that page may be lost.
            Reply::Rejected(Rejection::LostPage(_)) => false,
            // A transaction cannot tell which of its keys has lost it.
            Reply::Rejected(Rejection::Refused(Refusal::Damaged))
                if request.related_keys.iter().any(collections::is_key) =>
            {
                !self.may_have_lost_writes()
            }
            Reply::Rejected(Rejection::LargeCollection(_)) => !request.has_context,
            Reply::Rejected(Rejection::NoSpace(why)) => {
                !(request.may_need(why) && self.has_been_full(why, request))
            }
            Reply::Rejected(Rejection::NotAMember) => {
                !self.has_left_since(request.node, request.epoch)
            }
            // It has asked for owners, and has only fallbacks.
            Reply::Rejected(Rejection::NotReady { .. }) => {
                !(request.needs_ready_cluster && reached == Reached::WithFallbacks)
            }
            _ => true,
        };
        // Without patience, a write spends its fallbacks on healthy owners.
        let has_wasted_fallbacks =
            reached == Reached::WithFallbacks && self.availability.was_hasty(request);
        if request.has_short_timeout {
            Some(Skip::ShortTimeout)
        } else if request.has_injected_fault || has_wasted_fallbacks {
            Some(Skip::InjectedFault)
        } else {
            (!is_executed).then_some(Skip::NotExecuted)
        }
    }

    /// Whether the node that a rejection names has lacked that space, or has been unable to report that it has some again.
    fn has_been_full(&self, why: &NoSpace, request: &Request) -> bool {
        self.number_of(why.node).is_some_and(|node| {
            let is_informed = self.are_connected(request.node, node, request.since_us());
            let since_us = if is_informed { request.since_us() } else { 0 };
            if why.is_memory {
                self.availability.has_had(node, |it| it.full_memory_us, since_us)
            } else {
                self.availability.has_had(node, |it| it.full_disk_us, since_us)
            }
        })
    }

    fn check_reply(&mut self, id: u64, request: &Request, reached: Reached, reply: &Reply) {
        self.coverage.count(CHECKED);
        if request.key.is_none() && request.meets_locks {
            self.coverage.count("available: transactions among them");
        } else if request.key.is_none() {
            self.coverage.count("available: lists among them");
        } else if reached == Reached::WithFallbacks {
            self.coverage.count("available: writes among them that need a fallback");
        }
        let Some(failure) = self.failure(request, reached, reply) else { return };
        let exception = failure.exception().or_else(|| self.exception_behind_locks(request, reply));
        self.excuse_or_break(exception, || {
            let node = name(request.node);
            let reply = describe_reply(reply);
            format!("#{id} fails at {node} with a healthy quorum: {reply}; {failure:?}")
        });
    }

    fn excuse_or_break(&mut self, exception: Option<Exception>, what: impl FnOnce() -> String) {
        match exception {
            Some(exception) => self.coverage.count(exception.name()),
            None => self.breaks(format!("[available] {}", what())),
        }
    }

    /// Checks that each healthy node that reaches a read quorum for half of the keys reports that it is ready.
    pub(crate) fn check_ready(&mut self, number: usize) {
        let since_us = self.now_us.saturating_sub(LEAD_US);
        let is_checked = self.availability.is_checked && self.is_healthy(number, since_us);
        let Some(node) = self.node(number).filter(|_| is_checked) else { return };
        let Err(why) = node.readiness_for(ReadyFor::Requests, self.now_at(number)) else {
            return self.coverage.count("available: nodes found ready");
        };
        let reaches = |id: &NodeId| {
            self.number_of(*id).is_some_and(|it| self.are_connected(number, it, since_us))
        };
        let r = node.rules().settings().quorum.r();
        let served = node.ring().arcs().filter_map(|(tokens, owners)| {
            (owners.filter(|id| reaches(id)).count() >= r).then(|| tokens.end() - tokens.start())
        });
        if served.sum::<u64>() <= u64::MAX / 2 {
            return;
        }
        let circumstances = UnreadyNode {
            has_rejected_versions: self.has_rejected_versions(number),
            awaits_healthy_peer: matches!(&why, NotReady::NotReachedBy(it) if it.iter().any(reaches)),
            is_saving_epoch: node.layout().is_some_and(|it| it.epoch.number > node.epoch()),
        };
        let exception = circumstances.exception(&why);
        self.excuse_or_break(exception, || {
            format!("{} can serve most keys, and is not ready: {why:?}", name(number))
        });
    }
}
