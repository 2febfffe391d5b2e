//! Delivers responses, completions, timers and the requests of the fast path to the part of the coordinator that handles them.

use std::time::Instant;

use quorate_quorum::{Failure, Round};
use quorate_record::{Key, NodeId};

use super::Coordinator;
use crate::{
    PeerResponse, PutOutcome, Refusal,
    api::{
        delegation::{CommitProposal, Delegation},
        operation::KeepResult,
        step::StepReply,
    },
    context::{
        Context,
        routing::Origin,
        waiters::{
            CoordinatorTimer, DirectCall, DirectTimer, RoundsCall, RoundsTimer, TransactionsCall,
            TransactionsTimer,
        },
    },
    coordinator::fast,
    rounds::proposer::ERASURES_PER_TIMER,
};

impl Coordinator {
    pub(crate) fn fast_path_event(&mut self, event: fast::Event, cx: &mut Context<'_>) {
        match event {
            fast::Event::Start { request, body } => self.start(request, body, cx),
            fast::Event::RestartRead(header) => _ = self.direct.start_read(header, cx),
            fast::Event::RestartStep(header) => self.direct.start_step_read(header, cx),
            fast::Event::ContinueRead { id, read } => self.direct.take_over_read(id, read, cx),
            fast::Event::ContinueWrite { id, write } => self.direct.take_over_write(id, write, cx),
            fast::Event::StepsEnded(results) => {
                for (step, found) in results {
                    self.step_ended(step, Ok(StepReply::Found(found)), cx);
                }
            }
            fast::Event::ExceedsPromise { key, version } => self.note_write(&key, version),
        }
    }

    /// Handles the response to a call that was sent to `from` at the time `sent`, or its failure.
    pub(crate) fn direct_call_ended(
        &mut self,
        call: DirectCall,
        from: NodeId,
        sent: Instant,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let direct = &mut self.direct;
        match call {
            DirectCall::Write { id, phase } => direct.write_responded(id, from, phase, outcome, cx),
            DirectCall::PendingWrite { id } => direct.holder_responded(id, from, outcome.ok(), cx),
            DirectCall::Issue { id } => direct.issuer_responded(id, outcome, cx),
            DirectCall::IssuerPing { id } => {
                let has_responded = matches!(outcome, Ok(PeerResponse::Pong { .. }));
                direct.issuer_pinged(id, from, has_responded, cx);
            }
            DirectCall::Read { id } => direct.read_responded(id, from, sent, outcome, cx),
            DirectCall::ReadRepair { id } => direct.read_repair_responded(id, from, &outcome, cx),
            DirectCall::WaitForOwners { id } => direct.wait_responded(id, from, &outcome, cx),
        }
    }

    pub(crate) fn rounds_call_ended(
        &mut self,
        call: RoundsCall,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Self { forwarder, proposer, .. } = self;
        match call {
            RoundsCall::Forward { id } => {
                forwarder.forward_responded(id, from, outcome, proposer, cx)
            }
            RoundsCall::Probe => forwarder.probe_ended(from),
            RoundsCall::Promise { id, phase } => {
                proposer.promise_responded(id, (from, phase), outcome, forwarder.preference(), cx);
            }
            RoundsCall::SwapWrite { id, phase } => {
                proposer.write_responded(id, (from, phase), outcome, forwarder.preference(), cx);
            }
            RoundsCall::KeepResult { id, phase, member } => {
                proposer.reply_ahead_ended((id, phase), member, outcome.ok(), cx)
            }
            RoundsCall::OwnRecord { id } => proposer.own_record_read(id, outcome.ok(), cx),
            RoundsCall::Erasure { id } => proposer.erasable_record_read(id, outcome.ok(), cx),
        }
    }

    pub(crate) fn transactions_call_ended(
        &mut self,
        call: TransactionsCall,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let transactions = &mut self.transactions;
        match call {
            TransactionsCall::LockCheck { id } => {
                transactions.resolver.holder_responded(id, from, outcome.ok(), cx)
            }
            TransactionsCall::Delegation { id } => {
                transactions.runner.delegate_responded(id, outcome.ok(), cx)
            }
            TransactionsCall::CommitProposal { attempt } => {
                transactions.runner.proposal_answered(attempt, from, outcome.ok(), cx);
            }
        }
    }

    /// Runs a transaction for a peer, unless this node is unfit for that.
    pub(crate) fn serve_delegation(
        &mut self,
        origin: Origin,
        delegation: Delegation,
        is_starting: bool,
        cx: &mut Context<'_>,
    ) {
        if !is_starting && self.forwarder.preference().is_fit(cx) {
            self.transactions.runner.start_remote(origin, delegation, cx)
        } else {
            cx.respond(origin, PeerResponse::Declined)
        }
    }

    pub(crate) fn commit_proposed(
        &mut self,
        origin: Origin,
        proposal: CommitProposal,
        cx: &mut Context<'_>,
    ) {
        if self.transactions.runner.allow_commit(proposal) {
            cx.respond(origin, PeerResponse::CommitAllowed)
        } else {
            cx.respond(origin, PeerResponse::Declined)
        }
    }

    pub(crate) fn keep_result(&mut self, origin: Origin, keep: KeepResult, cx: &mut Context<'_>) {
        if self.forwarder.keep_result(keep) {
            cx.respond(origin, PeerResponse::CommitAllowed)
        } else {
            cx.respond(origin, PeerResponse::Declined)
        }
    }

    /// Handles the outcome of storing a hint for the write `id`.
    pub(crate) fn hint_completed(
        &mut self,
        id: u64,
        replica: NodeId,
        phase: Round,
        outcome: &PutOutcome,
        cx: &mut Context<'_>,
    ) {
        self.direct.hint_completed(id, replica, phase, outcome, cx);
    }

    /// Handles the completion of a store read for the sweep.
    pub(crate) fn sweep_read(&mut self, response: PeerResponse, cx: &mut Context<'_>) {
        self.transactions.sweep_read(response, cx);
    }

    /// This replica may have stored the unlock of a key whose operations [wait](Self::waits_for_lock).
    pub(crate) fn locked_key_changed(&mut self, key: &Key, cx: &mut Context<'_>) {
        self.transactions.resolver.key_changed(key, cx);
    }

    pub(crate) fn timer_fired(&mut self, timer: CoordinatorTimer, cx: &mut Context<'_>) {
        match timer {
            CoordinatorTimer::VersionWait(id) => {
                if let Some((request, entry)) = self.version_waits.remove_first(id) {
                    self.direct.reject_write(request, entry, Refusal::TooLate, cx);
                }
            }

            CoordinatorTimer::LateVersions => self.check_version_waits(cx),
            CoordinatorTimer::Clocks => self.resume_writes(cx),
        }
    }

    pub(crate) fn direct_timer_fired(&mut self, timer: DirectTimer, cx: &mut Context<'_>) {
        let direct = &mut self.direct;
        match timer {
            DirectTimer::Write(id) => direct.write_timer_fired(id, cx),
            DirectTimer::Resend(id) => direct.resend_timer_fired(id, cx),
            DirectTimer::Read(id) => direct.read_timer_fired(id, cx),
            DirectTimer::ReadAgain(id) => direct.ask_again(id, cx),
            DirectTimer::BlockedRead(id) => direct.blocked_read_timed_out(id, cx),
            DirectTimer::WaitForOwners(id) => direct.owners_timer_fired(id, cx),
        }
    }

    pub(crate) fn rounds_timer_fired(&mut self, timer: RoundsTimer, cx: &mut Context<'_>) {
        let Self { forwarder, proposer, transactions, .. } = self;
        match timer {
            RoundsTimer::Forwards => forwarder.check_forwards(proposer, cx),
            RoundsTimer::CheckRounds => {
                proposer.check_rounds(|key| transactions.resolver.read_sent(key), cx)
            }
            RoundsTimer::Swap(id) => proposer.swap_timer_fired(id, cx),
            RoundsTimer::Operation(id) => proposer.operation_timed_out(id, cx),
            RoundsTimer::InDoubt(id) => forwarder.pause_ended(id, proposer, cx),
            RoundsTimer::Held(id) => forwarder.hold_timed_out(id, proposer, cx),
            RoundsTimer::FullRoots => proposer.end_pauses(),
            RoundsTimer::HeldPromises => proposer.release_unused_promises(cx),
            RoundsTimer::StoredReplies => {
                let due = proposer.due_erasures(cx);
                let idle = due.filter(|key| !forwarder.is_contended(key, proposer, cx));
                let keys = idle.take(ERASURES_PER_TIMER).cloned().collect();
                proposer.erase_stored_replies(keys, forwarder.preference(), cx);
            }
        }
    }

    pub(crate) fn transactions_timer_fired(
        &mut self,
        timer: TransactionsTimer,
        cx: &mut Context<'_>,
    ) {
        let Self { forwarder, proposer, transactions, .. } = self;
        if timer == TransactionsTimer::Attempts {
            for peer in transactions.runner.peers_to_probe(cx) {
                forwarder.probe(peer, cx);
            }
        }
        transactions.timer_fired(timer, proposer, forwarder.preference(), cx);
    }
}
