//! Counts the acks of an atomic write that runs in a round but needs more than a majority, such as one with `w=all`.
//!
//! The version in the reply cannot show which owners have such a write. It may be that of an earlier attempt, and a greater record
//! may stem from a competing round that did not see it. An owner counts only if its record is at least as new as that of
//! the round that committed the write. With a sloppy quorum, a fallback that stores such a record as a hint counts too.

use std::collections::BTreeSet;

use quorate_quorum::{Holder, Outcome, PutError, PutReceipt, Quorum};
use quorate_record::{Key, NodeId, Version};

use crate::{
    Reply, RequestFailure,
    context::{Context, quorums::Resize},
    request::{
        header::ClientOperation,
        participants::{exceeds_majority, may_stand_in, participants},
    },
};

type Receipt = PutReceipt<NodeId, Version>;

/// The owners that a write needs after its round.
#[derive(Debug)]
pub(crate) struct ExtraOwners {
    /// The write quorum to wait for; `None` once it is met, or if a majority is enough.
    unmet: Option<Quorum>,
    /// Whether the client waits for the remaining owners too, until its deadline.
    waits_for_all: bool,
    /// The owners that have stored the record of the deciding round.
    pub(super) majority: Vec<NodeId>,
    /// The lowest version that any owner in `majority` has reported. It is an upper bound for the version of the round.
    decided: Option<Version>,
    /// Whether the record may still be written again for a lagging owner.
    may_rewrite: bool,
    /// The fallbacks that were sent a hint.
    pub(super) stand_ins: Vec<StandIn>,
}

/// A fallback, and the owner for which it stores a hint.
#[derive(Clone, Copy, Debug)]
pub(super) struct StandIn {
    pub(super) owner: NodeId,
    pub(super) fallback: NodeId,
    is_stored: bool,
}

impl ExtraOwners {
    /// Returns `None` if a majority is enough.
    pub(crate) fn new(quorum: Quorum, waits_for_all: bool) -> Option<Self> {
        let unmet = exceeds_majority(quorum).then_some(quorum);
        let extra = Self {
            unmet,
            waits_for_all,
            majority: Vec::new(),
            decided: None,
            may_rewrite: true,
            stand_ins: Vec::new(),
        };
        (waits_for_all || unmet.is_some()).then_some(extra)
    }

    /// The owners that must hold the result of a read, so that its blocking repair covers R. `None` if a majority is enough.
    pub(crate) fn of_read(quorum: Quorum) -> Option<Self> {
        Self::new(Quorum::new(quorum.n(), quorum.r(), quorum.r(), false).ok()?, false)
    }

    /// Puts the requirements back into a request that has not had its round.
    pub(crate) fn restore(self, write: &mut ClientOperation) {
        write.header.quorum = self.unmet.unwrap_or(write.header.quorum);
        write.wait_for_owners = self.waits_for_all;
    }

    /// Whether the write still lacks its quorum.
    pub(crate) const fn is_unmet(&self) -> bool {
        self.unmet.is_some()
    }

    pub(crate) fn resize(&mut self, resize: Resize) {
        self.unmet = self.unmet.map(|it| resize.quorum(it));
    }

    /// Returns true on the first call only, so that the record is rewritten at most once.
    pub(super) fn take_rewrite(&mut self) -> bool {
        std::mem::take(&mut self.may_rewrite)
    }

    /// Clears the acks in `receipt` and lists all current owners as lacking, unless the quorum is already met.
    pub(super) fn recount(&mut self, key: &Key, receipt: &mut Receipt, cx: &Context<'_>) {
        let Some(quorum) = self.unmet else { return };
        let owners = participants(key, quorum, true, cx);
        receipt.acks = Vec::new();
        receipt.lacking = owners.iter().copied().collect();
        (receipt.w, receipt.n) = owners.write_quorum();
        self.stand_ins.clear();
    }

    /// The next fallback to try for `owner`, unless one has stored its hint, or is among the `awaited` nodes.
    pub(super) fn next_stand_in(
        &self,
        owner: NodeId,
        key: &Key,
        awaited: &BTreeSet<NodeId>,
        cx: &Context<'_>,
    ) -> Option<StandIn> {
        let quorum = self.unmet.filter(Quorum::sloppy)?;
        let covers = |it: &StandIn| it.is_stored || awaited.contains(&it.fallback);
        if self.stand_ins.iter().any(|it| it.owner == owner && covers(it)) {
            return None;
        }
        let is_usable = |&node: &NodeId| {
            !cx.is_down(node)
                && may_stand_in(node, owner, cx)
                && self.stand_ins.iter().all(|it| it.fallback != node)
        };
        let nodes = participants(key, quorum, true, cx);
        let fallback = nodes.fallbacks().iter().copied().find(is_usable)?;
        Some(StandIn { owner, fallback, is_stored: false })
    }

    /// Counts the hint that `fallback` has stored, unless its owner has the write by now.
    pub(super) fn note_hint(&mut self, fallback: NodeId, receipt: &mut Receipt) {
        if let Some(stand_in) = self.stand_ins.iter_mut().find(|it| it.fallback == fallback)
            && self.unmet.is_some()
            && receipt.lacking.contains(&stand_in.owner)
        {
            stand_in.is_stored = true;
            receipt.acks.push(fallback);
            receipt.hinted.push((stand_in.owner, Holder::Fallback(fallback)));
            receipt.sloppy = true;
        }
    }

    /// Records that `owner` has the version `held`, which must be at least `receipt.version`. Returns whether to stop waiting
    /// for that owner.
    pub(super) fn note_version(
        &mut self,
        owner: NodeId,
        held: Version,
        is_voting: bool,
        receipt: &mut Receipt,
    ) -> bool {
        if is_voting && self.majority.contains(&owner) {
            self.decided = Some(self.decided.map_or(held, |it| it.min(held)));
        }
        let has_write = self.decided.is_some_and(|it| it <= held);
        if self.unmet.is_none() {
            return has_write;
        }
        let is_ack = has_write && is_voting && receipt.lacking.contains(&owner);
        receipt.acks.extend(is_ack.then_some(owner));
        is_ack
    }

    /// Checks the quorum. Returns whether the client can get its reply without waiting for the remaining owners.
    pub(super) fn check(&mut self, key: &Key, receipt: &Receipt, cx: &Context<'_>) -> bool {
        self.unmet.take_if(|quorum| {
            participants(key, *quorum, true, cx).has_write_quorum(|owner| {
                let has_hint = self.stand_ins.iter().any(|it| it.owner == *owner && it.is_stored);
                has_hint || receipt.acks.contains(owner)
            })
        });
        self.unmet.is_none() && !self.waits_for_all
    }

    /// The reply at the end of the wait, if the quorum is still missing.
    pub(super) fn failure(&self, receipt: &Receipt) -> Option<Reply> {
        self.unmet?;
        let needed = receipt.w;
        let acked = receipt.acks.len();
        let outcome = Outcome::Indeterminate;
        let error = if receipt.lacking.is_empty() {
            PutError::TooFewReplicas { needed, acked, outcome }
        } else {
            PutError::TimedOut { needed, acked, outcome }
        };
        let failure = RequestFailure::new(error, None, false);
        Some(Reply::WriteFailed { failure, version: None, is_conditional: false })
    }
}

#[cfg(test)]
mod tests {
    use quorate_quorum::Round;

    use super::*;
    use crate::testing::{Surroundings, id, key, version};

    #[test]
    fn only_voting_owners_with_the_deciding_round_count() {
        let mut surroundings = Surroundings::new(3);
        let cx = &surroundings.context();
        let key = &key("cat");
        let mut extra = ExtraOwners::new(Quorum::new(3, 2, 3, false).unwrap(), false).unwrap();
        extra.majority = vec![id("n1"), id("n2")];
        let mut receipt = Receipt {
            version: version(10),
            w: 2,
            n: 3,
            acks: extra.majority.clone(),
            hinted: Vec::new(),
            sloppy: false,
            lacking: Vec::new(),
            round: Round::First,
        };
        extra.recount(key, &mut receipt, cx);
        for (owner, held, is_voting, counts) in [
            ("n3", 20, true, false),
            ("n1", 40, true, true),
            ("n2", 30, true, true),
            ("n3", 20, true, false),
            ("n3", 30, false, false),
            ("n3", 30, true, true),
        ] {
            assert!(!extra.check(key, &receipt, cx) && extra.failure(&receipt).is_some());
            assert_eq!(
                extra.note_version(id(owner), version(held), is_voting, &mut receipt),
                counts
            );
        }
        assert!(extra.check(key, &receipt, cx) && extra.failure(&receipt).is_none());
        assert_eq!((receipt.w, receipt.acks.len()), (3, 3));
    }
}
