//! An extra process: either a duplicate of a node, running on a copy of its disk, or a node of another cluster.

use std::path::Path;

use quorate_storage::{ClusterNote, fault::FaultFs, fs::create_dir_durably};

use super::{World, name};
use crate::{Loss, machine::Machine, process::DATA_DIR};

impl World {
    /// Starts a duplicate process of a node on `files`, replacing any earlier extra process. The duplicate receives
    /// half of the node's commands.
    pub(crate) fn start_extra(&mut self, node: usize, files: FaultFs) {
        let extra = self.nodes();
        self.end_extra();
        self.machines.truncate(extra);
        let machine = &self.machines[node];
        let mut machine = Machine::new(machine.id, machine.files, machine.options.clone());
        machine.clock.set_ahead(self.clock_ahead_us(node), self.now_us);
        machine.replace_disk(files);
        // Use a greater generation than earlier extra processes had, so that events scheduled for them do not affect
        // this one.
        machine.life = self.planned;
        self.machines.push(machine);
        self.remark(|| format!("{} is another process of {}", name(extra), name(node)));
        self.start_all([extra]);
    }

    /// Starts a node of another cluster that has the id of `node`.
    pub(crate) fn start_stranger(&mut self, node: usize) {
        let files = FaultFs::new();
        let dir = Path::new(DATA_DIR);
        create_dir_durably(&files, dir)
            .and_then(|()| ClusterNote { id: u64::MAX, is_confirmed: true }.write(&files, dir))
            .expect("a new disk works");
        self.start_extra(node, files);
    }

    /// Ends the extra process, if there is one.
    pub(crate) fn end_extra(&mut self) {
        if self.machines.len() > self.nodes() {
            self.end(self.nodes(), Loss::Process);
        }
    }

    /// Whether an extra process is running.
    pub(crate) fn has_extra(&self) -> bool {
        self.machines.get(self.nodes()).is_some_and(|machine| machine.process.is_some())
    }

    /// Whether an extra process with the id of this node is running.
    pub(super) fn has_extra_of(&self, node: usize) -> bool {
        self.has_extra() && self.machines[self.nodes()].id == name(node)
    }

    /// Whether a duplicate process of this node is running that no peer has rejected yet. If the original ended now,
    /// the duplicate would look like a restart, although its files may be older.
    pub(crate) fn has_unnoticed_copy(&self, node: usize) -> bool {
        let extra = self.machines.get(self.nodes());
        extra.filter(|extra| extra.id == name(node)).is_some_and(|extra| {
            extra.process.as_ref().is_some_and(|process| process.node.rival().is_none())
        })
    }

    /// The machine that receives a command for this node.
    pub(super) fn entrance(&self, node: usize, request: u64) -> usize {
        if self.has_extra_of(node) && request.is_multiple_of(2) { self.nodes() } else { node }
    }

    /// Whether a machine dials another one. No node knows the address of the extra process.
    pub(super) fn dials(&self, from: usize, to: usize) -> bool {
        to < self.nodes() && self.machines[from].id != self.machines[to].id
    }
}
