//! Gives failed commands their deadline, and closes the connection instead of sending the errors of a node that cannot serve. Workers
//! reconnect after a close, but exit after an error (`docs/design/redis.md`).
//!
//! A client that has closed its side can resend nothing, so it gets its replies.

use quorate_redis::Family;
use tokio::time::Instant;

use super::{Connection, Finished};
use crate::{lock, output::Linger, scripts::Resolved, statistics::Call};

impl Connection<'_> {
    /// Passes the state of the node to the pipeline, before that records a failure. Commands that succeed never pay for this.
    #[cold]
    pub(super) fn note_failure(&mut self, has_script: bool, now: Instant) {
        let deadline = self.service.store.deadline(has_script);
        self.pipeline.set_deadline(deadline);
        let had_outage =
            lock(&self.service.availability).had_outage(deadline.last_start(), now.into_std());
        self.pipeline.set_node_unavailable((had_outage || self.is_draining) && self.has_client());
    }

    /// Notes the failure or the effect of a command that has run outside the pipeline.
    pub(super) fn note_exclusive(&mut self, finished: &Finished, call: Call) {
        let reply = match finished {
            Finished::Reply(reply)
            | Finished::Watch(Err(reply))
            | Finished::Counted(Err(reply))
            | Finished::Script(Resolved::Reply(reply)) => reply,
            _ => return,
        };
        if reply.is_retryable() {
            self.note_failure(false, Instant::now());
        } else if call.spec.is_some_and(|it| it.has_effect() && it.family() != Family::Script) {
            // A script has no effect before it reaches the pipeline, and loading one twice does no harm.
            self.pipeline.note_effect();
        }
    }

    /// Closes the connection of an abandoned pipeline once its commands have ended. The earlier replies are still sent.
    #[cold]
    pub(super) fn abandon(&mut self) {
        if self.exclusive.is_none() && self.pipeline.try_abandon() {
            tracing::debug!("closing a Redis connection, because the node cannot serve it");
            self.linger = Linger::BUSY;
            self.stop_reading();
        }
    }

    /// Whether the client can still react to a closed connection.
    pub(super) const fn has_client(&self) -> bool {
        self.is_replying && !self.input.is_at_end()
    }
}
