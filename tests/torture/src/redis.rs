//! Redis commands and atomic HTTP requests on the same hot keys, under faults and a layout change.
//!
//! Other clients send requests on several keys at the same time (`groups.rs`).

mod groups;
mod model;

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpStream},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use quorate_checkers::Random;
use quorate_record::NodeId;
use quorate_tests::{Cluster, eventually, now, request, resp::Connection, talk};

use self::{
    groups::{CLIENTS_PER_GROUP, Groups},
    model::{Call, Op, Reply},
};
use crate::{
    HotKeyReport, Kind,
    nemesis::Nemesis,
    network::Network,
    order::Verdict,
    run::{NODES, StopOnDrop, TICK},
    stores::{OWNERS, Placement, Scope, VNODES},
};

const CLIENTS_PER_KEY: u64 = 4;

/// The oldest key in use is replaced after this many operations. This keeps each search short.
const OPERATIONS_PER_KEY: u64 = 100;

const NODE_TIMEOUT_MS: u64 = 800;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The mean pause after a failure, and between operations once there are enough of them.
const PAUSE: Duration = Duration::from_millis(20);

const MIN_FAULT_DURATION: Duration = Duration::from_secs(8);
/// The faults end after this time for each required operation. On a slow machine, they could prevent all progress.
const FAULTS_PER_OPERATION: Duration = Duration::from_millis(300);
const LAYOUT_TIMEOUT: Duration = Duration::from_mins(2);

const DELETE_IF: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

/// The operations of a run with Redis clients.
#[derive(Debug)]
pub struct RedisHistory {
    keys: BTreeMap<u64, Vec<Op>>,
    groups: Groups,
    /// The number of faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// The nodes that exited unexpectedly or did not start.
    pub crashes: Vec<String>,
}

/// The shared state of the clients.
struct Workload {
    /// The HTTP address and the Redis address of each node.
    addrs: Vec<(SocketAddr, SocketAddr)>,
    /// The number of keys that are in use at a time.
    hot_keys: u64,
    start: Instant,
    stop: AtomicBool,
    /// The number of the next operation, which selects its key and its value.
    next: AtomicU64,
    succeeded: AtomicU64,
    keys: Mutex<BTreeMap<u64, Vec<Op>>>,
}

impl RedisHistory {
    /// Runs clients against five nodes under kills, pauses and partitions, until `operations` on single keys have
    /// succeeded, and a quarter as many on groups of keys. One node is removed from the layout on the way.
    ///
    /// # Panics
    /// If the cluster does not start, or if after the faults the layout change does not complete or a group is unreadable.
    #[must_use]
    pub fn record(operations: u64, seed: u64) -> Self {
        let builder = Cluster::of(NODES).redis().field("n", OWNERS).field("vnodes", VNODES);
        let builder = builder.field("timeout_ms", NODE_TIMEOUT_MS);
        let (mut cluster, network) = Network::lay_out(&builder, NODES, false);
        cluster.start_all();
        let ids = cluster.nodes().iter().map(|it| NodeId::new(it.id()).expect("nodes have ids"));
        let placement = Placement::new(ids);
        let workload = Workload {
            addrs: cluster.nodes().iter().map(|node| (node.addr(), node.redis_addr())).collect(),
            // Clients spend most of their time waiting for faulty nodes, so a long run needs more of them.
            hot_keys: (operations / 1_000).clamp(2, 12),
            start: now(),
            stop: AtomicBool::new(false),
            next: AtomicU64::new(0),
            succeeded: AtomicU64::new(0),
            keys: Mutex::default(),
        };
        let addrs = workload.addrs.iter().map(|&(_, redis)| redis).collect();
        let groups = Groups::new(addrs, workload.hot_keys, operations / 4);
        let epoch = cluster.node("n1").json("/admin/layout")["epoch"].as_u64().expect("a number");
        let plan = Kind::Short.plan();
        let random = Random::stream(seed, "nemesis");
        let mut nemesis =
            Nemesis::new(&mut cluster, &network, &placement, Scope::All, plan, random);
        thread::scope(|scope| {
            let _stop = StopOnDrop(&workload.stop);
            let workload = &workload;
            for client in 0..CLIENTS_PER_KEY * workload.hot_keys {
                let random = Random::stream(seed, &format!("client {client}"));
                scope.spawn(move || workload.run_client(operations, random));
            }
            for client in 0..CLIENTS_PER_GROUP * workload.hot_keys {
                let groups = &groups;
                let random = Random::stream(seed, &format!("group client {client}"));
                scope.spawn(move || groups.run_client(&workload.stop, random));
            }
            let change = scope.spawn(move || workload.remove_node(epoch, operations / 2));
            let has_enough = || workload.has_succeeded(operations) && groups.has_enough_replies();
            let max_duration = MIN_FAULT_DURATION + FAULTS_PER_OPERATION.mul_f64(operations as f64);
            while now()
                < workload.start + if has_enough() { MIN_FAULT_DURATION } else { max_duration }
            {
                nemesis.act();
                thread::sleep(TICK);
            }
            nemesis.end_all_faults();
            eventually("enough requests succeed", LAYOUT_TIMEOUT, has_enough);
            eventually("the layout change completes", LAYOUT_TIMEOUT, || change.is_finished());
        });
        groups.audit_all(NODES - 1);
        let report = nemesis.into_report(workload.start);
        let keys = std::mem::take(&mut *workload.lock());
        Self { keys, groups, faults: report.counts, crashes: report.violations }
    }

    /// Checks the history of each key for linearizability.
    #[must_use]
    pub fn judge(&self) -> HotKeyReport {
        let mut report = HotKeyReport::default();
        for (key, ops) in &self.keys {
            match model::judge(ops) {
                Verdict::Linearizable => report.in_order += ops.len() as u64,
                Verdict::Open => report.undecided += ops.len() as u64,
                Verdict::Violation => {
                    report.violations.push(format!("hot-{key} is not linearizable"));
                    report
                        .tables
                        .push(ops.iter().map(|op| format!("hot-{key} {op:?}\n")).collect());
                }
            }
        }
        report
    }

    /// Checks the history of each group of keys for strict serializability.
    #[must_use]
    pub fn judge_groups(&self) -> HotKeyReport {
        self.groups.judge()
    }

    /// The number of operations with an unknown outcome.
    #[must_use]
    pub fn unknown(&self) -> usize {
        self.keys.values().flatten().filter(|op| op.reply.is_none()).count() + self.groups.unknown()
    }

    /// Returns a history in which one increment has returned a wrong number, to show that [`judge`](Self::judge) rejects it.
    ///
    /// # Panics
    /// If every key has operations with an unknown outcome, or no increment.
    #[must_use]
    pub fn corrupted(mut self) -> Self {
        self.keys.retain(|_, ops| ops.iter().all(|op| op.reply.is_some()));
        let number =
            self.keys.values_mut().flatten().find_map(|op| match (op.call, &mut op.reply) {
                (Call::Incr, Some(Reply::Number(number))) => Some(number),
                _ => None,
            });
        *number.expect("an increment has succeeded") += 500;
        self
    }
}

impl Workload {
    fn run_client(&self, operations: u64, mut random: Random) {
        let mut connections: Vec<_> = self.addrs.iter().map(|_| None).collect();
        let mut node = random.index(NODES);
        while !self.stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let key = number / OPERATIONS_PER_KEY + random.below(self.hot_keys);
            let call = self.draw(key, number, &mut random);
            let (http, redis) = self.addrs[node];
            let name = format!("hot-{key}");
            let start_us = self.now_us();
            let outcome = match http_request(call, &name).filter(|_| random.chance(0.4)) {
                Some(message) => send_http(http, call, &message),
                None => send_redis(&mut connections[node], redis, call, &name),
            };
            let end_us = self.now_us();
            let has_succeeded = matches!(outcome, Outcome::Replied(_));
            let reply = match outcome {
                Outcome::Replied(reply) => Some(Some(reply)),
                Outcome::Unknown if !matches!(call, Call::Get | Call::HGet) => Some(None),
                Outcome::Unknown | Outcome::NoEffect => None,
            };
            // Each unknown outcome can double the search, so the key gets no further operations.
            if matches!(reply, Some(None)) {
                self.next.fetch_max((key + 1) * OPERATIONS_PER_KEY, Ordering::Relaxed);
            }
            let op = reply.map(|reply| Op { node, call, reply, start_us, end_us });
            self.lock().entry(key).or_default().extend(op);
            self.succeeded.fetch_add(has_succeeded.into(), Ordering::Relaxed);
            if !has_succeeded || self.has_succeeded(operations) {
                thread::sleep(random.span(PAUSE));
            }
            // If clients changed nodes after every operation, they would all soon wait for a paused one.
            if !has_succeeded || random.chance(0.01) {
                node = random.index(NODES);
            }
        }
    }

    fn draw(&self, key: u64, number: u64, random: &mut Random) -> Call {
        // Each written value is unique, and increments never reach another one.
        let value = 1_000 * i64::try_from(number + 1).expect("the number is small");
        let latest = self.lock().get(&key).and_then(|ops| ops.iter().rev().find_map(Op::value));
        match random.below(20) {
            0..4 => Call::Get,
            4..7 => Call::Set(value),
            7..9 => Call::SetNx(value),
            9..13 => Call::Incr,
            13..15 => Call::Del,
            15..17 => Call::HSet(value),
            17 => Call::HGet,
            _ => Call::DeleteIf(latest.unwrap_or(value)),
        }
    }

    /// Removes the last node from the layout after `operations`, and waits until the change is complete.
    fn remove_node(&self, epoch: u64, operations: u64) {
        let path = format!("/admin/layout?epoch={epoch}&remove=n{NODES}");
        for (addr, _) in self.addrs[..NODES - 1].iter().cycle() {
            thread::sleep(4 * TICK);
            if self.stop.load(Ordering::Relaxed) {
                return;
            }
            let page =
                self.has_succeeded(operations).then(|| request(*addr, "GET", "/admin/layout", b""));
            let Some(page) = page.and_then(Result::ok).filter(|it| it.status == 200) else {
                continue;
            };
            let layout = page.json();
            if layout["epoch"] == epoch {
                let _ = request(*addr, "POST", &path, b""); // a fault may prevent the vote
            } else if layout["state"] == "settled" {
                return;
            }
        }
    }

    fn has_succeeded(&self, operations: u64) -> bool {
        self.succeeded.load(Ordering::Relaxed) >= operations
    }

    fn now_us(&self) -> u64 {
        u64::try_from((now() - self.start).as_micros()).unwrap_or(u64::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Op>>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

enum Outcome {
    Replied(Reply),
    /// The operation may have taken effect, or may still do so.
    Unknown,
    NoEffect,
}

fn send_redis(open: &mut Option<Connection>, addr: SocketAddr, call: Call, key: &str) -> Outcome {
    let Ok(mut connection) = open.take().map_or_else(|| Connection::open(addr, CLIENT_TIMEOUT), Ok)
    else {
        return Outcome::NoEffect;
    };
    let line = match call {
        Call::Get => format!("GET|{key}"),
        Call::Set(value) => format!("SET|{key}|{value}"),
        Call::SetNx(value) => format!("SET|{key}|{value}|NX"),
        Call::Incr => format!("INCR|{key}"),
        Call::Del => format!("DEL|{key}"),
        Call::HSet(value) => format!("HSET|{key}|field|{value}"),
        Call::HGet => format!("HGET|{key}|field"),
        Call::DeleteIf(value) => format!("EVAL|{DELETE_IF}|1|{key}|{value}"),
    };
    let Ok(frame) = connection.try_call(&line.split('|').collect::<Vec<_>>()) else {
        return Outcome::Unknown;
    };
    *open = Some(connection);
    Outcome::Replied(match (frame.kind, frame.code()) {
        _ if frame.is_retryable() => return Outcome::NoEffect,
        (_, "INDETERMINATE") => return Outcome::Unknown,
        (_, "WRONGTYPE") => Reply::WrongType,
        (b'N', _) => Reply::Null,
        (b'+', _) => Reply::Ok,
        _ => Reply::number(&frame.text),
    })
}

/// The HTTP request with the same effect and result as `call`, if there is one.
fn http_request(call: Call, key: &str) -> Option<String> {
    let (method, query, header, body) = match call {
        Call::Get => ("GET", "", "", String::new()),
        Call::Set(value) => ("PUT", "", "", value.to_string()),
        Call::SetNx(value) => ("PUT", "", "If-None-Match: *\r\n", value.to_string()),
        Call::Incr => ("POST", "&add=1", "", String::new()),
        Call::Del => ("DELETE", "", "If-Match: *\r\n", String::new()),
        Call::HSet(_) | Call::HGet | Call::DeleteIf(_) => return None,
    };
    let len = body.len();
    Some(format!(
        "{method} /kv/{key}?consistency=atomic{query} HTTP/1.1\r\nHost: localhost\r\n\
         Connection: close\r\n{header}Content-Length: {len}\r\n\r\n{body}"
    ))
}

fn send_http(addr: SocketAddr, call: Call, message: &str) -> Outcome {
    let stream = TcpStream::connect_timeout(&addr, CLIENT_TIMEOUT)
        .and_then(|stream| stream.set_read_timeout(Some(CLIENT_TIMEOUT)).map(|()| stream));
    let Ok(stream) = stream else { return Outcome::NoEffect };
    let Ok(response) = talk(stream, message.as_bytes()) else { return Outcome::Unknown };
    Outcome::Replied(match (call, response.status) {
        (_, 421) => return Outcome::NoEffect,
        (_, 500..) if response.json()["outcome"] == "rejected" => return Outcome::NoEffect,
        (_, 500..) => return Outcome::Unknown,
        (Call::Get, 200) if response.header("content-type").ends_with("hash") => Reply::WrongType,
        (Call::Incr, 409) => Reply::WrongType,
        (Call::Get | Call::Incr, 200) => Reply::number(response.body.trim_ascii()),
        (Call::Get, 404) | (Call::SetNx(_), 412) => Reply::Null,
        (Call::Del, 204) => Reply::Number(1),
        (Call::Del, 412) => Reply::Number(0),
        (_, 204) => Reply::Ok,
        _ => Reply::Unexpected(response.text()),
    })
}
