//! Writes that have taken effect, and whose clients wait until further owners hold them.
//!
//! The blocking repair of a read that has ended in a round waits like such a write.

use std::{
    collections::BTreeSet,
    mem,
    time::{Duration, Instant},
};

use quorate_quorum::{Failure, Round};
use quorate_record::{Key, NodeId, Record};

use super::{Direct, Event, ExtraOwners, extra_owners::StandIn};
use crate::{
    PeerRequest, PeerResponse, PutOutcome, ReadReply, Reply, WriteReply,
    context::{
        Context,
        quorums::Resize,
        waiters::{DirectCall, DirectTimer},
    },
    request::{
        header::{ClientOperation, Header},
        report::Report,
    },
};

/// How often missing owners are polled. They may receive the record from a hint or an exchange.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// After a round, the record is already on its way. The interval then starts at this, and doubles.
const FIRST_POLL_AFTER_ROUND: Duration = Duration::from_millis(1);
/// The timeout of such a poll.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A write whose client waits for further owners.
#[derive(Debug)]
pub(super) struct OwnersWait {
    pub(super) request: u64,
    key: Key,
    written: WriteReply,
    deadline: Instant,
    asked: BTreeSet<NodeId>,
    poll_after: Duration,
    /// Set if a round has applied the write.
    extra: Option<ExtraOwners>,
    retry: Option<PlainRetry>,
    /// See [`WrittenInRound::read`].
    read: Option<Box<ReadReply>>,
}

/// An atomic write that a round has stored on a majority, and that needs further owners.
#[derive(Debug)]
pub(crate) struct WrittenInRound {
    pub(crate) request: u64,
    pub(crate) key: Key,
    pub(crate) written: WriteReply,
    pub(crate) extra: ExtraOwners,
    pub(crate) deadline: Instant,
    pub(crate) retry: Option<PlainRetry>,
    /// The client's reply, if the write is the repair of a read. Its receipt becomes sloppy if too few owners get the record in time.
    pub(crate) read: Option<Box<ReadReply>>,
}

/// A plain write that starts again if it still lacks its quorum `at` this time. Until it ends, it keeps its admission slot.
#[derive(Debug)]
pub(crate) struct PlainRetry {
    pub(crate) at: Instant,
    pub(crate) write: Box<ClientOperation>,
}

impl OwnersWait {
    fn new(request: u64, key: Key, written: WriteReply, deadline: Instant) -> Self {
        Self {
            request,
            key,
            written,
            deadline,
            asked: BTreeSet::new(),
            poll_after: POLL_EVERY,
            extra: None,
            retry: None,
            read: None,
        }
    }

    /// Discards the acks for a quorum that is not met yet, because an owner has changed.
    pub(super) fn recount(&mut self, cx: &Context<'_>) {
        if let Some(extra) = &mut self.extra {
            extra.recount(&self.key, &mut self.written.receipt, cx);
        }
    }

    /// An owner that is down or overdue, and a fallback that can count instead. A plain write starts again for that.
    fn next_stand_in(&self, cx: &Context<'_>) -> Option<StandIn> {
        let extra = self.extra.as_ref().filter(|_| self.retry.is_none())?;
        let is_late = |owner: &&NodeId| cx.is_down(**owner) || self.poll_after == POLL_EVERY;
        let mut late = self.written.receipt.lacking.iter().filter(is_late);
        late.find_map(|&owner| extra.next_stand_in(owner, &self.key, &self.asked, cx))
    }

    /// Sends a record that is at least as new as the round's to the fallbacks of late owners.
    fn send_hints(&mut self, id: u64, record: &Record, cx: &mut Context<'_>) {
        while let Some(stand_in) = self.next_stand_in(cx)
            && let Some(extra) = &mut self.extra
        {
            let StandIn { owner, fallback, .. } = stand_in;
            extra.stand_ins.push(stand_in);
            self.asked.insert(fallback);
            let key = self.key.clone();
            let body = PeerRequest::Put { key, record: record.clone(), hint_for: Some(owner) };
            cx.call_within(RESPONSE_TIMEOUT, fallback, body, DirectCall::WaitForOwners { id });
        }
    }
}

impl Direct {
    /// Delays the reply until all owners hold the record, or until the deadline. The receipt lists the owners that still lack it.
    pub(super) fn wait_for_owners(
        &mut self,
        id: u64,
        header: &Header,
        written: WriteReply,
        cx: &mut Context<'_>,
    ) {
        let wait = OwnersWait::new(header.request, header.key.clone(), written, header.deadline);
        self.begin_wait(id, wait, cx);
    }

    /// Delays the reply to an atomic write that a round has stored on a majority.
    pub(crate) fn wait_after_round(&mut self, write: WrittenInRound, cx: &mut Context<'_>) {
        let WrittenInRound { request, key, mut written, mut extra, deadline, retry, read } = write;
        let receipt = &mut written.receipt;
        extra.majority.clone_from(&receipt.acks);
        receipt.lacking.extend(
            cx.owners(quorate_ring::token(key.as_bytes()))
                .into_iter()
                .filter(|it| !receipt.acks.contains(it)),
        );
        extra.recount(&key, receipt, cx);
        let wait = OwnersWait {
            poll_after: FIRST_POLL_AFTER_ROUND,
            extra: Some(extra),
            retry,
            read,
            ..OwnersWait::new(request, key, written, deadline)
        };
        self.begin_wait(cx.fresh_id(), wait, cx);
    }

    fn begin_wait(&mut self, id: u64, wait: OwnersWait, cx: &mut Context<'_>) {
        if wait.retry.is_none() {
            // The write releases its admission slot, but still counts as open.
            self.reports.push(Report::Left { request: wait.request });
        }
        cx.set_timer(
            wait.deadline.min(cx.now.instant + wait.poll_after),
            DirectTimer::WaitForOwners(id),
        );
        self.owners_waits.insert(id, wait);
        self.end_wait_if_complete(id, cx);
    }

    /// Handles a late response to the write itself.
    pub(super) fn owner_responded(
        &mut self,
        id: u64,
        from: NodeId,
        phase: Round,
        outcome: &Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(wait) = self.owners_waits.get(&id) else { return };
        let holds = match outcome.as_ref().map(PeerResponse::counted) {
            Ok(PeerResponse::Put(PutOutcome::Stored)) => phase == wait.written.receipt.round,
            Ok(PeerResponse::Put(PutOutcome::Superseded(by))) => {
                *by >= wait.written.receipt.version
            }
            _ => false,
        };
        if holds {
            self.owner_holds_it(id, from, cx);
        }
    }

    /// Handles an owner's response to a poll, or that of a fallback to a hint.
    pub(crate) fn wait_responded(
        &mut self,
        id: u64,
        from: NodeId,
        outcome: &Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.asked.remove(&from);
        // A recovering owner holds what it reports, too.
        let held = match outcome.as_ref().map(PeerResponse::counted) {
            Ok(&PeerResponse::Version(held)) => held,
            Ok(PeerResponse::Found(Some(record))) => {
                if record.version >= wait.written.receipt.version {
                    wait.send_hints(id, record, cx);
                }
                Some(record.version)
            }
            _ => {
                if let Ok(PeerResponse::Put(PutOutcome::Stored | PutOutcome::Superseded(_))) =
                    outcome
                    && let Some(extra) = &mut wait.extra
                {
                    extra.note_hint(from, &mut wait.written.receipt);
                    self.end_wait_if_complete(id, cx);
                }
                return;
            }
        };
        let is_voting = !matches!(outcome, Ok(PeerResponse::Uncounted(_)));
        let receipt = &mut wait.written.receipt;
        let has_write = held.filter(|it| *it >= receipt.version).is_some_and(|held| {
            wait.extra.as_mut().is_none_or(|it| it.note_version(from, held, is_voting, receipt))
        });
        if has_write {
            self.owner_holds_it(id, from, cx);
        } else if receipt.lacking.contains(&from)
            && wait.poll_after == POLL_EVERY
            && wait.extra.as_mut().is_some_and(ExtraOwners::take_rewrite)
        {
            // The coordinator of the round may not reach this owner, so this node stores the key's record again.
            let key = wait.key.clone();
            let version = receipt.version;
            self.events.push_back(Event::OwnerLags { key, version });
        }
    }

    pub(crate) fn owners_timer_fired(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        let now = cx.now.instant;
        let lacks_quorum = wait.extra.as_ref().is_some_and(ExtraOwners::is_unmet);
        if let Some(PlainRetry { write, .. }) =
            wait.retry.take_if(|it| lacks_quorum && now >= it.at)
        {
            self.owners_waits.remove(&id);
            return self.events.push_back(Event::Repeat(write));
        }
        if now >= wait.deadline {
            return self.end_wait(id, cx);
        }
        let majority = wait.extra.as_ref().map_or(&[][..], |it| &it.majority);
        let mut needs_record = wait.next_stand_in(cx).is_some();
        for &owner in majority.iter().chain(&wait.written.receipt.lacking) {
            if cx.is_down(owner) || !wait.asked.insert(owner) {
                continue;
            }
            let key = wait.key.clone();
            // Only the owners know the round's record, which a fallback needs for its hint.
            let body = if majority.contains(&owner) && mem::take(&mut needs_record) {
                PeerRequest::Get { key, from_hints: false, known: None }
            } else {
                PeerRequest::Version { key }
            };
            cx.call_within(RESPONSE_TIMEOUT, owner, body, DirectCall::WaitForOwners { id });
        }
        wait.poll_after = POLL_EVERY.min(2 * wait.poll_after);
        let until = wait.retry.as_ref().filter(|_| lacks_quorum).map_or(wait.deadline, |it| it.at);
        cx.set_timer(until.min(now + wait.poll_after), DirectTimer::WaitForOwners(id));
    }

    /// Stops waiting for nodes that no longer own the key.
    pub(super) fn relocate_owners_wait(&mut self, id: u64, resize: Resize, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.asked.clear();
        wait.written.receipt.lacking.retain(|owner| cx.owns(*owner, &wait.key));
        wait.extra.iter_mut().for_each(|it| it.resize(resize));
        if let Some(PlainRetry { write, .. }) = &mut wait.retry {
            write.header.quorum = resize.quorum(write.header.quorum);
        }
        wait.recount(cx);
        self.end_wait_if_complete(id, cx);
    }

    fn owner_holds_it(&mut self, id: u64, owner: NodeId, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        wait.written.receipt.lacking.retain(|lacking| *lacking != owner);
        self.end_wait_if_complete(id, cx);
    }

    fn end_wait_if_complete(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(wait) = self.owners_waits.get_mut(&id) else { return };
        let receipt = &wait.written.receipt;
        if wait.extra.as_mut().is_some_and(|it| it.check(&wait.key, receipt, cx))
            || receipt.lacking.is_empty()
        {
            self.end_wait(id, cx);
        }
    }

    /// Replies to the client. The timer may stay set: it does nothing when it fires.
    fn end_wait(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(OwnersWait { request, written, extra, retry, read, .. }) =
            self.owners_waits.remove(&id)
        {
            if retry.is_some() {
                self.reports.push(Report::Left { request });
            }
            let failure = extra.and_then(|it| it.failure(&written.receipt));
            if let Some(mut read) = read {
                read.receipt.sloppy = failure.is_some();
                return cx.reply(request, Reply::Read(*read));
            }
            cx.reply(request, failure.unwrap_or(Reply::Written(written)));
        }
    }
}
