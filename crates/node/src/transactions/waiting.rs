//! The transactions that wait for an attempt, and which of them can share the next one.
//!
//! A key passes from attempt to attempt only once in several round trips, so its throughput depends on the size of the attempts.

use std::collections::BTreeSet;

use quorate_record::{Key, Timestamp};

use super::member::{Member, Place};
use crate::{
    MAX_TRANSACTION_BYTES,
    api::{
        memory::Sender,
        permits::{Holder, Holdings},
    },
    context::ids::IdMap,
};

/// The maximum number of transactions in an attempt.
const MAX_MEMBERS: usize = 256;
/// The maximum number of keys in an attempt of several transactions. A larger one would delay the small ones among them.
pub(super) const MAX_SHARED_KEYS: usize = 1_024;
/// Attempts that write at most this much are exempt from the write budget.
const SMALL_BYTES: usize = 64 << 10;
/// Admission counts a transaction as one request, which is fair up to this many keys.
const MAX_NARROW_KEYS: usize = 16;

/// Whether a transaction has too many keys to count as one request, but too few to pace its own steps like a [large](is_large) one.
pub(super) const fn is_wide(keys: usize) -> bool {
    keys > MAX_NARROW_KEYS && !is_large(keys)
}

/// Whether a transaction or an attempt with this many keys is too large to share.
pub(super) const fn is_large(keys: usize) -> bool {
    keys > MAX_SHARED_KEYS
}

/// The write budget that is left for a new attempt, if the open ones have used `open_bytes`. The budget keeps attempts within the disk
/// reserve, because one that holds its locks must be able to finish even if the disks fill up.
pub(super) fn room_beside(open_bytes: usize) -> usize {
    MAX_TRANSACTION_BYTES.saturating_sub(open_bytes).max(SMALL_BYTES)
}

/// The number of bytes that an attempt uses of the [write budget](room_beside).
pub(super) const fn counted_bytes(write_bytes: usize) -> usize {
    if write_bytes > SMALL_BYTES { write_bytes } else { 0 }
}

/// The size that the next attempt may have.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    /// What is left of the [write budget](room_beside).
    pub(super) bytes: usize,
    /// The number of keys for which the ledger has memory.
    pub(super) keys: usize,
}

#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// The ids of the requests, by age.
    requests: BTreeSet<(Timestamp, u64)>,
    /// The keys of the running attempts and of the waiting transactions. It can also have keys that have become free.
    ///
    /// The set is rebuilt often, so it holds hashes. A collision only makes a transaction wait as if it shared a key.
    busy: BTreeSet<u64>,
    /// The large transactions whose keys are busy too. Copying their keys would slow down every other transaction.
    large: Vec<u64>,
    /// Keys whose steps do not respond. Their transactions wait without holding others back.
    pub(super) stuck: BTreeSet<Key>,
    /// Whether a transaction is waiting for the write budget. To keep it from starving, only exempt attempts may start before it.
    lacks_room: bool,
    /// Whether the last attempt has left transactions out because of their tokens.
    pub(super) has_skipped: bool,
    /// If set, the first transaction of the next attempt must have this token.
    pub(super) first_token: Option<u32>,
}

impl Waiting {
    pub(super) fn insert(&mut self, request: u64, member: &Member) {
        self.requests.insert((member.age, request));
    }

    pub(super) fn remove(&mut self, request: u64, member: &Member) {
        self.requests.remove(&(member.age, request));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Whether more is waiting than the next attempt can take.
    pub(super) fn is_backlogged(&self) -> bool {
        self.lacks_room || self.requests.len() >= MAX_MEMBERS
    }

    /// The ids of the requests, oldest first.
    pub(super) fn requests(&self) -> impl Iterator<Item = u64> {
        self.requests.iter().map(|(_, request)| *request)
    }

    /// The waiting token that has the fewest transactions in progress, unless its turn is next anyway.
    pub(super) fn overtaking_token(&self, members: &IdMap<Member>) -> Option<u32> {
        let token = |request| Sender::of(request).token();
        let oldest = token(self.requests().next()?);
        self.requests().find(|it| token(*it) != oldest)?;
        let mut held = Holdings::default();
        let started = members.iter().filter(|(_, it)| !matches!(it.place, Place::Waiting));
        started.for_each(|(request, _)| held.add(Holder::of_request(*request), 1));
        let first = self.requests().min_by_key(|it| held.of(Holder::of_request(*it)));
        first.map(token).filter(|it| *it != oldest)
    }

    /// Forgets the keys that have become free, given those of the running attempts that are not [large](is_large).
    pub(super) fn reset<'a>(&mut self, running: impl Iterator<Item = &'a Key>) {
        self.busy = running.map(hash).collect();
        self.lacks_room = false;
        self.large.clear();
    }

    /// The transactions from the age `from` on that can form an attempt. They stay in the queue.
    ///
    /// A transaction waits while it shares a key with a running attempt, or with an earlier transaction that waits. Scripts share an
    /// attempt only with transactions of their own token, because they can be slow, and use that token's share of the workers.
    /// So do [wide](is_wide) transactions. `wide_room` is the number of keys that a token has left for them.
    pub(super) fn next_attempt(
        &mut self,
        from: Timestamp,
        room: Room,
        members: &IdMap<Member>,
        is_in_large_attempt: impl Fn(&Key) -> bool,
        may_start_script: impl Fn(u32) -> bool,
        wide_room: impl Fn(u32) -> usize,
    ) -> Vec<u64> {
        let mut chosen = Vec::new();
        let mut keys = BTreeSet::new();
        let mut write_bytes = 0;
        let mut is_full = false;
        let mut tokens = BTreeSet::new();
        let mut has_slow = false;
        let first_token = self.first_token.take();
        self.has_skipped = false;
        for request in self.requests.range((from, 0)..).map(|(_, request)| *request) {
            let member = &members[&request];
            let is_stuck = |key| self.stuck.contains(key);
            if member.is_paused || (!self.stuck.is_empty() && member.keys.keys().any(is_stuck)) {
                continue;
            }
            let token = Sender::of(request).token();
            let is_script = member.program.has_script();
            let is_slow = is_script || is_wide(member.keys.len());
            if ((is_slow || has_slow) && tokens.iter().any(|it| *it != token))
                || (is_script && !may_start_script(token))
            {
                self.has_skipped = true;
                continue;
            }
            let bytes = member.write_bytes();
            let is_large = is_large(member.keys.len());
            let runs_alone = member.runs_alone || is_large;
            let new_keys = || member.keys.keys().filter(|key| !keys.contains(key)).count();
            let fits = (chosen.is_empty() && member.keys.len() <= room.keys)
                || (!is_full
                    && !runs_alone
                    && write_bytes + bytes <= MAX_TRANSACTION_BYTES
                    && keys.len() + new_keys() <= MAX_SHARED_KEYS.min(room.keys));
            // Keys that the attempt has already cost no further steps.
            let used_keys = || if is_wide(new_keys()) { keys.len() } else { 0 };
            let has_turn = || {
                (!chosen.is_empty() || first_token.is_none_or(|it| it == token))
                    && (!is_wide(member.keys.len()) || used_keys() < wide_room(token))
            };
            let is_busy = |key| {
                let mut large = self.large.iter().filter_map(|it| members.get(it));
                self.busy.contains(&hash(key))
                    || is_in_large_attempt(key)
                    || large.any(|it| it.keys.contains_key(key))
            };
            // Attempts unlock their keys in order, so the last ones are the most likely to be busy.
            let is_ready = fits && has_turn() && !member.keys.keys().rev().any(is_busy);
            let has_room =
                write_bytes + bytes <= if self.lacks_room { SMALL_BYTES } else { room.bytes };
            self.lacks_room |= is_ready && !has_room;
            if is_large {
                self.large.push(request);
            } else if is_ready && has_room {
                keys.extend(member.keys.keys());
            } else {
                self.busy.extend(member.keys.keys().map(hash));
            }
            if is_ready && has_room {
                chosen.push(request);
                tokens.insert(token);
                has_slow |= is_slow;
                write_bytes += bytes;
                is_full = runs_alone || chosen.len() == MAX_MEMBERS;
            }
        }
        self.busy.extend(keys.into_iter().map(hash));
        chosen
    }
}

fn hash(key: &Key) -> u64 {
    quorate_ring::token(key.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use bytes::Bytes;
    use quorate_redis::{Command, Database, MultiOperation, Rights};

    use super::*;
    use crate::{
        api::delegation::Body,
        request::{TimeoutScale, program::Program},
        testing::origin,
    };

    /// The indexes of the commands that form the first attempt. Each has a token. If the first has the token `busy`, it is running.
    fn first_attempt(commands: &[(&str, &'static str)], may_start_script: bool) -> Vec<u64> {
        let mut waiting = Waiting::default();
        let mut members = IdMap::default();
        for (index, (token, line)) in (0..).zip(commands) {
            let command = Command::new(line.split(' ').map(Bytes::from).collect()).unwrap();
            let scope = (Database::default(), Rights { prefix: Bytes::new(), may_write: true });
            let body = Body::Redis(Arc::new(MultiOperation::new(scope, vec![command], Vec::new())));
            let age = Timestamp::from_bits(index);
            let mut member =
                Member::new(Program::new(body), age, Duration::ZERO, TimeoutScale::FIXED, origin());
            let request = Sender::with_token(token.as_bytes()).id(index);
            match (index, *token) {
                (0, "busy") => member.place = Place::Running { attempt: 0 },
                _ => waiting.insert(request, &member),
            }
            members.insert(request, member);
        }
        waiting.first_token = waiting.overtaking_token(&members);
        let chosen = waiting.next_attempt(
            Timestamp::ZERO,
            Room { bytes: SMALL_BYTES, keys: usize::MAX },
            &members,
            |_| false,
            |_| may_start_script,
            |token| usize::from(token != Sender::with_token(b"busy").token()),
        );
        chosen.iter().map(|request| members[request].age.bits()).collect()
    }

    #[test]
    fn a_token_overtakes_a_busier_one_except_on_the_same_key() {
        let running = ("busy", "SET a 1");
        let waiting = ("busy", "SET b 1");
        assert_eq!(first_attempt(&[running, waiting, ("light", "SET c 1")], true), [2]);
        assert!(first_attempt(&[running, waiting, ("light", "SET b 1")], true).is_empty());
    }

    #[test]
    fn a_wide_transaction_that_waits_for_its_token_holds_back_only_its_own_keys() {
        let running = ("busy", "SET z 1");
        let wide = "DEL a b c d e f g h i j k l m n o p q";
        assert_eq!(
            first_attempt(
                &[running, ("busy", wide), ("busy", "SET a 1"), ("busy", "SET y 1")],
                true
            ),
            [3]
        );
        assert_eq!(first_attempt(&[running, ("light", wide)], true), [1]);
    }

    #[test]
    fn a_wide_transaction_that_fills_its_room_shares_only_its_own_keys_with_its_own_token() {
        let wide = ("a", "DEL a b c d e f g h i j k l m n o p q");
        let other = ("a", "DEL A B C D E F G H I J K L M N O P Q");
        assert_eq!(first_attempt(&[wide, other, ("b", "SET z 1"), wide], true), [0, 3]);
    }

    #[test]
    fn a_script_shares_its_attempt_only_with_its_own_token() {
        let script = "EVAL return 1 k";
        let set = "SET k 1";
        assert_eq!(
            first_attempt(&[("a", script), ("b", set), ("b", script), ("a", set)], true),
            [0, 3]
        );
        assert_eq!(first_attempt(&[("a", set), ("b", set), ("a", script)], true), [0, 1]);
        assert_eq!(first_attempt(&[("a", script), ("b", set)], false), [1]);
    }
}
