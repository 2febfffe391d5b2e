//! The journals of this process: which are taken, which are in use, and which to use next.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use quorate_record::{Key, NodeId, internal::JournalId};
use quorate_ring::Ring;

use crate::{
    api::step::{JournalState, Step},
    context::Context,
    request::participants::sees_majority,
};

/// A node chooses its journals from at least this many numbers. It prefers those whose keys it owns.
const MIN_NUMBERS: u16 = 256;
/// How many of its journals a member of a replica group owns on average. It then almost certainly owns one for each of its 16 attempts.
const OWNED_IN_GROUP: f64 = 48.0;
/// The writes of a commit are dropped once its journal has been idle for this long. Otherwise the next commit replaces them.
const CLEAR_AFTER: Duration = Duration::from_millis(500);
/// If taking a journal lasts longer, another one is taken too.
const TAKE_PATIENCE: Duration = Duration::from_millis(100);
/// Beyond this number of retired journals, the oldest is used again early.
const MAX_RETIRED: usize = MIN_NUMBERS as usize / 2;
/// The number of journals that are being taken at once.
const MAX_TAKING: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Journals(BTreeMap<u16, Journal>);

#[derive(Debug)]
struct Journal {
    key: Key,
    state: State,
    /// When it entered its state.
    since: Instant,
    last_attempt: u64,
    /// The attempt whose writes it still has.
    uncleared: Option<u64>,
    /// The unlocks for an earlier process that have not been sent yet.
    unsent: VecDeque<(Key, Step)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// It cannot be used until this many steps have succeeded: the take, and then the unlocks for an earlier process.
    Taking {
        open_steps: usize,
    },
    Idle,
    Busy,
    /// It is left alone until this time, and must then be taken again.
    Retired {
        until: Instant,
    },
}

impl State {
    const fn is_active(self) -> bool {
        matches!(self, Self::Taking { .. } | Self::Busy)
    }
}

/// The journal for a new attempt.
#[derive(Debug)]
pub(super) enum Choice {
    Ready {
        number: u16,
        attempt: u64,
    },
    /// This journal must be taken first.
    Take {
        number: u16,
        key: Key,
    },
    /// A journal is being taken, or will become idle.
    Wait,
    /// No journal has a majority of its owners up.
    Unavailable,
}

/// Whether `key` names one of the journals of `node`.
pub(super) fn belongs_to(key: &Key, node: NodeId) -> bool {
    let digits = key.as_bytes().rsplit(|byte| *byte == b'/').next();
    let number = digits.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    number.is_some_and(|number| JournalId { node, number }.key() == *key)
}

/// How many journal numbers `node` chooses from.
#[expect(
    clippy::cast_possible_truncation,
    reason = "a member owns at least one of 1,024 partitions"
)]
fn numbers(ring: &Ring<NodeId>, node: NodeId) -> u16 {
    let share = ring.has_groups().then(|| ring.ownership(&node)).filter(|it| *it > 0.0);
    share.map_or(0, |it| (OWNED_IN_GROUP / it) as u16).max(MIN_NUMBERS)
}

impl Journals {
    pub(super) fn choose(&mut self, cx: &Context<'_>) -> Choice {
        let now = cx.now.instant;
        // Taking a journal again hides its outcomes from a sender that is cut off, and will ask when it returns.
        let max_age = cx.recent_rounds.open_writes.max_age(now);
        self.0.retain(
            |_, it| !matches!(it.state, State::Retired { until } if until + max_age <= now),
        );
        // A layout change can move all journals to other replica groups, on which every transaction would then depend.
        if cx.ring.has_groups()
            && !self.spares().any(|it| cx.owns(cx.id, &it.key))
            && let take @ Choice::Take { .. } = self.take_another(true, cx)
        {
            return take;
        }
        let down = |key: &Key| {
            let owners = cx.ring.owners_of_key(key.as_bytes());
            let is_up = |owner| owner == cx.id || cx.peers.is_up(owner);
            owners.filter(|it| !is_up(**it) || cx.health.is_stalled(**it)).count()
        };
        let idle = self.0.iter_mut().filter(|(_, it)| it.state == State::Idle);
        // The most recently used one still holds a promise.
        let best = (idle.filter(|(_, it)| sees_majority(&it.key, cx)))
            .min_by_key(|(_, it)| (down(&it.key), !cx.owns(cx.id, &it.key), Reverse(it.since)));
        if let Some((&number, journal)) = best {
            debug_assert!(
                journal.unsent.is_empty(),
                "a journal is used only after an earlier process's writes are finished"
            );
            journal.state = State::Busy;
            journal.since = now;
            journal.last_attempt += 1;
            return Choice::Ready { number, attempt: journal.last_attempt };
        }
        self.take_another(false, cx)
    }

    /// Starts to take a journal if all are in use, so that the next attempt need not wait for that.
    pub(super) fn take_spare(&mut self, cx: &Context<'_>) -> Choice {
        if self.spares().next().is_some() { Choice::Wait } else { self.take_another(false, cx) }
    }

    fn spares(&self) -> impl Iterator<Item = &Journal> {
        self.0.values().filter(|it| matches!(it.state, State::Idle | State::Taking { .. }))
    }

    fn take_another(&mut self, must_own: bool, cx: &Context<'_>) -> Choice {
        let now = cx.now.instant;
        let taking = || {
            let taking = self.0.values().filter(|it| matches!(it.state, State::Taking { .. }));
            taking.filter(|it| sees_majority(&it.key, cx))
        };
        if taking().count() >= MAX_TAKING || taking().any(|it| now < it.since + TAKE_PATIENCE) {
            return Choice::Wait;
        }
        let unused = || {
            let numbers =
                (0..numbers(cx.ring, cx.id)).filter(|number| !self.0.contains_key(number));
            let journals = numbers.map(|number| (number, JournalId { node: cx.id, number }.key()));
            journals.filter(|(_, key)| sees_majority(key, cx))
        };
        let any = || if must_own { None } else { unused().next() };
        match unused().find(|(_, key)| cx.owns(cx.id, key)).or_else(any) {
            Some((number, key)) => {
                let state = State::Taking { open_steps: 1 };
                let new = Journal {
                    key: key.clone(),
                    state,
                    since: now,
                    last_attempt: 0,
                    uncleared: None,
                    unsent: VecDeque::new(),
                };
                self.0.insert(number, new);
                Choice::Take { number, key }
            }
            None if self.0.values().any(|it| sees_majority(&it.key, cx)) => Choice::Wait,
            None => Choice::Unavailable,
        }
    }

    /// Notes the state in which a take has found a journal. Its writes must be [finished](Self::next_unlock) before it is used.
    pub(super) fn taken(&mut self, number: u16, found: JournalState) {
        let Some(journal) = self.0.get_mut(&number) else { return };
        let JournalState { closed, committed, greatest, writes } = found;
        let unlocks = writes.len();
        journal.unsent = writes.into_iter().map(|it| it.into_unlock(greatest)).collect();
        journal.state = State::Taking { open_steps: 1 + unlocks };
        journal.last_attempt = closed;
        journal.uncleared = (unlocks > 0).then_some(committed);
    }

    /// The next unlock to send for a journal that is being taken.
    pub(super) fn next_unlock(&mut self, number: u16) -> Option<(Key, Step)> {
        let unsent = &mut self.0.get_mut(&number)?.unsent;
        if unsent.is_empty() {
            unsent.shrink_to_fit();
        }
        unsent.pop_front()
    }

    /// Whether this process is using the journal with this key, or is about to clear it.
    pub(super) fn is_in_use(&self, key: &Key) -> bool {
        self.0.values().any(|it| it.key == *key && (it.state.is_active() || it.uncleared.is_some()))
    }

    /// The keys of the journals that are being taken, or that an attempt is using.
    pub(super) fn active_keys(&self) -> impl Iterator<Item = &Key> {
        self.0.values().filter(|it| it.state.is_active()).map(|it| &it.key)
    }

    /// Counts a step that taking a journal needs. Returns whether the journal can now be used.
    pub(super) fn take_progressed(&mut self, number: u16, now: Instant) -> bool {
        let Some(Journal { state: State::Taking { open_steps }, .. }) = self.0.get_mut(&number)
        else {
            return false;
        };
        *open_steps -= 1;
        let is_ready = *open_steps == 0;
        if is_ready {
            self.release(number, None, now);
        }
        is_ready
    }

    /// Makes a journal available again. If the attempt has `committed`, all its writes must have reached their keys.
    pub(super) fn release(&mut self, number: u16, committed: Option<u64>, now: Instant) {
        if let Some(journal) = self.0.get_mut(&number) {
            journal.state = State::Idle;
            journal.since = now;
            journal.uncleared = committed.or(journal.uncleared);
        }
    }

    /// Stops using a journal after a proposed attempt has failed, because peers [would take](JournalState::outcome_of_proposal) a later
    /// commit for that of the attempt. They have `until` then to read it. Sweeps clear its earlier writes.
    pub(super) fn retire(&mut self, number: u16, until: Instant) {
        if let Some(journal) = self.0.get_mut(&number) {
            journal.state = State::Retired { until };
            journal.uncleared = None;
        }
        let retired = self.0.iter().filter(|(_, it)| matches!(it.state, State::Retired { .. }));
        if retired.clone().count() > MAX_RETIRED
            && let Some((&oldest, _)) = retired.min_by_key(|(_, it)| it.since)
        {
            self.forget(oldest);
        }
    }

    /// Forgets a journal that someone else has closed beyond this process's attempts. It must be taken again.
    pub(super) fn forget(&mut self, number: u16) {
        self.0.remove(&number);
    }

    /// The journals that are due to be cleared, each with the attempt whose writes it has.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(Key, u64)> {
        let idle = self.0.values_mut().filter(|it| it.state == State::Idle);
        let due = idle.filter(|it| it.since + CLEAR_AFTER <= now);
        due.filter_map(|it| Some((it.key.clone(), it.uncleared.take()?))).collect()
    }

    /// Whether a journal will become due.
    pub(super) fn has_uncleared(&self) -> bool {
        self.0.values().any(|it| it.state == State::Idle && it.uncleared.is_some())
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingNode;

    use super::*;

    #[test]
    fn each_node_of_a_large_grouped_cluster_owns_16_of_its_journals() {
        let id = |number: usize| NodeId::new(&format!("n{number}")).unwrap();
        let nodes: Vec<_> = (0..96).map(id).map(RingNode::new).collect();
        let groups = quorate_layout::initial_groups(&nodes, 3);
        let ring =
            Ring::new(nodes, 8, 3).unwrap().with_groups(|it| groups.get(it).cloned()).unwrap();
        for node in (0..96).map(id) {
            let keys = (0..numbers(&ring, node)).map(|number| JournalId { node, number }.key());
            let owned: Vec<Key> =
                keys.filter(|it| ring.owns(&node, quorate_ring::token(it.as_bytes()))).collect();
            assert!(owned.len() >= 16, "{node} owns {}", owned.len());
            assert!(owned.iter().all(|key| belongs_to(key, node) && !belongs_to(key, id(96))));
        }
    }
}
