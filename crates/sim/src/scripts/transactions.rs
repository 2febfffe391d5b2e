//! Rare schedules of transactions. The first of five nodes runs them, on an *early* key and on a *late* one whose steps it cannot send.

use std::time::Duration;

use quorate_node::{
    Command, Condition, Expiry, ItemAction, ItemResult, PeerRequest, ReadCommand, Reply,
    TransactionCommand, TransactionItem, WriteCommand,
};
use quorate_record::{Key, Record, internal::JournalId};

use super::{Scripted, without_grace};
use crate::{Loss, World, cost::atomic, name};

/// A process ends between two unlocks, and the next one commits to the same journal.
pub(crate) fn holder_restarts_between_unlocks(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    cluster.world.end(0, Loss::Process);
    cluster.world.holds_back = None;
    cluster.world.start_all([0]);
    cluster.wait_ms(300);
    cluster.execute(0, transaction([put(&keys.other)]));
    check_whole(cluster, &keys);
}

/// An unlock fails, and its node then commits another transaction and ends.
pub(crate) fn unlock_fails_before_the_next_commit(cluster: &mut Scripted) {
    let keys = begin(cluster);
    commit_without_late_unlock(cluster, &keys);
    cluster.part(&[0], &keys.bystanders);
    cluster.wait_ms(300);
    cluster.execute(0, transaction([put(&keys.other)]));
    cluster.world.end(0, Loss::Process);
    check_whole(cluster, &keys);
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
    cluster.wait_ms(50);
    cluster.execute(keys.bystanders[0], atomic(Command::Read(ReadCommand::new(keys.late.clone()))));
    cluster.world.holds_back = None;
    cluster.reply_to(request);
    check_whole(cluster, &keys);
}

/// One of two keys always has a value. Each read of a transaction finds its key absent, after the tombstone has been purged.
pub(crate) fn values_come_and_go_between_reads(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    let keys = begin(cluster);
    let write =
        |key: &Key| atomic(Command::Write(WriteCommand::new(key.clone(), Some("1".into()))));
    cluster.execute(1, write(&keys.late));
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    let request = cluster.world.submit(0, transaction([get(&keys.early), get(&keys.late)]));
    cluster.wait_ms(50);
    cluster.execute(1, write(&keys.early));
    delete_and_purge(cluster, &keys.late);
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"early"));
    cluster.wait_ms(200);
    cluster.execute(1, write(&keys.late));
    delete_and_purge(cluster, &keys.early);
    cluster.world.holds_back = None;
    if found(cluster.reply_to(request)) == [false, false] {
        cluster.world.breaks("[serializable] a transaction finds no value".to_owned());
    }
}

/// A transaction finds a locked value expired, and does not write its key. A node whose clock is behind reads it next.
pub(crate) fn expired_value_is_read_by_a_slow_clock(cluster: &mut Scripted) {
    let keys = begin(cluster);
    cluster.world.set_clock_ahead(1, -150_000);
    cluster.wait_ms(3_000);
    let mut expiring = put(&keys.early);
    expiring.expiry = Some(Expiry::AtMs(cluster.world.true_ms() + 200));
    cluster.execute(0, transaction([expiring]));
    cluster.wait_ms(220);
    let mut replace = put(&keys.early);
    replace.condition = Some(Condition::Present);
    let reply = cluster.execute(0, transaction([replace]));
    assert!(matches!(reply, Some(Reply::ItemFailed { .. })), "{reply:?}");
    if found(cluster.execute(1, transaction([get(&keys.early)]))) == [true] {
        cluster.world.breaks("[serializable] an expired value returns".to_owned());
    }
}

/// Keys that the first node does not own.
struct Keys {
    /// The two nodes that do not own the first node's journal.
    bystanders: Vec<usize>,
    /// Both bystanders own these.
    late: Key,
    late_neighbor: Key,
    /// Only one bystander owns these.
    early: Key,
    other: Key,
}

fn begin(cluster: &mut Scripted) -> Keys {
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
    let (late, late_neighbor) = (key("late", 2), key("neighbor", 2));
    let (early, other) = (key("early", 1), key("other", 1));
    Keys { bystanders, late, late_neighbor, early, other }
}

/// Runs a transaction that writes both keys, until only the late one is locked.
fn commit_without_late_unlock(cluster: &mut Scripted, keys: &Keys) {
    cluster.world.submit(0, transaction([put(&keys.early), put(&keys.late)]));
    cluster.wait_until("the commit has begun", |world| {
        world.records(0).iter().any(|(_, it)| it.is_journal() && it.is_unfinished())
    });
    hold(cluster, |from, _, request| from == 0 && is_for(request, b"late"));
    cluster.wait_until("the early key is unlocked", |world| {
        records(world, &keys.early).all(|it| it.is_some_and(|it| !it.is_absent()))
    });
}

/// Checks that a transaction has written both keys or neither.
fn check_whole(cluster: &mut Scripted, keys: &Keys) {
    cluster.world.holds_back = None;
    let found = found(cluster.execute(1, transaction([get(&keys.early), get(&keys.late)])));
    if found[0] != found[1] {
        cluster.world.breaks("[serializable] a transaction has written only one key".to_owned());
    }
}

fn delete_and_purge(cluster: &mut Scripted, key: &Key) {
    cluster.execute(1, atomic(Command::Write(WriteCommand::new(key.clone(), None))));
    cluster
        .wait_until("the tombstone is purged", |world| records(world, key).all(|it| it.is_none()));
}

fn records(world: &World, key: &Key) -> impl Iterator<Item = Option<Record>> {
    world.owners_of(key).into_iter().map(move |owner| world.record(owner, key))
}

fn hold(cluster: &mut Scripted, filter: fn(usize, usize, &PeerRequest) -> bool) {
    (cluster.holds_back().base, cluster.holds_back().tagged) = (filter, filter);
}

fn is_for(request: &PeerRequest, prefix: &[u8]) -> bool {
    let key = match request {
        PeerRequest::Get { key, .. }
        | PeerRequest::Put { key, .. }
        | PeerRequest::PutAndPromise { key, .. }
        | PeerRequest::WriteBack { key, .. } => key,
        PeerRequest::Prepare(prepare) => &prepare.key,
        PeerRequest::Forward(it) | PeerRequest::ForwardWithTicket(it, _) => &it.key,
        _ => return false,
    };
    key.as_bytes().starts_with(prefix)
}

fn transaction(items: impl Into<Vec<TransactionItem>>) -> Command {
    let mut command = TransactionCommand::new(items.into());
    command.options.timeout = Some(Duration::from_secs(20));
    Command::Transaction(command)
}

fn put(key: &Key) -> TransactionItem {
    TransactionItem::new(key.clone(), ItemAction::Put { value: "1".into(), media_type: None })
}

fn get(key: &Key) -> TransactionItem {
    TransactionItem::new(key.clone(), ItemAction::Get)
}

/// Whether each item of a transaction has found a value.
fn found(reply: Option<Reply>) -> Vec<bool> {
    let Some(Reply::Committed(results)) = reply else { panic!("the reads fail: {reply:?}") };
    results.iter().map(|it| matches!(it, ItemResult::Found { .. })).collect()
}
