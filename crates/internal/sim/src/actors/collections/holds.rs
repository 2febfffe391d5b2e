//! A tool that holds trees, as an export does. The [pages](crate::world::pages) of the root that it then reads must stay.

use std::{collections::BTreeSet, time::Duration};

use quorate_node::{
    Command, Expiry, ReadCommand, Reply, WriteCommand,
    internal::{RootRead, TreeKey},
};
use quorate_record::Key;
use quorate_tree::{Root, TreeId};

use crate::{CommandResult, Deadline, Random, World, options};

const TTLS_MS: [u64; 3] = [500, 1_500, 3_000];

#[derive(Default)]
pub(super) struct Holder {
    /// The open request, and the key of the root.
    open: Option<(u64, Key, Stage)>,
    /// The trees that have had a hold. A late or a shorter one would end another.
    held: BTreeSet<TreeId>,
}

enum Stage {
    Finding,
    Holding(TreeId, u64),
    Reading(TreeId, u64),
}

impl Holder {
    pub(super) const fn is_idle(&self) -> bool {
        self.open.is_none()
    }

    pub(super) fn start(
        &mut self,
        key: Key,
        timeout: Duration,
        world: &mut World,
        random: &mut Random,
    ) {
        self.open = Some((submit(read_root(&key), timeout, world, random), key, Stage::Finding));
    }

    /// Returns whether it has sent this command.
    pub(super) fn take_result(
        &mut self,
        result: &CommandResult,
        timeout: Duration,
        world: &mut World,
        random: &mut Random,
    ) -> bool {
        let Some((_, key, stage)) = self.open.take_if(|it| it.0 == result.request) else {
            return false;
        };
        world.check_accepted_as_valid(result);
        let root = match &result.reply {
            Ok(Reply::Read(read)) => read.receipt.found.as_ref().and_then(|it| it.value.clone()),
            _ => None,
        };
        let root = root.and_then(|it| Root::decode(it).ok());
        let (command, stage) = match (stage, root.as_ref().and_then(Root::tree)) {
            (Stage::Finding, Some(tree)) if self.held.insert(tree) => {
                let expires_ms = world.true_ms() + random.pick(&TTLS_MS);
                let mut write = WriteCommand::new(TreeKey::Hold(tree).key(), Some("held".into()));
                write.expiry = Some(Expiry::AtMs(expires_ms));
                (Command::Write(write), Stage::Holding(tree, expires_ms))
            }
            (Stage::Holding(tree, expires_ms), _)
                if matches!(result.reply, Ok(Reply::Written(_))) =>
            {
                (read_root(&key), Stage::Reading(tree, expires_ms))
            }
            (Stage::Reading(held, expires_ms), Some(tree)) if held == tree => {
                world.require_held_pages(&root.expect("it has a tree"), expires_ms);
                return true;
            }
            _ => return true,
        };
        self.open = Some((submit(command, timeout, world, random), key, stage));
        true
    }
}

fn read_root(key: &Key) -> Command {
    let mut read = ReadCommand::new(key.clone());
    read.of_root = RootRead::Stored;
    Command::Read(read)
}

fn submit(mut command: Command, timeout: Duration, world: &mut World, random: &mut Random) -> u64 {
    *command.options_mut().expect("it is a client's") = options::atomic(false, timeout, random);
    let node = *random.pick(&world.members());
    world.submit_with_deadline(node, command, Deadline::after(timeout))
}
