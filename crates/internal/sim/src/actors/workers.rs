//! Redis clients that use lists and a sorted set as job queues: producers push numbered elements, and workers wait for them with
//! blocking commands.

mod check;

use std::{mem, time::Duration};

use quorate_record::Key;

use self::check::{Call, End, History, Request};
use super::{Actor, redis_connection::Connection};
use crate::{CommandResult, Random, Scenario, Settings, World, network::micros};

const PREFIX: &str = "queue/";
/// The queues are lists, except for the last.
const QUEUES: usize = 4;
const SORTED: usize = QUEUES - 1;
const PRODUCERS: usize = 2;
const DURATION_US: u64 = 40_000_000;
/// Producers push only at the start of each such cycle, so that no further push wakes a waiter that has missed an element.
const CYCLE_US: u64 = 5_000_000;
/// How often clients notice a drain, give up, and are checked for sleeping.
const TICK_US: u64 = 100_000;
/// The failure detector needs this long to notice that a fault has ended.
const LEAD_US: u64 = 2_000_000;
const MAX_FINAL_READS: usize = 10;

pub(crate) struct Workers {
    random: Random,
    timeout: Duration,
    /// When the clients close their connections; 0 once they do.
    end_us: u64,
    tick_us: u64,
    /// The part of a cycle in which producers push.
    burst_us: u64,
    /// The timeouts from which workers choose.
    timeouts_ms: &'static [u64],
    /// The producers, and then the workers.
    clients: Vec<Client>,
    /// The number of connections that were opened.
    opened: usize,
    /// An overloaded node may delay a waiter for any time.
    checks_sleep: bool,
    history: History,
    final_reads: usize,
}

#[derive(Default)]
struct Client {
    connection: Option<Connection>,
    /// The request that has no reply yet.
    request: Option<usize>,
    due_us: u64,
}

pub(crate) fn is_key(key: &Key) -> bool {
    key.as_bytes().starts_with(PREFIX.as_bytes())
}

impl Actor for Workers {
    fn next_us(&self) -> Option<u64> {
        let of_client = |it: &Client| match it.request {
            Some(_) => it.connection.as_ref()?.wake_us,
            None => Some(it.due_us).filter(|due_us| *due_us < self.end_us),
        };
        (!self.is_over())
            .then(|| self.clients.iter().filter_map(of_client).fold(self.tick_us, u64::min))
    }

    fn act(&mut self, world: &mut World) {
        if self.tick_us <= world.now_us() {
            self.tick(world);
        }
        for client in 0..self.clients.len() {
            let Client { request, due_us, .. } = self.clients[client];
            if request.is_some() {
                self.advance(client, world);
            } else if due_us <= world.now_us() && due_us < self.end_us {
                let call = if client < PRODUCERS { self.draw_push() } else { self.draw_pop() };
                self.send(client, call, world);
            }
        }
    }

    fn take_result(&mut self, result: &CommandResult, world: &mut World) -> bool {
        let has_sent =
            |it: &Client| it.connection.as_ref().is_some_and(|it| it.has_sent(result.request));
        let Some(client) = self.clients.iter().position(has_sent) else { return false };
        world.check_accepted_as_valid(result);
        self.clients[client].connection.as_mut().expect("it was found").complete(result, world);
        self.advance(client, world);
        true
    }

    fn stop(&mut self) {
        self.end_us = 0;
    }
}

impl Workers {
    pub(crate) fn new(scenario: &Scenario, settings: Settings, world: &World) -> Self {
        let mut random = Random::stream(scenario.seed, "workers");
        let start_us = world.now_us();
        // With few workers, no other one hides a waiter that has missed its element.
        let count = if settings.has_workers { PRODUCERS + *random.pick(&[1, 2, 4, 8]) } else { 0 };
        Self {
            burst_us: *random.pick(&[20_000, 100_000, 500_000, 1_500_000]),
            timeouts_ms: if random.chance(0.5) { &[0] } else { &[1, 50, 1_000, 6_000, 0] },
            random,
            timeout: scenario.timeout,
            end_us: if settings.has_workers { start_us + DURATION_US } else { 0 },
            tick_us: start_us,
            clients: (0..count).map(|_| Client { due_us: start_us, ..Client::default() }).collect(),
            opened: 0,
            checks_sleep: !settings.has_small_limits,
            history: History::default(),
            final_reads: 0,
        }
    }

    pub(crate) fn are_answered(&self) -> bool {
        self.clients.iter().all(|it| it.request.is_none())
    }

    pub(crate) fn is_over(&self) -> bool {
        self.end_us == 0 && self.are_answered()
    }

    /// Reads all queues at once. Returns `false` if that has been done, or has failed too often.
    pub(crate) fn read_final_state(&mut self, world: &mut World) -> bool {
        if self.clients.is_empty() || self.history.has_final_state() {
            return false;
        }
        self.final_reads += 1;
        if self.final_reads > MAX_FINAL_READS {
            world.breaks("[elements] the queues cannot be read after the last fault".to_owned());
            return false;
        }
        self.clients[0].connection = None;
        self.send(0, Call::ReadAll, world);
        true
    }

    pub(crate) fn judge(&self, world: &mut World) {
        if !self.clients.is_empty()
            && let Err(what) = self.history.check(world.coverage())
        {
            world.breaks(what);
        }
    }

    fn tick(&mut self, world: &mut World) {
        let now_us = world.now_us();
        self.tick_us = now_us + TICK_US;
        if now_us >= self.end_us {
            self.stop();
        }
        for client in &mut self.clients {
            let (Some(id), Some(connection)) = (client.request, &mut client.connection) else {
                continue;
            };
            let request = &mut self.history.requests[id];
            if !matches!(request.call, Call::Pop { .. }) {
                continue;
            }
            if self.end_us == 0 || self.random.chance(0.003) {
                connection.close();
            } else if self.random.chance(0.003) {
                connection.unblock();
            }
            let since_us = now_us.saturating_sub(check::MAX_SLEEP_US);
            if self.checks_sleep
                && request.start_us < since_us
                && !connection.is_closed()
                && world.has_reached_all_keys(connection.node, since_us.saturating_sub(LEAD_US))
            {
                request.asleep_us.push(now_us);
            }
        }
    }

    fn draw_push(&mut self) -> Call {
        let count = *self.random.pick(&[1, 1, 1, 2, 5]);
        let first = self.history.pushed;
        self.history.pushed += count;
        Call::Push { queue: self.random.index(QUEUES), elements: first..first + count }
    }

    fn draw_pop(&mut self) -> Call {
        let random = &mut self.random;
        let first = random.index(SORTED);
        let count = 1 + random.index(SORTED);
        let lists = |count| (first..first + count).map(|it| it % SORTED).collect();
        let (name, queues) = match random.index(8) {
            0 => ("BZPOPMIN", vec![SORTED]),
            1 => ("BLMOVE", lists(1)),
            2 => ("BLMPOP", lists(count)),
            3 | 4 => ("BLPOP", lists(1)),
            _ => ("BRPOP", lists(count)),
        };
        Call::Pop { name, queues, timeout_ms: *random.pick(self.timeouts_ms) }
    }

    fn send(&mut self, client: usize, call: Call, world: &mut World) {
        let node = *self.random.pick(&world.members());
        let Client { connection, request, .. } = &mut self.clients[client];
        connection.take_if(|it| it.is_closed() || !world.members().contains(&it.node));
        let connection = connection.get_or_insert_with(|| {
            self.opened += 1;
            Connection::new(self.opened, node, self.timeout)
        });
        let id = *request.insert(self.history.requests.len());
        connection.send(id, &call.lines());
        self.history.requests.push(Request::new(id, call, world.now_us()));
        self.advance(client, world);
    }

    /// Continues the connection of a client, and schedules its next request once this one has ended.
    fn advance(&mut self, index: usize, world: &mut World) {
        let client = &mut self.clients[index];
        let connection = client.connection.as_mut().expect("it has sent a request");
        connection.advance(world);

        let Some(id) = client.request.take_if(|_| connection.is_idle()) else { return };
        let request = &mut self.history.requests[id];
        request.end = match connection.take_replies().pop() {
            Some((_, reply)) => End::Reply(reply),
            None if mem::take(&mut connection.has_lost_operation) => End::Crash,
            None => End::Closed,
        };
        request.attempt_us = connection.last_start_us;
        request.end_us = world.now_us();
        let mean = Duration::from_millis(*self.random.pick(&[1, 1, 20, 200]));
        client.due_us = world.now_us() + 1 + micros(self.random.span(mean));
        if index < PRODUCERS && client.due_us % CYCLE_US > self.burst_us {
            client.due_us = client.due_us.next_multiple_of(CYCLE_US);
        }
    }
}
