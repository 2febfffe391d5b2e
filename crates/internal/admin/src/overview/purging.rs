//! Explains why deleted and expired keys are not purged.

use std::time::{Duration, Instant};

use quorate_client::internal::{Warning, WarningKind};
use quorate_node::{Usage, internal::PurgeDelay};
use quorate_record::NodeId;

use super::{rounded, warnings::warning};
use crate::{held_hints, pages::View};

/// Purging stops briefly whenever a node restarts.
const MAX_STALL: Duration = Duration::from_secs(10);
/// A round can take this long without a fault, if replicas have much to repair.
const MAX_ROUND: Duration = Duration::from_mins(2);
const MAX_FORECAST: Duration = Duration::from_hours(30 * 24);

/// The reason why purging has stopped or lags.
pub(crate) struct PurgeObstacle {
    node: NodeId,
    pub(crate) text: String,
    /// Whether it is worse than the delays of a healthy cluster.
    needs_operator: bool,
}

/// The last sample at which purge rounds could not start. The stall until then is no fault of the rounds.
#[derive(Debug, Default)]
pub(super) struct LastPause(Option<Instant>);

impl LastPause {
    pub(super) fn sample(&mut self, is_paused: bool, now: Instant) {
        self.0 = is_paused.then_some(now).or(self.0);
    }

    /// The part of a stall in which rounds could run.
    fn stall_of_rounds(&self, stalled_for: Duration, now: Instant) -> Duration {
        self.0.map_or(stalled_for, |at| stalled_for.min(now.saturating_duration_since(at)))
    }
}

/// How this node's memory for keys has grown since purging stopped.
#[derive(Debug, Default)]
pub(super) struct Growth {
    start: Option<(Instant, u64)>,
    /// Until the memory is full, if that happens within a month.
    time_left: Option<Duration>,
}

impl Growth {
    /// `usage` is `None` while purging works.
    pub(super) fn sample(&mut self, usage: Option<&Usage>, now: Instant) {
        let Some(usage) = usage else { return *self = Self::default() };
        let (since, start_bytes) = *self.start.get_or_insert((now, usage.key_memory_bytes));
        let grown_bytes = usage.key_memory_bytes.saturating_sub(start_bytes);
        let free_bytes =
            usage.max_key_memory_bytes.and_then(|it| it.checked_sub(usage.key_memory_bytes));
        let seconds =
            free_bytes.map(|it| (now - since).as_secs_f64() * it as f64 / grown_bytes as f64);
        let time_left = seconds.and_then(|it| Duration::try_from_secs_f64(it).ok());
        self.time_left = time_left.filter(|it| *it <= MAX_FORECAST);
    }
}

impl View<'_> {
    pub(crate) fn own_usage(&self) -> Usage {
        self.node.usages(self.now).remove(&self.node.writer().node).unwrap_or_default()
    }

    /// How long purging has stopped; zero if there is nothing to purge.
    pub(crate) fn purge_stall(&self) -> Duration {
        let stalled_for = self.node.purge_stalled_for(self.now);
        if !stalled_for.is_zero() && self.has_purge_backlog() {
            stalled_for
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn purge_warning(&self) -> Option<Warning> {
        let obstacle = self.purge_obstacle().filter(|it| it.needs_operator)?;
        let forecast = self.observed.samples().growth.time_left.map(|it| {
            format!(
                " At this rate, {} runs out of memory for new keys in {}.",
                self.node.writer().node,
                rounded(it)
            )
        });
        Some(warning(
            WarningKind::PurgeStalled,
            obstacle.node,
            obstacle.text + &forecast.unwrap_or_default(),
        ))
    }

    /// `None` if nothing holds purging back, or if there is nothing to purge.
    pub(crate) fn purge_obstacle(&self) -> Option<PurgeObstacle> {
        let stalled_for = self.node.purge_stalled_for(self.now);
        let obstacle = match self.reason_for_no_rounds() {
            Some((node, cause)) => stopped(node, &cause, stalled_for > MAX_STALL),
            None => {
                let now = self.now.instant;
                let stalled_for =
                    self.observed.samples().last_pause.stall_of_rounds(stalled_for, now);
                self.obstacle_of_rounds(stalled_for)?
            }
        };
        self.has_purge_backlog().then_some(obstacle)
    }

    fn has_purge_backlog(&self) -> bool {
        let store = self.data_dir.store();
        store.tombstones() > 0 || store.has_expired(self.node.unix_ms(self.now))
    }

    pub(super) fn reason_for_no_rounds(&self) -> Option<(NodeId, String)> {
        let own = self.node.writer().node;
        let missing = self.node.horizon().held_back_by;
        if self.node.is_changing_layout() {
            return Some((own, "until the layout change ends".to_owned()));
        }
        if let Some(&node) = missing.iter().find(|node| self.reachable().all(|it| it != **node)) {
            let cause = format!(
                "because {node} is down. Start it, or suspend it with `quorate layout suspend {node}` or the setting suspend_after_s"
            );
            return Some((node, cause));
        }
        let rebuilt = self.node.recovery().map(|_| own).or(missing.first().copied());
        rebuilt.map(|node| (node, format!("until {node} is rebuilt")))
    }

    fn obstacle_of_rounds(&self, stalled_for: Duration) -> Option<PurgeObstacle> {
        let own = self.node.writer().node;
        let is_short = self.node.is_space_short();
        let is_overdue = |time| time > if is_short { MAX_STALL } else { MAX_ROUND };
        Some(match self.node.purge_delay(self.now) {
            Some(PurgeDelay::Hints { target, age }) => {
                let held = if held_hints::is_node(target) {
format!("hints to {target}")
} else {
"pending writes".to_owned()
};
                let cause =
                    format!("because {own} has not delivered its {held}. See /debug/hints on {own}");
                stopped(own, &cause, is_overdue(age))
            }
            Some(PurgeDelay::Watch) if !is_overdue(stalled_for) => PurgeObstacle {
                node: own,
                text: "Deleted and expired keys are kept for 7 minutes for a prefix watch, unless space runs short.".to_owned(),
                needs_operator: false,
            },
            Some(PurgeDelay::OldReport(node)) => {
                let cause = format!("because {node} keeps them for its hints or for a prefix watch. See its /admin/status");
                stopped(node, &cause, is_short || is_overdue(stalled_for))
            }
            Some(PurgeDelay::NoReport(node)) => {
                let cause = format!("because {node} does not confirm its write floor. See its log");
                stopped(node, &cause, is_overdue(stalled_for))
            }
            Some(PurgeDelay::Exchange(peer)) if stalled_for > MAX_STALL => {
                let cause = format!("on {own}, because its anti-entropy with {peer} does not finish. See its /debug/ae");
                stopped(own, &cause, is_overdue(stalled_for))
            }
            _ if stalled_for > MAX_ROUND => {
                let cause = format!("on {own}, because its rounds do not finish. See its log and its /debug/ae");
                stopped(own, &cause, true)
            }
            _ => return None,
        })
    }
}

fn stopped(node: NodeId, cause: &str, needs_operator: bool) -> PurgeObstacle {
    let text = format!("Purging of deleted and expired keys has stopped {cause}.");
    PurgeObstacle { node, text, needs_operator }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_not_blamed_for_the_time_in_which_a_node_was_down() {
        let mut pause = LastPause::default();
        let start = quorate_runtime::now().instant;
        let samples = [(5, false), (300, true), (301, false), (500, false)];
        let stalls = samples.map(|(seconds, is_paused)| {
            let stalled_for = Duration::from_secs(seconds);
            pause.sample(is_paused, start + stalled_for);
            pause.stall_of_rounds(stalled_for, start + stalled_for).as_secs()
        });
        assert_eq!(stalls, [5, 0, 1, 200]);
    }

    #[test]
    fn the_time_left_follows_from_the_growth_since_purging_stopped() {
        let mut growth = Growth::default();
        let start = quorate_runtime::now().instant;
        let mut sample = |seconds, bytes: Option<u64>| {
            let usage = bytes.map(|bytes| Usage {
                key_memory_bytes: bytes,
                max_key_memory_bytes: Some(1_000),
                ..Usage::default()
            });
            growth.sample(usage.as_ref(), start + Duration::from_secs(seconds));
            growth.time_left.map(|it| it.as_secs())
        };
        let samples =
            [(0, Some(100)), (10, Some(100)), (20, Some(200)), (30, None), (40, Some(300))];
        assert_eq!(
            samples.map(|(at, bytes)| sample(at, bytes)),
            [None, None, Some(160), None, None]
        );
    }
}
