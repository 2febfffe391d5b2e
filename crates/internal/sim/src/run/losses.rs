//! Simulates losing most owners of some keys, while the others have missed recent writes.
//!
//! Homes and roots then go back in time independently. The invariant `pages` checks that every collection that is whole after the
//! recovery stays whole.

use std::time::Duration;

use quorate_node::{
    Command,
    internal::{TreeKey, root_value},
};
use quorate_quorum::Quorum;
use quorate_record::Key;

use super::Run;
use crate::{
    Loss, Random, World,
    actors::collections::{
        PREFIX,
        commands::{elements, transaction, update},
    },
    name,
};

const LISTS: usize = 6;
/// Long enough for nodes to mark others down, and for unlocks and sweeps to end.
const PAUSE: Duration = Duration::from_secs(4);

/// How an operator recovers from the loss of nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Remedy {
    /// They start with empty disks, and each is declared gone on the others.
    Rebuild,
    /// A forced change removes them.
    Remove,
}

impl Run {
    /// Renames lists while some owners of one root or home are down, and then loses its other owners. Afterward each name that
    /// remains may be changed, which must leave the others whole.
    pub(super) fn lose_owners(&mut self) {
        let mut random = Random::stream(self.scenario.seed, "lost owners");
        let names = |prefix: &str| -> Vec<Key> {
            let name =
                |number| Key::new(format!("{PREFIX}-{prefix}{number}")).expect("it is short");
            (0..LISTS).map(name).collect()
        };
        let old_names = names("old");
        let new_names = names("new");
        for key in &old_names {
            self.try_command(update(key, "RPUSH", &elements(0..20)), &mut random);
        }
        self.settle();
        self.run_for(PAUSE);
        let root = random.pick(&old_names);
        let Some(home) = home_of(&self.world, root).filter(|_| self.world.broken().is_empty())
        else {
            return;
        };
        let mut owners = self.world.owners_of(if random.chance(0.5) { root } else { &home });
        random.shuffle(&mut owners);
        let (lost, stale) = owners.split_at(Quorum::majority(owners.len()));
        stale.iter().for_each(|node| self.world.end(*node, Loss::Process));
        for (old, new) in old_names.iter().zip(&new_names) {
            self.try_command(transaction(old, "RENAME", &new.to_string()), &mut random);
        }
        self.run_for(PAUSE);
        self.world.coverage().count("state: owners of a collection lost");
        let remedy = if lost.len() < self.world.members().len() {
            *random.pick(&[Remedy::Rebuild, Remedy::Remove])
        } else {
            Remedy::Rebuild
        };
        self.recover_from_loss(lost, stale, remedy);
        for key in old_names.iter().chain(&new_names) {
            let changes = [("LTRIM", "0 3"), ("DEL", ""), ("PEXPIRE", "1"), ("LLEN", "")];
            let (command, args) = random.pick(&changes);
            self.try_command(update(key, command, args), &mut random);
            self.run_for(random.span(self.world.config.requests.trees.survey_interval / 8));
        }
        if let Remedy::Remove = remedy {
            self.world.start_all(lost.iter().copied());
        }
        self.run_again();
    }

    /// Loses the disks of `lost`, starts the `stale` nodes, and waits until the cluster has recovered.
    pub(crate) fn recover_from_loss(&mut self, lost: &[usize], stale: &[usize], remedy: Remedy) {
        lost.iter().for_each(|node| self.world.lose_disk(*node));
        self.world.retain_acknowledged(|_| false);
        self.world.note_disaster();
        self.world.start_all(stale.iter().copied());
        match remedy {
            Remedy::Rebuild => {
                self.world.start_all(lost.iter().copied());
                self.run_for(PAUSE);
                for (node, gone) in lost.iter().flat_map(|it| lost.iter().map(move |to| (*it, *to)))
                {
                    if node != gone {
                        // `settle` checks the effect.
                        let _ = self.world.execute_now(node, Command::DeclareGone(name(gone)));
                    }
                }
            }
            Remedy::Remove => {
                let mut left = self.world.members();
                left.retain(|node| !lost.contains(node));
                self.force(&left, lost);
            }
        }
        self.settle();
        self.world.audit_pages();
        if self.world.broken().is_empty() && !self.world.knows_current_roots() {
            self.world.breaks("[pages] the invariant is off after the recovery".to_owned());
        }
    }

    /// Runs a command on a random member that is up. It may fail, because the recovery can lose pages.
    fn try_command(&mut self, command: Command, random: &mut Random) {
        let mut nodes = self.world.members();
        nodes.retain(|node| self.world.is_running(*node));
        let request = self.world.submit(*random.pick(&nodes), command);
        self.world.run_until_answered();
        self.world.take_result(request);
    }
}

/// The key of the home of a root's tree.
fn home_of(world: &World, key: &Key) -> Option<Key> {
    let record = world.record(*world.owners_of(key).first()?, key)?;
    Some(TreeKey::Home(root_value(&record)?.root()?.tree()?).key())
}
