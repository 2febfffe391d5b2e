//! The invariant `bounded`: under steady traffic of keys that expire or are deleted, the keys, bytes, hints and promises of each
//! node level off, no record is left behind, and anti-entropy copies next to nothing.
//!
//! Leveling off means that they are no higher in the last 30 s than in the 30 s before, apart from noise. No record may get older
//! than 30 s, and anti-entropy may copy at most 2 % of the keys per node.

use std::time::Duration;

use quorate_node::{
    Command, Condition, Expiry, ItemAction, Reply, TransactionCommand, TransactionItem,
    WriteCommand,
};
use quorate_record::Key;

use crate::{FileOptions, Loss, Random, World, WorldOptions, name};

const KEYS_PER_S: u64 = 40;
const VALUE: &[u8] = &[b'x'; 100];
/// The values, with their keys and frames.
const BYTES_PER_S: u64 = KEYS_PER_S * (VALUE.len() as u64 + 100);
const LIFETIME_S: u64 = 2;
/// The time until a node that is down has been suspended, and purging has caught up.
const WARM_UP_S: u64 = 30;
/// The two periods after the warm-up that are compared. Each spans several cycles of purging, compaction and clearing promises.
const WINDOW_S: u64 = 30;
const SECONDS: u64 = WARM_UP_S + 2 * WINDOW_S;
/// No record may be older than this. It allows for the lifetime, the write grace period, half of the allowed clock skew, and
/// several purge rounds.
const RETAINED_S: u64 = 30;
const MAX_PROMISES: usize = 200;
const SEGMENT_BYTES: u64 = 16 << 10;

/// An amount that must level off.
struct Quantity {
    name: &'static str,
    measure: fn(&World, usize) -> u64,
    /// The limit on each sample.
    limit: u64,
    /// How much the mean may differ between the windows by chance.
    noise: u64,
}

const QUANTITIES: [Quantity; 6] = [
    Quantity {
        name: "keys",
        measure: |world, node| world.records(node).len() as u64,
        limit: RETAINED_S * KEYS_PER_S,
        noise: KEYS_PER_S,
    },
    Quantity {
        name: "bytes of records",
        measure: |world, node| world.live_bytes(node),
        limit: RETAINED_S * BYTES_PER_S,
        noise: BYTES_PER_S,
    },
    Quantity {
        name: "bytes on disk",
        measure: |world, node| world.files(node).used_bytes(),
        limit: 3 * RETAINED_S * BYTES_PER_S,
        noise: 2 * SEGMENT_BYTES,
    },
    Quantity {
        name: "hints",
        measure: |world, node| world.hints(node).len() as u64,
        limit: KEYS_PER_S,
        noise: KEYS_PER_S / 10,
    },
    Quantity {
        name: "promises",
        measure: |world, node| world.promise_counts()[node] as u64,
        limit: MAX_PROMISES as u64 * 3 / 4,
        noise: MAX_PROMISES as u64 / 10,
    },
    Quantity {
        name: "ms as the age of its oldest record",
        measure: oldest_record_ms,
        limit: RETAINED_S * 1_000,
        noise: 1_000,
    },
];

/// Runs steady traffic, and returns the world with its violations and coverage. Sixteen consecutive seeds have all combinations of
/// expiry or deletes, three or five nodes, a node that is down, and then suspended, or not, and single writes or transactions.
#[must_use]
pub fn run_steady_traffic(seed: u64) -> World {
    let has_expiry = seed & 1 != 0;
    let nodes = if seed & 2 == 0 { 3 } else { 5 };
    let has_node_down = seed & 4 != 0;
    let files = FileOptions {
        segment_bytes: SEGMENT_BYTES,
        max_payload_bytes: SEGMENT_BYTES / 2,
        snapshot_after_bytes: 2 * SEGMENT_BYTES,
        ..FileOptions::default()
    };
    let mut world =
        World::before_start(WorldOptions { seed, nodes, files, ..WorldOptions::default() });
    world.config.max_promises = MAX_PROMISES;
    world.config.suspend_after = Some(Duration::from_secs(20));
    world.start_all(0..nodes);
    world.run_for(Duration::from_secs(2));
    let running = nodes - usize::from(has_node_down);
    (running..nodes).for_each(|node| world.end(node, Loss::Process));
    world.run_for(Duration::from_secs(2));

    let mut random = Random::stream(seed, "steady traffic");
    let key = |number| Key::new(format!("session{number}")).expect("a short key");
    let mut samples = vec![QUANTITIES.map(|_| Vec::new()); running];
    for number in 0..SECONDS * KEYS_PER_S {
        let mut write = WriteCommand::new(key(number), Some(VALUE.into()));
        write.expiry = has_expiry.then_some(Expiry::AfterMs(LIFETIME_S * 1_000));
        write.condition = random.chance(0.5).then_some(Condition::Absent);
        let is_transaction = seed & 8 != 0 && write.condition.is_some();
        let command = if is_transaction { counted(write) } else { Command::Write(write) };
        world.submit(random.index(running), command);
        if let Some(old) = number.checked_sub(LIFETIME_S * KEYS_PER_S).filter(|_| !has_expiry) {
            world.submit(random.index(running), Command::Write(WriteCommand::new(key(old), None)));
        }
        world.run_for(Duration::from_millis(1_000 / KEYS_PER_S));
        if number % (KEYS_PER_S / 2) == 0 {
            (0..running).for_each(|node| world.keep_house(node, false));
        }
        if number % KEYS_PER_S == 0 && number >= WARM_UP_S * KEYS_PER_S {
            for (node, samples) in samples.iter_mut().enumerate() {
                for (quantity, samples) in QUANTITIES.iter().zip(samples) {
                    samples.push((quantity.measure)(&world, node));
                }
            }
        }
    }
    let mut results = world.take_results().into_iter();
    if let Some(failed) =
        results.find(|it| !matches!(it.reply, Ok(Reply::Written(_) | Reply::Committed(_))))
    {
        world.breaks(format!("[bounded] a write fails: {failed:?}"));
    }
    for (node, samples) in samples.iter().enumerate() {
        let growth = QUANTITIES.iter().zip(samples).filter_map(|(it, samples)| it.growth(samples));
        for what in growth.chain(needless_copies(&world, node)) {
            world.breaks(format!("[bounded] {} {what}", name(node)));
        }
    }
    world
}

/// A transaction that does a write, and counts it in another key.
fn counted(write: WriteCommand) -> Command {
    let mut put =
        TransactionItem::new(write.key, ItemAction::Put { value: VALUE.into(), media_type: None });
    put.condition = write.condition;
    put.expiry = write.expiry;
    let add = TransactionItem::new(Key::new("count").expect("a short key"), ItemAction::Add(1));
    Command::Transaction(TransactionCommand::new(vec![put, add]))
}

impl Quantity {
    /// Describes how the samples exceed the limit, or rise from the first window to the second.
    fn growth(&self, samples: &[u64]) -> Option<String> {
        let Self { name, limit, noise, .. } = self;
        if let Some(peak) = samples.iter().max().filter(|peak| *peak > limit) {
            return Some(format!("has {peak} {name}"));
        }
        let mean = |window: &[u64]| window.iter().sum::<u64>() / window.len() as u64;
        let (first, second) = samples.split_at(samples.len() / 2);
        let first = mean(first);
        let second = mean(second);
        (second > first + noise).then(|| format!("grows from {first} to {second} {name}"))
    }
}

fn oldest_record_ms(world: &World, node: usize) -> u64 {
    // An empty journal stays, and a node has a limited number of them.
    let records =
        world.records(node).into_iter().filter(|(_, it)| !it.is_journal() || it.is_unfinished());
    let oldest_ms = records.map(|(_, record)| record.version.timestamp.wall_ms()).min();
    oldest_ms.map_or(0, |it| world.true_ms().saturating_sub(it))
}

fn needless_copies(world: &World, node: usize) -> Option<String> {
    let exchanges = world.node(node)?.anti_entropy()?;
    let copied = exchanges.total_pulled + exchanges.total_pushed;
    (copied > SECONDS * KEYS_PER_S / 50).then(|| format!("has copied {copied} records"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_leak_is_growth_and_a_sawtooth_is_not() {
        for quantity in &QUANTITIES {
            let Quantity { name, limit, noise, .. } = *quantity;
            let growth = |leak_per_window: u64| {
                let sample = |at_s| limit / 4 * (at_s % 7) / 7 + leak_per_window * at_s / WINDOW_S;
                let samples: Vec<u64> = (0..2 * WINDOW_S).map(sample).collect();
                assert!(samples.iter().all(|it| *it <= limit), "{name}");
                quantity.growth(&samples)
            };
            assert_eq!(growth(0), None);
            assert!(growth(2 * noise).is_some(), "{name}");
        }
    }
}
