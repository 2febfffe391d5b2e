//! The scenario that a seed produces: a cluster, a workload and faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_membership::MembershipOptions;
use quorate_node::NodeOptions;
use quorate_planted::Site;
use quorate_quorum::{Quorum, Repair};
use quorate_storage::SyncPolicy;

use crate::{
    Family, Fault, FileOptions, NetworkOptions, Profile, Random, Settings, WorldOptions,
    profile::{collections, layouts},
};

/// The full description of one run. A scenario produces the same events on every machine.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The seed of all random choices in the run.
    pub seed: u64,
    /// How many nodes there are.
    pub nodes: usize,
    /// How many of them own each key.
    pub owners: usize,
    /// The quorum of most reads and writes. If read and write quorums intersect, each key is checked as a register.
    pub quorum: Quorum,
    /// The share of requests that allow a sloppy quorum.
    pub sloppy: f64,
    /// The share of requests that use a random R and W instead of `quorum`.
    pub odd_quorums: f64,
    /// Whether all requests are atomic.
    pub atomic: bool,
    /// How many clients there are, each with one request at a time.
    pub clients: usize,
    /// How many requests all clients together make.
    pub operations: u64,
    /// How many keys they use.
    pub keys: u64,
    /// The share of requests that go to one hot key.
    pub hot: f64,
    /// The share of requests that are reads.
    pub reads: f64,
    /// The share of writes that are deletes.
    pub deletes: f64,
    /// The share of values that are 100 KiB large.
    pub huge: f64,
    /// The mean time that a client waits between two requests.
    pub think: Duration,
    /// The timeout of requests.
    pub timeout: Duration,
    /// The options of every node.
    pub node: NodeOptions,
    /// The options of every node's files.
    pub files: FileOptions,
    /// Whether all tombstones must be purged by the end of the run.
    pub forgets: bool,
    /// The enabled faults, each with its probability, rate or size; see [`Fault`].
    pub faults: BTreeMap<Fault, f64>,
    /// The number of nodes whose files may be corrupted. A write with at most this many acks may be lost.
    pub rotten: usize,
    /// The enabled injection sites, which occasionally force rare but legal behavior.
    pub sites: BTreeSet<Site>,
}

impl Scenario {
    /// Derives a scenario from `seed`, within the ranges of `profile`.
    #[must_use]
    pub fn draw(seed: u64, profile: &Profile) -> Self {
        let mut random = Random::stream(seed, "scenario");
        let nodes = *random.pick(profile.nodes);
        let owners = (*random.pick(&[1, 2, 3, 3, 3, 3, 4, 5])).min(nodes);
        let quorum = draw_quorum(&mut random, owners);
        let sloppy = if random.chance(profile.sloppy) { *random.pick(&[0.3, 1.0]) } else { 0.0 };
        let atomic = random.chance(profile.atomic);
        let (quorum, sloppy) = if atomic { (majorities(owners), 0.0) } else { (quorum, sloppy) };
        let ms =
            |random: &mut Random, least, most| Duration::from_millis(random.within(least..=most));
        let node = NodeOptions {
            read_repair: *random.pick(&[Repair::Async, Repair::Blocking]),
            hint_ttl: Duration::from_secs(*random.pick(&[0, 2, 10_800, 10_800])),
            hint_max_bytes: *random.pick(&[1 << 12, 1 << 20, 1 << 30]),
            anti_entropy_interval: Some(ms(&mut random, 200, 1_500)),
            anti_entropy_max_per_tick: *random.pick(&[1, 20, 200, 200]),
            membership: MembershipOptions::default(),
            ..NodeOptions::default()
        };
        let now_and_then = SyncPolicy::Interval(Duration::from_millis(50));
        let always = SyncPolicy::Always;
        let files = FileOptions {
            sync: *random.pick(&[always, always, always, always, now_and_then, SyncPolicy::Os]),
            segment_bytes: *random.pick(&[192 << 10, 256 << 10, 512 << 10]),
            snapshot_after_bytes: *random.pick(&[4 << 10, 32 << 10, 256 << 10]),
            max_payload_bytes: 160 << 10,
        };
        let mut scenario = Self {
            seed,
            nodes,
            owners,
            quorum,
            sloppy,
            odd_quorums: if atomic { 0.0 } else { *random.pick(&[0.0, 0.0, 0.1]) },
            atomic,
            clients: random.index(9) + 3,
            operations: random.within(profile.operations.clone()),
            keys: random.within(profile.keys.clone()),
            hot: *random.pick(&[0.0, 0.3, 0.9]),
            reads: *random.pick(&[0.3, 0.5, 0.7]),
            deletes: *random.pick(&[0.0, 0.05, 0.2]),
            huge: *random.pick(&[0.0, 0.0, 0.005]),
            think: ms(&mut random, 1, 60),
            timeout: profile.timeout,
            node,
            files,
            forgets: profile.forgets,
            faults: BTreeMap::new(),
            rotten: 0,
            sites: BTreeSet::new(),
        };
        // Use a separate random stream, so that this choice does not shift the other draws.
        if scenario.huge == 0.0 && Random::stream(seed, "segments").chance(0.5) {
            // With small segments, one run covers a segment's whole life cycle: filled, sealed, released and recycled.
            scenario.files.segment_bytes = 16 << 10;
            scenario.files.max_payload_bytes = 8 << 10;
        }
        scenario.node.write_quorum = scenario.quorum.w();
        // Usually no grace period. That is the hardest case, because even a slightly late version falls below a write
        // floor.
        let grace_ms = *Random::stream(seed, "grace").pick(&[0, 0, 0, 200, 2_600]);
        scenario.node.write_grace = Duration::from_millis(grace_ms);
        if [Fault::Outage, Fault::LongOutage].iter().any(|it| profile.faults.contains_key(it)) {
            // These profiles resemble deployments, so they have the grace period of a server.
            scenario.node.write_grace = 2 * profile.timeout + Duration::from_secs(1);
        }
        if profile.name == "pubsub" {
            // Nodes keep messages for twice this time. Without it, any fault would explain a disconnect.
            scenario.node.write_grace = scenario.node.write_grace.max(Duration::from_secs(1));
        }
        if profile.forgets {
            scenario.deletes = *Random::stream(seed, "deletes").pick(&[0.1, 0.3, 0.5]);
        }
        if profile.hints_alone {
            scenario.node.anti_entropy_interval = None;
            scenario.node.hint_ttl = Duration::from_hours(3);
            scenario.node.hint_max_bytes = 1 << 30;
        }
        let mut families: BTreeMap<Family, bool> = BTreeMap::new();
        for (&fault, &(least, most)) in &profile.faults {
            if fault == Fault::Condition {
                let share = least + (most - least) * Random::stream(seed, "conditions").fraction();
                scenario.faults.insert(fault, share);
                continue;
            }
            if matches!(fault, Fault::Expiry | Fault::List | Fault::Update | Fault::Redis) {
                let stream = match fault {
                    Fault::List => "lists",
                    Fault::Update => "updates",
                    Fault::Redis => "redis",
                    _ => "expiry",
                };
                let share = least + (most - least) * Random::stream(seed, stream).fraction();
                scenario.faults.insert(fault, share);
                continue;
            }
            let on = *families.entry(fault.family()).or_insert_with_key(|family| match family {
                Family::Rot => random.chance(profile.rot),
                _ => random.chance(profile.swarm),
            });
            // Also omit some faults of an enabled family, because a fault that is always present masks the effects of
            // others.
            let chosen = random.chance(match fault {
                _ if least > 0.0 => 1.0,
                Fault::Replay => 0.2, // rare, because its one-minute pause costs as much as the workload
                _ => 0.7,
            });
            let number = least + (most - least) * random.fraction();
            if on && chosen && number > 0.0 {
                scenario.faults.insert(fault, number);
            }
        }
        if scenario.of(Fault::Expiry) > 0.0 && scenario.corrects_clocks() {
            // Slow the clients down, so that values often survive their TTL and a purge round before they are
            // overwritten, and so that runs outlast their clock faults.
            scenario.think =
                Duration::from_millis(90) * u32::try_from(scenario.clients).unwrap_or(1);
            scenario.hot = 0.0;
        }
        if scenario.of(Fault::LongOutage) > 0.0 {
            // Slow the clients down, so that they outlast the outage.
            scenario.think =
                Duration::from_millis(70) * u32::try_from(scenario.clients).unwrap_or(1);
        }
        if profile.settings().has_collections {
            collections::adapt(&mut scenario, profile.settings());
        }
        if scenario.loses_disks() {
            // An acknowledged write must survive the loss of one of the disks that acknowledged it.
            scenario.owners = scenario.owners.max(2);
            scenario.quorum = majorities(scenario.owners);
            scenario.node.write_quorum = scenario.quorum.w();
            scenario.odd_quorums = 0.0;
            scenario.files.sync = SyncPolicy::Always;
        }
        if let Some(mix) = profile.settings().layout_changes {
            mix.adapt(&mut scenario);
            if profile.settings().suspends {
                layouts::adapt_to_absences(&mut scenario);
            }
        }
        if scenario.rots() {
            let mut random = Random::stream(seed, "rot");
            // Corrupt fewer nodes than a write quorum, unless the profile asks for more.
            let most = scenario.quorum.w() - 1;
            scenario.rotten = if random.chance(profile.beyond) {
                most + 1 + random.index(nodes - most)
            } else {
                1 + random.index(most.max(1))
            };
        }
        let mut random = Random::stream(seed, "sites");
        let armed = |_: &Site| random.chance(profile.sites);
        let sites = Site::ALL.iter().copied().filter(armed);
        scenario.sites = sites.filter(|site| !profile.without_sites.contains(site)).collect();
        scenario
    }

    /// Adds the nodes that `settings` need: enough for two replica groups, or for three if the layout changes.
    #[must_use]
    pub fn with_nodes_for(mut self, settings: Settings) -> Self {
        if settings.has_groups {
            let groups = if settings.layout_changes.is_some() { 3 } else { 2 };
            self.nodes = self.nodes.max(groups * self.owners);
        }
        self
    }

    /// Whether files are corrupted, so that a node may lose data that it has acknowledged.
    #[must_use]
    pub fn rots(&self) -> bool {
        self.faults.keys().any(|fault| fault.family() == Family::Rot)
    }

    /// Whether the scenario has faults of [`Family::Loss`], such as a wiped or restored disk.
    #[must_use]
    pub fn loses_disks(&self) -> bool {
        self.faults.keys().any(|fault| fault.family() == Family::Loss)
    }

    /// Whether a power failure can undo acknowledged writes.
    pub(crate) fn loses_unsynced_writes(&self, settings: Settings) -> bool {
        settings.cuts_power_before_syncs && self.files.sync != SyncPolicy::Always
    }

    /// Whether there are conditional writes.
    #[must_use]
    pub fn has_conditions(&self) -> bool {
        self.of(Fault::Condition) > 0.0
    }

    /// Whether the nodes of a new cluster are started one by one.
    #[must_use]
    pub fn begins_in_part(&self) -> bool {
        [Fault::Absent, Fault::EarlyEnd, Fault::NewClusterFlag].iter().any(|it| self.of(*it) > 0.0)
    }

    /// Whether the scenario starts extra processes: a duplicate of a node, or a node of another cluster.
    #[must_use]
    pub fn has_extra_processes(&self) -> bool {
        self.of(Fault::SecondProcess) + self.of(Fault::OtherCluster) > 0.0
    }

    /// Whether the scenario sets clocks far off, and resets them to true time when the faults end.
    #[must_use]
    pub fn corrects_clocks(&self) -> bool {
        let far_off = [Fault::FarOff, Fault::MostFarOff, Fault::AllFarOff];
        far_off.iter().any(|&fault| self.of(fault) > 0.0)
    }

    /// The probability, rate or size of a fault; 0 if it is disabled.
    #[must_use]
    pub fn of(&self, fault: Fault) -> f64 {
        self.faults.get(&fault).copied().unwrap_or(0.0)
    }

    /// The options of the [`World`](crate::World) that this scenario runs in.
    #[must_use]
    pub fn world(&self) -> WorldOptions {
        let delay_ms = self.of(Fault::Delay);
        WorldOptions {
            seed: self.seed,
            nodes: self.nodes,
            owners: self.owners,
            node: self.node.clone(),
            files: self.files,
            network: NetworkOptions {
                delay: Duration::from_secs_f64(if delay_ms > 0.0 { delay_ms } else { 1.0 } / 1e3),
                loss: self.of(Fault::Loss),
                duplication: self.of(Fault::Duplication),
                replay: self.of(Fault::Replay),
                corruption: self.of(Fault::Corruption),
                reordering: self.of(Fault::Reordering),
                spike: self.of(Fault::Spike),
                reset: self.of(Fault::Reset),
                ..NetworkOptions::default()
            },
            slow_turn: self.of(Fault::SlowDisk),
            ..WorldOptions::default()
        }
    }
}

pub(crate) fn majorities(n: usize) -> Quorum {
    let majority = Quorum::majority(n);
    Quorum::new(n, majority, majority, false).expect("between 1 and n")
}

/// Draws a quorum, usually one whose reads and writes intersect.
fn draw_quorum(random: &mut Random, n: usize) -> Quorum {
    let majority = Quorum::majority(n);
    let (r, w) = match random.below(10) {
        0..=4 => (n + 1 - majority, majority),
        5 | 6 => {
            let w = majority + random.index(n - majority + 1);
            (n + 1 - w, w)
        }
        7 => return majorities(n),
        _ => (random.index(n) + 1, random.index(n) + 1),
    };
    Quorum::new(n, r, w, false).expect("between 1 and n")
}

/// Truncates a fault's parameter to an integer. Parameters are small, so this cannot overflow.
#[expect(clippy::cast_possible_truncation, reason = "that is what it is for")]
pub(crate) fn truncated(number: f64) -> i64 {
    number as i64
}
