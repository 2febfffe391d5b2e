//! Estimates the memory that a request needs for large values.

use quorate_record::Key;
use quorate_redis::MAX_COLLECTION_BYTES;

use crate::{
    Update,
    context::{
        Context,
        memory::{DECODED_COPIES, JOB_PARTS, READ_COPIES, SMALL_VALUES},
    },
    request::{Action, KeyRequest, TimeoutScale, program::Program},
};

/// The state that a transaction and its steps keep for each key.
const KEY_BYTES: usize = 1 << 10;
/// A transaction with at most this many keys is small, unless its values are large.
const MAX_SMALL_KEYS: usize = 256;

/// The reservations of a request. Each is 0 unless it is large.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Need {
    /// For the values that it reads, and for its reply.
    pub(super) value_bytes: usize,
    /// For the values that it sends to the replicas.
    pub(super) write_bytes: usize,
    /// For storing the current value of its key again. Updates that share a round do that once.
    pub(super) rewrite_bytes: usize,
    /// Whether it will wait for the flush of a large root. That takes time, but the request never holds that root.
    awaits_flush: bool,
}

impl Need {
    /// Returns `None` for a small request.
    #[inline]
    pub(crate) fn of(body: &KeyRequest, cx: &Context<'_>) -> Option<Self> {
        let large = |bytes| if cx.memory.sizes.is_large(bytes) { bytes } else { 0 };
        // A write with a context stores the whole set of siblings.
        let siblings = || {
            if body.extras.as_ref().is_some_and(|it| it.context.is_some()) {
                cx.large_bytes(&body.key)
            } else {
                0
            }
        };
        let mut need = Self::default();
        match &body.action {
            Action::Read => need.value_bytes = READ_COPIES * cx.large_bytes(&body.key),
            Action::Put(value) => need.write_bytes = large(value.len()) + siblings(),
            Action::Delete => need.write_bytes = siblings(),
            Action::Update(update) => {
                need.rewrite_bytes = cx.large_bytes(&body.key);
                if let Update::Redis(operation) = update {
                    if operation.edits_value() {
                        need.rewrite_bytes = need.bytes_after_flush(&body.key, cx);
                    }
                    need.value_bytes = need.rewrite_bytes;
                    if need.rewrite_bytes > 0 && operation.passes_over_value() != Some(0) {
                        let decoded_bytes =
                            DECODED_COPIES * need.rewrite_bytes.min(MAX_COLLECTION_BYTES);
                        need.value_bytes = need.value_bytes.max(decoded_bytes);
                    }
                    need.write_bytes = large(operation.size_bytes());
                    need.rewrite_bytes = need.rewrite_bytes.max(large(operation.padded_bytes()));
                } else if let Update::Append(append) = update {
                    need.write_bytes = large(append.part.len());
                    need.rewrite_bytes = need.rewrite_bytes.max(need.write_bytes);
                    need.value_bytes = DECODED_COPIES * need.write_bytes;
                }
            }
            Action::Transaction(program) => need = Self::of_transaction(program, cx),
        }
        (need != Self::default()).then_some(need)
    }

    /// The need of a request that starts again, because it has found that its values take this much.
    pub(crate) fn with_values(body: &KeyRequest, bytes: usize, cx: &Context<'_>) -> Self {
        let need = Self::of(body, cx).unwrap_or_default();
        Self { value_bytes: need.value_bytes.max(bytes), ..need }
    }

    /// The memory without which the request cannot run. That is none for a delete, because a full node must accept it.
    pub(super) fn min_bytes(self, body: &KeyRequest, cx: &Context<'_>) -> usize {
        match &body.action {
            Action::Read => self.value_bytes,
            Action::Delete => 0,
            Action::Put(_) | Action::Update(_) => {
                let padding_bytes = self.rewrite_bytes.saturating_sub(cx.large_bytes(&body.key));
                cx.memory_for_write(self.write_bytes.max(padding_bytes))
            }
            Action::Transaction(program) => {
                let stored_bytes = self.value_bytes / program.read_copies();
                let has_union = program.redis().is_some_and(|it| it.has_union());
                let union_bytes = if has_union { JOB_PARTS * stored_bytes } else { 0 };
                union_bytes.max(if program.may_write() {
                    // New values go to the journal and to their keys.
                    cx.memory_for_write(2 * program.write_bytes().min(cx.max_write_bytes()))
                } else {
                    stored_bytes
                })
            }
        }
    }

    /// The default timeout that moving these values takes.
    pub(super) fn timeout_scale(self) -> TimeoutScale {
        if self.awaits_flush {
            return TimeoutScale::MAX;
        }
        TimeoutScale::for_bytes(
            (self.write_bytes + self.rewrite_bytes).max(self.value_bytes / READ_COPIES),
        )
    }

    /// The size of a large value when a lock or an update gets it, and notes whether they must wait for a flush first.
    fn bytes_after_flush(&mut self, key: &Key, cx: &Context<'_>) -> usize {
        if cx.expects_large_root(key) {
            self.awaits_flush = true;
            return MAX_COLLECTION_BYTES;
        }
        cx.large_bytes(key)
    }

    fn of_transaction(program: &Program, cx: &Context<'_>) -> Self {
        let sizes = &cx.memory.sizes;
        let mut need = Self::default();
        let count = program.declared_keys().count();
        let key_bytes = Some(count)
            .filter(|keys| *keys > MAX_SMALL_KEYS && sizes.is_large(keys * KEY_BYTES))
            .map_or(0, |keys| keys * KEY_BYTES);
        let keys = program.declared_keys();
        let stored_bytes: usize = match (key_bytes, sizes.has_large_values()) {
            // This many small values can add up to a large one.
            (1.., _) => keys.map(|key| cx.expected_bytes(key)).sum(),
            (0, _) if count > SMALL_VALUES && reads_many_bytes(program, cx) => {
                keys.map(|key| cx.expected_bytes(key)).sum()
            }
            (0, true) if program.may_write() => {
                keys.map(|key| need.bytes_after_flush(key, cx)).sum()
            }
            (0, true) => keys.map(|key| cx.large_bytes(key)).sum(),
            (0, false) => 0,
        };
        if stored_bytes + key_bytes > 0 {
            need.value_bytes =
                program.read_copies() * stored_bytes.min(cx.max_read_bytes()) + key_bytes;
        }
        let padded_bytes = program.redis().map_or(0, |it| it.padded_bytes());
        let grown_bytes = padded_bytes.saturating_sub(stored_bytes).min(cx.max_write_bytes());
        // New values go to the journal and to their keys, and a lock stores the old value again.
        let write_bytes = 2 * (program.write_bytes() + grown_bytes) + stored_bytes + key_bytes;
        if sizes.is_large(write_bytes) && program.may_write() {
            need.write_bytes = write_bytes;
        }
        need
    }
}

/// Whether the small values of a read-only transaction probably add up to a large one. It checks only a sample, because looking up
/// all sizes would cost as much as reading short values.
fn reads_many_bytes(program: &Program, cx: &Context<'_>) -> bool {
    let sizes = &cx.memory.sizes;
    let sample = program.declared_keys().step_by(SMALL_VALUES).map(|it| sizes.stored_bytes(it));
    sizes.is_large(sample.filter(|it| !sizes.is_large(*it)).sum()) && !program.may_write()
}
