//! The profiles in which a follower archives all changes.

use super::{
    DISK, FAILOVER, NETWORK, PARTITION, PROCESS, Profile,
    layouts::{self, BRIEF, RARE, SOME_LOSS},
};
use crate::{ElasticMix, Fault, Settings};

type Faults = &'static [(Fault, f64, f64)];

const FEATURES: Faults = &[(Fault::Condition, 0.05, 0.5), (Fault::Expiry, 0.05, 0.4)];
const WIPES: Faults = &[(Fault::Wipe, 0.0, 10.0)];
/// The guarantee holds up to the difference between clocks, so a large one would hide faults.
const OFFSETS: Faults = &[(Fault::Offset, 0.0, 100.0)];
const DELAYS: Faults = &[(Fault::Delay, 1.0, 20.0)];

pub(super) fn profiles() -> Vec<Profile> {
    let with_transactions = |profile| Profile {
        keys: 8..=24,
        operations: 40..=80,
        atomic: 1.0,
        sloppy: 0.0,
        ..profile
    };
    let with_layouts = |name, about, faults| Profile {
        operations: 40..=80,
        ..layouts::profile(name, about, &[FEATURES, faults, SOME_LOSS], ElasticMix::Conditions)
    };
    vec![
        with_transactions(Profile {
            nodes: &[3, 3, 4, 5],
            ..Profile::of(
                "history",
                "a follower and transactions, under network, process and disk faults",
                &[FEATURES, WIPES, NETWORK, PARTITION, PROCESS, DISK, OFFSETS],
            )
        }),
        Profile {
            nodes: &[4, 5, 5, 6],
            operations: 100..=300,
            sloppy: 1.0,
            atomic: 0.0,
            forgets: true,
            ..Profile::of(
                "history-hints",
                "a follower with sloppy writes, siblings and purging",
                &[WIPES, NETWORK, PARTITION, PROCESS, OFFSETS],
            )
        },
        with_transactions(Profile {
            nodes: &[3, 3, 5],
            ..Profile::of_deployment(
                "history-failover",
                "a follower and transactions while nodes often hang or are killed",
                &[FEATURES, FAILOVER],
            )
        }),
        with_transactions(Profile {
            forgets: true,
            ..Profile::of_deployment(
                "history-calm",
                "a follower that must keep up, also when a node goes down",
                &[FEATURES, DELAYS],
            )
        }),
        with_layouts("history-layouts", "a follower during layout changes, with lost disks", BRIEF),
        with_layouts(
            "history-suspensions",
            "a follower while members are suspended and return",
            RARE,
        ),
    ]
}

/// The settings of the profile with this name; `None` if it is not one of these.
pub(super) fn settings(name: &str) -> Option<Settings> {
    let usual = Settings { has_follower: true, has_transactions: true, ..Settings::default() };
    let with_layouts = Settings { layout_changes: Some(ElasticMix::Conditions), ..usual };
    Some(match name.strip_prefix("history")? {
        "-hints" => Settings { has_transactions: false, has_siblings: true, ..usual },
        "-layouts" => with_layouts,
        "-suspensions" => Settings { suspends: true, ..with_layouts },
        _ => usual,
    })
}
