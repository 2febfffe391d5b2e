//! Clients that use all nodes concurrently and record the outcomes.

use std::{
    io::{self, ErrorKind},
    net::{SocketAddr, TcpStream},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use quorate_checkers::{Call, OpOutcome, OpRequest, Random};
use quorate_record::{Key, NodeId, Version};
use quorate_tests::{Reply, now, talk};

use crate::{conditions::Conditions, value};

/// The timeout that each request passes to the node, in milliseconds.
pub(crate) const TIMEOUT_MS: u64 = 3_000;

/// How long a client waits on its socket for a response.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(6);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of keys in use at a time. [`NEW_KEYS_A_SECOND`] of them are retired and replaced each second. A retired
/// key is no longer written, so it preserves the result of its last writes for the final checks.
const KEYS_AT_ONCE: u64 = 24;
const NEW_KEYS_A_SECOND: u64 = 3;

/// The shared state of all clients of a run.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) nodes: Vec<(NodeId, SocketAddr)>,
    pub(crate) start: Instant,
    pub(crate) stop: AtomicBool,
    /// Which nodes and links currently work. Clients prefer nodes that are up.
    pub(crate) conditions: Mutex<Conditions>,
    numbers: AtomicU64,
}

/// A request and its outcome.
#[derive(Clone, Debug)]
pub(crate) struct RequestRecord {
    /// The node that received the request.
    pub(crate) node: usize,
    pub(crate) request: OpRequest,
    pub(crate) invoke_us: u64,
    /// The arrival time and outcome of the response; `None` if there was no response.
    pub(crate) answer: Option<(u64, OpOutcome)>,
    /// Why the request failed; empty if it succeeded.
    pub(crate) reason: String,
}

/// The consistency mode of all requests for a key. It is determined by the key's number modulo 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    /// Plain requests with strict quorums.
    Strict,
    /// Plain requests with strict and sloppy quorums at random.
    Mixed,
    /// `consistency=atomic`.
    Atomic,
}

impl Family {
    fn of(number: u64) -> Self {
        match number % 3 {
            0 => Self::Strict,
            1 => Self::Mixed,
            _ => Self::Atomic,
        }
    }

    /// The key with this number.
    fn key(self, number: u64) -> Key {
        let name = match self {
            Self::Strict => "strict",
            Self::Mixed => "mixed",
            Self::Atomic => "atomic",
        };
        Key::new(format!("{name}-{number}")).expect("a short key")
    }

    /// Whether a key is used by atomic requests only.
    pub(crate) fn is_atomic(key: &Key) -> bool {
        key.as_bytes().starts_with(b"atomic-")
    }
}

impl Clients {
    pub(crate) fn new(nodes: Vec<(NodeId, SocketAddr)>) -> Self {
        let conditions = Mutex::new(Conditions::without_faults(nodes.len()));
        let numbers = AtomicU64::new(1);
        Self { nodes, start: now(), stop: AtomicBool::new(false), conditions, numbers }
    }

    /// Microseconds since the run began.
    pub(crate) fn now_us(&self) -> u64 {
        u64::try_from((now() - self.start).as_micros()).unwrap_or(u64::MAX)
    }

    pub(crate) fn set_conditions(&self, conditions: &Conditions) {
        self.conditions.lock().unwrap_or_else(PoisonError::into_inner).clone_from(conditions);
    }

    /// Sends requests one at a time until `stop` is set.
    pub(crate) fn send_requests(&self, mut random: Random) -> Vec<RequestRecord> {
        let mut asked = Vec::new();
        while !self.stop.load(Ordering::Relaxed) {
            let (node, request) = self.draw(&mut random);
            let record = self.ask(node, request);
            let failed = record.answer.as_ref().is_none_or(|(_, outcome)| !is_success(outcome));
            asked.push(record);
            let pause = Duration::from_millis(if failed { 50 } else { 15 });
            thread::sleep(random.span(pause));
        }
        asked
    }

    /// The keys that may have been used so far.
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key> + use<> {
        (0..self.oldest() + KEYS_AT_ONCE).map(|number| Family::of(number).key(number))
    }

    /// The number of the oldest key that is in use.
    fn oldest(&self) -> u64 {
        self.now_us() / 1_000 * NEW_KEYS_A_SECOND / 1_000
    }

    fn draw(&self, random: &mut Random) -> (usize, OpRequest) {
        let oldest = self.oldest();
        let mut number = oldest + random.below(KEYS_AT_ONCE);
        let call = match random.below(10) {
            0 => {
                // Read any key used so far, including retired ones.
                number = random.below(oldest + KEYS_AT_ONCE);
                Call::Get
            }
            1..4 => Call::Get,
            4..8 => Call::Put { id: self.number() },
            _ => Call::Delete { id: self.number() },
        };
        let family = Family::of(number);
        let sloppy = family == Family::Mixed && random.chance(0.5);
        let node = self.draw_node(random);
        let key = family.key(number);
        let coordinator = self.nodes[node].0;
        (node, OpRequest { key, coordinator, call, needed: 2, sloppy })
    }

    /// Picks a node, usually one that is up, because a suspended node blocks the client until the timeout.
    pub(crate) fn draw_node(&self, random: &mut Random) -> usize {
        let any = random.index(self.nodes.len());
        if random.chance(0.03) {
            return any;
        }
        let conditions = self.conditions.lock().unwrap_or_else(PoisonError::into_inner);
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| conditions.up[node]).collect();
        if up.is_empty() { any } else { *random.pick(&up) }
    }

    fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Sends a request and records the outcome.
    pub(crate) fn ask(&self, node: usize, request: OpRequest) -> RequestRecord {
        let addr = self.nodes[node].1;
        let message = message(addr, &request);
        let invoke_us = self.now_us();
        let answer = TcpStream::connect_timeout(&addr, CONNECT_TIMEOUT)
            .and_then(|stream| {
                stream.set_read_timeout(Some(CLIENT_TIMEOUT))?;
                stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
                Ok(stream)
            })
            .map_err(NoAnswer::Unsent)
            .and_then(|stream| talk(stream, &message).map_err(NoAnswer::Lost));
        let at_us = self.now_us();
        let (outcome, reason) = match answer {
            Ok(reply) => outcome(&request, &reply),
            Err(NoAnswer::Unsent(error)) => (Some(not_done(&request)), shortened(&error)),
            Err(NoAnswer::Lost(error)) => (None, shortened(&error)),
        };
        let answer = outcome.map(|outcome| (at_us, outcome));
        RequestRecord { node, request, invoke_us, answer, reason }
    }
}

/// Why a request got no response.
enum NoAnswer {
    /// The request was not sent.
    Unsent(io::Error),
    Lost(io::Error),
}

pub(crate) fn is_success(outcome: &OpOutcome) -> bool {
    matches!(outcome, OpOutcome::Acked { .. } | OpOutcome::Found { .. } | OpOutcome::Absent { .. })
}

fn message(addr: SocketAddr, request: &OpRequest) -> Vec<u8> {
    let OpRequest { key, call, needed, sloppy, .. } = request;
    let (method, body) = match call {
        Call::Put { id } => ("PUT", value::of(*id)),
        Call::Delete { .. } => ("DELETE", Vec::new()),
        Call::Get => ("GET", Vec::new()),
    };
    let quorum = match (Family::is_atomic(key), call) {
        // The final reads from a single node are not atomic.
        (true, Call::Put { .. } | Call::Delete { .. }) => "consistency=atomic".to_owned(),
        (true, Call::Get) if *needed > 1 => "consistency=atomic".to_owned(),
        (_, Call::Get) => format!("consistency=plain&r={needed}&sloppy={sloppy}"),
        (_, _) => format!("consistency=plain&w={needed}&sloppy={sloppy}"),
    };
    let key = String::from_utf8_lossy(key.as_bytes());
    let len = body.len();
    let head = format!(
        "{method} /kv/{key}?{quorum}&timeout_ms={TIMEOUT_MS} HTTP/1.1\r\nHost: {addr}\r\n\
         Connection: close\r\nContent-Length: {len}\r\n\r\n"
    );
    [head.into_bytes(), body].concat()
}

/// The outcome of a request that was not sent.
fn not_done(request: &OpRequest) -> OpOutcome {
    match request.call {
        Call::Get => OpOutcome::Failed,
        Call::Put { .. } | Call::Delete { .. } => OpOutcome::Rejected,
    }
}

/// Converts a response to an outcome, with the reason if it is a failure.
fn outcome(request: &OpRequest, reply: &Reply) -> (Option<OpOutcome>, String) {
    let version = || reply.header("quorate-version").parse::<Version>().ok();
    let receipt = receipt(reply.header("quorate-receipt"));
    let outcome = match (request.call, reply.status, receipt) {
        (Call::Get, 200, Some((strict, from))) => version().map(|version| {
            let id = value::id(&reply.body);
            OpOutcome::Found { id, version, strict, from }
        }),
        (Call::Get, 404, Some((strict, from))) => {
            Some(OpOutcome::Absent { version: version(), strict, from })
        }
        (Call::Put { .. } | Call::Delete { .. }, 204, Some((strict, acks))) => {
            version().map(|version| OpOutcome::Acked { version, strict, acks })
        }
        _ => None,
    };
    if let Some(outcome) = outcome {
        return (Some(outcome), String::new());
    }
    let problem: serde_json::Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let detail = problem["detail"].as_str().or(problem["title"].as_str()).unwrap_or("no reason");
    let failed = match (request.call, problem["outcome"].as_str()) {
        (Call::Get, _) => OpOutcome::Failed,
        (_, Some("rejected")) => OpOutcome::Rejected,
        _ => OpOutcome::Indeterminate { version: None },
    };
    (Some(failed), format!("{} {detail}", reply.status))
}

/// Parses a receipt such as `w=2/3 acks=n1,n3 hinted=n2@n1 quorum=strict`: whether the quorum is strict, and
/// its nodes.
fn receipt(text: &str) -> Option<(bool, Vec<NodeId>)> {
    let field = |name: &str| text.split(' ').find_map(|field| field.strip_prefix(name));
    let strict = field("quorum=")? == "strict";
    let nodes = field("acks=").or(field("from=")).unwrap_or_default();
    let nodes = nodes.split(',').filter(|id| !id.is_empty());
    Some((strict, nodes.map(NodeId::new).collect::<Result<_, _>>().ok()?))
}

fn shortened(error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::TimedOut => "no answer in time".to_owned(),
        kind => kind.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_have_the_nodes_of_the_quorum() {
        let ids = |ids: &[&str]| ids.iter().map(|id| NodeId::new(id).unwrap()).collect::<Vec<_>>();
        for (text, read) in [
            ("w=2/3 acks=n1,n3 hinted=n2@n1 quorum=strict", Some((true, ids(&["n1", "n3"])))),
            ("r=2/3 from=n4,n2 repaired=n2 quorum=sloppy", Some((false, ids(&["n4", "n2"])))),
            ("r=0/3 quorum=strict", Some((true, Vec::new()))),
            ("", None),
        ] {
            assert_eq!(receipt(text), read, "{text}");
        }
    }
}
