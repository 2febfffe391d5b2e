//! Wrong quorums during a change of the layout, which the simulator has to find.

use quorate_planted::planted;
use quorate_quorum::{Owners, Quorum};
use quorate_record::NodeId;

/// The owners that a request counts; `None` unless such a bug is planted.
pub(super) fn owners(
    (before, quorum): (&[NodeId], Quorum),
    after: (&[NodeId], Quorum),
    is_write: bool,
) -> Option<Owners<NodeId>> {
    let is_of_earlier = match is_write {
        true => planted!(WritesOfEarlierOwners),
        false => planted!(ReadsOfEarlierOwners),
    };
    if is_of_earlier {
        return Some(Owners::of_one(before, quorum));
    }
    if planted!(WritesOfLaterOwners) && is_write {
        return Some(Owners::of_one(after.0, after.1));
    }
    if !planted!(OneQuorumForBoth) {
        return None;
    }
    let new = after.0.iter().filter(|owner| !before.contains(owner));
    let all: Vec<NodeId> = before.iter().chain(new).copied().collect();
    let majority = Quorum::majority(all.len());
    let quorum = Quorum::new(all.len(), majority, majority, quorum.sloppy()).ok()?;
    Some(Owners::of_one(&all, quorum))
}
