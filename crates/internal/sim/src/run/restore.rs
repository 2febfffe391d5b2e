//! Simulates losing a whole cluster, and restoring it from node backups of different ages.
//!
//! Nodes are backed up at random times during layout changes, and restored in a random order. No node may count toward quorums
//! before the last member has started, and no quorum may miss a write that preceded the backups. The restored cluster must then
//! complete another layout change while faults are injected.

use std::time::Duration;

use quorate_layout::RestoreWait;
use quorate_node::{Command, Replicas, Reply, WriteCommand};
use quorate_record::{Key, NodeId};

use super::Run;
use crate::{Random, World, name};

/// The keys that are written before the first backup and never again, so they must survive.
const KEPT_PREFIX: &str = "plain-kept";
const KEPT_KEYS: usize = 24;
/// Long enough for restored nodes to find each other, and to recover if they may.
const RECOVERY: Duration = Duration::from_secs(8);

pub(super) fn write_kept_keys(world: &mut World) {
    for number in 0..KEPT_KEYS {
        let key = Key::new(format!("{KEPT_PREFIX}{number}")).expect("a short key");
        let mut write = WriteCommand::new(key.clone(), Some("kept".into()));
        write.options.w = Some(Replicas::All);
        write.options.sloppy = Some(false);
        let request = world.submit(0, Command::Write(write));
        world.run_until_answered();
        if let Some(Ok(Reply::Written(written))) = world.take_result(request).map(|it| it.reply) {
            world.require(key, written.receipt.version, true);
        }
    }
}

fn is_kept(key: &Key) -> bool {
    key.as_bytes().starts_with(KEPT_PREFIX.as_bytes())
}

impl Run {
    /// Loses all disks, and restores the cluster. Checks that it keeps every write that preceded the backups, and that its layout
    /// can change again under faults.
    pub(super) fn restore(&mut self) {
        if !self.world.broken().is_empty() {
            return;
        }
        let are_current = self.actors.backups.is_empty();
        let backups = self.actors.backups.complete(&mut self.world);
        let epochs = self.world.restore_all(&backups, is_kept);
        self.start_restored_nodes(&epochs);
        while self.skip_outdated_backups(are_current) {}
        self.settle();
        self.run_again();
    }

    /// Starts the machines in a random order. One member is late, and the others must wait for it. `epochs` has the epoch of
    /// each machine's backup.
    fn start_restored_nodes(&mut self, epochs: &[u64]) {
        let mut random = Random::stream(self.scenario.seed, "restore");
        let world = &self.world;
        // The others cannot wait for a node that joined after all of their backups. They would continue the older epoch and
        // abandon the one that added it (`docs/design/archives.md`).
        let is_awaited = |late: &usize| {
            let others = (0..world.nodes()).filter(|node| node != late).map(|node| epochs[node]);
            others.max().is_some_and(|epoch| world.epoch(epoch).is_member(name(*late)))
        };
        let members = world.members();
        let picked = *random.pick(&members);
        let late = [picked].into_iter().chain(members).find(is_awaited).unwrap_or(picked);
        let mut order: Vec<usize> = (0..world.nodes()).filter(|node| *node != late).collect();
        random.shuffle(&mut order);
        for node in order {
            self.world.start_all([node]);
            self.run_for(random.span(Duration::from_millis(300)));
        }
        self.run_for(random.between(Duration::ZERO, RECOVERY));
        let world = &mut self.world;
        // A node that a change is adding has no vote to recover, and is never a quorum by itself.
        let is_voter = |node| world.latest().is_some_and(|epoch| epoch.is_voter(name(node)));
        let counts = |node: &usize| is_voter(*node) && world.votes_in_latest_epoch(*node);
        if world.latest_epoch() > 0 && world.members().iter().any(counts) {
            world.breaks("[restored] a node counts before all members were restored".to_owned());
        }
        world.start_all([late]);
        self.run_for(RECOVERY);
    }

    /// If the cluster waits because some backups are too old, gives up their data, as an operator would with `quorate gone`.
    /// Returns whether it did.
    fn skip_outdated_backups(&mut self, are_current: bool) -> bool {
        let world = &mut self.world;
        let outdated = |node| match world.node(node)?.layout()?.restore_wait? {
            RestoreWait::Outdated(nodes) => Some(nodes),
            _ => None,
        };
        let members = world.members();
        let outdated: Vec<NodeId> =
            members.iter().copied().find_map(outdated).into_iter().flatten().collect();
        if outdated.is_empty() || !world.broken().is_empty() {
            return false;
        }
        if are_current {
            world.breaks(format!("[restored] current backups are rejected: {outdated:?}"));
        }
        world.retain_acknowledged(|_| false);
        for (node, gone) in
            members.iter().flat_map(|node| outdated.iter().map(move |it| (*node, *it)))
        {
            let _ = world.execute_now(node, Command::DeclareGone(gone)); // `settle` checks the effect
        }
        self.run_for(Duration::from_secs(2));
        true
    }
}
