//! Transactions with many keys. The first of three nodes runs them.

use std::{assert_matches, time::Duration};

use quorate_node::{Command, ItemAction, Reply, TransactionCommand, TransactionItem};
use quorate_record::{Key, Record};

use super::{
    Scripted,
    transactions::{found, get, hold, is_for, put, transaction},
};
use crate::{Loss, World, WorldOptions};

/// More than a sweep reads, and than recovery unlocks at once.
const KEYS: usize = 300;

/// Nothing waits for the locks of a dead node. One owner sends each unlock, and no lock needs a round of the journal.
pub(super) fn large_commit_is_swept(cluster: &mut Scripted) {
    end_holder_during_commit(cluster, true);
    let operations = |world: &World| -> u64 {
        (1..3).filter_map(|it| world.node(it)).map(|it| it.round_counters().operations).sum()
    };
    let before = operations(&cluster.world);
    cluster.wait_ms(8_000);
    assert_eq!(count(&cluster.world, Record::is_unfinished), 0);
    let used = operations(&cluster.world) - before;
    assert!(used < 2 * KEYS as u64, "recovery takes {used} operations");
    check_all(cluster, true);
    cluster.world.start_all([0]);
}

/// A reader meets all locks of a dead node, which has committed.
pub(super) fn large_commit_is_awaited(cluster: &mut Scripted) {
    end_holder_during_commit(cluster, true);
    check_all(cluster, true);
    cluster.world.start_all([0]);
}

/// A node restarts after its commit, and takes the journal again.
pub(super) fn large_commit_is_taken_over(cluster: &mut Scripted) {
    end_holder_during_commit(cluster, true);
    cluster.world.start_all([0]);
    cluster.wait_ms(300);
    cluster.execute(0, transaction([put(&other_key())]));
    check_all(cluster, true);
}

/// A node ends with all its locks, but without a commit.
pub(super) fn large_attempt_is_abandoned(cluster: &mut Scripted) {
    end_holder_during_commit(cluster, false);
    cluster.wait_ms(8_000);
    assert_eq!(count(&cluster.world, Record::is_unfinished), 0);
    check_all(cluster, false);
    cluster.world.start_all([0]);
}

#[test]
fn a_large_transaction_that_times_out_with_few_locks_releases_them_a_window_at_a_time() {
    assert_eq!(super::run(large_attempt_times_out, 0), [""; 0]);
}

fn large_attempt_times_out(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    hold(cluster, |_, _, request| is_for(request, b"slow"));
    let slow = (KEYS..=1_024).map(|it| Key::new(format!("slow{it}")).expect("a short key"));
    let items = keys(KEYS).chain(slow).map(|key| put(&key)).collect();
    let request = cluster.world.submit(0, within(Duration::from_millis(400), items));
    cluster.wait_ms(300);
    let locked = |world: &World| world.records(0).iter().filter(|(_, it)| it.is_locked()).count();
    assert_eq!(locked(&cluster.world), KEYS);
    hold(cluster, |_, _, request| is_for(request, b"slow") || is_for(request, b"many"));
    cluster.reply_to(request);
    cluster.wait_ms(50);
    let unlocked = KEYS - locked(&cluster.world);
    assert!((1..=256).contains(&unlocked), "{unlocked} unlocks are open");
}

#[test]
fn only_the_default_timeout_of_a_large_transaction_follows_its_progress() {
    assert_eq!(super::run(large_transaction_is_slow, 0), [""; 0]);
}

/// The transaction has few steps open, as under load, and so needs many round trips.
fn large_transaction_is_slow(cluster: &mut Scripted) {
    const TIMEOUT: Duration = Duration::from_millis(100);
    cluster.world.config.requests.timeout = TIMEOUT;
    cluster.world.config.limits.request_bytes = 256 << 10;
    cluster.begin(3, 0);
    let items = || Vec::from_iter(keys(1_025).map(|key| put(&key)));
    let reply = cluster.execute(0, within(2 * TIMEOUT, items()));
    assert_matches!(reply, Some(Reply::WriteFailed { .. }));
    cluster.wait_ms(2_000);
    let began = cluster.world.now();
    let reply = cluster.execute(0, Command::Transaction(TransactionCommand::new(items())));
    assert_matches!(reply, Some(Reply::Committed(_)));
    assert!(cluster.world.now() > began + 5 * TIMEOUT, "its size alone has given it enough time");
    cluster.wait_ms(5_000);
}

#[test]
fn large_transactions_of_distant_nodes_on_the_same_keys_all_commit() {
    assert_eq!(commits_of_competing_transactions(256), 3);
}

#[test]
fn a_large_attempt_that_has_lost_a_lock_starts_again_and_gets_more_time() {
    assert_ne!(commits_of_competing_transactions(32), 0);
}

/// Each of three nodes runs the same transaction, with this many steps open at once. Returns how many commit.
fn commits_of_competing_transactions(window_steps: usize) -> usize {
    let mut world = World::before_start(WorldOptions { nodes: 3, ..WorldOptions::default() });
    world.config.limits.request_bytes = window_steps * (128 << 10);
    world.found_in_zones(3, 3, 3, Duration::from_millis(10));
    world.run_for(Duration::from_secs(10));
    let items: Vec<_> = keys(1_025).map(|key| put(&key)).collect();
    for node in 0..3 {
        world.submit(node, Command::Transaction(TransactionCommand::new(items.clone())));
    }
    let mut commits = Vec::new();
    while commits.len() < 3 {
        world.run_for(Duration::from_millis(100));
        let replies = world.take_results().into_iter().map(|it| it.reply);
        commits.extend(replies.map(|it| matches!(it, Ok(Reply::Committed(_)))));
    }
    commits.into_iter().filter(|it| *it).count()
}

#[test]
fn small_transactions_pile_up_and_commit_while_large_ones_use_up_the_memory_of_attempts() {
    assert_eq!(super::run(large_attempts_use_up_their_share, 0), [""; 0]);
}

/// The share has 8 MiB, so an attempt is small up to 8 keys.
fn large_attempts_use_up_their_share(cluster: &mut Scripted) {
    cluster.world.config.limits.request_bytes = 64 << 20;
    cluster.begin(3, 0);
    cluster.execute(0, transaction([put(&other_key())]));
    hold(cluster, |_, _, request| is_for(request, b"slow"));
    for name in ["slow", "slower"] {
        let keys = (0..1_025).map(|it| Key::new(format!("{name}{it}")).expect("a short key"));
        cluster.world.submit(0, transaction(Vec::from_iter(keys.map(|key| put(&key)))));
        cluster.wait_ms(20);
    }
    let submit = |key| {
        let command = within(Duration::from_millis(200), vec![put(&other_key()), put(&key)]);
        cluster.world.submit(0, command)
    };
    for request in keys(20).map(submit).collect::<Vec<_>>() {
        let reply = cluster.reply_to(request);
        assert_matches!(reply, Some(Reply::Committed(_)));
    }
    cluster.world.holds_back = None;
    cluster.wait_ms(5_000);
}

/// The transactions of a lone client time out at each stage, and meet the locks of the previous one.
pub(super) fn lone_client_times_out(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    let mut failures = 0;
    for round in 1..=40 {
        let deletes = keys(20).map(|key| TransactionItem::new(key, ItemAction::Delete));
        let command = within(Duration::from_micros(250) * round, deletes.collect());
        if let Some(Reply::WriteFailed { failure, .. }) = cluster.execute(0, command) {
            assert!(!failure.is_contended(), "round {round}");
            failures += 1;
        }
    }
    assert!(failures > 0, "none has timed out");
}

/// A transaction times out while another node holds its keys.
pub(super) fn timeout_names_a_conflict(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.execute(1, transaction([put(&other_key())]));
    begin_commit(cluster, 20);
    for item in [get, put] {
        let items = keys(20).map(|key| item(&key)).collect();
        let reply = cluster.execute(1, within(Duration::from_millis(25), items));
        assert_matches!(&reply, Some(Reply::WriteFailed { failure, .. }) if failure.is_contended());
    }
}

/// Runs a transaction until it has all its locks, and holds back its commit.
fn begin_commit(cluster: &mut Scripted, key_count: usize) {
    cluster.execute(0, transaction([put(&other_key())]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    cluster.world.submit(0, transaction(Vec::from_iter(keys(key_count).map(|key| put(&key)))));
    cluster.wait_ms(100);
    assert_eq!(count(&cluster.world, Record::is_locked), key_count);
}

fn end_holder_during_commit(cluster: &mut Scripted, commits: bool) {
    cluster.begin(3, 0);
    begin_commit(cluster, KEYS);
    if commits {
        hold(cluster, |from, _, request| from == 0 && is_for(request, b"many"));
        cluster.wait_ms(100);
    }
    cluster.part(&[0], &[1, 2]);
    cluster.world.end(0, Loss::Process);
    cluster.world.holds_back = None;
    cluster.wait_ms(50);
    cluster.world.join_all();
    assert_eq!(count(&cluster.world, Record::is_locked), KEYS);
}

fn check_all(cluster: &mut Scripted, have_values: bool) {
    let reads = transaction(Vec::from_iter(keys(KEYS).map(|key| get(&key))));
    assert_eq!(found(cluster.execute(1, reads)), [have_values; KEYS]);
}

/// Counts records on the second node.
fn count(world: &World, is_counted: fn(&Record) -> bool) -> usize {
    world.records(1).iter().filter(|(_, it)| is_counted(it)).count()
}

fn within(timeout: Duration, items: Vec<TransactionItem>) -> Command {
    let mut command = transaction(items);
    command.options_mut().expect("it has options").timeout = Some(timeout);
    command
}

fn keys(count: usize) -> impl Iterator<Item = Key> {
    (0..count).map(|it| Key::new(format!("many{it}")).expect("a short key"))
}

fn other_key() -> Key {
    Key::new("other").expect("a short key")
}
