//! Rare schedules for writes with a context.

use std::time::Duration;

use quorate_node::{Command, NodeOptions, Operation, PeerRequest, Reply, WriteCommand};
use quorate_record::{CausalContext, Key, SiblingSet};

use super::{Acks, Scripted, plain_keys, without_grace};
use crate::actors::carts::{self, Carts};

/// The node that does not own the cart in a cluster of four.
const OUTSIDER: usize = 3;

/// An old copy of a disk brings back a value whose tombstone has been purged, after another owner has written the key again.
pub(crate) fn old_copy_meets_a_new_set(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    cluster.begin(3, 0);
    let key = Carts::key(0);
    cluster.add_item(0, &key);
    let copy = cluster.world.copy_disk(2);
    cluster.send(0, Command::Read(carts::read(key.clone())));
    let mut delete = cluster.actors.carts.write(key.clone(), true);
    delete.context = Some(cluster.actors.carts.last_read(&key).context);
    cluster.send(0, Command::Write(delete));
    cluster.wait_until("the set is purged", |world| (0..3).all(|node| world.tombstones(node) == 0));
    cluster.add_item(1, &key);
    cluster.world.restore_disk(2, copy);
    cluster.world.start_all([2]);
    cluster.wait_ms(2_000);
}

/// A set reaches the other owners only after its issuer has lost its disk and issued another dot.
pub(crate) fn issuer_forgets_a_dot(cluster: &mut Scripted) {
    let (key, issuer) = lose_a_dot(cluster);
    cluster.add_item(issuer, &key);
    deliver_lost_dot(cluster);
}

/// A set reaches the other owners only after its issuer has lost its disk, and their base has risen above its dot.
pub(crate) fn base_passes_a_lost_dot(cluster: &mut Scripted) {
    let (key, issuer) = lose_a_dot(cluster);
    cluster.purge_at_owners(issuer);
    cluster.add_item(issuer, &key);
    deliver_lost_dot(cluster);
}

/// A plain write from a slow clock is below the write floor, and the owners hold a dot above that floor.
pub(crate) fn slow_write_follows_a_dot(cluster: &mut Scripted) {
    cluster.configure(&without_grace());
    cluster.world.set_clock_ahead(OUTSIDER, -4_900_000);
    cluster.begin(4, 0);
    let key = cluster.of_first_three((0..).map(Carts::key));
    let deleted = cluster.of_first_three(plain_keys());
    cluster.actors.plain.submit(&mut cluster.world, 0, deleted, Operation::Delete, Acks::Strict);
    cluster.wait_ms(1_500);
    cluster.holds_back().base = |_, _, request| matches!(request, PeerRequest::RaiseFloor);
    cluster.wait_ms(1_500);
    cluster.add_item(0, &key);
    let mut write = cluster.actors.carts.write(key, false);
    write.options.consistency = Some(quorate_node::Consistency::Plain);
    write.options.sloppy = Some(false);
    cluster.send(OUTSIDER, Command::Write(write));
}

/// A node issues dots while the plain writes that it has just coordinated are not yet in its own store.
pub(crate) fn dots_follow_plain_writes(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    for key in (0..20).map(Carts::key) {
        let plain = cluster.actors.carts.write(key.clone(), false);
        cluster.actors.carts.submit(None, 0, Command::Write(plain), &mut cluster.world);
        cluster.add_item(0, &key);
    }
}

/// An owner has the greater set and lacks a value of the lesser one. It raises its purge horizon after a single exchange with
/// each peer.
pub(crate) fn greater_set_lacks_a_value(cluster: &mut Scripted) {
    let options = NodeOptions { hint_max_bytes: 0, anti_entropy_interval: None, ..without_grace() };
    cluster.configure(&options);
    cluster.begin(3, 0);
    let key = Carts::key(0);
    cluster.holds_back().base = |from, to, request| match request {
        PeerRequest::Put { .. } => from == 0 || to == 0,
        PeerRequest::Overview { .. } => from != 0,
        _ => false,
    };
    cluster.add_item(1, &key);
    cluster.add_item(0, &key);
    cluster.submit(0, Operation::Delete);
    cluster.wait_ms(100);
    cluster.wait_until("the first node has purged", |world| world.tombstones(0) == 0);
    cluster.add_item(0, &key);
}

/// Each owner hangs in turn, just before a node that is no owner gets a write.
pub(crate) fn each_owner_hangs(cluster: &mut Scripted) {
    cluster.begin(4, 0);
    let key = cluster.of_first_three(plain_keys());
    for owner in 0..3 {
        cluster.world.pause(owner, Duration::from_secs(2));
        let mut write = WriteCommand::new(key.clone(), Some("milk".into()));
        write.context = Some(CausalContext::default());
        write.options.timeout = Some(Duration::from_secs(1));
        let reply = cluster.execute(OUTSIDER, Command::Write(write));
        cluster.wait_ms(5_000);
        let values = cluster.world.record(owner, &key).map(|it| SiblingSet::from(&it).len());
        if !matches!(reply, Some(Reply::Written(_))) || values != Some(owner + 1) {
            return cluster.world.breaks(format!("[available] {values:?} values after {reply:?}"));
        }
    }
}

/// Starts a write that only its issuer stores, and lets that node lose its disk. Returns the key and the issuer.
fn lose_a_dot(cluster: &mut Scripted) -> (Key, usize) {
    cluster.configure(&NodeOptions { hint_max_bytes: 0, ..without_grace() });
    cluster.begin(4, 0);
    let key = cluster.of_first_three((0..).map(Carts::key));
    cluster.holds_back().base = |from, _, request| {
        is_from_outsider(from, request) || matches!(request, PeerRequest::Overview { .. })
    };
    let mut write = cluster.item(&key);
    write.options.timeout = Some(Duration::from_secs(30));
    cluster.send(OUTSIDER, Command::Write(write));
    let issuer = (0..3).find(|node| cluster.world.version(*node, &key).is_some());
    let issuer = issuer.expect("an owner has issued the dot");
    cluster.lose_disk(issuer);
    cluster.holds_back().base = |from, _, request| is_from_outsider(from, request);
    cluster.wait_until("the issuer is rebuilt", |world| world.counts(issuer));
    cluster.wait_ms(1_000);
    (key, issuer)
}

fn deliver_lost_dot(cluster: &mut Scripted) {
    cluster.world.holds_back = None;
    cluster.wait_ms(1_000);
}

fn is_from_outsider(from: usize, request: &PeerRequest) -> bool {
    from == OUTSIDER && matches!(request, PeerRequest::Put { .. })
}

impl Scripted {
    /// The first of these keys that the first three nodes own.
    fn of_first_three(&self, mut keys: impl Iterator<Item = Key>) -> Key {
        keys.find(|key| !self.world.owners_of(key).contains(&OUTSIDER))
            .expect("there are many keys")
    }

    /// Lets the first three nodes raise their purge horizons to the current time.
    fn purge_at_owners(&mut self, node: usize) {
        let key = self.of_first_three(plain_keys());
        self.actors.plain.submit(&mut self.world, node, key, Operation::Delete, Acks::Strict);
        self.wait_ms(100);
        self.wait_until("the tombstone is purged", |world| {
            (0..3).all(|node| world.tombstones(node) == 0)
        });
    }

    /// The write of a new value by a client that has seen nothing.
    fn item(&mut self, key: &Key) -> WriteCommand {
        let mut write = self.actors.carts.write(key.clone(), false);
        write.context = Some(Default::default());
        write
    }

    fn add_item(&mut self, node: usize, key: &Key) {
        let write = self.item(key);
        self.send(node, Command::Write(write));
    }

    fn send(&mut self, node: usize, command: Command) {
        self.actors.carts.submit(None, node, command, &mut self.world);
        self.wait_ms(200);
    }
}
