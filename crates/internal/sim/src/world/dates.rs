//! The invariant `dated`: the version that a client gets for a write names a time at which its request was open.
//!
//! Several checkers take the greater version for the later write. This one ties versions to true time, so that those cannot agree
//! with a write that is dated wrongly.
//!
//! The lead of a restarted node's versions counts as a clock error. The invariant is not checked once clocks differ by half of the allowed
//! skew.

use std::ops::Range;

use quorate_node::{Command, ItemResult, Reply, Update};
use quorate_record::Version;

use super::World;
use crate::clock::START_MS;

/// Versions count whole milliseconds.
const RESOLUTION_US: i64 = 1_000;
/// An update of one key may be dated this much before its start (`docs/design/rounds.md`).
pub(crate) const UPDATE_BACKDATING_US: u64 = 1_000_000;

/// The times at which nodes have started, each with how far ahead of true time its versions have resumed.
///
/// A server waits until that lead is gone. A simulated node does not, so its peers take it for a fast clock, and keep up with it in races.
#[derive(Debug, Default)]
pub(super) struct Restarts(Vec<(u64, i64)>);

impl World {
    pub(super) fn note_restart(&mut self, node: usize) {
        let resumed_ms = self.node(node).map_or(0, |it| it.clock(self.now_at(node)).version_ms);
        self.restarts.0.push((self.now_us, since_start_us(resumed_ms) - self.now_us.cast_signed()));
    }

    /// The times that the nodes' clocks can have shown during a request; `None` if they differ so much that nodes correct them.
    pub(crate) fn shown_during(&self, during_us: Range<u64>) -> Option<Range<i64>> {
        let least_us = self.machines.iter().map(|it| it.least_ahead_us).min()?;
        let most_us = self.machines.iter().map(|it| it.most_ahead_us).max()?;
        let restarts = self.restarts.0.iter().filter(|(at_us, _)| *at_us <= during_us.end);
        let start = during_us.start.cast_signed() + least_us - RESOLUTION_US;
        let end = during_us.end.cast_signed() + restarts.map(|it| it.1).fold(most_us, i64::max);
        let is_close =
            most_us.abs_diff(least_us) <= self.options.node.max_clock_skew_ms * 1_000 / 2;
        (is_close && self.declared_ahead_us <= 0).then_some(start..end + RESOLUTION_US)
    }

    /// The earliest true time that a command which arrives now may be dated with.
    pub(super) fn earliest_date_us(&self, command: &Command) -> u64 {
        let Command::Update(update) = command else { return self.now_us };
        let is_set_or_del = |it: &quorate_redis::Command| matches!(it.spec().name(), "set" | "del");
        match &update.update {
            Update::Redis(operation) if operation.commands().iter().any(is_set_or_del) => {
                self.now_us
            }
            _ => self.now_us.saturating_sub(UPDATE_BACKDATING_US),
        }
    }

    pub(super) fn check_date(&mut self, request: u64, earliest_us: u64, reply: &Reply) {
        let Some(version) = written_version(reply) else { return };
        let Some(shown_us) = self.shown_during(earliest_us..self.now_us) else { return };
        let date_us = since_start_us(version.timestamp.wall_ms());
        if !(shown_us.start..=shown_us.end).contains(&date_us) {
            self.breaks(format!(
                "[dated] #{request} gets {version}, of {date_us} µs, during {shown_us:?}"
            ));
        }
    }
}

fn since_start_us(unix_ms: u64) -> i64 {
    (unix_ms.cast_signed() - START_MS.cast_signed()).saturating_mul(1_000)
}

fn written_version(reply: &Reply) -> Option<Version> {
    match reply {
        Reply::Written(written) => Some(written.receipt.version),
        Reply::Updated(updated) => Some(updated.written.receipt.version),
        Reply::Redis(reply) => reply.written,
        Reply::Committed(results) => results.iter().find_map(|result| match result {
            ItemResult::Written { version, .. } => Some(*version),
            _ => None,
        }),
        _ => None,
    }
}
