//! Decides when an attempt locks the keys that it reads but does not write (`docs/design/transactions.md`).
//!
//! A lock costs two writes, so an attempt first reads without locks, then locks the keys that have changed, and locks the others
//! last. No lock stops a plain write, so such changes are accepted instead.

/// After this many passes with changes, an attempt locks the contended keys, or accepts the changes if they are plain writes.
const OPTIMISTIC_PASSES: u32 = 2;
/// After this many passes with changes, an attempt locks all keys.
const SPARING_PASSES: u32 = 4;

/// What the reads of an attempt have shown about a key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KeyHistory {
    has_plain_write: bool,
    /// Whether a read has found a change or another lock, or a recent write of a transaction.
    is_contended: bool,
}

/// The changes that the passes of an attempt have found in keys without a lock.
#[derive(Debug, Default)]
pub(super) struct Contention {
    /// The number of passes that have found a change which a lock could have prevented.
    pub(super) passes: u32,
    passes_with_plain_writes: u32,
    /// Set when passes keep failing, or find changes in different keys.
    locks_all_keys: bool,
    pass: Changes,
}

/// The changes that one pass has found.
#[derive(Debug, Default)]
struct Changes {
    /// The number of keys that were already known to be contended.
    repeated: usize,
    /// The number of other keys.
    new: usize,
    has_plain_write: bool,
}

impl KeyHistory {
    pub(super) const fn note(&mut self, has_plain_write: bool, is_contended: bool) {
        self.has_plain_write = has_plain_write;
        self.is_contended |= is_contended;
    }
}

impl Contention {
    pub(super) fn begin_pass(&mut self) {
        self.pass = Changes::default();
    }

    /// Notes that a key has changed, and returns whether the pass counts nevertheless.
    pub(super) const fn accepts_change(
        &mut self,
        before: KeyHistory,
        is_plain_write: bool,
    ) -> bool {
        let pass = &mut self.pass;
        if is_plain_write {
            pass.has_plain_write = true;
            return self.passes_with_plain_writes >= OPTIMISTIC_PASSES;
        }
        *if before.is_contended { &mut pass.repeated } else { &mut pass.new } += 1;
        false
    }

    pub(super) fn end_pass(&mut self) {
        let Changes { repeated, new, has_plain_write } = self.pass;
        self.passes += u32::from(repeated + new > 0);
        self.passes_with_plain_writes += u32::from(has_plain_write);
        let is_scattered = self.passes == OPTIMISTIC_PASSES && new > repeated;
        self.locks_all_keys |= is_scattered || self.passes >= SPARING_PASSES;
    }

    /// Whether to lock a key before the next pass.
    pub(super) const fn calls_for_lock(&self, key: KeyHistory) -> bool {
        if key.is_contended {
            !key.has_plain_write && self.passes >= OPTIMISTIC_PASSES
        } else {
            self.locks_all_keys
        }
    }
}
