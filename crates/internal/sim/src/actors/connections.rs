//! Redis clients that send pipelines, through the [`Session`](quorate_redis::Session) and the [`Pipeline`](quorate_redis::Pipeline) of
//! a server.
//!
//! All clients append the ids of their requests to a few shared *logs*, so the final values show which requests have taken effect, and
//! in which order. Each connection also overwrites *registers* of its own, and some requests replace a key with siblings. A push to the
//! *queue* announces all earlier writes of its pipeline. Some clients give up before they have their replies.
//!
//! The invariant `pipelines` checks that each request is atomic, and that errors tell the truth about their effect. On an ordered
//! connection, requests take effect in order, and none does after a failure. On the others, that holds for each key and for pushes.

mod check;
mod order;

use std::{collections::BTreeSet, time::Duration};

use quorate_node::{Command, Reply, WriteCommand};
use quorate_record::{CausalContext, Key};

use self::check::{Call, Request};
use super::{Actor, redis_connection::Connection};
use crate::{CommandResult, Deadline, Random, Scenario, Settings, World, network::micros};

const CLIENTS: usize = 3;
const LOGS: usize = 4;
const REGISTERS: usize = 2;
const REQUESTS: usize = 200;
const MAX_PIPELINE: usize = 10;
const MEAN_THINK: Duration = Duration::from_millis(400);
/// The share of the pipelines whose client gives up, and its mean patience. A node must be able to stop a request at any point.
const IMPATIENT: f64 = 0.15;
const MEAN_PATIENCE: Duration = Duration::from_millis(20);
/// No request follows this long after the first, even if faults have slowed the clients down.
const DURATION_US: u64 = 60_000_000;

const PREFIX: &str = "pipeline/";

const CANCELLED: &str = "redis: a push fails because an earlier write has failed";
const GIVEN_UP: &str = "redis: a client gives up";

pub(crate) struct Connections {
    random: Random,
    timeout: Duration,
    end_us: u64,
    clients: Vec<Client>,
    /// The number of connections that were opened.
    opened: usize,
    /// By id.
    requests: Vec<Request>,
    /// The open writes with a context, each with the number of its new key.
    sibling_writes: Vec<(u64, usize)>,
    /// The keys that have got such a write, and that no request has used.
    with_siblings: Vec<usize>,
}

#[derive(Default)]
struct Client {
    connection: Option<Connection>,
    /// When it sends its next pipeline; `None` while it waits for replies.
    due_us: Option<u64>,
    /// When it gives up, unless it has all replies by then.
    gives_up_us: Option<u64>,
}

pub(crate) fn is_key(key: &Key) -> bool {
    key.as_bytes().starts_with(PREFIX.as_bytes())
}

fn log_name(log: usize) -> String {
    format!("{PREFIX}log{log}")
}

fn register_name(connection: usize, register: usize) -> String {
    format!("{PREFIX}register{connection}.{register}")
}

fn queue_name() -> String {
    format!("{PREFIX}queue")
}

fn siblings_name(number: usize) -> String {
    format!("{PREFIX}siblings{number}")
}

impl Actor for Connections {
    fn next_us(&self) -> Option<u64> {
        let due_us = self.clients.iter().filter_map(|it| it.due_us).min();
        let due_us = due_us.filter(|it| *it < self.end_us && self.requests.len() < REQUESTS);
        self.clients.iter().filter_map(Client::wake_us).chain(due_us).min()
    }

    fn act(&mut self, world: &mut World) {
        let is_woken = |it: &Client| it.wake_us().is_some_and(|at_us| at_us <= world.now_us());
        if let Some(client) = self.clients.iter().position(is_woken) {
            return self.advance(client, world);
        }
        let due =
            self.clients.iter().enumerate().filter_map(|(index, it)| Some((it.due_us?, index)));
        let Some((_, client)) = due.min() else { return };
        let node = *self.random.pick(&world.members());
        if self.with_siblings.len() < MAX_PIPELINE / 2 {
            self.write_siblings(node, world);
        }
        let mut connection = self.clients[client].connection.take().unwrap_or_else(|| {
            self.opened += 1;
            Connection::new(self.opened, node, self.timeout)
        });
        for _ in 0..=self.random.index(MAX_PIPELINE) {
            let request =
                Request::new(self.requests.len(), connection.number, self.draw(), world.now_us());
            connection.send(request.id, &request.lines());
            self.requests.push(request);
        }
        self.clients[client].connection = Some(connection);
        self.clients[client].due_us = None;
        let patience = self.random.chance(IMPATIENT).then(|| self.random.span(MEAN_PATIENCE));
        self.clients[client].gives_up_us = patience.map(|it| world.now_us() + 1 + micros(it));
        self.advance(client, world);
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        if let Some(place) = self.sibling_writes.iter().position(|it| it.0 == result.request) {
            let (_, number) = self.sibling_writes.remove(place);
            self.with_siblings
                .extend(matches!(result.reply, Ok(Reply::Written(_))).then_some(number));
            return true;
        }
        let has_sent =
            |it: &Client| it.connection.as_ref().is_some_and(|it| it.has_sent(result.request));
        let Some(client) = self.clients.iter().position(has_sent) else { return false };
        world.check_accepted_as_valid(result);
        let connection = self.clients[client].connection.as_mut().expect("it was found");
        connection.complete(result, world);
        self.advance(client, world);
        true
    }

    fn stop(&mut self) {
        self.end_us = 0;
    }
}

impl Connections {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &World) -> Self {
        let start_us = world.now_us();
        Self {
            random: Random::stream(scenario.seed, "connections"),
            timeout: scenario.timeout,
            end_us: if settings.has_redis_connections { start_us + DURATION_US } else { 0 },
            clients: (0..CLIENTS)
                .map(|_| Client { due_us: Some(start_us), ..Client::default() })
                .collect(),
            opened: 0,
            requests: Vec::new(),
            sibling_writes: Vec::new(),
            with_siblings: Vec::new(),
        }
    }

    pub(crate) fn are_answered(&self) -> bool {
        let mut connections = self.clients.iter().filter_map(|it| it.connection.as_ref());
        self.sibling_writes.is_empty() && connections.all(Connection::is_idle)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.next_us().is_none() && self.are_answered()
    }

    /// Checks all replies against the final values. The cluster must have converged.
    pub(crate) fn judge(&self, world: &mut World) {
        if self.requests.is_empty() {
            return;
        }
        let final_ids = |name: String| {
            let key = Key::new(name).expect("a short key");
            let records = world.owners_of(&key).into_iter().filter_map(|it| world.record(it, &key));
            let value =
                records.max_by_key(|it| it.version).and_then(|it| it.into_written().0.value);
            check::ids(&value.unwrap_or_default())
        };
        let logs = Vec::from_iter((0..LOGS).map(log_name).map(final_ids));
        let replaced = |request| check::siblings(request, |it| final_ids(siblings_name(it)));
        let result = check::all(&self.requests, &logs)
            .and_then(|()| self.requests.iter().try_for_each(replaced));
        if let Err(what) = result {
            world.breaks(format!("[pipelines] {what}"));
        }
    }

    fn draw(&mut self) -> Call {
        let first = self.random.index(LOGS);
        let random = &mut self.random;
        let logs = |count: usize| (first..first + count).map(|it| it % LOGS).collect();
        let siblings = random.chance(0.5).then(|| self.with_siblings.last().copied()).flatten();
        let call = match random.index(12) {
            0..=2 => Call::Append { logs: logs(1), siblings: None },
            3 | 4 => Call::Append { logs: logs(2 + random.index(2)), siblings },
            5 | 6 => Call::ReadLogs(logs(1 + random.index(3))),
            7 => Call::SetRegisters { siblings },
            8 => Call::SetRegister(random.index(REGISTERS)),
            9 => Call::ReadRegister(random.index(REGISTERS)),
            _ => Call::Push,
        };
        if matches!(
            call,
            Call::Append { siblings: Some(_), .. } | Call::SetRegisters { siblings: Some(_) }
        ) {
            self.with_siblings.pop();
        }
        call
    }

    fn write_siblings(&mut self, node: usize, world: &mut World) {
        let number = self.requests.len();
        let mut write = WriteCommand::new(
            Key::new(siblings_name(number)).expect("a short key"),
            Some("sibling".into()),
        );
        write.context = Some(CausalContext::default());
        write.options.timeout = Some(self.timeout);
        let deadline = Deadline::after(self.timeout);
        self.sibling_writes
            .push((world.submit_with_deadline(node, Command::Write(write), deadline), number));
    }

    /// Continues the connection of a client. Schedules its next pipeline if it has all replies, or has lost its connection.
    fn advance(&mut self, client: usize, world: &mut World) {
        let client = &mut self.clients[client];
        let connection = client.connection.as_mut().expect("it has sent requests");
        if client.gives_up_us.take_if(|at_us| *at_us <= world.now_us()).is_some() {
            world.coverage().add(GIVEN_UP, 1);
            connection.give_up(world);
        }
        connection.advance(world);
        check_running(connection, &mut self.requests, world);
        for (id, reply) in connection.take_replies() {
            let request = &mut self.requests[id];
            let is_cancelled = matches!(request.call, Call::Push) && !request.has_started;
            world.coverage().add(CANCELLED, u64::from(is_cancelled));
            request.reply = Some((reply, world.now_us()));
        }
        if connection.is_idle() {
            client.connection.take_if(|it| it.is_closed());
            client.gives_up_us = None;
            client.due_us = Some(world.now_us() + 1 + micros(self.random.span(MEAN_THINK)));
        }
    }
}

impl Client {
    fn wake_us(&self) -> Option<u64> {
        self.connection.as_ref()?.wake_us.into_iter().chain(self.gives_up_us).min()
    }
}

/// Notes which writes of a connection have started, and checks that none is running after a later push has started.
fn check_running(connection: &Connection, requests: &mut [Request], world: &mut World) {
    let values = connection.running_writes().filter_map(|it| it.args().last());
    let running = BTreeSet::from_iter(values.flat_map(|it| check::ids(it)));
    running.iter().for_each(|id| requests[*id].has_started = true);
    if let Err(what) = running.iter().try_for_each(|id| check::running(&requests[*id], requests)) {
        world.breaks(format!("[pipelines] {what}"));
    }
}
