//! Nodes that join and leave.
//!
//! Only worlds with [changes of the layout](World::change_layouts) have them. In all others the nodes are what they are.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

use quorate_layout::{ChangeError, Epoch, EpochState, Layout, LayoutChange, LayoutNode, Placement};
use quorate_local::Local;
use quorate_node::{ExtensionStoreReply, ExtensionStoreRequest, Refusal};
use quorate_record::{Key, NodeId, Version, Writer};
use quorate_ring::{Ring, RingNode};
use quorate_storage::LayoutFile;

use super::{World, name};

const DATA_DIR: &str = "/data";

/// What a world knows of the layout of its cluster.
#[derive(Default)]
pub(super) struct Layouts {
    /// All epochs that some node has adopted.
    decided: BTreeMap<u64, Decided>,
    /// Whether members that lose their disks ask another one for the epoch.
    has_join_option: bool,
    /// The latest epoch that each machine has adopted with its present disk.
    adopted: BTreeMap<usize, u64>,
    /// The latest epoch that each node has had on any disk.
    recorded: BTreeMap<NodeId, u64>,
    /// For which epochs which incarnations were filled.
    filled: BTreeSet<(u64, Writer)>,
    /// Which machines have promised a version; `None` once a record was sent under it.
    promised_by: BTreeMap<Version, Option<Vec<usize>>>,
}

struct Decided {
    epoch: Arc<Epoch>,
    placement: Placement,
}

impl Decided {
    fn new(epoch: Arc<Epoch>) -> Self {
        Self { placement: Placement::new(&epoch), epoch }
    }

    /// Whether a change that only adds a node moves more than the share of that node.
    fn moves_too_much(&self) -> bool {
        let Epoch { before, after: Some(after), .. } = &*self.epoch else { return false };
        let sizes = |layout: &Layout| (layout.n(), layout.r(), layout.w());
        let only_adds = after.nodes().len() == before.nodes().len() + 1
            && before.nodes().iter().all(|node| after.nodes().contains(node))
            && sizes(before) == sizes(after);
        only_adds && self.placement.receivers().into_iter().any(|node| before.has(node))
    }
}

impl Layouts {
    fn latest(&self) -> &Decided {
        self.decided.values().next_back().expect("there is epoch 0")
    }

    /// A receiver of the change that this epoch ends, which was not filled in the incarnation that the epoch names.
    fn unfilled(&self, epoch: &Epoch) -> Option<NodeId> {
        let change = self.decided.get(&epoch.number.checked_sub(1)?)?;
        let has_ended = change.epoch.after.as_ref() == Some(&epoch.before);
        change.placement.receivers().into_iter().find(|&node| {
            let incarnation = epoch.incarnations.get(&node).copied().unwrap_or(0);
            has_ended && !self.filled.contains(&(change.epoch.number, Writer { node, incarnation }))
        })
    }
}

impl World {
    /// Has the first so many machines be a cluster of `owners` a key, which others may join. To be called before any node was
    /// started; starts those of the cluster.
    ///
    /// # Panics
    /// If the numbers make no layout.
    pub fn change_layouts(&mut self, first: usize, owners: usize) {
        let founding = Epoch::founding(layout(0..first, owners));
        self.ring = founding.before.ring();
        let decided = BTreeMap::from([(0, Decided::new(Arc::new(founding)))]);
        self.layouts = Some(Layouts { decided, ..Layouts::default() });
        self.are_extended = true;
        for node in 0..first {
            if let Err(error) = self.start(node) {
                self.breaks(format!("{} cannot start on empty files: {error}", name(node)));
            }
        }
    }

    /// The owners in the latest epoch, or before its change.
    pub(super) fn present_ring(&self) -> &Ring<NodeId> {
        self.layouts.as_ref().map_or(&self.ring, |layouts| layouts.latest().placement.before())
    }

    /// The latest epoch that any node has adopted; `None` without changes of the layout.
    #[must_use]
    pub fn latest(&self) -> Option<&Epoch> {
        Some(&self.layouts.as_ref()?.latest().epoch)
    }

    pub(crate) fn latest_epoch(&self) -> u64 {
        self.latest().map_or(0, |epoch| epoch.number)
    }

    /// Has members that lose their disks ask another one for the epoch, as `serve --join` does.
    pub(crate) fn set_join_option(&mut self, is_set: bool) {
        self.layouts.iter_mut().for_each(|layouts| layouts.has_join_option = is_set);
    }

    fn decided(&self, number: u64) -> &Decided {
        &self.layouts.as_ref().expect("the layout of this world changes").decided[&number]
    }

    /// An epoch that some node has adopted.
    pub(crate) fn epoch(&self, number: u64) -> &Epoch {
        &self.decided(number).epoch
    }

    /// The owners of a key in each layout of such an epoch.
    pub(crate) fn owners_in(
        &self,
        epoch: u64,
        key: &Key,
    ) -> impl Iterator<Item = (&Layout, impl Iterator<Item = usize>)> {
        let Decided { epoch, placement } = self.decided(epoch);
        let token = quorate_ring::token(key.as_bytes());
        let after = epoch.after.as_ref().zip(placement.after());
        [(&epoch.before, placement.before())].into_iter().chain(after).map(move |(layout, ring)| {
            (layout, ring.owners_of(token).filter_map(|id| self.number_of(*id)))
        })
    }

    /// Whether a node has to hold a key in the epoch that it is in, without being filled first.
    pub(super) fn is_settled_owner(&self, node: usize, key: &Key) -> bool {
        let owns = |epoch| {
            self.owners_in(epoch, key).take(1).any(|(_, mut owners)| owners.any(|it| it == node))
        };
        self.layouts.is_none() || self.epoch_of_member(node).is_some_and(owns)
    }

    /// The members of the latest epoch.
    pub(crate) fn members(&self) -> Vec<usize> {
        let epoch = self.epoch(self.latest_epoch());
        (0..self.nodes()).filter(|node| epoch.is_member(self.machines[*node].id)).collect()
    }

    /// The epoch of a node that runs and is a member of it.
    pub(crate) fn epoch_of_member(&self, node: usize) -> Option<u64> {
        let number = self.node(node)?.epoch();
        self.epoch(number).is_member(self.machines[node].id).then_some(number)
    }

    /// Whether a node votes in the latest epoch.
    pub(crate) fn is_whole(&self, node: usize) -> bool {
        self.counts(node) && self.epoch_of_member(node) == Some(self.latest_epoch())
    }

    /// Asks a node for a change to this layout.
    ///
    /// # Errors
    /// What the node says; `None` if it does not run.
    pub fn change_layout(
        &mut self,
        node: usize,
        after: Layout,
        lost: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), Option<ChangeError>> {
        let mut outcome = Err(None);
        self.remark(|| format!("an operator asks {} for a change", name(node)));
        self.update(node, |node, now| {
            let change = LayoutChange::new(node.epoch(), after).without(lost);
            outcome = node.change_layout(change, now).map_err(Some);
        });
        outcome
    }

    /// Asks a node to abort the change in progress; says whether it tries to.
    pub fn abort_layout_change(&mut self, node: usize) -> bool {
        let mut is_begun = false;
        self.update(node, |node, now| {
            is_begun = node.abort_layout_change(node.epoch(), now).is_ok();
        });
        is_begun
    }

    /// Has a node that has just started follow the layout, from what is on its disk.
    pub(super) fn follow_layout(&mut self, node: usize) {
        let Some(layouts) = &self.layouts else { return };
        let (id, fs) = (self.machines[node].id, Arc::new(self.machines[node].fs.clone()));
        // A member that has lost its disk asks another one, or knows only its configuration. Other nodes ask, in order to join.
        let (founding, latest) = (self.epoch(0).clone(), &layouts.latest().epoch);
        let first = match (latest.is_member(id), founding.is_member(id)) {
            (true, _) if layouts.has_join_option => EpochState::told(id, Epoch::clone(latest)),
            (true, true) => EpochState::new(founding),
            (true, false) => EpochState::untold(founding),
            (false, _) => EpochState::joining(Epoch::clone(latest)),
        };
        let state = match LayoutFile::open(fs, Path::new(DATA_DIR)) {
            Ok((mut file, content)) => {
                if content.is_none() {
                    drop(file.write(&first.encode())); // as a server does, which goes on if that fails
                }
                self.machines[node].layout_file = Some(file);
                content.map_or(Ok(first), |content| EpochState::decode(&content))
            }
            Err(error) => {
                let node = name(node);
                return self.breaks(format!("{node} cannot read its layout: {error}"));
            }
        };
        match state {
            Ok(state) => self.update(node, |node, now| node.follow_layout(state, None, now)),
            Err(error) => self.breaks(format!("{}: {error}", name(node))),
        }
    }

    pub(super) fn keep_layout(
        &mut self,
        number: usize,
        writer: Writer,
        local: &Local,
        request: ExtensionStoreRequest,
    ) -> ExtensionStoreReply {
        match request {
            ExtensionStoreRequest::KeepLayout { state } => {
                let file = self.machines[number].layout_file.as_mut();
                let is_kept = file.is_some_and(|file| file.write(&state).is_ok());
                // After an error the file may have it all the same.
                if let (Some(layouts), Ok(state)) = (&mut self.layouts, EpochState::decode(&state))
                {
                    layouts.filled.extend(state.filled_for.map(|epoch| (epoch, writer)));
                    let recorded = layouts.recorded.entry(writer.node).or_default();
                    *recorded = state.epoch.number.max(*recorded);
                }
                let kept = if is_kept { Ok(()) } else { Err(Refusal::DiskFull) };
                ExtensionStoreReply::Persisted(kept)
            }
            ExtensionStoreRequest::Forget { ranges, limit } => {
                let machine = &mut self.machines[number];
                let is_kept = |key: &Key| {
                    let token = quorate_ring::token(key.as_bytes());
                    !ranges.iter().any(|range| range.contains(&token))
                };
                machine.answered_for.retain(|key, _| is_kept(key));
                machine.at_risk.retain(|key, _| is_kept(key));
                machine.applying.retain(|_, (key, ..)| is_kept(key));
                machine.promised.retain(|key, _| is_kept(key));
                let forgotten = local.store.forget(&ranges, limit);
                ExtensionStoreReply::Forgotten(forgotten.map_err(|_| Refusal::DiskFull))
            }
            _ => ExtensionStoreReply::Persisted(Err(Refusal::Malformed)),
        }
    }

    /// No two epochs have the same number, and no node goes back to an earlier one.
    pub(super) fn adopted(&mut self, node: usize, epoch: Arc<Epoch>) {
        self.remark(|| {
            format!("{} is in epoch {}: {}", name(node), epoch.number, describe(&epoch))
        });
        self.coverage.count("state: epoch adopted");
        let Some(layouts) = &mut self.layouts else { return };
        let number = epoch.number;
        let before = layouts.adopted.insert(node, number).unwrap_or(0);
        let is_new = !layouts.decided.contains_key(&number);
        let known =
            layouts.decided.entry(number).or_insert_with(|| Decided::new(Arc::clone(&epoch)));
        let (is_other, moves_too_much) = (known.epoch != epoch, is_new && known.moves_too_much());
        if is_new && let Some(receiver) = layouts.unfilled(&epoch) {
            self.breaks(format!(
                "[filled] epoch {number} relies on {receiver}, which was not filled"
            ));
        }
        if is_new {
            self.check_epochs();
        }
        if moves_too_much {
            self.breaks(format!("[share] epoch {number} adds a node, and moves data to others"));
        }
        if is_other {
            self.breaks(format!("[one_epoch] epoch {number} has two documents"));
        }
        if number < before {
            let node = name(node);
            self.breaks(format!("[forward] {node} goes back from epoch {before} to {number}"));
        }
    }

    /// The floor of an epoch is above the purge horizons of all earlier ones, and a removed node may stop only if a majority
    /// of the remaining nodes knows how the change has ended.
    pub(crate) fn check_epochs(&mut self) {
        let Some(layouts) = &self.layouts else { return };
        let broken = (0..self.nodes()).find_map(|number| {
            let (node, id) = (self.node(number)?, self.machines[number].id);
            let next = layouts.decided.get(&(node.epoch() + 1)).map(|next| &next.epoch);
            if let Some(next) = next.filter(|next| next.floor < self.horizon(number)) {
                return Some(format!(
                    "[floor] {id} purges above the floor of epoch {}",
                    next.number
                ));
            }
            if self.epoch_of_member(number).is_some() {
                return None;
            }
            let epoch = node.layout().filter(|status| status.may_stop)?.epoch;
            let knows = |voter: &NodeId| layouts.recorded.get(voter) >= Some(&epoch.number);
            let is_known = 2 * epoch.voters().filter(knows).count() > epoch.voters().count();
            (!is_known)
                .then(|| format!("[stop] {id} may stop, and few know epoch {}", epoch.number))
        });
        if let Some(what) = broken {
            self.breaks(what);
        }
    }

    pub(super) fn note_promise(&mut self, node: usize, version: Version) {
        if let Some(layouts) = &mut self.layouts
            && let Some(nodes) = layouts.promised_by.entry(version).or_insert(Some(Vec::new()))
        {
            nodes.push(node);
        }
    }

    /// A record is sent under a promised version only when a majority of the owners in each layout has promised it.
    pub(super) fn check_promised(&mut self, epoch: u64, key: &Key, version: Version) {
        let promised = self.layouts.as_mut().and_then(|it| it.promised_by.get_mut(&version));
        let Some(nodes) = promised.and_then(Option::take) else { return };
        let has_majorities = self.owners_in(epoch, key).all(|(_, owners)| {
            let (have, have_not): (Vec<_>, Vec<_>) = owners.partition(|it| nodes.contains(it));
            have.len() > have_not.len()
        });
        if !has_majorities {
            self.breaks(format!("[promise] {key} {version} is written on too few promises"));
        }
    }

    /// A machine has other files, so its node may begin with an earlier epoch.
    pub(super) fn forget_epoch(&mut self, node: usize) {
        if let Some(layouts) = &mut self.layouts {
            layouts.adopted.remove(&node);
        }
    }
}

fn describe(epoch: &Epoch) -> String {
    let layouts = [&epoch.before].into_iter().chain(&epoch.after).map(|layout| {
        let ids: Vec<String> = layout.ids().map(|id| id.to_string()).collect();
        format!("{} n={} r={} w={}", ids.join(","), layout.n(), layout.r(), layout.w())
    });
    format!("{}, lost {:?}", layouts.collect::<Vec<_>>().join(" → "), epoch.lost)
}

/// A layout of these nodes, with majorities of so many owners.
///
/// # Panics
/// If the numbers make no layout.
#[must_use]
pub fn layout(nodes: impl IntoIterator<Item = usize>, owners: usize) -> Layout {
    let nodes = nodes.into_iter().map(|node| LayoutNode::new(RingNode::new(name(node))));
    let majority = owners / 2 + 1;
    Layout::new(nodes.collect(), 8, owners, majority, majority).expect("the numbers make a layout")
}
