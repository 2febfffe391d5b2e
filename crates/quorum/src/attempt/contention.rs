//! Decides when an attempt locks the keys that it reads but does not write (decision 59).
//!
//! A lock stops atomic writes, but not ordinary ones. It also stores the value again, which undoes an ordinary write that has not
//! reached a majority yet. So an attempt first locks the keys that atomic writes have changed, and locks unchanged keys last.

use std::collections::{BTreeMap, BTreeSet};

/// After this many passes with changes, an attempt locks the contended keys, or accepts the changes if they are ordinary writes.
const OPTIMISTIC_PASSES: u32 = 2;
/// After this many passes with changes, an attempt locks quiet keys too.
const SPARING_PASSES: u32 = 4;

/// The kind of write that has stored a key's record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LastWrite {
    /// The key has no record.
    #[default]
    Unknown,
    /// An ordinary write, or any write of a release before 0.1.3.
    Ordinary,
    /// An atomic write that has left no value. A read stores one for any value that has expired.
    AtomicDelete,
    /// An atomic write that is more than a few seconds old, such as an import. Later writes of the key may be ordinary.
    EarlierAtomic,
    /// A recent atomic write, update or transaction.
    Atomic,
    /// A lock. Its holder may write the key, or may already have.
    Lock,
}

/// What the reads of an attempt have shown about a key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyHistory {
    last_write: LastWrite,
    /// Whether a read has found a change or another lock, or a recent write of a transaction.
    is_contended: bool,
}

/// The changes that the passes of an attempt have found in keys without a lock.
#[derive(Debug, Default)]
pub(super) struct Contention {
    /// The number of passes that have found a change which a lock could have prevented.
    pub(super) passes: u32,
    passes_with_ordinary_writes: u32,
    /// For each kind of record, the number of passes that have found one replaced in a key that seemed quiet.
    passes_that_replaced: BTreeMap<LastWrite, u32>,
    /// Whether the attempt also locks unchanged keys. Set when passes keep failing, or find changes in different keys.
    locks_quiet_keys: bool,
    pass: Changes,
}

/// The changes that one pass has found.
#[derive(Debug, Default)]
struct Changes {
    /// The number of keys that were already known to be contended.
    repeated: usize,
    /// The number of other keys.
    new: usize,
    /// The kinds of records that were replaced in keys that seemed quiet.
    replaced: BTreeSet<LastWrite>,
    has_ordinary_write: bool,
}

impl KeyHistory {
    pub(super) const fn note(&mut self, last_write: LastWrite, is_contended: bool) {
        self.last_write = last_write;
        self.is_contended |= is_contended;
    }
}

impl Contention {
    pub(super) fn begin_pass(&mut self) {
        self.pass = Changes::default();
    }

    /// Notes that a key has changed, and returns whether the pass counts nevertheless. Transactions are not ordered with ordinary
    /// writes, and no lock would stop those.
    pub(super) fn accepts_change(&mut self, before: KeyHistory, by: LastWrite) -> bool {
        let pass = &mut self.pass;
        if by == LastWrite::Ordinary {
            pass.has_ordinary_write = true;
            return self.passes_with_ordinary_writes >= OPTIMISTIC_PASSES;
        }
        *if before.is_contended { &mut pass.repeated } else { &mut pass.new } += 1;
        // An absent key changes whenever the purge horizon rises, and stays absent.
        if by != LastWrite::Lock
            && (!before.is_contended || before.last_write == LastWrite::Unknown)
        {
            pass.replaced.insert(before.last_write);
        }
        false
    }

    pub(super) fn end_pass(&mut self) {
        let Changes { repeated, new, ref replaced, has_ordinary_write } = self.pass;
        self.passes += u32::from(repeated + new > 0);
        self.passes_with_ordinary_writes += u32::from(has_ordinary_write);
        replaced.iter().for_each(|it| *self.passes_that_replaced.entry(*it).or_default() += 1);
        let is_scattered = self.passes == OPTIMISTIC_PASSES && new > repeated;
        self.locks_quiet_keys |= is_scattered || self.passes >= SPARING_PASSES;
    }

    /// Whether to lock a key before the next pass. A quiet one without a recent atomic write is locked only if keys like it get
    /// one, as while a cache fills, or after an upgrade. Waiting for more evidence would make distant nodes time out.
    pub(super) fn calls_for_lock(&self, key: KeyHistory) -> bool {
        let is_hot = key.is_contended && self.passes >= OPTIMISTIC_PASSES;
        let passes = self.passes_that_replaced.get(&key.last_write).copied().unwrap_or(0);
        let is_likely_next = self.locks_quiet_keys && passes >= OPTIMISTIC_PASSES;
        match key.last_write {
            LastWrite::Atomic | LastWrite::Lock => is_hot || self.locks_quiet_keys,
            LastWrite::AtomicDelete | LastWrite::EarlierAtomic => {
                is_hot || (self.locks_quiet_keys && passes > 0)
            }
            LastWrite::Ordinary => is_likely_next && !key.is_contended,
            LastWrite::Unknown => is_likely_next,
        }
    }
}
