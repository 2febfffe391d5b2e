//! The recent promises and atomic writes of each key, by which rounds and atomic writes keep out of each other's way.
//!
//! Safety does not depend on this table. A missing entry can make a racing operation indeterminate, and a wrong one costs time.
//!
//! Once a key has had no update, failed round or other coordinator within the retention, its coordinator tells the
//! owners to accept the announcements of atomic writes again. From then on, a forwarded operation's `from` is the current time
//! instead of the last promise, which such writes may have passed. A node that does not own the key assumes this after any round
//! that could have been the last.

use std::{
    mem,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{Key, NodeId, Timestamp};

use super::{Context, ids::IdMap, open_writes::OpenWrites};
pub(crate) use crate::api::operation::HOLD;

/// The number of keys in each of the two generations. It fills a hash table of 65,536 slots.
const GENERATION_KEYS: usize = 57_344;
/// The number of slots for the timestamps of atomic writes.
const WRITE_SLOTS: u64 = 1 << 13;

#[derive(Debug)]
pub(crate) struct RecentRounds {
    /// The default timeout of requests.
    timeout: Duration,
    pub(crate) open_writes: OpenWrites,
    current: IdMap<RecentPromise>,
    previous: IdMap<RecentPromise>,
    current_since: Instant,
    /// The start of the process. Only the store knows of earlier promises.
    started: Instant,
    /// Empty until the first atomic write.
    writes: Vec<WriteSlot>,
}

/// The latest atomic writes of the keys that share a slot.
#[derive(Clone, Copy, Debug, Default)]
struct WriteSlot {
    /// The key that was written last. It is kept apart, so that a hot key does not block the rounds of the others.
    token: u64,
    latest: Timestamp,
    /// An upper bound for all other keys.
    others: Timestamp,
}

/// The newest promise of a key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecentPromise {
    pub(crate) timestamp: Timestamp,
    /// The hash of its coordinator's id; 0 for an unknown node other than this one.
    coordinator: u64,
    noted: Instant,
    /// When the key last had an update or another coordinator. The results of those may be needed for the retention.
    updated: Option<Instant>,
    /// Whether the key has [left](RecentRounds::leave) its rounds since.
    has_left: bool,
    /// Whether the key has or may have left them at some time since. An update resumes the rounds, but not under this promise.
    is_given_up: bool,
}

impl RecentPromise {
    pub(crate) fn is_for(&self, node: NodeId) -> bool {
        self.coordinator == hash(node)
    }

    fn was_updated_within(&self, duration: Duration, now: Instant) -> bool {
        self.updated.is_some_and(|at| now < at + duration)
    }

    /// Whether `peer` may still use it for its next round.
    pub(crate) fn may_be_held_by(&self, peer: NodeId, cx: &Context<'_>) -> bool {
        !self.is_given_up
            && (self.coordinator == 0 || self.is_for(peer))
            && cx.now.instant < self.noted + hold_time(cx)
    }
}

/// How long a coordinator uses a promise. A write under an older version might arrive below the write floors.
pub(crate) fn hold_time(cx: &Context<'_>) -> Duration {
    HOLD.min(cx.options.write_grace / 2)
}

impl RecentRounds {
    /// `timeout` is the default one of requests.
    pub(crate) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            timeout,
            open_writes: OpenWrites::default(),
            current: IdMap::default(),
            previous: IdMap::default(),
            current_since: now,
            started: now,
            writes: Vec::new(),
        }
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// The [retention](Self::retention) while no write is open for long.
    pub(crate) fn min_retention(&self) -> Duration {
        HOLD + 2 * self.timeout
    }

    /// For this long after a promise, atomic writes join the key's rounds, because they would erase its stored results.
    ///
    /// The round of an open write may have used a held promise, and the announcement of that write may have taken a timeout.
    pub(crate) fn retention(&self, now: Instant) -> Duration {
        HOLD + self.timeout + self.open_writes.max_age(now).max(self.timeout)
    }

    /// Notes a promise to `coordinator`, or to an unknown node other than this one.
    pub(crate) fn note_promise(
        &mut self,
        key: &Key,
        timestamp: Timestamp,
        coordinator: Option<NodeId>,
        now: Instant,
    ) {
        if now > self.current_since + self.retention(now) || self.current.len() >= GENERATION_KEYS {
            self.previous = mem::take(&mut self.current);
            self.current_since = now;
        }
        let token = token(key);
        let coordinator = coordinator.map_or(0, hash);
        let updated = self.recent(token, now).and_then(|it| {
            if it.coordinator != coordinator && !it.has_left { Some(now) } else { it.updated }
        });
        let new = RecentPromise {
            timestamp,
            coordinator,
            noted: now,
            updated,
            has_left: false,
            is_given_up: false,
        };
        let known = self.current.entry(token).or_insert(new);
        *known = if known.timestamp > timestamp {
            RecentPromise {
                timestamp: known.timestamp,
                coordinator: known.coordinator,
                is_given_up: known.is_given_up,
                ..new
            }
        } else {
            new
        };
    }

    /// Notes an operation whose result must stay in the key's record for the retention.
    pub(crate) fn note_update(&mut self, key: &Key, now: Instant) {
        if let Some(known) = self.promise_mut(token(key)) {
            known.updated = Some(now);
            known.has_left = false;
        }
    }

    /// Lets atomic writes overwrite a key again, because the rounds of `coordinator` up to `timestamp` have ended. This has no
    /// effect if a later round has begun, or if the key has recently had an update or another coordinator. Returns whether it has.
    pub(crate) fn leave(
        &mut self,
        key: &Key,
        coordinator: NodeId,
        timestamp: Timestamp,
        now: Instant,
    ) -> bool {
        let retention = self.retention(now);
        let Some(known) = self.promise_mut(token(key)) else { return false };
        let mut is_needed = known.was_updated_within(retention, now);
        planted!(RoundsLeftAfterUpdate, is_needed = false);
        let may_leave = known.is_for(coordinator) && known.timestamp <= timestamp && !is_needed;
        known.has_left |= may_leave;
        known.is_given_up |= may_leave;
        may_leave
    }

    /// Notes that a key has left its rounds, on a node that does not own it and so gets no message about that.
    pub(crate) fn note_left(&mut self, key: &Key, now: Instant) {
        self.note_promise(key, Timestamp::ZERO, None, now);
        if let Some(known) = self.promise_mut(token(key)) {
            known.updated = None;
            known.has_left = true;
            known.is_given_up = true;
        }
    }

    /// Notes a round after which a key may leave its rounds, on a node that does not own it. That node would hear neither of
    /// this, nor of the atomic writes that follow.
    pub(crate) fn note_plain_round(&mut self, key: &Key, now: Instant) {
        let retention = self.min_retention();
        if let Some(known) = self.promise_mut(token(key)) {
            known.is_given_up |= !known.was_updated_within(retention, now);
        }
    }

    /// Whether a key has left its rounds within the retention, and has had none since.
    pub(crate) fn has_left(&self, key: &Key, now: Instant) -> bool {
        self.recent_of(key, now).is_some_and(|it| it.has_left)
    }

    /// The newest promise of a key, if it is younger than [`HOLD`] and may still be used.
    pub(crate) fn active_promise(&self, key: &Key, now: Instant) -> Option<RecentPromise> {
        self.recent_of(key, now).filter(|it| now < it.noted + HOLD && !it.has_left)
    }

    /// Whether an atomic write could erase results that an operation still needs.
    pub(crate) fn has_recent_promise(&self, key: &Key, now: Instant) -> bool {
        self.recent_of(key, now).is_some_and(|it| !it.has_left)
    }

    /// Whether an atomic write must join the rounds of a key for which the store has a promise or a lock, although this table has
    /// no recent promise. A lock can outlast the retention, and a promise can be from just before a restart.
    pub(crate) fn may_have_forgotten(&self, token: u64, is_locked: bool, now: Instant) -> bool {
        planted!(AnnouncementIgnoresStore, return false);
        is_locked || (now < self.started + self.retention(now) && self.recent(token, now).is_none())
    }

    /// Notes the timestamp of an atomic write that is about to be sent.
    pub(crate) fn note_write(&mut self, key: &Key, timestamp: Timestamp) {
        if self.writes.is_empty() {
            self.writes = (0..WRITE_SLOTS).map(|_| WriteSlot::default()).collect();
        }
        let token = token(key);
        let slot = &mut self.writes[write_slot(token)];
        if slot.token != token {
            slot.token = token;
            slot.others = slot.latest;
        }
        slot.latest = slot.latest.max(timestamp);
    }

    /// Notes a write that replaces the record of a recent round, and that was announced only to other owners. An operation that
    /// this node forwards must be valid after it, or it could not be retried if its coordinator hangs.
    pub(crate) fn note_stored(&mut self, key: &Key, timestamp: Timestamp, now: Instant) {
        if self.active_promise(key, now).is_some_and(|it| it.timestamp < timestamp) {
            self.note_write(key, timestamp);
        }
    }

    /// The timestamp that a new promise must exceed, so that no announced write replaces the record of its round.
    pub(crate) fn latest_write(&self, key: &Key) -> Timestamp {
        let token = token(key);
        let slot = self.writes.get(write_slot(token)).copied().unwrap_or_default();
        if slot.token == token { slot.latest } else { slot.others }
    }

    /// Like [`recent`](Self::recent). A node that has had no round need not hash the key.
    fn recent_of(&self, key: &Key, now: Instant) -> Option<RecentPromise> {
        if self.current.is_empty() && self.previous.is_empty() {
            return None;
        }
        self.recent(token(key), now)
    }

    /// The newest promise of the key with this token, if it was noted within the retention.
    fn recent(&self, token: u64, now: Instant) -> Option<RecentPromise> {
        let known = self.current.get(&token).or_else(|| self.previous.get(&token))?;
        let retention = self.retention(now);
        let is_recent = now < known.noted + retention && now < self.current_since + 2 * retention;
        is_recent.then_some(*known)
    }

    fn promise_mut(&mut self, token: u64) -> Option<&mut RecentPromise> {
        self.current.get_mut(&token).or_else(|| self.previous.get_mut(&token))
    }
}

fn token(key: &Key) -> u64 {
    quorate_ring::token(key.as_bytes())
}

fn hash(node: NodeId) -> u64 {
    quorate_ring::token(node.as_ref())
}

fn write_slot(token: u64) -> usize {
    usize::try_from(token % WRITE_SLOTS).expect("there are few slots")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, id, key, origin};

    #[test]
    fn a_promise_is_active_for_a_second_and_recent_for_two_timeouts_more() {
        let now = origin();
        let cat = key("cat");
        let mut rounds = RecentRounds::new(800 * MS, now);
        let noted = now + 2_500 * MS;
        rounds.note_promise(&cat, Timestamp::from_bits(9), Some(id("n2")), noted);
        rounds.note_promise(&cat, Timestamp::from_bits(8), Some(id("n3")), noted);
        rounds.note_promise(&key("begins a generation"), Timestamp::ZERO, None, noted + 200 * MS);
        assert!(rounds.active_promise(&cat, noted + 999 * MS).unwrap().is_for(id("n2")));
        assert!(rounds.active_promise(&cat, noted + HOLD).is_none());
        assert!(rounds.has_recent_promise(&cat, noted + 2_599 * MS));
        assert!(!rounds.has_recent_promise(&cat, noted + 2_600 * MS));
    }

    #[test]
    fn a_key_leaves_its_rounds_only_after_a_retention_with_one_coordinator_and_no_update() {
        let now = origin();
        let cat = key("cat");
        let at = Timestamp::from_bits;
        let mut rounds = RecentRounds::new(500 * MS, now);
        rounds.note_promise(&cat, at(1), Some(id("n2")), now);
        assert!(!rounds.leave(&cat, id("n3"), at(1), now), "the round is another node's");
        assert!(!rounds.leave(&cat, id("n2"), at(0), now), "a later round has begun");
        assert!(rounds.leave(&cat, id("n2"), at(1), now));
        assert!(rounds.has_left(&cat, now) && !rounds.has_recent_promise(&cat, now));

        rounds.note_promise(&cat, at(2), Some(id("n2")), now);
        rounds.note_promise(&cat, at(3), Some(id("n3")), now);
        assert!(!rounds.leave(&cat, id("n3"), at(3), now + 1_999 * MS));
        rounds.note_update(&cat, now + 1_000 * MS);
        rounds.note_promise(&cat, at(4), Some(id("n3")), now + 1_500 * MS);
        assert!(!rounds.leave(&cat, id("n3"), at(4), now + 2_999 * MS));
        assert!(rounds.leave(&cat, id("n3"), at(4), now + 3_000 * MS));
    }

    #[test]
    fn a_hot_key_neither_hides_nor_raises_the_write_of_another_in_its_slot() {
        let mut rounds = RecentRounds::new(MS, origin());
        let cold = key("cold");
        let shares_slot = |other: &Key| write_slot(token(other)) == write_slot(token(&cold));
        let hot = (0..).map(|number| key(&format!("{number}"))).find(shares_slot).unwrap();
        rounds.note_write(&cold, Timestamp::from_bits(1));
        (2..=9).for_each(|bits| rounds.note_write(&hot, Timestamp::from_bits(bits)));
        assert_eq!([&cold, &hot].map(|key| rounds.latest_write(key).bits()), [1, 9]);
    }

    #[test]
    fn a_full_table_forgets_its_older_half() {
        let now = origin();
        let mut rounds = RecentRounds::new(MS, now);
        let key = |number: usize| key(&number.to_string());
        for number in 0..=2 * GENERATION_KEYS {
            rounds.note_promise(&key(number), Timestamp::ZERO, None, now);
        }
        assert!(!rounds.has_recent_promise(&key(GENERATION_KEYS - 1), now));
        assert!(rounds.has_recent_promise(&key(GENERATION_KEYS), now));
    }
}
