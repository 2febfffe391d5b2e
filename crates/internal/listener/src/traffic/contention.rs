//! The keys for whose locks operations wait most often.

use std::collections::VecDeque;

use quorate_client::internal::{TopClient, TopEntry};
use quorate_record::Key;

use super::{RATE_PERIODS, REPORTED_ROWS, SAMPLE_EVERY, ranking, row};

#[derive(Default)]
pub struct Contention {
    /// The node's count of waits at the end of the last period.
    waits: u64,
    /// The samples of each period, newest first.
    periods: VecDeque<Vec<TopEntry>>,
}

impl Contention {
    /// Ends a period, and returns the waits per second of each key. `waits` is the node's total count of lock waits, and
    /// `latest` has the keys of the most recent ones, newest first.
    pub fn end_period(&mut self, waits: u64, latest: &[Key]) -> Vec<TopEntry> {
        let new = waits - std::mem::replace(&mut self.waits, waits);
        let samples = &latest[..latest.len().min(new.try_into().unwrap_or(usize::MAX))];
        let amount = new as f64 / samples.len() as f64;
        let sample = |key| TopEntry { amount, ..row(Some(key), "", TopClient::default()) };
        self.periods.push_front(samples.iter().map(sample).collect());
        self.periods.truncate(RATE_PERIODS);
        let seconds = SAMPLE_EVERY.as_secs_f64() * self.periods.len() as f64;
        ranking::key_rates(self.periods.iter().flatten(), seconds, REPORTED_ROWS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_waits_stand_for_their_period_and_count_once() {
        let latest = ["hot", "warm", "hot", "hot"].map(|name| Key::new(name).unwrap());
        let mut contention = Contention::default();
        let mut waits_of = |total| {
            let rows = contention.end_period(total, &latest);
            let seconds = SAMPLE_EVERY.as_secs_f64() * contention.periods.len() as f64;
            let shown = |it: TopEntry| format!("{} {:.0}", it.key.unwrap(), it.amount * seconds);
            rows.into_iter().map(shown).collect::<Vec<_>>()
        };
        assert_eq!(waits_of(400), ["hot 300", "warm 100"]);
        assert_eq!(waits_of(401), ["hot 301", "warm 100"]);
        assert_eq!((0..RATE_PERIODS).map(|_| waits_of(401).len()).min(), Some(0));
    }
}
