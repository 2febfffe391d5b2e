//! The faults that are injected while the layout changes.

use std::time::Duration;

use quorate_planted::{Armed, Site, arm};
use quorate_storage::fault::{Crash, Fault, FaultFs, FaultKind};

use super::{ElasticMix, MACHINES, happens, start};
use crate::{Loss, NetworkOptions, Random, World};

pub(super) struct Faults {
    mix: ElasticMix,
    random: Random,
    per_second: f64,
    /// The scheduled repairs, each with the time at which it ends its fault.
    repairs: Vec<(Duration, Repair)>,
    lost_disks: u64,
    over_at: Duration,
    /// A machine and an earlier copy of its files, which may be restored later.
    backup: Option<(usize, FaultFs)>,
    _sites: Armed,
}

#[derive(Clone, Copy)]
enum Repair {
    Restart(usize),
    Join(usize, usize),
    MakeRoom(usize),
}

impl Faults {
    /// Sets the conditions that last for the whole run: network quality and clock offsets.
    pub(super) fn begin(seed: u64, mix: ElasticMix, world: &mut World) -> Self {
        let mut random = Random::stream(seed, "faults");
        if mix != ElasticMix::Calm {
            let network = world.network();
            network.delay = Duration::from_millis(*random.pick(&[1, 4, 12]));
            if random.chance(0.3) {
                (network.loss, network.reordering, network.duplication) = (0.002, 0.1, 0.01);
                (network.reset, network.corruption, network.spike) = (0.001, 0.0005, 0.0005);
            }
        }
        if matches!(mix, ElasticMix::Horizons | ElasticMix::Expiry) {
            for node in 0..MACHINES {
                world.set_clock_ahead(node, random.below(1_000_000).cast_signed());
            }
        }
        let per_second = if mix == ElasticMix::Calm { 0.0 } else { *random.pick(&[1.0, 2.0, 5.0]) };
        let share = if mix != ElasticMix::Calm && random.chance(0.3) { 0.1 } else { 0.0 };
        let _sites = arm(Site::ALL.iter().copied().filter(|_| random.chance(share)), seed);
        Self {
            mix,
            random,
            per_second,
            repairs: Vec::new(),
            lost_disks: 0,
            over_at: Duration::ZERO,
            backup: None,
            _sites,
        }
    }

    /// Repairs and injects faults for one step. At most one disk is lost at a time, and a node that the operator has
    /// declared lost (`is_node_given_up`) counts as one.
    pub(super) fn step(&mut self, world: &mut World, is_node_given_up: bool) {
        self.repair_until(world.now(), world);
        if happens(&mut self.random, self.per_second) {
            self.inject(world);
        }
        let per_second =
            if matches!(self.mix, ElasticMix::Disks | ElasticMix::Votes) { 0.8 } else { 0.2 };
        if self.mix.loses_disks() && !is_node_given_up && happens(&mut self.random, per_second) {
            let members = world.members();
            let node = *self.random.pick(&members);
            if members.iter().all(|other| *other == node || world.votes_in_latest_epoch(*other)) {
                self.lost_disks += 1;
                match self.backup.take_if(|(of, _)| *of == node) {
                    Some((_, copy)) => world.restore_disk(node, copy),
                    None => world.lose_disk(node),
                }
                start(world, node);
            }
        }
    }

    /// When the last fault injected so far ends by itself.
    pub(super) fn over_at(&self) -> Duration {
        self.over_at
    }

    /// Ends all faults, and returns how many disks were lost.
    pub(super) fn end(mut self, world: &mut World) -> u64 {
        self.repair_until(Duration::MAX, world);
        *world.network() = NetworkOptions::default();
        world.remark(|| "--- all faults have ended".to_owned());
        self.lost_disks
    }

    fn inject(&mut self, world: &mut World) {
        let node = self.random.index(MACHINES);
        let other = (node + 1 + self.random.index(MACHINES - 1)) % MACHINES;
        // The longest duration keeps a node down for several epochs.
        let longest = Duration::from_millis(*self.random.pick(&[200, 200, 600, 1_500, 5_000]));
        let span = self.random.between(longest / 4, longest);
        let until = world.now() + span;
        self.over_at = until.max(self.over_at);
        match self.random.below(20) {
            kind @ 0..3 => {
                let power = Loss::Power(Crash::Random(self.random.number()));
                world.end(node, if kind == 0 { power } else { Loss::Process });
                self.repairs.push((until, Repair::Restart(node)));
            }
            3 => {
                for other in (0..MACHINES).filter(|other| *other != node) {
                    self.cut(node, other, until, world);
                    self.cut(other, node, until, world);
                }
            }
            4..6 => self.cut(node, other, until, world),
            6 => world.pause(node, span),
            7 => world.keep_house(node, true),
            8 => {
                world.remark(|| format!("the disk of {} is full", crate::name(node)));
                world.files(node).set_capacity(Some(world.files(node).used_bytes()));
                self.repairs.push((until, Repair::MakeRoom(node)));
            }
            9 => (0..MACHINES).for_each(|from| world.hold_up(from, node, span)),
            10 if world.is_running(node) => {
                let (at, seed) =
                    (world.files(node).operations() + self.random.below(10), self.random.number());
                let kind = *self.random.pick(&[FaultKind::Io, FaultKind::ShortWrite]);
                world.files(node).set_fault(Some(Fault { at, kind, sticky: false, seed }));
                self.repairs.push((until, Repair::Restart(node)));
            }
            11 if world.is_running(node) => {
                world.end_after_actions(node, *self.random.pick(&[1, 2, 5, 20]), Loss::Process);
                self.repairs.push((until, Repair::Restart(node)));
            }
            12 => world.set_clock_ahead(node, self.random.below(1_000_000).cast_signed()),
            13 => self.backup = Some((node, world.copy_disk(node))),
            _ => world.hold_up(node, other, span),
        }
    }

    fn cut(&mut self, from: usize, to: usize, until: Duration, world: &mut World) {
        world.cut(from, to);
        self.repairs.push((until, Repair::Join(from, to)));
    }

    fn repair_until(&mut self, until: Duration, world: &mut World) {
        for (_, repair) in self.repairs.extract_if(.., |(at, _)| *at <= until) {
            match repair {
                Repair::Restart(node) => {
                    world.end(node, Loss::Process);
                    world.files(node).set_capacity(None);
                    start(world, node);
                }
                Repair::Join(from, to) => world.join(from, to),
                Repair::MakeRoom(node) => world.files(node).set_capacity(None),
            }
        }
    }
}
