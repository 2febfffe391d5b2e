//! The profiles whose clients send transactions.

use super::{
    CLOCK, DEPLOYED, DISK, DISTANCE, FAILOVER, NETWORK, PARTITION, PROCESS, Profile, TTLS,
    layouts::{self, BRIEF, RARE, SOME_LOSS},
};
use crate::{ElasticMix, Fault, Settings};

type Faults = &'static [(Fault, f64, f64)];

const CONDITIONS: Faults = &[(Fault::Condition, 0.05, 0.5)];
const WIPES: Faults = &[(Fault::Wipe, 0.0, 6.0)];
const EXPIRY: Faults = &[(Fault::Expiry, 0.05, 0.4)];
/// Faults that mostly leave a majority, so that waiters must be served. A fifth of the kills follow a drain.
const SINGLE_FAILURES: Faults = &[
    // Beyond this, a server's default timeout would grow with the round trips.
    (Fault::Delay, 1.0, 8.0),
    (Fault::Kill, 0.0, 12.0),
    (Fault::Pause, 0.0, 4.0),
    (Fault::Isolate, 0.0, 4.0),
    (Fault::OneWay, 0.0, 3.0),
];

const TWO_OUTAGES: Faults = &[
    (Fault::Outage, 60.0, 120.0),
    (Fault::Delay, 1.0, 8.0),
    (Fault::Pause, 0.0, 4.0),
    (Fault::Isolate, 0.0, 4.0),
];

pub(super) fn profiles() -> Vec<Profile> {
    let with_all_faults = |name, about, clocks: Faults| Profile {
        nodes: &[3, 3, 4, 5],
        // The clients have their own keys. This number only sizes small promise tables.
        keys: 8..=24,
        operations: 150..=300,
        atomic: 1.0,
        sloppy: 0.0,
        ..Profile::of(name, about, &[CONDITIONS, WIPES, NETWORK, PARTITION, PROCESS, DISK, clocks])
    };
    let deployed = |name, about, faults: Faults| Profile {
        operations: 300..=500,
        atomic: 1.0,
        ..Profile::of_deployment(name, about, &[CONDITIONS, EXPIRY, faults])
    };
    let with_layouts = |name, about, faults| {
        layouts::profile(
            name,
            about,
            &[CONDITIONS, EXPIRY, faults, SOME_LOSS],
            ElasticMix::Conditions,
        )
    };
    vec![
        with_all_faults(
            "transactions",
            "transactions among atomic requests and TTLs, under network, process and disk faults",
            TTLS,
        ),
        Profile {
            forgets: true,
            ..with_all_faults(
                "transaction-purges",
                "the profile transactions with many deletes, which must be purged",
                TTLS,
            )
        },
        with_all_faults(
            "transaction-limits",
            "transactions without TTLs, with all clock faults and small limits",
            CLOCK,
        ),
        Profile {
            nodes: &[3, 3, 5],
            ..deployed(
                "transaction-failover",
                "transactions while nodes often hang or are killed",
                FAILOVER,
            )
        },
        Profile {
            nodes: &[3, 3, 5],
            keys: 40..=150,
            ..deployed(
                "transaction-shortages",
                "transactions while disks hang, and disks and memory are short of space",
                &[],
            )
        },
        deployed(
            "transaction-outages",
            "transactions on 3 to 12 nodes, of which up to two stay down",
            DEPLOYED,
        ),
        Profile {
            timeout: std::time::Duration::from_secs(20),
            operations: 60..=120,
            ..deployed(
                "transaction-regions",
                "transactions in zones that are up to 250 ms apart",
                DISTANCE,
            )
        },
        Profile {
            operations: 10..=20,
            ..with_all_faults(
                "retries",
                "writes with idempotency keys that are repeated on other nodes, under network, process and disk faults",
                TTLS,
            )
        },
        Profile {
            nodes: &[3, 3, 5],
            operations: 10..=20,
            ..deployed(
                "retries-failover",
                "the same writes while nodes are drained, killed, paused and cut off",
                SINGLE_FAILURES,
            )
        },
        Profile {
            operations: 20..=40,
            ..with_all_faults(
                "pipelines",
                "Redis connections with pipelines and transactions, under network, process and disk faults",
                &[],
            )
        },
        Profile {
            operations: 20..=40,
            ..with_all_faults(
                "pipelines-limits",
                "the profile pipelines with small limits, so that requests wait for memory and for peers",
                &[],
            )
        },
        Profile {
            operations: 20..=40,
            ..with_all_faults(
                "pipelines-archived",
                "the profile pipelines with prefix watches and a follower, so that deletes of absent keys are recorded",
                &[],
            )
        },
        Profile {
            nodes: &[3, 3, 5],
            operations: 10..=20,
            ..deployed(
                "blocking",
                "Redis workers in blocking pops, while nodes are drained, killed, paused and cut off",
                SINGLE_FAILURES,
            )
        },
        Profile {
            operations: 10..=20,
            ..with_all_faults(
                "blocking-faults",
                "Redis workers in blocking pops, under network, process and disk faults",
                &[],
            )
        },
        Profile {
            operations: 10..=20,
            ..with_all_faults(
                "blocking-limits",
                "the profile blocking-faults with small limits",
                &[],
            )
        },
        Profile {
            operations: 10..=20,
            ..with_layouts(
                "blocking-layouts",
                "Redis workers in blocking pops during layout changes",
                RARE,
            )
        },
        with_all_faults(
            "defaults",
            "requests without options on the keys of transactions, with TTLs, partitions and lost disks",
            TTLS,
        ),
        Profile {
            nodes: &[5],
            ..deployed(
                "defaults-outages",
                "the same requests on five nodes, of which two soon stay down",
                TWO_OUTAGES,
            )
        },
        with_all_faults(
            "mixed",
            "requests in all modes on the keys of transactions, with TTLs, partitions and lost disks",
            TTLS,
        ),
        Profile {
            timeout: std::time::Duration::from_secs(20),
            operations: 60..=120,
            atomic: 1.0,
            ..Profile::of_deployment(
                "mixed-regions",
                "requests in all modes in zones that are up to 250 ms apart, with partitions",
                &[CONDITIONS, EXPIRY, DISTANCE, PARTITION],
            )
        },
        with_layouts(
            "mixed-layouts",
            "requests in all modes during layout changes, with lost disks",
            BRIEF,
        ),
        with_layouts(
            "mixed-suspensions",
            "requests in all modes in two zones, while absent members are suspended and return",
            RARE,
        ),
        with_layouts(
            "transaction-layouts",
            "transactions during layout changes, with lost disks",
            BRIEF,
        ),
        with_layouts(
            "transaction-suspensions",
            "transactions while absent members are suspended and return",
            RARE,
        ),
    ]
}

/// The settings of the profile with this name; `None` if it is not one of these.
pub(super) fn settings(name: &str) -> Option<Settings> {
    let defaults = name.strip_prefix("defaults");
    let mixed = name.strip_prefix("mixed").or(defaults);
    let mixes_modes = mixed.is_some();
    let pipelines = name.strip_prefix("pipelines");
    let has_redis_connections = pipelines.is_some();
    let blocking = name.strip_prefix("blocking");
    let retries = name.strip_prefix("retries");
    let usual = Settings {
        has_workers: blocking.is_some(),
        has_retriers: retries.is_some(),
        has_transactions: true,
        mixes_modes,
        has_only_defaults: defaults.is_some(),
        has_redis_connections,
        ..Settings::default()
    };
    let with_layouts = Settings { layout_changes: Some(ElasticMix::Conditions), ..usual };
    Some(
        match mixed
            .or(pipelines)
            .or(blocking)
            .or(retries)
            .or_else(|| name.strip_prefix("transaction"))?
        {
            "-limits" => Settings { has_small_limits: true, ..usual },
            "-shortages" => Settings { has_sick_disks: true, has_little_memory: true, ..usual },
            "-archived" => Settings { has_follower: true, has_watchers: true, ..usual },
            "-layouts" => with_layouts,
            "-suspensions" => {
                Settings { suspends: true, has_local_quorums: mixes_modes, ..with_layouts }
            }
            _ => usual,
        },
    )
}
