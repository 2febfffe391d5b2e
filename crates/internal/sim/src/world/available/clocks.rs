//! Decides whether the clocks of the nodes explain a failure.

use quorate_node::ClockStatus;

use super::{Request, World};
use crate::{exceptions::Clocks, world::clocks::NOTICED_WITHIN_US};

/// Smaller changes of a clock are not recorded.
const RESOLUTION_MS: i64 = 50;
/// How far a node's reading of a peer's clock may be off, because of the round trip and the resolution.
const READING_ERROR_MS: i64 = 500;

/// The clocks of one node over time.
#[derive(Debug, Default)]
pub(super) struct ClockReadings(Vec<Reading>);

/// How far each clock of a node was ahead of the true time.
#[derive(Clone, Copy, Debug)]
struct Reading {
    until_us: u64,
    wall_ms: i64,
    /// The time by which it accepts versions.
    time_ms: i64,
    version_ms: i64,
}

impl ClockReadings {
    pub(super) fn observe(&mut self, status: ClockStatus, true_ms: u64, now_us: u64) {
        let [wall_ms, time_ms, version_ms] = [status.wall_ms, status.time_ms, status.version_ms]
            .map(|it| it.wrapping_sub(true_ms).cast_signed());
        let is_same = |last: &&mut Reading| {
            [last.wall_ms - wall_ms, last.time_ms - time_ms, last.version_ms - version_ms]
                .iter()
                .all(|it| it.abs() < RESOLUTION_MS)
        };
        match self.0.last_mut().filter(is_same) {
            Some(last) => last.until_us = now_us,
            None => self.0.push(Reading { until_us: now_us, wall_ms, time_ms, version_ms }),
        }
    }
}

impl World {
    /// Whether any two wall clocks have differed by more than half of `max_clock_skew_ms`, which nodes ignore.
    pub(crate) fn has_had_clock_skew(&self) -> bool {
        let clocks = self.clock_history();
        clocks.ahead_us.0.abs_diff(clocks.ahead_us.1) > clocks.max_skew_us / 2
    }

    pub(super) fn clocks_during(&self, request: &Request) -> Clocks {
        let since_us = request.start_us.saturating_sub(NOTICED_WITHIN_US);
        let nodes = self.nodes_of(request);
        let rejects = self.rejects_versions_of(request);
        let (healthy, faulty): (Vec<_>, Vec<_>) = (0..self.nodes())
            .filter(|it| *it != request.node)
            .partition(|it| self.are_connected(request.node, *it, request.since_us()));
        let lacks_majority = healthy.len() < self.epoch(request.epoch).members().len() / 2;
        let is_dialled = |it: &usize| self.network.dialled(request.node, *it).is_some();
        let activity = request.key.as_ref().and_then(|it| self.availability.keys.get(it));
        Clocks {
            are_versions_ahead: rejects(request.node)
                || self.healthy_quorum(request, &rejects).is_none(),
            is_any_node_behind: nodes.iter().any(|it| rejects(*it)),
            is_fallback_behind: healthy.iter().any(|it| !nodes.contains(it) && rejects(*it)),
            needs_unix_time: activity.is_some_and(|it| it.needs_unix_time),
            is_time_disputed: self.has_had_clock_skew() && !self.knows_unix_time(request, since_us),
            awaits_clock: healthy.is_empty() || (lacks_majority && faulty.iter().any(is_dialled)),
        }
    }

    /// Returns a test for whether the versions that a request can meet are too far ahead for a node.
    pub(super) fn rejects_versions_of(&self, request: &Request) -> impl Fn(usize) -> bool {
        let since_us = request.start_us.saturating_sub(NOTICED_WITHIN_US);
        // A fallback can have a hint for the key.
        let may_use_fallbacks = request.is_write && request.quorum.sloppy();
        let nodes =
            if may_use_fallbacks { (0..self.nodes()).collect() } else { self.nodes_of(request) };
        let versions =
            nodes.into_iter().filter_map(|it| self.range(it, |it| it.version_ms, since_us));
        let highest_ms = versions.map(|(_, most)| most).max().unwrap_or(i64::MIN);
        move |node| self.rejects_version(node, highest_ms, since_us)
    }

    /// Whether the recent versions of a node are too far ahead for any node.
    pub(super) fn has_rejected_versions(&self, node: usize) -> bool {
        let since_us = self.now_us.saturating_sub(NOTICED_WITHIN_US);
        self.range(node, |it| it.version_ms, since_us).is_some_and(|(_, version_ms)| {
            (0..self.nodes()).any(|it| self.rejects_version(it, version_ms, since_us))
        })
    }

    fn rejects_version(&self, node: usize, version_ms: i64, since_us: u64) -> bool {
        let time = self.range(node, |it| it.time_ms, since_us);
        time.is_some_and(|(least, _)| version_ms > least + self.safe_skew_ms())
            && self.has_had_clock_skew()
    }

    /// Whether the wall clock of a request's node has been steady, and that node has reached a majority whose clocks agree.
    fn knows_unix_time(&self, request: &Request, since_us: u64) -> bool {
        let wall = |node| self.range(node, |it| it.wall_ms, since_us);
        let has_majority = |epoch| {
            let members = self.epoch(epoch).members();
            let reached = members.iter().filter_map(|it| self.number_of(*it));
            let reached =
                reached.filter(|it| self.are_connected(request.node, *it, request.since_us()));
            let clocks: Vec<(i64, i64)> = reached.filter_map(wall).collect();
            clocks.iter().any(|&(from, _)| {
                let agrees = |it: &&(i64, i64)| from <= it.0 && it.1 <= from + self.safe_skew_ms();
                clocks.iter().filter(agrees).count() > members.len() / 2
            })
        };
        wall(request.node).is_some_and(|(least, most)| most - least <= self.safe_skew_ms() / 2)
            && self.epochs_from(request.epoch).all(has_majority)
    }

    /// The largest difference of two clocks that no node can take for more than `max_clock_skew_ms`.
    const fn safe_skew_ms(&self) -> i64 {
        self.options.node.max_clock_skew_ms.cast_signed() - READING_ERROR_MS
    }

    /// The lowest and the highest reading of a node's clock since `since_us`; `None` if it has not run since.
    fn range(&self, node: usize, clock: fn(&Reading) -> i64, since_us: u64) -> Option<(i64, i64)> {
        let readings = self.availability.nodes.get(&node)?.clock.0.iter().rev();
        let readings = readings.take_while(|it| it.until_us >= since_us).map(clock);
        readings.clone().min().zip(readings.max())
    }
}
