//! Injects faults and ends them.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    time::{Duration, Instant},
};

use quorate_checkers::Random;
use quorate_tests::{Cluster, copy_folder, now, remove_folder};

use crate::{
    conditions::Conditions,
    links::LinkState,
    network::Network,
    plan::{FaultKind, PartitionKind, Plan},
    report::RECOVERED_WITHIN,
    stores::{Placement, Recovery, Scope},
};

/// How long requests may still fail after a fault ends. Nodes wait up to two seconds before they reconnect, and need
/// time to notice a restarted peer.
const RECOVERY_TIME: Duration = Duration::from_millis(2_500);

/// The time within which a node must start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How long to wait before drawing again if the chosen fault cannot be injected now.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The maximum number of nodes that are down or suspended at the same time.
const MAX_DOWN: usize = 2;

/// Injects faults into a cluster and ends them.
pub(crate) struct Nemesis<'a> {
    cluster: &'a mut Cluster,
    network: &'a Network,
    placement: &'a Placement,
    scope: Scope<'a>,
    random: Random,
    plan: Plan,
    faults: Vec<Fault>,
    next_at: Instant,
    /// The state of each node.
    states: Vec<NodeState>,
    /// The nodes and links that are still recovering from a fault, each with the time at which it counts as recovered.
    /// The key is `(n, n)` for a node and `(from, to)` for a link.
    recovering: BTreeMap<(usize, usize), Instant>,
    /// A node that lost acknowledged writes, until it has recovered.
    data_loss: Option<DataLoss>,
    /// The longest time that a node took to recover lost data, measured from its restart.
    longest_recovery: Option<Duration>,
    /// A node, a copy of its data directory, and the earliest time at which the copy may be restored.
    old_copy: Option<(usize, PathBuf, Instant)>,
    log: Vec<(Instant, String)>,
    counts: BTreeMap<&'static str, u64>,
    violations: Vec<String>,
}

/// The faults that were injected, and the violations that were noticed while doing so.
#[derive(Debug)]
pub(crate) struct FaultReport {
    /// The fault events, each with its time in microseconds since the start.
    pub(crate) log: Vec<(u64, String)>,
    /// The number of faults by name.
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// Nodes that exited unexpectedly or did not start.
    pub(crate) violations: Vec<String>,
    /// The longest recovery of a node that had lost data.
    pub(crate) longest_recovery: Option<Duration>,
}

#[derive(Debug)]
struct DataLoss {
    node: usize,
    /// When the node was restarted; `None` while it is still down.
    restarted_at: Option<Instant>,
    recovery: Recovery,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeState {
    Running,
    /// Its process is suspended.
    Paused,
    Down,
    /// The process was started, and must respond before this time.
    Starting(Instant),
}

/// An active fault.
#[derive(Debug)]
struct Fault {
    until: Instant,
    effect: FaultEffect,
}

#[derive(Debug)]
enum FaultEffect {
    /// These nodes are down.
    Down(Vec<usize>),
    /// This node is down, and is restarted without its data or with this old copy.
    Lost(usize, Option<PathBuf>),
    Paused(usize),
    /// Messages from the first node of each pair do not reach the second one.
    Partitioned(Vec<(usize, usize)>),
    /// A link is slow, which must not make requests fail.
    Slow(usize, usize),
    /// This node's clock is wrong. The flag tells whether the offset exceeds the tolerated clock skew.
    Clock(usize, bool),
}

impl DataLoss {
    fn new(node: usize) -> Self {
        Self { node, restarted_at: None, recovery: Recovery::default() }
    }
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(
        cluster: &'a mut Cluster,
        network: &'a Network,
        placement: &'a Placement,
        scope: Scope<'a>,
        plan: Plan,
        random: Random,
    ) -> Self {
        let nodes = cluster.nodes().len();
        Self {
            cluster,
            network,
            placement,
            scope,
            random,
            plan,
            faults: Vec::new(),
            next_at: now(),
            states: vec![NodeState::Running; nodes],
            recovering: BTreeMap::new(),
            data_loss: None,
            longest_recovery: None,
            old_copy: None,
            log: Vec::new(),
            counts: BTreeMap::new(),
            violations: Vec::new(),
        }
    }

    /// Ends and starts the faults that are due.
    pub(crate) fn act(&mut self) {
        let at = now();
        self.check_processes(at);
        let (ended, active): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.faults).into_iter().partition(|fault| fault.until <= at);
        self.faults = active;
        ended.into_iter().for_each(|fault| self.end(fault.effect, at));
        self.check_recovery();
        if self.next_at <= at
            && self.faults.len() < self.plan.max_concurrent
            && !self.is_paused_for_recovery(at)
        {
            let kind = self.plan.draw(&mut self.random);
            let interval = self.random.between(self.plan.interval / 2, self.plan.interval * 3 / 2);
            self.next_at = at + if self.begin(kind, at) { interval } else { RETRY_AFTER };
        }
        self.recovering.retain(|_, until| *until > at);
    }

    /// Which nodes and links currently work.
    pub(crate) fn conditions(&self) -> Conditions {
        let nodes = self.states.len();
        let mut conditions = Conditions::without_faults(nodes);
        for node in 0..nodes {
            let is_running = self.states[node] == NodeState::Running;
            conditions.up[node] = is_running && !self.recovering.contains_key(&(node, node));
        }
        for &(from, to) in self.recovering.keys() {
            conditions.delivers[from][to] &= from == to;
        }
        for fault in &self.faults {
            match &fault.effect {
                FaultEffect::Partitioned(pairs) => {
                    pairs.iter().for_each(|&(from, to)| conditions.delivers[from][to] = false);
                }
                // Count the node as down: other nodes reject its writes, or it rejects theirs.
                FaultEffect::Clock(node, true) => conditions.up[*node] = false,
                _ => {}
            }
        }
        if let Some(data_loss) = &self.data_loss {
            conditions.has_data[data_loss.node] = false;
        }
        conditions
    }

    /// The report, with times since `start`.
    pub(crate) fn into_report(self, start: Instant) -> FaultReport {
        let Self { log, counts, violations, longest_recovery, data_loss, .. } = self;
        let present = data_loss.and_then(|data_loss| Some(now() - data_loss.restarted_at?));
        let longest_recovery = longest_recovery.max(present);
        let since = |at: Instant| {
            u64::try_from(at.saturating_duration_since(start).as_micros()).unwrap_or(u64::MAX)
        };
        let log = log.into_iter().map(|(at, what)| (since(at), what)).collect();
        FaultReport { log, counts, violations, longest_recovery }
    }

    /// Ends all faults, and waits until every node responds and has recovered any lost data.
    pub(crate) fn end_all_faults(&mut self) {
        let at = now();
        self.note(at, "all faults end".to_owned());
        std::mem::take(&mut self.faults).into_iter().for_each(|fault| self.end(fault.effect, at));
        while self.states.iter().any(|state| *state != NodeState::Running) {
            if self.states.contains(&NodeState::Down) {
                break; // a node exited unexpectedly, which is reported as a violation
            }
            self.check_processes(now());
            std::thread::sleep(Duration::from_millis(20));
        }
        while self.data_loss.is_some() && now() - at < RECOVERED_WITHIN {
            self.check_recovery();
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Starts a fault. Returns whether it was possible.
    fn begin(&mut self, kind: FaultKind, at: Instant) -> bool {
        let until = at + self.random.between(self.plan.shortest, self.plan.longest);
        let name = kind.name();
        let (effect, text) = match kind {
            FaultKind::KillAll => {
                let all: Vec<usize> = (0..self.states.len()).collect();
                if !self.faults.is_empty() || all.iter().any(|&node| !self.is_free(node)) {
                    return false;
                }
                self.cluster.kill_all();
                self.states.fill(NodeState::Down);
                (FaultEffect::Down(all), "kills all".to_owned())
            }
            FaultKind::Kill => {
                let Some(node) = self.draw_free() else { return false };
                self.kill(node);
                (FaultEffect::Down(vec![node]), format!("kills {}", id(node)))
            }
            FaultKind::Pause => {
                let Some(node) = self.draw_free() else { return false };
                self.cluster.pause(&id(node));
                self.states[node] = NodeState::Paused;
                (FaultEffect::Paused(node), format!("pauses {}", id(node)))
            }
            FaultKind::Partition(partition) => match self.partition(partition) {
                Some(partitioned) => partitioned,
                None => return false,
            },
            FaultKind::Link(link) => {
                let Some((from, to)) = self.draw_link() else { return false };
                if !self.network.set(from, to, link) {
                    return false;
                }
                let text = format!("{link:?} from {} to {}", id(from), id(to));
                match link {
                    LinkState::Stall | LinkState::Drop | LinkState::Cut => {
                        (FaultEffect::Partitioned(vec![(from, to)]), text)
                    }
                    LinkState::Delay(_) | LinkState::Pass => (FaultEffect::Slow(from, to), text),
                }
            }
            FaultKind::Connection(fault) => {
                let Some((from, to)) = self.draw_link() else { return false };
                if !self.network.inject(from, to, fault) {
                    return false;
                }
                self.count(name);
                self.note(at, format!("{fault:?} from {} to {}", id(from), id(to)));
                return true;
            }
            FaultKind::Wipe => {
                let Some(node) = self.draw_for_data_loss() else { return false };
                self.kill(node);
                (FaultEffect::Lost(node, None), format!("kills {} and deletes its data", id(node)))
            }
            FaultKind::Restore => return self.restore(at, until),
            FaultKind::Clock(clock) => {
                let Some(node) = self.draw_free() else { return false };
                let (offset_ms, too_far) = clock.draw(&mut self.random);
                self.kill(node);
                let option = format!("--test-clock-offset-ms={offset_ms}");
                self.cluster.give_options(&id(node), &[option]);
                self.spawn(node, at);
                let text = format!("restarts {} with a clock offset of {offset_ms} ms", id(node));
                (FaultEffect::Clock(node, too_far), text)
            }
        };
        self.count(name);
        self.note(at, text);
        self.faults.push(Fault { until, effect });
        true
    }

    fn end(&mut self, effect: FaultEffect, at: Instant) {
        match effect {
            FaultEffect::Down(nodes) => {
                self.note(at, format!("starts {}", names(&nodes)));
                nodes.into_iter().for_each(|node| self.spawn(node, at));
            }
            FaultEffect::Lost(node, old) => {
                let dir = self.cluster.node(&id(node)).data_dir().to_owned();
                remove_folder(&dir);
                if let Some(old) = &old {
                    copy_folder(old, &dir);
                    remove_folder(old);
                }
                let with = if old.is_some() { "an old copy of its data" } else { "no data" };
                self.note(at, format!("starts {} with {with}", id(node)));
                if let Some(data_loss) = &mut self.data_loss {
                    data_loss.restarted_at = Some(at);
                }
                self.spawn(node, at);
            }
            FaultEffect::Paused(node) => {
                self.note(at, format!("resumes {}", id(node)));
                self.cluster.resume(&id(node));
                self.states[node] = NodeState::Running;
                self.recovering.insert((node, node), at + RECOVERY_TIME);
            }
            FaultEffect::Partitioned(pairs) => {
                self.note(at, "ends a partition".to_owned());
                for (from, to) in pairs {
                    self.network.set(from, to, LinkState::Pass);
                    self.recovering.insert((from, to), at + RECOVERY_TIME);
                }
            }
            // Leave the link alone if a partition has since taken it over; the end of that partition restores it.
            FaultEffect::Slow(from, to) if self.is_partitioned((from, to)) => {}
            FaultEffect::Slow(from, to) => {
                self.network.set(from, to, LinkState::Pass);
            }
            FaultEffect::Clock(node, _) => {
                self.note(at, format!("restarts {} with a correct clock", id(node)));
                self.kill(node);
                self.cluster.give_options(&id(node), &[]);
                self.spawn(node, at);
            }
        }
    }

    /// Starts a partition; `None` if all of its links are already cut.
    fn partition(&mut self, partition: PartitionKind) -> Option<(FaultEffect, String)> {
        let mut nodes: Vec<usize> = (0..self.states.len()).collect();
        self.random.shuffle(&mut nodes);
        let half = nodes.len() / 2;
        let (some, rest) = nodes.split_at(half);
        let both_ways = |some: &[usize], rest: &[usize]| {
            let pairs = some.iter().flat_map(|&one| rest.iter().map(move |&other| (one, other)));
            pairs.flat_map(|(one, other)| [(one, other), (other, one)]).collect::<Vec<_>>()
        };
        let (pairs, text) = match partition {
            PartitionKind::Halves => {
                (both_ways(some, rest), format!("separates {} from {}", names(some), names(rest)))
            }
            PartitionKind::Bridge => {
                let (bridge, rest) = rest.split_first().expect("there are more than two nodes");
                let text = format!("separates {} from {}", names(some), names(rest));
                (both_ways(some, rest), format!("{text} except {}", id(*bridge)))
            }
            PartitionKind::Isolate => {
                let (one, rest) = nodes.split_first().expect("there are nodes");
                (both_ways(&[*one], rest), format!("isolates {}", id(*one)))
            }
            PartitionKind::OneWay => {
                let from = nodes[0];
                let to = nodes[1];
                (vec![(from, to)], format!("drops messages from {} to {}", id(from), id(to)))
            }
        };
        let links = match partition {
            PartitionKind::OneWay => &[LinkState::Stall, LinkState::Drop][..],
            _ => &[LinkState::Stall, LinkState::Drop, LinkState::Cut],
        };
        let link = *self.random.pick(links);
        let is_free = |pair: &&(usize, usize)| !self.is_partitioned(**pair);
        let pairs: Vec<_> = pairs.iter().filter(is_free).copied().collect();
        for &(from, to) in &pairs {
            self.network.set(from, to, link);
        }
        (!pairs.is_empty()).then(|| (FaultEffect::Partitioned(pairs), format!("{text} ({link:?})")))
    }

    /// Performs the next step of a restore fault: first copies a node's data directory while the node is briefly
    /// suspended, and on a later call kills the node to restore that copy. Returns whether a step was possible.
    fn restore(&mut self, at: Instant, until: Instant) -> bool {
        /// The minimum age of a copy before it is restored.
        const MIN_AGE: Duration = Duration::from_secs(10);
        match &self.old_copy {
            None => {
                let Some(node) = self.draw_free() else { return false };
                let dir = self.cluster.node(&id(node)).data_dir().to_owned();
                let old = self.cluster.folder().join(format!("old-copy-of-{}", id(node)));
                self.cluster.pause(&id(node));
                copy_folder(&dir, &old);
                self.cluster.resume(&id(node));
                self.note(at, format!("copies the data of {}", id(node)));
                self.recovering.insert((node, node), now() + RECOVERY_TIME);
                self.old_copy = Some((node, old, at + MIN_AGE));
                true
            }
            Some((node, _, due))
                if *due <= at && self.is_free(*node) && self.data_loss.is_none() =>
            {
                let Some((node, old, _)) = self.old_copy.take() else { return false };
                self.kill(node);
                self.count(FaultKind::Restore.name());
                self.note(at, format!("kills {} to restore an old copy of its data", id(node)));
                self.faults.push(Fault { until, effect: FaultEffect::Lost(node, Some(old)) });
                self.data_loss = Some(DataLoss::new(node));
                true
            }
            Some(_) => false,
        }
    }

    /// Detects nodes that have finished starting, and nodes that have exited unexpectedly.
    fn check_processes(&mut self, at: Instant) {
        for node in 0..self.states.len() {
            let state = self.states[node];
            if state == NodeState::Down {
                continue;
            }
            if let Some(status) = self.cluster.ended(&id(node)) {
                let what = format!("{} ended by itself with {status}", id(node));
                self.note(at, what.clone());
                self.violations.push(what);
                self.states[node] = NodeState::Down;
                continue;
            }
            let NodeState::Starting(latest) = state else { continue };
            if self.cluster.node(&id(node)).answers() {
                self.states[node] = NodeState::Running;
                self.recovering.insert((node, node), now() + RECOVERY_TIME);
            } else if latest < at {
                let what = format!("{} does not start", id(node));
                self.note(at, what.clone());
                self.violations.push(what);
                self.kill(node);
            }
        }
    }

    /// Checks whether the node that lost data has recovered. Does nothing unless all nodes are running.
    fn check_recovery(&mut self) {
        if self.states.iter().any(|state| *state != NodeState::Running) {
            return;
        }
        if let Some(DataLoss { node, restarted_at: Some(since), recovery }) = &mut self.data_loss
            && recovery.is_due()
            && recovery.check(
                self.cluster.node(&id(*node)),
                self.cluster,
                self.placement,
                self.scope,
            )
        {
            let took = now() - *since;
            let what = format!("{} has recovered after {:.1} s", id(*node), took.as_secs_f64());
            self.data_loss = None;
            self.longest_recovery = self.longest_recovery.max(Some(took));
            self.note(now(), what);
        }
    }

    /// Whether new faults are suspended so that a node that lost data can recover.
    fn is_paused_for_recovery(&self, at: Instant) -> bool {
        /// How long new faults continue after that node's restart.
        const AFTER: Duration = Duration::from_secs(5);
        let restarted_at = self.data_loss.as_ref().and_then(|data_loss| data_loss.restarted_at);
        restarted_at.is_some_and(|restarted_at| at >= restarted_at + AFTER)
    }

    fn kill(&mut self, node: usize) {
        self.cluster.kill(&id(node));
        self.states[node] = NodeState::Down;
    }

    fn spawn(&mut self, node: usize, at: Instant) {
        self.cluster.spawn(&id(node));
        self.states[node] = NodeState::Starting(at + START_TIMEOUT);
    }

    /// Whether a node is running and is not affected by a process, disk or clock fault.
    fn is_free(&self, node: usize) -> bool {
        let has_fault = |fault: &Fault| match &fault.effect {
            FaultEffect::Down(nodes) => nodes.contains(&node),
            FaultEffect::Lost(it, _) | FaultEffect::Paused(it) | FaultEffect::Clock(it, _) => {
                *it == node
            }
            FaultEffect::Partitioned(_) | FaultEffect::Slow(..) => false,
        };
        self.states[node] == NodeState::Running && !self.faults.iter().any(has_fault)
    }

    fn draw_free(&mut self) -> Option<usize> {
        let free: Vec<usize> = (0..self.states.len()).filter(|&node| self.is_free(node)).collect();
        let down = self.states.len() - free.len();
        (down < MAX_DOWN && !free.is_empty()).then(|| *self.random.pick(&free))
    }

    /// Chooses a node that may lose its data. At most one node at a time recovers from a loss.
    fn draw_for_data_loss(&mut self) -> Option<usize> {
        let node = self.draw_free().filter(|_| self.data_loss.is_none())?;
        self.data_loss = Some(DataLoss::new(node));
        // An old copy of the data belongs to an earlier incarnation, and cannot be restored any more.
        if let Some((_, old, _)) = self.old_copy.take_if(|(of, ..)| *of == node) {
            remove_folder(&old);
        }
        Some(node)
    }

    fn draw_link(&mut self) -> Option<(usize, usize)> {
        let nodes = self.states.len();
        let from = self.random.index(nodes);
        let to = (from + 1 + self.random.index(nodes - 1)) % nodes;
        let is_slow = |fault: &Fault| match fault.effect {
            FaultEffect::Slow(one, other) => (one, other) == (from, to),
            _ => false,
        };
        let has_fault = self.is_partitioned((from, to)) || self.faults.iter().any(is_slow);
        (!has_fault).then_some((from, to))
    }

    fn is_partitioned(&self, pair: (usize, usize)) -> bool {
        self.faults.iter().any(|fault| match &fault.effect {
            FaultEffect::Partitioned(pairs) => pairs.contains(&pair),
            _ => false,
        })
    }

    fn count(&mut self, name: &'static str) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn note(&mut self, at: Instant, what: String) {
        self.log.push((at, what));
    }
}

/// The id of a node.
pub(crate) fn id(node: usize) -> String {
    format!("n{}", node + 1)
}

fn names(nodes: &[usize]) -> String {
    nodes.iter().map(|&node| id(node)).collect::<Vec<_>>().join(" ")
}
