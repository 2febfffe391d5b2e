//! An export: lists the keys of the nodes' stores, and reads each with a quorum.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::{Command, Consistency, ReadCommand, Replicas, Reply};
use quorate_quorum::Quorum;
use quorate_record::Key;

use super::State;
use crate::{CommandResult, Random, World};

const READS_AT_ONCE: usize = 24;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Export {
    /// The keys that are left, each with the pause before its read; `None` if they could not be listed.
    keys: Option<Vec<(Key, Duration)>>,
    open: BTreeMap<u64, Key>,
    values: State,
    /// Whether a majority may miss a write, so that all owners are read.
    reads_all: bool,
}

impl Export {
    pub(super) fn start(world: &World, random: &mut Random) -> Self {
        let members = world.members().into_iter().filter(|it| !world.is_suspended(*it));
        let (listed, absent): (Vec<_>, Vec<_>) = members.partition(|it| world.counts(*it));
        let quorum =
            listed.first().and_then(|it| world.node(*it)).map(|it| it.rules().settings().quorum);
        let records = listed.into_iter().flat_map(|node| world.records(node));
        let keys: BTreeSet<Key> =
            records.filter(|(_, it)| !it.is_absent()).map(|(key, _)| key).collect();
        // Some exports take a while, so that keys change between their reads.
        let longest = *random.pick(&[Duration::ZERO, Duration::from_millis(200)]);
        let keys = keys.into_iter().map(|key| (key, random.between(Duration::ZERO, longest)));
        let is_complete = quorum
            .is_some_and(|it| world.count_domains(&absent) < it.w().min(Quorum::majority(it.n())));
        Self {
            keys: is_complete.then(|| keys.collect()),
            open: BTreeMap::new(),
            values: State::new(),
            reads_all: quorum.is_some_and(|it| it.w() < Quorum::majority(it.n())),
        }
    }

    /// Sends further reads. Returns the outcome once the export has ended.
    pub(super) fn poll(&mut self, world: &mut World, random: &mut Random) -> Option<Option<State>> {
        let Some(keys) = &mut self.keys else { return Some(None) };
        while self.open.len() < READS_AT_ONCE
            && let Some((key, pause)) = keys.pop()
        {
            let mut read = ReadCommand::new(key.clone());
            read.siblings = true;
            read.options.consistency = Some(Consistency::Quorum);
            read.options.r = self.reads_all.then_some(Replicas::All);
            let node = *random.pick(&world.members());
            self.open.insert(world.submit_after(pause, node, Command::Read(read), None), key);
        }
        self.open.is_empty().then(|| Some(std::mem::take(&mut self.values)))
    }

    /// Returns whether the result belongs to this export.
    pub(super) fn take_result(&mut self, result: &CommandResult) -> bool {
        let Some(key) = self.open.remove(&result.request) else { return false };
        match &result.reply {
            Ok(Reply::Read(read)) => {
                let values = read.siblings.as_ref().map(|it| it.values.clone());
                self.values.extend(values.filter(|it| !it.is_empty()).map(|it| (key, it)));
            }
            _ => self.keys.iter_mut().for_each(|keys| keys.push((key.clone(), RETRY_PAUSE))),
        }
        true
    }
}
