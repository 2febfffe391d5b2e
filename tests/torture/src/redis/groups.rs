//! Redis clients that use small groups of keys in transactions, scripts and commands on several keys.

mod family;
mod model;
mod wire;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use quorate_checkers::Random;
use quorate_tests::{eventually, now};

use self::{
    family::Family,
    model::{Command, Op, Reply},
    wire::{Failure, Form, Session},
};
use super::PAUSE;
use crate::{HotKeyReport, order::Verdict};

pub(super) const CLIENTS_PER_GROUP: u64 = 3;

/// The oldest group in use is replaced after this many requests. This keeps each search short.
const REQUESTS_PER_GROUP: u64 = 60;

/// A run continues until each [`Form`] has had this many replies.
const MIN_REPLIES_PER_FORM: u64 = 1;

/// How often a client tries a transaction with `WATCH`. Most first attempts meet another write.
const WATCH_ATTEMPTS: usize = 8;

const AUDIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The shared state of the clients.
#[derive(Debug)]
pub(super) struct Groups {
    /// The Redis address of each node.
    addrs: Vec<SocketAddr>,
    /// The number of groups that are in use at a time.
    hot_groups: u64,
    /// The number of replies that the run needs.
    min_replies: u64,
    start: Instant,
    /// The number of the next request, which selects its group and its value.
    next: AtomicU64,
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct History {
    /// The requests of each group that have or may have taken effect.
    groups: BTreeMap<u64, Vec<Request>>,
    replies: BTreeMap<Form, u64>,
}

#[derive(Debug)]
struct Request {
    node: usize,
    form: Form,
    op: Op,
}

impl Groups {
    pub(super) fn new(addrs: Vec<SocketAddr>, hot_groups: u64, min_replies: u64) -> Self {
        let (next, history) = Default::default();
        Self { addrs, hot_groups, min_replies, start: now(), next, history }
    }

    pub(super) fn has_enough_replies(&self) -> bool {
        let replies = &self.lock().replies;
        replies.values().sum::<u64>() >= self.min_replies
            && Form::ALL.iter().all(|form| replies.get(form) >= Some(&MIN_REPLIES_PER_FORM))
    }

    pub(super) fn run_client(&self, stop: &AtomicBool, mut random: Random) {
        let mut node = random.index(self.addrs.len());
        let mut session = None;
        while !stop.load(Ordering::Relaxed) {
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let group = number / REQUESTS_PER_GROUP + random.below(self.hot_groups);
            let unique = i64::try_from(number + 1).expect("the number is small");
            let request = Family::of(group).draw(unique, &mut random);
            let has_replies = self.send(node, &mut session, group, request);
            if !has_replies || self.has_enough_replies() {
                thread::sleep(random.span(PAUSE));
            }
            if !has_replies || random.chance(0.01) {
                node = random.index(self.addrs.len());
                session = None;
            }
        }
    }

    /// Reads every group through the first `nodes` nodes, so that the check covers its last writes.
    ///
    /// # Panics
    /// If a group stays unreadable, as it would behind a lock that is never released.
    pub(super) fn audit_all(&self, nodes: usize) {
        let groups: Vec<u64> = self.lock().groups.keys().copied().collect();
        let mut node = 0;
        for group in groups {
            eventually(&format!("{} can be read", name(group)), AUDIT_TIMEOUT, || {
                node = (node + 1) % nodes;
                self.send(node, &mut None, group, Family::of(group).audit())
            });
        }
    }

    /// Checks the history of each group for strict serializability.
    pub(super) fn judge(&self) -> HotKeyReport {
        let mut report = HotKeyReport::default();
        for (&group, requests) in &self.lock().groups {
            match model::judge(requests.iter().map(|request| &request.op)) {
                Verdict::Linearizable => report.in_order += requests.len() as u64,
                Verdict::Open => report.undecided += requests.len() as u64,
                Verdict::Violation => {
                    let name = name(group);
                    let row = |Request { node, form, op }: &Request| {
                        format!("{name} n{} {form:?} {op:?}\n", node + 1)
                    };
                    report.tables.push(requests.iter().map(row).collect());
                    report.violations.push(format!("{name} is not strictly serializable"));
                }
            }
        }
        report
    }

    /// The number of requests with an unknown outcome.
    pub(super) fn unknown(&self) -> usize {
        self.lock().groups.values().flatten().filter(|it| it.op.replies.is_none()).count()
    }

    /// Sends a request and records it. Returns whether it got replies.
    fn send(
        &self,
        node: usize,
        open: &mut Option<Session>,
        group: u64,
        (form, drawn): (Form, Vec<Command>),
    ) -> bool {
        let name = name(group);
        let start_us = self.now_us();
        let mut commands = drawn.clone();
        let mut watched = None;
        let session = open.take().map_or_else(|| Session::open(self.addrs[node]), Ok);
        let outcome = session.and_then(|mut session| {
            for _ in 0..WATCH_ATTEMPTS {
                if form == Form::Watched {
                    commands = family::precomputed(&drawn, watched.insert(session.watch(&name)?));
                }
                if let Some(replies) = session.send(&name, form, &commands)? {
                    *open = Some(session);
                    return Ok(replies);
                }
            }
            Err(Failure::Rejected)
        });
        let end_us = self.now_us();
        let mut history = self.lock();
        // A group whose writes were all rejected needs its final audit too.
        let requests = history.groups.entry(group).or_default();
        let replies = match outcome {
            Ok(replies) => Some(replies),
            Err(Failure::Unexpected(frame)) => Some(vec![Reply::Unexpected(frame.to_string())]),
            Err(Failure::Unknown) if !commands.iter().all(|it| it.is_read()) => {
                // Each unknown outcome can double the search, so the group gets no further requests.
                self.next.fetch_max((group + 1) * REQUESTS_PER_GROUP, Ordering::Relaxed);
                None
            }
            Err(Failure::Unknown | Failure::Rejected) => return false,
        };
        let has_replies = replies.is_some();
        requests.push(Request {
            node,
            form,
            op: Op { commands, watched, replies, start_us, end_us },
        });
        *history.replies.entry(form).or_default() += u64::from(has_replies);
        has_replies
    }

    fn now_us(&self) -> u64 {
        u64::try_from((now() - self.start).as_micros()).unwrap_or(u64::MAX)
    }

    fn lock(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The prefix of a group's keys, such as `lists-2`.
fn name(group: u64) -> String {
    format!("{:?}-{group}", Family::of(group)).to_lowercase()
}
