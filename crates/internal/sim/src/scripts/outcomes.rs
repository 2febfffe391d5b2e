//! Redis commands keep their order, a live node learns their outcome, and none starts to commit for a client that has given up.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_node::{Command, RedisReply, RedisTransaction, Reply, RequestOptions};
use quorate_quorum::Outcome;
use quorate_record::Key;
use quorate_redis::{Completion, Database, Grouping, MultiOperation, Rights};

use super::{Scripted, retries::begin_with_known_owners, transactions::hold};
use crate::{actors::updates::redis::words, cost::redis};

const MS: Duration = Duration::from_millis(1);

/// Two of three owners stop responding for more than a timeout, after the third has stored a plain `SET`.
pub(crate) fn set_outlasts_a_lost_majority(cluster: &mut Scripted) {
    let key = begin_with_known_owners(cluster);
    let request =
        submit_until_stored(cluster, 0, &key, redis("SET", key.clone(), Some("1".into())));
    cluster.holds_back().responses = |from, _| from == 1 || from == 2;
    cluster.world.run_for(1_500 * MS);
    cluster.world.holds_back = None;
    let reply = cluster.reply_to(request);
    if !matches!(reply, Some(Reply::Written(_))) {
        cluster.world.breaks(format!("[available] a SET ends with {reply:?}"));
    }
}

/// More pops are open than a record has results, and none gets the response of its coordinator.
pub(crate) fn pops_outnumber_the_results(cluster: &mut Scripted) {
    const POPS: usize = 80;
    cluster.world.config.limits.round_operations = 8;
    let key = begin_with_known_owners(cluster);
    push_jobs(cluster, &key, POPS);
    cluster.holds_back().responses = |from, to| from == 0 && to > 2;
    let pop = |number| {
        cluster.world.run_for(2 * MS);
        cluster.world.submit(3 + number % 2, redis("LPOP", key.clone(), None))
    };
    let pops = Vec::from_iter((0..POPS).map(pop));
    let replies = Vec::from_iter(pops.into_iter().filter_map(|it| cluster.reply_to(it)));
    let is_in_doubt = |it: &&Reply| matches!(it, Reply::WriteFailed { failure, .. } if failure.error.outcome() == Outcome::Indeterminate);
    if let Some(reply) = replies.iter().find(is_in_doubt) {
        cluster.world.breaks(format!("[available] a pop ends with {reply:?}"));
    }
}

/// The node of a worker hangs for several deadlines after its pop was stored, while the queue has further rounds.
pub(crate) fn pop_outlasts_a_long_hang(cluster: &mut Scripted) {
    let key = begin_with_known_owners(cluster);
    push_jobs(cluster, &key, 2);
    cluster.holds_back().responses = |from, to| (from, to) == (0, 3);
    let request = submit_until_stored(cluster, 3, &key, redis("LPOP", key.clone(), None));
    cluster.world.pause(3, 15_000 * MS);
    for _ in 0..30 {
        cluster.execute(1, redis("RPUSH", key.clone(), Some("later".into())));
        cluster.world.run_for(500 * MS);
    }
    let reply = cluster.reply_to(request);
    let job = Completion::Applied(vec![quorate_redis::Reply::Bulk("0".into())]);
    if !matches!(&reply, Some(Reply::Redis(RedisReply { completion, .. })) if *completion == job) {
        cluster.world.breaks(format!("[available] a pop ends with {reply:?}"));
    }
}

/// A client gives up while its transaction waits for its locks.
pub(crate) fn client_gives_up_before_the_commit(cluster: &mut Scripted) {
    let key = begin_with_known_owners(cluster);
    let mset = transaction(&[&format!("MSET {key} 1 other 1")], Grouping::Request);
    cluster.holds_back().responses = |_, to| to == 3;
    let request = cluster.world.submit(3, mset);
    cluster.world.run_for(20 * MS);
    cluster.world.abandon(request);
    cluster.world.run_for(MS);
    cluster.world.holds_back = None;
    let completion = cluster.reply_to(request).map(RedisTransaction::completion);
    if !matches!(completion, Some(Completion::Rejected(_))) {
        cluster.world.breaks(format!("[pipelines] an abandoned MSET ends with {completion:?}"));
    }
}

/// A pipeline reads a flag and then its data. Both are written after the read of the data has returned, and before that of the flag.
pub(crate) fn writes_come_between_pipelined_reads(cluster: &mut Scripted) {
    let flag = begin_with_known_owners(cluster);
    let mut keys = (0..).map(|it| Key::new(format!("data{it}")).expect("a short key"));
    let data = keys
        .find(|key| [3, 4].iter().all(|it| cluster.world.owners_of(key).contains(it)))
        .expect("the ring has all orders");
    let set_both = |cluster: &mut Scripted, value: &'static str| {
        for key in [&data, &flag] {
            cluster.execute(0, redis("SET", key.clone(), Some(value.into())));
        }
        cluster.world.run_for(20 * MS);
    };
    set_both(cluster, "old");
    hold(cluster, |from, to, _| from == 3 && to < 3);
    let reads = transaction(&[&format!("GET {flag}"), &format!("GET {data}")], Grouping::Reads);
    let request = cluster.world.submit(3, reads);
    cluster.world.run_for(150 * MS);
    set_both(cluster, "new");
    cluster.world.holds_back = None;
    let completion = cluster.reply_to(request).map(RedisTransaction::completion);
    let torn = ["new", "old"].map(|it| quorate_redis::Reply::Bulk(it.into()));
    if completion == Some(Completion::Applied(torn.into())) {
        cluster.world.breaks("[pipelines] a read has overtaken an earlier one".to_owned());
    }
}

fn transaction(lines: &[&str], grouping: Grouping) -> Command {
    let commands = lines
        .iter()
        .map(|it| quorate_redis::Command::new(words(it)).expect("it is valid"))
        .collect();
    let scope = (Database::default(), Rights { prefix: Bytes::new(), may_write: true });
    let operation =
        MultiOperation::from_peer(scope, commands, Vec::new(), None, (grouping, Vec::new()));
    let operation = Arc::new(operation.expect("the commands use keys"));
    Command::RedisTransaction(RedisTransaction { operation, options: RequestOptions::default() })
}

fn push_jobs(cluster: &mut Scripted, key: &Key, count: usize) {
    for job in 0..count {
        cluster.execute(0, redis("RPUSH", key.clone(), Some(job.to_string().into())));
    }
    cluster.world.run_for(20 * MS);
}

/// Submits a write, and runs until the first owner of its key has stored it.
fn submit_until_stored(cluster: &mut Scripted, node: usize, key: &Key, command: Command) -> u64 {
    let before = cluster.world.record(0, key);
    let request = cluster.world.submit(node, command);
    cluster.wait_until("the write is stored", |world| world.record(0, key) != before);
    request
}
