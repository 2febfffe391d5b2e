//! Keeps clients from resending a pipeline of which some commands were applied.
//!
//! go-redis resends all commands if the first reply is a retryable error, and redis-py does so if any reply is `LOADING`. Many
//! clients do so after a closed connection.

use super::{Pipeline, Slot, State};
use crate::Reply;

/// How the reply to the oldest command is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    Unchanged,
    /// It waits for the outcome of later writes, or is [abandoned](Pipeline::is_abandoned).
    Delayed,
    /// It becomes an error that no client retries.
    Indeterminate,
    /// `LOADING` becomes `CLUSTERDOWN`, which has the same meaning.
    WithoutLoading,
}

/// Decides whether a closed connection can replace the errors of the client's current pipeline.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Whether a command whose reply has been taken may have had an effect.
    pub(super) may_have_written: bool,
    is_node_unavailable: bool,
}

impl<T> Pipeline<T> {
    /// Notes that the client may have read all replies before it sent the next command, which then starts a pipeline.
    pub fn mark_start(&mut self) {
        self.start = Some(self.next_slot());
        self.effects = Effects::default();
    }

    /// Notes that a command which has no operations in the pipeline may have had an effect.
    pub const fn note_effect(&mut self) {
        self.effects.may_have_written = true;
    }

    /// Whether a command of the client's current pipeline that has its reply may have had an effect.
    #[must_use]
    pub const fn may_have_written(&self) -> bool {
        self.effects.may_have_written
    }

    /// Notes whether commands fail because the node cannot serve, so that their client is better off at another one. It holds until
    /// the [next pipeline](Self::mark_start).
    pub const fn set_node_unavailable(&mut self, is_unavailable: bool) {
        self.effects.is_node_unavailable = is_unavailable;
    }

    /// Whether the connection should close instead of sending the next reply: that is the error of an
    /// [unavailable node](Self::set_node_unavailable), and the client can safely resend its whole pipeline. No operation starts
    /// meanwhile. The caller must add no command, and [try to abandon](Self::try_abandon) the others. If one that is running writes
    /// after all, all continue and get their replies.
    #[inline]
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.effects.is_node_unavailable && self.has_only_failed()
    }

    /// Drops all commands of an [abandoned](Self::is_abandoned) pipeline, unless one is still running. Returns whether it did.
    pub fn try_abandon(&mut self) -> bool {
        if !self.is_abandoned() || self.running > 0 {
            return false;
        }
        *self = Self { first: self.next_slot(), ..Self::new(self.is_ordered) };
        true
    }

    #[cold]
    fn has_only_failed(&self) -> bool {
        self.is_next_reply_retryable() == Some(true)
            && !self.effects.may_have_written
            && !self.slots.iter().any(|it| it.may_have_written)
    }

    /// Returns `None` unless the oldest command has completed.
    #[inline]
    fn is_next_reply_retryable(&self) -> Option<bool> {
        let slot = self.slots.front().filter(|_| self.blocked.is_none())?;
        match &slot.state {
            State::Done(reply) => Some(reply.is_retryable() && !slot.may_have_written),
            State::Executed(..) => Some(false),
            State::Open(_) | State::Blocked { .. } => None,
        }
    }

    /// Notes whether the client has sent commands that have not been added yet, and that may write.
    pub const fn set_more_input(&mut self, has_more_input: bool) {
        self.has_more_input = has_more_input;
    }

    /// Whether the next reply is ready, and stays retryable only if no [further command](Self::set_more_input) writes.
    #[must_use]
    pub fn depends_on_more_input(&self) -> bool {
        self.delivery_with(true) == Some(Delivery::Indeterminate)
            && self.delivery_with(false) == Some(Delivery::Unchanged)
    }

    /// Returns `None` unless the oldest command has completed.
    pub(super) fn delivery(&self) -> Option<Delivery> {
        self.delivery_with(self.has_more_input)
    }

    #[inline]
    fn delivery_with(&self, has_more_input: bool) -> Option<Delivery> {
        Some(if self.is_next_reply_retryable()? && self.start.is_some() {
            self.delivery_of_error(has_more_input)
        } else {
            Delivery::Unchanged
        })
    }

    /// The delivery of a retryable error in a pipeline whose start is known.
    #[cold]
    fn delivery_of_error(&self, has_more_input: bool) -> Delivery {
        // In an ordered pipeline, the error cancels the further commands.
        let may_write_later = has_more_input && !self.is_ordered;
        let has_effect = |slot: &Slot<T>| slot.may_have_written || slot.state.publishes();
        if self.is_abandoned() {
            Delivery::Delayed
        } else if self.start != Some(self.first) {
            Delivery::WithoutLoading
        } else if may_write_later || self.slots.iter().any(has_effect) {
            Delivery::Indeterminate
        } else if self.has_open_write() {
            Delivery::Delayed
        } else {
            Delivery::Unchanged
        }
    }
}

impl Delivery {
    pub(super) fn apply(self, reply: Reply) -> Reply {
        let Reply::Error(text) = &reply else { return reply };
        let text = String::from_utf8_lossy(text);
        match (self, text.strip_prefix("LOADING ")) {
            // Redis has an error for that, which no client retries either.
            (Self::Indeterminate, _) if reply == Reply::NO_MEMORY => {
                Reply::error("OOM", text.trim_start_matches("TRYAGAIN "))
            }
            (Self::Indeterminate, _) => Reply::error(
                "INDETERMINATE",
                format_args!(
                    "this command had no effect, but the rest of its pipeline may: {text}"
                ),
            ),
            (Self::WithoutLoading, Some(cause)) => Reply::error("CLUSTERDOWN", cause),
            _ => reply,
        }
    }
}
