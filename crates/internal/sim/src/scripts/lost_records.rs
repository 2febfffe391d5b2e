//! Collections whose homes or old names go back in time. The invariant `pages` checks that each one that survives stays whole.

use quorate_node::{
    Command, PeerRequest, RedisReply, Reply,
    internal::{Home, TreeKey, root_value},
};
use quorate_record::{Key, Record, Timestamp, Version};
use quorate_redis::Completion;
use quorate_storage::{SyncPolicy, fault::Crash};

use super::{
    Scripted,
    transactions::{hold, is_read},
    trees::{
        NEVER, OFTEN, TREES, apply, begin, fill, finish, is_for_root, is_repair, keys, rename,
    },
};
use crate::{
    Loss, World,
    actors::collections::commands::{elements, update},
    describe::keys_of_request,
    run::losses::Remedy,
};

/// Two nodes lose their disks, and with them the delete of a list's old name. They are rebuilt, and that name is trimmed.
pub(crate) fn rebuild_revives_an_old_name(cluster: &mut Scripted) {
    revive_an_old_name(cluster, Remedy::Rebuild);
}

/// Two of five nodes are removed by force, which the others can vote on. The list's old name is back, and is trimmed.
pub(crate) fn forced_change_revives_an_old_name(cluster: &mut Scripted) {
    revive_an_old_name(cluster, Remedy::Remove);
}

fn revive_an_old_name(cluster: &mut Scripted, remedy: Remedy) {
    begin(cluster, 5, NEVER, SyncPolicy::Always);
    let (old, new) = rename_without_node_4(cluster);
    cluster.wait_ms(1_000);
    cluster.recover_from_loss(&[0, 1], &[4], remedy);
    assert!(cluster.world.collection_keys().contains(&old));
    apply(cluster, 2, update(&old, "LTRIM", "0 3"));
    cluster.wait_ms(1_000);
    // The round that deletes the key in the home must not conclude that the tree is gone.
    for key in home_of(&cluster.world, &new).1.keys {
        apply(cluster, 2, update(&key, "DEL", ""));
    }
    finish(cluster);
}

/// With a relaxed `sync`, a power failure of two nodes undoes the delete of a list's old name. No peer remembers their logs.
pub(crate) fn power_failure_revives_an_old_name(cluster: &mut Scripted) {
    begin(cluster, 5, NEVER, SyncPolicy::Os);
    let (old, new) = rename_without_node_4(cluster);
    for node in 0..4 {
        let loss = if node < 2 { Loss::Power(Crash::Nothing) } else { Loss::Process };
        cluster.world.end(node, loss);
    }
    cluster.world.start_all(0..5);
    cluster.wait_ms(5_000);
    // The invariant `pages` does not cover a root that was moved just before such a failure.
    let read_all = |cluster: &mut Scripted| match cluster.execute(2, update(&new, "LRANGE", "0 -1"))
    {
        Some(Reply::Redis(RedisReply { completion: Completion::Applied(replies), .. })) => {
            Some(replies)
        }
        _ => None,
    };
    let before = read_all(cluster);
    apply(cluster, 2, update(&old, "LTRIM", "0 3"));
    cluster.wait_ms(1_000);
    let after = read_all(cluster);
    if before.is_none() || after != before {
        cluster.world.breaks(format!("[pages] {new} has survived, and now reads as {after:?}"));
    }
}

/// Creates a list on the nodes 0, 1 and 4, and renames it to a key on 2 and 3 while node 4 is down. Returns both names.
fn rename_without_node_4(cluster: &mut Scripted) -> (Key, Key) {
    let [old] = keys(&cluster.world, |it| [0, 1, 4].iter().all(|node| it.contains(node)));
    let [new] = keys(&cluster.world, |it| it.contains(&2) && it.contains(&3));
    fill(cluster, &old);
    cluster.world.end(4, Loss::Process);
    rename(cluster, &old, &new);
    cluster.wait_ms(50);
    (old, new)
}

/// The write of a rename to the home is lost without any sign, so the era stays. Surveys follow.
pub(crate) fn home_goes_back(cluster: &mut Scripted) {
    begin(cluster, 3, OFTEN, SyncPolicy::Always);
    let [old, new] = keys(&cluster.world, |_| true);
    fill(cluster, &old);
    let (home, earlier) = home_of(&cluster.world, &old);
    rename(cluster, &old, &new);
    cluster.wait_ms(100);
    put_back(cluster, &home, Some(earlier));
    finish(cluster);
    let named = home_of(&cluster.world, &new).1.keys;
    if named != [new] {
        cluster.world.breaks(format!("[garbage] the home still names {named:?}"));
    }
}

/// The home is lost before the review that follows a rename has read it.
pub(crate) fn home_is_lost_after_a_rename(cluster: &mut Scripted) {
    begin(cluster, 3, NEVER, SyncPolicy::Always);
    let [old, new] = keys(&cluster.world, |it| it == [0, 1, 2]);
    fill(cluster, &old);
    let (home, _) = home_of(&cluster.world, &old);
    rename(cluster, &old, &new);
    hold(cluster, |_, _, request| is_read(request) && is_for_home(request));
    cluster.wait_ms(100);
    put_back(cluster, &home, None);
    finish(cluster);
}

/// The homes are lost while most owners of the roots are down. No search can find those roots, so none may end.
pub(crate) fn homes_are_lost_while_roots_are_unreachable(cluster: &mut Scripted) {
    begin(cluster, 5, OFTEN, SyncPolicy::Always);
    // Surveys must still be able to read the marker.
    let down = [3, 4];
    assert!(!down.iter().all(|it| cluster.world.owners_of(&TreeKey::Marker.key()).contains(it)));
    let roots = keys::<TREES>(&cluster.world, |it| it.contains(&3) && it.contains(&4));
    // The third owner of each root misses it.
    hold(cluster, |_, to, request| to < 3 && (is_for_root(request) || is_repair(request)));
    let mut homes = Vec::new();
    for key in &roots {
        apply(cluster, 3, update(key, "RPUSH", &elements(0..40)));
        cluster.wait_ms(200);
        homes.push(home_of(&cluster.world, key).0);
    }
    down.iter().for_each(|node| cluster.world.end(*node, Loss::Process));
    homes.iter().for_each(|home| put_back(cluster, home, None));
    cluster.wait_ms(5_000);
    cluster.world.start_all(down);
    finish(cluster);
}

/// The key of the home of a root's tree, and its content.
fn home_of(world: &World, key: &Key) -> (Key, Home) {
    let root = newest(world, key).and_then(|it| root_value(&it)?.root());
    let tree = root.and_then(|it| it.tree()).expect("it was flushed");
    let home = TreeKey::Home(tree).key();
    let value = newest(world, &home).and_then(|it| it.as_written().value);
    (home, Home::of(tree, value.as_deref()))
}

fn newest(world: &World, key: &Key) -> Option<Record> {
    let records = world.owners_of(key).into_iter().filter_map(|node| world.record(node, key));
    records.max_by_key(|it| it.version)
}

/// Gives a home its earlier content, or none. A store never goes back to an earlier version, so this is a later record.
fn put_back(cluster: &mut Scripted, key: &Key, home: Option<Home>) {
    let Some(Record { version, .. }) = newest(&cluster.world, key) else { return };
    // It must also exceed the promise that the last round has kept, or the next one would reuse that round's record.
    let timestamp = Timestamp::from_wall_ms(cluster.world.wall_ms(0)).max(version.timestamp.next());
    let version = Version { timestamp, ..version };
    let record = home.map_or(Record::tombstone(version), |it| Record::live(version, it.encode()));
    for node in cluster.world.owners_of(key) {
        if cluster.world.is_running(node) {
            let records = vec![(key.clone(), record.clone())];
            cluster.execute(node, Command::Replica(PeerRequest::Merge { records }));
        }
    }
}

fn is_for_home(request: &PeerRequest) -> bool {
    let is_home = |key| matches!(TreeKey::parse(key), Some(TreeKey::Home(_)));
    keys_of_request(request).into_iter().any(is_home)
}
