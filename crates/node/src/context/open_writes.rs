//! The oldest write in the cluster that may still ask for its stored result (`docs/design/rounds.md`).
//!
//! Each node announces the age of its own with every ping. A node that is cut off announces nothing, so its last announcement keeps
//! aging, and results stay for as long as it may return and ask for them. Safety does not depend on this: a result that is dropped
//! too early makes an outcome unknown.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::NodeId;

use crate::timing::MAX_REQUEST_DURATION;

#[derive(Debug, Default)]
pub(crate) struct OpenWrites {
    nodes: BTreeMap<NodeId, Announcement>,
    /// The one with the oldest write.
    oldest: Option<Announcement>,
}

#[derive(Clone, Copy, Debug)]
struct Announcement {
    at: Instant,
    /// Zero if the node had no open write.
    age: Duration,
}

impl Announcement {
    /// An upper bound on the age of the node's oldest open write. Returns `None` if the announcement is older than any request can be.
    fn age_at(self, now: Instant) -> Option<Duration> {
        let silence = now.saturating_duration_since(self.at);
        (silence <= MAX_REQUEST_DURATION).then(|| (self.age + silence).min(MAX_REQUEST_DURATION))
    }
}

impl OpenWrites {
    pub(crate) fn note(&mut self, node: NodeId, age: Duration, now: Instant) {
        self.nodes.insert(node, Announcement { at: now, age });
        self.nodes.retain(|_, it| it.age_at(now).is_some());
        self.oldest = self.nodes.values().copied().max_by_key(|it| it.age_at(now));
    }

    /// No write that is open now is older than this, apart from the delay of a ping.
    pub(crate) fn max_age(&self, now: Instant) -> Duration {
        planted!(OpenCommandsIgnored, return Duration::ZERO);
        self.oldest.and_then(|it| it.age_at(now)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{id, origin};

    #[test]
    fn a_silent_node_counts_until_it_speaks_again_and_for_at_most_a_minute() {
        let seconds = Duration::from_secs;
        let start = origin();
        let mut writes = OpenWrites::default();
        writes.note(id("n2"), seconds(2), start);
        writes.note(id("n3"), seconds(0), start + seconds(1));
        let age_s = |writes: &OpenWrites, at_s| writes.max_age(start + seconds(at_s)).as_secs();
        assert_eq!([1, 10, 59, 61].map(|at_s| age_s(&writes, at_s)), [3, 12, 60, 0]);
        writes.note(id("n2"), seconds(0), start + seconds(10));
        assert_eq!(age_s(&writes, 10), 9);
    }
}
