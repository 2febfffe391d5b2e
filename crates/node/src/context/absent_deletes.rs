//! Whether Redis deletes of absent keys are recorded, and when a skipped one must be reported (`docs/design/archives.md`).

use std::{
    cell::Cell,
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{NodeId, Record, Timestamp, Version};

use super::Context;
use crate::api::absent_deletes::{Archival, SKIPPED_DELETES_MARGIN};

/// A report covers the deletes that are skipped within this time. The other half of the margin allows for clock skew.
const COVER: Duration = SKIPPED_DELETES_MARGIN.checked_div(2).expect("it is not 0");
/// While skips continue, the next report begins after this time, so that no reply has to wait for it.
const RENEWAL: Duration = COVER.checked_div(2).expect("it is not 0");

#[derive(Debug, Default)]
pub(crate) struct AbsentDeletes {
    /// The latest announcement of each node, including this one.
    nodes: BTreeMap<NodeId, Archival>,
    /// The highest state among the nodes that are up. This node's own is not enough, because it may have only just joined.
    cluster: Archival,
    has_room: bool,
    /// When this node last skipped a delete for its size.
    paused_at: Option<Instant>,
    needs_report: bool,
    /// The start of the report that is being written.
    open: Option<Instant>,
    last: Option<Report>,
}

/// A write of the key of skipped deletes that has ended.
#[derive(Clone, Copy, Debug)]
struct Report {
    began: Instant,
    is_stored: bool,
}

impl AbsentDeletes {
    pub(crate) fn announce(&mut self, node: NodeId, archival: Archival) {
        self.nodes.insert(node, archival);
    }

    /// The state that this node announces.
    pub(crate) fn announcement(&self, id: NodeId, now: Instant) -> Archival {
        if self.is_paused(now) {
            Archival::Paused
        } else {
            self.nodes.get(&id).copied().unwrap_or_default()
        }
    }

    /// Follows the announcements of the nodes that are up. `has_room` is whether all of them have room for tombstones.
    pub(crate) fn review(&mut self, is_up: impl Fn(NodeId) -> bool, has_room: bool) {
        let up = self.nodes.iter().filter(|(node, _)| is_up(**node));
        self.cluster = up.map(|(_, it)| *it).max().unwrap_or_default();
        self.has_room = has_room;
    }

    pub(crate) fn are_recorded(&self, now: Instant) -> bool {
        self.cluster == Archival::Active && self.has_room && !self.is_paused(now)
    }

    /// Pauses recording on all nodes after a large delete was skipped.
    ///
    /// Otherwise small deletes would keep rewriting the keys that large ones read, and force those to take locks. The pause lasts
    /// for the margin of the report, during which `undo` already requires `--restore-unconfirmed`.
    pub(crate) fn pause(&mut self, now: Instant) {
        if self.cluster >= Archival::Active {
            self.paused_at = Some(now);
        }
    }

    fn is_paused(&self, now: Instant) -> bool {
        self.paused_at.is_some_and(|at| now < at + SKIPPED_DELETES_MARGIN)
    }

    /// Returns whether the reply must wait for a report. It does not while reports fail, because that would stall every delete.
    fn note_skip(&mut self, now: Instant) -> bool {
        if self.cluster == Archival::Never {
            return false;
        }
        let latest = self.open.or(self.last.map(|it| it.began));
        self.needs_report |= latest.is_none_or(|began| now >= began + RENEWAL);
        self.last.is_none_or(|it| it.is_stored && now >= it.began + COVER)
    }

    pub(crate) fn is_report_due(&self, now: Instant) -> bool {
        self.needs_report
            && self.open.is_none()
            && self.last.is_none_or(|it| now >= it.began + RENEWAL)
    }

    pub(crate) const fn begin_report(&mut self, now: Instant) {
        self.needs_report = false;
        self.open = Some(now);
    }

    pub(crate) fn end_report(&mut self, is_stored: bool) {
        self.last = self.open.take().map(|began| Report { began, is_stored });
        self.needs_report |= !is_stored;
    }
}

impl Context<'_> {
    /// Notes that a delete was not recorded. Call this before replying, so that the reply can wait until the report is durable.
    pub(crate) fn note_skipped_delete(&mut self) {
        if self.absent_deletes.note_skip(self.now.instant) {
            self.routing.hold_results();
        }
    }
}

/// Records or skips the deletes of absent keys in one evaluation.
#[derive(Debug, Default)]
pub(crate) struct DeleteRecorder {
    records: bool,
    has_skipped: Cell<bool>,
    has_skipped_large: Cell<bool>,
}

impl DeleteRecorder {
    pub(crate) const fn new(records: bool) -> Self {
        Self { records, has_skipped: Cell::new(false), has_skipped_large: Cell::new(false) }
    }

    pub(crate) const fn is_recording(&self) -> bool {
        self.records
    }

    /// The record to write for a key that has been absent since `last_change`; `None` if the delete is skipped.
    pub(crate) fn record(&self, version: Version, last_change: Option<Version>) -> Option<Record> {
        if !self.records {
            self.has_skipped.set(true);
            return None;
        }
        let never = Version::buried(Timestamp::ZERO);
        Some(Record::repeated_delete(version, last_change.unwrap_or(never)))
    }

    /// Skips deletes that are too many or too large for their transaction.
    pub(crate) fn skip_large(&self) {
        self.has_skipped.set(true);
        self.has_skipped_large.set(true);
    }

    pub(crate) const fn has_skipped_large(&self) -> bool {
        self.has_skipped_large.get()
    }

    pub(crate) const fn has_skipped(&self) -> bool {
        self.has_skipped.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{id, origin};

    #[test]
    fn deletes_are_recorded_while_a_node_that_is_up_has_a_follower_and_all_have_room() {
        let mut deletes = AbsentDeletes::default();
        deletes.announce(id("n1"), Archival::Lapsed);
        deletes.announce(id("n2"), Archival::Active);
        for (is_n2_up, has_room, expected) in
            [(true, true, true), (true, false, false), (false, true, false)]
        {
            deletes.review(|node| is_n2_up || node == id("n1"), has_room);
            assert_eq!(deletes.are_recorded(origin()), expected);
        }
    }

    #[test]
    fn a_large_delete_pauses_recording_on_its_node_and_on_the_peers() {
        let start = origin();
        let [mut own, mut peer] = ["n1", "n2"].map(|node| {
            let mut deletes = AbsentDeletes::default();
            deletes.announce(id(node), Archival::Active);
            deletes.review(|_| true, true);
            deletes
        });
        own.pause(start);
        for (now, expected) in [(start, false), (start + SKIPPED_DELETES_MARGIN, true)] {
            peer.announce(id("n1"), own.announcement(id("n1"), now));
            peer.review(|_| true, true);
            assert_eq!([own.are_recorded(now), peer.are_recorded(now)], [expected; 2]);
        }
    }

    #[test]
    fn only_a_skip_that_no_report_covers_waits_and_not_while_reports_fail() {
        let start = origin();
        let mut deletes = AbsentDeletes::default();
        assert!(!deletes.note_skip(start) && !deletes.is_report_due(start));
        deletes.announce(id("n1"), Archival::Lapsed);
        deletes.review(|_| true, true);

        assert!(deletes.note_skip(start) && deletes.is_report_due(start));
        deletes.begin_report(start);
        assert!(deletes.note_skip(start) && !deletes.is_report_due(start));
        deletes.end_report(true);
        assert!(!deletes.note_skip(start) && !deletes.is_report_due(start + COVER));
        assert!(!deletes.note_skip(start + RENEWAL) && deletes.is_report_due(start + RENEWAL));

        let later = start + COVER;
        assert!(deletes.note_skip(later));
        deletes.begin_report(later);
        deletes.end_report(false);
        assert_eq!([later, later + RENEWAL].map(|at| deletes.is_report_due(at)), [false, true]);
        assert!(!deletes.note_skip(later + COVER));
    }
}
