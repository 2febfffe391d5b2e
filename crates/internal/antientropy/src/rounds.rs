//! Scheduling and statistics of anti-entropy exchanges.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::{ExchangeOutcome, Summary};

/// The result of one exchange, as its driver reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeReport {
    /// The summary of the exchange.
    pub summary: Summary,
    /// Bytes of all messages sent for it.
    pub bytes_sent: u64,
    /// Bytes of all messages received for it.
    pub bytes_received: u64,
    /// The reason if it was aborted.
    pub error: Option<String>,
}

/// Statistics of anti-entropy exchanges. The `last_*` fields describe the most recently finished
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoundsStats<I> {
    /// How many exchanges have ended.
    pub exchanges: u64,
    /// The peer of the last exchange.
    pub last_peer: Option<I>,
    /// When the last exchange ended, in milliseconds since the Unix epoch.
    pub last_run_ms: Option<u64>,
    /// The duration of the last exchange.
    pub last_took: Duration,
    /// Records compared in the last exchange.
    pub last_compared: u64,
    /// Records pulled in the last exchange.
    pub last_pulled: u64,
    /// Records pushed in the last exchange.
    pub last_pushed: u64,
    /// Records compared so far.
    pub total_compared: u64,
    /// Records pulled so far.
    pub total_pulled: u64,
    /// Records pushed so far.
    pub total_pushed: u64,
    /// Bytes sent so far.
    pub total_bytes_sent: u64,
    /// Bytes received so far.
    pub total_bytes_received: u64,
    /// The total number of spans whose digests differed although their listings were equal; see
    /// [`Summary::unexplained`].
    pub total_unexplained: u64,
    /// Exchanges that were aborted.
    pub total_errors: u64,
    /// The reason for the latest abort.
    pub last_error: Option<String>,
}

/// The default limit on concurrent exchanges, each with a different peer.
const MAX_RUNNING: usize = 8;

/// If an exchange transfers more records than this, the next one with that peer is scheduled early.
/// The threshold is above zero because, under load, in-flight writes always make a few records
/// differ.
const MANY_RECORDS: usize = 64;

/// Schedules anti-entropy exchanges with the peers in round-robin order, at most one at a time per
/// peer. It remembers the token at which to resume with each peer.
#[derive(Clone, Debug)]
pub struct Rounds<I> {
    interval: Duration,
    max_running: usize,
    next_at: Instant,
    last_turn: Option<I>,
    /// Peers that do not wait for their turn, with the time from which their exchange may start.
    prioritised: BTreeMap<I, Instant>,
    /// The running exchanges, with their start.
    running: BTreeMap<I, Instant>,
    resume_at: BTreeMap<I, u64>,
    stats: RoundsStats<I>,
}

impl<I: Copy + Ord + Debug> Rounds<I> {
    /// Starts one exchange every `interval`, the first one after one interval.
    ///
    /// # Panics
    /// If `interval` is zero.
    #[must_use]
    pub fn new(interval: Duration, now: Instant) -> Self {
        assert!(!interval.is_zero(), "the interval is zero");
        let stats = RoundsStats {
            exchanges: 0,
            last_peer: None,
            last_run_ms: None,
            last_took: Duration::ZERO,
            last_compared: 0,
            last_pulled: 0,
            last_pushed: 0,
            total_compared: 0,
            total_pulled: 0,
            total_pushed: 0,
            total_bytes_sent: 0,
            total_bytes_received: 0,
            total_unexplained: 0,
            total_errors: 0,
            last_error: None,
        };
        let next_at = now + interval;
        Self {
            interval,
            max_running: MAX_RUNNING,
            next_at,
            last_turn: None,
            prioritised: BTreeMap::new(),
            running: BTreeMap::new(),
            resume_at: BTreeMap::new(),
            stats,
        }
    }

    /// Sets the limit on concurrent exchanges. The default is 8, and the minimum is 1.
    pub fn set_max_running(&mut self, limit: usize) {
        self.max_running = limit.max(1);
    }

    /// Begins the next exchange if one is due. Returns the peer and, if there was an earlier
    /// exchange with it, the token to [start](crate::SketchExchange::start) at. Call this until it
    /// returns `None`, and report the end of each exchange with [`finish`](Self::finish).
    ///
    /// `peers` are the peers that are up and share ranges with this node. They take turns in id
    /// order; a peer that is not in `peers` when its turn comes is skipped.
    pub fn begin(
        &mut self,
        peers: impl IntoIterator<Item = I>,
        now: Instant,
    ) -> Option<(I, Option<u64>)> {
        let is_due = self.next_wake().is_some_and(|at| at <= now);
        if !is_due {
            return None;
        }
        let idle = peers.into_iter().filter(|peer| !self.running.contains_key(peer));
        let idle: Vec<I> = idle.collect();
        let mut due = self.prioritised.iter().filter(|(_, at)| **at <= now).map(|(peer, _)| *peer);
        let peer = if let Some(peer) = due.find(|peer| idle.contains(peer)) {
            peer
        } else {
            // A prioritised peer that is not available waits for one interval.
            let later = now + self.interval;
            self.prioritised.values_mut().filter(|at| **at <= now).for_each(|at| *at = later);
            if now < self.next_at {
                return None;
            }
            self.next_at = later;
            let peer = idle.into_iter().min_by_key(|&peer| (Some(peer) <= self.last_turn, peer))?;
            self.last_turn = Some(peer);
            peer
        };
        self.prioritised.remove(&peer);
        self.running.insert(peer, now);
        Some((peer, self.resume_at.get(&peer).copied()))
    }

    /// Prioritises `peer`: the next exchange with it begins at `at` without waiting for its turn.
    pub fn hurry(&mut self, peer: I, at: Instant) {
        let due = self.prioritised.entry(peer).or_insert(at);
        *due = at.min(*due);
    }

    /// Reports the end of the exchange with `peer`. `wall_ms` is the time in milliseconds since the
    /// Unix epoch. Has no effect if none is running.
    pub fn finish(&mut self, peer: I, report: ExchangeReport, now: Instant, wall_ms: u64) {
        let Some(started) = self.running.remove(&peer) else { return };
        let ExchangeReport { summary, bytes_sent, bytes_received, error } = report;
        self.resume_at.insert(peer, summary.resume_at);
        if summary.pulled.saturating_add(summary.pushed) > MANY_RECORDS {
            self.hurry(peer, now + self.interval / 4);
        }
        let stats = &mut self.stats;
        stats.exchanges += 1;
        stats.last_peer = Some(peer);
        stats.last_run_ms = Some(wall_ms);
        stats.last_took = now.saturating_duration_since(started);
        stats.last_compared = summary.compared;
        stats.last_pulled = summary.pulled as u64;
        stats.last_pushed = summary.pushed as u64;
        stats.total_compared += stats.last_compared;
        stats.total_pulled += stats.last_pulled;
        stats.total_pushed += stats.last_pushed;
        stats.total_bytes_sent += bytes_sent;
        stats.total_bytes_received += bytes_received;
        stats.total_unexplained += summary.unexplained;
        if summary.outcome == ExchangeOutcome::Aborted {
            stats.total_errors += 1;
            stats.last_error = error;
        }
    }

    /// When to call [`begin`](Self::begin) next; `None` while the limit on concurrent exchanges is
    /// reached.
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        if self.running.len() >= self.max_running {
            return None;
        }
        // A prioritised peer with a running exchange has to wait for its end.
        let idle = self.prioritised.iter().filter(|(peer, _)| !self.running.contains_key(peer));
        idle.map(|(_, at)| *at).chain([self.next_at]).min()
    }

    /// The totals so far.
    #[must_use]
    pub fn stats(&self) -> &RoundsStats<I> {
        &self.stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(1500);

    #[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
    fn origin() -> Instant {
        Instant::now()
    }

    fn report(outcome: ExchangeOutcome, resume_at: u64) -> ExchangeReport {
        let summary = Summary {
            outcome,
            compared: 10,
            pulled: 2,
            pushed: 1,
            resume_at,
            ..Summary::default()
        };
        let error = (outcome == ExchangeOutcome::Aborted).then(|| "peer lost".to_owned());
        ExchangeReport { summary, bytes_sent: 100, bytes_received: 50, error }
    }

    #[test]
    fn peers_take_turns_and_unavailable_ones_are_skipped() {
        let mut now = origin();
        let mut rounds = Rounds::new(INTERVAL, now);
        let mut turn = |peers: &[u8]| {
            now += INTERVAL;
            let (peer, _) = rounds.begin(peers.iter().copied(), now)?;
            rounds.finish(peer, report(ExchangeOutcome::Complete, 0), now, 0);
            Some(peer)
        };
        assert_eq!(turn(&[5, 2, 9]), Some(2));
        assert_eq!(turn(&[2, 5, 9]), Some(5));
        assert_eq!(turn(&[2, 5]), Some(2));
        assert_eq!(turn(&[]), None);
        assert_eq!(turn(&[2, 5, 9]), Some(5));
        assert_eq!(turn(&[2, 5, 9]), Some(9));
        assert_eq!(turn(&[2]), Some(2));
        assert_eq!(turn(&[2]), Some(2));
    }

    #[test]
    fn a_long_exchange_does_not_delay_those_with_other_peers() {
        let start = origin();
        let mut rounds = Rounds::new(INTERVAL, start);
        assert_eq!(rounds.next_wake(), Some(start + INTERVAL));
        assert_eq!(rounds.begin([2, 3], start), None);
        assert_eq!(rounds.begin([2, 3], start + INTERVAL), Some((2, None)));
        assert_eq!(rounds.begin([2, 3], start + INTERVAL), None, "one an interval");
        assert_eq!(rounds.next_wake(), Some(start + INTERVAL * 2));
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 2), Some((3, None)));
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 3), None, "one at a time with each");
        assert_eq!(rounds.next_wake(), Some(start + INTERVAL * 4));
        rounds.finish(2, report(ExchangeOutcome::Complete, 7), start + INTERVAL * 3, 0);
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 4), Some((2, Some(7))));
    }

    #[test]
    fn the_number_of_concurrent_exchanges_is_limited() {
        let start = origin();
        let mut rounds = Rounds::new(INTERVAL, start);
        (0..20).for_each(|peer| rounds.hurry(peer, start));
        let begun = (0..20).filter_map(|_| rounds.begin(0..20, start));
        assert_eq!(begun.count(), MAX_RUNNING);
        assert_eq!(rounds.next_wake(), None);
        rounds.finish(0, report(ExchangeOutcome::Complete, 0), start, 0);
        assert_eq!(rounds.begin(0..20, start), Some((8, None)));

        let mut rounds = Rounds::new(INTERVAL, start);
        rounds.set_max_running(0);
        (0..20).for_each(|peer| rounds.hurry(peer, start));
        assert_eq!((0..20).filter_map(|_| rounds.begin(0..20, start)).count(), 1);
    }

    #[test]
    fn a_prioritised_peer_does_not_wait_for_its_turn() {
        let start = origin();
        let mut rounds = Rounds::new(INTERVAL, start);
        rounds.hurry(3, start + INTERVAL / 2);
        rounds.hurry(3, start + INTERVAL);
        assert_eq!(rounds.next_wake(), Some(start + INTERVAL / 2));
        assert_eq!(rounds.begin([2], start + INTERVAL / 2), None, "peer 3 is not available");
        assert_eq!(rounds.next_wake(), Some(start + INTERVAL), "the next attempt is later");
        assert_eq!(rounds.begin([2, 3], start + INTERVAL), Some((2, None)));
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 3 / 2), Some((3, None)));
        rounds.hurry(3, start);
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 3 / 2), None, "its exchange is running");
        rounds.finish(3, report(ExchangeOutcome::Complete, 0), start + INTERVAL * 3 / 2, 0);
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 3 / 2), Some((3, Some(0))));
    }

    #[test]
    fn after_many_differences_the_next_exchange_comes_early() {
        let start = origin();
        let mut rounds = Rounds::new(INTERVAL, start);
        rounds.begin([2, 3], start + INTERVAL);
        let mut much = report(ExchangeOutcome::Complete, 0);
        much.summary.pulled = 1_000;
        rounds.finish(2, much, start + INTERVAL, 0);
        assert_eq!(rounds.next_wake(), Some(start + INTERVAL + INTERVAL / 4));
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 5 / 4), Some((2, Some(0))));
    }

    #[test]
    fn the_next_exchange_with_a_peer_resumes_where_the_last_one_ended() {
        let start = origin();
        let mut rounds = Rounds::new(INTERVAL, start);
        rounds.begin([2, 3], start + INTERVAL);
        rounds.finish(2, report(ExchangeOutcome::Truncated, 42), start + INTERVAL, 0);
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 2), Some((3, None)));
        rounds.finish(3, report(ExchangeOutcome::Complete, 7), start + INTERVAL * 2, 0);
        assert_eq!(rounds.begin([2, 3], start + INTERVAL * 3), Some((2, Some(42))));
    }

    #[test]
    fn the_statistics_have_totals_and_the_last_error() {
        let start = origin();
        let mut rounds = Rounds::new(INTERVAL, start);
        for (i, outcome) in [(1, ExchangeOutcome::Aborted), (2, ExchangeOutcome::Complete)] {
            rounds.begin([2], start + INTERVAL * i);
            rounds.finish(2, report(outcome, 0), start + INTERVAL * i + INTERVAL, 123);
        }
        rounds.finish(2, report(ExchangeOutcome::Aborted, 0), start, 0);
        let stats = rounds.stats();
        assert_eq!((stats.exchanges, stats.total_errors), (2, 1));
        assert_eq!(stats.last_error.as_deref(), Some("peer lost"));
        assert_eq!((stats.last_run_ms, stats.last_took), (Some(123), INTERVAL));
        assert_eq!((stats.total_compared, stats.total_pulled, stats.total_pushed), (20, 4, 2));
        assert_eq!((stats.total_bytes_sent, stats.total_bytes_received), (200, 100));
    }
}
