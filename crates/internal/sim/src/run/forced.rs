//! Simulates losing a majority of the nodes, and forcing a layout without them.

use std::{collections::BTreeSet, time::Duration};

use quorate_layout::{Grouping, LayoutChange};
use quorate_node::{Command, Reply};
use quorate_quorum::Quorum;
use quorate_record::Key;

use super::Run;
use crate::{Loss, Random, actors::audit, layout, name};

/// How long the remaining nodes may take to mark the lost ones down, and to find the spare machines.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(30);
const RETRY_EVERY: Duration = Duration::from_millis(500);

impl Run {
    /// Loses a majority of the members, possibly during a layout change, and forces a layout. Checks that the cluster keeps every
    /// acknowledged write that a remaining owner had, and that its layout can change again under faults.
    pub(super) fn recover_by_force(&mut self) {
        self.end_faults();
        self.wait_for(|run| run.open_request().or_else(|| audit::lagging_member(&run.world)));
        if !self.world.broken().is_empty() {
            return;
        }
        let mut random = Random::stream(self.scenario.seed, "lost majority");
        let epoch = self.world.epoch(self.world.latest_epoch());
        let (mut voters, mut spare): (Vec<usize>, Vec<usize>) =
            (0..self.world.nodes()).partition(|node| epoch.before.has(name(*node)));
        random.shuffle(&mut voters);
        let (lost, left) = voters.split_at(Quorum::majority(voters.len()));
        spare.retain(|node| !epoch.is_member(name(*node)) && random.chance(0.7));
        if epoch.is_changing() {
            self.world.coverage().count("state: majority lost during a layout change");
        }
        self.lose(lost);
        spare.iter().for_each(|node| self.world.lose_disk(*node));
        self.world.start_all(spare.iter().copied());
        self.force(&[left, &spare].concat(), lost);
        self.settle();

        lost.iter().for_each(|node| self.world.lose_disk(*node));
        self.world.start_all(lost.iter().copied());
        self.run_again();
    }

    /// Ends these nodes, and stops requiring the writes that no other owner has.
    fn lose(&mut self, lost: &[usize]) {
        let world = &mut self.world;
        let kept = world.required.iter().filter(|(key, acknowledged)| {
            let mut left = world.owners_of(key).into_iter().filter(|it| !lost.contains(it));
            left.any(|owner| {
                acknowledged.at_all.is_some_and(|it| !audit::lacks(world, owner, key, it))
            })
        });
        let kept: BTreeSet<Key> = kept.map(|(key, _)| key.clone()).collect();
        world.retain_acknowledged(|key| kept.contains(key));
        lost.iter().for_each(|node| world.end(*node, Loss::Process));
    }

    /// Requests a layout of `nodes` from the first of them until it accepts.
    pub(super) fn force(&mut self, nodes: &[usize], lost: &[usize]) {
        let after = layout(nodes.iter().copied(), self.scenario.owners.min(nodes.len()));
        let before = &self.world.epoch(self.world.latest_epoch()).before;
        let after = after.regrouped(before, &Grouping::Keep).expect("equal nodes can be grouped");
        let until = self.world.now() + ACCEPTED_WITHIN;
        while self.world.broken().is_empty() {
            let change = LayoutChange::new(self.world.latest_epoch(), after.clone())
                .without(lost.iter().copied().map(name));
            self.world.note_disaster();
            let reply = self.world.execute_now(nodes[0], Command::ForceLayout(Box::new(change)));
            self.run_for(RETRY_EVERY);
            if reply == Ok(Reply::Layout(Ok(()))) {
                return self.world.coverage().count("state: layout forced");
            }
            if self.world.now() >= until {
                self.world.breaks(format!("[ends] a forced layout is rejected: {reply:?}"));
            }
        }
    }
}
