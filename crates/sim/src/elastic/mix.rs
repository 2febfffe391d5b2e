//! Event mixes for runs with layout changes.

use std::time::Duration;

use quorate_node::NodeOptions;

use super::MACHINES;
use crate::{Random, WorldOptions};

/// Selects which events are frequent in a run. If all were frequent at once, few layout changes would complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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

    pub(super) fn of(seed: u64) -> Self {
        Self::ALL[usize::try_from(seed % Self::ALL.len() as u64).expect("a small number")]
    }

    /// The `number`th seed, counting from 0, for which [`run_elastic`](crate::run_elastic) uses this mix.
    #[must_use]
    pub fn seed(self, number: u64) -> u64 {
        number * Self::ALL.len() as u64 + self as u64
    }

    pub(super) fn options(self, seed: u64, random: &mut Random) -> WorldOptions {
        // Frequent anti-entropy raises purge horizons, but also repairs the differences that would expose a bug.
        let (interval_ms, grace_ms) = match self {
            Self::Calm => (1_500, 2_600),
            Self::Horizons => (*random.pick(&[100, 300]), 0),
            Self::Hints | Self::Sizes => (5_000, 1_000),
            _ => (*random.pick(&[400, 1_500, 5_000]), *random.pick(&[0, 1_000])),
        };
        let node = NodeOptions {
            anti_entropy_interval: Some(Duration::from_millis(interval_ms)),
            write_grace: Duration::from_millis(grace_ms),
            ..NodeOptions::default()
        };
        WorldOptions { seed, nodes: MACHINES, node, ..WorldOptions::default() }
    }

    pub(super) fn loses_disks(self) -> bool {
        !matches!(self, Self::Calm | Self::Hints)
    }
}
