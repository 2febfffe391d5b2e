//! Transactions near `max_transaction_bytes`. Their sizes are just above the lowest limits, because the binary is not optimized.

use std::ops::Range;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use quorate_tests::{
    Builder, PATIENCE, ReservedCore, eventually, request_with,
    resp::{Connection, Frame, words},
};
use serde_json::json;

use super::{
    cluster_of,
    large::{internal_keys, quorate},
    metric,
};
use crate::{
    archive::{Follower, next_second, wait_for_archive},
    warnings::{await_warning, set_field},
};

const SETTING: &str = "max_transaction_bytes";
const WARNING: &str = "oversized_transaction";

/// The script with which Laravel's workers move all due jobs to their queue.
const MOVE_DUE: &str = "
    local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1])
    if #due == 0 then return due end
    redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #due - 1)
    for first = 1, #due, 100 do
        local last = math.min(first + 99, #due)
        redis.call('RPUSH', KEYS[2], unpack(due, first, last))
        for _ = first, last do redis.call('RPUSH', KEYS[3], 1) end
    end
    return due";

/// Together, the jobs have 8.6 MiB.
const JOBS: usize = 900;
const JOB_BYTES: usize = 10_000;

fn cluster(nodes: usize, limit: &str) -> Builder {
    cluster_of(nodes)
        .field(SETTING, limit)
        .field("timeout_ms", 10_000)
        .field("redis_script_time_limit_ms", 10_000)
}

fn job(number: usize) -> Bytes {
    format!("{number:08}{}", "x".repeat(JOB_BYTES - 8)).into()
}

fn schedule(redis: &mut Connection, numbers: Range<usize>) {
    for numbers in Vec::from_iter(numbers).chunks(50) {
        let members = numbers.iter().flat_map(|it| [Bytes::from("100"), job(*it)]);
        let reply = call_patiently(
            redis,
            &Vec::from_iter(words("ZADD delayed").into_iter().chain(members)),
        );
        assert_eq!(reply.to_string(), format!(":{}", numbers.len()));
    }
}

/// Repeats a command while it has had no effect, for example because it has waited for a flush.
fn call_patiently(redis: &mut Connection, command: &[impl AsRef<[u8]>]) -> Frame {
    let mut reply = redis.call(command);
    eventually("the command runs", PATIENCE, || {
        if reply.code() == "TRYAGAIN" {
            reply = redis.call(command);
        }
        reply.code() != "TRYAGAIN"
    });
    reply
}

fn move_due(redis: &mut Connection) -> Frame {
    call_patiently(redis, &["EVAL", MOVE_DUE, "3", "delayed", "queue", "notify", "200"])
}

#[track_caller]
fn assert_all_jobs(reply: &Frame) {
    assert!(reply.code().is_empty(), "{reply}");
    assert!(
        reply.items.iter().map(|it| it.text.clone()).eq((0..JOBS).map(job)),
        "{} jobs",
        reply.items.len()
    );
}

#[track_caller]
fn assert_moved(redis: &mut Connection) {
    assert_all_jobs(&call_patiently(redis, &words("LRANGE queue 0 -1")));
    redis.expect("EXISTS delayed", ":0");
    redis.expect("LLEN notify", &format!(":{JOBS}"));
}

#[track_caller]
fn assert_move_is_rejected(redis: &mut Connection) {
    let reply = move_due(redis);
    assert!(reply.code() == "ERR" && reply.to_string().contains(SETTING), "{}", reply.code());
    redis.expect("ZCARD delayed", &format!(":{JOBS}"));
    redis.expect("EXISTS queue notify", ":0");
}

/// Returns the reply to `EXEC`.
fn exec(redis: &mut Connection, commands: impl IntoIterator<Item = Vec<Bytes>>) -> Frame {
    let requests = [words("MULTI")].into_iter().chain(commands).chain([words("EXEC")]);
    redis.pipeline(&Vec::from_iter(requests)).pop().unwrap()
}

#[test]
#[ignore = "slow"]
fn the_large_requests_of_job_queues_fit_in_the_lowest_limit() {
    let _core = ReservedCore::wait();
    let cluster = cluster(1, "8MiB").start();
    let mut redis = cluster.node("n1").redis();

    // Celery moves the largest element of a list into a hash, with an envelope.
    let message = "x".repeat(1 << 20);
    redis.expect(&format!("LPUSH celery {message}"), ":1");
    assert!(redis.run("BRPOP celery 1").items[1].text == message);
    let reserve = format!("HSET unacked {} [{message},'','celery']", "0".repeat(36));
    assert_eq!(
        exec(&mut redis, [words("ZADD index 1 tag"), words(&reserve)]).to_string(),
        "*2 :1 :1"
    );

    // It also publishes each result that it stores.
    let result = "x".repeat(5_000_000);
    let store = [format!("SETEX result 3600 {result}"), format!("PUBLISH result {result}")];
    assert_eq!(exec(&mut redis, store.map(|it| words(&it))).to_string(), "*2 +OK :0");
    redis.expect("STRLEN result", ":5000000");

    // RQ releases all dependents of a job at once.
    let dependents = 10_300;
    let release =
        |it| [words(&format!("HSET job:{it} status queued")), words(&format!("RPUSH rq {it}"))];
    let reply = exec(&mut redis, (0..dependents).flat_map(release));
    assert_eq!(reply.items.len(), 2 * dependents, "{:?}", reply.text);
    redis.expect("LLEN rq", &format!(":{dependents}"));
    redis.expect(&format!("HGET job:{} status", dependents - 1), "$queued");
}

#[test]
fn the_time_in_which_a_node_does_not_run_does_not_count_for_a_multi() {
    let cluster = cluster(1, "8MiB").field("redis_script_time_limit_ms", 2_000).start();
    let mut redis = cluster.node("n1").redis();
    let script = "local sum = 0 for i = 1, 50000 do sum = sum + i end \
                  redis.call('HSET', KEYS[1], ARGV[1], sum) return redis.call('LPUSH', KEYS[2], ARGV[1])";
    let add = |child: usize| {
        Vec::from_iter(
            ["EVAL", script, "2", "jobs", "wait", &child.to_string()]
                .map(|it| Bytes::from(it.to_owned())),
        )
    };
    let reply = std::thread::scope(|scope| {
        let flow = scope.spawn(|| exec(&mut redis, (0..50).map(add)));
        // The pauses exceed the limit, and the runs between them are too short for all scripts.
        for _ in 0..8 {
            std::thread::sleep(std::time::Duration::from_millis(15));
            if flow.is_finished() {
                break;
            }
            cluster.pause("n1");
            std::thread::sleep(std::time::Duration::from_millis(600));
            cluster.resume("n1");
        }
        flow.join().unwrap()
    });
    assert_eq!(reply.items.len(), 50, "{reply}");
    redis.expect("LLEN wait", ":50");
}

#[test]
#[ignore = "slow"]
fn a_sorted_set_above_8_mib_can_be_copied_and_summed() {
    // Each member is stored by name and by score.
    let cluster = cluster(1, "24MiB").start();
    let mut redis = cluster.node("n1").redis();
    schedule(&mut redis, 0..JOBS);
    assert_eq!(call_patiently(&mut redis, &words("COPY delayed copy")).to_string(), ":1");
    redis.expect("ZADD today 1 newcomer", ":1");
    let sum = call_patiently(&mut redis, &words("ZUNIONSTORE week 2 copy today WEIGHTS 2 1"));
    assert_eq!(sum.to_string(), format!(":{}", JOBS + 1));
    assert_all_jobs(&call_patiently(&mut redis, &words("ZRANGEBYSCORE week 200 200")));
}

#[test]
#[ignore = "slow"]
fn status_names_the_setting_and_the_queue_drains_after_a_rolling_restart() {
    let _core = ReservedCore::wait();
    let mut cluster = cluster(3, "8MiB").start();
    let mut redis = cluster.node("n1").redis();
    schedule(&mut redis, 0..JOBS);
    assert_move_is_rejected(&mut redis);
    for text in ["max_transaction_bytes is 8 MiB. Raise it", "delayed"] {
        await_warning(cluster.node("n2"), WARNING, text);
    }
    let counted = |node| metric(node, "quorate_transactions_oversized_total") > 0;
    let rejecting = cluster.nodes().iter().find(|it| counted(*it)).expect("a node counts it");
    rejecting.wait_for_log("max_transaction_bytes is 8 MiB");

    set_field(&cluster, SETTING, json!("16MiB"));
    for id in ["n1", "n2", "n3"] {
        cluster.stop(id);
        cluster.start(id);
        if id == "n1" {
            await_warning(cluster.node(id), "settings_differ", SETTING);
            assert_move_is_rejected(&mut cluster.node(id).redis());
        }
    }
    let mut redis = cluster.node("n1").redis();
    // The node may not have heard the last one's setting yet.
    eventually("the jobs are moved", PATIENCE, || move_due(&mut redis).code().is_empty());
    assert_moved(&mut redis);
}

#[test]
#[ignore = "slow"]
fn a_transaction_above_8_mib_survives_a_kill_and_reaches_a_node_that_was_down() {
    let _core = ReservedCore::wait();
    let mut cluster = cluster(3, "16MiB").start();
    let mut redis = cluster.node("n1").redis();
    schedule(&mut redis, 0..JOBS);
    cluster.kill("n3");
    assert_all_jobs(&move_due(&mut redis));
    cluster.kill_all();
    cluster.start_all();
    eventually("n3 has the queue", 3 * PATIENCE, || {
        cluster.hints() == 0 && cluster.node("n3").held("queue").is_some()
    });
    cluster.kill("n1");
    assert_moved(&mut cluster.node("n3").redis());
}

#[test]
#[ignore = "slow"]
fn a_transaction_above_8_mib_is_restored_from_an_archive() {
    let _core = ReservedCore::wait();
    // The archive waits for the write grace period, which includes the time limit of scripts.
    let source =
        cluster(1, "16MiB").brief_write_grace().field("redis_script_time_limit_ms", 2_000).start();
    let mut redis = source.node("n1").redis();
    schedule(&mut redis, 0..JOBS);
    let follower = Follower::start(&source);
    wait_for_archive(&source, 0);
    assert_all_jobs(&move_due(&mut redis));
    let moved_s = next_second();
    wait_for_archive(&source, moved_s);
    follower.stop();

    let target = cluster(1, "16MiB").start();
    let archive = source.folder().join("archive");
    quorate(&target, &format!("import --as-of {moved_s} {}", archive.display()), 0);
    assert_moved(&mut target.node("n1").redis());
}

#[test]
#[ignore = "slow"]
fn a_hash_value_and_a_stream_entry_of_8_mib_are_exported_and_imported() {
    let _core = ReservedCore::wait();
    let source = cluster(1, "16MiB").start();
    let node = source.node("n1");
    let value = "x".repeat(8 << 20);
    let mut redis = node.redis();
    assert_eq!(call_patiently(&mut redis, &["HSET", "job", "result", &value]).to_string(), ":1");
    assert!(call_patiently(&mut redis, &["XADD", "log", "1-1", "f", &value]).text == "1-1");

    // Like a large root, their pages exceed the limit on the values of a batch.
    let is_large = |key: &Vec<u8>| {
        let items = json!({"items": [{"op": "get", "key_base64": BASE64_STANDARD.encode(key)}]});
        let body = items.to_string();
        let read = request_with(node.addr(), "POST", "/batch?stored=true", &[], body.as_bytes());
        read.unwrap().expect_status(200).body.len() > value.len()
    };
    eventually("a batch returns each page", PATIENCE, || {
        internal_keys(node, "tree/").iter().filter(|it| is_large(it)).count() >= 2
    });

    let path = source.folder().join("export").display().to_string();
    quorate(&source, &format!("export --quick --output {path}"), 0);
    let target = cluster(1, "8MiB").start();
    quorate(&target, &format!("import {path}"), 0);
    let mut redis = target.node("n1").redis();
    assert!(call_patiently(&mut redis, &words("HGET job result")).text == value);
    let entries = call_patiently(&mut redis, &words("XRANGE log - +"));
    assert!(entries.items[0].items[1].items[1].text == value);
}
