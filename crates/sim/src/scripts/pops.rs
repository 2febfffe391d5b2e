//! Pops whose replies do not fit in the stored results of their key (decision 71).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_node::{RedisCall, RedisReply, Reply, RequestOptions};
use quorate_record::Key;
use quorate_redis::{Command, Completion, Operation};

use super::{Scripted, retries};
use crate::actors::updates::redis::words;

const MS: Duration = Duration::from_millis(1);
const POPS: usize = 8;

/// Several nodes forward pops of a list, and the preferred coordinator or one of the senders hangs at some point. The
/// elements are each too large for the record, or only together.
pub(crate) fn node_hangs_during_pops(cluster: &mut Scripted) {
    let mut random = retries::begin(cluster);
    for (number, element_bytes) in [17 << 10, 12 << 10].into_iter().cycle().take(12).enumerate() {
        let key = Key::new(format!("jobs{number}")).expect("a short key");
        let preferred = cluster.world.owners_of(&key)[0];
        let elements = Vec::from_iter((0..POPS).map(|it| format!("{it:0element_bytes$}")));
        let push = submit(cluster, preferred, &key, &format!("RPUSH {key} {}", elements.join(" ")));
        assert!(matches!(cluster.reply_to(push), Some(Reply::Redis(_))));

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
