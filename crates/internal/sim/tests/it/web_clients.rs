//! Redis clients with sessions, locks, caches, counters and transfers see no error while a link flaps or a node joins.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use quorate_node::{
    Command, ItemAction, RedisCall, Reply, RequestOptions, TransactionCommand, TransactionItem,
};
use quorate_record::{Key, MAX_VALUE_BYTES};
use quorate_redis::{Completion, Environment, Operation};
use quorate_simulator::{CommandResult, Random, World, WorldOptions, layout};

const MS: Duration = Duration::from_millis(1);
const HOT_KEYS: usize = 4;
const WARM_KEYS: usize = 200;

struct Clients {
    world: World,
    random: Random,
    nodes: usize,
    /// The open requests. Transfers have no call.
    open: BTreeMap<u64, Option<RedisCall>>,
}

impl Clients {
    /// Starts a cluster of `nodes`, and leaves a machine for one more.
    fn start(seed: u64, nodes: usize) -> Self {
        let options =
            WorldOptions { seed, nodes: nodes + 1, sync_time: 6 * MS, ..WorldOptions::default() };
        let mut world = World::before_start(options);
        world.change_layouts(nodes, 3);
        world.run_for(3_000 * MS);
        let random = Random::stream(seed, "clients");
        Self { world, random, nodes, open: BTreeMap::new() }
    }

    fn submit(&mut self, command: Command, call: Option<RedisCall>) {
        let request = self.world.submit(self.random.index(self.nodes), command);
        self.open.insert(request, call);
    }

    fn send(&mut self, line: &str) {
        let words: Vec<bytes::Bytes> = line.split(' ').map(|it| it.to_owned().into()).collect();
        let name = words[1].clone();
        let command = quorate_redis::Command::new(words).unwrap();
        let operation = Operation::new(name.clone(), vec![command]).unwrap();
        let call = RedisCall::new(Key::new(name).unwrap(), Arc::new(operation));
        self.submit(call.command(RequestOptions::default(), MAX_VALUE_BYTES), Some(call));
    }

    fn transfer(&mut self, group: usize) {
        let from = self.random.index(3);
        let items = [(from, -1), ((from + 1) % 3, 1)].map(|(account, amount)| {
            let key = Key::new(format!("account{group}.{account}")).unwrap();
            TransactionItem::new(key, ItemAction::Add(amount))
        });
        self.submit(Command::Transaction(TransactionCommand::new(items.into())), None);
    }

    fn use_key(&mut self) {
        let keys = *self.random.pick(&[HOT_KEYS, WARM_KEYS]);
        let key = self.random.index(keys);
        let lines: &[&str] = match self.random.index(5) {
            0 => &["GET session#", "SET session# v EX 600", "EXPIRE session# 600"],
            1 => &["SET lock# v NX PX 200"],
            2 => &["GET cache#", "SET cache# v EX 600", "DEL cache#"],
            3 => &["INCR counter#"],
            _ => return self.transfer(key),
        };
        lines.iter().for_each(|line| self.send(&line.replace('#', &key.to_string())));
    }

    /// Uses about 400 keys per second.
    fn run_for(&mut self, duration: Duration) {
        let end = self.world.now() + duration;
        while self.world.now() < end {
            self.use_key();
            self.world.run_for(self.random.between(Duration::ZERO, 5 * MS));
        }
    }

    fn assert_no_error(mut self) {
        self.world.run_until_answered();
        for CommandResult { request, reply, at, .. } in self.world.take_results() {
            let reply = reply.unwrap();
            let Some(call) = self.open.remove(&request) else { continue };
            let is_success = match &call {
                Some(call) => matches!(
                    call.completion(Box::new(reply.clone()), &Environment::new(0, 0)),
                    Completion::Applied(_)
                ),
                None => matches!(reply, Reply::Committed(_)),
            };
            assert!(is_success, "request {request} at {at:?}: {reply:?}");
        }
        assert!(self.open.is_empty());
        assert_eq!(self.world.broken(), [""; 0]);
    }
}

#[test]
fn a_link_flaps() {
    for (seed, nodes) in [(0, 3), (1, 3), (2, 5)] {
        let mut clients = Clients::start(seed, nodes);
        let one = clients.random.index(nodes);
        for _ in 0..8 {
            let [up, down] = [(); 2].map(|()| clients.random.between(50 * MS, 1_000 * MS));
            clients.run_for(up);
            clients.world.clog(one, (one + 1) % nodes, down);
            clients.run_for(down);
        }
        clients.assert_no_error();
    }
}

#[test]
fn a_node_joins() {
    let mut clients = Clients::start(0, 3);
    clients.world.start(3).unwrap();
    clients.run_for(1_000 * MS);
    clients.world.change_layout(0, layout(0..4, 3), []).unwrap();
    clients.run_for(6_000 * MS);
    assert_eq!(clients.world.latest().map(|it| it.number), Some(2));
    clients.assert_no_error();
}
