//! The promises that this node has received with the write of a round. The next round of the key uses one instead of a first phase.
//!
//! This is not a lease: any other coordinator can outbid the promise at once.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{Key, NodeId, Record, Timestamp, Version, internal::Lock};

use super::{Proposer, deltas::is_costly_to_fetch, spare_versions::SpareVersions};
use crate::{
    MAX_ITEMS, PeerRequest,
    api::peer::value_bytes,
    context::{
        Context,
        recent_rounds::{HOLD, hold_time},
        waiters::{RoundsTimer, Waiter},
    },
    request::participants::sees_majority,
};

/// Beyond this, rounds ask for no further promises. That keeps the owners from settling held promises for room.
const MAX_KEYS: usize = 4_096;
/// Unused promises are released in batches, at this interval.
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);
/// With a round trip of at least this to an owner, even the first round of a key asks for a promise. Below it, keys that are
/// used once would pay more CPU time than the others save.
const DISTANT: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(super) struct HeldPromises {
    held: BTreeMap<Key, Hold>,
    record_bytes: usize,
    has_timer: bool,
}

#[derive(Debug)]
struct Hold {
    promise: Version,
    /// The record that a majority held when it promised; `None` if the promise only awaits its release.
    record: Option<Record>,
    until: Instant,
    /// Whether the key had a recent round before the one that got this promise.
    is_key_reused: bool,
}

impl HeldPromises {
    /// Whether the write of this record should ask for the next promise.
    ///
    /// A key that had siblings may get new ones without this node. The owners would merge a write under the outdated promise into
    /// them, which leaves its outcome unknown.
    pub(super) fn is_worthwhile(
        &self,
        key: &Key,
        record: &Record,
        replaced: Option<&Record>,
        is_reused: bool,
        cx: &Context<'_>,
    ) -> bool {
        let is_distant = |owner: &NodeId| cx.peers.rtt(*owner).is_some_and(|rtt| rtt >= DISTANT);
        self.has_room(record, cx)
            && !record.is_sibling_set()
            && !replaced.is_some_and(Record::is_sibling_set)
            && (is_reused
                || is_costly_to_fetch(key, record, cx)
                || record.is_unfinished()
                || cx.ring.owners_of(quorate_ring::token(key.as_bytes())).any(is_distant))
    }

    /// Keeps a promise whose version was issued at `issued`.
    pub(super) fn insert(
        &mut self,
        key: &Key,
        promise: Version,
        record: Record,
        issued: Instant,
        is_key_reused: bool,
        cx: &mut Context<'_>,
    ) {
        self.remove(key);
        let record = Some(record).filter(|record| self.has_room(record, cx));
        self.record_bytes += record.as_ref().map_or(0, value_bytes);
        let until = issued + hold_time(cx);
        self.held.insert(key.detached(), Hold { promise, record, until, is_key_reused });
        self.set_timer(cx);
    }

    /// Takes the promise and the record for a round that needs a timestamp of at least `from`. The promise is then not released,
    /// because a write may be sent under it.
    pub(super) fn take(
        &mut self,
        key: &Key,
        from: Timestamp,
        cx: &Context<'_>,
    ) -> Option<(Version, Record)> {
        // Without a majority, a first phase is rejected, while a write would be indeterminate.
        self.held.get(key)?.record.as_ref().filter(|_| sees_majority(key, cx))?;
        let Hold { promise, record, until, .. } = self.remove(key)?;
        let now = cx.now.instant;
        planted!(
            UsedPromiseReleased,
            self.held
                .insert(key.clone(), Hold { promise, record: None, until, is_key_reused: true })
        );
        let newest =
            cx.recent_rounds.active_promise(key, now).map_or(from, |it| it.timestamp.max(from));
        (now < until && newest <= promise.timestamp).then_some((promise, record?))
    }

    /// The timestamp of the promise that the next round of a key may be able to use.
    pub(super) fn timestamp(&self, key: &Key) -> Option<Timestamp> {
        self.held.get(key).filter(|it| it.record.is_some()).map(|it| it.promise.timestamp)
    }

    /// Whether the promise of a key is from its only recent round.
    pub(super) fn is_from_first_round(&self, key: &Key) -> bool {
        self.held.get(key).is_some_and(|hold| !hold.is_key_reused)
    }

    /// The lock in the record of the previous round, unless another coordinator may have written since.
    pub(super) fn lock(&self, key: &Key, cx: &Context<'_>) -> Option<Lock> {
        let Hold { promise, record, until, .. } = self.held.get(key)?;
        let lock = record.as_ref()?.lock()?;
        let newest = cx.recent_rounds.active_promise(key, cx.now.instant)?.timestamp;
        (cx.now.instant < *until && newest <= promise.timestamp).then_some(lock)
    }

    /// Schedules the release of a promise that was taken, but under which no write was sent or will be.
    pub(super) fn release(&mut self, key: &Key, promise: Version, cx: &mut Context<'_>) {
        self.held.entry(key.detached()).or_insert(Hold {
            promise,
            record: None,
            until: cx.now.instant,
            is_key_reused: true,
        });
        self.set_timer(cx);
    }

    /// Stops using the promise of a key. It is released as usual.
    pub(super) fn give_up(&mut self, key: &Key) {
        let record = self.held.get_mut(key).and_then(|hold| hold.record.take());
        self.record_bytes -= record.as_ref().map_or(0, value_bytes);
    }

    pub(super) fn verify(&self) {
        let bytes: usize = self.held.values().flat_map(|it| &it.record).map(value_bytes).sum();
        assert_eq!(bytes, self.record_bytes, "the size of the held records is miscounted");
    }

    fn has_room(&self, record: &Record, cx: &Context<'_>) -> bool {
        self.held.len() < MAX_KEYS
            && self.record_bytes + value_bytes(record) <= cx.memory.plan.held_promise_bytes
    }

    fn remove(&mut self, key: &Key) -> Option<Hold> {
        let hold = self.held.remove(key)?;
        self.record_bytes -= hold.record.as_ref().map_or(0, value_bytes);
        Some(hold)
    }

    fn set_timer(&mut self, cx: &mut Context<'_>) {
        if !self.has_timer && !self.held.is_empty() {
            self.has_timer = true;
            cx.set_timer(cx.now.instant + RELEASE_INTERVAL, RoundsTimer::HeldPromises);
        }
    }
}

impl Proposer {
    /// Stops using the promises of earlier rounds, because the owners or their disks have changed.
    pub(crate) fn forget_held_promises(&mut self) {
        self.held_promises.held.values_mut().for_each(|hold| hold.record = None);
        self.held_promises.record_bytes = 0;
        self.spare_versions = SpareVersions::default();
    }

    /// Whether the promise that is held for the key's next round is lower than `version`.
    pub(crate) fn holds_promise_below(&self, key: &Key, version: Version) -> bool {
        self.held_promises.held.get(key).is_some_and(|hold| hold.promise < version)
    }

    /// Notes a write outside this node's rounds, which would make a round with a lower held promise fail.
    pub(crate) fn note_write(&mut self, key: &Key, version: Version) {
        if self.holds_promise_below(key, version) {
            self.held_promises.remove(key);
        }
    }

    /// Releases the promises that were not used in time. The owners would otherwise have to settle them with a round.
    pub(crate) fn release_unused_promises(&mut self, cx: &mut Context<'_>) {
        self.spare_versions.remove_expired(cx.now.instant);
        let HeldPromises { held, record_bytes, has_timer } = &mut self.held_promises;
        let mut by_owner: BTreeMap<NodeId, Vec<(Key, Version)>> = BTreeMap::new();
        held.retain(|key, hold| {
            if cx.now.instant < hold.until {
                return true;
            }
            *record_bytes -= hold.record.as_ref().map_or(0, value_bytes);
            for owner in cx.owners(quorate_ring::token(key.as_bytes())) {
                by_owner.entry(owner).or_default().push((key.clone(), hold.promise));
            }
            false
        });
        by_owner.retain(|owner, _| !cx.is_marked_down(*owner));
        for (owner, promises) in by_owner {
            for batch in promises.chunks(MAX_ITEMS) {
                let body = PeerRequest::Release { promises: batch.to_vec() };
                cx.call_within(HOLD, owner, body, Waiter::Nothing);
            }
        }
        *has_timer = false;
        self.held_promises.set_timer(cx);
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::{CausalContext, SiblingSet};

    use super::*;
    use crate::testing::{Surroundings, key, record};

    #[test]
    fn a_round_that_replaces_siblings_asks_for_no_promise() {
        let mut node = Surroundings::new(3);
        let mut set = SiblingSet::default();
        set.write(&CausalContext::default(), record(1));
        let held = HeldPromises::default();
        let cx = node.context();
        let asks = |old| held.is_worthwhile(&key("cat"), &record(2), Some(&old), true, &cx);
        assert_eq!([record(1), set.to_record()].map(asks), [true, false]);
    }
}
