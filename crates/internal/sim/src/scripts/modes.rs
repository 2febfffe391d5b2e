//! Default and plain requests on one key (`docs/design/rounds.md`). In most schedules, a node that is cut off
//! acknowledges a write alone, and a
//! round of the other two owners then stores the key again.

use std::assert_matches;

use quorate_node::{
    Command, Condition, Expiry, ItemAction, PeerRequest, ReadCommand, Replicas, Reply,
    TransactionCommand, TransactionItem, UpdateCommand, WriteCommand,
};
use quorate_record::{Key, SiblingSet};

use super::{Scripted, moves_records, transactions::is_for};

/// Long enough for the failure detector, and for the delivery of hints.
const SETTLE_MS: u64 = 4_000;
/// The old value outlasts the start of the partition.
const TTL_MS: u64 = SETTLE_MS + 1_000;

/// A default write has been read and overwritten by the time that it reaches a second owner.
pub(crate) fn write_is_slow(cluster: &mut Scripted) {
    begin(cluster, 3);
    cluster.holds_back().base = |from, _, it| from == 0 && matches!(it, PeerRequest::Put { .. });
    let slow = cluster.world.submit(0, Command::Write(write("slow")));
    cluster.wait_ms(30);
    cluster.execute(0, Command::Read(ReadCommand::new(key())));
    put(cluster, 1, write("later"));
    cluster.world.holds_back = None;
    cluster.reply_to(slow);
    check_ends_with(cluster, "later");
}

/// A default read finds a write that has reached only one owner. The next read uses the other two.
pub(crate) fn reads_meet_a_slow_write(cluster: &mut Scripted) {
    begin(cluster, 3);
    hold(cluster, |from, _, it| from == 0 && matches!(it, PeerRequest::Put { .. }));
    let slow = cluster.world.submit(0, Command::Write(write("slow")));
    cluster.wait_until("one owner has it", |it| it.record(0, &key()).is_some());
    let first = cluster.execute(0, Command::Read(ReadCommand::new(key())));
    cluster.part(&[0], &[1, 2]);
    if matches!(first, Some(Reply::Read(it)) if it.receipt.found.is_some() && !it.receipt.sloppy)
        && read(cluster).is_none()
    {
        cluster.world.breaks("[linearizable] a value that was read is absent again".to_owned());
    }
    cluster.world.holds_back = None;
    cluster.world.join_all();
    cluster.reply_to(slow);
}

/// Two of a key's owners are cut off from five nodes. Only plain requests succeed on the fallbacks.
#[cfg(test)]
pub(crate) fn write_lacks_a_majority(cluster: &mut Scripted) {
    let owners = begin_with_fallbacks(cluster);
    owners[1..].iter().for_each(|owner| isolate(cluster, *owner));
    let reply = cluster.execute(owners[0], Command::Write(write("atomic")));
    assert_matches!(reply, Some(Reply::WriteFailed { .. }));
    let reply = cluster.execute(owners[0], Command::Read(ReadCommand::new(key())));
    assert_matches!(reply, Some(Reply::ReadFailed(_)));
    let mut plain = write("plain");
    plain.options.sloppy = Some(true);
    put(cluster, owners[0], plain);
    cluster.world.join_all();
}

/// One owner is cut off. Its fallback counts toward `w=all`, on an idle key and in the rounds of a counter.
#[cfg(test)]
pub(crate) fn write_to_all_counts_a_fallback(cluster: &mut Scripted) {
    let owners = begin_with_fallbacks(cluster);
    isolate(cluster, owners[2]);
    for is_contended in [false, true] {
        if is_contended {
            cluster.execute(owners[0], Command::Update(UpdateCommand::add(key(), 1)));
        }
        let mut to_all = write("5");
        to_all.options.w = Some(Replicas::All);
        let reply = cluster.execute(owners[0], Command::Write(to_all));
        let Some(Reply::Written(written)) = reply else { panic!("{reply:?}") };
        assert!(written.receipt.sloppy && written.receipt.acks.len() == 3, "{written:?}");
    }
    cluster.world.join_all();
}

/// Starts five nodes with the default quorum of a server, and returns the key's owners.
#[cfg(test)]
fn begin_with_fallbacks(cluster: &mut Scripted) -> Vec<usize> {
    let requests = &mut cluster.world.config.requests;
    requests.quorum = requests.quorum.with_sloppy(true);
    begin(cluster, 5);
    cluster.world.owners_of(&key())
}

#[cfg(test)]
fn isolate(cluster: &mut Scripted, node: usize) {
    cluster.part(&[node], &Vec::from_iter((0..5).filter(|it| *it != node)));
    cluster.wait_ms(SETTLE_MS);
}

/// A failed transaction locks and unlocks the old value.
pub(crate) fn lock_hides_a_write(cluster: &mut Scripted) {
    write_alone(cluster, write("old"));
    lock_and_fail(cluster);
    check_ends_with(cluster, "alone");
}

/// A node that is cut off acknowledges a write. Then a majority writes the key at a coordinator that holds an older promise.
#[cfg(test)]
pub(crate) fn write_follows_an_unseen_one(cluster: &mut Scripted) {
    write_alone_beside_a_promise(cluster);
    put(cluster, 1, write("later"));
    check_ends_with(cluster, "later");
}

/// Like [`write_follows_an_unseen_one`], but the later write is a transaction.
#[cfg(test)]
pub(crate) fn transaction_follows_an_unseen_write(cluster: &mut Scripted) {
    write_alone_beside_a_promise(cluster);
    let item =
        TransactionItem::new(key(), ItemAction::Put { value: "later".into(), media_type: None });
    let reply = cluster.execute(1, Command::Transaction(TransactionCommand::new(vec![item])));
    assert_matches!(reply, Some(Reply::Committed(_)));
    check_ends_with(cluster, "later");
}

#[cfg(test)]
fn write_alone_beside_a_promise(cluster: &mut Scripted) {
    cut_off(cluster, write("0"));
    // No promise is used beyond the end of its second.
    cluster.wait_ms(1_000 - cluster.world.true_ms() % 1_000);
    for _ in 0..3 {
        cluster.execute(1, Command::Update(UpdateCommand::add(key(), 1)));
    }
    cluster.wait_ms(20);
    put_alone(cluster, 0, write("alone"));
    cluster.wait_ms(5);
}

/// A node that is cut off replaces the old value with a context. A failed transaction then locks and unlocks that value.
pub(crate) fn lock_meets_an_unseen_sibling(cluster: &mut Scripted) {
    write_sibling_alone(cluster, write("old"));
    lock_and_fail(cluster);
    check_ends_with(cluster, "alone");
    assert!(
        (0..3).all(|node| cluster
            .world
            .record(node, &key())
            .is_some_and(|it| it.sibling_count() == 0))
    );
}

/// Like [`lock_meets_an_unseen_sibling`], but a default read deletes the old value, which has expired.
#[cfg(test)]
pub(crate) fn expiry_meets_an_unseen_sibling(cluster: &mut Scripted) {
    write_sibling_alone(cluster, expiring());
    cluster.wait_ms(TTL_MS);
    assert_eq!(read(cluster), None);
    check_ends_with(cluster, "alone");
}

/// An earlier sibling is merged with a locked record between the commit and the unlock.
#[cfg(test)]
pub(crate) fn sibling_replaces_a_lock(cluster: &mut Scripted) {
    write_sibling_alone(cluster, write("old"));
    let item =
        TransactionItem::new(key(), ItemAction::Put { value: "later".into(), media_type: None });
    cluster.world.submit(1, Command::Transaction(TransactionCommand::new(vec![item])));
    cluster.wait_until("it commits", |it| {
        it.records(2).iter().any(|(_, it)| it.is_journal() && it.is_unfinished())
    });
    cluster.world.end(1, crate::Loss::Process);
    let locked = cluster.world.record(2, &key()).filter(|it| it.is_locked()).expect("it is locked");
    cluster.execute(0, Command::Replica(PeerRequest::Merge { records: vec![(key(), locked)] }));
    cluster.world.join_all();
    cluster.wait_ms(3 * SETTLE_MS);
    cluster.world.start_all([1]);
    check_ends_with(cluster, "later");
}

fn write_sibling_alone(cluster: &mut Scripted, old: WriteCommand) {
    cut_off(cluster, old);
    let mut sibling = write("alone");
    sibling.context =
        cluster.world.record(0, &key()).map(|it| SiblingSet::from(&it).context(&key()));
    put_alone(cluster, 0, sibling);
    cluster.wait_ms(100);
}

/// All owners restart between an update and a default write, which must still keep the stored results of the key.
pub(crate) fn write_follows_a_forgotten_round(cluster: &mut Scripted) {
    begin(cluster, 3);
    cluster.execute(0, Command::Update(UpdateCommand::add(key(), 1)));
    (0..3).for_each(|node| cluster.world.end(node, crate::Loss::Process));
    cluster.world.start_all(0..3);
    cluster.wait_ms(1_200);
    put(cluster, 1, write("later"));
    cluster.wait_ms(100);
    if cluster.world.record(1, &key()).and_then(|it| it.results()).is_none() {
        cluster
            .world
            .breaks("[updates] a write has erased the results of a recent round".to_owned());
    }
}

/// An atomic write meets a lock that is older than the owners' memory of rounds.
#[cfg(test)]
pub(crate) fn write_meets_an_old_lock(cluster: &mut Scripted) {
    begin(cluster, 3);
    let delete = || {
        let mut command =
            TransactionCommand::new(vec![TransactionItem::new(key(), ItemAction::Delete)]);
        command.options.timeout = Some(std::time::Duration::from_secs(20));
        Command::Transaction(command)
    };
    cluster.execute(0, delete());
    put(cluster, 0, write("old"));
    hold(cluster, |_, _, it| is_for(it, b"\xff"));
    cluster.world.submit(0, delete());
    cluster.wait_ms(SETTLE_MS);
    let request = cluster.world.submit(1, crate::cost::atomic(Command::Write(write("later"))));
    cluster.wait_ms(50);
    assert!((0..3).all(|node| cluster.world.record(node, &key()).is_some_and(|it| it.is_locked())));
    cluster.world.holds_back = None;
    assert_matches!(cluster.reply_to(request), Some(Reply::Written(_)));
}

/// A failed update stores an earlier delete again, which only one of its two owners has.
pub(crate) fn failed_update_repeats_a_delete(cluster: &mut Scripted) {
    cut_off(cluster, write("old"));
    cluster.holds_back().base = |_, to, it| to == 2 && moves_records(it);
    put_alone(cluster, 1, WriteCommand::new(key(), None));
    cluster.wait_ms(5);
    put_alone(cluster, 0, write("alone"));
    cluster.wait_ms(5);
    let mut update = UpdateCommand::add(key(), 1);
    update.condition = Some(Condition::Present);
    cluster.world.submit(1, Command::Update(update));
    cluster.wait_until("it is stored again", |it| it.version(1, &key()) > it.version(0, &key()));
    cluster.world.holds_back = None;
    check_ends_with(cluster, "alone");
}

/// A default read deletes the old value, which has expired.
pub(crate) fn read_meets_an_expired_value(cluster: &mut Scripted) {
    write_alone(cluster, expiring());
    cluster.wait_ms(TTL_MS);
    assert_eq!(read(cluster), None);
    check_ends_with(cluster, "alone");
}

/// The old value expires while a transaction has it locked. The transaction fails, and its commit deletes the value.
pub(crate) fn locked_value_expires(cluster: &mut Scripted) {
    write_alone(cluster, expiring());
    let expiry_ms = cluster.world.record(1, &key()).and_then(|it| it.expiry_ms());
    cluster.wait_ms(expiry_ms.expect("it expires") - cluster.world.true_ms() - 100);
    hold(cluster, |_, _, it| is_for(it, b"absent"));
    let request = cluster.world.submit(1, failing_transaction());
    cluster.wait_ms(200);
    cluster.world.holds_back = None;
    cluster.reply_to(request);
    check_ends_with(cluster, "alone");
}

/// A later write arrives between the two steps of the delivery.
pub(crate) fn write_overtakes_a_delivery(cluster: &mut Scripted) {
    write_alone(cluster, write("old"));
    lock_and_fail(cluster);
    hold(cluster, |from, _, it| {
        from == 0 && matches!(it, PeerRequest::ForwardWithTicket(..) | PeerRequest::Prepare(_))
    });
    cluster.world.join_all();
    cluster.wait_ms(SETTLE_MS);
    put(cluster, 1, write("later"));
    cluster.world.holds_back = None;
    check_ends_with(cluster, "later");
}

/// A plain read finds an unfinished write. Before its blocking repair arrives, a round stores the old value again.
#[cfg(test)]
pub(crate) fn round_overtakes_a_blocking_repair(cluster: &mut Scripted) {
    let read_repair = quorate_quorum::Repair::Blocking;
    cluster.configure(&quorate_node::NodeOptions { read_repair, ..Default::default() });
    cluster.begin(3, 0);
    put(cluster, 0, write("old"));
    cluster.wait_ms(100);
    hold(cluster, |from, to, it| {
        to == 0 || (from == 0 && (moves_records(it) || matches!(it, PeerRequest::WriteBack { .. })))
    });
    cluster.world.submit(0, Command::Write(write("unfinished")));
    cluster.wait_ms(20);
    let request = cluster.world.submit(0, Command::Read(ReadCommand::new(key())));
    cluster.wait_ms(20);
    lock_and_fail(cluster);
    hold(cluster, |from, _, it| {
        from == 0 && matches!(it, PeerRequest::Put { record, .. } if !record.version.is_atomic())
    });
    let reply = cluster.reply_to(request);
    let Some(Reply::Read(first)) = reply else { panic!("the read fails: {reply:?}") };
    assert_eq!(first.receipt.found.and_then(|it| it.value), Some("old".into()));
    assert!(!first.receipt.sloppy);
    assert_eq!(read(cluster), Some("old".into()));
}

/// A default write joins the rounds of a counter while one owner is down. Its hint lets a plain read succeed after a second one has failed.
#[cfg(test)]
pub(crate) fn hot_key_loses_two_owners(cluster: &mut Scripted) {
    begin(cluster, 5);
    let owners = cluster.world.owners_of(&key());
    isolate(cluster, owners[2]);
    cluster.execute(owners[0], Command::Update(UpdateCommand::add(key(), 1)));
    put(cluster, owners[0], write("5"));
    cluster.wait_ms(100);
    isolate(cluster, owners[1]);
    let mut plain = ReadCommand::new(key());
    plain.options.sloppy = Some(true);
    let reply = cluster.execute(owners[0], Command::Read(plain));
    let Some(Reply::Read(read)) = reply else { panic!("the read fails: {reply:?}") };
    assert_eq!(read.receipt.found.and_then(|it| it.value), Some("5".into()));
}

/// Each of three distant nodes has clients that add to, write and read one key. The writes and reads are plain, and have only a few round trips.
#[cfg(test)]
pub(crate) fn hot_key_has_short_timeouts(cluster: &mut Scripted) {
    use std::time::Duration;

    cluster.world.config.requests.is_plain_by_default = false;
    cluster.world.found_in_zones(3, 3, 3, Duration::from_millis(10));
    cluster.wait_ms(SETTLE_MS);
    for timeout_ms in [80, 100, 130, 145, 160, 200] {
        let mut requests = Vec::new();
        for node in (0..3).cycle().take(24) {
            cluster.world.submit(node, Command::Update(UpdateCommand::add(key(), 1)));
            for mut command in [Command::Write(write("5")), Command::Read(ReadCommand::new(key()))]
            {
                let options = command.options_mut().expect("it has options");
                options.timeout = Some(Duration::from_millis(timeout_ms));
                options.consistency = Some(quorate_node::Consistency::Plain);
                cluster.world.run_for(Duration::from_millis(13));
                requests.push(cluster.world.submit(node, command));
            }
        }
        for request in requests {
            let reply = cluster.reply_to(request);
            assert_matches!(
                reply,
                Some(Reply::Written(_) | Reply::Read(_)),
                "{timeout_ms} ms: {reply:?}"
            );
        }
        cluster.wait_ms(1_500);
    }
}

fn begin(cluster: &mut Scripted, nodes: usize) {
    cluster.world.config.requests.is_plain_by_default = false;
    cluster.begin(nodes, 0);
}

fn hold(cluster: &mut Scripted, filter: fn(usize, usize, &PeerRequest) -> bool) {
    cluster.holds_back().base = filter;
    cluster.holds_back().tagged = filter;
}

/// Stores the `old` value, and cuts off the first of three nodes.
fn cut_off(cluster: &mut Scripted, old: WriteCommand) {
    begin(cluster, 3);
    put(cluster, 1, old);
    cluster.wait_ms(100);
    cluster.part(&[0], &[1, 2]);
    cluster.wait_ms(SETTLE_MS);
}

/// Then lets that node acknowledge a write.
fn write_alone(cluster: &mut Scripted, old: WriteCommand) {
    cut_off(cluster, old);
    put_alone(cluster, 0, write("alone"));
    cluster.wait_ms(100);
}

fn put_alone(cluster: &mut Scripted, node: usize, mut write: WriteCommand) {
    write.options.w = Some(Replicas::Count(1));
    put(cluster, node, write);
}

fn failing_transaction() -> Command {
    let delete = |key| TransactionItem::new(key, ItemAction::Delete);
    let mut failing = delete(Key::new("absent").expect("a short key"));
    failing.condition = Some(Condition::Present);
    Command::Transaction(TransactionCommand::new(vec![delete(key()), failing]))
}

fn lock_and_fail(cluster: &mut Scripted) {
    let reply = cluster.execute(1, failing_transaction());
    assert_matches!(reply, Some(Reply::ItemFailed { .. }));
    cluster.wait_ms(100);
    assert!(cluster.world.version(1, &key()) > cluster.world.version(0, &key()), "it has no lock");
}

/// Ends the partition, and reads the key once no write is pending.
fn check_ends_with(cluster: &mut Scripted, expected: &str) {
    cluster.world.join_all();
    cluster.wait_ms(SETTLE_MS);
    cluster.wait_until("it is delivered", |world| world.undelivered_pending_write().is_none());
    let found = read(cluster);
    if found.as_deref() != Some(expected.as_bytes()) {
        cluster.world.breaks(format!("[lasting] the key ends as {found:?}, and not as {expected}"));
    }
}

fn key() -> Key {
    Key::new("key").expect("a short key")
}

fn write(value: &'static str) -> WriteCommand {
    WriteCommand::new(key(), Some(value.into()))
}

fn expiring() -> WriteCommand {
    let mut write = write("old");
    write.expiry = Some(Expiry::AfterMs(TTL_MS));
    write
}

fn put(cluster: &mut Scripted, node: usize, write: WriteCommand) {
    let reply = cluster.execute(node, Command::Write(write));
    assert_matches!(reply, Some(Reply::Written(_)));
}

fn read(cluster: &mut Scripted) -> Option<bytes::Bytes> {
    match cluster.execute(1, Command::Read(ReadCommand::new(key()))) {
        Some(Reply::Read(read)) => read.receipt.found.and_then(|it| it.value),
        reply => panic!("the read fails: {reply:?}"),
    }
}
