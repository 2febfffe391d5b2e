//! Rare schedules of transactions. The first of five nodes runs them, on an *early* key and on a *late* one whose steps it cannot send.

use std::{assert_matches, time::Duration};

use quorate_node::{
    Command, Condition, Expiry, ItemAction, ItemResult, PeerRequest, ReadCommand, Reply,
    TransactionCommand, TransactionItem, WriteCommand,
};
use quorate_planted::{Armed, arm};
use quorate_quorum::Outcome;
use quorate_record::{Key, Record, internal::JournalId};

use super::{Scripted, without_grace};
use crate::{
    Loss, Site, World, actors::transactions::redis::script_that_sets, cost::atomic,
    describe::keys_of_request, name,
};

/// A process ends between two unlocks, and the next one commits to the same journal.
pub(crate) fn holder_restarts_between_unlocks(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    cluster.world.end(0, Loss::Process);
    cluster.world.holds_back = None;
    cluster.world.start_all([0]);
    wait_ms(cluster, 300);
    cluster.execute(0, transaction([put(&keys.other)]));
    check_whole(cluster, &keys);
}

/// An unlock fails, and its node then commits another transaction and ends.
pub(crate) fn unlock_fails_before_the_next_commit(cluster: &mut Scripted) {
    let keys = begin(cluster);
    begin_commit(cluster, &keys);
    let armed = fail_next_steps(2);
    wait_ms(cluster, 60);
    drop(armed);
    cluster.execute(0, transaction([put(&keys.other)]));
    cluster.world.end(0, Loss::Process);
    check_whole(cluster, &keys);
    cluster.world.start_all([0]);
}

/// A conditional write meets a key that is locked and absent, although its value has been committed.
pub(crate) fn condition_meets_a_committed_write(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    let mut write = WriteCommand::new(keys.late.clone(), Some("new".into()));
    write.condition = Some(Condition::Present);
    let reply = cluster.execute(keys.bystanders[0], atomic(Command::Write(write)));
    if let Some(Reply::ConditionFailed { .. }) = reply {
        cluster.world.breaks("[serializable] a condition misses a committed write".to_owned());
    }
}

/// An atomic read meets such a key.
pub(crate) fn read_meets_a_committed_write(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    let read = atomic(Command::Read(ReadCommand::new(keys.late.clone())));
    let Some(Reply::Read(read)) = cluster.execute(keys.bystanders[0], read) else {
        panic!("the read fails")
    };
    if read.receipt.found.and_then(|it| it.value).is_none_or(|it| it != "1") {
        cluster.world.breaks("[serializable] a read misses a committed write".to_owned());
    }
}

/// A list meets such a key, and leaves its lock alone.
#[cfg(test)]
pub(crate) fn list_meets_a_committed_write(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    assert_eq!(list_late_keys(cluster, &keys), (1, 0));
    assert!(records(&cluster.world, &keys.late).flatten().all(|it| it.is_locked()));
}

/// Returns the number of listed keys, and that of unresolved locks.
#[cfg(test)]
fn list_late_keys(cluster: &mut Scripted, keys: &Keys) -> (usize, usize) {
    let list = Command::List(quorate_node::ListCommand::new("late".into()));
    match cluster.execute(keys.bystanders[0], list) {
        Some(Reply::Listed(page)) => (page.keys.len(), page.unresolved_locks),
        other => panic!("the list fails: {other:?}"),
    }
}

/// The purge horizon passes the lock of an absent key whose value has been committed.
pub(crate) fn horizon_passes_a_lock(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    hold(cluster, |_, _, request| is_for(request, b"late"));
    delete_and_purge(cluster, &keys.late_neighbor);
    check_whole(cluster, &keys);
}

/// A lock is released for a slow attempt, whose commit arrives afterwards.
pub(crate) fn commit_arrives_after_a_release(cluster: &mut Scripted) {
    let keys = begin(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    let request = cluster.world.submit(0, transaction([put(&keys.early), put(&keys.late)]));
    wait_ms(cluster, 50);
    cluster.execute(keys.bystanders[0], atomic(Command::Read(ReadCommand::new(keys.late.clone()))));
    cluster.world.holds_back = None;
    cluster.reply_to(request);
    check_whole(cluster, &keys);
}

/// A commit times out, and then reaches the journal. Its node ends before it has unlocked the late key.
pub(crate) fn commit_arrives_after_its_timeout(cluster: &mut Scripted) {
    let keys = begin(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    let items = vec![put(&keys.early), put(&keys.late)];
    cluster.world.submit(0, Command::Transaction(TransactionCommand::new(items)));
    wait_ms(cluster, 50);
    hold(cluster, |from, _, it| from == 0 && (is_for(it, b"\xff") || is_for(it, b"late")));
    cluster.world.run_for(cluster.world.config.requests.timeout);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    wait_ms(cluster, 30);
    cluster.world.end(0, Loss::Process);
    check_whole(cluster, &keys);
    cluster.world.start_all([0]);
}

/// The commit of a Redis transaction takes twice the default timeout. Its client still gets the result.
#[cfg(test)]
pub(crate) fn redis_commit_is_slow(cluster: &mut Scripted) {
    use crate::actors::{transactions::redis, updates::redis::words};

    let keys = begin(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    let mset = words(&format!("MSET {} 1 {} 1", keys.early, keys.late));
    let options = quorate_node::RequestOptions::default().with_command_age(Default::default());
    let request = cluster.world.submit(0, redis::transaction(vec![mset], Vec::new(), options));
    cluster.world.run_for(2 * cluster.world.config.requests.timeout);
    cluster.world.holds_back = None;
    let reply = cluster.reply_to(request);
    let Some(Reply::Redis(reply)) = reply else { panic!("{reply:?}") };
    assert_eq!(
        reply.completion,
        quorate_redis::Completion::Applied(vec![quorate_redis::Reply::OK])
    );
}

/// Another transaction writes both keys between the two reads of a snapshot.
pub(crate) fn keys_change_between_reads(cluster: &mut Scripted) {
    let keys = begin(cluster);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    let request = cluster.world.submit(0, transaction([get(&keys.early), get(&keys.late)]));
    wait_ms(cluster, 50);
    cluster.execute(1, transaction([put(&keys.early), put(&keys.late)]));
    wait_ms(cluster, 20);
    cluster.world.holds_back = None;
    if found(cluster.reply_to(request)) == [false, true] {
        cluster.world.breaks("[serializable] a snapshot has half of a transaction".to_owned());
    }
}

/// A transaction reads busy keys, and a quiet one whose latest write has reached only one replica.
#[cfg(test)]
pub(crate) fn reader_meets_a_write_with_one_copy(cluster: &mut Scripted) {
    use quorate_node::Replicas;

    cluster.begin(3, 0);
    let keys: Vec<_> = (0..30).map(|it| Key::new(format!("k{it}")).expect("a short key")).collect();
    let quiet = &keys[0];
    let busy = &keys[1..];
    let write_to = |key: &Key| Command::Write(WriteCommand::new(key.clone(), Some("1".into())));
    cluster.execute(0, atomic(Command::Write(WriteCommand::new(quiet.clone(), None))));
    busy.iter().for_each(|key| drop(cluster.execute(0, atomic(write_to(key)))));
    cluster.part(&[0], &[1, 2]);
    let mut write = WriteCommand::new(quiet.clone(), Some("1".into()));
    write.options.w = Some(Replicas::Count(1));
    assert_matches!(cluster.execute(0, Command::Write(write)), Some(Reply::Written(_)));
    cluster.wait_ms(3_000);
    let mut reads = Vec::new();
    for count in 0..400 {
        cluster.world.submit(2, atomic(write_to(&busy[count * 7 % busy.len()])));
        cluster.world.run_for(Duration::from_micros(700));
        if count % 5 == 0 {
            reads.push(cluster.world.submit(1, transaction(Vec::from_iter(keys.iter().map(get)))));
        }
    }
    assert!(reads.into_iter().all(|request| !found(cluster.reply_to(request))[0]));
    let has_journal = |node| cluster.world.records(node).iter().any(|(_, it)| it.is_journal());
    assert!(has_journal(1), "no reader has needed locks");
    cluster.world.join_all();
    cluster.wait_ms(20_000);
    assert_eq!(found(cluster.execute(1, transaction([get(quiet)]))), [true]);
}

/// A transaction reads keys whose ordinary values expire one after another.
#[cfg(test)]
pub(crate) fn reader_meets_ordinary_values_that_expire(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    let keys: Vec<_> = (0..60).map(|it| Key::new(format!("k{it}")).expect("a short key")).collect();
    let first_ms = cluster.world.true_ms() + 5_000;
    for (expires_ms, key) in (first_ms..).zip(&keys) {
        let mut write = WriteCommand::new(key.clone(), Some("1".into()));
        write.expiry = Some(quorate_node::Expiry::AtMs(expires_ms));
        cluster.execute(0, Command::Write(write));
    }
    cluster.wait_ms(first_ms - cluster.world.true_ms());
    let found = found(cluster.execute(1, transaction(Vec::from_iter(keys.iter().map(get)))));
    assert!(!found[0]);
    assert!(!cluster.world.records(1).iter().any(|(_, it)| it.is_journal()), "it has locked");
}

/// A transaction reads a key that gets ordinary writes much faster than a pass takes.
#[cfg(test)]
pub(crate) fn reader_meets_a_stream_of_ordinary_writes(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    let keys = ["busy", "absent"].map(|it| Key::new(it).expect("a short key"));
    let write = Command::Write(WriteCommand::new(keys[0].clone(), Some("1".into())));
    cluster.execute(2, write.clone());
    let request = cluster.world.submit(1, transaction(Vec::from_iter(keys.iter().map(get))));
    for _ in 0..400 {
        cluster.world.submit(2, write.clone());
        cluster.world.run_for(Duration::from_micros(200));
    }
    let result = cluster.world.take_result(request).expect("it ends while the writes continue");
    assert_eq!(found(result.reply.ok()), [true, false]);
    assert!(!cluster.world.records(1).iter().any(|(_, it)| it.is_journal()), "it has locked");
}

/// An attempt takes longer than the default timeout, while another node keeps reading one of its keys.
#[cfg(test)]
pub(crate) fn reader_waits_for_a_slow_transaction(cluster: &mut Scripted) {
    cluster.world.found_in_zones(3, 3, 3, Duration::from_millis(100));
    cluster.wait_ms(10_000);
    let [one, other] = ["one", "other"].map(|it| Key::new(it).expect("a short key"));
    let request = cluster.world.submit(0, transaction([add(&one), add(&other)]));
    for _ in 0..100 {
        let mut read = ReadCommand::new(one.clone());
        read.options.timeout = Some(Duration::from_secs(20));
        cluster.world.submit(1, atomic(Command::Read(read)));
        wait_ms(cluster, 200);
    }
    let reply = cluster.reply_to(request);
    assert_matches!(reply, Some(Reply::Committed(_)));
}

/// One of two keys always has a value. Each read of a transaction finds its key absent, after the tombstone has been purged.
pub(crate) fn values_come_and_go_between_reads(cluster: &mut Scripted) {
    values_come_and_go(cluster, get);
}

/// Like [`values_come_and_go_between_reads`], but the transaction also writes a key, so it does not run as a snapshot.
pub(crate) fn values_come_and_go_during_an_attempt(cluster: &mut Scripted) {
    values_come_and_go(cluster, put);
}

fn values_come_and_go(cluster: &mut Scripted, third: fn(&Key) -> TransactionItem) {
    cluster.configure(&without_grace());
    let keys = begin(cluster);
    let write =
        |key: &Key| atomic(Command::Write(WriteCommand::new(key.clone(), Some("1".into()))));
    cluster.execute(1, write(&keys.late));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    let request = cluster
        .world
        .submit(0, transaction([get(&keys.early), get(&keys.late), third(&keys.other)]));
    wait_ms(cluster, 50);
    cluster.execute(1, write(&keys.early));
    delete_and_purge(cluster, &keys.late);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"early"));
    wait_ms(cluster, 200);
    cluster.execute(1, write(&keys.late));
    delete_and_purge(cluster, &keys.early);
    cluster.world.holds_back = None;
    if found(cluster.reply_to(request))[..2] == [false, false] {
        cluster.world.breaks("[serializable] a transaction finds no value".to_owned());
    }
}

/// A value expires while it is locked, and its transaction does not write the key. Then the clocks are set back.
pub(crate) fn clocks_go_back_after_an_expiry(cluster: &mut Scripted) {
    let keys = begin(cluster);
    let mut expiring = put(&keys.early);
    expiring.expiry = Some(Expiry::AtMs(cluster.world.true_ms() + 200));
    cluster.execute(0, transaction([expiring]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    let mut replace = put(&keys.early);
    replace.condition = Some(Condition::Present);
    let request = cluster.world.submit(0, transaction([replace, put(&keys.late)]));
    wait_ms(cluster, 220);
    cluster.world.holds_back = None;
    let reply = cluster.reply_to(request);
    assert_matches!(reply, Some(Reply::ItemFailed { .. }));
    (0..5).for_each(|node| cluster.world.step_clock(node, -4_000_000));
    wait_ms(cluster, 3_000);
    if found(cluster.execute(1, transaction([get(&keys.early)]))) == [true] {
        cluster.world.breaks("[serializable] an expired value returns".to_owned());
    }
}

/// An ordinary write erases a lock, and another attempt locks the key before the first one reads it.
pub(crate) fn erased_lock_is_replaced(cluster: &mut Scripted) {
    let keys = begin(cluster);
    for node in [0, 2] {
        cluster.execute(node, transaction([put(&keys.other)]));
    }
    hold(cluster, |from, _, request| match from {
        0 => is_read(request),
        _ => from == 2 && is_for(request, b"\xff"),
    });
    let first = cluster.world.submit(0, transaction([add(&keys.late)]));
    wait_ms(cluster, 25);
    cluster.execute(1, Command::Write(WriteCommand::new(keys.late.clone(), Some("0".into()))));
    let second = cluster.world.submit(2, transaction([add(&keys.late)]));
    wait_ms(cluster, 25);
    hold(cluster, |from, _, request| from == 2 && is_for(request, b"\xff"));
    wait_ms(cluster, 50);
    check_both_adds(cluster, [first, second]);
}

/// Yielding a lock fails, and takes effect while its attempt commits.
pub(crate) fn yield_is_late(cluster: &mut Scripted) {
    let keys = begin(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    // The delay of a late step depends on the number of earlier ones.
    for _ in 0..cluster.scenario.seed % 10 {
        cluster.execute(0, transaction([get(&keys.other)]));
    }
    // The older transaction waits for its journal.
    hold(cluster, |from, _, request| is_for(request, if from == 0 { b"early" } else { b"\xff" }));
    let older = cluster.world.submit(2, transaction([add(&keys.late)]));
    wait_ms(cluster, 5);
    let younger = cluster.world.submit(0, transaction([add(&keys.late), put(&keys.early)]));
    wait_ms(cluster, 20);

    // The older one's request for the lock comes first.
    let armed = fail_next_steps(2);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"early"));
    cluster.wait_until("the lock is yielded", |world| {
        world.node(0).is_some_and(|it| it.transaction_counters().yields > 0)
    });
    drop(armed);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    wait_ms(cluster, 60);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    wait_ms(cluster, 300);
    check_both_adds(cluster, [older, younger]);
}

/// The journal of a committed lock loses its majority. Its key's owners report that, and finish the write once they can.
#[cfg(test)]
pub(crate) fn journal_is_lost_for_a_while(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    let owners = cluster.world.owners_of(&keys.late);
    let down: Vec<usize> = (0..5).filter(|node| !owners.contains(node)).collect();
    down.iter().for_each(|node| cluster.world.end(*node, Loss::Process));
    cluster.world.holds_back = None;
    let stuck = |world: &World| {
        let of =
            |node: &usize| world.node(*node).expect("it runs").stuck_locks(world.now_at(*node));
        owners.iter().flat_map(of).map(|it| (it.key, it.holder)).collect::<Vec<_>>()
    };
    cluster
        .wait_until("the lock is reported", |it| stuck(it).contains(&(keys.late.clone(), name(0))));
    assert_eq!(list_late_keys(cluster, &keys), (0, 1));
    for &owner in &owners {
        let began = cluster.world.now();
        let read = Command::Read(ReadCommand::new(keys.late.clone()));
        assert_eq!(
            cluster.execute(owner, atomic(read)),
            Some(quorate_node::Rejection::StuckLock.into())
        );
        assert!(cluster.world.now() - began < cluster.world.config.requests.timeout / 2);
    }
    cluster.world.start_all(down);
    cluster.wait_until("the lock is released", |world| stuck(world).is_empty());
    assert_eq!(
        found(cluster.execute(1, transaction([get(&keys.early), get(&keys.late)]))),
        [true; 2]
    );
}

/// A script times out while it runs, in an attempt that continues for another transaction. Each round has a later deadline.
pub(crate) fn script_outlasts_its_request(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    for round in 1..=60 {
        let [shared, own] =
            ["shared", "own"].map(|it| Key::new(format!("{it}{round}")).expect("a short key"));
        let timeout = Duration::from_micros(500) * round;
        let first = cluster.world.submit(0, transaction([put(&shared)]));
        let script = cluster.world.submit(0, script_that_sets(&[&shared, &own], timeout));
        let last = cluster.world.submit(0, transaction([put(&shared)]));
        let [_, reply, _] = [first, script, last].map(|request| cluster.reply_to(request));
        let is_rejected = matches!(reply, Some(Reply::WriteFailed { failure, .. }) if failure.error.outcome() == Outcome::Rejected);
        if is_rejected && records(&cluster.world, &own).flatten().any(|it| !it.is_absent()) {
            cluster.world.breaks("[serializable] a rejected script has taken effect".to_owned());
        }
    }
}

/// With one node down, another gets more transactions on unrelated keys than it runs attempts at once.
#[cfg(test)]
pub(crate) fn attempts_are_used_up(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.world.end(2, Loss::Process);
    let keys: Vec<Key> = super::plain_keys().take(600).collect();
    let submit = |pair: &[Key]| {
        // Each starts its own attempt while one is free.
        cluster.world.run_for(Duration::from_micros(100));
        cluster.world.submit(0, transaction([put(&pair[0]), put(&pair[1])]))
    };
    for request in keys.chunks(2).map(submit).collect::<Vec<_>>() {
        let reply = cluster.reply_to(request);
        assert_matches!(reply, Some(Reply::Committed(_)));
    }
    cluster.world.start_all([2]);
}

/// A script finds a key that is free, but that an older transaction in the queue needs. It does not overtake that one.
#[cfg(test)]
pub(crate) fn script_finds_the_key_of_an_older_transaction(cluster: &mut Scripted) {
    use crate::actors::{transactions::redis, updates::redis::words};

    let keys = begin(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"early"));
    let first = cluster.world.submit(0, transaction([put(&keys.early)]));
    let older = cluster.world.submit(0, transaction([put(&keys.early), put(&keys.late)]));
    let mut eval = words(&format!("EVAL lines 1 {}", keys.other));
    eval.extend([&keys.other, &keys.late].map(|key| format!("SET {key} 2").into()));
    let script =
        cluster.world.submit(0, redis::transaction(vec![eval], Vec::new(), Default::default()));
    wait_ms(cluster, 150);
    cluster.world.holds_back = None;
    for request in [first, older, script] {
        let reply = cluster.reply_to(request);
        assert_matches!(reply, Some(Reply::Committed(_) | Reply::Redis(_)));
    }
    let reply = cluster.execute(0, transaction([get(&keys.late)]));
    let Some(Reply::Committed(results)) = reply else { panic!("the read fails: {reply:?}") };
    assert_matches!(&results[0], ItemResult::Found { value, .. } if value == "2", "{results:?}");
}

/// A reader releases one lock of an attempt that waits for another. The attempt starts again without trying its commit.
#[cfg(test)]
pub(crate) fn pass_finds_a_released_lock(cluster: &mut Scripted) {
    let keys = begin(cluster);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"early"));
    let request = cluster.world.submit(0, transaction([put(&keys.early), put(&keys.late)]));
    wait_ms(cluster, 30);
    cluster.execute(keys.bystanders[0], atomic(Command::Read(ReadCommand::new(keys.late.clone()))));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    wait_ms(cluster, 200);
    assert_eq!(cluster.world.node(0).map(|it| it.transaction_counters().aborted), Some(1));
    cluster.world.holds_back = None;
    let reply = cluster.reply_to(request);
    assert_matches!(reply, Some(Reply::Committed(_)));
    check_whole(cluster, &keys);
}

/// Two nodes are down, and an attempt gets its locks late, one after the other. It does not give way to a younger transaction.
#[cfg(test)]
pub(crate) fn slow_attempt_makes_progress(cluster: &mut Scripted) {
    let keys = begin(cluster);
    keys.bystanders.iter().for_each(|node| cluster.world.end(*node, Loss::Process));
    wait_ms(cluster, 5_000);
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, it| from == 0 && (is_for(it, b"early") || is_for(it, b"other")));
    let mut command = TransactionCommand::new(vec![add(&keys.early), add(&keys.other)]);
    command.options.timeout = Some(Duration::from_millis(1_800));
    let older = cluster.world.submit(0, Command::Transaction(command));
    let younger = cluster.world.submit(0, transaction([add(&keys.early)]));
    wait_ms(cluster, 700);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"other"));
    wait_ms(cluster, 300);
    cluster.world.holds_back = None;
    for (request, sum) in [(older, "1"), (younger, "2")] {
        let reply = cluster.reply_to(request);
        let Some(Reply::Committed(results)) = reply else { panic!("an add fails: {reply:?}") };
        let ItemResult::Written { value, .. } = &results[0] else { panic!("{results:?}") };
        assert_eq!(*value, Some(sum.into()));
    }
    cluster.world.start_all(keys.bystanders);
}

/// Keys that the first node does not own.
pub(super) struct Keys {
    /// The two nodes that do not own the first node's journal.
    pub(super) bystanders: Vec<usize>,
    /// Both bystanders own these.
    pub(super) late: Key,
    late_neighbor: Key,
    /// Only one bystander owns these.
    pub(super) early: Key,
    pub(super) other: Key,
}

pub(super) fn begin(cluster: &mut Scripted) -> Keys {
    cluster.begin(5, 0);
    let world = &cluster.world;
    let mut journals =
        (0..).map(|number| world.owners_of(&JournalId { node: name(0), number }.key()));
    let journal_owners = journals.find(|it| it.contains(&0)).expect("it owns some");
    let bystanders: Vec<usize> = (0..5).filter(|it| !journal_owners.contains(it)).collect();
    let key = |prefix: &str, count: usize| {
        let keys = (0..10_000).map(|it| Key::new(format!("{prefix}{it}")).expect("a short key"));
        let fits = |owners: Vec<usize>| {
            !owners.contains(&0)
                && owners.iter().filter(|it| bystanders.contains(it)).count() == count
        };
        keys.into_iter().find(|it| fits(world.owners_of(it))).expect("some key has these owners")
    };
    let late = key("late", 2);
    let late_neighbor = key("neighbor", 2);
    let early = key("early", 1);
    let other = key("other", 1);
    Keys { bystanders, late, late_neighbor, early, other }
}

/// Runs a transaction that writes both keys until its commit, and holds back all that its node then sends for the late key.
fn begin_commit(cluster: &mut Scripted, keys: &Keys) {
    cluster.execute(0, transaction([put(&keys.other)]));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"\xff"));
    cluster.world.submit(0, transaction([put(&keys.early), put(&keys.late)]));
    wait_ms(cluster, 30);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
}

/// Runs that transaction until only the late key is locked.
pub(super) fn commit_without_late_unlock(cluster: &mut Scripted, keys: &Keys) {
    begin_commit(cluster, keys);
    cluster.wait_until("the early key is unlocked", |world| {
        records(world, &keys.early).all(|it| it.is_some_and(|it| !it.is_absent()))
    });
}

/// Makes the next `count` steps of attempts time out, and take effect late.
fn fail_next_steps(count: usize) -> Armed {
    let fires = |seed: &u64| {
        let _armed = arm([Site::StepIsLate], *seed);
        (0..count).all(|_| quorate_planted::fires(Site::StepIsLate))
    };
    arm([Site::StepIsLate], (0..).find(fires).expect("some seed does"))
}

/// Checks that a transaction has written both keys or neither.
fn check_whole(cluster: &mut Scripted, keys: &Keys) {
    cluster.world.holds_back = None;
    let found = found(cluster.execute(1, transaction([get(&keys.early), get(&keys.late)])));
    if found[0] != found[1] {
        cluster.world.breaks("[serializable] a transaction has written only one key".to_owned());
    }
}

/// Checks that two transactions that have each added 1 to a key see different sums.
fn check_both_adds(cluster: &mut Scripted, requests: [u64; 2]) {
    cluster.world.holds_back = None;
    let [one, other] = requests.map(|request| match cluster.reply_to(request) {
        Some(Reply::Committed(results)) => match &results[0] {
            ItemResult::Written { value, .. } => value.clone(),
            other => panic!("an add returns {other:?}"),
        },
        other => panic!("an add fails: {other:?}"),
    });
    if one == other {
        cluster.world.breaks("[serializable] an add is lost".to_owned());
    }
}

fn delete_and_purge(cluster: &mut Scripted, key: &Key) {
    cluster.execute(1, atomic(Command::Write(WriteCommand::new(key.clone(), None))));
    cluster
        .wait_until("the tombstone is purged", |world| records(world, key).all(|it| it.is_none()));
}

/// Lets time pass, and keeps the replies that arrive.
fn wait_ms(cluster: &mut Scripted, ms: u64) {
    cluster.world.run_for(Duration::from_millis(ms));
}

fn records(world: &World, key: &Key) -> impl Iterator<Item = Option<Record>> {
    world.owners_of(key).into_iter().map(move |owner| world.record(owner, key))
}

pub(super) fn hold(cluster: &mut Scripted, filter: fn(usize, usize, &PeerRequest) -> bool) {
    cluster.holds_back().base = filter;
    cluster.holds_back().tagged = filter;
}

pub(super) fn is_for(request: &PeerRequest, prefix: &[u8]) -> bool {
    keys_of_request(request).iter().any(|key| key.as_bytes().starts_with(prefix))
}

pub(super) const fn is_read(request: &PeerRequest) -> bool {
    matches!(
        request,
        PeerRequest::Get { .. } | PeerRequest::Version { .. } | PeerRequest::ReadBatch(_)
    )
}

pub(super) fn transaction(items: impl Into<Vec<TransactionItem>>) -> Command {
    let mut command = TransactionCommand::new(items.into());
    command.options.timeout = Some(Duration::from_secs(20));
    Command::Transaction(command)
}

pub(super) fn put(key: &Key) -> TransactionItem {
    TransactionItem::new(key.clone(), ItemAction::Put { value: "1".into(), media_type: None })
}

fn add(key: &Key) -> TransactionItem {
    TransactionItem::new(key.clone(), ItemAction::Add(1))
}

pub(super) fn get(key: &Key) -> TransactionItem {
    TransactionItem::new(key.clone(), ItemAction::Get)
}

/// Whether each item of a transaction has found a value.
pub(super) fn found(reply: Option<Reply>) -> Vec<bool> {
    let Some(Reply::Committed(results)) = reply else { panic!("the reads fail: {reply:?}") };
    results.iter().map(|it| matches!(it, ItemResult::Found { .. })).collect()
}
