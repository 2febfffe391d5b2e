//! Which nodes are short of disk or memory, and which writes that rules out (`docs/design/memory.md`).
//!
//! A coordinator rejects such a write before it sends anything. Repair, hints and purging keep running in the space that is left.

use std::collections::BTreeMap;

use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId};

use crate::{
    ItemAction, TransactionItem, Update,
    api::{
        tree_keys::TreeKey,
        usage::{Fullness, NoSpace, Shortage},
    },
    context::{Context, ids::IdMap},
    request::{
        Action, KeyRequest,
        restriction::{HeldWrite, Restriction},
    },
    transactions::program::marker::Marker,
};

#[derive(Debug, Default)]
pub(crate) struct Shortages {
    /// Only the nodes that are short of something, which may include this one.
    nodes: BTreeMap<NodeId, Shortage>,
    /// By the id of the client request.
    pub(crate) held: IdMap<HeldWrite>,
}

impl Shortages {
    pub(crate) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The nodes that are short of something.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied()
    }

    pub(crate) fn of(&self, node: NodeId) -> Shortage {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn set(&mut self, node: NodeId, shortage: Shortage) {
        if shortage == Shortage::default() {
            self.nodes.remove(&node)
        } else {
            self.nodes.insert(node, shortage)
        };
    }

    /// One full disk does not stop a write, because its node can reject what it has no room for and still serve. One node without
    /// memory does: it frees memory only by purging, and for that it must first receive every key.
    pub(crate) fn restriction(
        &self,
        write: &KeyRequest,
        limit: Fullness,
        cx: &Context<'_>,
    ) -> Option<Restriction> {
        // The hold of a tree is tiny, and a backup of a draining queue fails without it.
        let limit = if TreeKey::parse(&write.key).is_some() { Fullness::Exhausted } else { limit };
        self.restriction_of_effect(&write.key, (Effect::of(write), write.quorum), limit, cx)
    }

    /// Whether enough nodes still have a part of their reserves for [consumers](is_consumer).
    pub(crate) fn has_reserves(&self, quorum: Quorum, cx: &Context<'_>) -> bool {
        self.find(quorum, |fullness, _| fullness >= Fullness::Exhausted, cx).is_none()
    }

    /// Whether a worker's [single commands](consumers::is_note) may use the reserves too. Other clients send such commands as
    /// well, so they get only the first half.
    pub(crate) fn has_room_for_notes(&self, quorum: Quorum, cx: &Context<'_>) -> bool {
        let is_low = |fullness, it: &Shortage| {
            fullness >= if it.is_reserve_low { Fullness::Full } else { Fullness::Exhausted }
        };
        self.find(quorum, is_low, cx).is_none()
    }

    /// The shortage that may keep a new key from being written, whichever key that is.
    pub(crate) fn of_any_key(&self, quorum: Quorum, cx: &Context<'_>) -> Option<NoSpace> {
        self.find(quorum, |fullness, _| fullness >= Fullness::Full, cx)
    }

    /// The shortage if the memory of one node `is_short`, or more disks than a write can do without.
    fn find(
        &self,
        quorum: Quorum,
        is_short: fn(Fullness, &Shortage) -> bool,
        cx: &Context<'_>,
    ) -> Option<NoSpace> {
        let up = || self.nodes.iter().filter(|(node, _)| !cx.is_marked_down(**node));
        let error = |(node, _): (&NodeId, _), is_memory| NoSpace {
            node: *node,
            is_memory,
            purge_waits_for: None,
        };
        let memory = up().find(|(_, it)| is_short(it.memory, it)).map(|it| error(it, true));
        let mut disks = up().filter(|(_, it)| is_short(it.disk, it));
        memory.or_else(|| disks.nth(quorum.n() - quorum.w()).map(|it| error(it, false)))
    }

    /// Like [`restriction`](Self::restriction), for a write with this effect and quorum.
    pub(crate) fn restriction_of_effect(
        &self,
        key: &Key,
        (effect, quorum): (Effect, Quorum),
        limit: Fullness,
        cx: &Context<'_>,
    ) -> Option<Restriction> {
        let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
        owners.retain(|owner| !cx.is_marked_down(*owner));
        let error = |node, is_memory| NoSpace { node, is_memory, purge_waits_for: None };
        let has_disk = |node: &NodeId| self.of(*node).disk < limit;
        if let Some(&full) = owners.iter().find(|it| !has_disk(it)) {
            let mut usable = owners.iter().copied().filter(has_disk).count();
            if quorum.sloppy() && usable > 0 {
                usable = cx
                    .active_members()
                    .filter(|it| has_disk(it) && !cx.is_marked_down(*it))
                    .count();
            }
            match effect {
                _ if usable >= quorum.w() => {}
                Effect::Creates | Effect::Replaces | Effect::Script => {
                    let may_grow = matches!(effect, Effect::Script);
                    return Some(Restriction { may_grow, error: error(full, false) });
                }
                Effect::Deletes | Effect::Edits => {}
            }
        }
        let limit = match effect {
            Effect::Creates | Effect::Script => limit,
            Effect::Deletes => Fullness::Exhausted,
            Effect::Replaces | Effect::Edits => return None,
        };
        let full = owners.into_iter().find(|owner| self.of(*owner).memory >= limit);
        full.map(|node| Restriction { may_grow: true, error: error(node, true) })
    }
}

/// What a write may do to the size of the store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// It stores a value, even if the key is absent.
    Creates,
    /// It stores a value only over another one.
    Replaces,
    /// It stores a tombstone, even if the key is absent.
    Deletes,
    /// It removes a value or a part of it, or changes its expiry.
    Edits,
    /// It may do anything, and often releases a lock.
    Script,
}

impl Effect {
    /// The effect of each item that writes. The marker of deletes counts like their tombstones, or a client that sends an
    /// idempotency key with every write could never free space.
    pub(crate) fn of_items(items: &[TransactionItem]) -> Vec<(&Key, Self)> {
        let (items, marker) = Marker::split(items);
        let mut effects: Vec<_> =
            items.iter().filter_map(|it| Some((&it.key, Self::of_item(it)?))).collect();
        if let Some(marker) = marker {
            let only_deletes = effects.iter().all(|(_, it)| matches!(it, Self::Deletes));
            let effect = if only_deletes { Self::Deletes } else { Self::Creates };
            effects.push((&marker.item.key, effect));
        }
        effects
    }

    /// `None` if the item does not write.
    fn of_item(item: &TransactionItem) -> Option<Self> {
        let needs_value = item.condition.as_ref().is_some_and(|it| !it.holds(None));
        match item.action {
            ItemAction::Get | ItemAction::Check => None,
            ItemAction::Put { .. } | ItemAction::Add(_) | ItemAction::BoundedAdd(_)
                if needs_value =>
            {
                Some(Self::Replaces)
            }
            ItemAction::Put { .. } | ItemAction::Add(_) | ItemAction::BoundedAdd(_) => {
                Some(Self::Creates)
            }
            ItemAction::Delete | ItemAction::TakeStaged { .. } => Some(Self::Deletes),
            ItemAction::Expire => Some(Self::Edits),
            ItemAction::PutStaged | ItemAction::Mark { .. } => Some(Self::Creates),
        }
    }

    fn of(write: &KeyRequest) -> Self {
        let extras = write.extras.as_deref();
        let needs_value =
            extras.and_then(|it| it.condition.as_ref()).is_some_and(|it| !it.holds(None));
        match &write.action {
            Action::Update(Update::Redis(it)) if it.has_script() => Self::Script,
            Action::Update(Update::Redis(it)) if it.may_create() => Self::Creates,
            Action::Update(Update::Redis(it)) if it.may_grow() => Self::Replaces,
            Action::Update(Update::Redis(_) | Update::Expire) | Action::Read => Self::Edits,
            Action::Update(Update::Append(_)) => Self::Creates,
            Action::Delete => Self::Deletes,
            Action::Transaction(_) => unreachable!("each of its writes is checked"),
            Action::Update(Update::Add(_) | Update::BoundedAdd(_)) | Action::Put(_)
                if needs_value =>
            {
                Self::Replaces
            }
            Action::Update(Update::Add(_) | Update::BoundedAdd(_)) | Action::Put(_) => {
                Self::Creates
            }
        }
    }
}
