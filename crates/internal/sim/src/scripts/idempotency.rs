//! Writes with an idempotency key at the edges that random clients do not reach.

use std::{assert_matches, time::Duration};

use quorate_node::{
    Command, Expiry, ItemAction, ListCommand, ReadCommand, Rejection, Reply, TransactionItem,
    UpdateCommand, UpdateError, WriteCommand,
    internal::{IdempotencyKey, MARKER_PREFIX},
};
use quorate_record::{CausalContext, Key};

use super::{Scripted, transactions::transaction};

fn key() -> Key {
    Key::new("retried/0").expect("a short key")
}

/// Starts three nodes whose markers last ten seconds, so that the final checks see them purged.
fn begin(cluster: &mut Scripted) {
    cluster.world.config.requests.idempotency_ttl = Duration::from_secs(10);
    cluster.begin(3, 0);
}

fn named(name: &str, command: Command) -> Command {
    command.with_idempotency_key(IdempotencyKey::new(0, name.as_bytes()).expect("it is short"))
}

fn add(name: &str) -> Command {
    named(name, Command::Update(UpdateCommand::add(key(), 1)))
}

fn put(value: Option<&'static str>) -> Command {
    Command::Write(WriteCommand::new(key(), value.map(Into::into)))
}

fn is_sum(reply: Option<&Reply>, sum: &str) -> bool {
    matches!(reply, Some(Reply::Updated(it)) if it.value.as_deref() == Some(sum.as_bytes()))
}

fn replay_of(first: Option<Reply>) -> Option<Reply> {
    first.map(|it| Reply::Replayed(Box::new(it)))
}

/// Copies arrive at once, at the same node and at others.
pub(crate) fn concurrent_copies_run_once(cluster: &mut Scripted) {
    begin(cluster);
    let requests = [0, 0, 0, 1, 2].map(|node| cluster.world.submit(node, add("a")));
    let mut replies = requests.map(|it| cluster.reply_to(it)).to_vec();
    let first = replies.iter().position(|it| is_sum(it.as_ref(), "1")).expect("one runs");
    let first = replies.remove(first);
    assert_eq!(replies, vec![replay_of(first); 4]);
    assert!(is_sum(cluster.execute(0, add("b")).as_ref(), "2"));
}

/// A marker outlives its value, is hidden and protected, and expires even though one clock is wrong.
pub(crate) fn marker_is_hidden_and_expires(cluster: &mut Scripted) {
    begin(cluster);
    let mut write = WriteCommand::new(key(), Some("1".into()));
    write.expiry = Some(Expiry::AfterMs(1_000));
    let write = named("a", Command::Write(write));
    let first = cluster.execute(0, write.clone());
    cluster.world.step_clock(1, 2_000_000);
    cluster.wait_ms(8_500);
    assert_eq!(cluster.execute(1, write.clone()), replay_of(first));
    assert_eq!(cluster.execute(2, add("a")), Some(Rejection::IdempotencyKeyReused.into()));
    for prefix in [&b""[..], quorate_record::RESERVED_PREFIX, MARKER_PREFIX] {
        let reply = cluster.execute(0, Command::List(ListCommand::new(prefix.into())));
        let Some(Reply::Listed(page)) = reply else { panic!("{reply:?}") };
        assert!(page.keys.iter().all(|(it, _)| !it.as_bytes().starts_with(MARKER_PREFIX)));
    }
    let marker = IdempotencyKey::new(0, b"a").expect("it is short").marker().clone();
    let reply = cluster.execute(0, Command::Write(WriteCommand::new(marker, None)));
    assert_matches!(reply, Some(Reply::Rejected(Rejection::Invalid { .. })));
    cluster.wait_ms(4_000);
    let reply = cluster.execute(0, write);
    assert_matches!(reply, Some(Reply::Written(_)));
}

/// A copy waits in a paused node until the marker of its retry has expired.
pub(crate) fn copy_outlasts_its_marker_in_a_paused_node(cluster: &mut Scripted) {
    begin(cluster);
    cluster.world.pause(0, Duration::from_secs(15));
    let delayed = cluster.world.submit(0, add("a"));
    assert!(is_sum(cluster.execute(1, add("a")).as_ref(), "1"));
    assert_eq!(cluster.reply_to(delayed), Some(Rejection::JustResumed.into()));
    cluster.wait_ms(7_000);
    assert!(is_sum(cluster.execute(0, add("b")).as_ref(), "2"));
}

/// A write with a context makes the key unlockable between two copies, and a plain write undoes that.
pub(crate) fn siblings_do_not_change_a_result(cluster: &mut Scripted) {
    begin(cluster);
    let first = cluster.execute(0, add("a"));
    let mut sibling = WriteCommand::new(key(), Some("7".into()));
    sibling.context = Some(CausalContext::default());
    cluster.execute(0, Command::Write(sibling));
    cluster.wait_ms(3_000);
    assert_eq!(cluster.execute(1, add("a")), replay_of(first));
    let failed = Some(Reply::NotUpdated(UpdateError::Siblings));
    assert_eq!(cluster.execute(1, add("b")), failed);
    cluster.execute(0, put(Some("0")));
    cluster.wait_ms(3_000);
    assert_eq!(cluster.execute(2, add("b")), replay_of(failed));
}

/// With full memory, a new marker is rejected together with its write. Retries and deletes still work.
pub(crate) fn marker_meets_full_memory(cluster: &mut Scripted) {
    cluster.world.config.max_key_memory_bytes = Some(20_000);
    begin(cluster);
    let first = cluster.execute(0, add("a"));
    cluster.fill_memory();
    let reply = cluster.execute(0, add("b"));
    assert_matches!(reply, Some(Reply::Rejected(Rejection::NoSpace(_))));
    let marker = IdempotencyKey::new(0, b"b").expect("it is short").marker().clone();
    assert!((0..3).all(|node| cluster.world.version(node, &marker).is_none()));
    let reply = cluster.execute(0, Command::Read(ReadCommand::new(key())));
    let Some(Reply::Read(read)) = reply else { panic!("{reply:?}") };
    assert_eq!(read.receipt.found.and_then(|it| it.value), Some("1".into()));
    assert_eq!(cluster.execute(0, add("a")), replay_of(first));
    let deleted = cluster.execute(0, named("c", put(None)));
    assert_matches!(deleted, Some(Reply::Written(_)));
    assert_eq!(cluster.execute(1, named("c", put(None))), replay_of(deleted));
}

/// The rejection stores nothing, so the key can be used again.
pub(crate) fn response_is_too_large_for_a_marker(cluster: &mut Scripted) {
    begin(cluster);
    let value = vec![b'x'; 600 << 10].into();
    let put = TransactionItem::new(key(), ItemAction::Put { value, media_type: None });
    let get = TransactionItem::new(key(), ItemAction::Get);
    let reply = cluster.execute(0, named("a", transaction([put, get.clone(), get])));
    assert_matches!(reply, Some(Reply::Rejected(Rejection::ResponseTooLarge { .. })));
    assert!(is_sum(cluster.execute(0, add("a")).as_ref(), "1"));
}
