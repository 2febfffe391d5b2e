//! Makes a write durable as a *pending write* before it is acknowledged without a majority (`docs/design/rounds.md`).
//!
//! A round that does not see the write can store the previous value again, under a greater version. The pending write outlasts that,
//! and is [delivered](crate::rounds::delivery) once a majority is up. Usually further owners respond first, and it is dropped.

use std::{collections::BTreeSet, time::Instant};

use quorate_planted::planted;
use quorate_quorum::{PutReceipt, Quorum};
use quorate_record::{NodeId, Version};

use super::{Direct, Event, Write};
use crate::{
    PeerRequest, PeerResponse, PendingWriteStatus, PutOutcome,
    context::{Context, waiters::DirectCall},
    direct::max_wait_for_node,
    request::{
        participants::{majorities, participants},
        report::Report,
    },
};

/// The number of nodes that are asked to hold a pending write, one after another. The first is the coordinator, unless it is joining
/// or leaving.
const MAX_HOLDERS: usize = 3;

/// The state of a write that has its quorum, but no majority.
#[derive(Debug)]
pub(super) struct Unconfirmed {
    /// The reply, until a node holds the pending write.
    receipt: Option<PutReceipt<NodeId, Version>>,
    /// The nodes that were asked to hold it.
    holders: Vec<NodeId>,
}

/// The writes that were acknowledged without a majority, and that no node keeps.
#[derive(Debug, Default)]
pub(crate) struct Unprotected {
    count: u64,
    latest: Option<Instant>,
}

impl Unprotected {
    pub(crate) const fn note(&mut self, now: Instant) {
        self.count += 1;
        self.latest = Some(now);
    }

    pub(crate) fn add_to(&self, status: &mut PendingWriteStatus, now: Instant) {
        let since = self.latest.map(|at| now.saturating_duration_since(at));
        status.unprotected += self.count;
        status.since_unprotected = status.since_unprotected.into_iter().chain(since).min();
    }
}

impl Direct {
    /// Replies to a write that has its quorum, or first makes it a pending write.
    pub(super) fn quorum_reached(
        &mut self,
        id: u64,
        write: &mut Write,
        receipt: PutReceipt<NodeId, Version>,
        cx: &mut Context<'_>,
    ) {
        let quorum = write.header.quorum;
        let is_majority =
            !receipt.sloppy && quorum.w() >= Quorum::majority(quorum.n()) && !quorum.is_local();
        // A sibling set needs no protection, because replicas merge it with the record of such a round (`docs/design/rounds.md`).
        let mut is_safe = is_majority || write.record.is_sibling_set() || write.has_majority(cx);
        planted!(NoPendingWrite, is_safe = true);
        if is_safe {
            return self.write_succeeded(id, write, receipt, cx);
        }
        write.unconfirmed =
            Some(Box::new(Unconfirmed { receipt: Some(receipt), holders: Vec::new() }));
        self.ask_next_holder(id, write, cx);
    }

    /// Handles the response of a node that was asked to hold a pending write.
    pub(crate) fn holder_responded(
        &mut self,
        id: u64,
        from: NodeId,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let is_awaited = |it: &Write| {
            it.awaits_holder()
                && it.unconfirmed.as_ref().is_some_and(|it| it.holders.last() == Some(&from))
        };
        if !self.writes.get(&id).is_some_and(|it| is_awaited(it)) {
            return;
        }
        let mut write = self.writes.remove(&id).expect("it was found");
        match response.as_ref().map(PeerResponse::counted) {
            Some(PeerResponse::Put(PutOutcome::Stored | PutOutcome::Superseded(_))) => {
                self.release_reply(id, &mut write, cx);
            }
            // The holder has promised that no older write can appear, so tombstones above this one may already be purged.
            Some(&PeerResponse::Put(PutOutcome::Below(floor)))
                if cx.observe_version(floor).is_ok() =>
            {
                write.release(id, cx);
                return self.events.push_back(Event::Repeat(write.into_operation()));
            }
            _ => self.ask_next_holder(id, &mut write, cx),
        }
        self.run_write(id, write, cx);
    }

    /// Asks for a holder again, because a new epoch has ended all calls.
    pub(super) fn relocate_pending_write(
        &mut self,
        id: u64,
        write: &mut Write,
        cx: &mut Context<'_>,
    ) {
        if let Some(unconfirmed) = write.unconfirmed.as_mut().filter(|it| it.receipt.is_some()) {
            unconfirmed.holders.clear();
            self.ask_next_holder(id, write, cx);
        }
    }

    /// Replies, and drops the pending write, if further responses have completed a majority.
    pub(super) fn end_pending_write_if_confirmed(
        &mut self,
        id: u64,
        write: &mut Write,
        cx: &mut Context<'_>,
    ) {
        if write.unconfirmed.is_none() || !write.has_majority(cx) {
            return;
        }
        self.release_reply(id, write, cx);
        // Another holder finds out by reading the key.
        if write.unconfirmed.take().is_some_and(|it| it.holders.contains(&cx.id)) {
            let key = write.header.key.clone();
            let record = write.record.clone();
            self.reports.push(Report::Confirmed { key, record });
        }
    }

    /// The versions of the pending writes that further responses may still confirm.
    pub(crate) fn unconfirmed_versions(&self) -> BTreeSet<Version> {
        self.writes
            .values()
            .filter(|it| it.unconfirmed.is_some())
            .map(|it| it.record.version)
            .collect()
    }

    /// Without a holder, the write is acknowledged anyway: a long partition must not stop local writes.
    fn ask_next_holder(&mut self, id: u64, write: &mut Write, cx: &mut Context<'_>) {
        let Some(unconfirmed) = &write.unconfirmed else { return };
        let Some(holder) = unconfirmed.next_holder(cx) else {
            self.unprotected.note(cx.now.instant);
            return self.release_reply(id, write, cx);
        };
        write.ask_holder(id, holder, cx);
    }

    fn release_reply(&mut self, id: u64, write: &mut Write, cx: &mut Context<'_>) {
        if let Some(receipt) = write.unconfirmed.as_mut().and_then(|it| it.receipt.take()) {
            self.write_succeeded(id, write, receipt, cx);
        }
    }
}

impl Unconfirmed {
    /// This node, then those that have acknowledged the write, then the nearest others. Stalled disks come last.
    fn next_holder(&self, cx: &Context<'_>) -> Option<NodeId> {
        let acks = &self.receipt.as_ref().filter(|_| self.holders.len() < MAX_HOLDERS)?.acks;
        let is_stalled =
            |it| cx.health.is_stalled(it) || (it == cx.id && cx.clock().is_ceiling_late());
        self.candidates(cx).min_by_key(|it| {
            (is_stalled(*it), *it != cx.id, !acks.contains(it), cx.distances.to(*it), *it)
        })
    }

    /// The nodes that can hold the write, and have not been asked to.
    fn candidates(&self, cx: &Context<'_>) -> impl Iterator<Item = NodeId> {
        let stays = move |node: &NodeId| {
            if *node == cx.id {
                cx.epoch.is_keeper
            } else {
                cx.epoch.change.as_ref().is_none_or(|it| it.keepers.contains(node))
            }
        };
        cx.active_members()
            .filter(move |it| stays(it) && !cx.is_marked_down(*it) && !self.holders.contains(it))
    }
}

impl Write {
    fn ask_holder(&mut self, id: u64, holder: NodeId, cx: &mut Context<'_>) {
        let Some(unconfirmed) = &mut self.unconfirmed else { return };
        unconfirmed.holders.push(holder);
        let key = self.header.key.clone();
        let record = self.record.clone();
        let body = PeerRequest::Put { key, record, hint_for: Some(NodeId::of_pending_writes()) };
        let time_left = self.header.time_left(cx.now.instant);
        let call = cx.call(time_left, holder, body, DirectCall::PendingWrite { id });
        cx.limit_call(call, max_wait_for_node(time_left));
        self.calls.push(call);
    }

    /// Whether its reply waits until a node holds it as a pending write.
    pub(super) fn awaits_holder(&self) -> bool {
        self.unconfirmed.as_ref().is_some_and(|it| it.receipt.is_some())
    }

    /// Whether every later round will see this write or a newer record. Hints do not count.
    fn has_majority(&self, cx: &Context<'_>) -> bool {
        participants(&self.header.key, majorities(cx), true, cx)
            .has_write_quorum(|it| self.put.is_confirmed_by(it))
    }
}
