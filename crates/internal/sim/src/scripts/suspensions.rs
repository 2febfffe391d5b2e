//! Schedules in which a member is suspended while it has something that the others need, or must not get.

#[cfg(test)]
use std::assert_matches;
use std::time::Duration;

use quorate_layout::{ChangeError, Suspension};
use quorate_node::{Command, NodeOptions, Operation, Reply};
use quorate_record::Key;

use super::{Acks, Scripted, moves_records, plain_keys, without_grace};
use crate::{Loss, WorldOptions, name};

/// The node that is suspended.
pub(super) const ABSENT: usize = 2;

/// Writes are only on the absent node and on the first one, which loses its disk after the seal.
pub(crate) fn last_holder_is_lost_after_the_seal(cluster: &mut Scripted) {
    cluster.fence_with_unequal_owners(3);
    if !cluster.is_sealed() {
        cluster.world.holds_back = None;
        cluster.wait_for_seal();
    }
    cluster.lose_disk(0);
    cluster.world.start_all([ABSENT]);
}

/// The same writes, but the disk is lost before the seal. The absent node then has their last copy.
pub(crate) fn last_holder_is_lost_before_the_seal(cluster: &mut Scripted) {
    cluster.fence_with_unequal_owners(4);
    cluster.lose_disk(0);
    cluster.world.holds_back = None;
    cluster.wait_ms(8_000);
    cluster.world.start_all([ABSENT]);
}

/// A write to all owners waits for the absent node's fallback, and fails once that node is fenced. The epoch is reported first.
#[cfg(test)]
pub(crate) fn fence_fails_a_write(cluster: &mut Scripted) {
    use quorate_node::{PeerRequest, Replicas, WriteCommand};

    cluster.begin(4, 0);
    let key = plain_keys().find(|it| !cluster.world.owners_of(it).contains(&3)).expect("a key");
    cluster.world.end(ABSENT, Loss::Process);
    cluster.wait_ms(500);
    cluster.holds_back().base = |_, _, request| matches!(request, PeerRequest::Put { .. });
    cluster.world.keep_log();
    let mut write = WriteCommand::new(key, Some("value".into()));
    write.options.w = Some(Replicas::All);
    write.options.sloppy = Some(true);
    write.options.timeout = Some(Duration::from_secs(20));
    let request = cluster.world.submit(0, Command::Write(write));
    cluster.wait_ms(5);
    assert_eq!(cluster.propose_suspension(ABSENT), Ok(()));
    assert_matches!(cluster.reply_to(request), Some(Reply::WriteFailed { .. }));

    let lines = cluster.world.trace().lines();
    let place = |text: &str| lines.iter().position(|it| it.contains(text)).expect(text);
    assert!(place("n1 is in epoch 1") < place(&format!("← n1 #{request} ")));
    cluster.world.holds_back = None;
    cluster.wait_for_seal();
    cluster.world.start_all([ABSENT]);
}

/// The absent node restarts in its old epoch, in which it has all its data.
#[cfg(test)]
pub(crate) fn returning_node_is_ready_only_once_resumed(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.suspend();
    let sealed = cluster.world.node(0).map(quorate_node::Node::epoch);
    cluster.world.start_all([ABSENT]);
    cluster.wait_until("readiness", |world| {
        world.node(ABSENT).is_some_and(|it| it.readiness(world.now_at(ABSENT)).is_ok())
    });
    assert!(cluster.world.node(ABSENT).map(quorate_node::Node::epoch) > sealed);
}

/// Hints for the absent node are the only copies of some writes.
pub(crate) fn hints_are_the_only_copies(cluster: &mut Scripted) {
    // Leave room for only one hint, on the second node, so that no pending write can hold another copy.
    let with_room = |hint_max_bytes| NodeOptions {
        hint_ttl: Duration::ZERO,
        hint_max_bytes,
        ..NodeOptions::default()
    };
    cluster.configure(&with_room(15_000));
    cluster.world.reconfigure(0, WorldOptions::default().files, with_room(0));
    cluster.begin(5, 0);
    cluster.world.end(ABSENT, Loss::Process);
    cluster.part(&[0, 1], &[3, 4]);
    cluster.wait_ms(5_000);
    let has_no_owner_here = |key: &Key| cluster.world.owners_of(key).iter().all(|it| *it >= ABSENT);
    let key = plain_keys().take(240).find(has_no_owner_here).expect("a key");
    let put = Operation::Put(vec![7; 10_000].into());
    cluster.actors.plain.submit(&mut cluster.world, 0, key, put, super::Acks::One);
    cluster.wait_ms(500);
    assert!(cluster.world.hints(1).iter().any(|hint| hint.target == name(ABSENT)));
    cluster.world.join_all();
    cluster.wait_ms(3_000);
    cluster.suspend();
    assert_eq!(cluster.world.hints(1), []);
    cluster.world.start_all([ABSENT]);
}

/// A key is purged without the absent node. Another owner then loses its disk, and with it its purge horizon, and cannot copy from
/// the third.
fn purge_and_lose_a_disk(cluster: &mut Scripted) -> Key {
    cluster.configure(&without_grace());
    cluster.begin(3, 0);
    cluster.submit(0, Operation::Put("value".into()));
    cluster.wait_ms(200);
    cluster.suspend();
    cluster.delete_and_purge();
    cluster.holds_back().base =
        |from, to, request| (from == 0 || to == 0) && moves_records(request);
    cluster.lose_disk(1);
    Key::new("plain").expect("a short key")
}

/// The absent node returns while an owner has no purge horizon.
pub(crate) fn deleted_key_meets_an_empty_owner(cluster: &mut Scripted) {
    let key = purge_and_lose_a_disk(cluster);
    cluster.wait_ms(1_000);
    cluster.world.start_all([ABSENT]);
    cluster.wait_ms(5_000);
    if cluster.world.record(1, &key).is_some() {
        cluster.world.breaks(
            "[resurrection] a deleted key is back on a node that was never suspended".to_owned(),
        );
    }
}

/// The absent node reaches an empty owner before either knows of the suspension. No read quorum may have only the old value.
#[cfg(test)]
pub(crate) fn deleted_key_outruns_the_epoch(cluster: &mut Scripted) {
    let key = purge_and_lose_a_disk(cluster);
    cluster.world.start_all([ABSENT]);
    cluster.part(&[0], &[1, ABSENT]);
    cluster.wait_ms(3_000);
    cluster.world.join_all();
    cluster.wait_ms(3_000);
    for step in 0..400 {
        let world = &cluster.world;
        let has_value = |node| world.record(node, &key).is_some_and(|it| !it.is_tombstone());
        let holders = (0..3).filter(|node| world.counts(*node) && has_value(*node)).count();
        assert!(holders <= usize::from(step < 100), "{step}");
        if step == 40 {
            cluster.world.holds_back = None;
        }
        cluster.wait_ms(50);
    }
    assert!((0..3).all(|node| cluster.world.counts(node)));
}

/// A second node fails before the absent one returns. That has a purge horizon, below which a missing key counts as deleted.
pub(crate) fn second_node_fails(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    cluster.begin(3, 0);
    cluster.submit_for_many_keys(&Operation::Put("value".into()));
    cluster.delete_and_purge();
    cluster.suspend();
    cluster.world.end(1, Loss::Process);
    cluster.world.start_all([ABSENT]);
    cluster.wait_until("it is rebuilt from one owner", |world| {
        !world.is_suspended(ABSENT) && world.votes_in_latest_epoch(ABSENT)
    });
    cluster.wait_ms(1_000);
    cluster.submit_for_many_keys(&Operation::Get);
    assert_eq!(cluster.actors.plain.told.failed, 0);
    cluster.world.start_all([1]);
}

/// The second node fails while it coordinates updates, and stays down. The absent one restarts during its rebuild.
pub(crate) fn second_node_fails_while_counting(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    cluster.suspend();
    cluster.fail_while_counting(1);
    cluster.world.start_all([ABSENT]);
    cluster.wait_until("it is resumed", |world| !world.is_suspended(ABSENT));
    cluster.wait_ms(300);
    cluster.world.end(ABSENT, Loss::Process);
    cluster.world.start_all([ABSENT]);
    cluster.expect_counters(ABSENT);
    cluster.world.start_all([1]);
}

/// A member that one node still reaches is not suspended. Once that link is cut too, it is.
pub(crate) fn one_link_is_cut(cluster: &mut Scripted) {
    cluster.world.config.suspend_after = Some(Duration::from_secs(1));
    cluster.begin(3, 0);
    cluster.part(&[0], &[ABSENT]);
    cluster.wait_ms(20_000);
    if cluster.world.latest_epoch() > 0 {
        return cluster.world.breaks("[available] a healthy member is fenced".to_owned());
    }
    assert_eq!(cluster.propose_suspension(ABSENT), Err(ChangeError::NotDown(name(ABSENT))));
    cluster.part(&[1], &[ABSENT]);
    cluster.wait_for_seal();
}

/// No member is suspended while another is absent too, or if keys would lose their quorum.
#[cfg(test)]
pub(crate) fn two_nodes_are_absent(cluster: &mut Scripted) {
    cluster.begin(5, 0);
    assert_eq!(cluster.propose_suspension(ABSENT), Err(ChangeError::NotDown(name(ABSENT))));
    [1, ABSENT].into_iter().for_each(|node| cluster.world.end(node, Loss::Process));
    cluster.wait_ms(500);
    assert_eq!(cluster.propose_suspension(ABSENT), Err(ChangeError::Recovering(vec![name(1)])));
    cluster.world.start_all([1]);
    cluster.wait_ms(3_000);
    cluster.suspend();
    cluster.world.end(1, Loss::Process);
    cluster.wait_ms(500);
    assert_eq!(
        cluster.propose_suspension(1),
        Err(ChangeError::NoQuorumWithout(vec![name(1), name(ABSENT)]))
    );
    cluster.world.start_all([1, ABSENT]);
}

/// The absent node returns during a layout change, and is resumed only after it.
#[cfg(test)]
pub(crate) fn return_during_a_change(cluster: &mut Scripted) {
    cluster.begin(4, 0);
    cluster.submit_for_many_keys(&Operation::Put("value".into()));
    cluster.suspend();
    cluster.holds_back().base = |_, _, request| moves_records(request);
    cluster.change_weight(0);
    cluster.wait_for_epoch(0, 3);
    cluster.world.start_all([ABSENT]);
    cluster.wait_ms(3_000);
    assert!(cluster.is_sealed());
}

impl Scripted {
    fn submit_for_many_keys(&mut self, operation: &Operation) {
        for key in plain_keys().take(24) {
            self.actors.plain.submit(&mut self.world, 0, key, operation.clone(), Acks::Strict);
        }
        self.wait_ms(500);
    }

    /// Writes keys that the second node misses, and fences the absent node while no records can move.
    fn fence_with_unequal_owners(&mut self, members: usize) {
        self.configure(&NodeOptions { hint_max_bytes: 0, ..NodeOptions::default() });
        self.begin(members, 0);
        self.world.end(1, Loss::Process);
        self.submit_for_many_keys(&Operation::Put("value".into()));
        self.world.end(ABSENT, Loss::Process);
        self.holds_back().base = |_, _, request| moves_records(request);
        self.world.start_all([1]);
        self.wait_ms(3_000);
        assert_eq!(self.propose_suspension(ABSENT), Ok(()));
        self.wait_ms(2_000);
    }

    pub(super) fn propose_suspension(&mut self, node: usize) -> Result<(), ChangeError> {
        match self.world.execute_now(0, Command::Suspend(name(node))) {
            Ok(Reply::Layout(outcome)) => outcome,
            other => panic!("{other:?}"),
        }
    }

    /// Stops the absent node, and suspends it.
    pub(super) fn suspend(&mut self) {
        self.world.end(ABSENT, Loss::Process);
        self.wait_ms(500);
        assert_eq!(self.propose_suspension(ABSENT), Ok(()));
        self.wait_for_seal();
    }

    fn is_sealed(&self) -> bool {
        self.world.suspension(ABSENT) == Some(Suspension::Sealed)
    }

    fn wait_for_seal(&mut self) {
        self.wait_until("the seal", |world| world.suspension(ABSENT) == Some(Suspension::Sealed));
        self.wait_ms(200);
    }
}
