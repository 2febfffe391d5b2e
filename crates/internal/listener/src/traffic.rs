//! Samples client requests for `quorate top`. Most requests only increment a counter, and take no lock.

mod contention;
mod ranking;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_client::internal::{Top, TopClient, TopEntry, split_database};
use quorate_node::{RedisReply, Reply};
use quorate_record::Key;

pub use self::{contention::Contention, ranking::merge_tops};
use crate::reports::Report;

/// The length of a period of the statistics.
pub const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// The sampling rate halves whenever a period has this many more samples.
const SAMPLES_PER_PERIOD: usize = 256;
/// The number of periods over which rates are averaged, and for which a slow request is shown.
const RATE_PERIODS: usize = 5;
const SLOW_PERIODS: usize = 30;
/// The number of periods for which a large key is shown that this node does not store.
const UNOWNED_PERIODS: usize = 30;
/// The length of each list in a node's report.
const REPORTED_ROWS: usize = 32;
/// Redis commands are numbered from 0, and HTTP methods from this number down.
pub const LAST_COMMAND: usize = 255;

impl Report for Top {
    const KIND: u8 = 1;
}

pub struct Traffic {
    requests: AtomicU64,
    /// One less than the number of requests per sample, which is a power of two.
    sampling_mask: AtomicU64,
    /// The longest time of each command in this period.
    slowest_us: [AtomicU64; LAST_COMMAND + 1],
    /// The size above which a key would be among the largest.
    large_bytes: AtomicU64,
    state: Mutex<State>,
}

/// A request that has ended.
pub struct Request<'a> {
    pub command_number: usize,
    pub command: &'static str,
    pub key: Option<&'a Key>,
    /// More than 1 for the commands of a pipeline or a transaction that have run together.
    pub count: usize,
    /// The size of the value that was read or sent.
    pub bytes: usize,
    pub took: Duration,
}

/// Why a request is kept.
#[derive(Clone, Copy)]
struct Reasons {
    is_sample: bool,
    is_slow: bool,
    is_large: bool,
}

#[derive(Default)]
struct State {
    samples: Vec<(Option<Key>, TopEntry)>,
    slowest: BTreeMap<usize, TopEntry>,
    /// The keys with their age in periods.
    large: BTreeMap<Key, (TopEntry, usize)>,
    /// The earlier periods, newest first.
    past_samples: VecDeque<Vec<TopEntry>>,
    past_slowest: VecDeque<Vec<TopEntry>>,
}

impl Default for Traffic {
    fn default() -> Self {
        let (requests, sampling_mask, large_bytes, state) = Default::default();
        Self {
            requests,
            sampling_mask,
            slowest_us: [0; LAST_COMMAND + 1].map(AtomicU64::new),
            large_bytes,
            state,
        }
    }
}

impl Traffic {
    #[inline]
    pub fn record(&self, request: &Request<'_>, client: impl FnOnce() -> TopClient) {
        let mask = self.sampling_mask.load(Relaxed);
        let reasons = Reasons {
            is_sample: scrambled(self.requests.fetch_add(1, Relaxed)) & mask == 0,
            is_slow: u64::try_from(request.took.as_micros()).unwrap_or(u64::MAX)
                > self.slowest_us[request.command_number].load(Relaxed),
            is_large: request.bytes as u64 > self.large_bytes.load(Relaxed),
        };
        if reasons.is_sample || reasons.is_slow || reasons.is_large {
            self.keep_request(request, reasons, mask, client);
        }
    }

    /// How often this runs depends on the request rate, so `scripts/check/instruction-budget.py` excludes it by its name.
    #[inline(never)]
    fn keep_request(
        &self,
        request: &Request<'_>,
        Reasons { is_sample, is_slow, is_large }: Reasons,
        mask: u64,
        client: impl FnOnce() -> TopClient,
    ) {
        let state = &mut *self.state();
        let is_large = is_large && request.key.is_some_and(|key| !state.large.contains_key(key));
        if !(is_sample || is_slow || is_large) {
            return;
        }
        let entry = request.entry(client());
        let with = |amount: u64| TopEntry { amount: amount as f64, ..entry.clone() };
        // A copy, so that the buffer of the request is freed.
        let key = request.key.and_then(|key| Key::new(key.as_bytes().to_vec()).ok());
        if is_slow {
            let took_us = u64::try_from(request.took.as_micros()).unwrap_or(u64::MAX);
            self.slowest_us[request.command_number].store(took_us, Relaxed);
            state.slowest.insert(request.command_number, with(took_us));
        }
        if let Some(key) = key.clone().filter(|_| is_large) {
            state.large.insert(key, (with(request.bytes as u64), 0));
            if state.large.len() > 2 * REPORTED_ROWS {
                self.keep_largest(state);
            }
        }
        if is_sample {
            state.samples.push((key, with((mask + 1) * request.count as u64)));
            if state.samples.len().is_multiple_of(SAMPLES_PER_PERIOD) {
                self.sampling_mask.store(2 * mask + 1, Relaxed);
            }
        }
    }

    /// Ends a period, and returns this node's report. `stored_bytes` returns the size of a key on this node.
    pub fn end_period(&self, stored_bytes: impl Fn(&Key) -> Option<u64>) -> Top {
        let state = &mut *self.state();
        let per_sample = self.requests.swap(0, Relaxed) / SAMPLES_PER_PERIOD as u64;
        self.sampling_mask.store(per_sample.next_power_of_two() - 1, Relaxed);
        self.slowest_us.iter().for_each(|it| it.store(0, Relaxed));

        // A command on a collection is small, so the sizes of the sampled keys are looked up.
        let mut samples = Vec::new();
        for (key, entry) in std::mem::take(&mut state.samples) {
            if let Some(key) = key {
                state.large.entry(key).or_insert_with(|| (entry.clone(), UNOWNED_PERIODS));
            }
            samples.push(entry);
        }
        state.large.retain(|key, (entry, age)| {
            match stored_bytes(key) {
                Some(bytes) => (entry.amount, *age) = (bytes as f64, UNOWNED_PERIODS),
                None => *age += 1,
            }
            *age <= UNOWNED_PERIODS
        });
        self.keep_largest(state);
        state.past_samples.push_front(samples);
        state.past_samples.truncate(RATE_PERIODS);
        state.past_slowest.push_front(std::mem::take(&mut state.slowest).into_values().collect());
        state.past_slowest.truncate(SLOW_PERIODS);

        let seconds = SAMPLE_EVERY.as_secs_f64() * state.past_samples.len() as f64;
        let mut top = ranking::rates(state.past_samples.iter().flatten(), seconds, REPORTED_ROWS);
        top.large_keys = state.large.values().map(|(entry, _)| entry.clone()).collect();
        top.slow_requests = ranking::slowest(state.past_slowest.iter().flatten(), REPORTED_ROWS);
        top
    }

    fn keep_largest(&self, state: &mut State) {
        let mut large: Vec<_> = std::mem::take(&mut state.large).into_iter().collect();
        large.sort_by(|(_, (one, _)), (_, (other, _))| other.amount.total_cmp(&one.amount));
        #[expect(clippy::cast_possible_truncation, reason = "it is a number of bytes")]
        self.large_bytes.store(
            large.get(REPORTED_ROWS - 1).map_or(0, |(_, (it, _))| it.amount as u64),
            Relaxed,
        );
        state.large.extend(large.into_iter().take(REPORTED_ROWS));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Request<'_> {
    fn entry(&self, client: TopClient) -> TopEntry {
        row(self.key, self.command, client)
    }
}

/// A row without an amount.
fn row(key: Option<&Key>, command: &str, client: TopClient) -> TopEntry {
    let (db, name) =
        key.map(|it| split_database(it.as_bytes()).unwrap_or((0, it.as_bytes()))).unzip();
    let key = name.map(escaped);
    let db = db.unwrap_or(0);
    TopEntry { amount: 0.0, key, db, command: command.to_uppercase(), client }
}

/// The size of the value that a request has read, or `sent_bytes` if it has written.
pub fn value_bytes(reply: &Reply, sent_bytes: usize) -> usize {
    match reply {
        Reply::Read(read) => {
            read.receipt.found.as_ref().and_then(|it| it.value.as_ref()).map_or(0, |it| it.len())
        }
        Reply::Written(_) | Reply::Redis(RedisReply { written: Some(_), .. }) => sent_bytes,
        _ => 0,
    }
}

/// Formats a key as `--escaped` reads it.
fn escaped(key: &[u8]) -> String {
    let mut text = String::new();
    for chunk in key.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char.is_alphanumeric() || matches!(char, '"' | '\'') {
                text.push(char)
            } else {
                text.extend(char.encode_utf8(&mut [0; 4]).as_bytes().escape_ascii().map(char::from))
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Mixes the bits of a counter, so that sampling does not fall in step with a client's loop.
const fn scrambled(number: u64) -> u64 {
    let bits = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (bits ^ (bits >> 32)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_of_a_burst_show_its_hot_key_and_every_outlier() {
        let traffic = Traffic::default();
        for number in 0..200_000 {
            let key =
                Key::new(if number % 8 == 3 { "hot\n".to_owned() } else { number.to_string() })
                    .unwrap();
            let bytes = if number == 70_000 { 9_000 } else { 10 };
            let took = Duration::from_millis(1 + u64::from(number == 90_000));
            traffic.record(
                &Request {
                    command_number: 0,
                    command: "get",
                    key: Some(&key),
                    count: 1,
                    bytes,
                    took,
                },
                TopClient::default,
            );
        }
        assert!(traffic.state().samples.len() < 11 * SAMPLES_PER_PERIOD);
        let top = merge_tops(&[traffic.end_period(|_| None)]);
        let firsts = [&top.hot_keys, &top.large_keys, &top.slow_requests]
            .map(|it| it[0].key.clone().unwrap());
        assert_eq!(firsts, [r"hot\n", "70000", "90000"]);
        assert!((9_000.0..16_000.0).contains(&top.hot_keys[0].amount), "{top:?}");
        let idle = (0..SLOW_PERIODS).fold(top, |_, _| traffic.end_period(|_| None));
        assert_eq!(idle, Top::default());
    }
}
