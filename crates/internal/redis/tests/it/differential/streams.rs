//! Streams. Their times differ from those of Redis, and so does their effect on `WATCH`, so they have a comparison of their own.

use proptest::prelude::*;
use quorate_redis::Protocol;

use super::{
    check,
    generate::{self, KEYS, Request},
    request,
    server::Server,
};
use crate::{
    frame::{Frame, words},
    pages::Pages,
    store::Store,
};

/// The ids are explicit, and no entry has been idle for long.
pub(super) const TEMPLATES: [&str; 2] = [
    "!XADD k 3-* v v; !XADD k 3-* v v v v; !XADD k h v v; !XADD k NOMKSTREAM ? h v v ? v; !XADD k MAXLEN j 7-* v v; \
     !XADD k MINID = h 9-* v v; !XADD k LIMIT j h v v; XLEN k; XRANGE k a a ? COUNT j; XREVRANGE k a a ? COUNT j; XDEL k h ? h; \
     XTRIM k MAXLEN j ? LIMIT j; XTRIM k MINID h; XSETID k h ? ENTRIESADDED j ? MAXDELETEDID h; !XREAD COUNT j STREAMS k ? a; \
     !XREAD STREAMS x x h $; !XREAD NOACK ? STREAMS k >; XINFO STREAM k ? FULL ? COUNT j; !COPY k x REPLACE; !RENAME k x; TYPE k",
    "!XADD k 3-* v v; !XADD k 3-* v v; !XADD x 5-* v v; !XGROUP CREATE k one 0 MKSTREAM; !XGROUP CREATE x one 0 MKSTREAM; \
     !XGROUP CREATE k G a ? ENTRIESREAD j; !XGROUP SETID k G a ? ENTRIESREAD j; !XGROUP CREATECONSUMER k G G; \
     !XGROUP DELCONSUMER k G G; !XGROUP DESTROY k two; !XREADGROUP GROUP one G COUNT j STREAMS k >; \
     !XREADGROUP GROUP G G COUNT 1 STREAMS k >; !XREADGROUP GROUP G G NOACK STREAMS k a; !XREADGROUP GROUP one G STREAMS x x > h; \
     XACK k G h ? h; XDEL k h; XTRIM k MAXLEN j; XPENDING k G ? a a j ? G; !XPENDING k G IDLE 999999 - + 9; \
     !XCLAIM k G G 0 h h ? FORCE ? JUSTID ? RETRYCOUNT j ? LASTID h; !XCLAIM k G G 999999 h ? FORCE ? v; \
     !XAUTOCLAIM k G G 0 a ? COUNT j ? JUSTID; !XAUTOCLAIM k G G 999999 a COUNT 1; XINFO GROUPS k; XINFO CONSUMERS k G",
];

/// Replaces times, the sizes of Redis's own structures, and the counters of groups, which Redis 7.0 gets wrong after a trim.
fn without_times(mut reply: Frame) -> Frame {
    let is_id = |it: &Frame| it.kind == b'$' && it.text.contains(&b'-');
    let is_varying = |name: &Frame| {
        name.text.starts_with(b"radix")
            || matches!(&name.text[..], b"idle" | b"seen-time" | b"entries-read" | b"lag")
    };
    let mut varying =
        Vec::from_iter((1..reply.items.len()).filter(|it| is_varying(&reply.items[it - 1])));
    // A row of a pending entry ends with a time and a count.
    if let [first, .., time, count] = &reply.items[..]
        && is_id(first)
        && [time.kind, count.kind] == *b"::"
    {
        varying.push(reply.items.len() - 2);
    }
    for index in varying {
        let item = &mut reply.items[index];
        item.kind = b':';
        item.text = "0".into();
    }
    Frame { items: reply.items.into_iter().map(without_times).collect(), ..reply }
}

fn full_infos() -> [Request; 3] {
    KEYS.map(|key| request("XINFO STREAM", key, words("FULL COUNT 0")))
}

fn compare(
    store: &mut Store,
    server: &mut Server,
    protocol: Protocol,
    requests: &[Request],
) -> Result<(), TestCaseError> {
    for (request, expected) in requests.iter().zip(server.pipeline(requests)) {
        let actual = Frame::of(&store.execute(request.clone()), protocol);
        prop_assert_eq!(without_times(actual), without_times(expected), "{:?}", request);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn stream_commands_get_the_same_replies_and_dumps_work_in_both_directions() {
    check(generate::sequence(&TEMPLATES), |server, steps| {
        let start = "XGROUP CREATE k one 0 MKSTREAM; XADD k 1-1 a 1; XADD k 2-1 b 2; XREADGROUP GROUP one one STREAMS k >";
        let requests =
            [start.split("; ").map(words).collect(), steps.concat(), full_infos().into()].concat();
        for (protocol, pages) in [(Protocol::Resp2, None), (Protocol::Resp3, Some(Pages::tiny()))] {
            server.run(if protocol == Protocol::Resp3 { "HELLO 3" } else { "HELLO 2" });
            server.run("FLUSHALL");
            server.run("CONFIG SET sanitize-dump-payload yes");
            let mut store = Store::default();
            store.has_transactions = true;
            store.pages = pages;
            compare(&mut store, server, protocol, &requests)?;

            let dumps = KEYS.map(|key| request("DUMP", key, []));
            for ((key, dump), theirs) in KEYS.into_iter().zip(&dumps).zip(server.pipeline(&dumps)) {
                let own = Frame::of(&store.execute(dump.clone()), protocol);
                let restore = |payload: Frame| {
                    request("RESTORE", key, ["0".into(), payload.text, "REPLACE".into()])
                };
                if own.kind == b'$' && own.text != "-1" {
                    prop_assert_eq!(&server.pipeline(&[restore(own)])[0].text, "OK");
                    prop_assert_eq!(store.execute(restore(theirs)), quorate_redis::Reply::OK);
                }
            }
            compare(&mut store, server, protocol, &full_infos())?;
        }
        Ok(())
    });
}

#[test]
fn ids_increase_although_the_clock_goes_back() {
    let mut store = Store::default();
    let ids = [7, 7, 3, 9].map(|now_ms| {
        store.now_ms = now_ms;
        store.run("XADD log * a 1")
    });
    assert_eq!(ids, ["$7-0", "$7-1", "$7-2", "$9-0"]);
}

#[test]
fn an_approximate_trim_removes_whole_blocks_and_never_too_much() {
    let mut store = Store::default();
    (0..250).for_each(|_| drop(store.run("XADD log * a 1")));
    for (options, removed) in
        [("200", ":0"), ("10 LIMIT 150", ":100"), ("10", ":100"), ("0", ":50")]
    {
        assert_eq!(store.run(&format!("XTRIM log MAXLEN ~ {options}")), removed, "{options}");
    }
    assert_eq!(store.run("EXISTS log"), ":1");
}

#[test]
fn an_approximate_trim_makes_progress_with_every_limit_with_which_redis_does() {
    // The sizes of values, with the number of entries in a block of Redis.
    for (bytes, limit) in [(1, 100), (30, 100), (40, 77), (100, 36), (500, 7), (1000, 4), (2100, 1)]
    {
        let mut store = Store::default();
        let add = format!("XADD log MAXLEN ~ 10 LIMIT {limit} * line {}", "x".repeat(bytes));
        (0..400).for_each(|_| drop(store.run(&add)));
        let len: usize = store.run("XLEN log")[1..].parse().unwrap();
        assert!((10..10 + limit).contains(&len), "{len} entries of {bytes} bytes");
    }
    let mut store = Store::default();
    (0..4).for_each(|_| drop(store.run("XADD log * a 1")));
    assert_eq!(store.run("XTRIM log MAXLEN ~ 0 LIMIT 1"), ":0", "Redis has no such block either");
}

/// The expected counters are those of Valkey 9.1.
#[test]
fn a_group_counts_the_entries_that_were_removed_before_it_could_read_them() {
    let mut store = Store::default();
    store.run("XGROUP CREATE log one 0 MKSTREAM");
    (1..=9).for_each(|id| drop(store.run(&format!("XADD log {id} a 1"))));
    let read = |count| format!("XREADGROUP GROUP one me COUNT {count} STREAMS log >");
    for (line, expected) in [
        (read(1), [Some(1), Some(8)]),
        ("XTRIM log MAXLEN 6".into(), [Some(1), Some(8)]),
        (read(1), [Some(4), Some(5)]),
        (read(1), [Some(5), Some(4)]),
        ("XDEL log 6".into(), [Some(5), None]),
        (read(1), [None, None]),
        (read(9), [Some(9), Some(0)]),
        ("XADD log 10 a 1".into(), [Some(9), Some(1)]),
    ] {
        store.run(&line);
        let info = Frame::of(&store.execute(words("XINFO GROUPS log")), Protocol::Resp2);
        let counters = [9, 11].map(|it| &info.items[0].items[it]);
        assert_eq!(counters.map(|it| (it.kind == b':').then(|| it.integer())), expected, "{line}");
    }
}
