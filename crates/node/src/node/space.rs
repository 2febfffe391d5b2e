//! Rejects the writes that do not [fit](crate::cluster::space), and tells peers how full this node is.

use std::time::Duration;

use quorate_record::NodeId;

use super::Node;
use crate::{
    Fullness, NoSpace, Now, Refusal, Rejection, Reply, Shortage, Usage,
    cluster::space::{Fit, HeldWrite},
    context::StepWaiter,
    request::{Action, KeyRequest, header::Mode},
};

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

    /// How long tombstones are kept for watches. A watcher can recover from a lost position, so writes come first.
    pub(super) fn watch_retention(&self) -> Duration {
        match self.is_space_short() {
            true => Duration::ZERO,
            false => self.environment.requests.watch_retention,
        }
    }

    pub(super) fn usage_measured(&mut self, usage: Usage, now: Now) {
        self.layout.usages.set_own(usage);
        if usage.shortage != Shortage::default() {
            self.handoff.evict_best_effort();
        }
        let id = self.environment.id;
        if self.shortages.of(id) != usage.shortage {
            self.shortages.set(id, usage.shortage);
            self.send_facts(now);
        }
    }

    /// Like [`submit`](Self::submit), for a write or an update. It may add data to nodes that are less full than `limit`.
    #[inline]
    pub(super) fn submit_write(
        &mut self,
        request: u64,
        body: KeyRequest,
        limit: Fullness,
        now: Now,
    ) -> Result<bool, Rejection> {
        if self.shortages.is_empty() {
            return Ok(self.submit(request, body, now));
        }
        let cx = context!(self, now);
        match self.shortages.fit(&body, limit, cx) {
            Fit::Yes => Ok(self.submit(request, body, now)),
            Fit::No(error) => Err(self.no_space(error)),
            Fit::IfKeyExists(error) => {
                cx.capture_replies(request, StepWaiter::Existence);
                let read = KeyRequest {
                    key: body.key.clone(),
                    action: Action::Read,
                    mode: Mode::Plain,
                    wait_for_owners: false,
                    extras: None,
                    ..body
                };
                let deadline = now.instant + body.timeout;
                self.shortages.held.insert(request, HeldWrite { body, deadline, error });
                Ok(self.submit(request, read, now))
            }
        }
    }

    /// Continues a held write if its key has a value.
    pub(super) fn existence_read(&mut self, request: u64, reply: &Reply, now: Now) {
        let HeldWrite { mut body, deadline, error } =
            self.shortages.held.remove(&request).expect("it waits for this read");
        self.environment.routing.delivery(request).waiter = None;
        let rejection = match reply {
            Reply::Read(read) if read.receipt.found.as_ref().is_some_and(|it| !it.is_absent()) => {
                body.timeout = deadline.saturating_duration_since(now.instant);
                self.submit(request, body, now);
                return;
            }
            Reply::Postponed => return self.environment.routing.reply(request, Reply::Postponed),
            Reply::Rejected(rejection) => rejection.clone(),
            // Nothing was written, and a retry may find the key.
            Reply::ReadFailed(failure) => {
                Rejection::Refused(failure.reason.clone().unwrap_or(Refusal::TooLate))
            }
            _ => self.no_space(error),
        };
        self.environment.routing.reply(request, rejection.into());
    }

    pub(super) fn no_space(&self, error: NoSpace) -> Rejection {
        Rejection::NoSpace(NoSpace { purge_waits_for: self.not_reporting().next(), ..error })
    }
}
