//! The end of a run with collections: they are read once more and then deleted, and their pages must go.

use quorate_node::{Command, WriteCommand};

use super::Run;
use crate::{Random, options};

impl Run {
    pub(super) fn finish_collections(&mut self) {
        if !self.settings.has_collections {
            return;
        }
        while self.world.broken().is_empty()
            && self.actors.collections.read_final_state(&mut self.world)
        {
            self.wait_for(Self::open_request);
        }
        self.wait_for(|run| run.world.unused_tree_key());
        if self.actors.collections.keeps_keys() {
            return;
        }
        let mut random = Random::stream(self.scenario.seed, "last deletes");
        for key in self.world.collection_keys() {
            let mut delete = WriteCommand::new(key, None);
            delete.options = options::atomic(false, self.scenario.timeout, &mut random);
            let node = *random.pick(&self.world.members());
            self.world.submit(node, Command::Write(delete));
            self.world.run_until_answered();
        }
        self.wait_for(|run| run.world.unused_tree_key());
    }
}
