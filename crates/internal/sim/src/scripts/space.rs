//! Schedules in which expired values or new keys take up space.

use std::assert_matches;

use quorate_node::{Command, Expiry, Reply, WriteCommand};
use quorate_record::Key;

use super::Scripted;
use crate::Loss;

fn key(number: usize) -> Key {
    Key::new(format!("session{number}")).expect("a short key")
}

/// A node restarts after it has purged an expired value.
pub(crate) fn restart_follows_a_purge(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.write_expiring(0);
    cluster.wait_until("the value is purged", |world| world.version(0, &key(0)).is_none());
    cluster.world.end(0, Loss::Process);
    cluster.world.start_all([0]);
    if cluster.world.version(0, &key(0)).is_some() {
        cluster.world.breaks("[forgotten] a restart brings back a purged value".to_owned());
    }
}

/// A node returns after values have expired. The first has a hint, and the second has none.
#[cfg(test)]
pub(crate) fn absent_node_gets_only_stamps(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.world.end(2, Loss::Process);
    for number in 0..2 {
        cluster.write_expiring(number);
        cluster.wait_ms(8_000);
    }
    assert_eq!(cluster.world.hints(0).len(), 1);
    cluster.world.start_all([2]);
    cluster
        .wait_until("it has both", |world| (0..2).all(|it| world.version(2, &key(it)).is_some()));
    assert!(
        cluster
            .world
            .records(2)
            .iter()
            .all(|(_, record)| record.value.as_ref().is_some_and(|it| it.len() < 16))
    );
}

/// New keys fill the memory. Existing keys still change, and deletes make room once no node is down.
#[cfg(test)]
pub(crate) fn memory_fills_up(cluster: &mut Scripted) {
    use quorate_node::Rejection;

    cluster.world.config.max_key_memory_bytes = Some(20_000);
    cluster.begin(3, 0);
    let write = |cluster: &mut Scripted, number, value: Option<&'static str>| match cluster
        .write(WriteCommand::new(key(number), value.map(Into::into)))
    {
        Reply::Written(_) => Ok(()),
        Reply::Rejected(Rejection::NoSpace(why)) => Err(why),
        other => panic!("{other:?}"),
    };
    let stored = (0..1_000).take_while(|it| write(cluster, *it, Some("value")).is_ok()).count();
    assert!((150..190).contains(&stored), "{stored}");
    assert!((0..3).all(|node| cluster.world.version(node, &key(stored)).is_none()));
    assert_eq!(write(cluster, 0, Some("changed")), Ok(()));

    cluster.world.end(2, Loss::Process);
    assert!((0..stored).all(|it| write(cluster, it, None).is_ok()));
    assert_eq!(
        write(cluster, stored, Some("value")).unwrap_err().purge_waits_for,
        Some(crate::name(2))
    );

    cluster.world.start_all([2]);
    cluster.wait_ms(10_000);
    (0..3).for_each(|node| cluster.world.keep_house(node, false));
    cluster.wait_ms(100);
    assert_eq!(write(cluster, stored, Some("value")), Ok(()));
}

/// With full memory, a transaction still writes existing keys, and one with a new key does not even lock that.
#[cfg(test)]
pub(crate) fn transactions_meet_full_memory(cluster: &mut Scripted) {
    use super::transactions::{put, transaction};

    cluster.world.config.max_key_memory_bytes = Some(20_000);
    cluster.begin(3, 0);
    cluster.execute(0, transaction([put(&key(0))]));
    let new = key(cluster.fill_memory());
    let reply = cluster.execute(0, transaction([put(&key(1)), put(&key(2))]));
    assert_matches!(reply, Some(Reply::Committed(_)));
    let is_written = |(stored, it): &(Key, quorate_record::Record)| {
        *stored == key(1) && it.name().is_of_transaction()
    };
    assert!((0..3).any(|node| cluster.world.records(node).iter().any(is_written)));
    let reply = cluster.execute(0, transaction([put(&key(1)), put(&new)]));
    assert_matches!(reply, Some(Reply::Rejected(_)));
    assert!((0..3).all(|node| cluster.world.version(node, &new).is_none()));
}

/// A node is down while the others run short of memory. They drop its best-effort hints before they reject a key.
#[cfg(test)]
pub(crate) fn hints_give_way_to_keys(cluster: &mut Scripted) {
    cluster.world.config.max_key_memory_bytes = Some(20_000);
    cluster.begin(3, 0);
    cluster.world.end(2, Loss::Process);
    let stored = cluster.fill_memory();
    assert!(stored >= 150, "{stored}");
    assert!((0..2).all(|node| cluster.world.hints(node).is_empty()));
    cluster.world.start_all([2]);
    cluster
        .wait_until("anti-entropy replaces the hints", |world| world.version(2, &key(0)).is_some());
}

/// A watch delays purging while there is room, and not once the memory is full.
#[cfg(test)]
pub(crate) fn purging_wins_over_a_watch(cluster: &mut Scripted) {
    use quorate_node::{WatchCommand, internal::PurgeDelay};

    cluster.world.config.max_key_memory_bytes = Some(20_000);
    cluster.begin(3, 0);
    let request = cluster.world.submit(0, Command::Watch(WatchCommand::new("".into())));
    assert_matches!(cluster.reply_to(request), Some(Reply::Changes(_)));
    let deleted = key(1_000);
    assert_matches!(cluster.write(WriteCommand::new(deleted.clone(), None)), Reply::Written(_));
    cluster.wait_ms(10_000);
    assert!(cluster.world.version(0, &deleted).is_some());
    let now = cluster.world.now_at(0);
    let delay = cluster.world.node(0).and_then(|node| node.purge_delay(now));
    assert_eq!(delay, Some(PurgeDelay::Watch));

    cluster.fill_memory();
    cluster.wait_until("the tombstone is purged", |world| {
        (0..3).all(|node| world.version(node, &deleted).is_none())
    });
}

impl Scripted {
    /// Writes new keys until one is rejected, and returns their number.
    #[cfg(test)]
    pub(super) fn fill_memory(&mut self) -> usize {
        let write = |number| WriteCommand::new(key(number), Some("value".into()));
        (0..1_000).take_while(|it| matches!(self.write(write(*it)), Reply::Written(_))).count()
    }

    fn write(&mut self, write: WriteCommand) -> Reply {
        let request = self.world.submit(0, Command::Write(write));
        self.reply_to(request).expect("the node is running")
    }

    fn write_expiring(&mut self, number: usize) {
        let mut write = WriteCommand::new(key(number), Some(vec![7; 1_000].into()));
        write.expiry = Some(Expiry::AfterMs(1_000));
        assert_matches!(self.write(write), Reply::Written(_));
        self.wait_ms(100);
    }
}
