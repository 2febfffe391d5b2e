//! Nodes that decide epochs while messages are lost, processes end and disks are lost, one small step at a time.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_layout::{
    ChangeProgress, Epoch, EpochAction, EpochAnswer, EpochEvent, EpochState, Epochs, Layout,
    LayoutChange, LayoutNode, Letter, Question,
};
use quorate_record::{NodeId, Writer};
use quorate_ring::RingNode;

pub(crate) const NODES: usize = 5;

pub(crate) fn id(node: usize) -> NodeId {
    NodeId::new(&format!("n{node}")).expect("a short plain name")
}

pub(crate) fn layout(nodes: impl IntoIterator<Item = usize>, n: usize) -> Layout {
    let nodes = nodes.into_iter().map(|node| LayoutNode::new(RingNode::new(id(node))));
    let majority = n / 2 + 1;
    Layout::new(nodes.collect(), 4, n, majority, majority).expect("the numbers make a layout")
}

/// The generator splitmix64 (Steele, Lea and Flood, 2014).
pub(crate) struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        usize::try_from(self.next() % limit as u64).expect("a small number")
    }

    fn chance(&mut self, of_thousand: usize) -> bool {
        self.below(1_000) < of_thousand
    }
}

enum Body {
    Question(u64, Letter<Question>),
    Answer(Letter<EpochAnswer>),
}

struct Message {
    from: usize,
    to: usize,
    body: Body,
}

struct Machine {
    incarnation: u64,
    disk: Option<EpochState>,
    saving: Option<EpochState>,
    epochs: Option<Epochs>,
    /// Who waits for which answer.
    calls: BTreeMap<u64, usize>,
    /// It has lost its disk, and does not count again yet.
    is_hurt: bool,
}

pub(crate) struct World {
    pub(crate) random: Random,
    machines: Vec<Machine>,
    messages: Vec<Message>,
    now: Instant,
    calls: u64,
    is_contested: bool,
    pub(crate) decided: BTreeMap<u64, Arc<Epoch>>,
    pub(crate) lost_disks: usize,
    pub(crate) fault: Option<String>,
}

impl World {
    #[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let first = 3 + random.below(3);
        let founding = Epoch::founding(layout(0..first, 3));
        let now = Instant::now();
        let machine = |node| {
            let state = if node < first {
                EpochState::new(founding.clone())
            } else {
                EpochState::joining(founding.clone())
            };
            let writer = Writer { node: id(node), incarnation: 1 };
            let epochs = Some(Epochs::new(writer, None, state.clone(), now));
            let disk = Some(state);
            let calls = BTreeMap::new();
            Machine { incarnation: 1, disk, saving: None, epochs, calls, is_hurt: false }
        };
        let decided = BTreeMap::from([(0, Arc::new(founding.clone()))]);
        let machines = (0..NODES).map(machine).collect();
        let messages = Vec::new();
        let calls = 0;
        let lost_disks = 0;
        let fault = None;
        let is_contested = seed % 2 == 1;
        Self { is_contested, random, machines, messages, now, calls, decided, lost_disks, fault }
    }

    pub(crate) fn epochs(&self, node: usize) -> &Epochs {
        self.machines[node].epochs.as_ref().expect("all run")
    }

    fn latest(&self) -> &Arc<Epoch> {
        self.decided.values().next_back().expect("there is epoch 0")
    }

    fn tell(&mut self, node: usize, event: EpochEvent) {
        let now = self.now;
        if let Some(epochs) = &mut self.machines[node].epochs {
            epochs.handle(event, now);
        }
        self.carry_out(node);
    }

    fn carry_out(&mut self, node: usize) {
        while let Some(action) = self.machines[node].epochs.as_mut().and_then(Epochs::poll_action) {
            match action {
                EpochAction::Ask { to, letter } => {
                    let to = (0..NODES).find(|node| id(*node) == to).expect("there is such a node");
                    self.calls += 1;
                    let body = Body::Question(self.calls, letter);
                    self.messages.push(Message { from: node, to, body });
                }
                EpochAction::Answer { call, letter } => {
                    let Some(to) = self.machines[node].calls.remove(&call) else { continue };
                    self.messages.push(Message { from: node, to, body: Body::Answer(letter) });
                }
                EpochAction::Persist(state) => self.machines[node].saving = Some(*state),
                EpochAction::Found(epoch) => {
                    self.judge(&epoch);
                    let now = self.now;
                    if let Some(epochs) = &mut self.machines[node].epochs {
                        epochs.learn(epoch, now);
                    }
                }
                EpochAction::Adopted(_) => {}
            }
        }
    }

    /// No two documents have the same number.
    fn judge(&mut self, epoch: &Arc<Epoch>) {
        let decided = self.decided.entry(epoch.number).or_insert_with(|| Arc::clone(epoch));
        if decided != epoch {
            self.fault = Some(format!("epoch {} has two documents", epoch.number));
        }
    }

    /// A node hears of the latest epoch that another one knows, as with any message between nodes.
    fn hear(&mut self, node: usize, from: usize) {
        let epoch = self.epochs(from).epoch().number;
        let now = self.now;
        self.machines[node].epochs.as_mut().expect("all run").heard_of(id(from), epoch, now);
        self.carry_out(node);
    }

    fn deliver(&mut self, Message { from, to, body }: Message) {
        let event = match body {
            Body::Question(call, letter) => {
                self.machines[to].calls.insert(call, from);
                EpochEvent::Asked { from: id(from), call, letter }
            }
            Body::Answer(letter) => EpochEvent::Answered { from: id(from), letter },
        };
        self.tell(to, event);
    }

    fn persist(&mut self, node: usize) {
        let Some(state) = self.machines[node].saving.take() else { return };
        let before = self.machines[node].disk.as_ref().map_or(0, |disk| disk.epoch.number);
        if state.epoch.number < before {
            self.fault = Some(format!("n{node} goes back to epoch {}", state.epoch.number));
        }
        self.machines[node].disk = Some(state);
        self.tell(node, EpochEvent::Persisted(true));
    }

    fn restart(&mut self, node: usize) {
        let now = self.now;
        let machine = &mut self.machines[node];
        let state = machine.disk.clone().expect("a lost disk has been replaced");
        let writer = Writer { node: id(node), incarnation: machine.incarnation };
        machine.saving = None;
        machine.calls.clear();
        machine.epochs = Some(Epochs::new(writer, None, state, now));
        self.carry_out(node);
    }

    /// Whether no node has still to make good for a lost disk, or has yet to learn the latest epoch.
    fn is_whole(&self) -> bool {
        let latest = self.latest();
        let before = self.decided.get(&latest.number.saturating_sub(1)).unwrap_or(latest);
        (0..NODES).all(|node| {
            let id = id(node);
            let state = self.epochs(node).state();
            let machine = &self.machines[node];
            let knows = !latest.is_voter(id) || state.votes_in == machine.incarnation;
            let is_up_to_date = state.epoch.number == latest.number;
            let counts = knows && !state.is_recovering && !machine.is_hurt;
            if latest.is_member(id) {
                is_up_to_date && counts
            } else {
                is_up_to_date || !before.is_member(id)
            }
        })
    }

    fn lose_disk(&mut self, node: usize) {
        if !self.is_whole() || !self.latest().is_member(id(node)) {
            return;
        }
        self.lost_disks += 1;
        let founding = (*self.decided[&0]).clone();
        let machine = &mut self.machines[node];
        machine.incarnation += 1;
        machine.is_hurt = true;
        machine.disk = Some(EpochState::new(founding));
        self.restart(node);
    }

    fn change(&mut self, node: usize) {
        let before = self.epochs(node).epoch().before.clone();
        let nodes = (0..NODES).filter(|it| before.has(id(*it)) != self.random.chance(300));
        let nodes: Vec<usize> = nodes.collect();
        if nodes.len() < 3 {
            return;
        }
        let n = if self.random.chance(100) { nodes.len() } else { 3 };
        let on_epoch = self.epochs(node).epoch().number;
        let change = LayoutChange::new(on_epoch, layout(nodes, n));
        let now = self.now;
        let epochs = self.machines[node].epochs.as_mut().expect("all run");
        let _ = epochs.change(change, &[], now);
        self.carry_out(node);
    }

    fn abort(&mut self, node: usize) {
        let now = self.now;
        let epochs = self.machines[node].epochs.as_mut().expect("all run");
        let _ = epochs.abort(epochs.epoch().number, now);
        self.carry_out(node);
    }

    /// A node has done its part in the change.
    fn get_ready(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        let epochs = machine.epochs.as_mut().expect("all run");
        if epochs.may_rejoin() {
            epochs.recovered();
            machine.is_hurt = false;
        }
        if !epochs.is_recovering() {
            epochs.filled();
            let progress = ChangeProgress { is_ready: true, ..ChangeProgress::default() };
            epochs.set_progress(progress);
        }
        self.carry_out(node);
    }

    pub(crate) fn step(&mut self) {
        let node = self.random.below(NODES);
        // In every other seed there are many rival proposals, and disks are lost among them.
        let (time, change, lose) = if self.is_contested { (20, 100, 150) } else { (80, 105, 115) };
        match self.random.below(1_000) {
            event if event < time => {
                self.now += Duration::from_millis(self.random.below(2_000) as u64);
                (0..NODES).for_each(|node| self.tell(node, EpochEvent::Woken));
            }
            event if event < change => self.change(node),
            event if event < lose => self.lose_disk(node),
            150..153 => self.abort(node),
            153..160 => {
                let from = self.random.below(NODES);
                self.hear(node, from);
            }
            160..170 => self.restart(node),
            170..200 => self.get_ready(node),
            200..400 => self.persist(node),
            _ if !self.messages.is_empty() => {
                let at = self.random.below(self.messages.len());
                let message = self.messages.swap_remove(at);
                if !self.random.chance(100) {
                    self.deliver(message);
                }
            }
            _ => {}
        }
    }

    /// Nothing goes wrong any more: all members come to the same epoch, and the change ends.
    pub(crate) fn heal(&mut self) {
        for _ in 0..400 {
            while let Some(message) = self.messages.pop() {
                self.deliver(message);
                (0..NODES).for_each(|node| self.persist(node));
            }
            (0..NODES).for_each(|node| self.persist(node));
            (0..NODES).for_each(|node| self.get_ready(node));
            (0..NODES).for_each(|node| (0..NODES).for_each(|from| self.hear(node, from)));
            self.now += Duration::from_millis(250);
            (0..NODES).for_each(|node| self.tell(node, EpochEvent::Woken));
            if self.is_whole() && !self.latest().is_changing() || self.fault.is_some() {
                return;
            }
        }
        let latest = Arc::clone(self.latest());
        let seen: Vec<_> = (0..NODES)
            .map(|node| {
                let state = self.epochs(node).state();
                let knows = state.votes_in == self.machines[node].incarnation;
                (state.epoch.number, knows, state.is_recovering)
            })
            .collect();
        self.fault = Some(format!(
            "nothing comes to an end: epoch {}, changing {}, nodes {seen:?}",
            latest.number,
            latest.is_changing()
        ));
    }
}
