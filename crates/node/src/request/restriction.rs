//! Judges a write by its effect on the size of its key.

use std::time::Instant;

use quorate_record::{CausalContext, Record, SiblingSet};

use crate::{
    Update,
    api::{
        peer::value_bytes,
        roots::{adds_elements, root_value, tree_of, written_value},
        usage::NoSpace,
    },
    context::{Context, absent_deletes::DeleteRecorder},
    request::{
        Action, KeyRequest,
        consumers::{MAX_NOTE_BYTES, is_note},
        redis::{
            redis_environment, {self},
        },
    },
};

/// A value may grow to the length of any integer, so that counters keep working.
const MAX_INTEGER_BYTES: usize = 20;

/// What a write must not do to its key while space is short. It never may create it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Restriction {
    pub(crate) may_grow: bool,
    pub(crate) error: NoSpace,
}

impl Restriction {
    /// Whether a write may replace the `old` record of its key with a `new` one.
    pub(crate) fn allows(&self, old: Option<&Record>, new: &Record) -> bool {
        if let Some(root) = root_value(new) {
            let old = old.and_then(written_value);
            let is_moved =
                tree_of(&root).is_some_and(|it| old.as_ref().and_then(tree_of) != Some(it));
            return is_moved || !adds_elements(old.as_ref(), &root);
        }
        let bytes = |record: &Record| match root_value(record) {
            Some(root) => root.collection_size().map_or(0, |it| it.bytes),
            None => value_bytes(&record.clone().as_written()),
        };
        let fits = |old| self.may_grow || bytes(new) <= bytes(old).max(MAX_INTEGER_BYTES);
        new.is_absent() || old.filter(|it| !it.is_absent()).is_some_and(fits)
    }
}

/// A write that waits for a read of its key.
#[derive(Debug)]
pub(crate) struct HeldWrite {
    pub(crate) body: KeyRequest,
    pub(crate) deadline: Instant,
    pub(crate) restriction: Restriction,
}

impl HeldWrite {
    /// Whether this is a script on a root, which could grow without limit. Only a transaction checks what a script has written.
    pub(crate) fn needs_transaction(&self, old: Option<&Record>) -> bool {
        matches!(&self.body.action, Action::Update(Update::Redis(it)) if it.has_script())
            && old.and_then(root_value).is_some()
    }

    /// Whether the write fits if its key has this record. A concurrent write can make that wrong, which the reserve absorbs.
    pub(crate) fn fits(&self, old: Option<&Record>, allows_notes: bool, cx: &Context<'_>) -> bool {
        // Further elements of a root become new keys, and cannot be previewed without its pages.
        if let Action::Update(Update::Redis(operation)) = &self.body.action
            && old.is_some_and(|it| root_value(it).is_some())
            && !operation.is_blind_write()
        {
            return !operation.may_grow();
        }
        if allows_notes && self.is_note(old, cx) {
            return true;
        }
        let only_edits =
            matches!(&self.body.action, Action::Update(Update::Redis(it)) if !it.may_grow());
        if self.restriction.may_grow || only_edits {
            return old.is_some_and(|it| !it.is_absent());
        }
        if let Some(context) = self.body.extras.as_ref().and_then(|it| it.context.as_ref()) {
            return old.is_some_and(|old| self.replaces_enough(old, context, cx));
        }
        let mut new = old.cloned();
        self.preview(&mut new, cx) && new.is_none_or(|new| self.restriction.allows(old, &new))
    }

    /// Whether this may be a worker's [note](is_note). A script cannot be previewed, so only its arguments count.
    fn is_note(&self, old: Option<&Record>, cx: &Context<'_>) -> bool {
        let Action::Update(Update::Redis(operation)) = &self.body.action else { return false };
        if let [script] = operation.commands()
            && operation.has_script()
        {
            return script.args()[2..].iter().map(|it| it.len()).sum::<usize>() <= MAX_NOTE_BYTES;
        }
        let mut new = old.cloned();
        // A `SET` without a condition stores a session or a cache entry, and is no lock.
        !operation.is_blind_write()
            && self.preview(&mut new, cx)
            && new.is_some_and(|new| is_note(old, &new))
    }

    /// Whether a write with a context replaces siblings that are together as large as its value.
    fn replaces_enough(&self, old: &Record, context: &CausalContext, cx: &Context<'_>) -> bool {
        let bytes = |set: &SiblingSet| set.siblings().map(|it| it.value.len()).sum::<usize>();
        let before = SiblingSet::from(old);
        let mut kept = before.clone();
        let mut dot = cx.clock().greatest_version();
        let latest = before.version().max(context.version()).timestamp;
        dot.timestamp = latest.next();
        if dot.timestamp <= latest {
            return false; // no version is above this context
        }
        kept.write(context, Record::tombstone(dot.to_dot()));
        let write = self.body.clone().into_operation(0, cx.now.instant).operation;
        kept.len() < before.len() && bytes(&kept) + write.value_bytes() <= bytes(&before)
    }

    /// Applies the write to a copy of its record. Returns `false` if that would take too long.
    fn preview(&self, record: &mut Option<Record>, cx: &Context<'_>) -> bool {
        let mut body = self.body.clone();
        if let Some(extras) = &mut body.extras {
            extras.expiry = None; // it has no effect on the size
        }
        let operation = body.into_operation(0, cx.now.instant).operation;
        let version = cx.clock().greatest_version();
        match operation.redis() {
            Some(commands) if !redis::is_quick([commands], record.as_ref()) => return false,
            Some(commands) => {
                let mut environment =
                    redis_environment(None, cx.unix_time(1), cx.requests.max_value_bytes);
                environment.limits = cx.transaction_limits();
                let deletes = DeleteRecorder::default();
                redis::apply(commands, record, (version, None), &environment, &deletes);
            }
            None => _ = operation.apply(record, version),
        }
        true
    }
}
