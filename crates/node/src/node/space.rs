//! Rejects the writes that do not [fit](crate::admission::space), and tells peers how full this node is.

use quorate_record::NodeId;
use quorate_redis::{Completion, NEEDS_TRANSACTION};

use super::Node;
use crate::{
    Fullness, NoSpace, Now, RedisReply, Rejection, Reply, Shortage, Usage,
    context::waiters::StepWaiter,
    request::{Action, KeyRequest, header::Mode, restriction::HeldWrite},
};

/// The read before a restricted write gets this fraction of its timeout.
const READ_TIME_DIVISOR: u32 = 4;

impl Node {
    /// How full this node or a peer is, by its latest report.
    #[must_use]
    pub fn shortage(&self, node: NodeId) -> Shortage {
        self.shortages.of(node)
    }

    /// Whether this node, or a peer that is up, is short of disk or memory.
    #[doc(hidden)]
    #[must_use]
    pub fn is_space_short(&self) -> bool {
        let environment = &self.environment;
        self.shortages.nodes().any(|node| node == environment.id || environment.peers.is_up(node))
    }

    pub(super) fn usage_measured(&mut self, usage: Usage, now: Now) {
        self.layout.usages.set_own(usage);
        self.review_loans(&usage, now);
        if usage.shortage != Shortage::default() {
            self.handoff.evict_best_effort();
        }
        let id = self.environment.id;
        if self.shortages.of(id) != usage.shortage {
            self.shortages.set(id, usage.shortage);
            self.review_transaction_limits();
            self.send_facts(now);
        }
        self.environment.absent_deletes.announce(id, usage.archival);
        self.review_absent_deletes();
    }

    /// Like [`submit`](Self::submit), for a write or an update. It may add data to nodes that are less full than `limit`.
    #[inline]
    pub(super) fn submit_write(
        &mut self,
        request: u64,
        body: KeyRequest,
        limit: Fullness,
        now: Now,
    ) -> bool {
        if self.shortages.is_empty() {
            return self.submit(request, body, now);
        }
        let cx = context!(self, now);
        let Some(restriction) = self.shortages.restriction(&body, limit, cx) else {
            return self.submit(request, body, now);
        };
        cx.capture_replies(request, StepWaiter::HeldWrite);
        let timeout =
            (body.timeout / READ_TIME_DIVISOR + cx.distances.to_majority(cx.id)).min(body.timeout);
        let read = KeyRequest::new(
            body.key.clone(),
            Action::Read,
            body.quorum,
            Mode::Plain,
            timeout,
            body.scale,
        );
        let deadline = now.instant + body.timeout;
        self.shortages.held.insert(request, HeldWrite { body, deadline, restriction });
        self.submit(request, read, now)
    }

    /// Continues or rejects a held write, after the read of its key.
    pub(super) fn judge_held_write(&mut self, request: u64, read: Reply, now: Now) {
        let mut held = self.shortages.held.remove(&request).expect("it waits for this read");
        self.environment.routing.delivery(request).waiter = None;
        let cx = context!(self, now);
        let allows_notes = self.shortages.has_room_for_notes(held.body.quorum, cx);
        let reply = match read {
            Reply::Read(read) if held.needs_transaction(read.receipt.found.as_ref()) => {
                RedisReply::unwritten(Completion::Aborted(NEEDS_TRANSACTION))
            }
            Reply::Read(read) if !held.fits(read.receipt.found.as_ref(), allows_notes, cx) => {
                self.no_space(held.restriction.error).into()
            }
            Reply::Postponed | Reply::Rejected(_) => read,
            // A write needs no read quorum, so without one the owners decide by their own limits.
            _ => {
                held.body.timeout = held.deadline.saturating_duration_since(now.instant);
                self.submit(request, held.body, now);
                return;
            }
        };
        self.environment.routing.reply(request, reply);
    }

    pub(super) fn no_space(&self, error: NoSpace) -> Rejection {
        Rejection::NoSpace(NoSpace { purge_waits_for: self.not_reporting().next(), ..error })
    }
}
