//! Compares this crate with a real Redis 7.0. `QUORATE_REDIS_CASES` sets the number of cases per test.

mod generate;
mod one_key;
mod random;
mod server;
mod several_keys;
mod streams;

use std::{
    cell::{Cell, RefCell},
    env,
};

use bytes::Bytes;
use proptest::{
    collection::vec,
    prelude::*,
    sample::select,
    test_runner::{Config, TestCaseResult, TestRunner},
};
use quorate_redis::{CommandSpec, Family, Glob, Protocol, RequestLimits, RequestParser};

use self::{
    generate::{KEYS, Request, TEMPLATES},
    server::Server,
};
use crate::{
    frame::{Frame, words},
    store::Store,
};

const MAX_EXPIRY_MS: i64 = (1 << 48) - 1;

/// Redis adds with the platform's `long double`, and this crate emulates that of x86.
const HAS_SAME_FLOATS: bool = cfg!(target_arch = "x86_64");

/// Checks a property against a new server.
fn check<S: Strategy>(strategy: S, test: impl Fn(&mut Server, S::Value) -> TestCaseResult) {
    let Some(server) = Server::start().map(RefCell::new) else { return };
    let cases = env::var("QUORATE_REDIS_CASES")
        .map_or(Config::default().cases, |cases| cases.parse().unwrap());
    let mut runner =
        TestRunner::new(Config { cases, failure_persistence: None, ..Config::default() });
    if let Err(failure) = runner.run(&strategy, |value| test(&mut server.borrow_mut(), value)) {
        panic!("{failure}");
    }
}

fn request(name: &str, key: &[u8], rest: impl IntoIterator<Item = Bytes>) -> Request {
    words(name).into_iter().chain([Bytes::copy_from_slice(key)]).chain(rest).collect()
}

/// Removes what Redis leaves unspecified: the order of a set, and which of its members a random command picks.
fn normalize(requests: &[Request], mut replies: Vec<Frame>) -> Vec<Frame> {
    fn normalize_one(request: &Request, reply: &mut Frame, previous: &mut Option<Frame>) {
        match (&request[0][..], reply.kind) {
            (b"SMEMBERS" | b"SUNION" | b"SINTER" | b"SDIFF", _) => reply.items.sort(),
            (b"SSCAN", b'*') => reply.items[1].items.sort(),
            _ => previous.iter().for_each(|listing| random::normalize(request, reply, listing)),
        }
        *previous = Some(reply.clone());
    }
    let mut queued = Vec::new();
    let mut previous = None;
    for (request, reply) in requests.iter().zip(&mut replies) {
        normalize_one(request, reply, &mut previous);
        if reply.text == "QUEUED" {
            queued.push(request);
        } else if request[0] == "EXEC" {
            for (request, reply) in queued.iter().zip(&mut reply.items) {
                normalize_one(request, reply, &mut previous);
            }
        }
    }
    replies
}

/// Whether a step scans a hash with a value of more than 64 bytes, as `HINCRBYFLOAT` can make. With its default settings, Redis then
/// uses the cursor and an unspecified order, and so does the crate. The server of these tests does not.
fn scans_hash_in_steps(step: &[Request], store: &Store) -> bool {
    let mut keys = step.iter().filter(|it| it[0] == "HSCAN").filter_map(|it| it.get(1));
    keys.any(|key| {
        let values = store.clone().execute(request("HVALS", key, []));
        Frame::of(&values, Protocol::Resp2).items.iter().any(|it| it.text.len() > 64)
    })
}

struct Mismatch {
    description: String,
    /// Redis's clock has ticked during the step, so its commands may have seen different times.
    may_be_timing: bool,
}

/// The two sides of a comparison, which hold the same data between steps.
struct Pair<'a> {
    server: &'a mut Server,
    store: Store,
    protocol: Protocol,
}

impl Pair<'_> {
    /// Compares the replies to a step, the expiry times after it, and whether `WATCH` sees a change.
    fn step(&mut self, step: &[Request]) -> Result<(), Mismatch> {
        let is_transaction = step.len() > 1;
        let step = random::with_listings(step);
        let mut requests = step.clone();
        let last = step.len() - 1;
        requests.extend(KEYS.map(|key| request("PEXPIRETIME", key, [])));
        let before = [request("WATCH LEX", KEYS[0], KEYS.map(Bytes::from)), words("TIME")];
        let after = ["TIME", "MULTI", "EXEC"].map(words);
        let replies = self.server.pipeline(&[&before[..], &requests, &after].concat());
        let (replies, [end, _, exec]) = replies.split_last_chunk().unwrap();
        let [start_ms, end_ms] = [&replies[1], end].map(|time| {
            (time.items[0].integer() * 1000 + time.items[1].integer() / 1000).unsigned_abs()
        });
        let replies = &replies[before.len()..];
        let redis_has_written = exec.text != "0";

        let mut expected = normalize(&requests, replies.to_vec());
        for expiry in expected[step.len()..].iter_mut().filter(|it| it.integer() > MAX_EXPIRY_MS) {
            expiry.text = MAX_EXPIRY_MS.to_string().into();
        }
        let mut description = String::new();
        for now_ms in start_ms..=end_ms {
            let mut store = self.store.clone();
            store.now_ms = now_ms;
            store.seed = now_ms;
            store.writes = 0;
            let execute = |it: &Request| Frame::of(&store.execute(it.clone()), self.protocol);
            let own: Vec<_> = requests.iter().map(execute).collect();
            let actual = normalize(&requests, own.clone());
            let has_written = store.writes > 0;
            let is_equal = actual == expected || scans_hash_in_steps(&step, &store);
            // The `EXEC` or `DISCARD` of a transaction has ended the watch.
            if is_equal && (is_transaction || has_written == redis_has_written) {
                self.store = store;
                self.align_popped(&step[last], &replies[last], &own[last]);
                self.align_expiry(&replies[step.len()..]);
                return Ok(());
            }
            description = format!(
                "{step:?}\n  Redis: {expected:?}, written: {redis_has_written}\n  \
                 crate: {actual:?}, written: {has_written}\n"
            );
        }
        Err(Mismatch { description, may_be_timing: start_ms != end_ms })
    }

    /// After `SPOP`, makes Redis lack the members that the crate has picked, instead of its own.
    fn align_popped(&mut self, spop: &Request, theirs: &Frame, own: &Frame) {
        let [theirs, own] = [theirs, own].map(|reply| match reply.kind {
            b'$' => vec![reply.text.clone()],
            _ => reply.items.iter().map(|item| item.text.clone()).collect(),
        });
        if spop[0] == "SPOP" && !own.is_empty() {
            let count = own.len();
            let requests = [request("SADD", &spop[1], theirs), request("SREM", &spop[1], own)];
            assert_eq!(self.server.pipeline(&requests)[1].text, count.to_string());
        }
    }

    /// Clamps distant expiry times in Redis too, and deletes keys that could expire during the test.
    fn align_expiry(&mut self, expiry_times: &[Frame]) {
        for (key, at_ms) in KEYS.into_iter().zip(expiry_times.iter().map(Frame::integer)) {
            if at_ms > MAX_EXPIRY_MS {
                self.server.pipeline(&[request(
                    "PEXPIREAT",
                    key,
                    [MAX_EXPIRY_MS.to_string().into()],
                )]);
            } else if at_ms > 0 && at_ms.unsigned_abs() < self.store.now_ms + 90_000 {
                self.server.pipeline(&[request("DEL", key, [])]);
                self.store.values.remove(key);
            }
        }
    }
}

/// Runs the steps on both sides, starting without keys, and then compares the final values.
fn compare(server: &mut Server, protocol: Protocol, steps: &[Vec<Request>]) -> TestCaseResult {
    compare_with(&Store::default(), server, protocol, steps)
}

/// Compares once with flat collections, and once with tiny pages.
fn compare_with(
    store: &Store,
    server: &mut Server,
    protocol: Protocol,
    steps: &[Vec<Request>],
) -> TestCaseResult {
    let mut paged = store.clone();
    paged.pages = Some(crate::pages::Pages::tiny());
    [store, &paged].into_iter().try_for_each(|it| compare_once(it, server, protocol, steps))
}

fn compare_once(
    store: &Store,
    server: &mut Server,
    protocol: Protocol,
    steps: &[Vec<Request>],
) -> TestCaseResult {
    let reads = [("GET", 0), ("HGETALL", 0), ("SMEMBERS", 0), ("LRANGE", 2), ("ZRANGE", 3)];
    let final_reads = KEYS.map(|key| {
        let rest = |len| words("0 -1 WITHSCORES").into_iter().take(len);
        reads.map(|(name, len)| request(name, key, rest(len))).to_vec()
    });
    let is_comparable = |step: &&Vec<Request>| {
        HAS_SAME_FLOATS || !step.iter().any(|request| request[0].ends_with(b"FLOAT"))
    };
    let mut attempts = 0;
    loop {
        server.run(if protocol == Protocol::Resp3 { "HELLO 3" } else { "HELLO 2" });
        server.run("FLUSHALL");
        let mut pair = Pair { server, store: store.clone(), protocol };
        match steps
            .iter()
            .filter(is_comparable)
            .chain(&final_reads)
            .try_for_each(|it| pair.step(it))
        {
            Ok(()) => return Ok(()),
            Err(mismatch) if mismatch.may_be_timing && attempts < 100 => attempts += 1,
            Err(mismatch) => return Err(TestCaseError::fail(mismatch.description)),
        }
    }
}

#[test]
#[ignore = "slow"]
fn command_sequences_get_the_same_replies_in_both_protocol_versions() {
    let requests = Cell::new(0);
    check(generate::sequence(&TEMPLATES), |server, steps| {
        requests.set(requests.get() + steps.iter().map(Vec::len).sum::<usize>());
        compare(server, Protocol::Resp2, &steps)?;
        compare(server, Protocol::Resp3, &steps)
    });
    println!("compared {} requests in each protocol version", requests.get());
}

#[test]
#[ignore = "slow"]
fn floats_are_parsed_added_and_printed_alike() {
    let number = prop_oneof![
        "-?[0-9]{0,22}\\.?[0-9]{0,22}([eE][+-]?[0-9]{1,2})?",
        "-?[0-9]\\.[0-9]{0,3}e-?(30[78]|32[34]|493[12]|495[01]|[0-9]{1,12})",
        "0[xX][0-9a-fA-F]{0,20}\\.?[0-9a-f]{0,20}(p-?[0-9]{1,5})?",
        "[-+.01expinfa ]{0,6}",
        any::<f64>().prop_map(|number| format!("{number:e}")),
    ];
    check(vec(number, 1..4), |server, numbers| {
        let steps = numbers.iter().flat_map(|number| {
            let templates =
                ["INCRBYFLOAT k {}", "ZINCRBY LEX {} m", "ZCOUNT LEX {} inf", "ZSCAN LEX 0"];
            let fill = |word: &str| Bytes::from(word.replace("{}", number));
            templates.map(|template| vec![template.split(' ').map(fill).collect()])
        });
        compare(server, Protocol::Resp3, &steps.collect::<Vec<_>>())
    });
}

#[test]
fn globs_match_the_same_strings() {
    let text = |alphabet: &'static [u8], len| vec(select(alphabet), 0..len).prop_map(Bytes::from);
    let strategy = (text(b"aab**?[]^-\\", 7), vec(text(b"aaabb[]^-\\", 4), 30));
    check(strategy, |server, (pattern, subjects)| {
        let scan = request("SSCAN k 0 COUNT 1000 MATCH", &pattern, []);
        let replies =
            server.pipeline(&[words("DEL k"), request("SADD", b"k", subjects.clone()), scan]);
        let glob = Glob::new(&pattern).unwrap();
        for subject in subjects {
            let is_match = replies[2].items[1].items.iter().any(|item| item.text == subject);
            prop_assert_eq!(glob.matches(&subject), is_match, "{:?}", subject);
            prop_assert!(!is_match || subject.starts_with(glob.literal_prefix()));
        }
        Ok(())
    });
}

#[test]
fn inline_requests_have_the_same_words() {
    let word = r#"[ax4\\]{0,3}("([ax4 '\t]|\\[x"\\nab'])*"|'([ax "]|\\['nx])*')?"#;
    check(vec(word, 0..4), |server, arguments| {
        let line = format!("RPUSH k first {}\r\n", arguments.join(" \t"));
        let parsed = RequestParser::new(RequestLimits::AUTHENTICATED).parse(&mut line.as_bytes());
        let replies = server.send(format!("DEL k\n{line}LRANGE k 0 -1\n").as_bytes(), 3);
        let expected: Vec<_> = replies[2].items.iter().map(|item| item.text.clone()).collect();
        prop_assert_eq!(&parsed.unwrap().unwrap()[2..], expected);
        Ok(())
    });
}

#[test]
fn the_command_table_agrees_with_redis() {
    let Some(mut server) = Server::start() else { return };
    for spec in CommandSpec::all() {
        let info = server.run(&format!("COMMAND INFO {}", spec.name())).items.remove(0).items;
        assert_eq!(spec.arity(), info[1].integer(), "{spec:?}");
        assert_eq!(spec.key_positions(), [3, 4, 5].map(|index| info[index].integer()), "{spec:?}");
        // Redis decides for each script and subcommand whether it writes.
        let is_write = info[2].items.iter().any(|flag| flag.text == "write");
        assert_eq!(
            spec.is_write(),
            is_write || ["eval", "evalsha", "xgroup"].contains(&spec.name())
        );
    }
}

#[test]
fn the_manual_lists_every_command_of_redis_that_is_absent() {
    let Some(mut server) = Server::start() else { return };
    let manual = include_str!("../../../../../docs/reference/redis.md");
    let section = manual.split("\n## ").find(|it| it.starts_with("Absent commands")).unwrap();
    let cells = section.lines().filter_map(|row| row.split(" | ").nth(1));
    let listed: Vec<_> = cells.flat_map(|cell| cell.split(", ")).collect();
    let commands = server.run("COMMAND LIST").items;
    assert!(!commands.is_empty());
    for command in commands {
        let name = String::from_utf8_lossy(&command.text).to_uppercase();
        let is_subcommand = name.contains('|');
        if !is_subcommand && CommandSpec::find(name.as_bytes()).is_none() {
            assert!(listed.contains(&name.as_str()), "{name} is absent, but not listed");
        }
    }
}

#[test]
fn every_command_of_the_crate_has_a_template() {
    use Family::{Connection, Keyspace, PubSub, Script, Transaction};
    for spec in CommandSpec::all() {
        let is_external =
            matches!(spec.family(), Connection | Keyspace | PubSub | Script | Transaction);
        let mut words = TEMPLATES
            .iter()
            .chain(&one_key::TEMPLATES)
            .chain(&generate::SEVERAL_KEYS)
            .chain(&several_keys::BLOCKING)
            .chain(&streams::TEMPLATES)
            .chain(&[one_key::COMPARED_SEPARATELY, several_keys::COMPARED_IN_A_CLUSTER])
            .flat_map(|family| family.split([' ', '!']));
        // The two stores need different amounts of space.
        let is_comparable = !is_external && spec.name() != "memory";
        assert!(
            !is_comparable || words.any(|word| word.eq_ignore_ascii_case(spec.name())),
            "{spec:?}"
        );
    }
}
