//! Client values that expire, and the times at which they may do so.
//!
//! The checker treats an expiry as a delete that takes effect at some moment within an interval of true time:
//!
//! - If clocks are only slightly off, the interval lasts from when the first clock reaches the expiry time until the
//!   last one does.
//! - In runs with clocks that are far off, it is the end of the TTL, plus or minus `max_clock_skew_ms`. This holds
//!   regardless of what a minority of clocks shows, and of how far versions are ahead of true time.

use std::{collections::BTreeMap, ops::Range};

use quorate_node::Expiry as Requested;
use quorate_record::Key;

use crate::{Fault, Random, Scenario, World, clock::START_MS, network::micros};

/// TTLs for runs with clocks that are far off. Most are longer than the grace period of purges, and some are longer
/// than `max_clock_skew_ms`.
const LONG_TTLS_MS: [u64; 4] = [400, 4_000, 15_000, LONGEST_TTL_MS];
pub(crate) const LONGEST_TTL_MS: u64 = 45_000;

/// When each value expires.
#[derive(Debug, Default)]
pub(crate) struct Expiries(BTreeMap<(Key, u64), Expiry>);

#[derive(Debug)]
enum Expiry {
    /// When the nodes' wall clocks reach this time, in milliseconds since the Unix epoch.
    ByClocks(u64),
    /// `ttl_us` after some moment in `start_us`, in true time.
    ByTrueTime { start_us: Range<u64>, ttl_us: u64 },
}

/// The history of the clocks in a simulation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClockHistory {
    /// The minimum and maximum offset from true time that any clock had when its node read it.
    pub(crate) ahead_us: (i64, i64),
    /// Clock outages: the periods from when a majority of clocks was wrong until nodes could notice the correction.
    /// Expiry times are not checked during an outage.
    pub(crate) outages_us: Vec<Range<u64>>,
    pub(crate) max_skew_us: u64,
}

/// The interval of true time within which nodes may begin to treat a value as expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) from_us: u64,
    pub(crate) to_us: u64,
}

impl ClockHistory {
    /// When nodes may begin to treat a value as expired, if no clock is far off.
    pub(crate) fn span_of(&self, expires_ms: u64) -> Span {
        Expiry::ByClocks(expires_ms).span(self)
    }

    /// The first moment of `during_us` at which a majority of clocks was wrong.
    pub(crate) fn first_outage_us(&self, during_us: Range<u64>) -> Option<u64> {
        let overlaps = |it: &&Range<u64>| it.start <= during_us.end && during_us.start <= it.end;
        self.outages_us.iter().find(overlaps).map(|outage| outage.start.max(during_us.start))
    }
}

impl Expiries {
    /// Draws the expiry of the next value that is sent to `node`. Consumes no random numbers if the scenario has no
    /// expiring values.
    pub(crate) fn draw(
        scenario: &Scenario,
        random: &mut Random,
        world: &World,
        node: usize,
    ) -> Option<Requested> {
        let share = scenario.of(Fault::Expiry);
        if share == 0.0 || !random.chance(share) {
            return None;
        }
        Some(if !scenario.corrects_clocks() {
            Requested::AtMs(world.wall_ms(node) + *random.pick(&[30, 100, 400, 2_000]))
        } else if random.chance(0.75) {
            Requested::AfterMs(*random.pick(&LONG_TTLS_MS))
        } else {
            // The clock of the client is right.
            Requested::AtMs(world.true_ms() + *random.pick(&LONG_TTLS_MS))
        })
    }

    /// Records an expiring value that a client sends at `now_us`.
    pub(crate) fn add(
        &mut self,
        (key, value): (&Key, u64),
        requested: Requested,
        scenario: &Scenario,
        now_us: u64,
    ) {
        let expiry = match requested {
            Requested::AfterMs(ttl_ms) => {
                let start_us = now_us..now_us + micros(scenario.timeout);
                Expiry::ByTrueTime { start_us, ttl_us: ttl_ms * 1_000 }
            }
            Requested::AtMs(expires_ms) if scenario.corrects_clocks() => {
                let ttl_us = (expires_ms - START_MS) * 1_000 - now_us;
                Expiry::ByTrueTime { start_us: now_us..now_us, ttl_us }
            }
            Requested::AtMs(expires_ms) => Expiry::ByClocks(expires_ms),
            other => unreachable!("no client sends {other:?}"),
        };
        self.0.insert((key.clone(), value), expiry);
    }

    /// Whether a value expires.
    pub(crate) fn has(&self, key: &Key, value: u64) -> bool {
        self.0.contains_key(&(key.clone(), value))
    }

    /// The values of a key that expire.
    pub(crate) fn of<'a>(
        &'a self,
        key: &'a Key,
        clocks: &'a ClockHistory,
    ) -> impl Iterator<Item = (u64, Span)> + 'a {
        let own = self.0.range((key.clone(), 0)..=(key.clone(), u64::MAX));
        own.map(|((_, value), expiry)| (*value, expiry.span(clocks)))
    }
}

impl Expiry {
    fn span(&self, clocks: &ClockHistory) -> Span {
        match self {
            Self::ByClocks(expires_ms) => {
                let (least_ahead_us, most_ahead_us) = clocks.ahead_us;
                let shown_us = (expires_ms.cast_signed() - START_MS.cast_signed()) * 1_000;
                let at_us = |ahead_us| u64::try_from(shown_us - ahead_us).unwrap_or(0);
                let from_us = at_us(most_ahead_us).saturating_sub(1_000);
                Span { from_us, to_us: at_us(least_ahead_us) + 1_000 }
            }
            Self::ByTrueTime { start_us, .. }
                if clocks.first_outage_us(start_us.clone()).is_some() =>
            {
                Span { from_us: start_us.start, to_us: u64::MAX }
            }
            Self::ByTrueTime { start_us, ttl_us } => {
                let due_us = start_us.start + ttl_us.saturating_sub(clocks.max_skew_us);
                let from_us = clocks.first_outage_us(start_us.start..due_us).unwrap_or(due_us);
                Span { from_us, to_us: start_us.end + ttl_us + clocks.max_skew_us }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outage_during_the_life_of_a_value_widens_its_span() {
        let span = |outage_us: Range<u64>| {
            let outages_us = vec![outage_us];
            let clocks = ClockHistory { outages_us, max_skew_us: 10, ..ClockHistory::default() };
            let span = Expiry::ByTrueTime { start_us: 100..102, ttl_us: 50 }.span(&clocks);
            (span.from_us, span.to_us)
        };
        assert_eq!([span(0..99), span(141..200)], [(140, 162); 2]);
        assert_eq!(span(120..130), (120, 162));
        assert_eq!(span(0..101), (100, u64::MAX));
    }
}
