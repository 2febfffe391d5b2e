//! The history of producers and workers, and its two checks.
//!
//! - `elements`: each element is delivered at most once, and only if its push may have succeeded. One whose push was acknowledged is
//!   delivered or remains, unless a worker of its queue has got `INDETERMINATE`, or its node has crashed during the pop.
//! - `waiters`: a worker whose node reaches all keys does not sleep beside an element, and no worker times out early or beside one.

use std::{collections::BTreeMap, fmt, ops::Range};

use quorate_redis::Reply;

use super::{PREFIX, QUEUES, SORTED};
use crate::Coverage;

/// Enough for a takeover and a few attempts, and far below the interval at which a line reads its key anyway.
pub(super) const MAX_SLEEP_US: u64 = 3_000_000;

/// The list to which `BLMOVE` moves elements.
const MOVED: usize = QUEUES;
/// The `COUNT` of `BLMPOP`.
const COUNT: usize = 2;

#[derive(Default)]
pub(super) struct History {
    /// By id.
    pub(super) requests: Vec<Request>,
    /// The number of elements.
    pub(super) pushed: usize,
}

pub(super) struct Request {
    id: usize,
    pub(super) call: Call,
    pub(super) start_us: u64,
    /// The start of its last operation. It has changed nothing before that.
    pub(super) attempt_us: u64,
    pub(super) end_us: u64,
    pub(super) end: End,
    /// The times at which it had waited for [`MAX_SLEEP_US`] at a node that reached all keys.
    pub(super) asleep_us: Vec<u64>,
}

pub(super) enum Call {
    Push { queue: usize, elements: Range<usize> },
    Pop { name: &'static str, queues: Vec<usize>, timeout_ms: u64 },
    ReadAll,
}

#[derive(Debug)]
pub(super) enum End {
    Reply(Reply),
    /// Its node has stopped during an operation.
    Crash,
    /// The connection has ended at another time.
    Closed,
}

/// An element whose push was acknowledged, and a time during which it was certainly in its queue.
struct Stay {
    element: usize,
    queue: usize,
    during_us: Range<u64>,
}

impl Call {
    pub(super) fn lines(&self) -> Vec<String> {
        let key = |queue: &usize| format!("{PREFIX}{queue}");
        vec![match self {
            Self::Push { queue: SORTED, elements } => {
                let pairs: String = elements.clone().map(|it| format!(" {it} e{it}")).collect();
                format!("ZADD {}{pairs}", key(&SORTED))
            }
            Self::Push { queue, elements } => {
                let names: String = elements.clone().map(|it| format!(" e{it}")).collect();
                format!("RPUSH {}{names}", key(queue))
            }
            Self::Pop { name, queues, timeout_ms } => {
                let keys = queues.iter().map(key).collect::<Vec<_>>().join(" ");
                let seconds = format!("{}.{:03}", timeout_ms / 1_000, timeout_ms % 1_000);
                match *name {
                    "BLMOVE" => format!("BLMOVE {keys} {} LEFT RIGHT {seconds}", key(&MOVED)),
                    "BLMPOP" => {
                        format!("BLMPOP {seconds} {} {keys} LEFT COUNT {COUNT}", queues.len())
                    }
                    _ => format!("{name} {keys} {seconds}"),
                }
            }
            Self::ReadAll => {
                let name = |queue| if queue == SORTED { "ZRANGE" } else { "LRANGE" };
                let reads = (0..=MOVED).map(|it| format!("{} {} 0 -1", name(it), key(&it)));
                return ["MULTI".into()].into_iter().chain(reads).chain(["EXEC".into()]).collect();
            }
        }]
    }
}

impl Request {
    pub(super) const fn new(id: usize, call: Call, start_us: u64) -> Self {
        let attempt_us = start_us;
        let end_us = start_us;
        Self { id, call, start_us, attempt_us, end_us, end: End::Closed, asleep_us: Vec::new() }
    }

    fn result(&self) -> Option<&Reply> {
        match &self.end {
            End::Reply(reply) if !matches!(reply, Reply::Error(_)) => Some(reply),
            _ => None,
        }
    }

    fn is_unknown(&self) -> bool {
        match &self.end {
            End::Reply(reply) => reply.has_code("INDETERMINATE"),
            End::Crash => true,
            End::Closed => false,
        }
    }

    fn is_move(&self) -> bool {
        matches!(self.call, Call::Pop { name: "BLMOVE", .. })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, call, start_us, end_us, end, .. } = self;
        write!(f, "request {id} ({}, {start_us}..{end_us} µs, {end:?})", call.lines().join("; "))
    }
}

impl History {
    pub(super) fn has_final_state(&self) -> bool {
        self.final_state().is_some()
    }

    /// The elements of each key.
    fn final_state(&self) -> Option<Vec<Vec<usize>>> {
        let read = self.requests.last().filter(|it| matches!(it.call, Call::ReadAll))?;
        let Reply::Array(values) = read.result()? else { return None };
        Some(values.iter().map(elements_of).collect())
    }

    pub(super) fn check(&self, coverage: &mut Coverage) -> Result<(), String> {
        let stays = self.check_elements(coverage).map_err(|it| format!("[elements] {it}"))?;
        self.check_waiters(&stays, coverage).map_err(|it| format!("[waiters] {it}"))
    }

    fn check_elements(&self, coverage: &mut Coverage) -> Result<Vec<Stay>, String> {
        let state = self.final_state().ok_or("the queues were not read")?;
        let pops = || self.requests.iter().filter(|it| matches!(it.call, Call::Pop { .. }));
        let mut taken = BTreeMap::new();
        for pop in pops() {
            for element in pop.result().map(elements_of).unwrap_or_default() {
                if let Some(other) = taken.insert(element, pop) {
                    return Err(format!("e{element} is delivered to {other}, and to {pop}"));
                }
                if pop.is_move() && !state[MOVED].contains(&element) {
                    return Err(format!("the destination lacks the element of {pop}"));
                }
            }
        }
        coverage.add("workers: elements delivered", taken.len() as u64);
        let mut remaining = BTreeMap::new();
        for (key, elements) in state.iter().enumerate() {
            for element in elements {
                let is_popped = taken.get(element).is_some_and(|it| key != MOVED || !it.is_move());
                if remaining.insert(*element, key).is_some() || is_popped {
                    return Err(format!("e{element} is duplicated, and remains in {PREFIX}{key}"));
                }
            }
        }
        let mut stays = Vec::new();
        let mut missing = Vec::new();
        for push in &self.requests {
            let Call::Push { queue, elements } = &push.call else { continue };
            for element in elements.clone() {
                let until_us = match (taken.get(&element), remaining.get(&element)) {
                    (Some(pop), _) => Some(pop.attempt_us),
                    (None, Some(key)) => Some(if key == queue { u64::MAX } else { 0 }),
                    (None, None) => None,
                };
                match (push.result(), until_us) {
                    (Some(_), Some(until_us)) => {
                        stays.push(Stay {
                            element,
                            queue: *queue,
                            during_us: push.end_us..until_us,
                        });
                    }
                    (Some(_), None) => missing.push((element, *queue, push)),
                    (None, Some(_)) if !push.is_unknown() => {
                        return Err(format!("{push} has taken effect"));
                    }
                    (None, _) => {}
                }
            }
        }
        // For each element that an unknown pop may have taken, the queues of that pop.
        let mut excuses = Vec::new();
        for pop in pops().filter(|it| it.is_unknown() && !it.is_move()) {
            let Call::Pop { name, queues, .. } = &pop.call else { continue };
            excuses.extend(vec![&queues[..]; if *name == "BLMPOP" { COUNT } else { 1 }]);
        }
        coverage
            .add("workers: elements lost in a pop with an unknown outcome", missing.len() as u64);
        // By Hall's theorem, each missing element has an excuse of its own unless some set of queues has too few.
        for set in 1..1_usize << QUEUES {
            let is_in_set = |queue: &usize| set >> queue & 1 == 1;
            let lost: Vec<_> = missing.iter().filter(|it| is_in_set(&it.1)).collect();
            let excused = excuses.iter().filter(|it| it.iter().any(is_in_set)).count();
            if let Some((element, _, push)) = lost.get(excused) {
                let count = lost.len();
                return Err(format!(
                    "{count} are lost and {excused} excused, such as e{element} of {push}"
                ));
            }
        }
        Ok(stays)
    }

    fn check_waiters(&self, stays: &[Stay], coverage: &mut Coverage) -> Result<(), String> {
        for pop in &self.requests {
            let Call::Pop { queues, timeout_ms, .. } = &pop.call else { continue };
            let beside = |from_us: u64, to_us: u64| {
                let covers = |it: &Range<u64>| it.start < from_us && to_us < it.end;
                let stay =
                    stays.iter().find(|it| queues.contains(&it.queue) && covers(&it.during_us));
                stay.map(|it| it.element)
            };
            if pop.result() == Some(&Reply::NullArray) {
                coverage.count("workers: timeouts");
                if *timeout_ms == 0 || pop.end_us < pop.start_us + timeout_ms * 1_000 {
                    return Err(format!("{pop} times out early"));
                }
                if let Some(element) = beside(pop.start_us, pop.end_us) {
                    return Err(format!("{pop} times out beside e{element}"));
                }
            }
            coverage.add("workers: sleeping waiters checked", pop.asleep_us.len() as u64);
            for at_us in &pop.asleep_us {
                if let Some(element) = beside(at_us - MAX_SLEEP_US, *at_us) {
                    return Err(format!("{pop} sleeps beside e{element} until {at_us} µs"));
                }
            }
        }
        Ok(())
    }
}

/// The numbers of the elements in a reply.
fn elements_of(reply: &Reply) -> Vec<usize> {
    match reply {
        Reply::Array(items) => items.iter().flat_map(elements_of).collect(),
        Reply::Bulk(text) => {
            let number =
                str::from_utf8(text).ok().and_then(|it| it.strip_prefix('e')?.parse().ok());
            number.into_iter().collect()
        }
        _ => Vec::new(),
    }
}
