//! How much CPU time do the libraries take, compared with those of Redis?
//!
//! `cargo run --release -p quorate-lua --example speed [FILTER]` needs `redis-server`.

#![expect(clippy::unwrap_used, dead_code, reason = "it shares the helpers of the tests")]

#[path = "../../redis/tests/it/frame.rs"]
mod frame;
#[path = "../../redis/tests/it/differential/server.rs"]
mod server;

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use quorate_lua::{Luau, ScriptLimits};
use quorate_redis::{Command, Environment, Operation, Reply};
use rustix::time::{ClockId, clock_gettime};

use self::server::Server;

const ITERATIONS: u32 = 20_000;
/// The fastest run counts.
const RUNS: u32 = 7;
const SETUP: &str = "local text, list, out = 'user:12345:name', {1, 2, 3, 4, 5}, {}
    local job = {id = 12345, name = 'mail', delay = 0.25, tags = {'a', 'b'}}
    local packed, json, msgpack = struct.pack('Bc0I', #text, text, 1), cjson.encode(job), cmsgpack.pack(job)
    local long, call, k = text:rep(10), redis.call, KEYS[1]
    call('DEL', k)
    local function identity(x) return x end";

/// Each is the body of a loop over `i`. The script returns `out`.
const CASES: &[&str] = &[
    "local x = i + 1",
    "identity(i)",
    "struct.unpack('Bc0I', packed)",
    "struct.pack('Bc0I', 15, text, i)",
    "cjson.decode(json)",
    "cjson.encode(job)",
    "cmsgpack.unpack(msgpack)",
    "cmsgpack.pack(job)",
    "cmsgpack.pack(list)",
    "bit.band(i, 255)",
    "bit.bxor(i, 1, 2)",
    "bit.lshift(i, 3)",
    "bit.tohex(i)",
    "math.floor(i)",
    "math.max(i, 5)",
    "math.max(i, 1, 2, 3)",
    "math.random(9)",
    "tostring(i)",
    "select(2, i, i)",
    "unpack(list)",
    "pcall(identity, i)",
    "text:sub(6)",
    "text:byte(1, 4)",
    "string.char(65, 66, 67)",
    "text:find(':')",
    "long:find('%s')",
    "text:match(':(%d+)')",
    "text:gsub(':', '/')",
    "string.format('%s:%d', text, i)",
    "table.concat(job.tags, ',')",
    "table.insert(list, i) table.remove(list)",
    "table.sort(list)",
    "redis.sha1hex(text)",
    "call('INCR', k)",
    "call('APPEND', k, text)",
    "call('SETBIT', k, i * 100, 1)",
    "call('PFADD', k, i)",
    "call('RPUSH', k, i) call('LRANGE', k, 0, 9)",
    "call('LPUSH', k, i) call('LTRIM', k, 0, 9999)",
    "call('HSET', k, i, 1) call('HDEL', k, i / 2)",
    "call('SADD', k, i, -i) call('SPOP', k)",
    "call('ZADD', k, i, i) call('ZCOUNT', k, 0, i)",
    "call('SADD', k, i) call('PEXPIRE', k, 1e6)",
    "out[i] = {i, text}",
];

fn main() {
    let filter = std::env::args().nth(1).unwrap_or_default();
    let mut server = Server::start().expect("redis-server is needed");
    let limits = ScriptLimits { time: Duration::MAX, ..ScriptLimits::default() };
    println!("{:46} Luau ns  Redis ns  ratio", "");
    for case in CASES.iter().filter(|it| it.contains(&filter)) {
        let body = Bytes::from(format!("{SETUP} for i = 1, {ITERATIONS} do {case} end return out"));
        let eval = ["EVAL".into(), body, "1".into(), "k".into()];
        // The two take turns, because the speed of a shared machine varies.
        let mut own = f64::MAX;
        let mut redis = f64::MAX;
        for _ in 0..RUNS {
            own = own.min(own_seconds(&Luau::new(limits), &eval));
            redis = redis.min(redis_seconds(&mut server, &eval));
        }
        let [own, redis] = [own, redis].map(|seconds| seconds * 1e9 / f64::from(ITERATIONS));
        println!("{case:46} {own:7.0} {redis:9.0} {:6.1}", own / redis);
    }
}

fn own_seconds(engine: &Luau, eval: &[Bytes]) -> f64 {
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let operation = Operation::new("k".into(), vec![Command::new(eval.to_vec()).unwrap()]).unwrap();
    let mut environment = Environment::new(0, 0);
    environment.scripts = Some(engine);
    let start = cpu_time();
    let replies = operation.apply(None, &environment).unwrap().replies;
    assert_matches!(replies[..], [Reply::Array(_)], "{replies:?}");
    (cpu_time() - start).as_secs_f64()
}

fn redis_seconds(server: &mut Server, eval: &[Bytes]) -> f64 {
    let info = || vec!["INFO".into(), "cpu".into()];
    let replies = server.pipeline(&[info(), eval.to_vec(), info()]);
    let seconds = |info: &[u8]| -> f64 {
        let fields = str::from_utf8(info).unwrap().lines().filter_map(|it| it.split_once(':'));
        let own = fields.filter(|(name, _)| matches!(*name, "used_cpu_sys" | "used_cpu_user"));
        own.map(|(_, value)| value.parse::<f64>().unwrap()).sum()
    };
    seconds(&replies[2].text) - seconds(&replies[0].text)
}
