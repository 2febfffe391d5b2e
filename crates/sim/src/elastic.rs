//! Clusters whose layout changes while clients are served and faults happen.

mod audit;
pub(crate) mod clients;
mod faults;
mod mix;
mod operator;
mod restores;

use std::time::Duration;

use self::{clients::Clients, faults::Faults, operator::Operator};
pub use self::{mix::ElasticMix, restores::run_restore};
use crate::{
    Random, Settings, World,
    actors::{carts::Carts, watchers::Watchers},
    limits, name,
};

/// The number of machines, including those that are not members of the cluster.
pub(crate) const MACHINES: usize = 6;
/// Faults, the operator and clients act once per step, and the nodes' states are checked after each step.
pub(crate) const STEP: Duration = Duration::from_millis(25);
const STEPS: u32 = 320;
/// How long a cluster may take to converge, both at its start and after the last fault.
const MAX_SETTLING: Duration = Duration::from_secs(120);
/// By this time after the last change, nodes have begun to remove the records that they no longer own.
const UNTIL_CLEANUP: Duration = Duration::from_secs(7);

/// The retentions of runs with watchers. They are short enough that all tombstones are purged in the end.
const RETENTIONS: [Duration; 2] = [Duration::ZERO, Duration::from_secs(30)];

/// The result of [`run_elastic`].
#[non_exhaustive]
#[derive(Clone, Debug, Default)]
pub struct ElasticReport {
    /// The guarantees that were violated.
    pub violations: Vec<String>,
    /// The number of the last epoch.
    pub epochs: u64,
    /// The numbers of requests that succeeded and that failed.
    pub requests: (u64, u64),
    /// The number of disks that were permanently lost.
    pub lost_disks: u64,
}

/// Runs a cluster of three to six nodes through changes of its layout. Consecutive seeds stress different rules.
#[must_use]
pub fn run_elastic(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    run(seed, is_logged, Settings::default(), AtomicClients::Swaps)
}

/// Like [`run_elastic`], with clients that watch prefixes.
#[must_use]
pub fn run_elastic_watched(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    run(
        seed,
        is_logged,
        Settings { has_watchers: true, ..Settings::default() },
        AtomicClients::Swaps,
    )
}

/// Like [`run_elastic`], with clients that write with contexts. A third of the seeds also has clients that watch prefixes.
#[must_use]
pub fn run_elastic_with_siblings(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    let has_watchers = Random::stream(seed, "watchers").below(3) == 0;
    run(
        seed,
        is_logged,
        Settings { has_watchers, has_siblings: true, ..Settings::default() },
        AtomicClients::Swaps,
    )
}

/// Like [`run_elastic`], with clients that send updates, conditional writes and atomic requests for hot keys.
#[must_use]
pub fn run_elastic_with_updates(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    run(seed, is_logged, Settings::default(), AtomicClients::Updates)
}

/// Like [`run_elastic`], with reads that complete late. The seed decides which further clients there are.
#[must_use]
pub fn run_elastic_with_late_reads(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    let mut random = Random::stream(seed, "clients of late reads");
    let late = Settings { has_late_reads: true, ..Settings::default() };
    let (settings, atomic) = match random.below(4) {
        0 => (late, AtomicClients::Swaps),
        1 => (late, AtomicClients::Updates),
        2 => (Settings { has_watchers: true, ..late }, AtomicClients::Swaps),
        _ => (Settings { has_siblings: true, ..late }, AtomicClients::Swaps),
    };
    run(seed, is_logged, settings, atomic)
}

/// The workload that sends the linearizable requests of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AtomicClients {
    Swaps,
    Updates,
}

fn run(
    seed: u64,
    is_logged: bool,
    settings: Settings,
    atomic: AtomicClients,
) -> (ElasticReport, World) {
    let Settings { has_watchers, has_siblings, .. } = settings;
    let mix = ElasticMix::of(seed);
    let mut random = Random::stream(seed, "elastic");
    let mut world = World::before_start(mix.options(seed, &mut random));
    world.writes_arrive_once = true;
    if is_logged {
        world.keep_log();
    }
    world.remark(|| format!("--- mix: {mix:?}"));
    // Large enough for the two keys with conditions, since no request may fail without a fault.
    if atomic == AtomicClients::Swaps {
        world.shrink_promise_tables(3..=4);
    }
    let has_small_limits =
        mix != ElasticMix::Calm && Random::stream(seed, "small limits").chance(0.2);
    if has_small_limits {
        limits::shrink_capacities(seed, &mut world);
    }
    if settings.has_late_reads {
        world.delay_reads();
    }
    let watchers = has_watchers.then(|| Watchers::new(seed, &RETENTIONS, &mut world));
    world.change_layouts(3 + random.index(3), 3);
    world.set_join_option(seed.is_multiple_of(3));
    (0..MACHINES).for_each(|node| start(&mut world, node));
    let mut clients = Clients::new(seed, mix, clients::TIMEOUT);
    if atomic == AtomicClients::Updates {
        clients.send_updates();
    }
    settle(&mut world, &mut clients);

    clients.watchers = watchers.unwrap_or_default();
    if has_siblings {
        clients.carts = Carts::new(seed, &world);
    }
    let (mut faults, mut operator) =
        (Faults::begin(seed, mix, &mut world), Operator::new(seed, mix));
    world.set_read_faults(mix != ElasticMix::Calm);
    for _ in 0..STEPS {
        if !world.broken().is_empty() {
            break;
        }
        faults.step(&mut world, operator.has_given_up_a_node());
        operator.step(&mut world);
        clients.step(&mut world);
        run_for(&mut world, &mut clients, STEP);
    }
    world.set_read_faults(false);
    clients.carts.stop();
    let (over_at, lost_disks) = (faults.over_at(), faults.end(&mut world));
    if has_watchers {
        (0..STEPS).for_each(|_| run_for(&mut world, &mut clients, STEP));
        clients.watchers.pause();
    }
    settle(&mut world, &mut clients);
    check_unblocked(&mut world, &mut clients, over_at);
    if has_small_limits {
        run_for(&mut world, &mut clients, UNTIL_CLEANUP);
        settle(&mut world, &mut clients);
    }
    if has_watchers {
        settle(&mut world, &mut clients);
        clients.watchers.check(&mut world);
    }
    (0..MACHINES).for_each(|node| world.count_what_it_did(node));
    (ElasticReport { lost_disks, ..report(&mut world, &clients) }, world)
}

/// Advances time by `span`, then checks the replies and the nodes' states.
pub(crate) fn run_for(world: &mut World, clients: &mut Clients, span: Duration) {
    clients.watchers.act(world);
    clients.carts.act(world);
    world.run_for(span);
    clients.take_results(world);
    audit::check(world, clients);
}

/// Waits until no change is in progress and all replicas are equal.
pub(crate) fn settle(world: &mut World, clients: &mut Clients) {
    let until = world.now() + MAX_SETTLING;
    while world.broken().is_empty() {
        let Some(why) = audit::unsettled(world, clients) else {
            return audit::check_settled(world, clients);
        };
        if world.now() >= until {
            return world.breaks(why);
        }
        run_for(world, clients, 4 * STEP);
    }
}

/// Checks that after the last fault no leftover promise (the first phase of a conditional write) blocks reads or
/// writes.
fn check_unblocked(world: &mut World, clients: &mut Clients, over_at: Duration) {
    // Wait for the pauses and delays that were still in effect when the faults ended.
    run_for(world, clients, over_at.saturating_sub(world.now()));
    for is_write in [false, true] {
        // The first attempt may conflict with an owner that writes the key back to resolve an earlier promise.
        if world.broken().is_empty() && !(0..2).any(|_| are_served(world, clients, is_write)) {
            world.breaks("[unblocked] atomic requests fail after the last fault".to_owned());
        }
    }
}

/// Sends an atomic read, or a conditional write, for each key that such requests use. Returns whether all succeed. They are
/// sent one at a time, because a node with small limits may admit one request and have no room to queue another.
fn are_served(world: &mut World, clients: &mut Clients, is_write: bool) -> bool {
    let ((_, failed), until) = (clients.counts(), world.now() + MAX_SETTLING);
    for key in Clients::atomic_keys() {
        clients.use_atomic_key(world, key, is_write);
        while !clients.are_answered() && world.now() < until {
            run_for(world, clients, STEP);
        }
    }
    clients.are_answered() && clients.counts().1 == failed
}

pub(crate) fn report(world: &mut World, clients: &Clients) -> ElasticReport {
    clients.judge(world);
    let (violations, epochs) = (world.broken().to_vec(), world.latest_epoch());
    ElasticReport { violations, epochs, requests: clients.counts(), lost_disks: 0 }
}

pub(crate) fn start(world: &mut World, node: usize) {
    if let Err(error) = world.start(node) {
        world.breaks(format!("{} does not start: {error}", name(node)));
    }
}

/// Draws whether an event with an average rate of `per_second` occurs in this step.
fn happens(random: &mut Random, per_second: f64) -> bool {
    random.chance(per_second * STEP.as_secs_f64())
}
