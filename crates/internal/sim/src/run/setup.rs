//! Builds the world of a run, and starts its nodes.

use std::time::Duration;

use super::restore;
use crate::{
    ElasticMix, Fault, Random, Scenario, Settings, World, limits, options, profile::collections,
};

/// How long the founders of a cluster whose layout will change may take to meet.
const FOUNDED_WITHIN: Duration = Duration::from_secs(30);

pub(super) fn world(scenario: &Scenario, settings: Settings, with_log: bool) -> World {
    let mut options = scenario.world();
    if settings.has_small_limits {
        limits::shrink_options(scenario.seed, &mut options.node);
    }
    if settings.stresses_polls && Random::stream(scenario.seed, "sync time").chance(0.5) {
        // With slow syncs, a watch often begins while all owners are still syncing a write.
        options.sync_time = Duration::from_millis(30);
    }
    let mut world = World::before_start(options);
    world.writes_arrive_once = scenario.atomic;
    world.has_hosts = settings.has_hosts;
    world.founds_with_groups = settings.has_groups
        && (settings.layout_changes.is_none()
            || Random::stream(scenario.seed, "groups").chance(0.6));
    if with_log {
        world.keep_log();
    }
    if scenario.of(Fault::Distance) > 0.0 {
        world.set_zones(&zone_delays(scenario));
    }
    world.check_availability(&scenario.sites);
    let quorum = options::default_quorum(scenario);
    let quorum = quorum.with_sloppy(quorum.sloppy() || settings.has_only_defaults);
    world.set_defaults(quorum, scenario.timeout);
    world.config.migrates = settings.migrates;
    world.config.requests.is_plain_by_default = settings.is_plain_by_default
        || (!settings.mixes_modes && Random::stream(scenario.seed, "plain by default").chance(0.5));
    world.config.fast_path = settings.fast_path;
    if settings.suspends && Random::stream(scenario.seed, "automatic suspension").chance(0.6) {
        world.config.suspend_after = Some(Duration::from_millis(300));
    }
    if settings.has_late_reads {
        world.delay_reads();
        world.set_read_faults(settings.layout_changes != Some(ElasticMix::Calm));
    }
    if settings.has_collections {
        collections::shrink_trees(scenario.seed, &mut world);
    }
    if settings.has_tiny_transactions {
        world.config.transaction_bytes = collections::tiny_transaction_bytes(scenario.seed);
    }
    if settings.has_small_limits {
        limits::shrink_capacities(scenario.seed, &mut world);
    }
    if settings.has_little_memory {
        limits::shrink_memory(scenario, &mut world);
    }
    let has_many_keys = (settings.layout_changes.is_some() && scenario.of(Fault::Update) > 0.0)
        || (settings.has_transactions && !settings.has_small_limits);
    if scenario.has_conditions() && !has_many_keys {
        // In the end, a run whose layout changes requires a write of each key to succeed.
        let least = if settings.layout_changes.is_some() { scenario.keys + 1 } else { 2 };
        world.shrink_promise_tables(least..=2 * scenario.keys);
    }
    if settings.has_watchers {
        // A run that waits for its tombstones to be purged cannot have the default retention.
        let retention = &mut world.config.requests.watch_retention;
        let long = if scenario.forgets { Duration::from_secs(20) } else { *retention };
        *retention =
            *Random::stream(scenario.seed, "watch retention").pick(&[Duration::ZERO, long]);
    }
    if settings.layout_changes.is_some() {
        found_with_spare_machines(scenario, settings, &mut world);
    } else if !scenario.begins_in_part() {
        world.start_all(0..scenario.nodes);
    }
    if settings.restores_cluster {
        restore::write_kept_keys(&mut world);
    }
    world
}

/// Draws the one-way delays between zones.
fn zone_delays(scenario: &Scenario) -> Vec<Vec<Duration>> {
    let mut random = Random::stream(scenario.seed, "zones");
    let zones = 2 + random.index(3);
    let longest = Duration::from_secs_f64(scenario.of(Fault::Distance) / 2e3);
    let mut delay =
        |from, to| if from == to { Duration::ZERO } else { random.between(longest / 8, longest) };
    (0..zones).map(|from| (0..zones).map(|to| delay(from, to)).collect()).collect()
}

/// Founds the cluster on some of the machines. The others wait to join it.
fn found_with_spare_machines(scenario: &Scenario, settings: Settings, world: &mut World) {
    let mut random = Random::stream(scenario.seed, "founders");
    let owners = if settings.has_local_quorums { 4 + random.index(3) } else { scenario.owners };
    // One node less than two groups need, so that the first group often splits.
    let fewest = if settings.has_groups { 2 * owners - 1 } else { owners };
    let founders = (fewest + random.index(3)).min(scenario.nodes);
    if settings.has_local_quorums {
        world.found_in_zones(founders, owners, 2, Duration::from_millis(15))
    } else {
        world.change_layouts(founders, owners)
    }
    world.set_join_option(random.below(3) == 0);
    world.start_all(founders..scenario.nodes);
    while !(0..founders).all(|node| world.counts(node)) && world.now() < FOUNDED_WITHIN {
        world.run_for(Duration::from_millis(500));
    }
}
