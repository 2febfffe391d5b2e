//! The requests of the Redis clients, and what their replies promise.

use std::fmt;

use quorate_redis::Reply;

use super::{REGISTERS, log_name, order, queue_name, register_name, siblings_name};
use crate::actors::redis_connection::is_ordered;

/// One command, or one `MULTI`. Each value that it writes is its id and a comma.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: usize,
    connection: usize,
    pub(super) call: Call,
    /// The same for all requests of a pipeline.
    pub(super) sent_us: u64,
    /// Whether it is a write that the node has been given.
    pub(super) has_started: bool,
    /// With the time of its arrival.
    pub(super) reply: Option<(Reply, u64)>,
}

#[derive(Debug)]
pub(super) enum Call {
    /// An `APPEND`, or a `MULTI` of several. It also sets the key with `siblings`, if there is one.
    Append {
        logs: Vec<usize>,
        siblings: Option<usize>,
    },
    /// A `GET` or an `MGET`.
    ReadLogs(Vec<usize>),
    /// An `MSET` of all registers.
    SetRegisters {
        siblings: Option<usize>,
    },
    SetRegister(usize),
    ReadRegister(usize),
    /// An `RPUSH` to the queue.
    Push,
}

/// What a reply says about the effect of its request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Applied,
    None,
    Unknown,
}

/// The ids in a value.
pub(super) fn ids(value: &[u8]) -> Vec<usize> {
    String::from_utf8_lossy(value).split(',').filter_map(|it| it.parse().ok()).collect()
}

/// Checks all requests against the final `logs`.
pub(super) fn all(requests: &[Request], logs: &[Vec<usize>]) -> Result<(), String> {
    requests.iter().try_for_each(|request| match &request.call {
        Call::Append { logs: used, .. } => check_append(request, used, requests, logs),
        Call::ReadLogs(used) => check_log_reads(request, used, requests, logs),
        Call::ReadRegister(register) => check_register_read(request, *register, requests),
        Call::SetRegisters { .. } | Call::SetRegister(_) => Ok(()),
        Call::Push => check_push(request, requests),
    })?;
    requests.iter().try_for_each(|request| check_follows_no_failure(request, requests))?;
    order::check(requests, logs)
}

/// Checks that a request has replaced a key with siblings as its reply says, given the ids in the final value of each such key.
pub(super) fn siblings(
    request: &Request,
    final_ids: impl Fn(usize) -> Vec<usize>,
) -> Result<(), String> {
    let (Call::Append { siblings: Some(key), .. } | Call::SetRegisters { siblings: Some(key) }) =
        request.call
    else {
        return Ok(());
    };
    match (request.effect(), final_ids(key) == [request.id]) {
        (Effect::Applied, false) => Err(format!("{request} has not replaced the siblings")),
        (Effect::None, true) => Err(format!("{request} has replaced the siblings")),
        _ => Ok(()),
    }
}

/// In an ordered pipeline, nothing succeeds after an error.
fn check_follows_no_failure(request: &Request, requests: &[Request]) -> Result<(), String> {
    let has_failed = |it: &&Request| it.shares_pipeline(request) && it.effect() != Effect::Applied;
    match requests[..request.id].iter().find(has_failed) {
        Some(failed) if is_ordered(request.connection) && request.effect() == Effect::Applied => {
            Err(format!("{request} has run after {failed}"))
        }
        _ => Ok(()),
    }
}

/// Checks a write that waits for the node: no push that announces it may have started.
pub(super) fn running(write: &Request, requests: &[Request]) -> Result<(), String> {
    match requests[write.id..].iter().find(|it| it.has_started && it.announces(write)) {
        Some(push) => Err(format!("{push} has overtaken {write}")),
        None => Ok(()),
    }
}

/// A push starts only if the writes that it announces succeed. Otherwise it is told that it has had no effect.
fn check_push(push: &Request, requests: &[Request]) -> Result<(), String> {
    let has_failed = |it: &&Request| it.reply.is_some() && it.effect() != Effect::Applied;
    let failed = requests[..push.id].iter().filter(|it| push.announces(it)).find(has_failed);
    let may_have_run = push.has_started || (push.reply.is_some() && push.effect() != Effect::None);
    match failed {
        Some(write) if may_have_run => Err(format!("{push} has run without {write}")),
        _ => Ok(()),
    }
}

/// An append takes effect as its reply says: at most once, in all of its logs or in none, and after those that precede it.
fn check_append(
    append: &Request,
    used: &[usize],
    requests: &[Request],
    logs: &[Vec<usize>],
) -> Result<(), String> {
    let count = |log: &usize| logs[*log].iter().filter(|id| **id == append.id).count();
    let counts: Vec<usize> = used.iter().map(count).collect();
    let all_are = |expected| counts.iter().all(|it| *it == expected);
    let is_honest = match append.effect() {
        Effect::Applied => all_are(1),
        Effect::None => all_are(0),
        Effect::Unknown => all_are(0) || all_are(1),
    };
    if !is_honest {
        return Err(format!("{append} is in its logs {counts:?} times"));
    }
    let mut before =
        used.iter().flat_map(|log| logs[*log].iter().take_while(|id| **id != append.id));
    match before.find(|id| append.precedes(&requests[**id])) {
        Some(later) => Err(format!("{} has overtaken {append}", requests[*later])),
        None => Ok(()),
    }
}

/// A read returns the beginning of each log, as of one moment in the order of its connection.
fn check_log_reads(
    read: &Request,
    used: &[usize],
    requests: &[Request],
    logs: &[Vec<usize>],
) -> Result<(), String> {
    let Some(found) = read.values() else { return Ok(()) };
    for (log, seen) in used.iter().zip(&found) {
        let Some(missed) = logs[*log].strip_prefix(&seen[..]) else {
            return Err(format!("{read} is not the beginning of log {log}, {:?}", logs[*log]));
        };
        let is_seen_elsewhere = |id: &usize| found.iter().any(|it| it.contains(id));
        if let Some(id) =
            missed.iter().find(|id| requests[**id].precedes(read) || is_seen_elsewhere(id))
        {
            return Err(format!("{read} misses {} in log {log}", requests[*id]));
        }
        if let Some(id) = seen.iter().find(|id| read.precedes(&requests[**id])) {
            return Err(format!("{} has overtaken {read}", requests[*id]));
        }
    }
    Ok(())
}

/// A register has its last acknowledged write, or an earlier or later one whose outcome is unknown.
fn check_register_read(
    read: &Request,
    register: usize,
    requests: &[Request],
) -> Result<(), String> {
    let Some(found) = read.values() else { return Ok(()) };
    let writes = || {
        requests[..read.id]
            .iter()
            .filter(|it| it.connection == read.connection && it.sets(register))
    };
    let last = writes().rfind(|it| it.effect() == Effect::Applied).map(|it| it.id);
    let seen = found[0].first().copied();
    if seen == last || writes().any(|it| Some(it.id) == seen && it.effect() == Effect::Unknown) {
        Ok(())
    } else {
        Err(format!("{read} follows the write {last:?}"))
    }
}

impl Request {
    pub(super) const fn new(id: usize, connection: usize, call: Call, sent_us: u64) -> Self {
        Self { id, connection, call, sent_us, has_started: false, reply: None }
    }

    /// Its commands, with spaces between their arguments.
    pub(super) fn lines(&self) -> Vec<String> {
        let id = self.id;
        let register = |it| register_name(self.connection, it);
        let append = |log: &usize| format!("APPEND {} {id},", log_name(*log));
        match &self.call {
            Call::Append { logs, .. } if logs.len() == 1 => vec![append(&logs[0])],
            Call::Append { logs, siblings } => {
                let set = siblings.map(|it| format!("SET {} {id},", siblings_name(it)));
                let commands = logs.iter().map(append).chain(set);
                ["MULTI".to_owned()]
                    .into_iter()
                    .chain(commands)
                    .chain(["EXEC".to_owned()])
                    .collect()
            }
            Call::ReadLogs(logs) if logs.len() == 1 => vec![format!("GET {}", log_name(logs[0]))],
            Call::ReadLogs(logs) => {
                vec![format!(
                    "MGET {}",
                    Vec::from_iter(logs.iter().copied().map(log_name)).join(" ")
                )]
            }
            Call::SetRegisters { siblings } => {
                let keys = (0..REGISTERS).map(register).chain(siblings.map(siblings_name));
                vec![format!(
                    "MSET {}",
                    Vec::from_iter(keys.map(|it| format!("{it} {id},"))).join(" ")
                )]
            }
            Call::SetRegister(it) => vec![format!("SET {} {id},", register(*it))],
            Call::ReadRegister(it) => vec![format!("GET {}", register(*it))],
            Call::Push => vec![format!("RPUSH {} {id},", queue_name())],
        }
    }

    fn shares_pipeline(&self, other: &Self) -> bool {
        (self.connection, self.sent_us) == (other.connection, other.sent_us)
    }
    /// Whether this request is a push, and `other` is an earlier string write in the same unordered pipeline.
    fn announces(&self, other: &Self) -> bool {
        matches!(self.call, Call::Push)
            && matches!(
                other.call,
                Call::Append { .. } | Call::SetRegisters { .. } | Call::SetRegister(_)
            )
            && self.shares_pipeline(other)
            && !is_ordered(self.connection)
            && other.id < self.id
    }

    fn sets(&self, register: usize) -> bool {
        matches!(self.call, Call::SetRegisters { .. })
            || matches!(self.call, Call::SetRegister(it) if it == register)
    }

    fn effect(&self) -> Effect {
        match &self.reply {
            None => Effect::Unknown,
            Some((error, _)) if error.has_code("INDETERMINATE") => Effect::Unknown,
            Some((Reply::Error(_), _)) => Effect::None,
            Some(_) => Effect::Applied,
        }
    }

    /// Whether it has succeeded, and `other` is later in its connection, or was sent after its reply.
    fn precedes(&self, other: &Self) -> bool {
        let is_earlier = self.connection == other.connection && self.id < other.id;
        self.effect() == Effect::Applied
            && (is_earlier || self.reply.as_ref().is_some_and(|(_, at_us)| *at_us < other.sent_us))
    }

    /// Like [`precedes`](Self::precedes), for requests that may have different keys.
    pub(super) fn must_precede(&self, other: &Self) -> bool {
        self.precedes(other) && (is_ordered(self.connection) || !self.shares_pipeline(other))
    }

    /// The ids in each value that a read has returned; `None` if it has failed.
    pub(super) fn values(&self) -> Option<Vec<Vec<usize>>> {
        let value = |reply: &Reply| match reply {
            Reply::Bulk(bytes) => ids(bytes),
            _ => Vec::new(),
        };
        match &self.reply.as_ref()?.0 {
            Reply::Error(_) => None,
            Reply::Array(values) => Some(values.iter().map(value).collect()),
            reply => Some(vec![value(reply)]),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, connection, sent_us, reply, .. } = self;
        write!(
            f,
            "request {id} of connection {connection} at {sent_us} us ({}: {reply:?})",
            self.lines().join("; ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests of one pipeline, with these replies.
    fn pipeline<const N: usize>(calls: [(Call, Reply); N]) -> Vec<Request> {
        let request = |(id, (call, reply))| Request {
            reply: Some((reply, 9)),
            ..Request::new(id, 1, call, 0)
        };
        calls.into_iter().enumerate().map(request).collect()
    }

    fn append(logs: &[usize]) -> Call {
        Call::Append { logs: logs.to_vec(), siblings: None }
    }

    #[test]
    fn only_an_unknown_outcome_allows_both_results_and_none_allows_half_a_transaction() {
        let logs =
            [[vec![0], vec![0]], [vec![], vec![]], [vec![0], vec![]], [vec![0, 0], vec![0, 0]]];
        for (reply, expected) in [
            (Reply::OK, [true, false, false, false]),
            (Reply::error("TRYAGAIN", "later"), [false, true, false, false]),
            (Reply::indeterminate("lost"), [true, true, false, false]),
        ] {
            let requests = pipeline([(append(&[0, 1]), reply)]);
            assert_eq!(logs.each_ref().map(|it| all(&requests, it).is_ok()), expected);
        }
    }

    #[test]
    fn no_reader_sees_a_later_write_of_a_pipeline_without_an_earlier_one() {
        let is_allowed = |seen: [&'static str; 2]| {
            let mut requests = pipeline([(append(&[0]), Reply::OK), (append(&[1]), Reply::OK)]);
            let reply = Reply::Array(seen.map(|it| Reply::Bulk(it.into())).into());
            requests.push(Request {
                reply: Some((reply, 9)),
                ..Request::new(2, 3, Call::ReadLogs(vec![0, 1]), 0)
            });
            all(&requests, &[vec![0], vec![1]]).is_ok()
        };
        assert_eq!([["0,", "1,"], ["0,", ""], ["", "1,"]].map(is_allowed), [true, true, false]);
    }

    #[test]
    fn the_commands_of_a_key_keep_the_order_of_their_pipeline() {
        let around = |seen: &'static str| {
            let read = (Call::ReadLogs(vec![0]), Reply::Bulk(seen.into()));
            pipeline([(append(&[0]), Reply::OK), read, (append(&[0]), Reply::OK)])
        };
        assert_eq!(
            ["0,", "", "0,2,"].map(|it| all(&around(it), &[vec![0, 2]]).is_ok()),
            [true, false, false]
        );
        let both = pipeline([(append(&[0]), Reply::OK), (append(&[0]), Reply::OK)]);
        assert!(all(&both, &[vec![1, 0]]).is_err());
    }
}
