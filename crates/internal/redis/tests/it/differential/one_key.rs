//! Bitmaps, HyperLogLogs, payloads, and the commands whose keys must all be the same.

use bytes::Bytes;
use proptest::{collection::vec, prelude::*, sample::select};
use quorate_redis::Protocol;

use super::{check, compare, generate, normalize, request};
use crate::{
    frame::{Frame, words},
    store::Store,
};

pub(super) const TEMPLATES: [&str; 4] = [
    "SET s v; SUBSTR k i i; !MSETNX s v ? s ? v; !SETBIT k j 1; !SETBIT k j j; GETBIT k n; BITCOUNT k ? j j ? u; \
     BITPOS k 0 ? j ? j ? u; BITPOS k 1 ? j ? j ? u; !BITFIELD k GET y p ? SET y p j; !BITFIELD_RO k GET y p ? SET y p j; \
     !BITFIELD k INCRBY u8 #30 1 OVERFLOW w INCRBY y p j SET y p j; !BITOP NOT s s ? s; !BITOP XOR s s ? s; !BITOP OR s s s; \
     !EXPIRE s 1000; DEL s",
    "RPUSH k A B A v A; LPUSHX k v ? v; RPUSHX k v; LINSERT k BEFORE v v; LINSERT k AFTER A v; LRANGE s 0 -1; \
     !LPOS k A ? RANK j ? COUNT j ? MAXLEN j; !RPOPLPUSH s s; !LMOVE s s d d; !LMPOP 1 s d ? COUNT j; !LMPOP 0 s d",
    "SADD k v v v; !SRANDMEMBER k ? j; !SUNION s ? s; !SINTER s ? s; !SDIFF s ? s; !SINTERCARD 1 s ? LIMIT j; \
     !SINTERCARD 2 s ? s; !SMOVE s s v; !SUNIONSTORE s s ? s; !SINTERSTORE s s; !SDIFFSTORE s s ? s; HSET k v v v v; \
     !HRANDFIELD k ? j ? WITHVALUES; DEL s",
    "!ZADD k j v j v j v; !ZADD LEX 0 v 0 v 0 v; ZMSCORE k v ? v; !ZLEXCOUNT LEX l l; !ZRANGEBYLEX LEX l l ? LIMIT i i; \
     !ZREVRANGEBYLEX LEX l l ? r; !ZREMRANGEBYLEX LEX l l; !ZRANDMEMBER k ? j ? r; !ZMPOP 1 s m ? COUNT j; \
     !ZRANGESTORE s s j j ? r; !ZINTERCARD 1 s ? LIMIT j; !ZUNION 2 s s ? r ? WEIGHTS 2 0.5 ? AGGREGATE m; \
     !ZINTER 1 s ? r; !ZDIFF 2 s ? s; !ZDIFF 1 s ? r; !ZUNIONSTORE s 1 s ? WEIGHTS j; !ZUNION 0 s; \
     !ZINTERSTORE s 2 s s ? WEIGHTS j j ? AGGREGATE m; !ZDIFFSTORE s 1 s ? r",
];
/// The bytes of their values differ between equivalent encodings.
pub(super) const COMPARED_SEPARATELY: &str = "PFADD PFCOUNT PFMERGE DUMP RESTORE";

fn execute(store: &mut Store, request: Vec<Bytes>) -> Frame {
    Frame::of(&store.execute(request), Protocol::Resp2)
}

#[test]
#[ignore = "slow"]
fn sequences_get_the_same_replies() {
    check(generate::sequence(&TEMPLATES), |server, steps| {
        compare(server, Protocol::Resp2, &steps)?;
        compare(server, Protocol::Resp3, &steps)
    });
}

#[test]
#[ignore = "slow"]
fn hyperloglogs_count_alike_and_move_in_both_directions() {
    check((select(&[0, 1, 20, 300, 2_500][..]), "[a-z]{0,20}"), |server, (count, prefix)| {
        let mut store = Store::default();
        let add = request("PFADD", b"k", (0..count).map(|i| format!("{prefix}{i}").into()));
        server.run("FLUSHALL");
        for request in
            [add.clone(), words("PFCOUNT k"), words("PFMERGE k k"), add, words("PFCOUNT k k")]
        {
            prop_assert_eq!(
                execute(&mut store, request.clone()),
                server.pipeline(&[request]).remove(0)
            );
            let theirs = server.run("GET k").text;
            let own = execute(&mut store, words("GET k")).text;
            store.execute(self::request("SET", b"k", [theirs]));
            server.pipeline(&[self::request("SET", b"k", [own])]);
        }
        Ok(())
    });
}

#[test]
fn payloads_are_restored_in_both_directions() {
    let number =
        || (any::<i64>(), 0..64_u32).prop_map(|(number, shift)| (number >> shift).to_string());
    let long = select(&[63, 64, 125, 126, 4_095, 4_096, 16_377, 16_378, 16_379][..])
        .prop_map(|len| "x".repeat(len));
    let elements =
        prop_oneof![vec(number(), 1..200), vec(prop_oneof![number(), "[ab]{0,40}", long], 1..8)];
    let kinds = [
        ("APPEND", "GET k"),
        ("RPUSH", "LRANGE k 0 -1"),
        ("SADD", "SMEMBERS k"),
        ("HSET", "HMGET k 0 1 7"),
        ("ZADD", "ZRANGE k 0 -1 WITHSCORES"),
    ];
    check((select(kinds.to_vec()), elements), |server, ((write, read), elements)| {
        let writes = elements.into_iter().enumerate().map(|(i, element)| {
            let first = matches!(write, "HSET" | "ZADD").then(|| (i as f64 / 2.0).to_string());
            request(write, b"k", first.into_iter().chain([element]).map(Bytes::from))
        });
        server.run("FLUSHALL");
        server.pipeline(&writes.collect::<Vec<_>>());
        let mut store = Store::default();
        let sorted = |reply| normalize(&[words(read)], vec![reply]);
        let expected = sorted(server.run(read));
        let restore = |payload: Frame| request("RESTORE k 0", &payload.text, words("REPLACE"));
        prop_assert_eq!(execute(&mut store, restore(server.run("DUMP k"))).text, "OK");
        prop_assert_eq!(&sorted(execute(&mut store, words(read))), &expected);
        prop_assert_eq!(
            server.pipeline(&[restore(execute(&mut store, words("DUMP k")))]).remove(0).text,
            "OK"
        );
        prop_assert_eq!(sorted(server.run(read)), expected);
        Ok(())
    });
}
