//! A chain: an unbroken run of archived changes, and what the follower must remember to continue it.
//!
//! Every acknowledged write is stored on at least `copies` nodes. Each node has a *bound*: all of its writes below that
//! timestamp have been archived. Fewer than `copies` nodes have a bound below the `copies`-th lowest one, so every
//! acknowledged write below it has been archived from some node.
//!
//! Nodes that share a failure domain count as one, with the lowest of their bounds.

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_protocol::{HistoryCursor, MAX_LOG_HOLD, MemberRole, Members};
use quorate_record::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{domains::Domains, text};

/// A node can join and leave again within this many epochs. A follower that has missed them all would not know of its log.
const UNSEEN_MEMBER_EPOCHS: u64 = 4;

/// The state of a follower. Each file's header has a copy, from which the follower resumes after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The id of the cluster.
    #[serde(with = "text")]
    pub cluster: u64,
    /// The latest epoch.
    pub epoch: u64,
    /// Records below this timestamp are no longer requested. They only reappear in a log when compaction or repair
    /// copies them. It is zero until the chain has begun.
    #[serde(with = "text")]
    pub since: Timestamp,
    /// Every acknowledged write below this timestamp is in the archive, or precedes the chain.
    #[serde(with = "text")]
    pub complete: Timestamp,
    /// The newest version that any node has reported.
    #[serde(with = "text")]
    pub newest: Timestamp,
    /// How far version time is ahead of Unix time. It is 0 unless the clocks have been set back.
    pub ahead_s: i64,
    /// The minimum number of nodes that store an acknowledged write of this epoch.
    copies: usize,
    /// The lower `copies` of an earlier epoch. It applies until `complete` has passed the writes of that epoch.
    earlier_copies: Option<(usize, Pending)>,
    /// The failure domains of this epoch.
    #[serde(default, skip_serializing_if = "Domains::is_empty")]
    domains: Domains,
    /// The domains that earlier epochs had too. They apply until `complete` has passed the writes of those epochs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    earlier_domains: Option<(Domains, Pending)>,
    #[serde(with = "text")]
    pub(crate) logs: BTreeMap<NodeId, Log>,
    /// The nodes with writes that the follower may have missed: their log has skipped or lost frames, or they have left
    /// or were suspended before it was read. Their bound counts as zero until the gap ends.
    #[serde(with = "text")]
    gaps: BTreeMap<NodeId, Pending>,
    /// The logs of the members whose suspension has begun with this epoch, and that had no gap before. If the next epoch aborts the
    /// suspension, they continue at their cursors, like the logs of nodes that were only down.
    #[serde(default, with = "text", skip_serializing_if = "BTreeMap::is_empty")]
    fenced: BTreeMap<NodeId, Log>,
}

/// The follower's progress in the log of a member that is not suspended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Log {
    /// Where to continue reading; `None` before the first page.
    #[serde(with = "text")]
    pub(crate) cursor: Option<HistoryCursor>,
    /// Whether the node has joined during the chain, so that its whole log is needed.
    pub(crate) is_new: bool,
    /// Whether a layout change in progress removes the node.
    is_leaving: bool,
    /// Whether the log was read to its end while the node was leaving. Later writes have enough copies on other nodes,
    /// so the node can then be removed without a gap.
    is_drained: bool,
}

/// The end of a temporary condition, such as a gap. It lasts until [`Chain::complete`] has passed every write that
/// existed when it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Pending {
    /// [`Chain::newest`] at the first [`Chain::advance`] after the condition began; `None` until then.
    #[serde(with = "text")]
    until: Option<Timestamp>,
}

/// Why a chain cannot be continued.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainEnd {
    /// The nodes belong to another cluster.
    #[error("the cluster has another id")]
    OtherCluster,
    /// The layout was forced, or has changed several times while it was not followed.
    #[error("the layout was forced, or has changed several times while no follower was running")]
    MissedEpochs,
    /// A write may have been only in the parts of these logs that were not read.
    #[error("changes are missing from the logs of {}", listed(.0))]
    Gaps(Vec<NodeId>),
}

/// Converts a second of version time to Unix time.
pub(crate) const fn unix_s(version_s: u64, ahead_s: i64) -> u64 {
    version_s.saturating_add_signed(ahead_s.saturating_neg())
}

fn listed(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

impl Chain {
    /// A chain that has no cursors yet, and so archives nothing.
    pub(crate) fn new(members: &Members) -> Self {
        let active = members.nodes.iter().filter(|(_, role)| *role != MemberRole::Suspended);
        let log = |role| Log { is_leaving: role == MemberRole::Leaving, ..Log::default() };
        Self {
            cluster: members.cluster,
            epoch: members.epoch,
            since: Timestamp::ZERO,
            complete: Timestamp::ZERO,
            newest: Timestamp::ZERO,
            ahead_s: 0,
            copies: members.copies,
            earlier_copies: None,
            domains: Domains(members.domains.clone()),
            earlier_domains: None,
            logs: active.map(|(node, role)| (*node, log(*role))).collect(),
            gaps: BTreeMap::new(),
            fenced: BTreeMap::new(),
        }
    }

    /// Whether the cursors have been set.
    pub(crate) fn has_begun(&self) -> bool {
        self.since > Timestamp::ZERO
    }

    /// Starts archiving, after a pass has put the cursors at the ends of the logs. `read` selects the nodes that the pass
    /// has read. The cursors of the others are discarded.
    pub(crate) fn begin(&mut self, read: impl Fn(NodeId) -> bool) {
        self.since = self.newest.next();
        self.logs.iter_mut().filter(|(node, _)| !read(**node)).for_each(|(_, it)| it.cursor = None);
    }

    /// The minimum number of failure domains that store an acknowledged write which is not complete yet.
    fn copies(&self) -> usize {
        let copies = self.earlier_copies.map_or(self.copies, |(it, _)| it.min(self.copies));
        copies.clamp(1, self.domains().count(self.logs.keys().copied()).max(1))
    }

    /// The failure domains that hold for all writes which are not complete yet.
    fn domains(&self) -> &Domains {
        self.earlier_domains.as_ref().map_or(&self.domains, |(it, _)| it)
    }

    /// Whether an acknowledged write may be on these nodes only.
    pub(crate) fn may_have_all_copies(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        self.domains().count(nodes) >= self.copies()
    }

    /// Switches to the failure domains of this epoch or a later one. A node whose domain changes counts by itself for a while.
    pub(crate) fn adopt_domains(&mut self, members: &Members) {
        if members.domains == self.domains.0 {
            return;
        }
        // A former member keeps its domain for its gap, unless there was time for one change to move it and another to remove it.
        let has_just_left = |node: &NodeId| {
            members.epoch <= self.epoch + 2 && members.nodes.iter().all(|(it, _)| it != node)
        };
        let mut common = self.domains().clone();
        common
            .0
            .retain(|node, name| members.domains.get(node) == Some(&*name) || has_just_left(node));
        self.earlier_domains = Some((common, Pending::default()));
        self.domains = Domains(members.domains.clone());
    }

    /// The last second of Unix time up to which the chain is complete; 0 if there is none.
    #[must_use]
    pub fn complete_s(&self) -> u64 {
        unix_s(self.complete.wall_ms() / 1_000, self.ahead_s)
    }

    /// Switches to the members of a later epoch, and records a gap for each node that may have unread writes and will no
    /// longer be read.
    pub(crate) fn adopt(&mut self, members: &Members) -> Result<(), ChainEnd> {
        if members.epoch - self.epoch >= UNSEEN_MEMBER_EPOCHS {
            return Err(ChainEnd::MissedEpochs);
        }
        if members.copies > self.copies() {
            self.earlier_copies = Some((self.copies(), Pending::default()));
        }
        self.adopt_domains(members);
        let has_missed_epoch = members.epoch > self.epoch + 1;
        self.epoch = members.epoch;
        self.copies = members.copies;
        let mut earlier = std::mem::take(&mut self.logs);
        let mut fenced = std::mem::take(&mut self.fenced);
        for &(node, role) in &members.nodes {
            if role != MemberRole::Suspended {
                if let Some(log) = fenced.remove(&node).filter(|_| !has_missed_epoch) {
                    self.gaps.remove(&node);
                    earlier.insert(node, log);
                }
                let log = earlier.remove(&node).unwrap_or(Log { is_new: true, ..Log::default() });
                let is_leaving = role == MemberRole::Leaving;
                let is_drained = is_leaving && log.is_drained && !has_missed_epoch;
                self.logs.insert(node, Log { is_leaving, is_drained, ..log });
            } else if has_missed_epoch {
                // The node is suspended now, but may have been active in an epoch that the follower has missed.
                self.note_gap(node);
            } else if !self.gaps.contains_key(&node) {
                self.fenced.extend(earlier.get(&node).map(|log| (node, log.clone())));
            }
        }
        for (node, _) in earlier.into_iter().filter(|(_, log)| !log.is_drained || has_missed_epoch)
        {
            self.note_gap(node);
        }
        self.check_gaps()
    }

    pub(crate) fn note_gap(&mut self, node: NodeId) {
        planted!(FollowerIgnoresGaps, return);
        self.gaps.insert(node, Pending::default());
    }

    /// Fails if there are so many gaps that all copies of a write may be in them. `complete` would never rise again.
    pub(crate) fn check_gaps(&self) -> Result<(), ChainEnd> {
        if self.may_have_all_copies(self.gaps.keys().copied()) {
            Err(ChainEnd::Gaps(self.gaps.keys().copied().collect()))
        } else {
            Ok(())
        }
    }

    /// Whether `complete` cannot rise while these logs are unread.
    pub(crate) fn is_blocked_without(&self, unread: impl Iterator<Item = NodeId>) -> bool {
        self.may_have_all_copies(unread.chain(self.gaps.keys().copied()))
    }

    /// Notes that a log was read to its end in the current epoch.
    pub(crate) fn note_read(&mut self, node: NodeId) {
        if let Some(log) = self.logs.get_mut(&node) {
            log.is_drained = log.is_leaving;
        }
    }

    /// Updates `ahead_s` from the offset that the nodes report. A negative offset counts as zero, and a change of up to
    /// a second is ignored, because both are ordinary clock skew.
    pub(crate) fn note_offset(&mut self, ahead_ms: i64) {
        let ahead_ms = ahead_ms.max(0);
        if ahead_ms.abs_diff(self.ahead_s.saturating_mul(1_000)) > 1_000 {
            self.ahead_s = ahead_ms.saturating_add(500).div_euclid(1_000);
        }
    }

    /// Raises `complete` and `since` after a pass that has read enough logs, and ends the gaps that `complete` has passed.
    ///
    /// A member that is not in `bounds` has the bound zero. `bounds` can also include a former member for which nodes
    /// still hold hints.
    pub(crate) fn advance(&mut self, bounds: &BTreeMap<NodeId, Timestamp>) {
        let mut all: BTreeMap<_, _> = self.logs.keys().map(|it| (*it, Timestamp::ZERO)).collect();
        all.extend(bounds);
        all.extend(self.gaps.keys().map(|it| (*it, Timestamp::ZERO)));
        let sorted = self.domains().lowest(all);
        let mut spare = self.copies() - 1;
        planted!(FollowerSparesTooMany, spare = self.copies().min(sorted.len() - 1));
        self.complete = self.complete.max(sorted[spare]);
        // `since` waits for the slowest node, but only for as long as nodes keep their logs for a follower.
        let held_ms = 1_000 * MAX_LOG_HOLD.as_secs();
        let least = Timestamp::from_wall_ms(self.complete.wall_ms().saturating_sub(held_ms));
        self.since = self.since.max(sorted[0].min(self.complete)).max(least);

        let newest = self.newest;
        let complete = self.complete;
        let lasts = |it: &mut Pending| *it.until.get_or_insert(newest) >= complete;
        self.gaps.retain(|_, gap| lasts(gap));
        self.earlier_copies.take_if(|(_, pending)| !lasts(pending));
        self.earlier_domains.take_if(|(_, pending)| !lasts(pending));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::follower::{Follower, FollowerOptions};

    const HOUR_MS: u64 = 3_600_000;

    fn node(number: usize) -> NodeId {
        NodeId::new(&format!("n{number}")).unwrap()
    }

    fn members(epoch: u64, copies: usize, roles: &[MemberRole]) -> Members {
        let nodes = roles.iter().enumerate().map(|(it, role)| (node(it), *role)).collect();
        Members { cluster: 1, epoch, copies, nodes, domains: BTreeMap::new() }
    }

    /// Active members whose failure domains are these letters.
    fn on_hosts(epoch: u64, hosts: &str) -> Members {
        let domains = hosts.chars().enumerate().map(|(it, host)| (node(it), host.into())).collect();
        Members { domains, ..members(epoch, 2, &vec![MemberRole::Active; hosts.len()]) }
    }

    fn chain(nodes: usize) -> Chain {
        let mut chain = Chain::new(&members(0, 2, &vec![MemberRole::Active; nodes]));
        chain.begin(|_| true);
        chain
    }

    /// Returns `since` and `complete` after a pass with these bounds, in milliseconds.
    fn advance(chain: &mut Chain, bounds_ms: &[u64]) -> (u64, u64) {
        let bounds = bounds_ms.iter().map(|ms| Timestamp::from_wall_ms(*ms));
        chain.newest = bounds.clone().max().unwrap();
        chain.advance(&bounds.enumerate().map(|(it, bound)| (node(it), bound)).collect());
        (chain.since.wall_ms(), chain.complete.wall_ms())
    }

    #[test]
    fn one_node_that_is_behind_holds_back_only_since_and_only_for_an_hour() {
        let mut chain = chain(3);
        assert_eq!(advance(&mut chain, &[10, 20, 30]), (10, 20));
        assert_eq!(advance(&mut chain, &[0, 0, 50]), (10, 20));
        assert_eq!(advance(&mut chain, &[0, HOUR_MS + 40, HOUR_MS + 50]), (40, HOUR_MS + 40));
    }

    #[test]
    fn the_nodes_of_a_host_count_as_one() {
        let mut chain = Chain::new(&on_hosts(0, "aabbcc"));
        assert_eq!(advance(&mut chain, &[0, 0, 30, 20, 40, 40]).1, 20);
        assert_eq!(advance(&mut chain, &[0, 50, 50, 0, 50, 50]).1, 20);
        for (gap, lasts) in [(0, true), (1, true), (2, false)] {
            chain.note_gap(node(gap));
            assert_eq!(chain.check_gaps().is_ok(), lasts);
        }
    }

    #[test]
    fn new_domains_apply_once_the_earlier_writes_are_complete_and_old_ones_end_at_once() {
        let mut chain = chain(6);
        chain.adopt(&on_hosts(2, "aabbcc")).unwrap();
        assert_eq!(advance(&mut chain, &[10, 10, 20, 20, 20, 20]).1, 10);
        assert_eq!(advance(&mut chain, &[30, 30, 40, 40, 40, 40]).1, 30);
        assert_eq!(advance(&mut chain, &[0, 0, 50, 50, 50, 50]).1, 50);
        chain.adopt(&members(3, 2, &[MemberRole::Active; 6])).unwrap();
        assert_eq!(advance(&mut chain, &[0, 0, 60, 60, 60, 60]).1, 50);
    }

    #[test]
    fn a_lost_host_is_one_gap() {
        let mut chain = Chain::new(&on_hosts(0, "aabbccdd"));
        assert_eq!(chain.adopt(&on_hosts(2, "aabbcc")), Ok(()));
        assert_eq!(advance(&mut chain, &[10, 20, 20, 20, 20, 20]).1, 10);
    }

    #[test]
    fn a_gap_counts_as_an_unread_log_until_the_others_have_passed_it() {
        let mut chain = chain(3);
        chain.note_gap(node(0));
        assert_eq!(advance(&mut chain, &[30, 10, 30]), (0, 10));
        assert_eq!(advance(&mut chain, &[40, 40, 40]), (0, 40));
        assert_eq!(advance(&mut chain, &[50, 0, 50]), (0, 50));
    }

    #[test]
    fn an_aborted_suspension_takes_back_its_own_gap_and_no_other() {
        use MemberRole::{Active, Suspended};
        for (had_gap, is_sealed, return_epoch, continues) in [
            (false, false, 2, true),
            (true, false, 2, false),
            (false, true, 3, false),
            (false, false, 3, false),
        ] {
            let mut chain = chain(3);
            let cursor = Some(HistoryCursor { incarnation: 1, mark: Default::default() });
            chain.logs.get_mut(&node(2)).unwrap().cursor = cursor;
            if had_gap {
                chain.note_gap(node(2));
            }
            for epoch in 1..=1 + u64::from(is_sealed) {
                chain.adopt(&members(epoch, 2, &[Active, Active, Suspended])).unwrap();
            }
            chain.adopt(&members(return_epoch, 2, &[Active; 3])).unwrap();
            assert_eq!(chain.logs[&node(2)].cursor, cursor.filter(|_| continues));
            assert_eq!(advance(&mut chain, &[0, 20, 20]).1, if continues { 20 } else { 0 });
        }
    }

    #[test]
    fn two_members_can_leave_at_once_only_if_they_were_read_while_leaving() {
        use MemberRole::{Active, Leaving};
        for (is_read, expected) in
            [(true, Ok(())), (false, Err(ChainEnd::Gaps(vec![node(3), node(4)])))]
        {
            let mut chain = chain(5);
            chain.adopt(&members(1, 2, &[Active, Active, Active, Leaving, Leaving])).unwrap();
            (0..5).filter(|_| is_read).for_each(|it| chain.note_read(node(it)));
            assert_eq!(chain.adopt(&members(2, 2, &[Active; 3])), expected);
        }
    }

    #[test]
    fn a_follower_does_not_resume_a_chain_that_gaps_have_ended() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do")]
        let now = std::time::Instant::now();
        let mut chain = chain(3);
        for (gap, is_resumed) in [(0, true), (1, false)] {
            chain.note_gap(node(gap));
            let follower = Follower::new(FollowerOptions::new(1), Some(chain.clone()), None, now);
            assert_eq!(follower.chain().is_some(), is_resumed);
        }
    }

    #[test]
    fn a_resumed_follower_knows_whether_its_base_is_missing_or_overdue() {
        #[expect(clippy::disallowed_methods, reason = "any instant will do")]
        let now = std::time::Instant::now();
        let state = |base_end, hours| {
            let chain = Chain { newest: Timestamp::from_wall_ms(hours * HOUR_MS), ..chain(3) };
            let follower = Follower::new(FollowerOptions::new(1), Some(chain), base_end, now);
            (follower.has_base(), follower.is_base_failing())
        };
        assert_eq!(state(None, 99), (false, false));
        assert_eq!(state(Some(Timestamp::ZERO), 47), (true, false));
        assert_eq!(state(Some(Timestamp::ZERO), 48), (true, true));
    }

    #[test]
    fn a_larger_write_quorum_applies_only_once_the_earlier_writes_are_complete() {
        let mut chain = Chain::new(&members(0, 1, &[MemberRole::Active; 3]));
        chain.adopt(&members(1, 2, &[MemberRole::Active; 3])).unwrap();
        assert_eq!(advance(&mut chain, &[10, 20, 20]).1, 10);
        assert_eq!(advance(&mut chain, &[30, 40, 40]).1, 30);
        assert_eq!(advance(&mut chain, &[30, 50, 50]).1, 50);
    }

    #[test]
    fn epochs_in_which_a_member_could_come_and_go_end_the_chain() {
        let later = |epoch| chain(3).adopt(&members(epoch, 2, &[MemberRole::Active; 3]));
        assert_eq!((later(3), later(4)), (Ok(()), Err(ChainEnd::MissedEpochs)));
    }

    #[test]
    fn only_an_offset_of_more_than_a_second_shifts_the_times() {
        let mut chain = chain(3);
        advance(&mut chain, &[90_500; 3]);
        for (ahead_ms, expected) in [(-3_500, 90), (900, 90), (60_200, 30), (59_400, 30), (3, 90)] {
            chain.note_offset(ahead_ms);
            assert_eq!(chain.complete_s(), expected);
        }
    }
}
