//! Clients with default settings on nodes that are 20 ms apart, while keys are hot and other nodes or links are faulty.

use std::{assert_matches, time::Duration};

use quorate_node::{
    Command, Consistency, ItemAction, NotReady, ReadCommand, Rejection, Reply, TransactionCommand,
    TransactionItem, UpdateCommand, WriteCommand, internal::ReadyFor,
};
use quorate_record::{Key, Record, internal::JournalId, parse_integer};

use crate::{Loss, World, WorldOptions, name};

const SECOND: Duration = Duration::from_secs(1);
const ACCOUNTS: usize = 4;

fn cluster(nodes: usize, seed: u64) -> World {
    let mut world = World::before_start(WorldOptions { seed, nodes, ..WorldOptions::default() });
    world.found_in_zones(nodes, 3, nodes, Duration::from_millis(10));
    world.run_for(5 * SECOND);
    world
}

fn account(number: usize) -> Key {
    Key::new(format!("account{}", number % ACCOUNTS)).expect("a short key")
}

/// Adds 1 to two accounts.
fn deposit(number: usize) -> Command {
    let accounts = [number, number + 1 + number % (ACCOUNTS - 1)];
    let items = accounts.map(|it| TransactionItem::new(account(it), ItemAction::Add(1)));
    Command::Transaction(TransactionCommand::new(items.into()))
}

/// Runs a client at each of these nodes for six seconds, and `fault` after two. Returns the number of commands.
///
/// # Panics
/// If a command fails.
fn run_clients(
    world: &mut World,
    nodes: &[usize],
    command: fn(usize) -> Command,
    fault: impl FnOnce(&mut World),
) -> usize {
    let start = world.now();
    let mut fault = Some(fault);
    let mut count = nodes.len();
    let fault_at = start + 2 * SECOND;
    let mut open: Vec<_> =
        nodes.iter().map(|&node| (node, world.submit(node, command(node)))).collect();
    while !open.is_empty() {
        world.step();
        if let Some(fault) = fault.take_if(|_| world.now() >= fault_at) {
            fault(world);
        }
        open.retain_mut(|(node, request)| {
            let Some(result) = world.take_result(*request) else { return true };
            let reply = result.reply;
            let at = world.now() - start;
            let is_success =
                matches!(reply, Ok(Reply::Committed(_) | Reply::Written(_) | Reply::Updated(_)));
            assert!(is_success, "node {node}, after {at:?}: {reply:?}");
            let continues = at < 6 * SECOND;
            if continues {
                count += 1;
                *request = world.submit(*node, command(count));
            }
            continues
        });
    }
    count
}

/// Checks that each deposit succeeds, and takes effect once.
fn run_deposits(world: &mut World, nodes: &[usize], fault: impl FnOnce(&mut World)) {
    let count = run_clients(world, nodes, deposit, fault);
    let balances = (0..ACCOUNTS).map(|number| {
        let request = world.submit(nodes[0], Command::Read(ReadCommand::new(account(number))));
        world.run_for(SECOND);
        let Ok(Reply::Read(read)) = world.take_result(request)?.reply else { return None };
        usize::try_from(parse_integer(&read.receipt.found?.value?)?).ok()
    });
    assert_eq!(balances.sum::<Option<usize>>(), Some(2 * count));
}

fn delegate(world: &World) -> usize {
    world.owners_of(&Key::new("delegate").expect("a short key"))[0]
}

fn readiness(world: &World, node: usize) -> Result<(), NotReady> {
    world.node(node).expect("it runs").readiness_for(ReadyFor::Requests, world.now_at(node))
}

#[test]
fn many_nodes_share_four_accounts() {
    for (seed, nodes) in (0..).zip([6, 6, 6, 12, 12]) {
        run_deposits(&mut cluster(nodes, seed), &Vec::from_iter(0..nodes), |_| {});
    }
}

/// Writes half of 24 keys, waits for `pause`, and reads all keys while a transaction has locked two. Returns whether the reader has
/// locked a key that nobody writes.
fn reader_locks_all_keys(round_trip_ms: u64, pause: Duration) -> bool {
    let mut world = World::before_start(WorldOptions { nodes: 3, ..WorldOptions::default() });
    world.found_in_zones(3, 3, 3, Duration::from_millis(round_trip_ms / 2));
    world.run_for(10 * SECOND);
    let keys: Vec<_> = (0..24).map(|it| Key::new(format!("k{it}")).expect("a short key")).collect();
    let command = |count: usize, action: &ItemAction| {
        let items =
            keys[..count].iter().map(|key| TransactionItem::new(key.clone(), action.clone()));
        Command::Transaction(TransactionCommand::new(items.collect()))
    };
    let is_locked = |world: &World, key: &Key| {
        let has_lock = |node: &usize| {
            world.records(*node).iter().any(|(it, record)| it == key && record.is_locked())
        };
        (0..3).filter(has_lock).count() >= 2
    };
    world.submit(0, command(12, &ItemAction::Add(1)));
    world.run_for(SECOND / 2 + pause);
    world.submit(0, command(2, &ItemAction::Add(1)));
    let deadline = world.now() + SECOND;
    while !keys[..2].iter().all(|key| is_locked(&world, key)) {
        assert!(world.now() < deadline, "the writer does not lock its keys");
        world.step();
    }
    let request = world.submit(0, command(24, &ItemAction::Get));
    let mut has_locked = false;
    loop {
        world.step();
        has_locked |= is_locked(&world, &keys[23]);
        if let Some(result) = world.take_result(request) {
            assert_matches!(result.reply, Ok(Reply::Committed(_)), "{result:?}");
            return has_locked;
        }
    }
}

#[test]
fn only_a_distant_reader_of_hot_keys_locks_them_all_at_once() {
    assert!(reader_locks_all_keys(40, Duration::ZERO));
    assert!(!reader_locks_all_keys(40, 20 * SECOND));
    assert!(!reader_locks_all_keys(10, Duration::ZERO));
}

fn fail_delegate(fault: fn(&mut World, usize)) {
    for seed in 0..8 {
        let mut world = cluster(5, seed);
        let delegate = delegate(&world);
        let others = Vec::from_iter((0..5).filter(|it| *it != delegate));
        run_deposits(&mut world, &others, |world| fault(world, delegate));
    }
}

#[test]
fn the_delegate_dies() {
    fail_delegate(|world, node| world.end(node, Loss::Process));
}

#[test]
fn the_delegate_hangs() {
    fail_delegate(|world, node| world.pause(node, 2 * SECOND));
}

#[test]
fn the_disk_of_the_delegate_hangs() {
    fail_delegate(|world, node| world.hang_disk(node, 10 * SECOND));
}

#[test]
fn a_link_is_cut() {
    for (seed, one) in (0..6).zip((0..3).cycle()) {
        run_deposits(&mut cluster(3, seed), &[0, 1, 2], |world| world.cut(one, (one + 1) % 3));
    }
}

#[test]
fn a_node_with_a_hung_disk_serves_through_its_peers_and_is_not_ready() {
    let command = |number: usize| match number % 2 {
        0 => Command::Update(UpdateCommand::add(account(number), 1)),
        _ => Command::Write(WriteCommand::new(
            Key::new(number.to_string()).expect("a short key"),
            Some("v".into()),
        )),
    };
    let mut world = cluster(3, 0);
    run_clients(&mut world, &[0, 0, 1, 2], command, |world| world.hang_disk(0, 10 * SECOND));
    world.run_for(2 * SECOND);
    assert_eq!([0, 1].map(|node| readiness(&world, node)), [Err(NotReady::DiskHangs), Ok(())]);
    world.run_for(7 * SECOND);
    assert_eq!(readiness(&world, 0), Ok(()));
}

fn new_key_write(number: usize, consistency: Option<Consistency>) -> Command {
    let key = Key::new(number.to_string()).expect("a short key");
    let mut write = WriteCommand::new(key, Some("v".into()));
    write.options.consistency = consistency;
    Command::Write(write)
}

#[test]
fn a_node_with_a_hung_disk_coordinates_plain_writes() {
    let command = |number| new_key_write(number, Some(Consistency::Plain));
    run_clients(&mut cluster(3, 0), &[0, 1], command, |world| world.hang_disk(0, 10 * SECOND));
}

#[test]
fn a_node_with_a_hung_disk_coordinates_sloppy_writes() {
    let mut world = cluster(6, 0);
    [4, 5].into_iter().for_each(|node| world.end(node, Loss::Process));
    world.run_for(5 * SECOND);
    let command = |number| new_key_write(number, Some(Consistency::Plain));
    run_clients(&mut world, &[0, 0, 0], command, |world| world.hang_disk(0, 10 * SECOND));
}

#[test]
fn a_node_with_a_hung_disk_coordinates_local_writes_while_its_zone_is_cut_off() {
    let mut world = World::before_start(WorldOptions { nodes: 6, ..WorldOptions::default() });
    world.found_in_zones(6, 6, 2, Duration::from_millis(10));
    world.run_for(5 * SECOND);
    for near in [0, 2, 4] {
        [1, 3, 5].into_iter().for_each(|far| world.cut(near, far));
    }
    let command = |number| new_key_write(number, Some(Consistency::Local));
    run_clients(&mut world, &[0, 0], command, |world| world.hang_disk(0, 10 * SECOND));
}

#[test]
fn all_nodes_stay_ready_if_all_disks_hang() {
    let mut world = cluster(3, 0);
    for node in 0..3 {
        world.hang_disk(node, 20 * SECOND);
        world.submit(node, deposit(node));
    }
    world.run_for(10 * SECOND);
    for node in 0..3 {
        assert!(world.node(node).is_some_and(|it| it.disk_hangs()));
        assert_eq!(readiness(&world, node), Ok(()));
    }
}

/// Starts a transaction on two keys, and kills two owners of its journal when a replica `is_due`. Those nodes own neither key. Returns
/// the reply to the same transaction a second later.
fn lose_journal(is_due: fn(&Record) -> bool) -> Option<Reply> {
    let mut world = cluster(7, 0);
    let mut journals = (0..).map(|number| JournalId { node: name(0), number }.key());
    let journal = journals.find(|it| world.owners_of(it).contains(&0))?;
    let lost = Vec::from_iter(world.owners_of(&journal).into_iter().filter(|it| *it != 0));
    let keys = (0..).filter_map(|number: u32| Key::new(number.to_string()).ok());
    let keys = keys.filter(|key| world.owners_of(key).iter().all(|it| !lost.contains(it)));
    let items = keys.take(2).map(|key| TransactionItem::new(key, ItemAction::Add(1)));
    let command = Command::Transaction(TransactionCommand::new(items.collect()));
    world.submit(0, command.clone());
    while !(0..7).any(|node| world.records(node).iter().any(|(_, it)| is_due(it))) {
        assert!(world.now() < 7 * SECOND, "the transaction does not get that far");
        world.step();
    }
    lost.into_iter().for_each(|node| world.end(node, Loss::Process));
    world.run_for(SECOND);
    let request = world.submit(0, command);
    world.run_for(SECOND / 2);
    world.take_result(request)?.reply.ok()
}

#[test]
fn an_attempt_leaves_a_journal_that_loses_its_majority_before_the_commit() {
    let reply = lose_journal(Record::is_locked);
    assert_matches!(reply, Some(Reply::Committed(_)));
}

#[test]
fn a_transaction_behind_a_stuck_commit_names_the_lock() {
    let reply = lose_journal(|it| it.is_journal() && it.is_unfinished());
    assert_eq!(reply, Some(Rejection::StuckLock.into()));
}
