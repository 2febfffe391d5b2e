//! The files of a follower, and the states that they restore.

use std::collections::{BTreeMap, BTreeSet};

use quorate_history::{
    Batch, Catalog, Chain, HistoryRecords, KeyState, OpenLocks, Plan, Retention, merge,
};
use quorate_record::{Key, Record, Sibling, Timestamp};

use super::ledger::{self, Ledger};
use crate::{World, describe::describe_key, exceptions::archive::DifferingKey};

/// The values of the keys that have any.
pub(super) type State = BTreeMap<Key, Vec<Sibling>>;

/// A value that expires within this time may be gone from an export.
const EXPIRY_MARGIN_MS: u64 = 30_000;

pub(super) struct Archive {
    catalog: Catalog,
    keep: Option<Retention>,
    /// Selects the keys whose states are kept for the checks.
    is_checked: fn(&Key) -> bool,
    files: BTreeMap<u64, Vec<(Key, Record)>>,
    bases: BTreeMap<u64, State>,
    /// When the first file of each chain was saved, by the chain's first base.
    chains_us: BTreeMap<u64, u64>,
    chain_us: u64,
    /// The `since` of the latest chain's first file.
    chain_since: Timestamp,
    seconds: BTreeSet<u64>,
    pub(super) restored: Vec<Restored>,
}

/// The checked keys below one version.
pub(super) struct Restored {
    /// The Unix time, if that version begins a second. Otherwise only the transactions were restored.
    pub(super) at_s: Option<u64>,
    pub(super) cut: Timestamp,
    /// When the first file of the chain was saved.
    pub(super) chain_us: u64,
    pub(super) state: State,
}

impl Archive {
    pub(super) fn new(keep: Option<Retention>, is_checked: fn(&Key) -> bool) -> Self {
        let (catalog, files, bases, chains_us, seconds, restored) = Default::default();
        let (chain_us, chain_since) = Default::default();
        Self {
            catalog,
            keep,
            is_checked,
            files,
            bases,
            chains_us,
            chain_us,
            chain_since,
            seconds,
            restored,
        }
    }

    /// What a follower continues with after a restart.
    pub(super) fn saved_state(&self) -> (Option<Chain>, Option<Timestamp>) {
        (
            self.catalog.last().map(|it| it.chain.clone()),
            self.catalog.current_base().map(|it| it.end),
        )
    }

    pub(super) fn latest_s(&self) -> Option<u64> {
        self.catalog.spans().last().map(|span| span.to_s)
    }

    /// Adds a file, and restores the seconds that it completes, with only the files so far.
    pub(super) fn save(&mut self, batch: &Batch, exported: &mut State, world: &mut World) {
        let number = self.catalog.last().map_or(1, |last| last.number + 1);
        self.catalog.add(self.catalog.header_for(number, batch, self.keep));
        let records =
            HistoryRecords(batch.records.clone()).map(|it| it.expect("a batch is intact"));
        self.files.insert(number, records.map(|(key, record, _)| (key, record)).collect());
        if batch.is_first {
            self.chain_us = world.now_us();
            self.chain_since = batch.chain.since;
        }
        if batch.base.is_some() {
            world.coverage().count("state: base taken");
            self.bases.insert(number, std::mem::take(exported));
            self.chains_us.insert(number, self.chain_us);
        }
        self.catalog.take_retired();
        for at_s in self.restorable() {
            if self.seconds.insert(at_s) {
                world.coverage().count("state: second restored");
                self.restore(at_s, true);
            }
        }
    }

    /// Restores every second again, with the later files and bases too.
    pub(super) fn restore_again(&mut self, world: &mut World) {
        world.coverage().count("state: archive checked");
        self.restorable().into_iter().for_each(|at_s| self.restore(at_s, false));
    }

    pub(super) fn judge(&self, ledger: &Ledger, world: &mut World) {
        let violation =
            self.restored.iter().find_map(|it| Some((it, ledger.check(it, world).err()?)));
        if let Some((Restored { at_s, cut, .. }, what)) = violation {
            world.breaks(format!("[restored] at {at_s:?}, below {cut:?}: {what}"));
        }
    }

    /// Checks that the last second has the values of an export. Nothing has been written since.
    pub(super) fn compare_with(&self, exported: &State, may_lose_copies: bool, world: &mut World) {
        let Some(plan) = self.latest_s().and_then(|at_s| self.catalog.plan(&[at_s]).ok()) else {
            return;
        };
        let restored = self.state(&plan, plan.cuts[0], |_| true);
        let until_ms = world.clock_range_ms().1 + EXPIRY_MARGIN_MS;
        let lasting = |state: &State, key| -> Vec<Sibling> {
            let values = state.get(key).into_iter().flatten();
            values.filter(|it| it.expires_ms.is_none_or(|ms| ms > until_ms)).cloned().collect()
        };
        let keys = restored.keys().chain(exported.keys());
        for key in keys.filter(|key| lasting(&restored, *key) != lasting(exported, *key)) {
            let mut missing = lasting(exported, key);
            missing.retain(|it| !lasting(&restored, key).contains(it));
            let difference = DifferingKey {
                may_lose_copies,
                has_lost_write: self.has_lost_write(&plan, key, world),
                missing: missing.iter().map(|it| it.version).collect(),
                last_acknowledged: world.last_acknowledged(key),
                chain_since: self.chain_since,
            };
            if let Some(exception) = difference.exception() {
                world.coverage().count(exception.name());
                continue;
            }
            let versions = |state| {
                lasting(state, key).iter().map(|it| it.version.to_string()).collect::<Vec<_>>()
            };
            return world.breaks(format!(
                "[restored] in the end, {} has {:?} in the archive, and {:?} in an export",
                describe_key(key),
                versions(&restored),
                versions(exported)
            ));
        }
    }

    /// Whether the archive has a write of this key that no member has. Other checks show that it was not acknowledged.
    fn has_lost_write(&self, plan: &Plan, key: &Key, world: &World) -> bool {
        let stored = world.members().into_iter().flat_map(|node| world.records(node));
        let stored = stored.filter(|(it, _)| it == key).map(|(_, record)| record).reduce(merge);
        self.records(plan).filter(|(it, _)| it == key).any(|(_, archived)| {
            stored.as_ref().is_none_or(|it| merge(it.clone(), archived.clone()) != *it)
        })
    }

    fn restorable(&self) -> Vec<u64> {
        self.catalog.spans().iter().flat_map(|span| span.from_s..=span.to_s).collect()
    }

    /// Transactions must be whole below any version. Few are open at a whole second, so the versions in between are tried too.
    fn restore(&mut self, at_s: u64, tries_versions: bool) {
        let plan = self.catalog.plan(&[at_s]).expect("it is restorable");
        let cut = plan.cuts[0];
        let chain_us = self.chains_us[&plan.base.number];
        let state = self.state(&plan, cut, self.is_checked);
        self.restored.push(Restored { at_s: Some(at_s), cut, chain_us, state });

        let earliest = Timestamp::from_wall_ms(cut.wall_ms() - 1_000).max(plan.base.end);
        let versions =
            self.records(&plan).filter(|(key, _)| tries_versions && ledger::is_account(key));
        let versions = versions.flat_map(|(_, record)| [record.version, record.name()]);
        let cuts: BTreeSet<_> = versions
            .map(|it| it.timestamp.next())
            .filter(|it| earliest < *it && *it < cut)
            .collect();
        for cut in cuts {
            let state = self.state(&plan, cut, ledger::is_account);
            self.restored.push(Restored { at_s: None, cut, chain_us, state });
        }
    }

    fn records<'a>(&'a self, plan: &'a Plan) -> impl Iterator<Item = &'a (Key, Record)> {
        plan.files.iter().flat_map(|number| &self.files[number])
    }

    fn state(&self, plan: &Plan, cut: Timestamp, is_wanted: fn(&Key) -> bool) -> State {
        let base = self.bases[&plan.base.number].iter().filter(|(key, _)| is_wanted(key));
        let mut keys: BTreeMap<&Key, KeyState> = base
            .map(|(key, values)| (key, KeyState { base: values.clone(), record: None }))
            .collect();
        for (key, record) in self.records(plan) {
            if (plan.base.since..cut).contains(&record.version.timestamp) && is_wanted(key) {
                keys.entry(key).or_default().add(record.clone());
            }
        }
        let mut locks = OpenLocks::new(cut);
        keys.values().filter_map(KeyState::lock).for_each(|lock| locks.add_lock(&lock));
        if !locks.is_empty() {
            self.records(plan).for_each(|(key, record)| locks.add_journal(key, record));
        }
        let values = keys.into_iter().map(|(key, mut state)| {
            locks.resolve(key, &mut state);
            (key.clone(), state.values())
        });
        values.filter(|(_, values)| !values.is_empty()).collect()
    }
}
