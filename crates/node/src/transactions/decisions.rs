//! The outcomes of the attempts whose locks this node is releasing.
//!
//! A [`Step::Close`] returns the write for one lock, but reads and decodes the whole journal. If an attempt has many locks, the node
//! therefore reads its journal once. A closed attempt never changes its outcome, so the result stays valid.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use quorate_record::{
    Key, Timestamp, Version,
    internal::{Lock, LockHolder},
};

use crate::api::step::{JournalState, LockedWrite, Step};

/// The first locks of an attempt each close the journal themselves, which saves a round trip.
const MAX_SINGLE_CLOSES: usize = 8;
/// An attempt is forgotten once none of its locks has been released for this long. That spans several sweeps.
const RETENTION: Duration = Duration::from_secs(3);

/// The outcome of an attempt to which its journal is closed.
#[derive(Debug, Default)]
pub(super) struct Decision {
    above: Timestamp,
    /// Sorted by key.
    writes: Vec<LockedWrite>,
}

#[derive(Debug, Default)]
pub(super) struct Decisions(BTreeMap<LockHolder, Entry>);

#[derive(Debug)]
struct Entry {
    state: State,
    last_used: Instant,
}

#[derive(Debug)]
enum State {
    Unknown { single_closes: usize },
    Loading { waiting_checks: Vec<u64> },
    Known(Decision),
}

/// The next step in releasing a lock.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Release {
    /// Close the journal for this lock alone.
    Close,
    /// Close the journal, read it, and call [`Decisions::loaded`].
    Load,
    /// Wait for the load that is running.
    Wait,
    /// Send this step to the key.
    Unlock(Box<Step>),
}

impl Decision {
    pub(super) fn new(journal: JournalState, attempt: u64) -> Self {
        let JournalState { committed, greatest, mut writes, .. } = journal;
        if committed != attempt {
            return Self::default();
        }
        writes.sort_by(|a, b| a.key.cmp(&b.key));
        Self { above: greatest, writes }
    }

    fn write(&self, key: &Key) -> Option<&LockedWrite> {
        self.writes.binary_search_by(|it| it.key.cmp(key)).ok().map(|index| &self.writes[index])
    }

    /// The step that releases a lock, with the committed write for this very lock.
    fn unlock(&self, key: &Key, lock: Version) -> Step {
        let write = self.write(key).filter(|it| it.lock == lock);
        Step::Unlock { lock, above: self.above, write: write.map(|it| it.record.clone()) }
    }
}

impl Decisions {
    /// Decides how the check with this id releases its lock.
    pub(super) fn release(&mut self, check: u64, key: &Key, lock: Lock, now: Instant) -> Release {
        let new = Entry { state: State::Unknown { single_closes: 0 }, last_used: now };
        let entry = self.0.entry(lock.holder).or_insert(new);
        entry.last_used = now;
        match &mut entry.state {
            State::Unknown { single_closes } if *single_closes < MAX_SINGLE_CLOSES => {
                *single_closes += 1;
                Release::Close
            }
            State::Unknown { .. } => {
                entry.state = State::Loading { waiting_checks: vec![check] };
                Release::Load
            }
            State::Loading { waiting_checks } => {
                waiting_checks.push(check);
                Release::Wait
            }
            State::Known(decision) => Release::Unlock(Box::new(decision.unlock(key, lock.version))),
        }
    }

    /// Lets a [`Release::Close`] that has failed be retried.
    pub(super) fn close_failed(&mut self, holder: LockHolder) {
        if let Some(Entry { state: State::Unknown { single_closes }, .. }) = self.0.get_mut(&holder)
        {
            *single_closes = single_closes.saturating_sub(1);
        }
    }

    /// Finishes loading a decision, and returns the waiting checks. `decision` is `None` if loading failed.
    pub(super) fn loaded(&mut self, holder: LockHolder, decision: Option<Decision>) -> Vec<u64> {
        let state =
            decision.map_or(State::Unknown { single_closes: MAX_SINGLE_CLOSES }, State::Known);
        match self.0.get_mut(&holder).map(|it| mem::replace(&mut it.state, state)) {
            Some(State::Loading { waiting_checks }) => waiting_checks,
            _ => unreachable!("an attempt is kept while it is being loaded"),
        }
    }

    /// Whether an attempt is known to have left no write for this key.
    pub(super) fn has_no_write(&self, holder: LockHolder, key: &Key) -> bool {
        matches!(self.0.get(&holder), Some(Entry { state: State::Known(it), .. }) if it.write(key).is_none())
    }

    pub(super) fn forget_unused(&mut self, now: Instant) {
        self.0.retain(|_, it| {
            matches!(it.state, State::Loading { .. }) || now < it.last_used + RETENTION
        });
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_record::internal::JournalId;

    use super::*;
    use crate::testing::{id, key, origin, record, version};

    #[test]
    fn the_locks_of_a_large_attempt_share_one_read_of_its_journal() {
        let journal = JournalId { node: id("n2"), number: 0 };
        let holder = LockHolder { age: Timestamp::ZERO, journal, attempt: 1 };
        let lock = Lock { version: version(2), holder };
        let now = origin();
        let release = |it: &mut Decisions, check| it.release(check, &key("a"), lock, now);
        let mut decisions = Decisions::default();
        for _ in 0..MAX_SINGLE_CLOSES {
            assert_eq!(release(&mut decisions, 0), Release::Close);
        }
        for decision in [None, Some(Decision::default())] {
            assert_eq!(
                [1, 2].map(|it| release(&mut decisions, it)),
                [Release::Load, Release::Wait]
            );
            decisions.forget_unused(now + RETENTION);
            assert_eq!(decisions.loaded(holder, decision), [1, 2]);
        }
        assert_matches!(release(&mut decisions, 3), Release::Unlock(_));
        decisions.forget_unused(now + RETENTION);
        assert!(!decisions.has_no_write(holder, &key("a")));
    }

    #[test]
    fn a_lock_gets_only_the_write_that_its_attempt_has_committed_for_it() {
        let write =
            |name| LockedWrite { key: key(name), lock: version(2), record: record(3), group: 0 };
        let greatest = version(3).timestamp;
        let writes = vec![write("c"), write("b"), write("a")];
        let journal = JournalState { closed: 8, committed: 7, greatest, writes };
        for (attempt, name, lock, above, write) in [
            (7, "a", version(2), greatest, Some(record(3))),
            (7, "a", version(5), greatest, None),
            (7, "d", version(2), greatest, None),
            (8, "a", version(2), Timestamp::ZERO, None),
        ] {
            let unlock = Decision::new(journal.clone(), attempt).unlock(&key(name), lock);
            assert_eq!(unlock, Step::Unlock { lock, above, write });
        }
    }
}
