//! Orders the transactions of a connection among its other commands (`docs/design/transactions.md`).
//!
//! A transaction starts when all earlier commands have completed, and those that are then ready are merged into one. A later command
//! waits only if it may share a key with one of them.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_record::Key;

use super::{Part, Pipeline, State, extract, lanes::Lane, progress::Progress};
use crate::{
    Completion, Database, ErrorKind, Operation, Reply,
    family::script::{NEEDS_TRANSACTION, UNDECLARED_KEY},
    multi_operation::{MultiOperation, Rights, Scope},
    split::{Ending, Next, Source},
    workload::Workload,
};

/// The maximum total size of the transactions that are merged into one.
const MAX_BATCH_BYTES: usize = 256 << 10;
const MAX_BATCH_KEYS: usize = 1_024;
/// The [`ScriptHistory`] is cleared when it has this many scripts.
const MAX_SCRIPTS: usize = 8_192;

#[derive(Debug, Default)]
pub(super) struct Transactions {
    /// In the order of their slots.
    waiting: VecDeque<Waiting>,
    running: Option<Arc<MultiOperation>>,
    /// The operations that wait for all commands before theirs, in order.
    held: VecDeque<(Key, Part)>,
    /// The slot of a command whose keys are not known to the lanes. All later commands wait for it.
    barrier: Option<u64>,
    scripts: Arc<ScriptHistory>,
    /// Whether an operation that is too large runs again as a transaction.
    reruns_oversized: bool,
}

/// Remembers for each script with one key whether it has used other keys.
#[derive(Debug, Default)]
pub struct ScriptHistory(Mutex<HashMap<u64, bool>>);

#[derive(Debug)]
pub(super) struct Waiting {
    pub(super) slot: u64,
    operation: Arc<MultiOperation>,
    may_merge: bool,
    /// The lane of a request that began as an operation on one key. Later commands for that key wait until the transaction ends.
    lane: Option<Lane>,
}

/// A transaction that the caller executes, and then passes to [`Pipeline::complete_transaction`].
#[derive(Debug)]
pub struct TransactionBatch {
    /// The commands.
    pub operation: Arc<MultiOperation>,
    parts: Vec<Waiting>,
}

impl TransactionBatch {
    /// The slot of its oldest command.
    pub(super) fn slot(&self) -> u64 {
        self.parts[0].slot
    }
}

impl ScriptHistory {
    /// Whether a script of the operation has used other keys; `None` if one has never run.
    fn needs_transaction(&self, operation: &Operation) -> Option<bool> {
        let known = self.lock();
        let mut result = Some(false);
        for script in scripts_of(operation) {
            match known.get(&script) {
                Some(true) => return Some(true),
                Some(false) => {}
                None => result = None,
            }
        }
        result
    }

    fn note(&self, operation: &Operation, has_used_others: bool) {
        let mut known = self.lock();
        if known.len() >= MAX_SCRIPTS {
            known.clear();
        }
        scripts_of(operation).for_each(|it| *known.entry(it).or_default() |= has_used_others);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, bool>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether an operation was aborted at a limit that may be higher in a transaction.
#[cold]
pub(super) fn is_too_large_for_one_key(error: &Reply) -> bool {
    matches!(error.error_kind(), Some(ErrorKind::OneKeyLimit | ErrorKind::OneKeyRootLimit))
}

fn scripts_of(operation: &Operation) -> impl Iterator<Item = u64> {
    operation.commands().iter().filter_map(|command| Workload::of([command]).script)
}

impl Transactions {
    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Whether no command has to wait for anything but its lane.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
            && self.running.is_none()
            && self.barrier.is_none()
            && self.held.is_empty()
    }

    pub(super) fn held_count(&self) -> usize {
        self.held.len()
    }

    pub(super) fn hold(&mut self, key: Key, part: Part) {
        self.held.push_back((key, part));
    }

    /// Whether the newest command, which has this slot, is a transaction that writes.
    pub(super) fn has_queued_write(&self, slot: u64) -> bool {
        self.waiting.back().is_some_and(|it| it.slot == slot && !it.operation.is_read_only())
    }

    /// Removes the held operations of the selected slots.
    pub(super) fn extract_held(&mut self, is_selected: impl Fn(u64) -> bool) -> Vec<Part> {
        let held = extract(&mut self.held, |(_, part)| is_selected(part.slot));
        held.into_iter().map(|(_, part)| part).collect()
    }

    /// Removes the transactions of the selected slots that have not started.
    pub(super) fn extract_waiting(
        &mut self,
        is_selected: impl Fn(u64) -> bool,
    ) -> VecDeque<Waiting> {
        extract(&mut self.waiting, |it| is_selected(it.slot))
    }
}

impl<T> Pipeline<T> {
    /// Shares what is known about scripts with other connections.
    #[must_use]
    pub fn with_scripts(mut self, scripts: Arc<ScriptHistory>) -> Self {
        self.transactions.scripts = scripts;
        self
    }

    /// Runs an operation again as a transaction if its root or its replies are too large, or it is too slow. The caller must execute
    /// [`next_transaction`](Self::next_transaction).
    #[must_use]
    pub const fn with_large_operations(mut self) -> Self {
        self.transactions.reruns_oversized = true;
        self
    }

    /// The number of requests with several keys that have run key by key since the last call.
    pub const fn take_split_count(&mut self) -> u64 {
        std::mem::replace(&mut self.split_count, 0)
    }

    /// The next transaction to start, if there is one that may.
    pub fn next_transaction(&mut self) -> Option<TransactionBatch> {
        if self.transactions.waiting.is_empty()
            || self.transactions.is_running()
            || self.is_abandoned()
        {
            return None;
        }
        let mut parts = Vec::<Waiting>::new();
        let mut from = self.first;
        let mut bytes = 0;
        let mut keys = 0;
        while let Some(next) = self.transactions.waiting.front()
            && self.first_incomplete(from) == next.slot
        {
            bytes += next.operation.size_bytes();
            keys += next.operation.keys().len();
            let may_merge = |last: &Waiting| {
                (last.may_merge && next.may_merge && last.operation.may_merge(&next.operation))
                    && (bytes <= MAX_BATCH_BYTES && keys <= MAX_BATCH_KEYS)
            };
            if !parts.last().is_none_or(may_merge) {
                break;
            }
            let next = self.transactions.waiting.pop_front()?;
            from = next.slot + 1;
            if self.progress(next.slot).needs(!next.operation.is_read_only()) {
                parts.push(next)
            } else {
                self.end_transaction(next, None)
            }
        }
        let operation = match &parts[..] {
            [] => return None,
            [only] => Arc::clone(&only.operation),
            [first, ..] => {
                let commands = parts.iter().flat_map(|it| it.operation.commands()).cloned();
                let scope = first.operation.scope.clone();
                let scope = (scope.database, scope.rights);
                let mut merged = MultiOperation::new(scope, commands.collect(), Vec::new());
                merged.may_split = parts.iter().any(|it| it.operation.may_split);
                Arc::new(merged)
            }
        };
        self.transactions.running = Some(Arc::clone(&operation));
        Some(TransactionBatch { operation, parts })
    }

    /// Records how a transaction has ended.
    pub fn complete_transaction(&mut self, batch: TransactionBatch, ending: Ending) {
        let TransactionBatch { operation, mut parts } = batch;
        self.transactions.running = None;
        let source = if parts.len() > 1 { Source::Merged } else { Source::Request(&operation) };
        let next = if let Ending::Failed(failure) = &ending {
            Some(source.after(failure.cause))
        } else {
            None
        };
        match (ending, next) {
            (Ending::Applied(replies), _) => {
                let mut replies = replies.into_iter();
                for part in parts {
                    let own = replies.by_ref().take(part.operation.commands().len()).collect();
                    self.end_transaction(part, Some(Completion::Applied(own)));
                }
            }
            (_, Some(Next::RetryAlone)) => {
                parts.into_iter().for_each(|it| self.wait(Waiting { may_merge: false, ..it }));
            }
            (_, Some(Next::Split)) => self.split(parts.remove(0)),
            (ending, _) => {
                let completion = Completion::from(ending);
                parts.into_iter().for_each(|it| self.end_transaction(it, Some(completion.clone())));
            }
        }
    }

    /// Takes back a transaction that has had no effect.
    pub(super) fn postpone_transaction(&mut self, batch: TransactionBatch) {
        self.transactions.running = None;
        batch.parts.into_iter().for_each(|part| self.wait(part));
    }

    pub(super) fn push_transaction(&mut self, slot: u64, operation: Arc<MultiOperation>) {
        self.wait(Waiting { slot, operation, may_merge: true, lane: None });
    }

    /// Whether an operation with a script should be a transaction from the start; `None` if it has to find that out first.
    pub(super) fn script_needs_transaction(&self, operation: &Operation) -> Option<bool> {
        self.transactions.scripts.needs_transaction(operation)
    }

    /// Makes all commands after this slot wait for it.
    pub(super) fn set_barrier(&mut self, slot: u64) {
        self.transactions.barrier = self.transactions.barrier.max(Some(slot));
    }

    /// Whether a new command for these keys must wait for all earlier commands.
    pub(super) fn must_hold(&self, mut keys: impl Iterator<Item = Key>) -> bool {
        planted!(PipelineOvertakesTransaction, return false);
        let Transactions { waiting, running, held, barrier, .. } = &self.transactions;
        let open = || running.iter().chain(waiting.iter().map(|it| &it.operation));
        barrier.is_some()
            || !held.is_empty()
            || open().any(|it| self.is_ordered || it.has_script())
            || keys.any(|key| open().any(|it| it.names(&key)))
    }

    /// Starts the operations that were held, once the commands before them have completed.
    pub(super) fn release_held(&mut self) {
        let first = self.first_incomplete(self.first);
        self.transactions.barrier.take_if(|slot| *slot < first);
        let held = &mut self.transactions.held;
        let count = held.partition_point(|(_, part)| part.slot <= first);
        for (key, part) in held.drain(..count).collect::<Vec<_>>() {
            self.enqueue(key, part);
        }
    }

    /// Records whether the script of a completed operation has used other keys. If it needs a transaction, queues it again as
    /// one, which keeps the lane. Otherwise returns the lane.
    pub(super) fn note_script(
        &mut self,
        part: &Part,
        lane: Lane,
        completion: &Completion,
    ) -> Option<Lane> {
        let is_aborted_by = |error| matches!(completion, Completion::Aborted(it) if *it == error);
        let uses_other_key = is_aborted_by(UNDECLARED_KEY);
        let needs_transaction = uses_other_key || is_aborted_by(NEEDS_TRANSACTION);
        let is_first_run =
            self.transactions.barrier.is_some() && matches!(completion, Completion::Applied(_));
        let scope = (needs_transaction || is_first_run).then(|| self.progress(part.slot).scope());
        let Some(scope) = scope.flatten() else { return Some(lane) };
        self.transactions.scripts.note(&part.operation, uses_other_key);
        if !needs_transaction {
            return Some(lane);
        }
        self.rerun(part, lane, scope.clone());
        if !part.operation.is_read_only() {
            self.mark_as_data(part.slot);
        }
        None
    }

    /// Queues an operation that was too large again as a transaction, which keeps the lane. Returns the lane if that is impossible.
    #[cold]
    pub(super) fn rerun_oversized(&mut self, part: &Part, lane: Lane) -> Option<Lane> {
        let progress = self.progress(part.slot);
        if !self.transactions.reruns_oversized || !progress.has_one_operation() {
            return Some(lane);
        }
        let scope = match progress.scope() {
            Some(scope) => scope.clone(),
            None if part.operation.has_script() => return Some(lane),
            // Only a script can use keys that the session has not checked, so no prefix is needed.
            None => {
                let (database, _) =
                    Database::of_stored(&lane.key).expect("a client has named the key");
                let may_write = !part.operation.forbids_writes;
                Scope { database, rights: Rights { prefix: Bytes::new(), may_write } }
            }
        };
        self.rerun(part, lane, scope);
        None
    }

    fn rerun(&mut self, part: &Part, lane: Lane, scope: Scope) {
        let operation = MultiOperation::of_operation(scope, &lane.key, &part.operation).into();
        self.wait(Waiting { slot: part.slot, operation, may_merge: false, lane: Some(lane) });
    }

    fn wait(&mut self, transaction: Waiting) {
        let waiting = &mut self.transactions.waiting;
        waiting.insert(waiting.partition_point(|it| it.slot < transaction.slot), transaction);
    }

    /// Records the end of a transaction. `completion` is `None` if it was not started.
    pub(super) fn end_transaction(&mut self, transaction: Waiting, completion: Option<Completion>) {
        let is_write = !transaction.operation.is_read_only();
        self.note_completion(transaction.slot, completion.as_ref());
        self.update(transaction.slot, |progress| progress.finish(0, is_write, completion));
        transaction.lane.into_iter().for_each(|lane| self.release(lane));
    }

    /// Runs the commands of a transaction key by key.
    fn split(&mut self, Waiting { slot, operation, .. }: Waiting) {
        let index = self.index_of(slot);
        let State::Running(progress) = &mut self.slots[index].state else {
            unreachable!("a transaction is running");
        };
        let mut plan = progress.plan().split(&operation);
        let operations = std::mem::take(&mut plan.operations);
        let stages = std::mem::take(&mut plan.stages);
        let role = progress.role;
        *progress = Progress::new(plan, &operations, self.discards_replies);
        progress.role = role;
        self.set_barrier(slot);
        self.start_plan(slot, operation.scope.database, operations, stages, false);
        self.update(slot, |_| {});
    }

    /// The first slot from this one on whose command has not completed.
    fn first_incomplete(&self, from: u64) -> u64 {
        let slots = self.slots.range(self.index_of(from)..);
        from + slots.take_while(|slot| !slot.is_incomplete()).count() as u64
    }
}
