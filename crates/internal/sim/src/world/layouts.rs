//! Layout changes, and the invariants of epochs.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use quorate_layout::{
    ChangeError, Epoch, EpochState, Layout, LayoutChange, LayoutNode, Placement, Suspension,
};
use quorate_node::{Command, Reply};
use quorate_record::{Key, NodeId, Version, Writer};
use quorate_ring::{Ring, RingNode};

use super::{World, name};
use crate::coverage::CHANGES_COMPLETED;

/// The epochs of a cluster, collected from all nodes.
#[derive(Default)]
pub(super) struct Layouts {
    /// All epochs that some node has adopted.
    decided: BTreeMap<u64, Decided>,
    /// Whether members that lose their disks request the epoch from another member.
    has_join_option: bool,
    /// The latest epoch that each machine has adopted with its current disk.
    adopted: BTreeMap<usize, u64>,
    /// The latest epoch that each node has had on any disk.
    recorded: BTreeMap<NodeId, u64>,
    /// Which incarnations have received all their data for which epochs.
    filled: BTreeSet<(u64, Writer)>,
    /// The machines that have promised each version; `None` once a record with that version was sent.
    promised_by: BTreeMap<Version, Option<Vec<usize>>>,
    /// The latest epoch in the backups, if the whole cluster was restored.
    restored: Option<u64>,
    /// The latest epoch that was proposed to declare a node lost, whether or not it has been decided.
    giving_up_in: Option<u64>,
}

struct Decided {
    epoch: Arc<Epoch>,
    placement: Placement,
}

impl Decided {
    fn new(epoch: Arc<Epoch>) -> Self {
        Self { placement: Placement::new(&epoch), epoch }
    }

    fn is_completed_by(&self, next: &Epoch) -> bool {
        self.epoch.after.as_ref() == Some(&next.before)
            && self.epoch.fenced().is_none_or(|it| next.suspension(it).is_some())
    }

    /// Whether a change that only adds a node also moves data to existing nodes.
    ///
    /// A node that joins a replica group raises the share of the whole group. With groups, the rule is instead that a node which
    /// replaces an equal one, in a group of N, moves no data to others.
    fn moves_too_much(&self) -> bool {
        let Epoch { before, after: Some(after), .. } = &*self.epoch else { return false };
        let sizes = |layout: &Layout| (layout.n(), layout.r(), layout.w());
        let is_minimal = match (&only_in(before, after)[..], &only_in(after, before)[..]) {
            ([], [_]) => !before.has_groups(),
            ([old], [new]) => {
                before.has_groups()
                    && old.place == RingNode { id: old.place.id, ..new.place.clone() }
                    && before.nodes().iter().filter(|it| it.group == old.group).count()
                        == before.n()
            }
            _ => false,
        };
        let old = self.placement.before();
        let new = self.placement.after();
        let gains = |node| {
            !self
                .placement
                .ranges(|token| {
                    !old.owns(&node, token) && new.is_some_and(|it| it.owns(&node, token))
                })
                .is_empty()
        };
        is_minimal && sizes(before) == sizes(after) && before.ids().any(gains)
    }
}

/// The nodes of `layout` that `other` lacks, or has with other settings.
fn only_in<'a>(layout: &'a Layout, other: &Layout) -> Vec<&'a LayoutNode> {
    layout.nodes().iter().filter(|node| !other.nodes().contains(node)).collect()
}

/// The coverage name for the effect of a change on the replica groups.
fn group_change(before: &Layout, after: &Layout) -> Option<&'static str> {
    let [old, new] = [before, after]
        .map(|layout| layout.nodes().iter().flat_map(|it| &it.group).collect::<BTreeSet<_>>());
    let has_new_name =
        |id| after.node(id).and_then(|it| it.group.as_ref()).is_some_and(|it| !old.contains(it));
    Some(match (old.len(), new.len()) {
        (old, new) if old == new => return None,
        (0, _) => "state: groups adopted",
        (_, 0) => "state: groups dropped",
        (old, new) if new < old => "state: group dissolved",
        _ if before.ids().any(has_new_name) => "state: group split",
        _ => "state: group of new nodes",
    })
}

impl Layouts {
    pub(super) fn new(founding: Layout) -> Self {
        let founding = Decided::new(Arc::new(Epoch::founding(founding)));
        Self { decided: BTreeMap::from([(0, founding)]), ..Self::default() }
    }

    /// Notes a restore of all nodes whose latest backup has the epoch `number`. No disk has the later epochs anymore.
    pub(super) fn restore(&mut self, number: u64) {
        self.restored = Some(number);
        self.giving_up_in = None;
        self.decided.retain(|decided, _| *decided <= number);
        self.filled.retain(|(epoch, _)| *epoch <= number);
    }

    fn latest(&self) -> &Decided {
        self.decided.values().next_back().expect("there is epoch 0")
    }

    /// Finds a node that was to receive data in the layout change that `epoch` completes, but has not received all of
    /// it in the incarnation that `epoch` records.
    fn unfilled(&self, epoch: &Epoch) -> Option<NodeId> {
        let change = self.decided.get(&epoch.number.checked_sub(1)?)?;
        let has_ended = change.is_completed_by(epoch);
        change.placement.receivers().into_iter().find(|&node| {
            let incarnation = epoch.incarnations.get(&node).copied().unwrap_or(0);
            has_ended && !self.filled.contains(&(change.epoch.number, Writer { node, incarnation }))
        })
    }
}

impl World {
    /// Founds the cluster on the `first` machines, with `owners` replicas of each key, and starts them. The other machines can
    /// join later. Call it [before any node starts](Self::before_start).
    ///
    /// # Panics
    /// If `first` and `owners` do not form a valid layout.
    pub fn change_layouts(&mut self, first: usize, owners: usize) {
        self.found(layout(0..first, owners));
        // A checker must know in which epoch a node received a command.
        self.delays_commands = false;
        self.start_all(0..first);
    }

    /// Like [`change_layouts`](Self::change_layouts), with the machines and the owners of each key dealt evenly over `zones`. A
    /// message to another zone takes `delay` longer.
    pub(crate) fn found_in_zones(
        &mut self,
        first: usize,
        owners: usize,
        zones: usize,
        delay: Duration,
    ) {
        let plain = layout(0..first, owners);
        let nodes = (0..first).map(|node| {
            LayoutNode::new(RingNode::new(name(node)).with_zone(format!("zone{}", node % zones)))
        });
        let layout = Layout::new(nodes.collect(), plain.vnodes(), owners, plain.r(), plain.w());
        self.found(layout.expect("the sizes are valid").with_spread_zones(true));
        self.network.set_distances(
            |from, to| if from % zones == to % zones { Duration::ZERO } else { delay },
        );
        self.delays_commands = false;
        self.start_all(0..first);
    }

    /// The zone that a node has had in all epochs from `first` on.
    pub(crate) fn zone_since(&self, node: usize, first: u64) -> Option<String> {
        let mut zones = self
            .layouts
            .decided
            .range(first..)
            .map(|(_, it)| it.epoch.before.node(name(node))?.place.zone.clone());
        zones.next()?.filter(|zone| zones.all(|it| it.as_ref() == Some(zone)))
    }

    /// Deals the machines over as many zones as `delays` has rows. `delays[a][b]` is added to each message from zone `a` to zone
    /// `b`. Call it before any node starts.
    pub(crate) fn set_zones(&mut self, delays: &[Vec<Duration>]) {
        let zone = |node: usize| node % delays.len();
        let before = &self.config.founding;
        let place = |node| RingNode::new(name(node)).with_zone(format!("zone{}", zone(node)));
        let nodes = (0..self.nodes()).map(place).map(LayoutNode::new).collect();
        let layout = Layout::new(nodes, before.vnodes(), before.n(), before.r(), before.w());
        self.found(layout.expect("the sizes are as before"));
        self.network.set_distances(|from, to| delays[zone(from)][zone(to)]);
    }

    /// Removes the delays between zones.
    pub(crate) fn clear_distances(&mut self) {
        self.network.set_distances(|_, _| Duration::ZERO);
    }

    pub(super) fn founding_ring(&self) -> &Ring<NodeId> {
        self.decided(0).placement.before()
    }

    /// The ring of the latest epoch. During a layout change, this is the ring from before the change.
    pub(super) fn present_ring(&self) -> &Ring<NodeId> {
        self.layouts.latest().placement.before()
    }

    /// The latest epoch that any node has adopted. There always is one.
    #[must_use]
    pub fn latest(&self) -> Option<&Epoch> {
        Some(&self.layouts.latest().epoch)
    }

    /// Whether the whole cluster was restored, and has not decided an epoch since.
    pub(crate) fn is_in_restored_epoch(&self) -> bool {
        self.layouts.restored == Some(self.latest_epoch())
    }

    pub(crate) fn latest_epoch(&self) -> u64 {
        self.layouts.latest().epoch.number
    }

    /// The numbers of the adopted epochs from `first` on.
    pub(super) fn epochs_from(&self, first: u64) -> impl Iterator<Item = u64> {
        self.layouts.decided.range(first..).map(|(number, _)| *number)
    }

    /// Sets whether members are started as with `serve --join`.
    pub(crate) fn set_join_option(&mut self, is_set: bool) {
        self.layouts.has_join_option = is_set;
    }

    /// The epoch that a starting node gets from a member; `None` if it does not request one. Nodes that are not members
    /// always request it.
    pub(super) fn reported_epoch(&self, id: NodeId) -> Option<Epoch> {
        let latest = &self.layouts.latest().epoch;
        (self.layouts.has_join_option || !latest.is_member(id)).then(|| Epoch::clone(latest))
    }

    fn decided(&self, number: u64) -> &Decided {
        &self.layouts.decided[&number]
    }

    /// An epoch that some node has adopted.
    pub(crate) fn epoch(&self, number: u64) -> &Epoch {
        &self.decided(number).epoch
    }

    /// The owners of a key in each layout of an adopted epoch: two layouts during a change, otherwise one.
    pub(crate) fn owners_in(
        &self,
        epoch: u64,
        key: &Key,
    ) -> impl Iterator<Item = (&Layout, impl Iterator<Item = usize>)> {
        let token = quorate_ring::token(key.as_bytes());
        self.rings_in(epoch).map(move |(layout, ring)| {
            (layout, ring.owners_of(token).filter_map(|id| self.number_of(*id)))
        })
    }

    /// The layouts of an adopted epoch with their rings, the earlier one first.
    pub(super) fn rings_in(&self, epoch: u64) -> impl Iterator<Item = (&Layout, &Ring<NodeId>)> {
        let Decided { epoch, placement } = self.decided(epoch);
        let after = epoch.after.as_ref().zip(placement.after());
        [(&epoch.before, placement.before())].into_iter().chain(after)
    }

    /// Whether a node owns a key in its current epoch, not counting keys that a change in progress is still moving to
    /// it.
    pub(super) fn is_settled_owner(&self, node: usize, key: &Key) -> bool {
        let owns = |epoch| {
            self.owners_in(epoch, key).take(1).any(|(_, mut owners)| owners.any(|it| it == node))
        };
        self.epoch_of_member(node).is_some_and(owns)
    }

    /// The members of the latest epoch.
    pub(crate) fn members(&self) -> Vec<usize> {
        let epoch = self.epoch(self.latest_epoch());
        (0..self.nodes()).filter(|node| epoch.is_member(self.machines[*node].id)).collect()
    }

    /// The epoch that a node is in; `None` if the node is down or is not a member in that epoch.
    pub(crate) fn epoch_of_member(&self, node: usize) -> Option<u64> {
        let number = self.node(node)?.epoch();
        // A node that has crashed right after saving an epoch starts in it before any node has reported it.
        let epoch = &self.layouts.decided.get(&number)?.epoch;
        epoch.is_member(self.machines[node].id).then_some(number)
    }

    /// Whether an epoch from `first` on does not include a node.
    pub(super) fn has_left_since(&self, node: usize, first: u64) -> bool {
        self.layouts
            .decided
            .range(first..)
            .any(|(_, it)| !it.epoch.is_member(self.machines[node].id))
    }

    /// The stage of a node's suspension in the latest epoch.
    pub(crate) fn suspension(&self, node: usize) -> Option<Suspension> {
        self.layouts.latest().epoch.suspension(self.machines[node].id)
    }

    pub(super) fn was_suspended_since(&self, node: usize, first: u64) -> bool {
        self.layouts.decided.range(first..).any(|(_, it)| it.epoch.suspension(name(node)).is_some())
    }

    pub(super) fn was_resumed(&self, node: usize) -> bool {
        self.layouts
            .decided
            .values()
            .any(|it| it.epoch.suspension(name(node)) == Some(Suspension::Resumed))
    }

    pub(crate) fn is_suspended(&self, node: usize) -> bool {
        matches!(self.suspension(node), Some(Suspension::Fenced | Suspension::Sealed))
    }

    /// Whether a node votes in the latest epoch.
    pub(crate) fn votes_in_latest_epoch(&self, node: usize) -> bool {
        self.counts(node) && self.epoch_of_member(node) == Some(self.latest_epoch())
    }

    /// Whether a member may lose its data. Only one may be without it at a time, and a node that is declared lost counts as one.
    pub(crate) fn survives_loss_of(&self, node: usize) -> bool {
        self.survives_loss_beside(node, None)
    }

    /// Like [`survives_loss_of`](Self::survives_loss_of), if the caller knows that an `absent` member has all its data.
    pub(crate) fn survives_loss_beside(&self, node: usize, absent: Option<usize>) -> bool {
        let members = self.members();
        let votes = |it: &usize| {
            self.votes_in_latest_epoch(*it)
                || absent == Some(*it)
                || self.suspension(*it) == Some(Suspension::Sealed)
                || (*it == node && self.latest_epoch() > 0)
        };
        self.layouts.giving_up_in < Some(self.latest_epoch())
            && members.contains(&node)
            && members.iter().all(votes)
    }

    /// Submits a change to the layout `after` to a node.
    ///
    /// # Errors
    /// The node's error; `None` if it is down, or ends before it replies.
    pub fn change_layout(
        &mut self,
        node: usize,
        after: Layout,
        lost: impl IntoIterator<Item = NodeId>,
    ) -> Result<(), Option<ChangeError>> {
        let change = LayoutChange::new(self.node(node).ok_or(None)?.epoch(), after).without(lost);
        let giving_up_in = (!change.lost.is_empty()).then_some(change.on_epoch + 1);
        let outcome = match self.execute_now(node, Command::ChangeLayout(Box::new(change))) {
            Ok(Reply::Layout(outcome)) => outcome.map_err(Some),
            _ => Err(None),
        };
        if !matches!(outcome, Err(Some(_))) {
            self.layouts.giving_up_in = self.layouts.giving_up_in.max(giving_up_in);
        }
        outcome
    }

    /// Requests that a node abort the change in progress. Returns whether it has started to.
    pub fn abort_layout_change(&mut self, node: usize) -> bool {
        let Some(on_epoch) = self.node(node).map(|node| node.epoch()) else { return false };
        self.execute_now(node, Command::AbortLayoutChange { on_epoch }) == Ok(Reply::Layout(Ok(())))
    }

    /// Records the layout state that a node is about to save. The state may reach the file even if the write fails.
    pub(super) fn note_layout_saved(&mut self, writer: Writer, state: &[u8]) {
        let Ok(state) = EpochState::decode(state) else {
            return self.breaks(format!("{} saves a layout that it cannot read", writer.node));
        };
        self.layouts.filled.extend(state.filled_for.map(|epoch| (epoch, writer)));
        let recorded = self.layouts.recorded.entry(writer.node).or_default();
        *recorded = state.epoch.number.max(*recorded);
    }

    /// Records that a node adopted an epoch. Checks that no two different epochs have the same number, and that no node
    /// goes back to an earlier one.
    pub(super) fn adopted(&mut self, node: usize, epoch: Arc<Epoch>) {
        self.remark(|| {
            format!("{} is in epoch {}: {}", name(node), epoch.number, describe(&epoch))
        });
        self.coverage.count("state: epoch adopted");
        let layouts = &mut self.layouts;
        let number = epoch.number;
        let before = layouts.adopted.insert(node, number).unwrap_or(0);
        let is_new = !layouts.decided.contains_key(&number);
        let known =
            layouts.decided.entry(number).or_insert_with(|| Decided::new(Arc::clone(&epoch)));
        let is_other = known.epoch != epoch;
        let moves_too_much = is_new && known.moves_too_much();
        if is_new && let Some(receiver) = layouts.unfilled(&epoch) {
            self.breaks(format!(
                "[filled] epoch {number} relies on {receiver}, which was not filled"
            ));
        }
        if is_new {
            let change = number.checked_sub(1).and_then(|it| self.layouts.decided.get(&it));
            if let Some(change) = change.filter(|it| it.is_completed_by(&epoch)) {
                self.coverage.count(CHANGES_COMPLETED);
                if let Some(name) = group_change(&change.epoch.before, &epoch.before) {
                    self.coverage.count(name);
                }
            }
            for stage in epoch.before.ids().filter_map(|it| epoch.suspension(it)) {
                self.coverage.count(match stage {
                    Suspension::Fenced => "state: member fenced",
                    Suspension::Sealed if epoch.is_changing() => {
                        "state: layout changes without a suspended member"
                    }
                    Suspension::Sealed => "state: suspension sealed",
                    _ => "state: member resumed",
                });
            }
            if epoch.all_fenced().count() > 1 {
                self.coverage.count("state: host fenced");
            }
            self.check_fence(&epoch);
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

    /// Checks that an epoch's write floor is not below any purge horizon of the epoch before it. Also checks that a
    /// removed node reports that it may stop only once a majority of the remaining nodes knows how the change ended.
    pub(crate) fn check_epochs(&mut self) {
        let layouts = &self.layouts;
        let broken = (0..self.nodes()).find_map(|number| {
            let node = self.node(number)?;
            let id = self.machines[number].id;
            let next = layouts.decided.get(&(node.epoch() + 1)).map(|next| &next.epoch);
            // An epoch from before a restore cannot cover later purges. Its members recover, and adopt each other's floors then.
            let next = next.filter(|next| Some(next.number) > layouts.restored);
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

    pub(super) fn note_promised_by(&mut self, node: usize, version: Version) {
        if let Some(nodes) = self.layouts.promised_by.entry(version).or_insert(Some(Vec::new())) {
            nodes.push(node);
        }
    }

    /// Checks that no record has the version of a released promise. A later one fails [`check_promised`](Self::check_promised).
    pub(super) fn check_unused(&mut self, version: Version) {
        if self.layouts.promised_by.insert(version, Some(Vec::new())) == Some(None) {
            self.breaks(format!("[promised] {version} is released after a write"));
        }
    }

    /// Checks that a record with a promised version is sent only after a majority of the owners in each layout has
    /// promised that version.
    pub(super) fn check_promised(&mut self, epoch: u64, key: &Key, version: Version) {
        let promised = self.layouts.promised_by.get_mut(&version);
        let Some(nodes) = promised.and_then(Option::take) else { return };
        let has_majorities = self.owners_in(epoch, key).all(|(_, owners)| {
            let (have, have_not): (Vec<_>, Vec<_>) = owners.partition(|it| nodes.contains(it));
            // After the loss of a majority, all owners that are left settle the key. A sealed node's copy never counts again.
            let epoch = self.epoch(epoch);
            let is_lost =
                |id| epoch.lost.contains(&id) || epoch.suspension(id) == Some(Suspension::Sealed);
            have.len() > have_not.len() || have_not.into_iter().map(name).all(is_lost)
        });
        if !has_majorities {
            self.breaks(format!("[promise] {key} {version} is written on too few promises"));
        }
    }

    /// The latest epoch among the outputs of a node that have been executed.
    pub(super) fn adopted_by(&self, node: usize) -> Option<u64> {
        self.layouts.adopted.get(&node).copied()
    }

    /// Forgets the epoch of a machine whose disk was replaced, because its node may now start in an earlier one.
    pub(super) fn forget_epoch(&mut self, node: usize) {
        self.layouts.adopted.remove(&node);
    }
}

fn describe(epoch: &Epoch) -> String {
    let layouts = [&epoch.before].into_iter().chain(&epoch.after).map(|layout| {
        let id = |node: &LayoutNode| match &node.group {
            Some(group) => format!("{}:{group}", node.place.id),
            None => node.place.id.to_string(),
        };
        let ids: Vec<String> = layout.nodes().iter().map(id).collect();
        format!("{} n={} r={} w={}", ids.join(","), layout.n(), layout.r(), layout.w())
    });
    let suspensions: Vec<_> =
        epoch.before.ids().filter_map(|it| Some((it, epoch.suspension(it)?))).collect();
    format!("{}, lost {:?}, {suspensions:?}", layouts.collect::<Vec<_>>().join(" → "), epoch.lost)
}

/// A layout of these nodes with N = `owners`, and majorities for R and W.
///
/// # Panics
/// If the nodes and `owners` do not form a valid layout.
#[must_use]
pub fn layout(nodes: impl IntoIterator<Item = usize>, owners: usize) -> Layout {
    let nodes = nodes.into_iter().map(|node| LayoutNode::new(RingNode::new(name(node))));
    let majority = owners / 2 + 1;
    Layout::new(nodes.collect(), 8, owners, majority, majority).expect("the numbers make a layout")
}
