//! Profiles: which faults a run can have, and how many.

pub(crate) mod collections;
mod history;
pub(crate) mod layouts;
mod transactions;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    time::Duration,
};

use quorate_planted::Site;

use crate::{
    Settings,
    coverage::{CHANGES_COMPLETED, RARE},
    fault::Fault,
};

/// The ranges from which [scenarios](crate::Scenario) are drawn.
#[derive(Clone, Debug)]
pub struct Profile {
    /// The profile's name on the command line.
    pub name: &'static str,
    /// A one-line description of the profile.
    pub about: &'static str,
    /// The cluster sizes to draw from. Repeat a size to make it more likely.
    pub nodes: &'static [usize],
    /// How many client operations a run has.
    pub operations: RangeInclusive<u64>,
    /// How many keys they use.
    pub keys: RangeInclusive<u64>,
    /// The timeout of client requests.
    pub timeout: Duration,
    /// The chance that a run uses sloppy quorums for any of its requests.
    pub sloppy: f64,
    /// The chance that all requests of a run are atomic.
    pub atomic: f64,
    /// Whether a run waits until all tombstones are purged, and fails if they are not.
    pub forgets: bool,
    /// Whether replicas must converge through hints alone. Anti-entropy is then disabled, and hints get a long TTL and
    /// a large size limit.
    pub hints_alone: bool,
    /// The chance that each family of faults is enabled in a run.
    pub swarm: f64,
    /// The chance that files are corrupted in a run. It is separate from `swarm`, because such a run checks fewer guarantees.
    pub rot: f64,
    /// The chance that corruption affects W or more nodes, so that acknowledged writes may be lost. Otherwise it affects fewer.
    pub beyond: f64,
    /// The chance that each [injection site](Site) for rare behavior is enabled in a run. FoundationDB uses 0.25.
    pub sites: f64,
    /// Injection sites that are never enabled.
    pub without_sites: &'static [Site],
    /// The range from which each fault's probability, rate or size is drawn. Faults that are not listed do not happen.
    pub faults: BTreeMap<Fault, (f64, f64)>,
}

const NETWORK: &[(Fault, f64, f64)] = &[
    (Fault::Delay, 1.0, 100.0),
    (Fault::Loss, 0.0, 0.3),
    (Fault::Duplication, 0.0, 0.5),
    (Fault::Replay, 0.0, 0.02),
    (Fault::Corruption, 0.0, 0.005),
    (Fault::Reordering, 0.0, 1.0),
    (Fault::Spike, 0.0, 0.01),
    (Fault::Reset, 0.0, 0.01),
];
const PARTITION: &[(Fault, f64, f64)] = &[
    (Fault::Isolate, 0.0, 8.0),
    (Fault::Halves, 0.0, 6.0),
    (Fault::Bridge, 0.0, 4.0),
    (Fault::OneWay, 0.0, 12.0),
    (Fault::Flapping, 0.0, 6.0),
    (Fault::Lasting, 0.0, 0.1),
    (Fault::Clog, 0.0, 8.0),
    (Fault::Swizzle, 0.0, 4.0),
];
const PROCESS: &[(Fault, f64, f64)] = &[
    (Fault::Kill, 0.0, 10.0),
    (Fault::PowerLoss, 0.0, 10.0),
    (Fault::CrashInActions, 0.0, 10.0),
    (Fault::CrashInTurn, 0.0, 10.0),
    (Fault::CrashInRecovery, 0.0, 0.4),
    (Fault::AllDown, 0.0, 3.0),
    (Fault::CrashLoop, 0.0, 3.0),
    (Fault::OtherOptions, 0.0, 0.5),
    (Fault::Pause, 0.0, 6.0),
    (Fault::Slow, 0.0, 4.0),
];
const CLOCK: &[(Fault, f64, f64)] = &[
    (Fault::Offset, 0.0, 10_000.0),
    (Fault::Drift, 0.0, 500.0),
    (Fault::Step, 0.0, 12.0),
    (Fault::Freeze, 0.0, 4.0),
    (Fault::Leap, 0.0, 2.0),
    (Fault::Smear, 0.0, 4.0),
    (Fault::FarFuture, 0.0, 0.05),
    (Fault::BackOverRestart, 0.0, 0.5),
];
const CLOCKS: &[(Fault, f64, f64)] = &[
    (Fault::Offset, 0.0, 2_000.0),
    (Fault::Drift, 0.0, 500.0),
    (Fault::Step, 0.0, 4.0),
    (Fault::FarOff, 0.0, 6.0),
    (Fault::MostFarOff, 0.0, 4.0),
    (Fault::AllFarOff, 0.0, 4.0),
];
const DISK: &[(Fault, f64, f64)] = &[
    (Fault::IoError, 0.0, 10.0),
    (Fault::BrokenDisk, 0.0, 3.0),
    (Fault::StartError, 0.0, 0.3),
    (Fault::DiskFull, 0.0, 6.0),
    (Fault::SlowDisk, 0.0, 0.005),
];
const ERRORS: &[(Fault, f64, f64)] =
    &[(Fault::IoError, 20.0, 60.0), (Fault::PowerLoss, 10.0, 30.0), (Fault::Delay, 1.0, 10.0)];
const ROT: &[(Fault, f64, f64)] = &[
    (Fault::BitRot, 1.0, 6.0),
    (Fault::HintRot, 0.0, 3.0),
    (Fault::ZeroedSector, 0.0, 3.0),
    (Fault::StraySector, 0.0, 3.0),
];
const LOSS: &[(Fault, f64, f64)] = &[(Fault::Wipe, 0.0, 8.0), (Fault::OldCopy, 0.0, 16.0)];
const LATE: &[(Fault, f64, f64)] = &[
    (Fault::Wipe, 4.0, 14.0),
    (Fault::OldCopy, 0.0, 20.0),
    (Fault::Delay, 1.0, 20.0),
    (Fault::Loss, 0.0, 0.2),
    (Fault::Ragged, 4.0, 20.0),
    (Fault::Isolate, 0.0, 6.0),
    (Fault::OneWay, 0.0, 6.0),
];
const THIN: &[(Fault, f64, f64)] = &[
    (Fault::Wipe, 4.0, 14.0),
    (Fault::OldCopy, 0.0, 20.0),
    (Fault::Delay, 1.0, 60.0),
    (Fault::Loss, 0.0, 0.3),
    (Fault::Spike, 0.0, 0.05),
    (Fault::Reordering, 0.0, 1.0),
    (Fault::Isolate, 0.0, 14.0),
    (Fault::OneWay, 0.0, 14.0),
    (Fault::Clog, 0.0, 20.0),
    (Fault::Pause, 0.0, 10.0),
];
const REBUILT: &[(Fault, f64, f64)] = &[
    (Fault::Wipe, 3.0, 10.0),
    (Fault::LongRecovery, 0.3, 1.0),
    (Fault::Delay, 1.0, 20.0),
    (Fault::Loss, 0.0, 0.1),
    (Fault::OneWay, 0.0, 4.0),
    (Fault::Offset, 4_000.0, 10_000.0),
    (Fault::Step, 0.0, 12.0),
];
const HORIZONS: &[(Fault, f64, f64)] = &[
    (Fault::Wipe, 4.0, 8.0),
    (Fault::LongRecovery, 1.0, 1.0),
    (Fault::Delay, 1.0, 10.0),
    (Fault::Offset, 4_000.0, 10_000.0),
];
const BEGINNING: &[(Fault, f64, f64)] = &[
    (Fault::Absent, 0.1, 0.6),
    (Fault::EarlyEnd, 0.1, 0.6),
    (Fault::NewClusterFlag, 0.8, 0.8),
    (Fault::Wipe, 0.0, 8.0),
    (Fault::Kill, 0.0, 6.0),
    (Fault::Delay, 1.0, 40.0),
    (Fault::Loss, 0.0, 0.2),
    (Fault::Isolate, 0.0, 8.0),
    (Fault::OneWay, 0.0, 8.0),
];
const PROCESSES: &[(Fault, f64, f64)] = &[
    (Fault::SecondProcess, 4.0, 20.0),
    (Fault::OtherCluster, 0.0, 10.0),
    (Fault::Delay, 1.0, 15.0),
    (Fault::Reset, 0.0, 0.002),
    (Fault::Kill, 0.0, 8.0),
    (Fault::PowerLoss, 0.0, 8.0),
    (Fault::Pause, 0.0, 4.0),
];
const CONDITIONS: &[(Fault, f64, f64)] = &[(Fault::Condition, 0.4, 0.8), (Fault::List, 0.0, 0.1)];
const EXPIRY: &[(Fault, f64, f64)] = &[
    (Fault::Condition, 0.1, 0.6),
    (Fault::Expiry, 0.3, 0.9),
    (Fault::List, 0.0, 0.1),
    (Fault::Offset, 0.0, 1_000.0),
    (Fault::Drift, 0.0, 500.0),
    (Fault::Wipe, 0.0, 8.0),
    (Fault::Kill, 0.0, 8.0),
    (Fault::PowerLoss, 0.0, 8.0),
    (Fault::Delay, 1.0, 40.0),
    (Fault::Loss, 0.0, 0.2),
    (Fault::Isolate, 0.0, 8.0),
    (Fault::OneWay, 0.0, 8.0),
];
const LIFETIMES: &[(Fault, f64, f64)] = &[
    (Fault::Condition, 0.1, 0.4),
    (Fault::Expiry, 0.6, 0.9),
    (Fault::List, 0.0, 0.05),
    (Fault::Offset, 0.0, 1_000.0),
    (Fault::Drift, 0.0, 500.0),
    (Fault::FarOff, 1.0, 5.0),
    (Fault::MostFarOff, 0.0, 0.5),
    (Fault::AllFarOff, 0.3, 1.2),
    (Fault::Wipe, 0.0, 2.0),
    (Fault::Kill, 0.0, 6.0),
    (Fault::PowerLoss, 0.0, 3.0),
    (Fault::Delay, 1.0, 40.0),
    (Fault::Loss, 0.0, 0.05),
    (Fault::Isolate, 0.0, 4.0),
    (Fault::OneWay, 0.0, 4.0),
];
/// Faults under which long polls must still return promptly.
const POLLS: &[(Fault, f64, f64)] = &[
    (Fault::Delay, 1.0, 20.0),
    (Fault::Reordering, 0.0, 1.0),
    (Fault::Reset, 0.0, 0.001),
    (Fault::Kill, 0.0, 4.0),
    (Fault::Offset, 0.0, 200.0),
    (Fault::Cancel, 0.0, 0.1),
];
const FEATURES: &[(Fault, f64, f64)] =
    &[(Fault::Condition, 0.2, 0.6), (Fault::Expiry, 0.2, 0.6), (Fault::List, 0.05, 0.3)];
const UPDATES: &[(Fault, f64, f64)] =
    &[(Fault::Update, 1.0, 1.0), (Fault::Condition, 0.05, 0.4), (Fault::Wipe, 0.0, 6.0)];
/// Values that expire, and the clock faults under which each expires within a known time.
const TTLS: &[(Fault, f64, f64)] =
    &[(Fault::Expiry, 0.05, 0.6), (Fault::Offset, 0.0, 1_000.0), (Fault::Drift, 0.0, 500.0)];
/// Rare faults, between which most requests must succeed.
const DEPLOYED: &[(Fault, f64, f64)] = &[
    (Fault::Outage, 4.0, 20.0),
    (Fault::Kill, 0.0, 4.0),
    (Fault::Pause, 0.0, 4.0),
    (Fault::Isolate, 0.0, 3.0),
    (Fault::DiskFull, 0.0, 4.0),
    (Fault::Offset, 0.0, 100.0),
];
const DAYS: &[(Fault, f64, f64)] = &[
    (Fault::LongOutage, 2.0, 14.0),
    (Fault::Kill, 0.0, 4.0),
    (Fault::Pause, 0.0, 2.0),
    (Fault::DiskFull, 0.0, 4.0),
    (Fault::Offset, 0.0, 100.0),
];
const FAILOVER: &[(Fault, f64, f64)] =
    &[(Fault::Kill, 5.0, 15.0), (Fault::Pause, 5.0, 15.0), (Fault::Offset, 0.0, 100.0)];
const DISTANCE: &[(Fault, f64, f64)] = &[(Fault::Distance, 20.0, 500.0)];
const SESSIONS: &[(Fault, f64, f64)] = &[
    (Fault::Update, 0.2, 0.8),
    (Fault::Redis, 0.5, 1.0),
    (Fault::Condition, 0.1, 0.4),
    (Fault::Expiry, 0.1, 0.5),
];
const CLIENT: &[(Fault, f64, f64)] = &[(Fault::Cancel, 0.0, 0.1), (Fault::Retry, 0.0, 0.5)];

/// Injection sites to disable in runs without anti-entropy: those that lose a hint, which only anti-entropy could
/// repair, and those in anti-entropy itself.
const NOT_WITH_HINTS_ALONE: &[Site] = &[
    Site::RefuseHint,
    Site::LogBusy,
    Site::OneRecordFetched,
    Site::OneRecordListed,
    Site::SmallLeaf,
    Site::AbortExchange,
];

impl Profile {
    /// All profiles; the first one is the default.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let every = [NETWORK, PARTITION, PROCESS, CLOCK, DISK, ROT, CLIENT];
        let rotting = [NETWORK, PROCESS, ROT, &[(Fault::Kill, 4.0, 12.0)]];
        let with_fixed_layout = vec![
            Self {
                rot: 0.1,
                ..Self::of(
                    "default",
                    "all categories of faults, each enabled in half of the runs",
                    &every,
                )
            },
            Self { swarm: 1.0, sites: 0.0, ..Self::of("calm", "no faults", &[]) },
            Self {
                swarm: 1.0,
                ..Self::of("network", "unreliable links and partitions", &[NETWORK, PARTITION, CLIENT])
            },
            Self { swarm: 1.0, ..Self::of("crash", "process crashes and power failures", &[PROCESS]) },
            Self {
                swarm: 1.0,
                ..Self::of("disk", "failing, full and slow disks", &[PROCESS, DISK])
            },
            Self {
                swarm: 1.0,
                sites: 0.0,
                ..Self::of("errors", "failed disk writes and syncs, soon followed by a power failure", &[ERRORS])
            }
            .with_sloppy(0.0),
            Self {
                swarm: 1.0,
                ..Self::of(
                    "clock",
                    "wrong clocks, with strict quorums",
                    &[CLOCK, PROCESS, PARTITION],
                )
            }
            .with_sloppy(0.0),
            Self {
                swarm: 0.7,
                forgets: true,
                ..Self::of(
                    "clocks",
                    "one, most or all clocks are wrong by a minute to a year, and all are eventually corrected",
                    &[CLOCKS, PROCESS, PARTITION, NETWORK],
                )
            }
            .with_sloppy(0.3),
            Self {
                swarm: 0.8,
                ..Self::of("sloppy", "sloppy quorums with fallback nodes and hints", &[NETWORK, PARTITION, PROCESS, DISK])
            }
            .with_sloppy(1.0),
            Self {
                swarm: 1.0,
                hints_alone: true,
                without_sites: NOT_WITH_HINTS_ALONE,
                ..Self::of(
                    "handoff",
                    "replicas must converge through hints alone; no crashes, which would lose hints that are not yet stored",
                    &[NETWORK, PARTITION, &[(Fault::Slow, 0.0, 4.0)]],
                )
            },
            Self {
                atomic: 1.0,
                ..Self::of(
                    "atomic",
                    "only atomic requests, under all network, process and clock faults",
                    &[NETWORK, PARTITION, PROCESS, CLOCK, CLIENT],
                )
            },
            Self {
                keys: 1..=4,
                operations: 200..=500,
                atomic: 1.0,
                swarm: 0.7,
                ..Self::of(
                    "conditions",
                    "conditional and atomic requests for a few keys, under network, process and disk faults",
                    &[NETWORK, PARTITION, PROCESS, CLOCK, CONDITIONS],
                )
            }
            .with_sloppy(0.0),
            Self {
                nodes: &[3, 3, 4, 5],
                operations: 200..=500,
                atomic: 1.0,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "swaps",
                    "conditional and atomic requests while disks are lost and tombstones are purged",
                    &[LATE, CONDITIONS].concat(),
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                keys: 8..=24,
                atomic: 1.0,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "promises",
                    "conditional writes overflow small Paxos promise tables, while disks are lost and messages are delayed",
                    &[LATE, CONDITIONS, &[(Fault::Kill, 0.0, 8.0), (Fault::Offset, 0.0, 500.0)]].concat(),
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                operations: 200..=500,
                atomic: 1.0,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "expiry",
                    "values expire while clocks differ, disks are lost, and older writes arrive late",
                    EXPIRY,
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                keys: 20..=60,
                operations: 700..=1_100,
                atomic: 1.0,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "lifetimes",
                    "TTLs of up to 45 s must be honored while one, most or all clocks are far off and then corrected",
                    LIFETIMES,
                )
            },
            Self {
                swarm: 0.6,
                atomic: 0.0,
                forgets: true,
                without_sites: &[Site::RefuseClient, Site::QueueClient],
                ..Self::of(
                    "lives",
                    "disks are lost or restored from old copies while tombstones are purged, with strict quorums",
                    &[LOSS, NETWORK, PARTITION, PROCESS, CLOCK],
                )
            }
            .with_sloppy(0.0),
            Self {
                swarm: 0.6,
                atomic: 0.0,
                forgets: true,
                ..Self::of(
                    "graves",
                    "tombstones are purged while fallback nodes store hints for nodes that are down",
                    &[NETWORK, PARTITION, PROCESS, CLOCK],
                )
            }
            .with_sloppy(1.0),
            Self {
                nodes: &[3, 3, 4],
                timeout: Duration::from_secs(4),
                ..Self::of_few_keys(
                    "thin",
                    "repeated disk losses and isolated nodes, with few keys and barely more nodes than replicas",
                    THIN,
                )
            },
            Self {
                nodes: &[4, 4, 5],
                timeout: Duration::from_secs(8),
                ..Self::of_few_keys(
                    "late",
                    "writes with long timeouts are in flight while disks are lost and tombstones are purged, with few keys",
                    LATE,
                )
            },
            Self {
                nodes: &[4, 5, 5, 6],
                // More keys than usual, so that a missed write is not overwritten before it is noticed.
                keys: 10..=60,
                atomic: 0.5,
                timeout: Duration::from_secs(4),
                ..Self::of_few_keys(
                    "rebuilt",
                    "lost disks, slow rebuilds, wrong clocks and tombstone purges, with more nodes than replicas",
                    REBUILT,
                )
            },
            Self {
                nodes: &[5, 5, 6],
                keys: 10..=60,
                timeout: Duration::from_secs(4),
                hints_alone: true,
                sites: 0.0,
                ..Self::of_few_keys(
                    "horizons",
                    "one node is rebuilt slowly, without anti-entropy, while the others try to purge tombstones",
                    HORIZONS,
                )
            },
            Self {
                nodes: &[3, 3, 3, 4, 5],
                atomic: 0.5,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "beginning",
                    "a new cluster starts with nodes that are missing or crash within a second, with and without --new-cluster",
                    BEGINNING,
                )
            },
            Self {
                swarm: 1.0,
                sites: 0.0,
                ..Self::of(
                    "processes",
                    "duplicate processes run on copies of a node's disk, and nodes of another cluster connect",
                    &[PROCESSES],
                )
            }
            .with_sloppy(0.0),
            Self {
                rot: 1.0,
                ..Self::of(
                    "rot",
                    "files are corrupted, but never all copies of an acknowledged write; reads may miss it until it is repaired",
                    &rotting,
                )
            },
            Self {
                rot: 1.0,
                beyond: 1.0,
                ..Self::of(
                    "beyond",
                    "corruption may destroy all copies of a write; it must be detected and never served, and replicas must converge",
                    &rotting,
                )
            },
            Self {
                keys: 2..=8,
                operations: 400..=800,
                atomic: 1.0,
                swarm: 0.7,
                ..Self::of(
                    "migration",
                    "every restart migrates its data directory, under faults",
                    &[NETWORK, PARTITION, PROCESS, DISK, FEATURES, &[(Fault::Wipe, 0.0, 4.0)]],
                )
            },
            Self::of_polls("polls", "long polls, with pauses between writes; they must return promptly", &[POLLS]),
            Self {
                atomic: 1.0,
                ..Self::of_polls("leases", "long polls on keys with TTLs and conditional writes", &[POLLS, FEATURES])
            },
            Self {
                keys: 20..=150,
                sloppy: 0.8,
                rot: 0.6,
                beyond: 0.3,
                swarm: 0.7,
                forgets: true,
                operations: 400..=800,
                ..Self::of(
                    "queues",
                    "small queues and limits for reads, writes, hints and repairs",
                    &[NETWORK, PARTITION, PROCESS, ROT, CLIENT],
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                keys: 8..=40,
                operations: 400..=800,
                atomic: 1.0,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "tables",
                    "small tables and limits for conditional writes, key listings and tombstone purges",
                    &[LATE, FEATURES, &[(Fault::Kill, 0.0, 8.0)]].concat(),
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                keys: 60..=150,
                operations: 400..=800,
                forgets: true,
                ..Self::of(
                    "memory",
                    "keys and hints fill the memory of the nodes, with partitions, crashes and small limits",
                    &[NETWORK, PARTITION, PROCESS],
                )
            },
            Self {
                keys: 10..=150,
                operations: 400..=800,
                sloppy: 0.6,
                swarm: 0.6,
                ..Self::of(
                    "watches",
                    "prefix watches that resume on other nodes, with sloppy quorums, crashes and small limits",
                    &[NETWORK, PARTITION, PROCESS, CLOCK, DISK],
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                ..Self::of(
                    "pubsub",
                    "publishers and subscribers on all nodes, with partitions and crashes",
                    &[NETWORK, PARTITION, PROCESS],
                )
            },
            Self {
                nodes: &[3, 3, 4, 5],
                keys: 8..=60,
                operations: 400..=800,
                atomic: 0.5,
                swarm: 0.6,
                timeout: Duration::from_secs(2),
                ..Self::of_few_keys(
                    "positions",
                    "prefix watches that resume while disks are lost, values expire and tombstones are purged",
                    &[LATE, FEATURES, &[(Fault::Kill, 0.0, 8.0), (Fault::PowerLoss, 0.0, 8.0)]].concat(),
                )
            },
            Self {
                nodes: &[3, 3, 4, 5, 5],
                keys: 2..=8,
                operations: 200..=500,
                forgets: true,
                rot: 0.1,
                ..Self::of(
                    "siblings",
                    "writes with contexts among plain, conditional and expiring writes, under all faults and with lost disks",
                    &[&every[..], &[LOSS]].concat(),
                )
            },
            Self {
                nodes: &[3, 4, 5],
                keys: 2..=8,
                operations: 200..=500,
                forgets: true,
                swarm: 0.7,
                ..Self::of(
                    "carts",
                    "writes with contexts under partitions and crashes, with small limits and prefix watches",
                    &[NETWORK, PARTITION, PROCESS],
                )
            },
            Self::of_updates(
                "updates",
                "updates, conditional writes and atomic requests for hot keys with TTLs, under network, process and disk faults",
                TTLS,
            ),
            Self::of_updates(
                "counters",
                "the requests of the profile updates without TTLs, with all clock faults and small limits",
                CLOCK,
            ),
            Self::of_updates(
                "redis",
                "the requests of the profile updates, mostly as Redis commands, transactions and scripts",
                &[TTLS, &[(Fault::Redis, 0.5, 1.0)]].concat(),
            ),
            Self::of_deployment("outages", "3 to 12 nodes, of which up to two stay down", &[DEPLOYED]),
            Self {
                timeout: Duration::from_secs(5),
                operations: 300..=600,
                ..Self::of_deployment("regions", "the profile outages in zones that are up to 250 ms apart", &[DEPLOYED, DISTANCE])
            },
            Self {
                atomic: 1.0,
                ..Self::of_deployment("sessions", "the profile outages with Redis commands, updates and TTLs", &[DEPLOYED, SESSIONS])
            },
            Self {
                nodes: &[3, 3, 4, 5],
                operations: 300..=500,
                forgets: true,
                ..Self::of_deployment("days", "a node is down for up to two weeks, misses writes and deletes, and returns", &[DAYS])
            },
            Self {
                atomic: 1.0,
                nodes: &[3, 3, 5],
                ..Self::of_deployment("failover", "the requests of the profile sessions while nodes often hang or are killed", &[FAILOVER, SESSIONS])
            },
            Self {
                nodes: &[3, 3, 5],
                operations: 400..=800,
                ..Self::of_deployment("sick-disks", "the requests of the profile sessions while disks hang or are short of space", &[SESSIONS])
            },
        ];
        let with_features =
            [transactions::profiles(), history::profiles(), collections::profiles()];
        [with_fixed_layout, layouts::profiles(), with_features.concat()].concat()
    }

    /// The profile of this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|profile| profile.name == name)
    }

    /// The settings with which this profile is meant to [run](crate::run_with). They depend on its name.
    #[must_use]
    pub fn settings(&self) -> Settings {
        let default = Settings::default();
        match self.name {
            "migration" => Settings { migrates: true, ..default },
            "polls" | "leases" => Settings { stresses_polls: true, ..default },
            "queues" | "tables" | "counters" => Settings { has_small_limits: true, ..default },
            "memory" => Settings { has_little_memory: true, has_small_limits: true, ..default },
            "watches" => Settings { has_watchers: true, has_small_limits: true, ..default },
            "sick-disks" => Settings { has_sick_disks: true, ..default },
            "pubsub" => Settings { has_pubsub: true, ..default },
            "positions" => Settings { has_watchers: true, ..default },
            "siblings" => Settings { has_siblings: true, ..default },
            "carts" => Settings {
                has_siblings: true,
                has_watchers: true,
                has_small_limits: true,
                ..default
            },
            "transaction-sizes" => Settings {
                has_collections: true,
                has_transactions: true,
                has_tiny_transactions: true,
                ..default
            },
            name => transactions::settings(name)
                .or_else(|| history::settings(name))
                .or_else(|| collections::settings(name))
                .unwrap_or_else(|| layouts::settings(name)),
        }
    }

    /// The coverage names that a few thousand seeds must reach: its faults, its sites and, for the default profile, all rare
    /// states.
    #[must_use]
    pub fn reaches(&self) -> BTreeSet<&'static str> {
        let faults = self.faults.iter().filter(|(_, (_, most))| *most > 0.0);
        let has_sites = cfg!(feature = "buggify") && self.sites > 0.0;
        let is_reachable = |site: &Site| match site {
            Site::CoordinateLocally | Site::ForgetRounds | Site::SmallDeltas => self.atomic > 0.0,
            Site::StepIsLate | Site::HolderSuspected | Site::LooksContended => {
                self.settings().has_transactions
            }
            _ => true,
        };
        let armed =
            |site: &&Site| has_sites && is_reachable(site) && !self.without_sites.contains(site);
        let sites = Site::ALL.iter().filter(armed).map(|site| site.name());
        let rare = match self.settings().layout_changes {
            Some(_) => &[CHANGES_COMPLETED],
            None if self.name == Self::default().name => RARE,
            None => &[],
        };
        faults.map(|(fault, _)| fault.name()).chain(sites).chain(rare.iter().copied()).collect()
    }

    fn of_polls(
        name: &'static str,
        about: &'static str,
        families: &[&[(Fault, f64, f64)]],
    ) -> Self {
        Self {
            nodes: &[3, 3, 4, 5],
            operations: 100..=200,
            keys: 1..=4,
            swarm: 1.0,
            sloppy: 0.0,
            sites: 0.1,
            ..Self::of(name, about, families)
        }
    }

    /// A profile without injection sites, so that the invariant `available` applies to every run.
    fn of_deployment(
        name: &'static str,
        about: &'static str,
        families: &[&[(Fault, f64, f64)]],
    ) -> Self {
        Self {
            nodes: &[3, 3, 5, 6, 9, 12],
            swarm: 1.0,
            sites: 0.0,
            atomic: 0.3,
            ..Self::of(name, about, families)
        }
    }

    fn of_updates(name: &'static str, about: &'static str, clocks: &[(Fault, f64, f64)]) -> Self {
        Self {
            nodes: &[3, 3, 4, 5],
            // The workload has its own keys. This number only sizes the promise tables.
            keys: 4..=12,
            operations: 300..=700,
            atomic: 1.0,
            sloppy: 0.0,
            ..Self::of(name, about, &[UPDATES, NETWORK, PARTITION, PROCESS, DISK, clocks])
        }
    }

    /// A profile with few keys, strict quorums and frequent purges.
    fn of_few_keys(name: &'static str, about: &'static str, faults: &[(Fault, f64, f64)]) -> Self {
        Self {
            keys: 1..=4,
            swarm: 1.0,
            atomic: 0.0,
            forgets: true,
            sites: 0.1,
            without_sites: &[Site::RefuseClient, Site::QueueClient],
            ..Self::of(name, about, &[faults])
        }
        .with_sloppy(0.0)
    }

    fn of(name: &'static str, about: &'static str, families: &[&[(Fault, f64, f64)]]) -> Self {
        let faults = families.iter().flat_map(|family| family.iter());
        Self {
            name,
            about,
            nodes: &[3, 4, 5, 5, 5, 5, 6, 7],
            operations: 600..=1_400,
            keys: 3..=40,
            timeout: Duration::from_millis(800),
            sloppy: 0.5,
            atomic: 0.1,
            forgets: false,
            hints_alone: false,
            swarm: 0.5,
            rot: 0.0,
            beyond: 0.0,
            sites: 0.25,
            without_sites: &[],
            faults: faults.map(|&(fault, least, most)| (fault, (least, most))).collect(),
        }
    }

    fn with_sloppy(self, sloppy: f64) -> Self {
        Self { sloppy, ..self }
    }
}

impl Default for Profile {
    fn default() -> Self {
        Self::all().swap_remove(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_found_by_names_that_differ() {
        for profile in Profile::all() {
            assert_eq!(Profile::named(profile.name).unwrap().about, profile.about);
        }
        assert!(Profile::named("nonsense").is_none());
    }

    #[test]
    fn every_fault_happens_in_some_profile() {
        let profiles = Profile::all();
        for fault in Fault::ALL {
            assert!(profiles.iter().any(|profile| profile.faults.contains_key(fault)), "{fault}");
        }
    }
}
