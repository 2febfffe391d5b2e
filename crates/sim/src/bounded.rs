//! The invariant `bounded`: under steady traffic of keys that expire or are deleted, stored records, hints and promises level off,
//! and anti-entropy copies next to nothing.

use std::time::Duration;

use quorate_node::{Command, Condition, Expiry, Reply, WriteCommand};
use quorate_record::Key;

use crate::{Loss, Random, World, WorldOptions};

const KEYS_PER_S: u64 = 40;
const SECONDS: u64 = 90;
const LIFETIME_S: u64 = 2;
/// No node may hold more than the keys of this many seconds. It allows for the lifetime, the write grace period, half of the allowed
/// clock skew, and several purge rounds.
const RETAINED_S: u64 = 30;
const MAX_PROMISES: usize = 1_000;

/// Runs steady traffic, and returns the world with its violations and coverage. Eight consecutive seeds have all combinations of
/// expiry or deletes, three or five nodes, and a node that is down, and then suspended, or not.
#[must_use]
pub fn run_steady_traffic(seed: u64) -> World {
    let (has_expiry, nodes, has_node_down) =
        (seed & 1 != 0, if seed & 2 == 0 { 3 } else { 5 }, seed & 4 != 0);
    let mut world = World::before_start(WorldOptions { seed, nodes, ..WorldOptions::default() });
    world.config.max_promises = MAX_PROMISES;
    world.config.suspend_after = Some(Duration::from_secs(20));
    world.start_all(0..nodes);
    world.run_for(Duration::from_secs(2));
    let running = nodes - usize::from(has_node_down);
    (running..nodes).for_each(|node| world.end(node, Loss::Process));
    world.run_for(Duration::from_secs(2));

    let mut random = Random::stream(seed, "steady traffic");
    let key = |number| Key::new(format!("session{number}")).expect("a short key");
    for number in 0..SECONDS * KEYS_PER_S {
        let mut write = WriteCommand::new(key(number), Some("value".into()));
        write.expiry = has_expiry.then_some(Expiry::AfterMs(LIFETIME_S * 1_000));
        write.condition = random.chance(0.5).then_some(Condition::Absent);
        world.submit(random.index(running), Command::Write(write));
        if let Some(old) = number.checked_sub(LIFETIME_S * KEYS_PER_S).filter(|_| !has_expiry) {
            world.submit(random.index(running), Command::Write(WriteCommand::new(key(old), None)));
        }
        world.run_for(Duration::from_millis(1_000 / KEYS_PER_S));
    }
    let mut results = world.take_results().into_iter();
    if let Some(failed) = results.find(|it| !matches!(it.reply, Ok(Reply::Written(_)))) {
        world.breaks(format!("[bounded] a write fails: {failed:?}"));
    }
    for node in 0..running {
        for (quantity, amount, _) in
            amounts(&world, node).into_iter().filter(|(_, amount, bound)| amount > bound)
        {
            world.breaks(format!("[bounded] a node has {amount} {quantity}"));
        }
    }
    world
}

/// Each quantity with its amount on a running node, and its bound.
fn amounts(world: &World, node: usize) -> [(&'static str, u64, u64); 4] {
    let exchanges = world.node(node).and_then(|node| node.anti_entropy());
    let copied = exchanges.map_or(0, |stats| stats.total_pulled + stats.total_pushed);
    let retained = RETAINED_S * KEYS_PER_S;
    [
        ("records", world.records(node).len() as u64, retained),
        ("hints", world.hints(node).len() as u64, KEYS_PER_S),
        ("promises", world.promise_counts()[node] as u64, MAX_PROMISES as u64 * 3 / 4),
        ("copied records", copied, SECONDS * KEYS_PER_S / 50),
    ]
}
