//! The profiles in which the layout changes.

use std::time::Duration;

use quorate_node::NodeOptions;
use quorate_storage::SyncPolicy;

use super::{Profile, ROT};
use crate::{Fault, Random, Scenario, Settings, scenario::majorities};

/// The number of machines, including those that are not members of the cluster.
pub(crate) const MACHINES: usize = 6;

type Faults = &'static [(Fault, f64, f64)];

/// Frequent faults, most of which delay a change without stopping it.
pub(super) const BRIEF: Faults = &[
    (Fault::Delay, 1.0, 12.0),
    (Fault::Loss, 0.0, 0.002),
    (Fault::Duplication, 0.0, 0.01),
    (Fault::Corruption, 0.0, 0.0005),
    (Fault::Reordering, 0.0, 0.1),
    (Fault::Spike, 0.0, 0.0005),
    (Fault::Reset, 0.0, 0.001),
    (Fault::Stall, 15.0, 90.0),
    (Fault::Isolate, 0.0, 15.0),
    (Fault::OneWay, 0.0, 30.0),
    (Fault::Clog, 0.0, 10.0),
    (Fault::Kill, 0.0, 30.0),
    (Fault::PowerLoss, 0.0, 15.0),
    (Fault::CrashInActions, 0.0, 15.0),
    (Fault::CrashInTurn, 0.0, 5.0),
    (Fault::Pause, 0.0, 12.0),
    (Fault::IoError, 0.0, 15.0),
    (Fault::DiskFull, 0.0, 15.0),
    (Fault::Offset, 0.0, 500.0),
];
/// Faults that leave time for a suspension, which needs all other members.
pub(super) const RARE: Faults = &[
    (Fault::Delay, 1.0, 12.0),
    (Fault::Reordering, 0.0, 0.1),
    (Fault::Reset, 0.0, 0.0003),
    (Fault::Stall, 0.0, 20.0),
    (Fault::OneWay, 0.0, 4.0),
    (Fault::Kill, 0.0, 6.0),
    (Fault::PowerLoss, 0.0, 4.0),
    (Fault::CrashInActions, 0.0, 4.0),
    (Fault::Pause, 0.0, 4.0),
    (Fault::IoError, 0.0, 3.0),
    (Fault::Offset, 0.0, 500.0),
];
const SWAPS: Faults = &[(Fault::Condition, 0.6, 0.6), (Fault::List, 0.1, 0.1)];
pub(super) const SOME_LOSS: Faults = &[(Fault::Wipe, 8.0, 20.0), (Fault::OldCopy, 0.0, 20.0)];
const MUCH_LOSS: Faults = &[(Fault::Wipe, 40.0, 80.0), (Fault::OldCopy, 0.0, 60.0)];
const CLOCK_ERRORS: Faults =
    &[(Fault::Offset, 200.0, 1_000.0), (Fault::Drift, 0.0, 500.0), (Fault::Step, 0.0, 8.0)];
const REDIS: Faults =
    &[(Fault::Update, 0.7, 1.0), (Fault::Redis, 0.5, 1.0), (Fault::Condition, 0.1, 0.4)];

pub(super) fn profiles() -> Vec<Profile> {
    let restores = Profile {
        name: "restores",
        about: "all disks are lost after layout changes, and the cluster is restored from node backups of different ages",
        operations: 12..=20,
        ..ElasticMix::Disks.profile()
    };
    let forced = Profile {
        operations: 12..=20,
        ..profile(
            "forced",
            "a majority of the nodes is lost after layout changes, and an operator forces a layout without them",
            &[SWAPS, BRIEF],
            ElasticMix::Disks,
        )
    };
    let combined = Profile {
        rot: 1.0,
        ..profile(
            "combined",
            "layout changes, Redis commands, prefix watches, bit rot and clock errors together",
            &[BRIEF, REDIS, ROT, &[(Fault::BitRot, 6.0, 20.0)], CLOCK_ERRORS],
            ElasticMix::Conditions,
        )
    };
    let suspensions = [
        profile(
            "local",
            "local quorums in two distant zones, with lost disks, purges, suspensions and layout changes",
            &[SWAPS, RARE, SOME_LOSS],
            ElasticMix::Horizons,
        ),
        profile(
            "suspensions",
            "absent members are suspended and return, with frequent purges, lost disks and layout changes",
            &[SWAPS, RARE, SOME_LOSS],
            ElasticMix::Horizons,
        ),
        profile(
            "suspended-hints",
            "absent members are suspended while sloppy writes leave hints for them and on them",
            &[SWAPS, RARE],
            ElasticMix::Hints,
        ),
        profile(
            "suspended-updates",
            "absent members are suspended among Redis commands and prefix watches",
            &[RARE, REDIS, SOME_LOSS],
            ElasticMix::Conditions,
        ),
    ];
    ElasticMix::ALL
        .map(ElasticMix::profile)
        .into_iter()
        .chain([restores, forced, combined])
        .chain(suspensions)
        .collect()
}

/// The settings of the profile with this name; the defaults if its layout does not change.
pub(super) fn settings(name: &str) -> Settings {
    let of = |layout_changes| Settings { layout_changes, ..Settings::default() };
    match name {
        "restores" => Settings { restores_cluster: true, ..of(Some(ElasticMix::Disks)) },
        "forced" => Settings { loses_majority: true, ..of(Some(ElasticMix::Disks)) },
        "combined" => {
            Settings { has_watchers: true, has_pubsub: true, ..of(Some(ElasticMix::Conditions)) }
        }
        "local" => Settings { has_local_quorums: true, ..settings("suspensions") },
        "suspensions" => Settings { suspends: true, ..of(Some(ElasticMix::Horizons)) },
        "suspended-hints" => Settings { suspends: true, ..of(Some(ElasticMix::Hints)) },
        "suspended-updates" => {
            Settings { suspends: true, has_watchers: true, ..of(Some(ElasticMix::Conditions)) }
        }
        name => of(name.strip_prefix("layout-").and_then(ElasticMix::named)),
    }
}

/// Slows repair down in half of the runs, so that the owners of a key still differ when one of them is suspended or rebuilt.
pub(crate) fn adapt_to_absences(scenario: &mut Scenario) {
    if Random::stream(scenario.seed, "slow repair").chance(0.5) {
        scenario.node.anti_entropy_interval = Some(Duration::from_secs(3));
    }
}

/// A profile whose clients are busy for about eight seconds.
pub(super) fn profile(
    name: &'static str,
    about: &'static str,
    faults: &[Faults],
    mix: ElasticMix,
) -> Profile {
    let per_s = u64::from(mix.atomic_requests_per_s());
    Profile {
        nodes: &[MACHINES],
        operations: 7 * per_s..=9 * per_s,
        keys: 2..=2,
        timeout: Duration::from_secs(2),
        atomic: 1.0,
        forgets: true,
        swarm: 1.0,
        sites: if mix == ElasticMix::Calm { 0.0 } else { 0.03 },
        ..Profile::of(name, about, faults)
    }
}

/// Selects which events are frequent in a run. If all were frequent at once, few layout changes would complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElasticMix {
    /// No faults are injected, so no request may fail.
    Calm,
    /// Disks are lost, and nodes are declared lost.
    Disks,
    /// Writes are sloppy or need one ack. No disk is lost, so all of them must survive.
    Hints,
    /// Many deletes, no grace period before tombstones are purged, and skewed clocks.
    Horizons,
    /// Competing layout proposals and aborts, while disks are lost.
    Votes,
    /// N, R and W change.
    Sizes,
    /// Conditional writes contend for a few keys, which are also listed.
    Conditions,
    /// Contending conditional writes with values that expire, and skewed clocks.
    Expiry,
}

impl ElasticMix {
    const ALL: [Self; 8] = [
        Self::Calm,
        Self::Disks,
        Self::Hints,
        Self::Horizons,
        Self::Votes,
        Self::Sizes,
        Self::Conditions,
        Self::Expiry,
    ];

    /// The mix of this name, in any letter case.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mix| format!("{mix:?}").eq_ignore_ascii_case(name))
    }

    pub(crate) fn of(seed: u64) -> Self {
        Self::ALL[usize::try_from(seed % Self::ALL.len() as u64).expect("a small number")]
    }

    /// The `number`th seed, counting from 0, for which [`run_elastic`](crate::run_elastic) uses this mix.
    #[must_use]
    pub fn seed(self, number: u64) -> u64 {
        number * Self::ALL.len() as u64 + self as u64
    }

    pub(crate) fn profile(self) -> Profile {
        let (name, about, faults): (_, _, &[Faults]) = match self {
            Self::Calm => (
                "layout-calm",
                "layout changes without faults; no plain request may fail",
                &[SWAPS],
            ),
            Self::Disks => (
                "layout-disks",
                "layout changes while disks and nodes are lost",
                &[SWAPS, BRIEF, MUCH_LOSS],
            ),
            Self::Hints => {
                ("layout-hints", "layout changes with sloppy writes and w=1", &[SWAPS, BRIEF])
            }
            Self::Horizons => (
                "layout-horizons",
                "layout changes with frequent purges and wrong clocks",
                &[SWAPS, BRIEF, SOME_LOSS, CLOCK_ERRORS],
            ),
            Self::Votes => (
                "layout-votes",
                "competing proposals and aborts while disks are lost",
                &[SWAPS, BRIEF, MUCH_LOSS],
            ),
            Self::Sizes => ("layout-sizes", "changes of N, R and W", &[SWAPS, BRIEF, SOME_LOSS]),
            Self::Conditions => (
                "layout-conditions",
                "layout changes while conditional writes contend",
                &[SWAPS, BRIEF, SOME_LOSS],
            ),
            Self::Expiry => (
                "layout-expiry",
                "layout changes while contended values expire",
                &[
                    SWAPS,
                    BRIEF,
                    SOME_LOSS,
                    &[(Fault::Expiry, 0.5, 0.5), (Fault::Offset, 200.0, 500.0)],
                ],
            ),
        };
        profile(name, about, faults, self)
    }

    pub(crate) const fn plain_requests_per_s(self) -> u32 {
        match self {
            Self::Conditions | Self::Expiry | Self::Votes => 5,
            Self::Hints => 20,
            _ => 15,
        }
    }

    const fn atomic_requests_per_s(self) -> u32 {
        if matches!(self, Self::Conditions | Self::Expiry) { 25 } else { 5 }
    }

    /// Gives a scenario the initial quorums, the options and the pace of this mix.
    pub(crate) fn adapt(self, scenario: &mut Scenario) {
        let mut random = Random::stream(scenario.seed, "layout options");
        // Frequent anti-entropy raises purge horizons, but also repairs the differences that would expose a bug.
        let (interval_ms, grace_ms) = match self {
            Self::Calm => (1_500, 2_600),
            Self::Horizons => (*random.pick(&[100, 300]), 0),
            Self::Hints | Self::Sizes => (5_000, 1_000),
            _ => (*random.pick(&[400, 1_500, 5_000]), *random.pick(&[0, 1_000])),
        };
        scenario.node = NodeOptions {
            anti_entropy_interval: Some(Duration::from_millis(interval_ms)),
            write_grace: Duration::from_millis(grace_ms),
            ..NodeOptions::default()
        };
        scenario.files.sync = SyncPolicy::Always;
        scenario.owners = 3;
        scenario.quorum = majorities(3);
        scenario.hot = 0.3;
        scenario.deletes = 0.2;
        // Each client sends two requests per second, unless they are slow.
        scenario.clients = self.atomic_requests_per_s().div_ceil(2) as usize;
        scenario.think = Duration::from_millis(500);
    }
}
