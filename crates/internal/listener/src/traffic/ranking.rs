//! Groups and sorts the rows of `quorate top`.

use std::collections::BTreeMap;

use quorate_client::internal::{Top, TopEntry};

const SHOWN_ROWS: usize = 10;

/// Combines the reports of several nodes.
pub fn merge_tops(reports: &[Top]) -> Top {
    let all = |list: fn(&Top) -> &Vec<TopEntry>| reports.iter().flat_map(list);
    Top {
        requests_per_s: reports.iter().fold(0.0, |sum, it| sum + it.requests_per_s),
        hot_keys: rank(all(|it| &it.hot_keys), by_key, sum, SHOWN_ROWS),
        contended_keys: rank(all(|it| &it.contended_keys), by_key, sum, SHOWN_ROWS),
        large_keys: rank(all(|it| &it.large_keys), by_key, f64::max, SHOWN_ROWS),
        slow_requests: slowest(all(|it| &it.slow_requests), SHOWN_ROWS),
        clients: rank(all(|it| &it.clients), by_client, sum, SHOWN_ROWS),
        tokens: rank(all(|it| &it.tokens), by_token, sum, SHOWN_ROWS),
        ..Top::default()
    }
}

/// The lists of rates, given the samples of this many seconds.
pub(super) fn rates<'a>(
    samples: impl Iterator<Item = &'a TopEntry> + Clone,
    seconds: f64,
    rows: usize,
) -> Top {
    let per_second = |entry: TopEntry| TopEntry { amount: entry.amount / seconds, ..entry };
    let of_client = |entry: TopEntry| TopEntry { key: None, db: 0, ..per_second(entry) };
    Top {
        requests_per_s: samples.clone().map(|it| it.amount).fold(0.0, sum) / seconds,
        hot_keys: key_rates(samples.clone(), seconds, rows),
        clients: rank(samples.clone(), by_client, sum, rows).into_iter().map(of_client).collect(),
        tokens: rank(samples, by_token, sum, rows).into_iter().map(of_client).collect(),
        ..Top::default()
    }
}

/// The rate of each key, given the samples of this many seconds.
pub(super) fn key_rates<'a>(
    samples: impl Iterator<Item = &'a TopEntry>,
    seconds: f64,
    rows: usize,
) -> Vec<TopEntry> {
    let per_second = |entry: TopEntry| TopEntry { amount: entry.amount / seconds, ..entry };
    rank(samples, by_key, sum, rows).into_iter().map(per_second).collect()
}

/// The slowest request of each command. A pause of the node would otherwise fill the list with the most frequent one.
pub(super) fn slowest<'a>(
    entries: impl Iterator<Item = &'a TopEntry>,
    rows: usize,
) -> Vec<TopEntry> {
    rank(entries, |it| Some(&it.command), f64::max, rows)
}

/// Combines the amounts of each group. A row describes the client and the command that contribute most.
fn rank<'a, G: Ord>(
    entries: impl Iterator<Item = &'a TopEntry>,
    group: impl Fn(&'a TopEntry) -> Option<G>,
    combine: fn(f64, f64) -> f64,
    rows: usize,
) -> Vec<TopEntry> {
    let mut parts = BTreeMap::new();
    for entry in entries {
        let Some(group) = group(entry) else { continue };
        let (amount, example) =
            parts.entry((group, by_client(entry), &entry.command)).or_insert((0.0, entry));
        *amount = combine(*amount, entry.amount);
        if entry.amount > example.amount {
            *example = entry;
        }
    }
    let mut parts: Vec<_> = parts.into_iter().collect();
    parts.sort_by(|(_, (one, _)), (_, (other, _))| other.total_cmp(one));
    let mut groups = BTreeMap::new();
    for ((group, ..), (amount, example)) in parts {
        let (total, _) = groups.entry(group).or_insert((0.0, example));
        *total = combine(*total, amount);
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    groups
        .into_iter()
        .take(rows)
        .map(|(amount, example)| TopEntry { amount, ..example.clone() })
        .collect()
}

fn sum(one: f64, other: f64) -> f64 {
    one + other
}

fn by_key(entry: &TopEntry) -> Option<(u8, &str)> {
    Some((entry.db, entry.key.as_deref()?))
}

/// The connections of a pool differ only in their ports.
fn by_client(TopEntry { client, .. }: &TopEntry) -> Option<(&str, Option<&str>, Option<&str>)> {
    Some((client.addr.rsplit_once(':')?.0, client.name.as_deref(), client.token.as_deref()))
}

fn by_token(entry: &TopEntry) -> Option<&str> {
    entry.client.token.as_deref()
}
