//! The state of a hint log: the durable hints, and the writes in flight.

use std::collections::{BTreeMap, VecDeque};

use quorate_record::{Hint, HintSummary, HintsHeld, Key, NodeId, Version};

use super::held::{Held, Share, Spot};
use crate::log::{
    completion::Completion,
    in_flight::InFlight,
    queue::{LogAddress, Progress, Ticket},
};

/// The target node and key of a hint. Each slot holds at most one hint.
pub(crate) type Slot = (NodeId, Key);

pub(crate) struct State {
    /// The sequence number up to which all writes have been applied to the index.
    pub(crate) settled_seq: u64,
    pub(crate) held: Held,
    pub(crate) ready: Vec<Completion<()>>,
    /// The target and frame size of each damaged hint that has not been reported to the caller yet.
    pub(crate) lost: Vec<(NodeId, u64)>,
    pub(crate) damaged: u64,
    /// Removals that have not been submitted yet, because reading the existing hint failed.
    pub(crate) due_removals: BTreeMap<Slot, Version>,
    in_flight: InFlight<Write>,
    /// The slots with writes in flight. Their current hints are cached here, so they need no read.
    active: BTreeMap<Slot, Active>,
    moving: usize,
}

#[derive(Default)]
struct Active {
    held: Option<(Hint, Spot)>,
    writes: usize,
    /// The removals in flight, logged or not, in order. Reads must not return a hint that they remove, because the caller would
    /// subtract it from its count twice. Nor may compaction rewrite it: the new copy would reappear after a restart.
    removals: VecDeque<Version>,
}

struct Write {
    what: What,
    /// Removals that could not be logged. They are applied in memory when this write completes.
    then: Vec<Removal>,
}

enum What {
    Add(u64, Hint),
    Remove(Removal),
    /// A compaction rewrite of this slot's hint, which is currently at this address.
    Move(Slot, Spot),
}

/// A request to remove the hint in a slot, unless it is newer than `version`.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    pub(crate) slot: Slot,
    pub(crate) version: Version,
}

impl State {
    pub(crate) fn new(secret: [u8; 16]) -> Self {
        Self {
            settled_seq: 0,
            held: Held::new(secret),
            ready: Vec::new(),
            lost: Vec::new(),
            damaged: 0,
            due_removals: BTreeMap::new(),
            in_flight: InFlight::new(),
            active: BTreeMap::new(),
            moving: 0,
        }
    }

    /// Whether any compaction rewrites are in flight.
    pub(crate) fn is_moving(&self) -> bool {
        self.moving > 0
    }

    /// Returns a sequence number below which no frame is needed.
    pub(crate) fn needed_from(&self) -> u64 {
        self.held.needed_from().unwrap_or(self.settled_seq + 1)
    }

    /// Returns the content of a slot if it is cached. The outer `None` means that it must be read from disk.
    pub(crate) fn known(&self, slot: &Slot) -> Option<Option<&(Hint, Spot)>> {
        self.active.get(slot).map(|active| active.held.as_ref())
    }

    /// Whether a removal can have an effect: it matches `held`, the slot's current hint, or the slot has writes in
    /// flight.
    pub(crate) fn concerns(&self, removal: &Removal, held: Option<&(Hint, Spot)>) -> bool {
        self.active.contains_key(&removal.slot)
            || held.is_some_and(|(hint, _)| removal.removes(hint))
    }

    /// Records a submitted addition. Here and in the other `submitted_` methods, `held` is the slot's current hint.
    pub(crate) fn submitted_add(
        &mut self,
        ticket: Ticket,
        id: u64,
        hint: Hint,
        held: Option<(Hint, Spot)>,
    ) {
        self.activate(slot(&hint), held);
        self.push(ticket, What::Add(id, hint));
    }

    pub(crate) fn submitted_removal(
        &mut self,
        ticket: Ticket,
        removal: Removal,
        held: Option<(Hint, Spot)>,
    ) {
        self.activate(removal.slot.clone(), held).removals.push_back(removal.version);
        self.push(ticket, What::Remove(removal));
    }

    pub(crate) fn submitted_move(&mut self, ticket: Ticket, hint: Hint, spot: Spot) {
        self.moving += 1;
        let slot = slot(&hint);
        self.activate(slot.clone(), Some((hint, spot)));
        self.push(ticket, What::Move(slot, spot));
    }

    /// Applies a removal that could not be logged, after all writes that are already in flight.
    pub(crate) fn remove_unlogged(&mut self, removal: Removal, held: Option<(Hint, Spot)>) {
        self.activate(removal.slot.clone(), held).removals.push_back(removal.version);
        match self.in_flight.last_mut() {
            Some(write) => write.then.push(removal),
            None => self.remove(&removal),
        }
    }

    /// Applies completed writes to the index, and queues their completions.
    pub(crate) fn settle(&mut self, progress: &Progress<'_>) {
        let tickets = progress.tickets();
        let last = *tickets.end();
        let settled = self.in_flight.settle(&tickets);
        for ((Ticket(ticket), Write { what, then }), frame) in
            settled.into_iter().zip(progress.frames)
        {
            let outcome = progress.outcome.clone().map(|last_seq| last_seq - (last - ticket));
            let spot = Spot { place: frame.place, bytes: frame.bytes };
            match what {
                What::Add(id, hint) => {
                    if let Ok(seq) = outcome {
                        self.add(hint, seq, spot);
                    } else {
                        self.ended(slot(&hint));
                    }
                    self.ready.push(Completion { id, outcome: outcome.map(drop) });
                }
                // Remove the hint even if the removal could not be written: it is no longer needed.
                What::Remove(removal) => self.remove(&removal),
                What::Move(slot, from) => {
                    self.moving -= 1;
                    let held = self.active.get_mut(&slot).and_then(|active| active.held.as_mut());
                    if let (Ok(seq), Some((hint, at))) =
                        (outcome, held.filter(|(_, at)| at.place == from.place))
                    {
                        *at = spot;
                        self.held.remove(&hint.key, from.place);
                        self.held.insert(hint, seq, spot);
                    }
                    self.ended(slot);
                }
            }
            then.iter().for_each(|removal| self.remove(removal));
        }
        if let Ok(last_seq) = progress.outcome {
            self.settled_seq = last_seq;
        }
    }

    /// Removes an unreadable hint from the index and records the loss, unless the hint was already removed.
    pub(crate) fn lose(&mut self, spot: Spot) {
        if let Some(target) = self.held.lose(spot.place) {
            self.lost.push((target, spot.bytes.into()));
            self.damaged += 1;
        }
    }

    /// Whether the hint at this address is live and has no pending removal.
    pub(crate) fn stays(&self, hint: &Hint, place: LogAddress) -> bool {
        let slot = slot(hint);
        let is_due = self.due_removals.get(&slot) >= Some(&hint.record.version);
        let active = self.active.get(&slot);
        let leaves = active.is_some_and(|active| {
            active.removals.iter().any(|version| hint.record.version <= *version)
        });
        !leaves && !is_due && self.held.is_live(place)
    }

    pub(crate) fn summary(&self) -> HintSummary {
        let shares = self.held.shares();
        let held = |share: &Share| HintsHeld {
            count: share.count,
            bytes: share.bytes,
            oldest_added_ms: share.oldest_added_ms,
        };
        HintSummary {
            targets: shares.iter().map(|(&target, share)| (target, held(share))).collect(),
            oldest_version: shares.values().map(|share| share.oldest_version).min(),
            courtesies_from_ms: self.held.best_effort_from_ms(),
        }
    }

    pub(crate) fn oldest_versions(&self) -> Vec<(NodeId, quorate_record::Timestamp)> {
        self.held.shares().iter().map(|(&target, share)| (target, share.oldest_version)).collect()
    }

    fn add(&mut self, hint: Hint, seq: u64, spot: Spot) {
        let slot = slot(&hint);
        if let Some(active) = self.active.get_mut(&slot) {
            let held = active.held.as_ref();
            if held.is_none_or(|(held, _)| !supersedes(held, &hint)) {
                if let Some((held, at)) = held {
                    self.held.remove(&held.key, at.place);
                }
                self.held.insert(&hint, seq, spot);
                active.held = Some((hint, spot));
            }
        }
        self.ended(slot);
    }

    fn remove(&mut self, removal: &Removal) {
        if let Some(active) = self.active.get_mut(&removal.slot) {
            active.removals.pop_front();
            if let Some((hint, spot)) = active.held.take_if(|(hint, _)| removal.removes(hint)) {
                self.held.remove(&hint.key, spot.place);
            }
        }
        self.ended(removal.slot.clone());
    }

    fn activate(&mut self, slot: Slot, held: Option<(Hint, Spot)>) -> &mut Active {
        let active =
            self.active.entry(slot).or_insert_with(|| Active { held, ..Active::default() });
        active.writes += 1;
        active
    }

    /// Records that a write to this slot has completed.
    fn ended(&mut self, slot: Slot) {
        if let std::collections::btree_map::Entry::Occupied(mut active) = self.active.entry(slot) {
            active.get_mut().writes -= 1;
            if active.get().writes == 0 {
                active.remove();
            }
        }
    }

    fn push(&mut self, ticket: Ticket, what: What) {
        self.in_flight.push(ticket, Write { what, then: Vec::new() });
    }
}

impl Removal {
    pub(crate) fn removes(&self, hint: &Hint) -> bool {
        hint.record.version <= self.version
    }
}

/// Whether the stored hint `held` wins over `added`. For equal records, a required hint wins: a best-effort hint may
/// be rewritten just as it becomes required, and that stale copy must not replace it. The caller merges
/// sibling sets, so a set that is added replaces any hint that does not include it.
pub(crate) fn supersedes(held: &Hint, added: &Hint) -> bool {
    if held.record == added.record {
        held.kind > added.kind
    } else {
        held.record.includes(&added.record)
    }
}

pub(crate) fn slot(hint: &Hint) -> Slot {
    (hint.target, hint.key.clone())
}
