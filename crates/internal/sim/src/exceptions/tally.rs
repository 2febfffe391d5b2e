//! Limits how much the invariant `available` may skip and excuse over many runs.

use std::fmt;

use super::{CHECKED, Exception, Skip};
use crate::Coverage;

/// The sums of the invariant `available` over some runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    checked: u64,
    skipped: u64,
    excused: u64,
}

/// The limits of a profile. They are meant for 30 seeds or more.
struct Limits {
    min_checked: u64,
    /// Of the requests with a healthy quorum.
    min_checked_percent: u64,
    /// Of the checked requests.
    max_excused_percent: u64,
}

impl Limits {
    fn of(profile: &str) -> Self {
        let usual = Self { min_checked: 100, min_checked_percent: 60, max_excused_percent: 5 };
        match profile {
            "updates" | "redis" | "conditions" | "failover" => {
                Self { min_checked: 300, min_checked_percent: 80, ..usual }
            }
            // These make queues and tables small on purpose.
            "queues" | "tables" | "watches" | "carts" | "counters" | "pipelines-limits"
            | "blocking-limits" => Self { max_excused_percent: 15, ..usual },
            _ => usual,
        }
    }
}

impl Tally {
    /// Reads the sums from the coverage of the runs.
    #[must_use]
    pub fn of(coverage: &Coverage) -> Self {
        let sum = |prefix| -> u64 {
            coverage.iter().filter(|(name, _)| name.starts_with(prefix)).map(|(_, it)| it).sum()
        };
        // A failure that a site has caused shows nothing about the node, so its request counts as skipped.
        let injected = [Exception::InjectedOverload, Exception::InjectedBatchFailure];
        let injected: u64 = injected.iter().map(|it| coverage.of(it.name())).sum();
        Self {
            checked: coverage.of(CHECKED) - injected,
            skipped: sum(Skip::PREFIX) + injected,
            excused: sum(Exception::PREFIX) - injected,
        }
    }

    /// Checks the sums against the limits of the profile with this name.
    ///
    /// # Errors
    /// A message with the limit that is not met.
    pub fn check(&self, profile: &str) -> Result<(), String> {
        let Limits { min_checked, min_checked_percent, max_excused_percent } = Limits::of(profile);
        let what = if self.checked < min_checked {
            format!("checks fewer than {min_checked} requests")
        } else if self.checked * 100 < (self.checked + self.skipped) * min_checked_percent {
            format!("checks less than {min_checked_percent} % of the requests")
        } else if self.excused * 100 > self.checked * max_excused_percent {
            format!("excuses more than {max_excused_percent} % of the checked requests")
        } else {
            return Ok(());
        };
        Err(format!("[available] {profile} {what}: {self}"))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { checked, skipped, excused } = *self;
        let all = checked + skipped;
        let percent = checked * 100 / all.max(1);
        write!(
            f,
            "{checked} of {all} requests with a healthy quorum checked ({percent} %), {excused} excused"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_must_check_enough_requests_and_excuse_few() {
        let passes = |checked, skipped, excused| {
            let mut coverage = Coverage::default();
            coverage.add(CHECKED, checked);
            coverage.add(Skip::ShortTimeout.name(), skipped);
            coverage.add(Exception::SlowScript.name(), excused);
            Tally::of(&coverage).check("updates").is_ok()
        };
        assert!(passes(300, 75, 15));
        assert!(!passes(299, 0, 0) && !passes(300, 76, 0) && !passes(300, 0, 16));
    }
}
