//! Streams in a cluster: blocked readers, large backlogs, and the tools.

use quorate_tests::resp::{Connection, words};

use super::{blocking::block, cluster_of, large::quorate};

/// Adds entries of 1,000 bytes with the ids `1-0` and so on, and a group that has some of them pending.
pub(crate) fn fill(redis: &mut Connection, key: &str, count: usize) {
    let add = |id| words(&format!("XADD {key} {id} job {}", "x".repeat(1_000)));
    for ids in Vec::from_iter(1..=count).chunks(400) {
        assert!(
            redis.pipeline(&Vec::from_iter(ids.iter().map(add))).iter().all(|it| it.kind == b'$')
        );
    }
    redis.expect(
        &format!("XGROUP CREATE {key} workers 0; XGROUP CREATECONSUMER {key} workers idle"),
        ":1",
    );
    redis.run(&format!("XREADGROUP GROUP workers ann COUNT 3 STREAMS {key} >"));
    redis.expect(
        &format!("XACK {key} workers 2; XCLAIM {key} workers bob 0 3 RETRYCOUNT 7; XDEL {key} 4"),
        ":1",
    );
}

/// Everything about a stream except its times.
pub(crate) fn content(redis: &mut Connection, key: &str) -> Vec<String> {
    let pending = redis.run(&format!("XPENDING {key} workers - + 9")).items;
    let pending =
        pending.iter().map(|it| [0, 1, 3].map(|index| it.items[index].to_string()).concat());
    let info = redis.run(&format!("XINFO STREAM {key}")).items.split_off(6);
    // Redis 8.6 has added fields for idempotent producers.
    let is_common =
        |name: &[u8]| ![b"idmp", b"pids", b"iids"].iter().any(|it| name.starts_with(*it));
    let counters = Vec::from_iter(info.chunks(2).filter(|it| is_common(&it[0].text)).flatten());
    let replies =
        [format!("XRANGE {key} - +"), format!("XINFO GROUPS {key}")].map(|it| redis.run(&it));
    pending.chain(counters.into_iter().chain(&replies).map(ToString::to_string)).collect()
}

#[test]
fn blocked_readers_get_the_entries_that_are_added_through_other_nodes() {
    let cluster = cluster_of(3).start();
    let node = cluster.node("n1");
    let mut redis = cluster.node("n2").redis();
    redis.expect("XADD log 1 old 1; XGROUP CREATE log g $", "+OK");
    let readers = ["XREAD BLOCK 0 STREAMS log $", "XREAD BLOCK 0 STREAMS none log 0 1"]
        .map(|it| block(node, it));
    let consumers = ["a", "b"]
        .map(|it| block(node, &format!("XREADGROUP GROUP g {it} COUNT 1 BLOCK 0 STREAMS log >")));
    // Neither an entry that is gone again nor another type ends a wait.
    redis.expect("MULTI; XADD log 2 gone 1; XDEL log 2; SET none text; EXEC", "*3 $2-0 :1 +OK");
    // Make n1 see that `none` is now a string. If it sees the next entry first, the reader of both keys gets WRONGTYPE, as in Redis 8.
    node.redis().expect("XREAD BLOCK 0 STREAMS none 0", "-WRONGTYPE");
    let entry = |id| format!("*1 *2 $log *1 *2 ${id}-0 *2 $new $1");
    redis.expect("XADD log 3 new 1", "$3-0");
    readers.into_iter().for_each(|mut it| assert_eq!(it.reply().to_string(), entry(3)));
    redis.expect("EVAL return(redis.call('XADD','log',4,'new',1)) 0", "$4-0");
    assert_eq!(consumers.map(|mut it| it.reply().to_string()), [entry(3), entry(4)]);

    for (lines, expected) in [
        ("XREAD BLOCK 10 STREAMS log $", "*-1"),
        ("XREADGROUP GROUP other a BLOCK 0 STREAMS log >", "-NOGROUP No such key"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS log 0", "*1 *2 $log *0"),
        ("MULTI; XREAD BLOCK 0 STREAMS log $; EXEC", "*1 *-1"),
        ("EVAL return(redis.call('XREAD','STREAMS','log',3)) 0", &entry(4)),
    ] {
        redis.expect(lines, expected);
    }
    for (removal, error) in [("XGROUP DESTROY log late", "NOGROUP"), ("DEL log", "UNBLOCKED")] {
        redis.expect("XGROUP CREATE log late $", "+OK");
        let mut consumer = block(node, "XREADGROUP GROUP late a BLOCK 0 STREAMS log >");
        redis.expect(removal, ":1");
        assert_eq!(consumer.reply().code(), error);
    }
}

#[test]
#[ignore = "slow"]
fn streams_of_any_size_survive_a_crash_and_an_export_and_a_group_reads_them_in_parts() {
    let [mut source, target] =
        [3, 1].map(|nodes| cluster_of(nodes).field("timeout_ms", 5_000).start());
    let keys = [("tiny", 5), ("paged", 100), ("large", 2_500)];
    let mut redis = source.node("n1").redis();
    keys.iter().for_each(|(key, count)| fill(&mut redis, key, *count));
    redis.expect("XGROUP CREATE empty workers $ MKSTREAM", "+OK");
    let contents =
        |redis: &mut Connection| ["tiny", "paged", "large", "empty"].map(|it| content(redis, it));
    let original = contents(&mut redis);
    source.kill_all();
    source.start_all();

    let path = source.folder().join("export").display().to_string();
    quorate(&source, &format!("export --quick --output {path}"), 0);
    assert!(quorate(&target, &format!("import {path}"), 0).stdout.contains("4 created"));
    let mut redis = target.node("n1").redis();
    assert!(contents(&mut redis) == original);

    let mut read =
        || redis.run("XREADGROUP GROUP workers ann STREAMS large >").items[0].items[1].items.len();
    assert_eq!(read() + read(), 2_496);
    redis.expect("XGROUP DELCONSUMER large workers ann", ":2497");
    redis.expect("XTRIM large MINID 2401", ":2399");
}
