//! The profiles whose clients use collections that are stored in tiny pages.

use std::time::Duration;

use quorate_node::internal::TreeSettings;
use quorate_storage::SyncPolicy;
use quorate_tree::Sizes;

use super::{
    DEPLOYED, DISK, FAILOVER, NETWORK, PARTITION, PROCESS, Profile,
    layouts::{self, BRIEF, RARE, SOME_LOSS},
};
use crate::{ElasticMix, Fault, FileOptions, Random, Scenario, Settings, World};

type Faults = &'static [(Fault, f64, f64)];

const WIPES: Faults = &[(Fault::Wipe, 0.0, 6.0)];
/// Collections that expire, and the clock faults under which each does so within a known time.
const TTLS: Faults =
    &[(Fault::Expiry, 0.0, 0.04), (Fault::Offset, 0.0, 1_000.0), (Fault::Drift, 0.0, 500.0)];
const EXPIRY: Faults = &[(Fault::Expiry, 0.0, 0.04)];
/// Frequent power failures, while some replicas are behind.
const POWER: Faults = &[
    (Fault::PowerLoss, 10.0, 60.0),
    (Fault::CrashInTurn, 0.0, 10.0),
    (Fault::CrashInActions, 0.0, 10.0),
    (Fault::CrashInRecovery, 0.0, 0.2),
    (Fault::AllDown, 0.0, 10.0),
    (Fault::Delay, 1.0, 10.0),
    (Fault::Isolate, 0.0, 10.0),
    (Fault::OneWay, 0.0, 20.0),
];
/// A round trip between two zones takes up to 200 ms.
const DISTANCE: Faults = &[(Fault::Distance, 100.0, 200.0)];

pub(super) fn profiles() -> Vec<Profile> {
    // The clients of transactions get the few `operations`.
    let with_faults = |name, about, faults: &[Faults]| Profile {
        nodes: &[3, 3, 4, 5, 6],
        keys: 8..=24,
        operations: 5..=10,
        timeout: Duration::from_secs(2),
        atomic: 1.0,
        sloppy: 0.0,
        ..Profile::of(name, about, faults)
    };
    let all = [WIPES, NETWORK, PARTITION, PROCESS, DISK, TTLS];
    let deployed = |name, about, faults: &[Faults]| Profile {
        nodes: &[3, 3, 5, 6],
        swarm: 1.0,
        sites: 0.0,
        ..with_faults(name, about, faults)
    };
    let with_layouts = |name, about, faults: &[Faults]| Profile {
        operations: 5..=10,
        ..layouts::profile(name, about, faults, ElasticMix::Conditions)
    };
    vec![
        with_faults(
            "collections",
            "commands on collections in tiny pages, under network, process and disk faults",
            &all,
        ),
        with_faults("collection-limits", "the profile collections with small limits", &all),
        Profile {
            operations: 0..=0,
            swarm: 1.0,
            ..with_faults(
                "collection-power",
                "collections during power failures, which undo recent writes unless each one is synced",
                &[POWER, EXPIRY],
            )
        },
        deployed(
            "collection-failover",
            "collections while nodes often hang or are killed",
            &[FAILOVER, EXPIRY],
        ),
        deployed(
            "collection-shortages",
            "collections while disks hang or are short of space",
            &[EXPIRY],
        ),
        Profile {
            timeout: Duration::from_secs(5),
            ..deployed(
                "collection-regions",
                "collections in zones that are up to 100 ms apart, while up to two nodes stay down",
                &[DEPLOYED, DISTANCE, EXPIRY],
            )
        },
        with_layouts(
            "collection-layouts",
            "collections during layout changes, with lost disks",
            &[BRIEF, SOME_LOSS, EXPIRY],
        ),
        with_layouts(
            "collection-suspensions",
            "collections while absent members are suspended and return",
            &[RARE, SOME_LOSS, EXPIRY],
        ),
        with_layouts(
            "collection-restores",
            "collections in a cluster that is restored from node backups of different ages",
            &[RARE, EXPIRY],
        ),
        with_layouts(
            "collection-forced",
            "collections in a cluster that loses a majority, and is recovered by force",
            &[RARE, EXPIRY],
        ),
        with_layouts(
            "collection-losses",
            "collections that are renamed just before most of their owners are lost",
            &[RARE, EXPIRY],
        ),
        Profile {
            operations: 0..=0,
            ..with_faults(
                "transaction-sizes",
                "the profile collections with a tiny max_transaction_bytes, which differs between nodes and restarts",
                &all,
            )
        },
    ]
}

/// The settings of the profile with this name; `None` if it is not one of these.
pub(super) fn settings(name: &str) -> Option<Settings> {
    let usual = Settings { has_collections: true, has_transactions: true, ..Settings::default() };
    let with_layouts = Settings { layout_changes: Some(ElasticMix::Conditions), ..usual };
    Some(match name.strip_prefix("collection")? {
        "-limits" => Settings { has_small_limits: true, ..usual },
        "-power" => Settings { cuts_power_before_syncs: true, ..usual },
        "-shortages" => Settings { has_sick_disks: true, ..usual },
        "-layouts" => with_layouts,
        "-suspensions" => Settings { suspends: true, ..with_layouts },
        "-restores" => Settings { restores_cluster: true, ..with_layouts },
        "-forced" => Settings { loses_majority: true, ..with_layouts },
        "-losses" => Settings { loses_owners: true, ..with_layouts },
        _ => usual,
    })
}

/// Makes room for the journals of several roots, and sets the pace of the clients.
pub(crate) fn adapt(scenario: &mut Scenario, settings: Settings) {
    let mut random = Random::stream(scenario.seed, "collection options");
    let FileOptions { segment_bytes, max_payload_bytes, .. } = FileOptions::default();
    scenario.files = FileOptions { segment_bytes, max_payload_bytes, ..scenario.files };
    scenario.think = Duration::from_millis(*random.pick(&[5, 40, 100]));
    if settings.cuts_power_before_syncs {
        let interval = SyncPolicy::Interval(Duration::from_millis(*random.pick(&[50, 1_000])));
        scenario.files.sync =
            *random.pick(&[SyncPolicy::Always, interval, interval, SyncPolicy::Os]);
    }
}

/// The values of `max_transaction_bytes` that the nodes of a run choose from. The lowest one of the members applies, so they are close
/// together. Roots and replies have from a hundred to a few thousand bytes.
pub(crate) fn tiny_transaction_bytes(seed: u64) -> Vec<usize> {
    let lowest = *Random::stream(seed, "transaction sizes").pick(&[200, 500, 1_000, 3_000]);
    vec![lowest, 2 * lowest, 2 * lowest, 4 * lowest]
}

/// Makes a hundred elements need several levels of pages, and sweeps follow flushes closely. Call it before any node starts.
pub(crate) fn shrink_trees(seed: u64, world: &mut World) {
    let mut random = Random::stream(seed, "trees");
    let requests = &mut world.config.requests;
    let scale = *random.pick(&[1, 1, 2, 4]);
    let Sizes { open_bytes, buffer_bytes, leaf_bytes, .. } = Sizes::TINY;
    requests.collection_record_bytes = *random.pick(&[0, 60]);
    requests.trees = TreeSettings {
        sizes: Sizes {
            open_bytes: open_bytes * scale,
            buffer_bytes: buffer_bytes * scale,
            leaf_bytes: leaf_bytes * scale,
            ..Sizes::TINY
        },
        record_elements: *random.pick(&[0, 4]),
        full_root_bytes: *random.pick(&[400, 1_000, 4_000]),
        whole_scan_bytes: 100,
        transaction_bytes: if seed.is_multiple_of(3) {
            0
        } else {
            TreeSettings::DEFAULT.transaction_bytes
        },
        page_out_bytes: 0,
        sweep_delay: Duration::from_millis(*random.pick(&[3, 3, 20, 300])),
        survey_interval: Duration::from_millis(*random.pick(&[300, 1_000, 4_000])),
    };
    // Without a cache, every request fetches its pages.
    if random.chance(0.6) {
        world.config.limits.page_cache_bytes = *random.pick(&[0, 0, 4 << 10]);
    }
    world.check_pages();
}
