//! The faults and rare states that a run reached: a run without violations proves nothing if it reached none.

use std::collections::BTreeMap;

/// The rare states that a few thousand seeds of the default profile must reach.
pub(crate) const RARE: &[&str] = &[
    "state: restart",
    "state: crash between two actions",
    "state: power lost within a turn",
    "state: crash during recovery",
    "state: all nodes down at once",
    "state: torn tail cut",
    "state: log failed",
    "state: start failed",
    "state: write refused by a full disk",
    "state: damage found in a log",
    "state: damage in a log healed by peers",
    "state: damaged record asked of other owners",
    "state: clock 10 s ahead",
    "state: clock 10 s behind",
    "state: version too far ahead refused",
    "state: write refused for the clock",
    "state: write in a second round",
    "state: write acknowledged in its second round",
    "state: second round superseded by a concurrent write",
    "state: write rejected",
    "state: fallback counted for a write",
    "state: fallback counted for a read",
    "state: read hedged",
    "state: several keys read in one message",
    "state: tombstone sent by read repair",
    "state: hint delivered",
    "state: hint expired",
    "state: hint dropped for space",
    "state: hint refused for space",
    "state: hint for a node that holds newer",
    "state: hints written again",
    "state: one-way partition during handoff",
    "state: record moved by anti-entropy",
    "state: exchange aborted",
    "state: snapshot made",
    "state: corrupt frame caught",
];

/// The coverage name for layout changes that ended in their new layout.
pub(crate) const CHANGES_COMPLETED: &str = "state: layout change completed";

/// The coverage name for key histories that the `cas` checker has searched for a linearization.
pub(crate) const SEARCHES: &str = "cas: histories searched";
/// The coverage name for searches that reached their step limit without a verdict.
pub(crate) const SEARCHES_ABANDONED: &str = "cas: searches abandoned";

/// How often each kind of fault happened and each rare state was reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    /// Increments the counter `what`.
    pub fn count(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Adds `times` to the counter `what`.
    pub fn add(&mut self, what: &'static str, times: u64) {
        if times > 0 {
            *self.0.entry(what).or_default() += times;
        }
    }

    /// Adds the counters of another run.
    pub fn merge(&mut self, other: &Coverage) {
        for (what, times) in &other.0 {
            self.add(what, *times);
        }
    }

    /// The value of the counter `what`; 0 if it was never counted.
    #[must_use]
    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// Checks that the `cas` checker has reached a verdict on at least 99 % of its histories. Meant for the sum of many runs.
    ///
    /// # Errors
    /// A message with the numbers.
    pub fn check_searches(&self) -> Result<(), String> {
        let abandoned = self.of(SEARCHES_ABANDONED);
        let all = self.of(SEARCHES);
        if abandoned * 100 > all {
            return Err(format!(
                "[cas] {abandoned} of {all} searches were abandoned, more than 1 %"
            ));
        }
        Ok(())
    }

    /// All nonzero counters, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(what, times)| (*what, *times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_one_search_in_a_hundred_may_be_abandoned() {
        let mut coverage = Coverage::default();
        assert_eq!(coverage.check_searches(), Ok(()));
        coverage.add(SEARCHES, 100);
        coverage.count(SEARCHES_ABANDONED);
        assert_eq!(coverage.check_searches(), Ok(()));
        coverage.count(SEARCHES_ABANDONED);
        assert!(coverage.check_searches().is_err());
    }
}
