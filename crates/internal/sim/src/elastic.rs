//! Runs the profiles whose layout changes, choosing the profile by the seed.
//!
//! Faults are a quarter as long as usual, so that changes complete. `scripts/sim layouts` runs the `layout-*` profiles in
//! turn, a fifth of the seeds with small limits. Each acknowledged write must always be on one of its key's replicas or in a
//! hint. After the last fault, atomic reads and conditional writes must succeed.
//!
//! Suspensions and local quorums have further invariants:
//!
//! - `any_quorum`: once a suspension is sealed, no write relies on the suspended member.
//! - `fence`: no member is fenced while some node has been connected to all members since 2 s before the vote.
//! - `returned`: a resumed member has no purged value, and votes only once it has the writes from before its return.
//! - `local_quorum`: fewer than half of a zone's owners vote without a write that a local quorum has acknowledged.

use crate::{ElasticMix, Fault, Profile, Random, Scenario, Settings, World, run::Run};

/// The result of [`run_elastic`].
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
    let mix = ElasticMix::of(seed);
    let mut scenario = Scenario::draw(seed, &mix.profile());
    if atomic == AtomicClients::Updates {
        scenario.faults.extend([(Fault::Update, 1.0), (Fault::Condition, 0.2)]);
        scenario.clients = 30;
        scenario.operations = 480;
    }
    let has_small_limits =
        mix != ElasticMix::Calm && Random::stream(seed, "small limits").chance(0.2);
    complete(
        &scenario,
        Settings { layout_changes: Some(mix), has_small_limits, ..settings },
        is_logged,
    )
}

/// Backs up nodes at random times while their layout changes, loses all disks, and restores the cluster. Checks that it keeps
/// every write that preceded the backups, and that its layout can change again.
#[must_use]
pub fn run_restore(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    let profile = Profile::named("restores").expect("it is listed");
    let mut scenario = Scenario::draw(seed, &profile);
    let mixes = [ElasticMix::Disks, ElasticMix::Horizons, ElasticMix::Votes];
    let mix = *Random::stream(seed, "mix").pick(&mixes);
    mix.adapt(&mut scenario);
    let settings = Settings { layout_changes: Some(mix), ..profile.settings() };
    let (report, world) = complete(&scenario, settings, is_logged);
    (ElasticReport { lost_disks: scenario.nodes as u64, ..report }, world)
}

fn complete(scenario: &Scenario, settings: Settings, is_logged: bool) -> (ElasticReport, World) {
    let (report, mut world) = Run::new(scenario, settings, is_logged).complete();
    report.tables.into_iter().for_each(|table| world.remark(|| table));
    let report = ElasticReport {
        violations: report.violations,
        epochs: world.latest_epoch(),
        requests: (report.told.succeeded, report.told.failed),
        lost_disks: [Fault::Wipe, Fault::OldCopy]
            .map(|it| report.coverage.of(it.name()))
            .iter()
            .sum(),
    };
    (report, world)
}
