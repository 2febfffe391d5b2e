//! Clients that read, write and delete a few hot keys, with and without conditions.
//!
//! Each key must be linearizable: it must behave like a single register on which operations take effect one at a time.
//! `order.rs` checks that.

use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpStream},
    sync::{Mutex, PoisonError, atomic::Ordering},
    thread,
    time::Duration,
};

use quorate_checkers::Random;
use quorate_tests::{Reply, talk};

use crate::{
    clients::{CLIENT_TIMEOUT, CONNECT_TIMEOUT, Clients, TIMEOUT_MS},
    order::{self, Verdict},
};

/// How often the oldest hot key is replaced by a new one. [`KEYS_AT_ONCE`] keys are in use at a time.
const KEY_US: u64 = 1_500_000;
const KEYS_AT_ONCE: u64 = 2;

/// The mean pause between two requests of a client.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(50);

/// The value that stands for an absent key.
pub(crate) const ABSENT: u64 = 0;

/// The operations on each key.
#[derive(Debug, Default)]
pub(crate) struct Registers {
    keys: Mutex<BTreeMap<u64, Register>>,
}

/// The results of the linearizability checks of the hot keys.
#[non_exhaustive]
#[derive(Clone, Debug, Default)]
pub struct HotKeyReport {
    /// The number of operations on keys whose histories are linearizable.
    pub in_order: u64,
    /// The number of operations on keys for which the search was abandoned.
    pub undecided: u64,
    /// A message for each key whose history is not linearizable.
    pub violations: Vec<String>,
    /// The history of each key that is not linearizable, as a table.
    pub tables: Vec<String>,
}

/// What the clients know of one key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Register {
    pub(crate) ops: Vec<Op>,
    /// The value of each version that a response has reported.
    pub(crate) values: BTreeMap<String, u64>,
    /// The version in the most recent response; `None` if the key had no value.
    pub(crate) last: Option<String>,
    pub(crate) writes: u64,
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Op {
    pub(crate) node: usize,
    pub(crate) call: Call,
    pub(crate) outcome: Outcome,
    pub(crate) start_us: u64,
    pub(crate) end_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    /// Writes this value, or deletes the key if it is [`ABSENT`].
    Write(u64),
    /// Writes `value`, or deletes the key, only if the key holds `expects`.
    Swap {
        expects: u64,
        value: u64,
    },
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The operation took effect, and read or wrote this value.
    Done(u64),
    /// The condition failed. The key had this version, or no value if `None`.
    Refused(Option<String>),
    /// The operation may have taken effect, or may still do so.
    Unknown,
    /// The operation had no effect.
    Nothing,
}

impl Registers {
    /// Sends requests one at a time until the clients are stopped.
    pub(crate) fn use_keys(&self, clients: &Clients, mut random: Random) {
        while !clients.stop.load(Ordering::Relaxed) {
            let key = clients.now_us() / KEY_US + random.below(KEYS_AT_ONCE);
            let node = clients.draw_node(&mut random);
            let (call, condition) = self.draw(key, &mut random);
            let outcome = self.ask(clients, node, key, call, condition.as_deref());
            let has_failed = matches!(outcome, Outcome::Unknown | Outcome::Nothing);
            thread::sleep(random.span(if has_failed { PAUSE_AFTER_FAILURE } else { PAUSE }));
        }
    }

    /// Reads all keys again after the faults.
    pub(crate) fn read_all(&self, clients: &Clients, mut random: Random) {
        let keys: Vec<u64> = self.lock().keys().copied().collect();
        for key in keys {
            let node = random.index(clients.nodes.len());
            self.ask(clients, node, key, Call::Read, None);
        }
    }

    /// Checks the history of each key for linearizability.
    pub(crate) fn judge(&self) -> HotKeyReport {
        let mut report = HotKeyReport::default();
        for (key, register) in self.lock().iter() {
            match order::judge(register) {
                Verdict::Linearizable => report.in_order += register.ops.len() as u64,
                Verdict::Open => report.undecided += register.ops.len() as u64,
                Verdict::Violation => {
                    let what = "no order of its operations explains what clients were told";
                    report.violations.push(format!("[order] register-{key}: {what}"));
                    report.tables.push(order::table(*key, register));
                }
            }
        }
        report
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Register>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Draws the next operation, with its precondition header if it is conditional.
    fn draw(&self, key: u64, random: &mut Random) -> (Call, Option<String>) {
        let mut keys = self.lock();
        let register = keys.entry(key).or_default();
        if random.chance(0.35) {
            return (Call::Read, None);
        }
        let value = if random.chance(0.2) {
            ABSENT
        } else {
            register.writes += 1;
            register.writes
        };
        if random.chance(0.25) {
            return (Call::Write(value), None);
        }
        let last = register.last.as_ref();
        let (expects, condition) = match last.and_then(|it| Some((it, *register.values.get(it)?))) {
            Some((version, expects)) => (expects, format!("If-Match: \"{version}\"\r\n")),
            None => (ABSENT, "If-None-Match: *\r\n".to_owned()),
        };
        (Call::Swap { expects, value }, Some(condition))
    }

    fn ask(
        &self,
        clients: &Clients,
        node: usize,
        key: u64,
        call: Call,
        condition: Option<&str>,
    ) -> Outcome {
        let addr = clients.nodes[node].1;
        let message = message(addr, key, call, condition.unwrap_or_default());
        let start_us = clients.now_us();
        let stream = TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT).and_then(|stream| {
            stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
            stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
            Ok(stream)
        });
        let reply = stream.map(|stream| talk(stream, &message).ok());
        let end_us = clients.now_us();
        let mut keys = self.lock();
        let register = keys.entry(key).or_default();
        let outcome = match reply {
            Err(_) => Outcome::Nothing,
            Ok(None) => lost(call),
            Ok(Some(reply)) => register.learn(call, &reply),
        };
        register.ops.push(Op { node, call, outcome: outcome.clone(), start_us, end_us });
        outcome
    }
}

impl Register {
    /// The value of a version, if a response has reported it.
    pub(crate) fn value_of(&self, version: &str) -> Option<u64> {
        self.values.get(version).copied()
    }

    fn learn(&mut self, call: Call, reply: &Reply) -> Outcome {
        let version = Some(reply.header("quorate-version")).filter(|version| !version.is_empty());
        let outcome = match (call, reply.status) {
            (Call::Read, 200) => Outcome::Done(reply.text().parse().unwrap_or(u64::MAX)),
            (Call::Read, 404) => Outcome::Done(ABSENT),
            (Call::Write(value) | Call::Swap { value, .. }, 204) => Outcome::Done(value),
            (Call::Swap { .. }, 412) => {
                let current = reply.json()["current"].as_str().map(str::to_owned);
                self.last.clone_from(&current);
                return Outcome::Refused(current);
            }
            (Call::Write(value) | Call::Swap { value, .. }, 503 | 504) => {
                let problem = reply.json();
                if let Some(version) = problem["version"].as_str() {
                    self.values.insert(version.to_owned(), value);
                }
                return match problem["outcome"].as_str() {
                    Some("rejected") => Outcome::Nothing,
                    _ => Outcome::Unknown,
                };
            }
            _ => return lost(call),
        };
        if let Outcome::Done(value) = outcome {
            self.last = version.filter(|_| value != ABSENT).map(str::to_owned);
            self.values.extend(self.last.clone().map(|version| (version, value)));
        }
        outcome
    }
}

/// The outcome of a request that got no usable response.
fn lost(call: Call) -> Outcome {
    if call == Call::Read { Outcome::Nothing } else { Outcome::Unknown }
}

fn message(addr: SocketAddr, key: u64, call: Call, condition: &str) -> Vec<u8> {
    let (method, body) = match call {
        Call::Read => ("GET", String::new()),
        Call::Write(ABSENT) | Call::Swap { value: ABSENT, .. } => ("DELETE", String::new()),
        Call::Write(value) | Call::Swap { value, .. } => ("PUT", value.to_string()),
    };
    let len = body.len();
    format!(
        "{method} /kv/register-{key}?consistency=atomic&timeout_ms={TIMEOUT_MS} HTTP/1.1\r\n\
         Host: {addr}\r\nConnection: close\r\n{condition}Content-Length: {len}\r\n\r\n{body}"
    )
    .into_bytes()
}
