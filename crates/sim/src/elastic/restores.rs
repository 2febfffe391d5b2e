//! Simulates losing a whole cluster, and restoring it from node backups of different ages.

use std::time::Duration;

use quorate_layout::RestoreWait;
use quorate_node::{Command, Operation};
use quorate_record::{Key, NodeId};

use super::{
    Clients, ElasticMix, ElasticReport, Faults, MACHINES, Operator, STEP, clients, clients::Acks,
    happens, run_for, settle, start,
};
use crate::{Loss, Random, World, name, world::backups::Backup};

/// The keys that are written before the first backup and never again, so they must survive.
const KEPT_PREFIX: &str = "plain-kept";
const KEPT_KEYS: usize = 24;
/// The number of steps with layout changes and faults, before the restore and again after it.
const STEPS: u32 = 120;
/// Long enough for restored nodes to find each other, and to recover if they may.
const RECOVERY: Duration = Duration::from_secs(8);

/// Backs up nodes at random times while their layout changes, loses all disks, and restores the cluster. Checks that it keeps
/// every write that preceded the backups, and that its layout can change again.
#[must_use]
pub fn run_restore(seed: u64, is_logged: bool) -> (ElasticReport, World) {
    let mut random = Random::stream(seed, "restore");
    let mix = *random.pick(&[ElasticMix::Disks, ElasticMix::Horizons, ElasticMix::Votes]);
    let mut world = World::before_start(mix.options(seed, &mut random));
    if is_logged {
        world.keep_log();
    }
    world.change_layouts(3 + random.index(3), 3);
    (0..MACHINES).for_each(|node| start(&mut world, node));
    let clients = Clients::new(seed, mix, clients::TIMEOUT);
    let mut run = Run { seed, mix, random, world, clients };
    run.write_kept_keys();

    let has_equal_backups = run.random.chance(0.25);
    let backups = run.take_backups(has_equal_backups);
    if run.world.broken().is_empty() {
        let epochs = run.world.restore_all(&backups, is_kept);
        run.clients.retain_acknowledged(is_kept);
        run.start_restored_nodes(&epochs);
        while run.skip_outdated_backups(has_equal_backups) {}
        settle(&mut run.world, &mut run.clients);
        run.change_layouts(1, |_, _| {});
    }
    let Run { world, clients, .. } = run;
    let (violations, epochs) = (world.broken().to_vec(), world.latest_epoch());
    let lost_disks = MACHINES as u64;
    (ElasticReport { violations, epochs, requests: clients.counts(), lost_disks }, world)
}

fn is_kept(key: &Key) -> bool {
    key.as_bytes().starts_with(KEPT_PREFIX.as_bytes())
}

struct Run {
    seed: u64,
    mix: ElasticMix,
    random: Random,
    world: World,
    clients: Clients,
}

impl Run {
    fn write_kept_keys(&mut self) {
        settle(&mut self.world, &mut self.clients);
        for number in 0..KEPT_KEYS {
            let key = Key::new(format!("{KEPT_PREFIX}{number}")).expect("a short key");
            let put = Operation::Put("kept".into());
            self.clients.submit(&mut self.world, 0, key, put, Acks::Strict);
        }
        settle(&mut self.world, &mut self.clients);
    }

    /// Changes the layout under load and faults, and waits until the cluster has settled. `phase` varies the events.
    fn change_layouts(&mut self, phase: u64, mut each_step: impl FnMut(&mut World, &mut Random)) {
        let Self { seed, mix, random, world, clients } = self;
        let seed = seed.wrapping_mul(2).wrapping_add(phase);
        let (mut faults, mut operator) =
            (Faults::begin(seed, *mix, world), Operator::new(seed, *mix));
        for _ in 0..STEPS {
            if !world.broken().is_empty() {
                break;
            }
            faults.step(world, operator.has_given_up_a_node());
            operator.step(world);
            clients.step(world);
            each_step(world, random);
            run_for(world, clients, STEP);
        }
        let over_at = faults.over_at();
        faults.end(world);
        run_for(world, clients, over_at.saturating_sub(world.now()));
        settle(world, clients);
    }

    /// Returns a backup of each machine. Unless `are_equal`, most are from random times during the changes.
    fn take_backups(&mut self, are_equal: bool) -> Vec<Backup> {
        let mut backups: [Option<Backup>; MACHINES] = Default::default();
        self.change_layouts(0, |world, random| {
            let node = random.index(MACHINES);
            if !are_equal && happens(random, 3.0) && world.counts(node) {
                backups[node] = world.back_up(node).or(backups[node].take());
            }
        });
        let world = &mut self.world;
        let last = |(node, backup): (usize, Option<Backup>)| {
            backup.unwrap_or_else(|| {
                // A restart ends any disk fault.
                world.end(node, Loss::Process);
                start(world, node);
                world.back_up(node).expect("the disk works")
            })
        };
        backups.into_iter().enumerate().map(last).collect()
    }

    /// Starts the machines in a random order. One member is late, and the others must wait for it. `epochs` has the epoch of
    /// each machine's backup.
    fn start_restored_nodes(&mut self, epochs: &[u64]) {
        let Self { random, world, clients, .. } = self;
        // The others cannot wait for a node that joined after all of their backups. They would continue the older epoch and
        // abandon the one that added it (decision 45).
        let is_awaited = |late: &usize| {
            let others = (0..MACHINES).filter(|node| node != late).map(|node| epochs[node]);
            others.max().is_some_and(|epoch| world.epoch(epoch).is_member(name(*late)))
        };
        let members = world.members();
        let picked = *random.pick(&members);
        let late = [picked].into_iter().chain(members).find(is_awaited).unwrap_or(picked);
        let mut order: Vec<usize> = (0..MACHINES).filter(|node| *node != late).collect();
        random.shuffle(&mut order);
        for node in order {
            start(world, node);
            run_for(world, clients, random.span(Duration::from_millis(300)));
        }
        run_for(world, clients, random.between(Duration::ZERO, RECOVERY));
        // A node that a change is adding has no vote to recover, and is never a quorum by itself.
        let is_voter = |node| world.latest().is_some_and(|epoch| epoch.is_voter(name(node)));
        let counts = |node: &usize| is_voter(*node) && world.votes_in_latest_epoch(*node);
        if world.latest_epoch() > 0 && world.members().iter().any(counts) {
            world.breaks("[restored] a node counts before all members were restored".to_owned());
        }
        start(world, late);
        let until = world.now() + RECOVERY;
        while world.now() < until {
            run_for(world, clients, 4 * STEP);
        }
    }

    /// If the cluster waits because some backups are too old, gives up their data, as an operator would with `quorate gone`.
    /// Returns whether it did.
    fn skip_outdated_backups(&mut self, are_equal: bool) -> bool {
        let world = &mut self.world;
        let outdated = |node| match world.node(node)?.layout()?.restore_wait? {
            RestoreWait::Outdated(nodes) => Some(nodes),
            _ => None,
        };
        let members = world.members();
        let outdated: Vec<NodeId> =
            members.iter().copied().find_map(outdated).into_iter().flatten().collect();
        if outdated.is_empty() || !world.broken().is_empty() {
            return false;
        }
        if are_equal {
            world.breaks(format!("[restored] current backups are rejected: {outdated:?}"));
        }
        world.retain_acknowledged(|_| false);
        self.clients.retain_acknowledged(|_| false);
        for (node, gone) in
            members.iter().flat_map(|node| outdated.iter().map(move |it| (*node, *it)))
        {
            let _ = world.execute_now(node, Command::DeclareGone(gone)); // `settle` checks the effect
        }
        run_for(world, &mut self.clients, Duration::from_secs(2));
        true
    }
}
