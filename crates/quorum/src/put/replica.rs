//! Tracks the responses to a write from one replica and its fallbacks.

use crate::quorum::Layouts;
use crate::receipt::Holder;

/// A node's response to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Stored,
    Superseded,
    /// The node responded to a version query.
    Told,
    /// The node rejected the version as below its write floor.
    Below,
    /// The node stored the record, but is recovering and does not count toward the quorum.
    Uncounted,
}

/// The state of the coordinator's own hint for a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keeping {
    No,
    Asked,
    Kept,
    Refused,
}

/// The progress of a write for one replica of the key. A replica counts toward the quorum at most
/// once, whether the response came from the replica itself or from a fallback.
#[derive(Debug)]
pub(super) struct Replica<I> {
    pub(super) id: I,
    pub(super) layouts: Layouts,
    /// Whether a request was sent to the replica itself in this phase.
    pub(super) is_asked: bool,
    /// Whether the replica was down when the write began.
    pub(super) is_down: bool,
    /// The nodes (the replica and its fallbacks) that were sent a request and have not failed, in
    /// the order in which they were contacted.
    members: Vec<I>,
    own: Option<Answer>,
    fallback: Option<(I, Answer)>,
    keeping: Keeping,
}

impl<I: Clone + Ord> Replica<I> {
    pub(super) fn new(id: I, layouts: Layouts) -> Self {
        Self {
            id,
            layouts,
            is_asked: false,
            is_down: false,
            members: Vec::new(),
            own: None,
            fallback: None,
            keeping: Keeping::No,
        }
    }

    /// Resets the state for a new phase, and returns the nodes to send the record to again.
    ///
    /// Nodes that failed are left out, because they would probably fail again. If the result is
    /// empty, the caller tries the next fallback, or the replica itself if there is none.
    pub(super) fn restart(&mut self) -> Vec<I> {
        let members = std::mem::take(&mut self.members);
        // A replica that has responded is not down.
        let is_down = self.is_down && self.own.is_none();
        *self = Self { is_down, ..Self::new(self.id.clone(), self.layouts) };
        members
    }

    pub(super) fn asked(&mut self, node: I) {
        self.is_asked |= node == self.id;
        self.members.push(node);
    }

    pub(super) fn failed(&mut self, node: &I) {
        self.members.retain(|member| member != node);
    }

    pub(super) fn answered(&mut self, node: I, answer: Answer) {
        if node == self.id {
            self.own = Some(answer);
        } else if self.fallback.as_ref().is_none_or(|(_, it)| *it == Answer::Uncounted) {
            self.fallback = Some((node, answer));
        }
    }

    /// The response that counts for this replica, and the node that sent it. The replica's own
    /// response takes precedence over a fallback's, so that a write is not needlessly reported as
    /// sloppy.
    pub(super) fn counted(&self, sloppy: bool) -> Option<(&I, Answer)> {
        let own = self.own.map(|answer| (&self.id, answer));
        let fallback = self.fallback.as_ref().map(|(node, answer)| (node, *answer));
        let counts = |&(_, answer): &(&I, Answer)| answer != Answer::Uncounted;
        own.filter(counts).or(fallback.filter(counts).filter(|_| sloppy))
    }

    /// Discards the responses from `node`. Returns whether there were any.
    pub(super) fn void(&mut self, node: &I) -> bool {
        let own = *node == self.id && self.own.take().is_some();
        let fallback = self.fallback.take_if(|(fallback, _)| fallback == node).is_some();
        if own || fallback {
            self.failed(node);
        }
        own || fallback
    }

    /// Whether only recovering nodes have responded for this replica, so that no ack counts.
    pub(super) fn lacks_vote(&self) -> bool {
        (self.own.is_some() || self.fallback.is_some()) && self.counted(true).is_none()
    }

    /// Whether there is nothing left to do for this replica: it holds the record or a newer one, a
    /// hint for it is stored, or the coordinator failed to store one.
    pub(super) fn is_covered(&self) -> bool {
        self.is_held()
            || self.fallback.as_ref().is_some_and(|(_, answer)| holds(*answer))
            || matches!(self.keeping, Keeping::Kept | Keeping::Refused)
    }

    /// Whether the replica rejected the version of this phase as too old.
    pub(super) fn has_rejected_version(&self) -> bool {
        self.own == Some(Answer::Below)
    }

    /// Whether the coordinator must store a hint for this replica. If the replica rejected the
    /// version as too old, the hint waits until the client has its reply (`decided`), because
    /// another phase may still retry with a newer version.
    pub(super) fn needs_keeping(&self, decided: bool) -> bool {
        let may_get_next_version = self.has_rejected_version() && !decided;
        !self.is_covered() && self.keeping == Keeping::No && !may_get_next_version
    }

    pub(super) fn keep_asked(&mut self) {
        self.keeping = Keeping::Asked;
    }

    pub(super) fn keep_ended(&mut self, kept: bool) {
        if self.keeping == Keeping::Asked {
            self.keeping = if kept { Keeping::Kept } else { Keeping::Refused };
        }
    }

    /// The node that holds a hint for this replica, if the replica missed the write.
    pub(super) fn holder(&self) -> Option<Holder<I>> {
        if self.is_held() {
            return None;
        }
        let kept = (self.keeping == Keeping::Kept).then_some(Holder::Coordinator);
        let fallback = self.fallback.as_ref().filter(|(_, answer)| holds(*answer));
        fallback.map(|(node, _)| Holder::Fallback(node.clone())).or(kept)
    }

    /// Whether the replica votes, and has the record or a newer one.
    pub(super) fn has_confirmed(&self) -> bool {
        matches!(self.own, Some(Answer::Stored | Answer::Superseded))
    }

    /// Whether the replica itself has the record or a newer one.
    pub(super) fn is_held(&self) -> bool {
        self.own.is_some_and(holds)
    }
}

/// Whether this response means that the node holds the record or a newer one.
fn holds(answer: Answer) -> bool {
    answer != Answer::Below
}
