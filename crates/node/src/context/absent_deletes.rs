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

    pub(crate) fn archival_of(&self, node: NodeId) -> Archival {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    /// Follows the announcements of the nodes that are up. `has_room` is whether all of them have room for tombstones.
    pub(crate) fn review(&mut self, is_up: impl Fn(NodeId) -> bool, has_room: bool) {
        let up = self.nodes.iter().filter(|(node, _)| is_up(**node));
        self.cluster = up.map(|(_, it)| *it).max().unwrap_or_default();
        self.has_room = has_room;
    }

    pub(crate) fn are_recorded(&self) -> bool {
        self.cluster == Archival::Active && self.has_room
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
}

impl DeleteRecorder {
    pub(crate) const fn new(records: bool) -> Self {
        Self { records, has_skipped: Cell::new(false) }
    }

    pub(crate) const fn is_recording(&self) -> bool {
        self.records
    }

    /// The record to write for a key that has been absent since `last_change`; `None` if the delete is skipped.
    pub(crate) fn record(&self, version: Version, last_change: Option<Version>) -> Option<Record> {
        if !self.records {
            self.skip();
            return None;
        }
        let never = Version::buried(Timestamp::ZERO);
        Some(Record::repeated_delete(version, last_change.unwrap_or(never)))
    }

    pub(crate) fn skip(&self) {
        self.has_skipped.set(true);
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
            assert_eq!(deletes.are_recorded(), expected);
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
