//! The state machine that finds a consistent state of several keys for a transaction (`docs/design/transactions.md`).
//!
//! An attempt locks the keys that will be written, and reads the others. It then reads every key again, which is a *pass*. A key is
//! *confirmed* if it still has the lock that was granted, or if it has no lock and has not changed. If all keys are confirmed, they all
//! had their values at the start of the pass, and the transaction takes effect at that moment.

mod contention;

use std::collections::{BTreeMap, VecDeque};

use quorate_planted::planted;

use self::contention::{Contention, KeyHistory};

/// Locks and reads the keys of an attempt. `K` is a key, `L` identifies a lock, and `S` is the state of a key for comparison.
///
/// The driver repeats each step until it has succeeded, or until the attempt no longer [needs](Self::needs) its key.
#[derive(Debug)]
pub struct Attempt<K, L, S> {
    keys: BTreeMap<K, KeyState<L, S>>,
    phase: Phase,
    /// The number of needed keys with an open step.
    open: usize,
    /// Whether the attempt has a journal.
    may_lock: bool,
    is_confirmed: bool,
    contention: Contention,
    actions: VecDeque<AttemptAction<K, L>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Locking,
    Reading,
    Running,
}

#[derive(Debug)]
struct KeyState<L, S> {
    /// A key that is no longer needed keeps its lock. An unlock could arrive after the key has been locked again.
    is_needed: bool,
    is_written: bool,
    wants_lock: bool,
    lock: Option<L>,
    /// A lock of this key for which an older attempt waits.
    demanded: Option<L>,
    /// The result of the previous read.
    state: Option<S>,
    history: KeyHistory,

    has_open_step: bool,
}

/// The result of an atomic read that does not wait for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation<L, S> {
    /// The key's lock, whoever holds it.
    pub lock: Option<L>,
    /// Differs from that of an earlier read if the key has been written since.
    pub state: S,
    /// Whether the key has no lock, and its last write was a plain one.
    pub has_plain_write: bool,
    /// Whether a transaction has locked the key, or has written it recently.
    pub is_busy: bool,
}

/// Something that has happened to an [`Attempt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptEvent<L, S> {
    /// The key was locked.
    Locked(L),
    /// The key was read.
    Read(Observation<L, S>),
    /// The unlock of an [`AttemptAction::Yield`] has succeeded.
    Yielded,
    /// The step of a key that is not needed has failed.
    Abandoned,
    /// An older attempt waits for this lock.
    OlderWaits(L),
}

/// Something that the driver of an [`Attempt`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AttemptAction<K, L> {
    /// Lock the key.
    Lock(K),
    /// Read the key, and keep its value.
    Read(K),
    /// Release this lock without a write.
    Yield(K, L),
    /// Run the transactions on the values of the pass, and call [`Attempt::ran`].
    Run,
}

/// Whether a run of the transactions counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunVerdict {
    /// It counts. Commit its writes, and release the [locks](Attempt::locks).
    Valid,
    /// Discard it. The attempt continues.
    Again,
    /// Discard it. The transactions need an attempt with a journal.
    NeedsLocks,
}

impl<L, S> Default for KeyState<L, S> {
    fn default() -> Self {
        Self {
            is_needed: false,
            is_written: false,
            wants_lock: false,
            lock: None,
            demanded: None,
            state: None,
            history: KeyHistory::default(),

            has_open_step: false,
        }
    }
}

impl<K: Clone + Ord, L: Copy + Eq, S: Eq> Attempt<K, L, S> {
    /// Starts with the declared keys, and whether each will be written. Without `may_lock`, the attempt only reads.
    ///
    /// # Panics
    /// If it may not lock, and a key will be written.
    pub fn start(keys: impl IntoIterator<Item = (K, bool)>, may_lock: bool) -> Self {
        Self::resume(keys, may_lock, |_| false, 0)
    }

    /// Like [`start`](Self::start), after an attempt that had these [keys to lock](Self::keys_to_lock), and this many
    /// [passes with changes](Self::passes_with_changes).
    ///
    /// # Panics
    /// If it may not lock, and a key needs a lock.
    pub fn resume(
        keys: impl IntoIterator<Item = (K, bool)>,
        may_lock: bool,
        is_to_lock: impl Fn(&K) -> bool,
        passes: u32,
    ) -> Self {
        let mut attempt = Self {
            keys: BTreeMap::new(),
            phase: Phase::Locking,
            open: 0,
            may_lock,
            is_confirmed: false,
            contention: Contention::default(),
            actions: VecDeque::new(),
        };
        attempt.contention.passes = passes;
        keys.into_iter().for_each(|(key, is_written)| attempt.add(key, is_written));
        for (key, state) in &mut attempt.keys {
            state.wants_lock |= is_to_lock(key);
            assert!(may_lock || !state.wants_lock, "an attempt without a journal cannot lock");
        }
        attempt.begin_locking();
        attempt
    }

    /// Handles an event of one key.
    pub fn handle(&mut self, key: &K, event: AttemptEvent<L, S>) {
        let Some(state) = self.keys.get_mut(key) else { return };
        if let AttemptEvent::OlderWaits(lock) = event {
            state.demanded = Some(lock);
        } else if std::mem::take(&mut state.has_open_step) {
            self.open -= usize::from(state.is_needed);
            match event {
                AttemptEvent::Locked(lock) => state.lock = Some(lock),
                AttemptEvent::Read(found) => {
                    let is_confirmed = state.confirm(found, &mut self.contention);
                    self.is_confirmed &= is_confirmed || !state.is_needed;
                }
                _ => {}
            }
        }
        if self.phase == Phase::Locking {
            self.prepare(key.clone());
        }
        self.advance();
    }

    /// Stops waiting for the keys that the remaining transactions do not use. For the others, `writes` tells whether they write them.
    pub fn retain(&mut self, writes: impl Fn(&K) -> Option<bool>) {
        for (key, state) in self.keys.iter_mut().filter(|(_, it)| it.is_needed) {
            let usage = writes(key);
            state.is_written &= usage == Some(true);
            if usage.is_none() {
                state.is_needed = false;
                state.wants_lock = false;
                self.open -= usize::from(state.has_open_step);
            }
        }
        self.advance();
    }

    /// Decides whether a run can be committed. `used` lists each key that it used, and whether it wrote that key.
    ///
    /// # Panics
    /// If no [`AttemptAction::Run`] has asked for it.
    pub fn ran(&mut self, used: impl IntoIterator<Item = (K, bool)>) -> RunVerdict {
        assert_eq!(self.phase, Phase::Running, "no pass has ended");
        let mut is_valid = self.is_confirmed;
        let mut needs_locks = false;
        for (key, is_written) in used {
            let known = self.keys.get(&key).filter(|it| it.is_needed);
            is_valid &= known.is_some_and(|it| it.lock.is_some() || !is_written);
            needs_locks |= is_written;
            self.add(key, is_written);
        }
        if is_valid {
            return RunVerdict::Valid;
        }
        self.contention.end_pass();
        for state in self.keys.values_mut().filter(|it| it.is_needed) {
            state.wants_lock |= self.contention.calls_for_lock(state.history);
            needs_locks |= state.wants_lock;
        }
        if needs_locks && !self.may_lock {
            return RunVerdict::NeedsLocks;
        }
        self.begin_locking();
        RunVerdict::Again
    }

    /// The next thing to do; `None` until another event has been handled.
    pub fn poll_action(&mut self) -> Option<AttemptAction<K, L>> {
        self.actions.pop_front()
    }

    /// Whether a transaction of the attempt uses this key.
    pub fn needs(&self, key: &K) -> bool {
        self.keys.get(key).is_some_and(|it| it.is_needed)
    }

    /// Whether the attempt waits for a step of this key.
    pub fn waits_for(&self, key: &K) -> bool {
        self.keys.get(key).is_some_and(|it| it.is_needed && it.has_open_step)
    }

    /// The lock that the attempt holds on a key.
    pub fn lock(&self, key: &K) -> Option<L> {
        self.keys.get(key)?.lock
    }

    /// All locks that the attempt holds.
    pub fn locks(&self) -> impl Iterator<Item = (&K, L)> {
        self.keys.iter().filter_map(|(key, it)| Some((key, it.lock?)))
    }

    /// The keys that the attempt locks, or would lock if it had a journal.
    pub fn keys_to_lock(&self) -> impl Iterator<Item = &K> {
        self.keys.iter().filter(|(_, it)| it.wants_lock).map(|(key, _)| key)
    }

    /// The number of passes that have found a change that a lock could have prevented.
    pub const fn passes_with_changes(&self) -> u32 {
        self.contention.passes
    }

    fn add(&mut self, key: K, is_written: bool) {
        let state = self.keys.entry(key).or_default();
        self.open += usize::from(state.has_open_step && !state.is_needed);
        state.is_needed = true;
        state.is_written |= is_written;
        state.wants_lock |= is_written;
    }

    fn begin_locking(&mut self) {
        self.phase = Phase::Locking;
        let keys: Vec<K> = self.keys.keys().cloned().collect();
        // A lock is yielded only while other steps are open, so those must be sent first.
        let (unlocked, locked): (Vec<K>, Vec<K>) =
            keys.into_iter().partition(|key| self.keys[key].lock.is_none());
        unlocked.into_iter().chain(locked).for_each(|key| self.prepare(key));
        self.advance();
    }

    /// Sends the step that a key needs before the pass, if any.
    fn prepare(&mut self, key: K) {
        let Some(state) = self.keys.get_mut(&key).filter(|it| !it.has_open_step) else { return };
        let action = match state.lock {
            // An attempt that waits for nothing else cannot be part of a deadlock.
            Some(lock) if state.demanded == Some(lock) && self.open > 0 => {
                state.lock = None;
                AttemptAction::Yield(key, lock)
            }
            None if state.wants_lock => AttemptAction::Lock(key),
            None if state.is_needed && state.state.is_none() => AttemptAction::Read(key),
            _ => return,
        };
        state.has_open_step = true;
        self.open += usize::from(state.is_needed);
        self.actions.push_back(action);
    }

    /// Begins the next phase once all steps of the current one have ended.
    fn advance(&mut self) {
        if self.open == 0 && self.phase == Phase::Locking {
            self.phase = Phase::Reading;
            self.is_confirmed = true;
            self.contention.begin_pass();
            for (key, state) in self.keys.iter_mut().filter(|(_, it)| it.is_needed) {
                state.has_open_step = true;
                self.open += 1;
                self.actions.push_back(AttemptAction::Read(key.clone()));
            }
        }
        if self.open == 0 && self.phase == Phase::Reading {
            self.phase = Phase::Running;
            self.actions.push_back(AttemptAction::Run);
        }
    }
}

impl<L: Copy + Eq, S: Eq> KeyState<L, S> {
    /// Notes the result of a read, and returns whether it confirms the key.
    fn confirm(&mut self, found: Observation<L, S>, contention: &mut Contention) -> bool {
        let is_unchanged = self.state.as_ref() == Some(&found.state);
        let mut is_confirmed = match self.lock {
            // An unconditional write can erase a lock, and a late copy of the request can take it again.
            Some(own) => found.lock == Some(own),
            // The holder of another lock may have taken effect already.
            None => found.lock.is_none() && is_unchanged,
        };
        planted!(PassTrustsLock, is_confirmed |= self.lock.is_some());
        planted!(PassAcceptsAnyLock, is_confirmed |= self.lock.and(found.lock).is_some());
        planted!(PassIgnoresChange, is_confirmed |= self.lock.or(found.lock).is_none());
        planted!(PassIgnoresLock, is_confirmed |= self.lock.is_none() && is_unchanged);
        self.lock = self.lock.filter(|_| is_confirmed);
        // Another lock would be erased too.
        self.wants_lock &= self.is_written || !found.has_plain_write;
        let has_changed = self.state.is_some() && !is_confirmed;
        if has_changed && self.is_needed && !self.wants_lock {
            is_confirmed = contention.accepts_change(self.history, found.has_plain_write);
        }
        self.history.note(found.has_plain_write, found.is_busy || has_changed);
        self.state = Some(found.state);
        is_confirmed
    }
}

#[cfg(test)]
mod tests;
