//! Commands and transactions with several keys, as one atomic step.

use proptest::prelude::*;
use quorate_redis::Protocol;

use super::{check, compare_with, generate, request};
use crate::{
    frame::{Frame, words},
    store::Store,
};

/// This needs a second database.
pub(super) const COMPARED_IN_A_CLUSTER: &str = "MOVE";

/// These are compared inside transactions, where they do not wait.
pub(super) const BLOCKING: [&str; 2] = [
    "RPUSH x v v; !BLPOP x ? x 0; !BRPOP x x j; !BLPOP x f; !BRPOPLPUSH x x f; !BLMOVE x x d d j; \
     !BLMPOP j 2 x x d ? COUNT j; !BLMPOP f j x LEFT; DEL x",
    "!ZADD x j v j v; !BZPOPMIN x x j; !BZPOPMAX x f; !BZMPOP 0 2 x x m ? COUNT j; !BZMPOP f j x m; DEL x",
];

fn store() -> Store {
    let mut store = Store::default();
    store.has_transactions = true;
    store
}

#[test]
#[ignore = "slow"]
fn commands_with_several_keys_get_the_same_replies() {
    check(generate::sequence(&generate::SEVERAL_KEYS), |server, steps| {
        compare_with(&store(), server, Protocol::Resp2, &steps)?;
        compare_with(&store(), server, Protocol::Resp3, &steps)
    });
}

#[test]
#[ignore = "slow"]
fn commands_with_one_key_get_the_same_replies_in_a_transaction() {
    check(generate::sequence(&generate::TEMPLATES), |server, steps| {
        compare_with(&store(), server, Protocol::Resp3, &steps)
    });
}

#[test]
#[ignore = "slow"]
fn blocking_commands_get_the_same_replies_in_a_transaction() {
    check(generate::sequence(&BLOCKING), |server, mut steps| {
        for step in steps.iter_mut().filter(|it| it.len() == 1) {
            *step = vec![words("MULTI"), step.remove(0), words("EXEC")];
        }
        compare_with(&store(), server, Protocol::Resp2, &steps)?;
        compare_with(&store(), server, Protocol::Resp3, &steps)
    });
}

#[test]
#[ignore = "slow"]
fn hyperloglogs_are_merged_alike() {
    check((0..400_u32, 0..400_u32, 0..400_u32), |server, (first, second, shift)| {
        let add = |key, range: std::ops::Range<u32>| {
            request("PFADD", key, range.map(|it| it.to_string().into()))
        };
        let lines = "PFCOUNT a b c; PEXPIREAT b 4102444800000; PFMERGE b a c; PFCOUNT b; PEXPIRETIME b; SET c text; \
                     PFCOUNT a c; PFMERGE d c; PFMERGE e; PFCOUNT e d";
        let requests: Vec<_> = [add(b"a", 0..first), add(b"b", shift..shift + second)]
            .into_iter()
            .chain(lines.split("; ").map(words))
            .collect();
        server.run("FLUSHALL");
        let mut store = store();
        let own = requests.iter().map(|it| Frame::of(&store.execute(it.clone()), Protocol::Resp2));
        prop_assert_eq!(own.collect::<Vec<_>>(), server.pipeline(&requests));
        Ok(())
    });
}
