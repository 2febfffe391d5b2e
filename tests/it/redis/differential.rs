//! Sends the same pipelines to a cluster and to a real Redis 7.0. `QUORATE_REDIS_CASES` sets the number of cases.
//!
//! The commands on values come from the generator of `quorate-redis`. This test adds those that the listener executes.

#[path = "../../../crates/internal/redis/tests/it/differential/generate.rs"]
mod generate;
#[path = "../../../crates/internal/redis/tests/it/differential/server.rs"]
mod server;

use std::{
    cell::{Cell, RefCell},
    env,
};

use bytes::Bytes;
use proptest::{
    collection::vec,
    prelude::*,
    sample::{Index, select},
    test_runner::{Config, TestRunner},
};
use quorate_tests::{
    Node,
    resp::{Frame, words},
};

use self::{
    generate::{KEYS, Request},
    server::Server,
};
use super::cluster_of;

/// Steps that are inserted into the generated ones. `a` and `b` stand for random keys.
const STEPS: &[&str] = &[
    "RENAME a b",
    "RENAME a b; TYPE b; PEXPIRETIME b; EXISTS a",
    "MOVE a 1",
    "MOVE a 0; MOVE a 16; MOVE a x",
    "COPY a b DB 1 REPLACE; COPY a a DB 0; COPY a b DB 16; COPY a b DB",
    "MULTI; RENAME a b; MOVE b 1; MGET a b; EXEC",
    "WATCH a b; MULTI; APPEND a 1; EXEC",
    "WATCH a; WATCH b; SET b 2; MULTI; DEL a; EXEC",
    "WATCH a; SELECT 1; SET a 3; MULTI; GET a; EXEC",
    "EVAL return{redis.pcall('INCR',KEYS[1]),redis.pcall('RENAME',KEYS[1],KEYS[2])} 2 a b",
    "EVAL return(redis.pcall('APPEND',ARGV[1],'1')) 0 a; GET a",
    "EVAL_RO return(redis.call('MGET',KEYS[1],ARGV[1])) 1 a b",
    "EVAL return(redis.pcall('LMOVE',KEYS[1],ARGV[1],'LEFT','RIGHT')) 1 a b",
    "SET a b; EVAL return(redis.pcall('TYPE',redis.call('GET',KEYS[1]))) 1 a",
    "KEYS *",
    "KEYS ?*",
    "KEYS a",
    "DBSIZE",
    "SCAN 0 COUNT 1000",
    "SCAN 0 COUNT 1000 TYPE string",
    "SCAN x",
    "FLUSHDB",
    "FLUSHDB; RANDOMKEY; SET a 1; RANDOMKEY; RANDOMKEY a",
    "FLUSHDB now",
    "SELECT 0",
    "SELECT 1",
    "SELECT 16",
    "SELECT x",
    "PEXPIREAT a 4102444800000",
    "SET a 1 PXAT 99000000000000",
    "PEXPIRE a 0",
    "WATCH a; MULTI; APPEND a 1; EXEC",
    "WATCH a; SET a 2; MULTI; INCR a; EXEC",
    "WATCH a; SET a 2; UNWATCH; MULTI; INCR a; EXEC",
    "WATCH a; DEL b; MULTI; EXEC",
    "EXEC",
    "DISCARD",
    "MULTI; EXEC",
    "MULTI; PING; UNWATCH; GET a; EXEC",
    "MULTI; SET a 1; GET; EXEC",
    "MULTI; SET a 1; RESET; GET a",
    "MULTI; EVAL return(redis.pcall('INCR',KEYS[1])) 1 a; EVAL return(7) 0; GET a; EXEC",
    "EVAL return(redis.pcall('GET',KEYS[1])) 1 a",
    "EVAL return(redis.pcall('HGETALL',KEYS[1])) 1 a",
    "EVAL return(redis.pcall('RPUSH',KEYS[1],ARGV[1],1.5)) 1 a b",
    "EVAL_RO return(redis.call('TYPE',KEYS[1])) 1 a",
    "EVAL return{KEYS[1],ARGV[1],3.7,true,false,{ok='fine'}} 1 a b",
    "EVAL return(redis.call('SET',KEYS[1],struct.pack('dLc0',1,#ARGV[1],ARGV[1]))) 1 a b; \
     EVAL return{struct.unpack('dLc0',redis.call('GET',KEYS[1]))} 1 a",
    "EVAL return{cmsgpack.pack(KEYS,-300),cmsgpack.unpack(cmsgpack.pack(KEYS))} 2 a b",
    "EVAL return(struct.pack('z')) 0; EVAL return(cmsgpack.pack()) 1 a",
    "EVAL return(1) 2 a",
    "EVAL return(1) -1",
    "SCRIPT LOAD return(8); EVALSHA 0000000000000000000000000000000000000000 0; SCRIPT EXISTS x",
    "PING",
    "PING a",
    "PING a b",
    "ECHO a",
    "AUTH a",
    "HELLO 2",
    "HELLO 3",
    "HELLO 4",
    "CLIENT GETNAME",
    "CLIENT SETNAME a",
    "MULTI; CLIENT SETNAME queued; GET a; EXEC; CLIENT GETNAME",
    "CONFIG GET databases",
    "READONLY; READWRITE; ASKING; CLUSTER INFO; CLUSTER SLOTS",
    "PUBLISH a b; SPUBLISH a b; PUBSUB NUMSUB a b; PUBSUB NUMPAT; PUBSUB CHANNELS",
    "MULTI; PUBLISH a b; SET a 1; EXEC",
    "EVAL return(redis.call('PUBLISH',ARGV[1],'x')) 1 a b",
    "UNSUBSCRIBE; PUNSUBSCRIBE a; SUNSUBSCRIBE",
    "SUBSCRIBE a; PSUBSCRIBE b; SSUBSCRIBE a; PING; PING a; GET a; UNSUBSCRIBE b; PUNSUBSCRIBE; RESET",
    "HELLO 3; SUBSCRIBE a; PUBSUB NUMSUB a b; PUBSUB CHANNELS *; UNSUBSCRIBE",
    "HELLO 3; SSUBSCRIBE a; PUBSUB SHARDNUMSUB a b; PUBSUB SHARDCHANNELS; SUNSUBSCRIBE",
    "RESET",
];

fn step() -> impl Strategy<Value = Vec<Request>> {
    (select(STEPS), select(&KEYS[..]), select(&KEYS[..])).prop_map(|(step, a, b)| {
        let fill = |word: Bytes| match &word[..] {
            b"a" => Bytes::from(a),
            b"b" => Bytes::from(b),
            _ => word,
        };
        step.split("; ").map(|line| words(line).into_iter().map(fill).collect()).collect()
    })
}

/// Whether the reply depends on neither the clock, nor chance, nor the platform. The tests of `quorate-redis` compare the others.
fn is_deterministic(request: &Request) -> bool {
    let names = "EX PX EXAT PXAT SETEX PSETEX EXPIRE PEXPIRE EXPIREAT PEXPIREAT TTL PTTL SPOP";
    let is_listed =
        |word: &Bytes| names.split(' ').any(|it| word.eq_ignore_ascii_case(it.as_ref()));
    !request.iter().any(is_listed)
        && (cfg!(target_arch = "x86_64") || !request[0].ends_with(b"FLOAT"))
}

/// Makes a script call the command, and find its keys. Scripts return sets in any order, and Redis names the script in errors.
fn move_into_script(request: &mut Request) {
    const SCRIPT: &str = "local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err and 'error' or reply";
    let names = "SET MGET MSET DEL RENAME COPY BITOP RPUSH LMOVE LMPOP SMOVE SUNIONSTORE ZADD ZUNIONSTORE ZMPOP";
    if names.split(' ').any(|name| request[0] == name) {
        request.splice(..0, ["EVAL", SCRIPT, "0"].map(Bytes::from));
    }
}

fn requests() -> impl Strategy<Value = Vec<Request>> {
    let generated = prop_oneof![
        generate::sequence(&generate::TEMPLATES),
        generate::sequence(&generate::SEVERAL_KEYS)
    ];
    (generated, vec((any::<Index>(), step()), 0..30)).prop_map(|(mut steps, more)| {
        steps.iter_mut().for_each(|step| step.retain(is_deterministic));
        steps.iter_mut().flatten().step_by(3).for_each(move_into_script);
        for (position, step) in more {
            steps.insert(position.index(steps.len() + 1), step);
        }
        steps.concat()
    })
}

/// Runs the scripts of [`STEPS`] with two different keys. Until a node has seen a script use an undeclared key, later commands can
/// overtake it (`docs/reference/redis.md`).
fn introduce_scripts(node: &Node) {
    let mut redis = node.redis();
    for step in STEPS.iter().filter(|it| it.contains("EVAL")) {
        redis.expect("FLUSHALL", "+OK");
        step.split("; ").for_each(|line| drop(redis.run(line)));
    }
}

/// Removes the order of keys and members, and the server's version and connection id.
fn normalize(requests: &[Request], replies: &mut [Frame]) {
    fn normalize_one(request: &Request, reply: &mut Frame) {
        match (&request[0][..], reply.kind) {
            (b"SMEMBERS" | b"SUNION" | b"SINTER" | b"SDIFF" | b"KEYS", _) => reply.items.sort(),
            (b"SSCAN" | b"SCAN", b'*') => reply.items[1].items.sort(),
            (b"HELLO", b'*' | b'%') => {
                [3, 7].into_iter().for_each(|at| reply.items[at].text.clear())
            }
            _ => {}
        }
    }
    let mut queued = Vec::new();
    for (request, reply) in requests.iter().zip(replies) {
        normalize_one(request, reply);
        match &request[0][..] {
            _ if reply.text == "QUEUED" => queued.push(request),
            b"MULTI" if reply.text == "OK" => queued.clear(),
            b"EXEC" => queued.iter().zip(&mut reply.items).for_each(|(a, b)| normalize_one(a, b)),
            _ => {}
        }
    }
}

#[test]
#[ignore = "slow"]
fn pipelines_get_the_same_replies_as_from_redis_in_both_protocol_versions() {
    let Some(server) = Server::start().map(RefCell::new) else { return };
    let cluster = cluster_of(3).field("redis_allow_flush", true).start();
    cluster.nodes().iter().for_each(introduce_scripts);
    let default_cases = Config::default().cases.div_ceil(16);
    let cases =
        env::var("QUORATE_REDIS_CASES").map_or(default_cases, |cases| cases.parse().unwrap());
    let config =
        Config { cases, max_shrink_iters: 200, failure_persistence: None, ..Config::default() };
    let compared = Cell::new(0);
    let result = TestRunner::new(config).run(&requests(), |requests| {
        for (node, hello) in cluster.nodes().iter().zip(["HELLO 2", "HELLO 3"]) {
            server.borrow_mut().run("RESET");
            let requests = [&["FLUSHALL", hello].map(words), &requests[..]].concat();
            let mut expected = server.borrow_mut().pipeline(&requests);
            let mut actual = node.redis().pipeline(&requests);
            normalize(&requests, &mut expected);
            normalize(&requests, &mut actual);
            for (index, request) in requests.iter().enumerate() {
                prop_assert_eq!(
                    &actual[index],
                    &expected[index],
                    "request {}: {:?}",
                    index,
                    request
                );
            }
            compared.set(compared.get() + requests.len());
        }
        Ok(())
    });
    result.unwrap_or_else(|failure| panic!("{failure}"));
    println!("compared {} replies", compared.get());
}
