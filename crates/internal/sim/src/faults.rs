//! Injects the faults of a scenario into a world.

mod clocks;
mod partitions;
mod processes;
mod rot;
mod sick_disks;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use quorate_node::NodeOptions;
use quorate_storage::{
    SyncPolicy,
    fault::{self, Allocation, FaultFs, FaultKind},
};

use self::partitions::{between, count_handoff};
use crate::{
    Fault, FileOptions, Loss, NetworkOptions, Random, Scenario, Settings, World, actors::Actor,
    name, network::micros,
};

/// A scheduled action of the nemesis (the fault injector).
#[derive(Clone, Debug)]
pub(crate) enum Plan {
    /// Injects a fault, and schedules its next occurrence.
    Strike(Fault),
    /// A partition ends.
    Join(Vec<(usize, usize)>),
    /// Cuts or restores a link, and then toggles it `times` more times.
    Flap { from: usize, to: usize, cut: bool, times: u32 },
    /// A node that went down is started.
    Start { node: usize },
    /// A node ends, and is started again after a while.
    End { node: usize },
    /// A node goes down for days.
    LongOutage { node: usize },
    /// All machines are paused for `span`, which lets days pass at almost no cost.
    SkipTime { span: Duration },
    /// A node returns from its long outage.
    Return { node: usize },
    /// A process that has announced its stop ends.
    Stop { node: usize },
    /// A slow machine returns to normal speed.
    Hurry { node: usize },
    /// A clock returns to normal speed.
    Thaw { node: usize },
    /// A wrong clock is corrected to the offset `ahead_us`.
    SetRight { node: usize, ahead_us: i64 },
    /// All messages to and from a node are delayed for `span`.
    Clog { node: usize, span: Duration },
    /// A process crashes and restarts, and then does so `times` more times.
    CrashAgain { node: usize, times: u32 },
    /// A full disk has space again.
    Empty { node: usize },
    /// Some disk hangs or becomes short of space.
    SickDisk,
    /// A disk is no longer short of space.
    FreeSpace { node: usize },
    /// The extra process (a duplicate of a node, or a node of another cluster) ends.
    EndExtra,
    /// Maintenance of a node: a snapshot is written, or the node is restarted if its log has failed.
    KeepHouse { node: usize },
}

/// The fault injector: its schedule, and the state of the active faults.
pub(crate) struct Nemesis {
    faults: BTreeMap<Fault, f64>,
    random: Random,
    clocks: Random,
    agenda: BTreeMap<(u64, u64), Plan>,
    planned: u64,
    /// Whether power failures are replaced by process kills, because they would undo acknowledged writes.
    lax: bool,
    /// The only nodes whose files may be corrupted, so that writes that other nodes acknowledged survive.
    victims: Vec<usize>,
    /// The base options, which [`Self::other_options`] varies for a restart.
    files: FileOptions,
    options: NodeOptions,
    /// The nodes whose disks are full. Like those in `failing`, whose next file operations may fail, they are allowed
    /// to fail to start.
    full: BTreeSet<usize>,
    failing: BTreeSet<usize>,
    /// The nodes that stay down until their outage ends.
    broken_down: BTreeSet<usize>,
    /// The total duration of [`Plan::SkipTime`] so far.
    pub(crate) skipped: Duration,
    /// Earlier copies of disks.
    copies: BTreeMap<usize, FaultFs>,
    pub(crate) max_ahead_us: i64,
    /// Whether clocks are set to true time when the faults end, even if versions are ahead of that. Otherwise they are
    /// set ahead of all versions.
    corrects_clocks: bool,
    /// Whether the layout changes. A change waits for every node, so faults are shorter then.
    changes_layouts: bool,
    has_sick_disks: bool,
}

const HOUR_US: i64 = 3_600_000_000;

impl Actor for Nemesis {
    fn next_us(&self) -> Option<u64> {
        self.agenda.first_key_value().map(|(&(at_us, _), _)| at_us)
    }

    fn act(&mut self, world: &mut World) {
        let now_us = world.now_us();
        while let Some(entry) = self.agenda.first_entry().filter(|entry| entry.key().0 <= now_us) {
            let plan = entry.remove();
            self.carry_out(plan, world);
        }
    }

    fn stop(&mut self) {
        self.agenda.clear();
    }
}

impl Nemesis {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &mut World) -> Self {
        let mut random = Random::stream(scenario.seed, "process");
        let mut victims: Vec<usize> = (0..scenario.nodes).collect();
        random.shuffle(&mut victims);
        victims.truncate(scenario.rotten);
        let mut nemesis = Self {
            faults: scenario.faults.clone(),
            random,
            clocks: Random::stream(scenario.seed, "clock"),
            agenda: BTreeMap::new(),
            planned: 0,
            lax: scenario.files.sync != SyncPolicy::Always && !settings.cuts_power_before_syncs,
            victims,
            files: scenario.files,
            options: scenario.node.clone(),
            full: BTreeSet::new(),
            failing: BTreeSet::new(),
            broken_down: BTreeSet::new(),
            skipped: Duration::ZERO,
            copies: BTreeMap::new(),
            max_ahead_us: 0,
            corrects_clocks: scenario.corrects_clocks(),
            changes_layouts: settings.layout_changes.is_some(),
            has_sick_disks: settings.has_sick_disks,
        };
        for node in 0..world.nodes() {
            nemesis.set_up_clock(node, world);
            nemesis.plan(world.now_us() + 500_000, Plan::KeepHouse { node });
        }
        if nemesis.clocks.chance(nemesis.of(Fault::FarFuture)) {
            const YEARS_US: i64 = 77 * 365 * 24 * 3600 * 1_000_000;
            let node = nemesis.clocks.index(scenario.nodes);
            world.set_clock_ahead(node, YEARS_US);
            nemesis.max_ahead_us = YEARS_US;
            world.coverage().count(Fault::FarFuture.name());
        }
        if scenario.begins_in_part() {
            nemesis.begin(world);
        }
        if nemesis.of(Fault::LongOutage) > 0.0 {
            let node = nemesis.random.index(scenario.nodes);
            let wait = nemesis.random.between(ms(2_000), ms(5_000));
            nemesis.plan_in(wait, Plan::LongOutage { node }, world);
        }
        if settings.has_sick_disks {
            nemesis.plan_sick_disk(world);
        }
        for &fault in Fault::ALL {
            if nemesis.of(fault) > 0.0 && strikes(fault) {
                nemesis.plan_strike(fault, world.now_us());
            }
        }
        nemesis
    }

    /// Starts the nodes of a new cluster, some of them late.
    fn begin(&mut self, world: &mut World) {
        let has_flag = self.random.chance(self.of(Fault::NewClusterFlag));
        if has_flag {
            world.coverage().count(Fault::NewClusterFlag.name());
        }
        for node in 0..world.nodes() {
            if has_flag {
                world.set_new_cluster_flag(node);
            }
            let mut starts_in = self.random.between(ms(0), ms(200));
            if self.random.chance(self.of(Fault::Absent)) {
                starts_in = self.random.between(ms(1_000), ms(30_000));
                world.coverage().count(Fault::Absent.name());
            }
            self.plan_in(starts_in, Plan::Start { node }, world);
            if self.random.chance(self.of(Fault::EarlyEnd)) {
                let ends_in = starts_in + self.random.between(ms(1), ms(1_000));
                self.plan_in(ends_in, Plan::End { node }, world);
            }
        }
    }

    /// Ends all faults: restarts every node, and repairs the network and the disks. All clocks are set to one time,
    /// which is ahead of every issued version, or is the true time if the scenario corrects clocks.
    pub(crate) fn heal(&mut self, world: &mut World) {
        let all: Vec<usize> = (0..world.nodes()).collect();
        for &node in &all {
            world.end(node, Loss::Process);
        }
        world.config.max_key_memory_bytes = None;
        self.heal_core(world, &all);
    }

    /// Corrupts the log of a running node after clients have stopped reading, so that only a scrub can find the damage.
    pub(crate) fn rot_late(&mut self, world: &mut World) {
        const TIMES: usize = 3;
        let Some(&victim) = self.victims.first() else { return };
        for _ in 0..TIMES {
            let files = world.files(victim).clone();
            if let Some((file, at)) = rot::damage(&files, Fault::BitRot, &mut self.random) {
                world.note_damage(victim, Fault::BitRot, &file, at);
            }
        }
    }

    /// Ends the network, disk and clock faults of all nodes, and starts the nodes in `core` that are down.
    pub(crate) fn heal_core(&mut self, world: &mut World, core: &[usize]) {
        self.agenda.clear();
        self.faults.clear();
        world.end_extra();
        *world.network() = NetworkOptions::default();
        world.join_all();
        world.clear_distances();
        world.mend_machines();
        for node in (0..world.nodes()).filter(|_| self.has_sick_disks) {
            sick_disks::free_space(node, world);
        }
        // After a restart a node may issue versions a few seconds ahead of its clock, and repeated restarts add up.
        const MARGIN_US: i64 = 60_000_000;
        let ahead_us = match self.corrects_clocks {
            true => 0,
            // These runs go on to check expiries, which a jump would blur.
            false if self.changes_layouts => self.max_ahead_us,
            false => self.max_ahead_us + MARGIN_US,
        };
        // Set all clocks, because responsive nodes outside the core could form a majority.
        (0..world.nodes()).for_each(|node| world.set_clock_ahead(node, ahead_us));
        for &node in core {
            if world.is_poisoned(node) || world.is_stopping(node) {
                world.end(node, Loss::Process);
            }
            if let Err(error) = world.start(node) {
                world.breaks(format!("{} cannot start although all is well: {error}", name(node)));
            }
        }
    }

    fn of(&self, fault: Fault) -> f64 {
        self.faults.get(&fault).copied().unwrap_or(0.0)
    }

    fn plan(&mut self, at_us: u64, plan: Plan) {
        self.planned += 1;
        self.agenda.insert((at_us, self.planned), plan);
    }

    fn plan_in(&mut self, span: Duration, plan: Plan, world: &World) {
        self.plan(world.now_us() + micros(self.shortened(span)), plan);
    }

    fn shortened(&self, span: Duration) -> Duration {
        if self.changes_layouts { span / 4 } else { span }
    }

    fn plan_strike(&mut self, fault: Fault, now_us: u64) {
        let mean = Duration::from_secs_f64(60.0 / self.of(fault));
        let wait = self.random.span(mean);
        self.plan(now_us + micros(wait), Plan::Strike(fault));
    }

    fn carry_out(&mut self, plan: Plan, world: &mut World) {
        match plan {
            Plan::Strike(fault) => {
                self.strike(fault, world);
                self.plan_strike(fault, world.now_us());
            }
            Plan::Join(cuts) => {
                count_handoff(&cuts, world);
                cuts.into_iter().for_each(|(from, to)| world.join(from, to));
            }
            Plan::Flap { from, to, cut, times } => {
                if cut {
                    world.cut(from, to)
                } else {
                    world.join(from, to)
                }
                if times > 0 {
                    let wait = self.random.between(ms(100), ms(1_500));
                    let next = Plan::Flap { from, to, cut: !cut, times: times - 1 };
                    self.plan_in(wait, next, world);
                }
            }
            Plan::Start { node } => self.start(node, world),
            Plan::End { node } => {
                let loss = self.any_loss();
                self.down(node, loss, world);
                world.coverage().count(Fault::EarlyEnd.name());
            }
            Plan::LongOutage { node } => self.begin_long_outage(node, world),
            Plan::SkipTime { span } => {
                (0..world.nodes()).for_each(|node| world.pause(node, span));
                world.run_for(span);
                self.skipped += span;
                let postpone = |((at_us, number), plan)| ((at_us + micros(span), number), plan);
                self.agenda = std::mem::take(&mut self.agenda).into_iter().map(postpone).collect();
            }
            Plan::Return { node } => {
                self.broken_down.remove(&node);
                self.start(node, world);
                world.coverage().count(Fault::LongOutage.name());
            }
            Plan::Stop { node } if world.has_unnoticed_copy(node) => {
                self.plan_in(ms(100), Plan::Stop { node }, world);
            }
            Plan::Stop { node } => self.down(node, Loss::Process, world),
            Plan::Hurry { node } => world.slow_down(node, 1),
            Plan::Thaw { node } => {
                world.drift_clock(node, 0);
                self.keep_clock_in_range(node, world);
            }
            Plan::SetRight { node, ahead_us } => {
                world.set_clock_ahead(node, ahead_us);
                self.keep_clock_in_range(node, world);
            }
            Plan::Clog { node, span } => {
                let others = (0..world.nodes()).filter(|&other| other != node);
                others.for_each(|other| world.clog(node, other, self.shortened(span)));
            }
            Plan::CrashAgain { node, times } => {
                let loss = self.any_loss();
                world.end(node, loss);
                let wait = self.random.between(ms(5), ms(100));
                self.plan_in(wait, Plan::Start { node }, world);
                if times > 0 {
                    let wait = self.random.between(ms(10), ms(600));
                    self.plan_in(wait, Plan::CrashAgain { node, times: times - 1 }, world);
                }
            }
            Plan::Empty { node } => {
                world.files(node).set_capacity(None);
                self.full.remove(&node);
            }
            Plan::SickDisk => self.make_disk_sick(world),
            Plan::FreeSpace { node } => sick_disks::free_space(node, world),
            Plan::EndExtra => world.end_extra(),
            Plan::KeepHouse { node } => self.keep_house(node, world),
        }
    }

    fn strike(&mut self, fault: Fault, world: &mut World) {
        let nodes = world.nodes();
        let node = self.random.index(nodes);
        if world.has_unnoticed_copy(node) {
            return; // if the node failed now, its duplicate would look like a restart on an old disk
        }
        match fault {
            Fault::Isolate => {
                let others = (0..nodes).filter(|&other| other != node);
                self.part(others.flat_map(|other| [(node, other), (other, node)]).collect(), world);
            }
            Fault::Halves => {
                let (here, there) = self.halves(nodes);
                self.part(between(&here, &there), world);
            }
            Fault::Bridge => {
                let (mut here, there) = self.halves(nodes);
                here.pop();
                self.part(between(&here, &there), world);
            }
            Fault::OneWay => {
                let other = (node + 1 + self.random.index(nodes - 1)) % nodes;
                self.part(vec![(node, other)], world);
            }
            Fault::Flapping => {
                let to = (node + 1 + self.random.index(nodes - 1)) % nodes;
                self.plan_in(ms(0), Plan::Flap { from: node, to, cut: true, times: 19 }, world);
            }
            Fault::Clog => {
                let span = self.random.between(ms(100), ms(10_000));
                self.plan_in(ms(0), Plan::Clog { node, span }, world);
            }
            Fault::Stall => {
                let to = (node + 1 + self.random.index(nodes - 1)) % nodes;
                let longest = ms(*self.random.pick(&[200, 200, 600, 1_500, 5_000]));
                world.hold_up(node, to, self.random.between(longest / 4, longest));
            }
            Fault::Swizzle => self.swizzle(world),
            Fault::Ragged => self.ragged(node, world),
            Fault::CrashLoop => self.plan_in(ms(0), Plan::CrashAgain { node, times: 4 }, world),
            Fault::Kill if self.random.chance(0.2) => {
                world.announce_stop(node);
                let wait = self.random.between(ms(1), ms(2_000));
                self.plan_in(wait, Plan::Stop { node }, world);
            }
            Fault::Kill => self.down(node, Loss::Process, world),
            Fault::Outage if self.broken_down.len() == 2 => return,
            Fault::Outage => {
                self.broken_down.insert(node);
                world.end(node, self.any_loss());
            }
            Fault::PowerLoss => {
                let loss = self.power_loss();
                self.down(node, loss, world);
            }
            Fault::CrashInActions => {
                let actions = u32::try_from(self.random.below(40)).expect("below 40");
                let loss = self.any_loss();
                world.end_after_actions(node, actions, loss);
                self.plan_restart(node, world);
            }
            Fault::CrashInTurn if self.lax => self.down(node, Loss::Process, world),
            Fault::CrashInTurn => {
                let operations = self.random.below(12);
                let crash = self.crash();
                world.power_fails_in_turn(node, operations, crash);
                self.plan_restart(node, world);
            }
            Fault::AllDown => {
                for node in 0..nodes {
                    let loss = self.power_loss();
                    self.down(node, loss, world);
                }
            }
            Fault::Pause => {
                let longest = *self
                    .random
                    .pick(&[500, 500, 500, 3_000, 3_000, 3_000, 10_000, 10_000, 60_000]);
                let span = self.random.between(ms(100), ms(longest));
                world.pause(node, self.shortened(span));
            }
            Fault::Slow => {
                let times = u32::try_from(self.random.within(2..=100)).expect("at most 100");
                world.slow_down(node, times);
                let wait = self.random.span(ms(4_000));
                self.plan_in(wait, Plan::Hurry { node }, world);
            }
            Fault::Step => {
                let by_us = self.either_way(5_000_000);
                world.step_clock(node, by_us);
                self.keep_clock_in_range(node, world);
            }
            Fault::Freeze => {
                world.drift_clock(node, -1_000_000);
                let wait = self.clocks.between(ms(200), ms(5_000));
                self.plan_in(wait, Plan::Thaw { node }, world);
            }
            Fault::Leap => {
                let ahead_us = world.clock_ahead_us(node);
                let by_us = self.either_way(HOUR_US);
                world.step_clock(node, by_us);
                self.max_ahead_us = self.max_ahead_us.max(ahead_us + by_us);
                let wait = self.clocks.between(ms(500), ms(10_000));
                self.plan_in(wait, Plan::SetRight { node, ahead_us }, world);
            }
            Fault::FarOff => self.set_far_off(&[node], world),
            Fault::MostFarOff | Fault::AllFarOff => {
                let mut chosen: Vec<usize> = (0..nodes).collect();
                self.clocks.shuffle(&mut chosen);
                let most = if fault == Fault::AllFarOff { nodes } else { nodes / 2 + 1 };
                self.set_far_off(&chosen[..most], world);
            }
            Fault::Smear => {
                let ppm = *self.clocks.pick(&[-100_000, 100_000]);
                world.drift_clock(node, ppm);
                self.plan_in(ms(10_000), Plan::Thaw { node }, world);
            }
            Fault::IoError | Fault::BrokenDisk => {
                let files = world.files(node);
                let at = files.operations() + self.random.below(10);
                // A process survives a full disk, so a broken disk uses only the other kinds of error.
                let kinds =
                    [FaultKind::Io, FaultKind::Io, FaultKind::ShortWrite, FaultKind::NoSpace];
                let drawn = if fault == Fault::BrokenDisk { &kinds[..3] } else { &kinds[..] };
                let kind = *self.random.pick(drawn);
                let sticky = fault == Fault::BrokenDisk;
                let seed = self.random.number();
                files.set_fault(Some(fault::Fault { at, kind, sticky, seed }));
                self.failing.insert(node);
                world.note_disk_fault(node, sticky);
            }
            Fault::DiskFull => {
                self.full.insert(node);
                let files = world.files(node);
                let allocation = *self.random.pick(&[
                    Allocation::OnWrite,
                    Allocation::OnSync,
                    Allocation::CopyOnWriteByDefault,
                    Allocation::CopyOnWrite,
                ]);
                files.set_allocation(allocation);
                let room = *self.random.pick(&[0, 0, 4 << 10, 16 << 10, 64 << 10]);
                files.set_capacity(Some(files.used_bytes() + room));
                let wait = self.random.between(ms(200), ms(5_000));
                self.plan_in(wait, Plan::Empty { node }, world);
            }
            Fault::BitRot | Fault::HintRot | Fault::ZeroedSector | Fault::StraySector => {
                let victim = *self.random.pick(&self.victims);
                // Stop the victim first, because a running node does not reread data that it has already loaded.
                self.down(victim, Loss::Process, world);
                let files = world.files(victim).clone();
                let Some((file, at)) = rot::damage(&files, fault, &mut self.random) else {
                    return;
                };
                world.note_damage(victim, fault, &file, at);
            }
            Fault::SecondProcess | Fault::OtherCluster if world.has_extra() => return,
            Fault::SecondProcess | Fault::OtherCluster | Fault::Wipe | Fault::OldCopy
                if !world.survives_loss_of(node) =>
            {
                return;
            }
            // A node that does not respond within a second is presumed dead, so its duplicate would pass for a restart.
            Fault::SecondProcess if !world.paused_for(node).is_zero() => return,
            Fault::SecondProcess => {
                let present = world.copy_disk(node);
                let earlier = self.copies.insert(node, present.fork());
                let files = match self.random.below(3) {
                    0 => FaultFs::new(),
                    1 => earlier.unwrap_or(present),
                    _ => present,
                };
                world.start_extra(node, files);
                let longest = *self.random.pick(&[1_000, 5_000, 40_000]);
                let span = self.random.between(ms(100), ms(longest));
                self.plan_in(span, Plan::EndExtra, world);
            }
            Fault::OtherCluster => {
                world.end(node, Loss::Process);
                world.start_stranger(node);
                let span = self.random.between(ms(500), ms(5_000));
                self.plan_in(span, Plan::EndExtra, world);
                self.plan_in(span, Plan::Start { node }, world);
            }
            Fault::Wipe => {
                world.lose_disk(node);
                self.hold_up_recovery(node, world);
                self.plan_restart(node, world);
            }
            Fault::OldCopy => match self.copies.remove(&node) {
                Some(copy) if self.random.chance(0.7) => {
                    world.restore_disk(node, copy);
                    self.plan_restart(node, world);
                }
                _ => {
                    self.copies.insert(node, world.copy_disk(node));
                    return;
                }
            },
            _ => unreachable!("{fault} does not strike"),
        }
        world.coverage().count(fault.name());
    }
}

/// Whether a fault is a scheduled event with a rate per minute, as opposed to a probability or a constant setting.
fn strikes(fault: Fault) -> bool {
    use Fault::*;
    !matches!(
        fault,
        Delay
            | Distance
            | Loss
            | Duplication
            | Corruption
            | Reordering
            | Spike
            | Reset
            | Replay
            | Lasting
            | CrashInRecovery
            | OtherOptions
            | Absent
            | EarlyEnd
            | NewClusterFlag
            | LongRecovery
            | LongOutage
            | Offset
            | Drift
            | BackOverRestart
            | FarFuture
            | StartError
            | SlowDisk
            | Cancel
            | Expiry
            | Update
            | Redis
            | List
            | Retry
            | Condition
    )
}

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}
