//! Long polls, and the checks of when they return.
//!
//! The result of a poll goes into the history as a read, so the usual checkers cover what it returns. In addition:
//!
//! - A poll returns an unchanged key only after its wait time has elapsed.
//! - If no fault can lose or delay a message, a poll returns promptly after an acknowledged change, and after an expiry. It
//!   must not depend on its periodic read, which comes every 10 s.
//!
//! Promptly means within two timeouts plus 0.7 s. That is checked in runs with strict quorums whose only faults are short
//! delays, reordering, connection resets, kills and small clock errors. A poll must also end within its timeout after it is
//! cancelled, or after its node is told to stop.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{Command, Condition, PollCommand, ReadCommand, Reply};
use quorate_record::{Key, Record, Version};

use crate::{
    CommandResult, Deadline, Fault, Random, Scenario, World, clock::START_MS, network::micros,
    scenario::truncated,
};

/// The wait times of polls. The longer ones exceed the 10 s interval at which a poll rereads its key.
const WAITS_MS: [u64; 5] = [40, 600, 5_000, 12_000, 25_000];

/// The time that a prompt poll may take in addition to two reads: for the watch, the pause before a read, and their
/// messages.
const SLACK_US: u64 = 700_000;

/// Promptness is checked up to this mean delay of messages.
const MAX_DELAY_MS: f64 = 20.0;

/// The polls of a run.
#[derive(Default)]
pub(crate) struct Polls {
    /// What each client has last seen of each key.
    seen: BTreeMap<(usize, Key), Seen>,
    open: BTreeMap<u64, Poll>,
    ended: Vec<Poll>,
}

/// The state of a key as a client knows it.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    state: State,
    at_us: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// There is no value.
    #[default]
    Absent,
    /// The last write is the delete with this version.
    Deleted(Version),
    Value {
        version: Version,
        expiry_ms: Option<u64>,
    },
}

#[derive(Debug)]
struct Poll {
    request: u64,
    client: usize,
    key: Key,
    known: Seen,
    wait: Duration,
    start_us: u64,
    end_us: u64,
}

/// A write that may have taken effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyWrite {
    pub(crate) start_us: u64,
    /// When it was acknowledged; `u64::MAX` if it was not.
    pub(crate) acked_us: u64,
    /// The version of the write; `None` if the history is linearizable, in which case real time orders the writes.
    pub(crate) version: Option<Version>,
    /// Whether it stores a value that does not expire.
    pub(crate) is_lasting: bool,
}

impl State {
    fn of(found: Option<&Record>) -> Self {
        match found {
            None => Self::Absent,
            Some(record) if record.is_tombstone() => Self::Deleted(record.version),
            Some(record) => Self::Value { version: record.version, expiry_ms: record.expiry_ms() },
        }
    }

    fn version(self) -> Option<Version> {
        match self {
            Self::Absent => None,
            Self::Deleted(version) | Self::Value { version, .. } => Some(version),
        }
    }

    /// Whether `found` is no change for a client that knows this state.
    fn covers(self, found: Self) -> bool {
        self == found || (self == Self::Absent && matches!(found, Self::Deleted(_)))
    }
}

impl Polls {
    /// Sends `read` as a poll for any change from what the client has last seen. Returns the id of the request.
    pub(crate) fn submit(
        &mut self,
        (client, node): (usize, usize),
        (read, timeout): (ReadCommand, Duration),
        world: &mut World,
        random: &mut Random,
    ) -> u64 {
        let key = read.key.clone();
        let mut known = self.seen.get(&(client, key.clone())).copied().unwrap_or_default();
        if matches!(known.state, State::Deleted(_)) && random.chance(0.5) {
            known.state = State::Absent;
        }
        let condition = known.state.version().map(|version| Condition::AnyOf(vec![version]));
        let wait = Duration::from_millis(*random.pick(&WAITS_MS));
        let poll = PollCommand::new(read, condition.unwrap_or(Condition::Absent), wait);
        // The poll's last read may have to wait until another poll's read of the same key has finished.
        let deadline = Deadline::after(timeout).with_wait(wait + timeout);
        let request = world.submit_with_deadline(node, Command::Poll(poll), deadline);
        let start_us = world.now_us();
        let end_us = u64::MAX;
        self.open.insert(request, Poll { request, client, key, known, wait, start_us, end_us });
        request
    }

    /// The ids of the open polls.
    pub(crate) fn open(&self) -> impl Iterator<Item = u64> {
        self.open.keys().copied()
    }

    /// Processes the result of a command if it is a poll, and checks that the poll did not return early.
    pub(crate) fn take_result(&mut self, result: &CommandResult, world: &mut World) {
        let Some(mut poll) = self.open.remove(&result.request) else { return };
        poll.end_us = micros(result.at);
        if let Ok(Reply::Read(read)) = &result.reply {
            let state = State::of(read.receipt.found.as_ref());
            let took = Duration::from_micros(poll.end_us - poll.start_us);
            if !poll.known.state.covers(state) {
                world.coverage().count("state: poll returned a change");
            } else if took >= poll.wait {
                world.coverage().count("state: poll waited to its end");
            } else {
                let Poll { request, key, wait, .. } = &poll;
                let what = format!(
                    "[polls] #{request} returns {key} unchanged after {took:?} of {wait:?}"
                );
                world.breaks_about(key, what);
            }
            self.seen.insert((poll.client, poll.key.clone()), Seen { state, at_us: poll.end_us });
        }
        self.ended.push(poll);
    }

    /// Checks that polls returned promptly, if the scenario's faults allow that guarantee. `writes_of` returns the
    /// writes of a key.
    pub(crate) fn check_promptness(
        &self,
        scenario: &Scenario,
        writes_of: impl Fn(&Key) -> Vec<KeyWrite>,
        world: &mut World,
    ) {
        if !promises_promptness(scenario) {
            return;
        }
        let bound_us = 2 * micros(scenario.timeout) + SLACK_US;
        let offset_us = truncated(scenario.of(Fault::Offset) * 1e3).unsigned_abs();
        let mut writes: BTreeMap<&Key, Vec<KeyWrite>> = BTreeMap::new();
        for poll in &self.ended {
            let writes = writes.entry(&poll.key).or_insert_with(|| writes_of(&poll.key));
            let expired_us = match poll.known.state {
                State::Value { expiry_ms: Some(expiry_ms), .. } => {
                    Some((expiry_ms - START_MS) * 1_000 + offset_us)
                }
                _ => None,
            };
            let changes = [poll.changed_us(writes, bound_us), expired_us];
            let Some(changed_us) = changes.into_iter().flatten().min() else { continue };
            world.coverage().count("state: poll checked for promptness");
            if poll.end_us > changed_us.max(poll.start_us) + bound_us {
                let Poll { request, key, start_us, end_us, .. } = poll;
                let what = format!(
                    "[polls] #{request} waits from {start_us} to {end_us} µs, although {key} has changed by {changed_us}"
                );
                return world.breaks_about(key, what);
            }
        }
    }
}

impl Poll {
    /// The earliest time from which every read must differ from the state that the client knows, and keep differing for
    /// at least `bound_us`. `None` if the writes guarantee no such time.
    fn changed_us(&self, writes: &[KeyWrite], bound_us: u64) -> Option<u64> {
        let Seen { state, at_us } = self.known;
        let is_newer = |write: &&KeyWrite| {
            let is_greater = write.version.is_none() || write.version > state.version();
            write.acked_us < u64::MAX && write.start_us >= at_us && is_greater
        };
        // An overwritten value never reappears, but a key that was absent can be absent again before the poll reads it.
        let stays_present = |write: &&KeyWrite| {
            let until_us = write.acked_us.max(self.start_us) + bound_us;
            let may_remove = |other: &KeyWrite| {
                !other.is_lasting && other.acked_us >= write.start_us && other.start_us <= until_us
            };
            !writes.iter().any(may_remove)
        };
        let had_value = matches!(state, State::Value { .. });
        let changes = writes.iter().filter(is_newer).filter(|it| had_value || stays_present(it));
        changes.map(|write| write.acked_us).min()
    }
}

/// Whether every read sees every acknowledged write, and no watch or response can be lost unnoticed.
fn promises_promptness(scenario: &Scenario) -> bool {
    use Fault::*;
    let is_harmless = |fault: &Fault| {
        matches!(
            fault,
            Delay
                | Reordering
                | Reset
                | Kill
                | Offset
                | Drift
                | Condition
                | List
                | Expiry
                | Cancel
                | Retry
        )
    };
    scenario.faults.keys().all(is_harmless)
        && scenario.of(Delay) <= MAX_DELAY_MS
        && scenario.sloppy == 0.0
        && scenario.odd_quorums == 0.0
        && scenario.quorum.is_strict()
        && scenario.quorum.orders_writes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::swaps::Swaps;

    fn changed_us(state: State, writes: &[KeyWrite]) -> Option<u64> {
        let key = Swaps::key(0);
        let known = Seen { state, at_us: 10 };
        let wait = Duration::ZERO;
        let poll = Poll { request: 1, client: 0, key, known, wait, start_us: 11, end_us: 1_000 };
        poll.changed_us(writes, 100)
    }

    fn write(start_us: u64, acked_us: u64, is_lasting: bool) -> KeyWrite {
        KeyWrite { start_us, acked_us, version: None, is_lasting }
    }

    #[test]
    fn a_value_is_changed_by_the_first_acknowledged_write_that_began_after_it_was_seen() {
        let version = "0191f3c2a4b70003-n1.5f0c21aa".parse().unwrap();
        let value = State::Value { version, expiry_ms: None };
        let writes = [write(5, 20, true), write(12, u64::MAX, true), write(30, 40, false)];
        assert_eq!(changed_us(value, &writes), Some(40));
        assert_eq!(changed_us(value, &writes[..2]), None);
    }

    #[test]
    fn an_absent_key_is_changed_only_by_a_value_that_stays_for_long_enough() {
        let put = write(20, 30, true);
        assert_eq!(changed_us(State::Absent, &[put, write(131, 140, false)]), Some(30));
        assert_eq!(changed_us(State::Absent, &[put, write(130, 140, false)]), None);
        assert_eq!(changed_us(State::Absent, &[write(0, u64::MAX, false), put]), None);
    }
}
