//! Tracks wrong clocks, and checks that no version is further ahead than they allow.

use std::time::Duration;

use quorate_node::Command;
use quorate_record::{Record, Timestamp};

use super::{World, name};
use crate::{
    clock::START_MS, exceptions::stores::OnlyOwner, expiries::ClockHistory, machine::Machine,
};

/// After a restart, a node may resume from its clock's persisted ceiling, which is at most this far ahead of the
/// versions that it has issued.
const MAX_CEILING_LEAD_US: i64 = 3_000_000;

/// A node that takes its time from stored versions, because its wall clock is behind, follows a single node at most
/// this far ahead.
const MAX_RESTART_US: i64 = 600_000_000;

/// If versions are at most this far ahead, beyond the allowed clock skew, real time catches up with them before
/// replicas must converge.
const MAX_LEAD_MS: u64 = 20_000;
/// How long real time takes to catch up with versions that are [`MAX_LEAD_MS`] ahead.
pub(crate) const CATCH_UP: Duration = Duration::from_millis(MAX_LEAD_MS);

/// A clock that is further off than this is wrong.
const RIGHT_WITHIN_US: u64 = 30_000_000;
/// How long nodes may take to notice that the clock of a peer was set, or that the peer is down.
pub(super) const NOTICED_WITHIN_US: u64 = 4_000_000;

impl World {
    /// The true time, in milliseconds since the Unix epoch.
    pub(crate) fn true_ms(&self) -> u64 {
        START_MS + self.now_us / 1_000
    }

    /// The true time, as a monotonic clock outside the nodes shows it.
    pub(crate) fn instant(&self) -> std::time::Instant {
        self.origin + self.now()
    }

    /// The earliest of the nodes' clocks, and the latest time that a clock or a version has reached. A server that may have a follower
    /// waits after a restart until its versions are no longer ahead. Simulated nodes start at once.
    pub(crate) fn clock_range_ms(&self) -> (u64, u64) {
        let nodes = || 0..self.nodes();
        let versions_ms =
            nodes().filter_map(|it| Some(self.node(it)?.clock(self.now_at(it)).version_ms));
        let walls_ms = || nodes().map(|it| self.wall_ms(it));
        (walls_ms().min().unwrap_or(0), walls_ms().chain(versions_ms).max().unwrap_or(0))
    }

    pub(crate) fn clock_history(&self) -> ClockHistory {
        let least = self.machines.iter().map(|machine| machine.least_ahead_us).min();
        let most = self.machines.iter().map(|machine| machine.most_ahead_us).max();
        let mut outages_us = [&self.clock_outages_us[..], &self.lone_clocks_us].concat();
        outages_us.sort_by_key(|it| it.start);
        ClockHistory {
            ahead_us: (least.unwrap_or(0), most.unwrap_or(0)),
            outages_us,
            max_skew_us: self.options.node.max_clock_skew_ms * 1_000,
        }
    }

    /// Starts or ends a clock outage after a clock was set. An outage starts when a majority of clocks is wrong, and
    /// lasts until all are right: a node whose clock is still wrong may remember that its peers agreed with it, and be
    /// cut off from them.
    pub(super) fn note_clock_outage(&mut self) {
        let is_right = |node: &usize| self.clock_ahead_us(*node).unsigned_abs() <= RIGHT_WITHIN_US;
        let nodes = self.nodes();
        let right = (0..self.nodes()).filter(is_right).count();
        match self.clock_outages_us.last_mut().filter(|outage| outage.end == u64::MAX) {
            Some(outage) if right == nodes => outage.end = self.now_us + NOTICED_WITHIN_US,
            None if right <= nodes / 2 => self.clock_outages_us.push(self.now_us..u64::MAX),
            _ => {}
        }
    }

    /// Treats the time since `since_us` as a clock outage if `node`, a key's only owner, has a wrong clock and no peer to correct it (P3).
    pub(super) fn note_lone_clock(&mut self, node: usize, since_us: u64) {
        let owner = OnlyOwner {
            has_wrong_clock: self.clock_ahead_us(node).unsigned_abs() > RIGHT_WITHIN_US,
            has_peer: (0..self.nodes())
                .any(|it| it != node && self.are_connected(node, it, since_us)),
        };
        if let Some(exception) = owner.exception() {
            self.coverage.count(exception.name());
            self.lone_clocks_us.push(since_us..self.now_us);
        }
    }

    /// Records the offset of a clock when its node reads it.
    pub(super) fn note_clock(&mut self, node: usize) {
        let ahead_us = self.clock_ahead_us(node);
        let machine = &mut self.machines[node];
        machine.most_ahead_us = machine.most_ahead_us.max(ahead_us);
        machine.least_ahead_us = machine.least_ahead_us.min(ahead_us);
    }

    /// Checks that a replica stores no version that is too far in the future. The limit is the allowed clock skew above
    /// the furthest that its own clock, or a majority of clocks, has ever been ahead. A single wrong clock therefore
    /// cannot advance another node that relies on its wall clock.
    pub(super) fn check_skew(&mut self, node: usize, record: &Record) {
        let latest_us = self.machines.iter().map(|it| it.most_ahead_us).max().unwrap_or(0);
        let max_skew_us = (self.options.node.max_clock_skew_ms * 1_000).cast_signed();
        let shown_by = |machine: &Machine| {
            // A node whose clock was far behind takes its time from the versions stored on its own and its peers'
            // disks.
            let was_behind = machine.least_ahead_us < -max_skew_us / 2;
            let followed_us = if was_behind { latest_us.min(MAX_RESTART_US) } else { i64::MIN };
            machine.most_ahead_us.max(followed_us)
        };
        let mut shown: Vec<i64> = self.machines.iter().map(shown_by).collect();
        let own = shown[node];
        shown.sort_unstable_by(|a, b| b.cmp(a));
        let majority = shown[self.machines.len() / 2];
        let ahead_us = majority.max(own).max(self.declared_ahead_us).max(0);
        let restarts: u64 = self.machines.iter().map(|machine| machine.life).sum();
        let mut slack_us = MAX_CEILING_LEAD_US.saturating_mul(restarts.cast_signed());
        if ahead_us > MAX_CEILING_LEAD_US {
            slack_us += MAX_RESTART_US;
        }
        let shown_us = self.now_us.saturating_add_signed(ahead_us + slack_us);
        let limit_ms = START_MS + shown_us / 1_000 + self.options.node.max_clock_skew_ms;
        if record.version.timestamp.wall_ms() > limit_ms {
            let node = name(node);
            let version = record.version;
            self.breaks(format!("[skew] {node} stores {version}, which is too far ahead"));
        }
    }

    /// Declares the time, as an operator would, if only a minority of nodes has versions that are far ahead. The others
    /// cannot distinguish those from the versions of a single wrong clock.
    pub(crate) fn declare_time_if_needed(&mut self) {
        let mut reached: Vec<u64> = (0..self.nodes()).map(|node| self.reached_ms(node)).collect();
        reached.sort_unstable_by(|a, b| b.cmp(a));
        let known_ms = reached[self.nodes() / 2].max(START_MS + self.now_us / 1_000);
        let latest_ms = reached[0];
        if latest_ms <= known_ms + self.options.node.max_clock_skew_ms + MAX_LEAD_MS {
            return;
        }
        self.declare_time(latest_ms);
    }

    /// Sends [`Command::DeclareTime`] to all running nodes, and allows them to store versions up to that time.
    pub fn declare_time(&mut self, latest_ms: u64) {
        self.remark(|| format!("an operator declares that versions have reached {latest_ms} ms"));
        self.coverage.count("state: time declared by an operator");
        let ahead_ms = latest_ms.saturating_sub(self.true_ms());
        self.declared_ahead_us = (ahead_ms * 1_000).cast_signed();
        for node in 0..self.nodes() {
            // A node that is down gets the time from its peers.
            let _ = self.execute_now(node, Command::DeclareTime { time_ms: latest_ms });
        }
    }

    /// The time of the greatest version that a running node has issued or holds.
    fn reached_ms(&self, node: usize) -> u64 {
        let records = self.records(node).into_iter().map(|(_, record)| record);
        let hints = self.hints(node).into_iter().map(|hint| hint.record);
        let held = records.chain(hints).map(|record| record.version.timestamp).max();
        let issued_ms = self.node(node).map_or(0, |it| it.clock(self.now_at(node)).version_ms);
        held.unwrap_or(Timestamp::ZERO).wall_ms().max(issued_ms)
    }
}
