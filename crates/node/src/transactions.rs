//! Changes several keys atomically, even if the coordinating node crashes.
//!
//! A transaction locks its keys, reads them, commits with one write to a *journal*, and unlocks them. Each of these *steps* is an
//! ordinary operation on one key, so this part is a client of `rounds`. It emits steps as [`Event`]s, and gets their outcomes in
//! [`Transactions::step_ended`].
//!
//! - The [`Runner`] runs the transactions of this node's clients, and those that peers delegate to it.
//! - The [`Resolver`] watches locks, and releases those whose holder is gone or too slow. `resolver/verdict.rs` decides when.
//! - The [`Sweeper`] finds the locks and journals in this node's store that nobody has finished.
//! - [`CommittedReads`] gives lists the writes that have been committed, but have not reached their keys.
//! - A write with an idempotency key is a transaction with one more item, its marker (`program/marker.rs`).
//!
//! # States
//!
//! A transaction (`member.rs`) waits until its keys and a journal are free, and then joins an *attempt*, one try to commit, which
//! several transactions can share. If its keys are contended, it may go to another node, the *delegate*. If it only reads, it
//! first tries without locks and journal.
//!
//! An attempt is *running* while it locks and reads (`runner/attempt.rs`). It is then *proposing* if it has delegated
//! transactions, *committing*, and *unlocking* (`runner/commit/phase.rs`). After an abort, its transactions wait again.
//!
//! A journal is *being taken*, *idle*, *busy* or *retired* (`journals.rs`).
//!
//! # One transfer from `a` to `b`
//!
//! 1. `Step::Lock` goes to `a` and `b`.
//! 2. `Step::Read` goes to both, which is a *pass*. If both still have their locks, the commands run on these values.
//! 3. `Step::Commit` stores both new values in the journal. This decides the outcome.
//! 4. `Step::Unlock` carries each value to its key. Then the client gets its reply.
//!
//! If the node crashes, another node's resolver sends `Step::Close` to the journal, and then unlocks the key, with the committed
//! write if there is one.
//!
//! # Invariants
//!
//! - An attempt commits only a run whose keys a pass has confirmed, and writes only keys that it has locked.
//! - Commit and close are operations on the same key, so an attempt has exactly one outcome.
//! - A journal serves one attempt at a time.
//! - Committed writes stay in their journal until they have reached their keys, also across restarts.
//! - A delegate commits only after all senders have allowed it.
//!
//! # What it must never do
//!
//! - Release another attempt's lock before its journal is closed to that attempt, or its own while its commit has no outcome.
//! - Rely on a clock or a failure detector for safety. A wrong suspicion may only abort an attempt.
//! - Retry a transaction that may have committed, or report it as rejected.
//! - Send steps through admission control. The requests that wait for a lock could keep it from being released.
//!
//! See `docs/design/transactions.md`.

mod committed_reads;
mod contended_keys;
mod decisions;
mod journals;
mod member;
mod pass;
mod pauses;
pub(crate) mod program;
mod resolver;
mod runner;
mod sweeper;
mod values;
mod waiting;
mod write_groups;
mod written_keys;

use quorate_record::{Key, NodeId, Version, internal::LockHolder};

pub(crate) use self::pass::{Pass, Run};
use self::{
    committed_reads::CommittedReads, pauses::Pauses, resolver::Resolver, runner::Runner,
    sweeper::Sweeper,
};
use crate::{
    PeerResponse, TransactionCounters,
    api::step::StepOutcome,
    context::{Context, waiters::TransactionsTimer},
    request::header::{ClientOperation, Header},
    rounds::{forwarder::Preference, proposer::Proposer},
};

/// This node's share of all transactions in the cluster.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    pub(crate) runner: Runner,
    pub(crate) resolver: Resolver,
    pub(crate) sweeper: Sweeper,
    pub(crate) committed_reads: CommittedReads,
    pub(crate) pauses: Pauses,
}

/// Atomic reads that do not wait for locks. The request in each header is the id of a step.
#[derive(Debug)]
pub(crate) struct StepReads {
    pub(crate) headers: Vec<Header>,
    /// Whether only versions are needed. A read may then return a tombstone with the version of the record.
    pub(crate) needs_only_versions: bool,
}

/// Something that another part of the coordinator must handle.
#[derive(Debug)]
pub(crate) enum Event {
    /// A step must run. The request in its header is the id for [`Transactions::step_ended`].
    Step(Box<ClientOperation>),
    /// The reads of a snapshot must run.
    Reads(StepReads),
    /// A key may no longer have this lock. Its next round finds out.
    Unlocked { key: Key, lock: Version },
    /// A lock cannot be released, because too few owners of its journal respond.
    JournalUnreachable(LockHolder),
    /// The holder of a lock has not responded, so it should coordinate no steps.
    Unresponsive(NodeId),
}

impl Transactions {
    /// `seed` must differ from that of every other start of this node.
    pub(crate) fn new(seed: u64) -> Self {
        Self { runner: Runner::new(seed), ..Self::default() }
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        (self.runner.poll_step().or_else(|| self.sweeper.poll_step()).map(Event::Step))
            .or_else(|| self.committed_reads.poll_step().map(Event::Step))
            .or_else(|| self.runner.poll_reads().map(Event::Reads))
            .or_else(|| self.resolver.poll_event())
    }

    pub(crate) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let Some(outcome) = self.runner.snapshot_step_ended(id, outcome, cx) else { return };
        if self.runner.has_step(id) {
            self.runner.step_ended(id, outcome, cx);
        } else if self.resolver.has_step(id) {
            self.resolver.step_ended(id, outcome, cx);
        } else if self.committed_reads.has_step(id) {
            self.committed_reads.step_ended(id, outcome, cx);
        } else if let Some((key, lock)) = self.sweeper.step_ended(id, outcome, cx) {
            self.resolver.adopt(key, lock, cx);
        }
    }

    /// Handles the list of unfinished records, or one of those records.
    pub(crate) fn sweep_read(&mut self, response: PeerResponse, cx: &mut Context<'_>) {
        self.sweeper.store_read(response, &self.runner, &self.resolver, cx);
    }

    pub(crate) fn timer_fired(
        &mut self,
        timer: TransactionsTimer,
        proposer: &Proposer,
        preference: &Preference,
        cx: &mut Context<'_>,
    ) {
        match timer {
            TransactionsTimer::Transaction(request) => {
                self.runner.timed_out(request, &self.resolver, cx)
            }
            TransactionsTimer::Step(id) => self.runner.repeat_step(id, cx),
            TransactionsTimer::LockCheck(id) => {
                self.resolver.timer_fired(id, proposer, preference, cx)
            }
            TransactionsTimer::Sweep => {
                self.pauses.tick(cx.now, cx.requests.idempotency_ttl);
                self.resolver.forget_unused(cx.now.instant);
                self.sweeper.timer_fired(cx);
            }
            TransactionsTimer::Attempts => self.runner.review(preference, cx),
        }
    }

    pub(crate) fn counters(&self) -> TransactionCounters {
        let (lock_waits, resolved_locks) = self.resolver.counts();
        TransactionCounters { lock_waits, resolved_locks, ..self.runner.counters() }
    }
}
