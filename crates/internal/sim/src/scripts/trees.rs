//! Rare schedules of flushes and sweeps. The lists are in tiny pages, and the invariant `pages` checks them.

use std::{assert_matches, time::Duration};

use quorate_node::{
    Command, Consistency, ItemAction, NodeOptions, PeerRequest, ReadCommand, RedisReply, Reply,
    TransactionCommand, TransactionItem, WriteCommand,
    internal::{TreeKey, TreeSettings, root_value},
};
use quorate_record::Key;
use quorate_redis::Completion;
use quorate_storage::{SyncPolicy, fault::Crash};
use quorate_tree::{PageId, Sizes};

use super::{
    MACHINES, Scripted,
    backups::back_up_all,
    transactions::{hold, is_read},
};
use crate::{
    FileOptions, Loss, World,
    actors::collections::{
        PREFIX,
        commands::{elements, transaction, update},
    },
    cost::atomic,
    describe::keys_of_request,
};

/// Intervals of surveys.
pub(super) const OFTEN: Duration = Duration::from_millis(200);
pub(super) const NEVER: Duration = Duration::from_hours(10);
/// The nodes divide the trees by random ids, so it takes several for a certain node to survey one.
pub(super) const TREES: usize = 10;

/// A read and a transaction each have a root, and get to its pages only after a sweep has deleted them.
pub(crate) fn pages_are_swept_during_requests(cluster: &mut Scripted) {
    begin(cluster, 5, OFTEN, SyncPolicy::Always);
    let [read, got] = keys(&cluster.world, |it| it == [0, 1, 2]);
    let gets = [&got, &read].map(|it| TransactionItem::new(it.clone(), ItemAction::Get));
    for (key, command) in [
        (&read, atomic(Command::Read(ReadCommand::new(read.clone())))),
        (&got, Command::Transaction(TransactionCommand::new(gets.into()))),
    ] {
        fill(cluster, key);
        hold(cluster, |from, _, request| from == 0 && is_for_page(request));
        let request = cluster.world.submit(0, command);
        cluster.world.run_for(Duration::from_millis(20));
        let mut delete = WriteCommand::new(key.clone(), None);
        delete.options.consistency = Some(Consistency::Plain);
        assert_matches!(cluster.execute(1, Command::Write(delete)), Some(Reply::Written(_)));
        cluster.world.run_for(3 * OFTEN);
        cluster.world.holds_back = None;
        let reply = cluster.reply_to(request);
        if !matches!(reply, Some(Reply::Read(_) | Reply::Committed(_))) {
            cluster.world.breaks(format!("[pages] a request for {key} ends in {reply:?}"));
        }
    }
}

/// The writes of a flush's pages are slow, and a survey replaces its seal after an element has changed.
pub(crate) fn flush_is_replaced(cluster: &mut Scripted) {
    begin(cluster, 3, OFTEN, SyncPolicy::Always);
    let [key] = keys(&cluster.world, |it| it[0] == 0);
    fill(cluster, &key);
    hold(cluster, |_, _, request| is_write_of_page(request));
    apply(cluster, 0, update(&key, "RPUSH", &elements(100..101)));
    cluster.wait_ms(50);
    let open_flush = |world: &World| root_value(&world.record(1, &key)?)?.root()?.open_flush();
    let first = open_flush(&cluster.world);
    let changed = elements(101..102);
    apply(cluster, 0, update(&key, "LSET", &format!("-1 {changed}")));
    cluster.wait_until("the seal is replaced", |world| open_flush(world) != first);
    hold(cluster, |from, _, it| from != 0 && is_write_of_page(it));
    cluster.wait_ms(200);
    cluster.world.holds_back = None;
    let last = apply(cluster, 0, update(&key, "RPOP", ""));
    if last != [quorate_redis::Reply::Bulk(changed.into())] {
        cluster.world.breaks(format!("[collections] a flush has undone a write: {last:?}"));
    }
}

/// The round that publishes a flush loses its messages. The next write of the key must not wait for it.
#[cfg(test)]
pub(super) fn publication_is_lost(cluster: &mut Scripted) {
    begin(cluster, 3, NEVER, SyncPolicy::Always);
    let [key] = keys(&cluster.world, |it| it[0] == 0);
    fill(cluster, &key);
    hold(cluster, |_, _, request| is_sync_of(request, is_page));
    apply(cluster, 0, update(&key, "RPUSH", &elements(100..110)));
    cluster.wait_ms(50);
    (1..3).for_each(|node| cluster.world.cut(0, node));
    cluster.world.holds_back = None;
    cluster.wait_ms(50);
    cluster.world.join_all();
    cluster.run_for(cluster.world.config.requests.timeout);
    apply(cluster, 0, update(&key, "RPUSH", "x"));
    finish(cluster);
}

/// A survey lists the pages of a flush that waits for their sync.
pub(crate) fn survey_meets_an_open_flush(cluster: &mut Scripted) {
    begin(cluster, 3, OFTEN, SyncPolicy::Always);
    let [key] = keys(&cluster.world, |_| true);
    fill(cluster, &key);
    hold(cluster, |_, _, request| is_sync_of(request, is_page));
    apply(cluster, 0, update(&key, "RPUSH", &elements(100..110)));
    cluster.wait_ms(600);
    finish(cluster);
}

/// The node that surveys a tree has missed all writes of its root.
pub(crate) fn surveyor_lacks_the_root(cluster: &mut Scripted) {
    begin(cluster, 3, OFTEN, SyncPolicy::Always);
    hold(cluster, |_, to, request| to == 2 && is_for_root(request));
    for key in keys::<TREES>(&cluster.world, |it| it == [0, 1, 2]) {
        fill(cluster, &key);
    }
    finish(cluster);
}

/// The reviews of a survey fill all slots for requests, and some of their reads have to wait for memory. None is rejected.
#[cfg(test)]
pub(super) fn reviews_wait_for_memory(cluster: &mut Scripted) {
    configure_trees(cluster, OFTEN, SyncPolicy::Always);
    cluster.configure(&NodeOptions { max_in_flight: 3, ..NodeOptions::default() });
    cluster.world.config.limits.request_bytes = 4 << 10;
    cluster.begin(3, 0);
    let keys = keys::<{ 3 * TREES }>(&cluster.world, |_| true);
    let pushes = keys.iter().map(|key| update(key, "RPUSH", &elements(0..40)));
    // Only a survey finds the pages after a plain delete.
    let deletes = keys.iter().step_by(3).map(|key| {
        let mut delete = WriteCommand::new(key.clone(), None);
        delete.options.consistency = Some(Consistency::Plain);
        Command::Write(delete)
    });
    for command in pushes.chain(deletes) {
        // Clients are rejected while a survey has the slots.
        let is_applied = (0..10).any(|_| {
            cluster.wait_ms(70);
            matches!(cluster.execute(0, command.clone()), Some(Reply::Redis(_) | Reply::Written(_)))
        });
        assert!(is_applied, "{command:?} fails");
    }
    let rejections = |world: &World| {
        [0, 1, 2].map(|node| world.node(node).expect("it runs").counters().refused_overloaded)
    };
    let before = rejections(&cluster.world);
    cluster.world.run_for(30 * OFTEN);
    assert_eq!(rejections(&cluster.world), before);
    assert_eq!(cluster.world.unused_tree_key(), None);
}

/// A root is renamed between a review's reads of its home and of its key. An earlier rename has started that review.
pub(crate) fn rename_overtakes_a_review(cluster: &mut Scripted) {
    begin(cluster, 3, NEVER, SyncPolicy::Always);
    let [first, second, third] = keys(&cluster.world, |it| it == [0, 1, 2]);
    fill(cluster, &first);
    rename(cluster, &first, &second);
    hold(cluster, |from, _, request| from == 0 && is_read(request) && is_for_root(request));
    cluster.wait_ms(100);
    apply(cluster, 1, transaction(&second, "RENAME", &third.to_string()));
    cluster.wait_ms(100);
    finish(cluster);
}

/// The cluster's first flush is slow. Its root is renamed and deleted, and then its node crashes.
#[cfg(test)]
pub(super) fn rename_overtakes_the_first_flush(cluster: &mut Scripted) {
    begin(cluster, 3, OFTEN, SyncPolicy::Always);
    let [old, new] = keys(&cluster.world, |it| it[0] == 0);
    hold(cluster, |from, _, it| from == 0 && keys_of_request(it).contains(&&TreeKey::Marker.key()));
    fill(cluster, &old);
    rename(cluster, &old, &new);
    apply(cluster, 0, update(&new, "DEL", ""));
    cluster.world.end(0, Loss::Process);
    cluster.world.start_all([0]);
    finish(cluster);
    assert_eq!(cluster.world.unused_tree_key(), None);
}

/// The backups are from before and after a rename, so two keys get the same root. One of them is then trimmed and deleted.
pub(crate) fn restore_leaves_a_root_under_two_keys(cluster: &mut Scripted) {
    begin(cluster, MACHINES, OFTEN, SyncPolicy::Always);
    let world = &cluster.world;
    let all = keys::<100>(world, |_| true);
    let are_apart = |(old, new): &(&Key, &Key)| {
        world.owners_of(old).iter().all(|it| !world.owners_of(new).contains(it))
    };
    let mut pairs = all.iter().flat_map(|old| all.iter().map(move |new| (old, new)));
    let (old, new) = pairs.find(are_apart).expect("some keys share no owner");
    fill(cluster, old);
    let mut backups = back_up_all(cluster);
    rename(cluster, old, new);
    cluster.wait_ms(2_000);
    for node in cluster.world.owners_of(new) {
        backups[node] = cluster.world.back_up(node).expect("the disk works");
    }
    cluster.world.restore_all(&backups, |_| false);
    cluster.world.start_all(0..MACHINES);
    cluster.wait_ms(5_000);
    cluster.world.audit_pages();
    for command in [update(new, "LTRIM", "0 3"), update(new, "DEL", "")] {
        apply(cluster, 0, command);
        cluster.wait_ms(1_000);
    }
    finish(cluster);
}

/// After a restore, a root is renamed during every search. Its home must become trusted all the same, or its pages are never freed.
#[cfg(test)]
pub(super) fn renames_overtake_every_search(cluster: &mut Scripted) {
    use quorate_node::internal::{Home, TREE_PREFIX};
    use quorate_record::RESERVED_PREFIX;

    fn lists(request: &PeerRequest, wanted: &[u8]) -> bool {
        matches!(request, PeerRequest::ListKeys { prefix, .. } if prefix == wanted)
    }

    begin(cluster, MACHINES, OFTEN, SyncPolicy::Always);
    let names = keys::<4>(&cluster.world, |it| it[0] == 0);
    fill(cluster, &names[0]);
    let root = cluster.world.record(0, &names[0]).and_then(|it| root_value(&it)?.root());
    let tree = root.and_then(|it| it.tree()).expect("it was flushed");
    let backups = back_up_all(cluster);
    cluster.world.restore_all(&backups, |_| false);
    // A search lists the internal keys last.
    hold(cluster, |_, _, request| lists(request, RESERVED_PREFIX));
    cluster.world.start_all(0..MACHINES);
    cluster.wait_ms(5_000);
    for pair in names.windows(2) {
        hold(cluster, |_, _, request| lists(request, RESERVED_PREFIX));
        cluster.wait_ms(400);
        rename(cluster, &pair[0], &pair[1]);
        // No further search can start before the next rename.
        hold(cluster, |_, _, request| lists(request, TREE_PREFIX));
        cluster.wait_ms(300);
    }
    let key = TreeKey::Home(tree).key();
    let home = cluster.world.record(cluster.world.owners_of(&key)[0], &key);
    let home = Home::of(tree, home.and_then(|it| it.as_written().value).as_deref());
    assert_ne!(home.era, Home::absent(tree).era);
    finish(cluster);
}

/// A restore loses the top page of a list, so no flush can make room in its root. Pushes must name that cause, and not time out.
#[cfg(test)]
pub(super) fn full_root_has_lost_a_page(cluster: &mut Scripted) {
    use quorate_tree::PageAddress;

    begin(cluster, MACHINES, NEVER, SyncPolicy::Always);
    let [key] = keys(&cluster.world, |it| it[0] == 0);
    let owners = cluster.world.owners_of(&key);
    let has_top_elsewhere = |_| {
        fill(cluster, &key);
        let root = cluster.world.record(0, &key).and_then(|it| root_value(&it)?.root());
        let top = root.and_then(|it| Some(PageAddress { tree: it.tree()?, id: it.top()? }));
        let top = TreeKey::Page(top.expect("it was flushed")).key();
        cluster.world.owners_of(&top).iter().any(|it| !owners.contains(it))
    };
    assert!((0..20).any(has_top_elsewhere));
    // The root's backups are from before the next flush, and the others have the tombstone of its top page.
    let mut backups = back_up_all(cluster);
    fill(cluster, &key);
    for node in (0..MACHINES).filter(|it| !owners.contains(it)) {
        backups[node] = cluster.world.back_up(node).expect("the disk works");
    }
    cluster.world.restore_all(&backups, |_| false);
    cluster.world.config.requests.trees.full_root_bytes = 400;
    cluster.world.start_all(0..MACHINES);
    cluster.wait_ms(5_000);
    fill(cluster, &key);
    for push in [update(&key, "RPUSH", "x"), transaction(&key, "RPUSH", "x")] {
        let reply = format!("{:?}", cluster.execute(0, push));
        assert!(reply.contains("is lost or damaged"), "{reply}");
    }
    apply(cluster, 0, update(&key, "DEL", ""));
}

/// A power failure undoes the publication of a flush just before its sync.
pub(crate) fn power_failure_undoes_a_flush(cluster: &mut Scripted) {
    undo_before_the_sync(cluster, "RPUSH", &elements(100..110));
}

/// A power failure undoes the delete of a root just before the sync of its sweep.
pub(crate) fn power_failure_undoes_a_delete(cluster: &mut Scripted) {
    undo_before_the_sync(cluster, "DEL", "");
}

/// Node 0 frees pages with the ack of node 1, which forgets that. Its sync then finds a later root that still has them.
fn undo_before_the_sync(cluster: &mut Scripted, name: &str, args: &str) {
    begin(cluster, 3, NEVER, SyncPolicy::Os);
    let [key] = keys(&cluster.world, |it| it == [0, 1, 2]);
    fill(cluster, &key);
    let top =
        |world: &World| -> Option<PageId> { root_value(&world.record(1, &key)?)?.root()?.top() };
    let first = top(&cluster.world);
    hold(cluster, |from, to, it| {
        is_repair(it) || is_sync_of(it, is_root) || (from == 0 && to == 2 && is_for_root(it))
    });
    apply(cluster, 0, update(&key, name, args));
    cluster.wait_until("node 1 has the change", |world| top(world) != first);
    cluster.wait_ms(100);
    hold(cluster, |from, to, it| {
        is_repair(it) || is_sync_of(it, is_root) || ((from == 0 || to == 0) && is_for_root(it))
    });
    cluster.world.end(1, Loss::Power(Crash::Nothing));
    cluster.part(&[0], &[1]);
    cluster.world.start_all([1]);
    cluster.wait_ms(1_000);
    apply(cluster, 1, update(&key, "RPUSH", "x"));
    assert_eq!(top(&cluster.world), first);
    cluster.world.audit_pages();
    finish(cluster);
}

/// Starts nodes that have no cache of pages.
pub(super) fn begin(
    cluster: &mut Scripted,
    nodes: usize,
    survey_interval: Duration,
    sync: SyncPolicy,
) {
    configure_trees(cluster, survey_interval, sync);
    cluster.begin(nodes, 0);
}

fn configure_trees(cluster: &mut Scripted, survey_interval: Duration, sync: SyncPolicy) {
    for machine in 0..MACHINES {
        let files = FileOptions { sync, ..FileOptions::default() };
        cluster.world.reconfigure(machine, files, NodeOptions::default());
    }
    let config = &mut cluster.world.config;
    config.limits.page_cache_bytes = 0;
    config.requests.collection_record_bytes = 0;
    config.requests.trees = TreeSettings {
        sizes: Sizes::TINY,
        record_elements: 0,
        sweep_delay: Duration::from_millis(3),
        survey_interval,
        ..config.requests.trees
    };
    cluster.world.check_pages();
}

/// Lets all flushes and sweeps end.
pub(super) fn finish(cluster: &mut Scripted) {
    cluster.world.holds_back = None;
    cluster.wait_ms(1_000);
    cluster.world.audit_pages();
}

pub(super) fn keys<const N: usize>(world: &World, has_owners: fn(&[usize]) -> bool) -> [Key; N] {
    let all = (0..10_000).map(|it| Key::new(format!("{PREFIX}{it}")).expect("a short key"));
    let mut keys = all.filter(|it| has_owners(&world.owners_of(it)));
    std::array::from_fn(|_| keys.next().expect("the ring has all orders"))
}

/// Creates a list, and waits for its flush.
pub(super) fn fill(cluster: &mut Scripted, key: &Key) {
    apply(cluster, 0, update(key, "RPUSH", &elements(0..40)));
    cluster.wait_ms(200);
}

pub(super) fn rename(cluster: &mut Scripted, old: &Key, new: &Key) {
    apply(cluster, 0, transaction(old, "RENAME", &new.to_string()));
}

/// Runs Redis commands that must succeed, and returns their replies.
#[track_caller]
pub(super) fn apply(
    cluster: &mut Scripted,
    node: usize,
    command: Command,
) -> Vec<quorate_redis::Reply> {
    match cluster.execute(node, command) {
        Some(Reply::Redis(RedisReply { completion: Completion::Applied(replies), .. })) => replies,
        other => panic!("the command fails: {other:?}"),
    }
}

fn is_root(key: &Key) -> bool {
    key.as_bytes().starts_with(PREFIX.as_bytes())
}

fn is_page(key: &Key) -> bool {
    matches!(TreeKey::parse(key), Some(TreeKey::Page(_)))
}

pub(super) fn is_for_root(request: &PeerRequest) -> bool {
    keys_of_request(request).into_iter().any(is_root)
}

fn is_for_page(request: &PeerRequest) -> bool {
    keys_of_request(request).into_iter().any(is_page)
}

fn is_write_of_page(request: &PeerRequest) -> bool {
    matches!(request, PeerRequest::Put { key, .. } if is_page(key))
}

fn is_sync_of(request: &PeerRequest, is_wanted: fn(&Key) -> bool) -> bool {
    matches!(request, PeerRequest::Sync(records) if records.iter().any(|it| is_wanted(&it.0)))
}

pub(super) const fn is_repair(request: &PeerRequest) -> bool {
    matches!(request, PeerRequest::Overview { .. } | PeerRequest::Fetch { .. })
}
