//! Rare schedules of pops.

use std::{assert_matches, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_node::{PeerRequest, RedisCall, RedisReply, Reply, RequestOptions, internal::Sender};
use quorate_record::Key;
use quorate_redis::{Command, Completion, Demand, Operation, ValueType, Wait, WaitedKey};

use super::{Scripted, retries, transactions::hold};
use crate::actors::updates::redis::words;

const MS: Duration = Duration::from_millis(1);
const POPS: usize = 8;

/// Several nodes forward pops of a list, and the preferred coordinator or one of the senders hangs at some point. The
/// elements are each too large for the stored results of the record (`docs/design/rounds.md`), or only together.
pub(crate) fn node_hangs_during_pops(cluster: &mut Scripted) {
    let mut random = retries::begin(cluster);
    for (number, element_bytes) in [17 << 10, 12 << 10].into_iter().cycle().take(12).enumerate() {
        let key = Key::new(format!("jobs{number}")).expect("a short key");
        let preferred = cluster.world.owners_of(&key)[0];
        let elements = Vec::from_iter((0..POPS).map(|it| format!("{it:0element_bytes$}")));
        let push = submit(cluster, preferred, &key, &format!("RPUSH {key} {}", elements.join(" ")));
        assert_matches!(cluster.reply_to(push), Some(Reply::Redis(_)));

        let others = (0..retries::NODES).filter(|it| *it != preferred).cycle().take(POPS);
        let pops =
            Vec::from_iter(others.map(|node| submit(cluster, node, &key, &format!("LPOP {key}"))));
        cluster.world.run_for(random.between(Duration::ZERO, 16 * MS));
        let hung = if number < 8 { preferred } else { random.index(retries::NODES) };
        cluster.world.pause(hung, if hung == preferred { 1_000 * MS } else { 200 * MS });
        let mut popped =
            Vec::from_iter(pops.into_iter().filter_map(|it| element(cluster.reply_to(it)?)));
        popped.sort();
        if popped != elements {
            let what =
                format!("[updates] {} of {POPS} pops of {key} return an element", popped.len());
            return cluster.world.breaks(what);
        }
        cluster.wait_ms(2_000);
    }
}

/// An element arrives after a waiter's node has read the empty list, and before the owners get its watch.
pub(crate) fn push_overtakes_a_watch(cluster: &mut Scripted) {
    retries::begin(cluster);
    let key = Key::new("jobs").expect("a short key");
    let owners = cluster.world.owners_of(&key);
    let node = (0..retries::NODES).find(|it| !owners.contains(it)).expect("there are more nodes");
    let execute = |cluster: &mut Scripted, line| {
        let request = submit(cluster, owners[0], &key, line);
        assert_matches!(cluster.reply_to(request), Some(Reply::Redis(_)));
        cluster.world.run_for(20 * MS);
    };
    let join = |cluster: &mut Scripted, keys, is_blocked| {
        let wait = Wait { since: cluster.world.instant(), keys, time_left: None, is_blocked };
        cluster.world.submit_wait(Sender::ANONYMOUS, node, wait)
    };
    execute(cluster, "RPUSH jobs first");
    execute(cluster, "LPOP jobs");
    hold(cluster, |_, _, request| matches!(request, PeerRequest::Watch { .. }));
    let demand = Demand::elements(ValueType::List, 1);
    let first = join(cluster, vec![WaitedKey { key: key.clone(), demand, empty_at: None }], false);
    let Some(Reply::Waited(read)) = cluster.reply_to(first) else { panic!("the read fails") };
    let wait = join(cluster, read.keys, true);
    cluster.world.run_for(50 * MS);
    execute(cluster, "RPUSH jobs second");
    cluster.world.holds_back = None;
    cluster.world.run_for(1_000 * MS);
    if cluster.world.take_result(wait).is_none() {
        cluster.world.breaks("[waiters] a waiter sleeps beside an element".to_owned());
    }
    cluster.world.end_wait(node, wait);
}

fn submit(cluster: &mut Scripted, node: usize, key: &Key, line: &str) -> u64 {
    let command = Command::new(words(line)).expect("it is valid");
    let operation = Operation::new(Bytes::copy_from_slice(key.as_bytes()), vec![command]);
    let call = RedisCall::new(key.clone(), Arc::new(operation.expect("it has one key")));
    cluster.world.submit(node, call.update(RequestOptions::default()))
}

fn element(reply: Reply) -> Option<Bytes> {
    let Reply::Redis(RedisReply { completion: Completion::Applied(mut replies), .. }) = reply
    else {
        return None;
    };
    match replies.pop()? {
        quorate_redis::Reply::Bulk(element) => Some(element),
        _ => None,
    }
}
