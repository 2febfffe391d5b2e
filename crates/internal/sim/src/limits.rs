//! Shrinks the capacities of nodes and stores, so that small runs reach them.

use std::sync::LazyLock;

use quorate_node::{Capacity, NodeOptions};
use quorate_storage::StoreCapacity;

use crate::{Coverage, Random, Scenario, World, process::Process};

/// The chance that a capacity is shrunk. If all were, the first queue to fill would shield the others from the load.
const SHRUNK: f64 = 0.5;

/// The capacities of prefix watches. They have their own random stream, so that they do not affect runs without watchers.
const OF_WATCHES: [Capacity; 4] =
    [Capacity::WatchStreams, Capacity::LogReads, Capacity::ChangesPerPage, Capacity::RecentChanges];

/// The capacities of writes with a context, which have their own random stream for the same reason.
const OF_SIBLINGS: [Capacity; 2] = [Capacity::SiblingWrites, Capacity::SiblingBytes];
/// The capacities of key queues, which have their own random stream too.
const OF_ROUNDS: [Capacity; 4] = [
    Capacity::RoundOperations,
    Capacity::QueuedOperations,
    Capacity::QueuedOperationBytes,
    Capacity::DeltaBaseBytes,
];

/// The capacities of large collections, which have their own random stream too.
const OF_TREES: [Capacity; 6] = [
    Capacity::PageCacheBytes,
    Capacity::WantedFlushes,
    Capacity::RunningFlushes,
    Capacity::QueuedSweeps,
    Capacity::RunningSweeps,
    Capacity::UnusedPages,
];

/// The capacities of blocking commands, each with the limits to choose from.
const OF_WAITERS: [(Capacity, [usize; 3]); 2] =
    [(Capacity::WaiterBytes, [0, 4 << 10, 8 << 10]), (Capacity::LineReads, [1, 1, 2])];

/// Ledgers with room for one request at a time, for a few values, and for the keys of a few transactions. In the first two every value
/// is large, and in the third those above 64 bytes.
const REQUEST_BYTES: [usize; 3] = [0, 4 << 10, 1 << 20];

/// Room for one path through a tree of tiny pages, and for a part of such a tree.
const REQUEST_PAGE_BYTES: [usize; 2] = [1 << 10, 4 << 10];

/// The coverage names of the node's capacities, followed by those of the store.
static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let of_node = Capacity::ALL.iter().map(|capacity| format!("full: {capacity:?}"));
    of_node.chain(StoreCapacity::ALL.iter().map(|capacity| format!("full: {capacity:?}"))).collect()
});

/// The names by which [`Coverage`] counts how often each capacity of a node or store was reached.
pub fn capacity_names() -> impl Iterator<Item = &'static str> {
    NAMES.iter().map(String::as_str)
}

/// Shrinks a random half of the capacities. Call it before any node starts.
pub(crate) fn shrink_capacities(seed: u64, world: &mut World) {
    let mut random = Random::stream(seed, "capacities");
    world.config.has_slow_sweeps = true;
    let mut of_watches = Random::stream(seed, "watch capacities");
    let mut of_siblings = Random::stream(seed, "sibling capacities");
    let mut of_trees = Random::stream(seed, "tree capacities");
    let mut of_rounds = Random::stream(seed, "round capacities");
    let mut of_memory = Random::stream(seed, "request memory");
    if of_memory.chance(SHRUNK) {
        world.config.limits.request_bytes = *of_memory.pick(&REQUEST_BYTES);
    }
    let mut of_waiters = Random::stream(seed, "waiter capacities");
    for (capacity, limits) in OF_WAITERS {
        if of_waiters.chance(SHRUNK) {
            world.config.limits.set(capacity, *of_waiters.pick(&limits));
        }
    }
    if of_trees.chance(SHRUNK) {
        world.config.limits.request_page_bytes = *of_trees.pick(&REQUEST_PAGE_BYTES);
    }
    let is_drawn = |it| {
        matches!(it, Capacity::RequestBytes | Capacity::RequestPageBytes)
            || OF_WAITERS.iter().any(|(own, _)| *own == it)
    };
    for &capacity in Capacity::ALL.iter().filter(|it| !is_drawn(**it)) {
        let random = match capacity {
            _ if OF_SIBLINGS.contains(&capacity) => &mut of_siblings,
            _ if OF_WATCHES.contains(&capacity) => &mut of_watches,
            _ if OF_ROUNDS.contains(&capacity) => &mut of_rounds,
            _ if OF_TREES.contains(&capacity) => &mut of_trees,
            _ => &mut random,
        };
        if let Some(limit) = draw(&format!("{capacity:?}"), capacity.minimum(), random) {
            world.config.limits.set(capacity, limit);
        }
    }
    // The size of the promise table depends on the number of keys; see `World::shrink_promise_tables`.
    for &capacity in StoreCapacity::ALL.iter().filter(|it| **it != StoreCapacity::Promises) {
        if let Some(limit) = draw(&format!("{capacity:?}"), capacity.minimum(), &mut random) {
            world.config.store_limits.insert(capacity, limit);
        }
    }
}

/// Shrinks some of the limits on requests that a server's configuration sets.
pub(crate) fn shrink_options(seed: u64, options: &mut NodeOptions) {
    let mut random = Random::stream(seed, "options");
    for (limit, small) in [
        (&mut options.max_requests, 6),
        (&mut options.max_in_flight, 3),
        (&mut options.max_peer_requests, 6),
        (&mut options.max_peer_bytes, 200),
    ] {
        if random.chance(SHRUNK / 2.0) {
            *limit = small;
        }
    }
}

/// Gives each node memory for 30 to 120 % of its keys.
pub(crate) fn shrink_memory(scenario: &Scenario, world: &mut World) {
    const BYTES_PER_KEY: u64 = 110;
    let keys = scenario.keys * scenario.owners as u64 / scenario.nodes as u64;
    let percent = Random::stream(scenario.seed, "memory").within(30..=120);
    world.config.max_key_memory_bytes = Some(BYTES_PER_KEY * keys * percent / 100);
}

/// A limit of up to two items above the minimum, or `None` to keep the default.
fn draw(name: &str, minimum: usize, random: &mut Random) -> Option<usize> {
    let item = if name.ends_with("Bytes") { 40 } else { 1 };
    random.chance(SHRUNK).then(|| minimum + item * *random.pick(&[0, 0, 1, 2]))
}

/// Adds to `coverage` how often a process has reached each capacity.
pub(crate) fn count_full(process: &Process, coverage: &mut Coverage) {
    let of_node = Capacity::ALL.iter().map(|capacity| process.node.times_full(*capacity));
    let of_store = StoreCapacity::ALL.iter().map(|capacity| process.data_dir.times_full(*capacity));
    for (name, times) in capacity_names().zip(of_node.chain(of_store)) {
        coverage.add(name, times);
    }
}
