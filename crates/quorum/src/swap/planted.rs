//! Wrong majorities during a change of the layout, which the simulator has to find.

use quorate_planted::planted;

use super::{Step, Swap};
use crate::Quorum;

impl<I: Ord, V, P> Swap<I, V, P> {
    /// Whether these nodes are enough; `None` unless such a bug is planted.
    pub(super) fn planted_majority<'a>(
        &'a self,
        nodes: impl Iterator<Item = &'a I>,
    ) -> Option<bool> {
        let (layout, quorum) = match self.step {
            Step::Promising if planted!(PromisedByUnion) => {
                return Some(nodes.count() >= Quorum::majority(self.owners.len()));
            }
            Step::Promising if planted!(PromisedByEarlierOwners) => self.quorums.iter().next()?,
            Step::Promising if planted!(PromisedByLaterOwners) => self.quorums.iter().last()?,
            Step::Writing { .. } if planted!(SwappedByEarlierOwners) => {
                self.quorums.iter().next()?
            }
            Step::Writing { .. } if planted!(SwappedByLaterOwners) => self.quorums.iter().last()?,
            _ => return None,
        };
        let owns = |node: &&I| self.owners.iter().any(|(it, of)| it == *node && of.has(layout));
        Some(nodes.filter(owns).count() >= Quorum::majority(quorum.n()))
    }
}
