//! The answers of a replica and its fallback to a write.

use crate::quorum::Layouts;
use crate::receipt::Holder;

/// The answer of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Stored,
    Superseded,
    /// The answer to a version query.
    Told,
    /// The version is below the write floor.
    Below,
    /// The node has the record, but does not vote.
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

/// A replica of the key. It counts once, whether the answer is its own or that of a fallback.
#[derive(Debug)]
pub(super) struct Replica<I> {
    pub(super) id: I,
    pub(super) layouts: Layouts,
    /// Whether the replica itself got a request in this phase.
    pub(super) is_asked: bool,
    /// Whether the replica was down when the write began.
    pub(super) is_down: bool,
    /// The replica and its fallbacks that got a request and have not failed, in the order of the requests.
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

    /// Removes all answers, and returns the nodes that get a request in the next phase.
    ///
    /// Nodes that failed are not among them, because they would probably fail again. If none is left, the next
    /// fallback gets the request, or else the replica a second one.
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
        } else if self.fallback.is_none() {
            self.fallback = Some((node, answer));
        }
    }

    /// The counted answer for this replica. Its own one has precedence over that of a fallback, so that no write is
    /// reported as sloppy without need.
    pub(super) fn counted(&self, sloppy: bool) -> Option<(&I, Answer)> {
        let own = self.own.map(|answer| (&self.id, answer));
        let fallback = self.fallback.as_ref().map(|(node, answer)| (node, *answer));
        let counts = |&(_, answer): &(&I, Answer)| answer != Answer::Uncounted;
        own.filter(counts).or(fallback.filter(counts).filter(|_| sloppy))
    }

    /// Removes the answers of `node`. Returns whether there were any.
    pub(super) fn void(&mut self, node: &I) -> bool {
        let own = *node == self.id && self.own.take().is_some();
        let fallback = self.fallback.take_if(|(fallback, _)| fallback == node).is_some();
        if own || fallback {
            self.failed(node);
        }
        own || fallback
    }

    /// Whether the replica has the record but does not vote, and no fallback got a request.
    pub(super) fn lacks_fallback(&self) -> bool {
        self.own == Some(Answer::Uncounted) && self.members.iter().all(|it| *it == self.id)
    }

    /// Whether the replica has the record or a newer one, or its hint was stored or refused.
    pub(super) fn is_covered(&self) -> bool {
        self.is_held()
            || self.fallback.as_ref().is_some_and(|(_, answer)| holds(*answer))
            || matches!(self.keeping, Keeping::Kept | Keeping::Refused)
    }

    /// Whether the replica rejected the version of this phase as too old.
    pub(super) fn has_rejected_version(&self) -> bool {
        self.own == Some(Answer::Below)
    }

    /// Whether the coordinator must store a hint. A replica that refused the version as too old gets one only when the
    /// client has its answer, because the next phase may bring a greater version before.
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

    /// The node with the hint, if the replica missed the write.
    pub(super) fn holder(&self) -> Option<Holder<I>> {
        if self.is_held() {
            return None;
        }
        let kept = (self.keeping == Keeping::Kept).then_some(Holder::Coordinator);
        let fallback = self.fallback.as_ref().filter(|(_, answer)| holds(*answer));
        fallback.map(|(node, _)| Holder::Fallback(node.clone())).or(kept)
    }

    /// Whether the replica itself has the record or a newer one.
    pub(super) fn is_held(&self) -> bool {
        self.own.is_some_and(holds)
    }
}

/// Whether a node with this answer has the record or a newer one.
fn holds(answer: Answer) -> bool {
    answer != Answer::Below
}
