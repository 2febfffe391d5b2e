//! Events for nodes, and what the nodes ask for.

use std::time::Duration;

use quorate_local::LocalReply;
use quorate_node::{
    Action, ClientReply, ClientRequest, Event, Facts, Message, Node, Now, PutOutcome, StoreReply,
    StoreRequest,
};
use quorate_record::{Key, Version};
use quorate_storage::{
    ReadError,
    fault::{Fault, FaultKind},
};

use super::{Answer, Answered, Open, World, agenda::Happening, name};
use crate::{
    Loss,
    describe::{describe_reply, describe_request},
    network::{Way, micros},
    process::{Process, Which},
};

/// How much later than its deadline an answer may come: the node is woken in time, but not before it.
const LATENESS_US: u64 = 1_000;

impl World {
    pub(super) fn take_request(&mut self, node: usize, request: u64, body: ClientRequest) {
        if self.machines[node].process.is_none() {
            return self.answer(request, Answer::Unreachable);
        }
        self.trace.note(&[self.now_us, 5, node as u64, request]);
        self.remark(|| format!("client → {} #{request} {}", name(node), describe_request(&body)));
        let due_us = self.now_us + micros(body.timeout) + LATENESS_US;
        self.open.insert(request, Open { node, due_us, key: body.key.clone() });
        if let Some(asked) = self.asked_lists.remove(&request) {
            return self.update(node, |node, now| node.list_keys(request, asked, now));
        }
        match self.details.remove(&request) {
            Some(details) => {
                self.update(node, |node, now| node.write_with(request, body, details, now));
            }
            None => self.report(node, Event::Client { request, body }),
        }
    }

    pub(super) fn answer(&mut self, request: u64, answer: Answer) {
        self.answered.push(Answered { request, at: self.now(), answer });
    }

    /// Reports an event to a node and carries out what it asks for.
    pub(super) fn report(&mut self, node: usize, event: Event) {
        if self.machines[node].process.is_some() {
            self.note_request(node, &event);
            self.update(node, |node, now| node.handle(event, now));
        }
    }

    pub(super) fn drive(&mut self, node: usize, tell: impl FnOnce(&mut Node, Now)) {
        let now = self.now_at(node);
        self.note_clock(node);
        // Out of its place meanwhile, so that everything else can be used.
        let Some(mut process) = self.machines[node].process.take() else { return };
        let answered_fast = process.node.answered_on_fast_path();
        tell(&mut process.node, now);
        let mut ends = None;
        let mut renewal = None;
        loop {
            let action = process.node.poll_action();
            let extension = if action.is_none() { process.node.poll_extension() } else { None };
            if action.is_none() && extension.is_none() {
                break;
            }
            if let Some((left, loss)) = &mut self.machines[node].ends_after_actions {
                if *left == 0 {
                    ends = Some(*loss);
                    break;
                }
                *left -= 1;
            }
            if let Some(extension) = extension {
                self.carry_out_extension(node, &mut process, extension, now);
            }
            let Some(action) = action else { continue };
            self.note_undelivered(node, &action);
            match action {
                Action::Send { to, message } => {
                    let facts = facts_before(&mut process.node, &message, now);
                    if !self.send(node, to, &message, facts)
                        && let Message::Request { id, .. } = message
                    {
                        process.node.handle(Event::Unsent { to, id }, now);
                    }
                }
                Action::Respond { via, message } => {
                    self.note_response(node, via, &message);
                    let facts = facts_before(&mut process.node, &message, now);
                    self.transmit(via, Way::ToDialer, &message, facts);
                }
                Action::Store { id, request } => {
                    let which = match &request {
                        StoreRequest::PersistHint { .. } => Which::Hints,
                        _ => Which::Store,
                    };
                    if let StoreRequest::Apply { key, record, .. } = &request {
                        self.check_skew(node, record);
                        self.check_promised(process.node.epoch(), key, record.version);
                        self.check_floor(node, &process, &request);
                        self.excuse_purged(node, &process, key);
                        let machine = &mut self.machines[node];
                        let is_new = |_: &Version| {
                            let held = process.local.store.get(key).ok().flatten();
                            held.is_none_or(|held| held.version != record.version)
                        };
                        let promised = machine.promised.get(key).copied().filter(is_new);
                        machine.applying.insert(id, (key.clone(), record.version, promised));
                    }
                    match process.local.submit(id, request) {
                        Some(reply) => {
                            self.count_refusal(&reply);
                            self.machines[node].applying.remove(&id);
                            process.node.handle(Event::Store { id, reply }, now);
                        }
                        None => self.plan_turn_of(node, &mut process.turns, which),
                    }
                }
                Action::ForgetHint { target, key, version } => {
                    self.note_forgotten(node, target, &key, version);
                    process.local.forget_hint(target, &key, &version);
                    self.plan_turn_of(node, &mut process.turns, Which::Hints);
                }
                Action::Reply { request, reply } => self.replied(node, request, *reply),
                Action::Renew { above, why } => {
                    self.remark(|| format!("{} starts a new incarnation: {why}", name(node)));
                    renewal = Some(above);
                }
                Action::Answer { .. } => {
                    self.breaks(format!("{} answers a request that was never sent", name(node)));
                }
            }
        }
        if process.node.answered_on_fast_path() > answered_fast {
            self.coverage.count("state: request on the fast path");
        }
        let (used, most) = (process.node.hints().used_bytes(), process.max_hint_bytes);
        process.max_hint_bytes = most.min(used.max(self.machines[node].options.hint_max_bytes));
        self.machines[node].process = Some(process);
        if used > most {
            let node = name(node);
            self.breaks(format!("[bounds] {node} has {used} bytes of hints, and {most} at most"));
        }
        if let Some(above) = renewal {
            return self.begin_another_life(node, above);
        }
        match ends {
            Some(loss) => {
                self.coverage.count("state: crash between two actions");
                self.end(node, loss);
            }
            None => self.plan_wake(node),
        }
    }

    pub(super) fn replied(&mut self, node: usize, request: u64, reply: ClientReply) {
        self.trace.note(&[self.now_us, 9, node as u64, request]);
        self.remark(|| format!("client ← {} #{request} {}", name(node), describe_reply(&reply)));
        let Some(open) = self.close(node, request) else { return };
        self.count_reply(&reply);
        if let ClientReply::Written(Ok(receipt)) = &reply {
            self.note_acknowledged(&open.key, receipt.version, &receipt.acks);
        }
        self.answer(request, Answer::Reply(reply));
    }

    /// Takes an open request out that a node answers, and checks that it does so once and in time.
    pub(super) fn close(&mut self, node: usize, request: u64) -> Option<Open> {
        let open = self.open.remove(&request);
        if open.is_none() {
            self.breaks(format!("[answers] {} answers request #{request} twice", name(node)));
        }
        let due_us = open.as_ref()?.due_us;
        if self.now_us > due_us {
            let late_us = self.now_us - due_us + LATENESS_US;
            self.breaks(format!(
                "[answers] {} answers request #{request} {late_us} µs late",
                name(node)
            ));
        }
        open
    }

    pub(super) fn turn(&mut self, node: usize, life: u64, which: Which) {
        let machine = &mut self.machines[node];
        if machine.life != life {
            return;
        }
        let Some(process) = &mut machine.process else { return };
        process.turns[which as usize] = false;
        let power = machine.power_fails_after_operations;
        let at = machine.fs.operations() + power.map_or(0, |(operations, _)| operations);
        if power.is_some() {
            machine.fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
        }
        let time = Duration::from_micros(self.now_us);
        let again = match which {
            Which::Store => process.local.store.turn(time),
            Which::Hints => process.local.hints.turn(time),
        };
        if let Some((_, crash)) = power {
            if machine.fs.operations() > at {
                self.coverage.count("state: power lost within a turn");
                return self.end(node, Loss::Power(crash));
            }
            machine.fs.set_fault(None);
            machine.power_fails_after_operations = Some((at - machine.fs.operations(), crash));
        }
        let replies = process.local.take_all_replies();
        if let Some(again) = again {
            self.plan(micros(again).max(self.now_us), Happening::Turn { node, life, which });
        }
        self.trace.note(&[self.now_us, 10, node as u64, which as u64, replies.len() as u64]);
        for (id, reply) in replies {
            if self.machines[node].life != life {
                return; // it has ended over one of the replies before
            }
            match reply {
                LocalReply::Store(reply) => {
                    self.count_refusal(&reply);
                    self.applied(node, id, &reply);
                    self.report(node, Event::Store { id, reply });
                }
                LocalReply::Extension(reply) => self.extension_stored(node, id, reply),
            }
        }
        self.check_horizon(node);
    }

    /// A recovering replica has no purge horizon, so it may take in a record whose tombstone it has purged before. It does not
    /// vote until the other owners have deleted that record again.
    fn excuse_purged(&mut self, node: usize, process: &Process, key: &Key) {
        let answered_for = &mut self.machines[node].answered_for;
        let store = &process.local.store;
        if answered_for.get(key).is_some_and(|version| version.timestamp < store.horizon())
            && process.node.recovery().is_some()
            && matches!(store.get(key), Ok(None))
        {
            answered_for.remove(key);
        }
    }

    /// A replica that has answered for a version holds it or a greater one from then on.
    pub(super) fn applied(&mut self, node: usize, id: u64, reply: &StoreReply) {
        let machine = &mut self.machines[node];
        let Some((key, applied, promised)) = machine.applying.remove(&id) else { return };
        let answered = match reply {
            StoreReply::Applied(PutOutcome::Stored) => applied,
            StoreReply::Applied(PutOutcome::Superseded(version)) => *version,
            _ => return,
        };
        let Some(process) = machine.process.as_ref() else { return };
        if let Some(promised) = promised
            && matches!(reply, StoreReply::Applied(PutOutcome::Stored))
            && applied < promised
            && promised.timestamp >= process.local.store.horizon()
            && machine.answered_for.get(&key) < Some(&applied)
        {
            let node = name(node);
            let what = format!("[promise] {node} accepts {applied}, and has promised {promised}");
            return self.breaks_about(&key, what);
        }
        let before = machine.answered_for.get(&key).copied();
        let held = match process.local.store.get(&key) {
            Ok(record) => record.map(|record| record.version),
            // The disk has failed, or the record was not read since its frame was damaged.
            Err(ReadError::Io(_)) => before.max(Some(answered)),
            Err(_) if machine.damaged => before.max(Some(answered)),
            Err(_) => None,
        };
        let horizon = process.local.store.horizon();
        let is_forgotten = before.max(Some(answered)).is_some_and(|it| it.timestamp < horizon);
        if is_forgotten && held.is_none() {
            machine.answered_for.remove(&key);
            return;
        }
        if held < before || held.is_none() {
            let node = name(node);
            let what = format!("[held] {node} held {before:?} of {key:?} and now {held:?}");
            return self.breaks_about(&key, what);
        }
        if let Some(held) = held {
            machine.answered_for.insert(key, held);
        }
    }

    pub(super) fn plan_turn(&mut self, node: usize, which: Which) {
        let Some(mut process) = self.machines[node].process.take() else { return };
        self.plan_turn_of(node, &mut process.turns, which);
        self.machines[node].process = Some(process);
    }

    pub(super) fn plan_turn_of(&mut self, node: usize, turns: &mut [bool; 2], which: Which) {
        if std::mem::replace(&mut turns[which as usize], true) {
            return;
        }
        let mut takes = self.disk.span(self.options.sync_time) * self.machines[node].slowness;
        if self.disk.chance(self.options.slow_turn) {
            self.coverage.count("fault: slow disk");
            takes += self.disk.span(Duration::from_secs(1)).min(Duration::from_secs(5));
        }
        let life = self.machines[node].life;
        let at_us = self.now_us + 20 + micros(takes);
        self.plan(at_us, Happening::Turn { node, life, which });
    }

    pub(super) fn plan_wake(&mut self, node: usize) {
        let (origin, now_us) = (self.origin, self.now_us);
        let machine = &mut self.machines[node];
        let life = machine.life;
        let Some(process) = &mut machine.process else { return };
        let Some(wake) = process.node.next_wake() else { return };
        let at_us = rounded_up(wake.saturating_duration_since(origin)).max(now_us);
        if process.wake_us.is_none_or(|planned_us| at_us < planned_us) {
            process.wake_us = Some(at_us);
            self.plan(at_us, Happening::Wake { node, life });
        }
    }
}

/// Rounds up: a node that is woken too early would set the same timer again at once.
fn rounded_up(span: Duration) -> u64 {
    micros(span) + u64::from(!span.subsec_nanos().is_multiple_of(1000))
}

/// What is told before a message. Messages may be lost here, so each one names its epoch.
fn facts_before(node: &mut Node, message: &Message, now: Now) -> Option<Facts> {
    let facts = node.facts_before(message, now);
    if node.epoch() == 0 {
        return facts;
    }
    let mut facts = facts.unwrap_or_default();
    facts.epoch = Some(node.epoch());
    Some(facts)
}
