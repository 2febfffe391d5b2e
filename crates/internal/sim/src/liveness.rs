//! Checks that a part of the cluster that has a quorum serves requests without the rest.

use std::time::Duration;

use quorate_node::{Command, ReadCommand, Refusal, Reply, RequestFailure, WriteCommand};
use quorate_quorum::Quorum;
use quorate_record::Key;

use crate::{
    Deadline, Loss, NetworkOptions, Random, RunReport, Scenario, Settings, World,
    describe::describe_command, name, options, run::Run, world::CATCH_UP,
};

/// How long the core (the healthy subset of nodes) may take to notice dead links and the end of pauses.
const TO_SETTLE: Duration = Duration::from_secs(15);

/// The number of requests that are sent to the core (the healthy subset of nodes).
const REQUESTS: usize = 60;

/// Calls [`run_liveness_with`] with the default [`Settings`].
#[must_use]
pub fn run_liveness(scenario: &Scenario, with_log: bool) -> RunReport {
    run_liveness_with(scenario, Settings::default(), with_log)
}

/// Checks that a healthy subset of nodes, the core, serves requests while the rest of the cluster stays faulty.
///
/// Runs the scenario, picks a random core that has a quorum for some keys, repairs it, and gives every other node a
/// permanent fault. Each request to the core must then succeed within twice its timeout. If a core node has lost data,
/// or the nodes of a new cluster have not all met, all nodes are first kept healthy until the core counts toward
/// quorums.
///
/// If the scenario starts the nodes of a new cluster one by one, the core must serve requests even if some of the other
/// nodes have never run. A run whose layout changes has no fixed core, and ends with requests to the whole cluster instead.
#[must_use]
pub fn run_liveness_with(scenario: &Scenario, settings: Settings, with_log: bool) -> RunReport {
    let mut run = Run::new(scenario, settings, with_log);
    if settings.layout_changes.is_some() {
        return run.complete().0;
    }
    if scenario.begins_in_part() {
        return run_beginning(run, scenario);
    }
    run.run_with_faults();
    run.disarm();
    let mut random = Random::stream(scenario.seed, "core");
    let needed = scenario.quorum.r().max(scenario.quorum.w());
    let core = choose(&run.world, &keys(scenario), needed, &mut random);
    let members: Vec<String> = core.members.iter().map(|&node| name(node).to_string()).collect();
    run.actors.nemesis.heal_core(&mut run.world, &core.members);
    if scenario.corrects_clocks() {
        // A majority learns how far versions have advanced only after all nodes have been in contact.
        run.world.remark(|| "all are well until they know the time".to_owned());
        let all: Vec<usize> = (0..run.world.nodes()).collect();
        run.actors.nemesis.heal_core(&mut run.world, &all);
        run.world.run_for(longest_pause(&run.world, &all) + TO_SETTLE);
        run.world.declare_time_if_needed();
        run.world.run_for(CATCH_UP);
    }
    let counts = |world: &World| core.members.iter().all(|&node| world.counts(node));
    if !counts(&run.world) {
        // Recovering core nodes wait for nodes outside the core that may have data that no other node has.
        run.world.remark(|| "all are well until those count that stay so".to_owned());
        let all: Vec<usize> = (0..run.world.nodes()).collect();
        run.actors.nemesis.heal_core(&mut run.world, &all);
        run.world.run_for(longest_pause(&run.world, &all) + TO_SETTLE);
        if !counts(&run.world) {
            run.world.breaks("a core is not filled although all nodes are well".to_owned());
        }
    }
    run.world.remark(|| format!("only {} are well from now on", members.join(", ")));
    break_for_good(&mut run.world, &core.members, &mut random);
    run.world.run_for(longest_pause(&run.world, &core.members) + TO_SETTLE);
    demand_all(run, scenario, &core, random)
}

fn keys(scenario: &Scenario) -> Vec<Key> {
    let key = |number| Key::new(format!("key{number}")).expect("a short key");
    (0..scenario.keys).map(key).collect()
}

fn demand_all(mut run: Run, scenario: &Scenario, core: &Core, mut random: Random) -> RunReport {
    run.deliver_results();
    for number in 0..REQUESTS {
        let request = request(number, scenario, core, &mut random);
        let node = *random.pick(&core.members);
        demand(&mut run.world, node, &request, scenario.timeout);
    }
    run.report(Vec::new(), Vec::new()).0
}

/// Starts a new cluster in which only the core nodes keep running. The others never start, or run for less than a
/// second.
fn run_beginning(mut run: Run, scenario: &Scenario) -> RunReport {
    let mut random = Random::stream(scenario.seed, "core");
    let n = scenario.quorum.n();
    let r = scenario.quorum.r();
    let w = scenario.quorum.w().max(scenario.node.write_quorum);
    let core = choose(&run.world, &keys(scenario), (n + 1 - w).max(w).max(r), &mut random);
    let mut agenda = Vec::new();
    for node in 0..run.world.nodes() {
        run.world.set_new_cluster_flag(node);
        let is_member = core.members.contains(&node);
        let starts_ms = random.below(300);
        if is_member || random.chance(0.7) {
            agenda.push((starts_ms, node, true));
        }
        if !is_member || random.chance(0.3) {
            let ends_ms = starts_ms + 1 + random.below(700);
            agenda.push((ends_ms, node, false));
            if is_member {
                agenda.push((ends_ms + 1 + random.below(3_000), node, true));
            }
        }
    }
    agenda.sort_unstable();
    for (at_ms, node, starts) in agenda {
        run.world.run_until_us(at_ms * 1_000);
        if !starts {
            run.world.end(node, Loss::Process);
        } else if let Err(error) = run.world.start(node) {
            run.world.breaks(format!("{} cannot start: {error}", name(node)));
        }
    }
    run.disarm();
    *run.world.network() = NetworkOptions::default();
    run.world.run_for(TO_SETTLE);
    demand_all(run, scenario, &core, random)
}

/// A subset of nodes, and the keys for which it has a quorum.
struct Core {
    members: Vec<usize>,
    keys: Vec<Key>,
}

fn choose(world: &World, keys: &[Key], needed: usize, random: &mut Random) -> Core {
    let mut nodes: Vec<usize> = (0..world.nodes()).collect();
    random.shuffle(&mut nodes);
    for size in needed..=nodes.len() {
        let members = nodes[..size].to_vec();
        let served = |key: &&Key| {
            let owners = world.owners_of(key);
            owners.iter().filter(|owner| members.contains(owner)).count() >= needed
        };
        let keys: Vec<Key> = keys.iter().filter(served).cloned().collect();
        if !keys.is_empty() {
            return Core { members, keys };
        }
    }
    unreachable!("all nodes together hold every quorum")
}

fn longest_pause(world: &World, nodes: &[usize]) -> Duration {
    nodes.iter().map(|&node| world.paused_for(node)).max().unwrap_or_default()
}

fn break_for_good(world: &mut World, core: &[usize], random: &mut Random) {
    let outsiders: Vec<usize> = (0..world.nodes()).filter(|node| !core.contains(node)).collect();
    for node in outsiders {
        match random.below(6) {
            0 => world.end(node, Loss::Process),
            1 => world.pause(node, Duration::from_secs(1_000_000)),
            2 => (0..world.nodes()).filter(|&other| other != node).for_each(|other| {
                world.cut(node, other);
                world.cut(other, node);
            }),
            3 => core.iter().for_each(|&member| world.cut(node, member)),
            4 => core.iter().for_each(|&member| world.cut(member, node)),
            _ => world.slow_down(node, 100),
        }
    }
}

fn request(number: usize, scenario: &Scenario, core: &Core, random: &mut Random) -> Command {
    let key = random.pick(&core.keys).clone();
    let mut command = match random.below(4) {
        0 | 1 => Command::Read(ReadCommand::new(key)),
        2 => Command::Write(WriteCommand::new(key, Some(format!("to the core, {number}").into()))),
        _ => Command::Write(WriteCommand::new(key, None)),
    };
    let n = scenario.quorum.n();
    let r = scenario.quorum.r();
    let w = scenario.quorum.w();
    let quorum = Quorum::new(n, r, w, random.chance(scenario.sloppy)).expect("as the scenario's");
    *command.options_mut().expect("it is a client's command") = if scenario.atomic {
        options::atomic(false, scenario.timeout, random)
    } else {
        options::for_quorum(quorum, (options::default_quorum(scenario), scenario.timeout), random)
    };
    command
}

/// Retries a command until it succeeds, for at most twice its timeout.
fn demand(world: &mut World, node: usize, command: &Command, timeout: Duration) {
    let end = world.now() + 2 * timeout;
    let mut last = "no reply".to_owned();
    while world.now() < end {
        let request = world.submit_with_deadline(node, command.clone(), Deadline::after(timeout));
        let reply = loop {
            if let Some(result) = world.take_results().into_iter().find(|it| it.request == request)
            {
                break Some(result.reply);
            }
            if world.now() >= end {
                break None;
            }
            world.step();
        };
        match reply {
            Some(Ok(Reply::Written(_) | Reply::Read(_))) => return,
            // The disk of a replica has lost the record, and the replicas that have it may be down permanently.
            Some(Ok(Reply::ReadFailed(RequestFailure {
                reason: Some(Refusal::Damaged), ..
            }))) => return,
            Some(other) => last = format!("{other:?}"),
            None => {}
        }
    }
    let what = describe_command(command);
    let node = name(node);
    world.breaks(format!(
        "a core with a quorum fails {what} at {node} for {:?}: {last}",
        2 * timeout
    ));
}
