//! Request statistics for the last ten minutes, kept in a fixed-size ring buffer so that the web page can show an
//! incident after it has happened.

use std::collections::VecDeque;

use quorate_histogram::Histogram;
use quorate_listener::{Outcome, RequestTimes, SAMPLE_EVERY};
use quorate_node::Activity;
use quorate_record::NodeId;
use serde_json::{Value, json};

use crate::pages::millis;

const MAX_SAMPLES: usize = 300;
const MAX_MARKS: usize = 64;

/// The request counts and latencies of one sampling interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Sample {
    requests: u32,
    failed: u32,
    p50_us: u32,
    p99_us: u32,
}

/// Recent request statistics, and the times at which nodes changed state.
#[derive(Debug, Default)]
pub(crate) struct History {
    samples: VecDeque<Sample>,
    /// Events, each with its time in milliseconds since the Unix epoch and its description.
    marks: VecDeque<(u64, NodeId, &'static str)>,
    last_ms: u64,
    answered: Histogram,
    failed: Histogram,
}

impl History {
    /// Records a sample. Call this every [`SAMPLE_EVERY`].
    pub(crate) fn sample(&mut self, times: &RequestTimes, wall_ms: u64) {
        let answered = times.with(Outcome::Answered);
        let failed = times.with(Outcome::Failed);
        let new = answered.since(&self.answered);
        let new_failed = failed.since(&self.failed);
        let number = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        let quantile = |per_mille| {
            let time = new.quantile(per_mille).unwrap_or_default();
            u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
        };
        let sample = Sample {
            requests: number(new.count() + new_failed.count()),
            failed: number(new_failed.count()),
            p50_us: quantile(500),
            p99_us: quantile(990),
        };
        push(&mut self.samples, sample, MAX_SAMPLES);
        self.answered = answered;
        self.failed = failed;
        self.last_ms = wall_ms;
    }

    /// Records an event, which the charts show as a vertical line.
    pub(crate) fn mark(&mut self, wall_ms: u64, node: NodeId, state: &'static str) {
        push(&mut self.marks, (wall_ms, node, state), MAX_MARKS);
    }

    /// Returns the request rate, failure rate and latencies of the newest sample.
    pub(crate) fn latest(&self) -> Value {
        let per_second = |count: u32| f64::from(count) / SAMPLE_EVERY.as_secs_f64();
        self.samples.back().map_or(Value::Null, |sample| {
            json!({
                "requests_per_s": per_second(sample.requests),
                "failed_per_s": per_second(sample.failed),
                "p50_us": sample.p50_us,
                "p99_us": sample.p99_us,
            })
        })
    }

    /// The newest sample, as it is sent to peers.
    pub(crate) fn activity(&self) -> Activity {
        let mut it = Activity {
            interval_ms: u32::try_from(SAMPLE_EVERY.as_millis()).unwrap_or(u32::MAX),
            ..Activity::default()
        };
        if let Some(&Sample { requests, failed, p50_us, p99_us }) = self.samples.back() {
            it.requests = requests;
            it.failed = failed;
            it.p50_us = p50_us;
            it.p99_us = p99_us;
        }
        it
    }

    pub(crate) fn page(&self) -> Value {
        let column = |of: fn(&Sample) -> u32| self.samples.iter().map(of).collect::<Vec<_>>();
        let marks = self.marks.iter().map(|(at, node, state)| {
            let text = format!("{node} is {state}");
            json!({ "unix_ms": at, "text": text, "node": node.as_str(), "state": state })
        });
        json!({
            "every_ms": millis(SAMPLE_EVERY),
            "last_unix_ms": self.last_ms,
            "requests": column(|sample| sample.requests),
            "failed": column(|sample| sample.failed),
            "p50_us": column(|sample| sample.p50_us),
            "p99_us": column(|sample| sample.p99_us),
            "marks": marks.collect::<Vec<_>>(),
        })
    }
}

/// Appends an item, dropping the oldest one if the queue already has `most` items.
fn push<T>(items: &mut VecDeque<T>, item: T, most: usize) {
    if items.len() == most {
        items.pop_front();
    }
    items.push_back(item);
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_listener::Operation;

    #[test]
    fn a_sample_has_what_came_since_the_last_one() {
        let times = RequestTimes::default();
        let mut history = History::default();
        for _ in 0..10 {
            times.of(Operation::Put, Outcome::Answered).add(Duration::from_millis(1));
        }
        times.of(Operation::Get, Outcome::Failed).add(Duration::from_millis(800));
        history.sample(&times, 2_000);
        history.sample(&times, 4_000);
        let page = history.page();
        assert_eq!(page["requests"], json!([11, 0]));
        assert_eq!(page["failed"], json!([1, 0]));
        assert_eq!(page["last_unix_ms"], 4_000);
        assert_eq!(history.latest()["requests_per_s"], 0.0);
    }

    #[test]
    fn its_size_is_bounded() {
        let times = RequestTimes::default();
        let mut history = History::default();
        for i in 0..1_000 {
            history.sample(&times, i);
            history.mark(i, NodeId::new("n2").unwrap(), "down");
        }
        let bytes = size_of::<Sample>() * history.samples.capacity();
        assert!(bytes < 16 << 10, "{bytes}");
        assert_eq!(history.page()["requests"].as_array().unwrap().len(), MAX_SAMPLES);
        assert_eq!(history.marks.front().unwrap().0, 1_000 - MAX_MARKS as u64);
    }
}
