//! The driver: passes inputs to a node, executes its outputs, and wakes it.

use std::{cell::Cell, time::Duration};

use quorate_node::{EvaluationJob, Input, Output, PeerMessage};

use super::{World, agenda::Happening, name};
use crate::{
    actors::updates::Scripts,
    network::{Way, micros},
    process::Process,
};

/// The lag of an event loop on a machine of normal speed.
const NORMAL_LAG: Duration = Duration::from_micros(500);

impl World {
    /// Passes an input to a node, if it is running, and executes the outputs.
    pub(super) fn input(&mut self, node: usize, input: Input) {
        self.drive(node, Some(input));
    }

    /// Like [`input`](Self::input); with `None` it executes the outputs that a node has after its start.
    pub(super) fn drive(&mut self, node: usize, input: Option<Input>) {
        self.observe_health(node);
        // Take the process out of its machine during the call, so that the rest of the world can be borrowed.
        let Some(mut process) = self.machines[node].process.take() else { return };
        self.note_clock(node);
        let answered_fast = process.node.answered_on_fast_path();
        if let Some(input) = input {
            self.note_hint_request(node, &input);
            self.handle(node, &mut process, input);
        }
        let mut crash = None;
        while let Some(output) = process.node.poll_output() {
            if let Some((left, loss)) = &mut self.machines[node].ends_after_actions {
                if *left == 0 {
                    crash = Some(*loss);
                    break;
                }
                *left -= 1;
            }
            self.execute(node, &mut process, output);
        }
        if process.node.answered_on_fast_path() > answered_fast {
            self.coverage.count("state: request on the fast path");
        }
        self.observe_links(node);
        self.check_hint_bytes(node, &mut process);
        let renewal = process.renewal;
        self.machines[node].process = Some(process);
        if let Some(above) = renewal {
            self.renew(node, above);
        } else if let Some(loss) = crash {
            self.coverage.count("state: crash between two actions");
            self.end(node, loss);
        } else {
            self.plan_wake(node);
            self.execute_verdicts(node);
        }
    }

    /// Passes an input to a node whose outputs are being executed.
    pub(super) fn handle(&mut self, node: usize, process: &mut Process, input: Input) {
        self.count_variant(input.variant());
        self.handle_observed(node, &mut process.node, input);
        process.node.verify();
    }

    fn execute(&mut self, node: usize, process: &mut Process, output: Output) {
        self.note_undelivered(node, &output);
        self.note_plain_write(&output);
        self.note_vote(&output);
        match output {
            Output::Send { to, envelope } => {
                let connection = self.number_of(to).and_then(|to| self.network.dialled(node, to));
                if let Some(connection) = connection {
                    self.transmit(connection, Way::ToAcceptor, &envelope);
                } else if let PeerMessage::Request { id, .. } = envelope.message {
                    self.handle(node, process, Input::Unsent { to, id });
                }
            }
            Output::Respond { via, envelope } => {
                self.note_hint_response(node, via, &envelope.message);
                self.transmit(via, Way::ToDialer, &envelope);
            }
            Output::Store { id, op } => self.execute_store_op(node, process, id, op),
            Output::Evaluate(job) if self.meter.is_some() => {
                let life = self.machines[node].life;
                self.plan(self.now_us, Happening::Evaluate { node, life, job });
            }
            Output::Evaluate(job) => {
                // A transaction can run several times, and keeps other keys locked meanwhile.
                let slow_us = if job.redis_key().is_some() { 300_000 } else { 60_000 };
                let longest_us = if self.disk.chance(0.1) { slow_us } else { 2_000 };
                let at_us = self.now_us + self.disk.below(longest_us);
                let life = self.machines[node].life;
                self.availability.note_script(job.redis_key(), self.now_us..at_us);
                self.plan(at_us, Happening::Evaluate { node, life, job });
            }
            Output::Reply { request, reply } => {
                if process.node.counts_reply(request) {
                    self.plan_reply_read(node, request);
                }
                self.replied(node, request, *reply);
            }
            Output::Deliver { subscribers, delivery } => {
                self.deliver(node, &process.node, &subscribers, &delivery);
            }
            Output::Verdict(verdict) => process.verdicts.push_back(verdict),
            Output::EpochAdopted(epoch) => self.adopted(node, epoch),
            Output::Renew { above, why } => {
                self.remark(|| format!("{} starts a new incarnation: {why}", name(node)));
                process.renewal = Some(above);
            }
            other => self.breaks(format!("the simulator cannot execute {other:?}")),
        }
    }

    /// Runs a job of the node. Some jobs are so slow that they leave operations to the next round.
    pub(super) fn evaluate(&mut self, node: usize, life: u64, job: EvaluationJob) {
        if self.machines[node].life == life {
            let is_slow = self.meter.is_none() && self.disk.chance(0.3);
            let step = Duration::from_millis(if is_slow { 30 } else { 0 });
            let elapsed = Cell::new(Duration::ZERO);
            let evaluated = job.run(Some(&Scripts), &|| elapsed.replace(elapsed.get() + step));
            self.input(node, Input::Evaluated(Box::new(evaluated)));
        }
    }

    fn check_hint_bytes(&mut self, node: usize, process: &mut Process) {
        let used = process.node.hints().used_bytes();
        let limit = process.max_hint_bytes;
        process.max_hint_bytes = limit.min(used.max(self.machines[node].options.hint_max_bytes));
        if used > limit {
            let node = name(node);
            self.breaks(format!("[bounds] {node} has {used} bytes of hints; the limit is {limit}"));
        }
    }

    pub(super) fn wake(&mut self, node: usize, life: u64) {
        let machine = &mut self.machines[node];
        if let Some(process) = machine.process.as_mut().filter(|_| machine.life == life)
            && process.wake_us.is_some_and(|at_us| at_us <= self.now_us)
        {
            process.wake_us = None;
            let lag = process.node.is_busy().then(|| NORMAL_LAG * machine.slowness);
            self.trace.note(&[self.now_us, 4, node as u64]);
            self.input(node, Input::Woken);
            if let Some(by) = lag {
                self.input(node, Input::Lagged { by });
            }
        }
    }

    fn plan_wake(&mut self, node: usize) {
        let origin = self.origin;
        let now_us = self.now_us;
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

/// Rounds up to microseconds: a node that is woken too early would set the same timer again at once.
fn rounded_up(duration: Duration) -> u64 {
    micros(duration) + u64::from(!duration.subsec_nanos().is_multiple_of(1000))
}
