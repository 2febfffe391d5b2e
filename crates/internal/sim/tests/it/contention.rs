//! Many clients make transfers among a few accounts, while one node after the other hangs.

use std::{collections::BTreeMap, time::Duration};

use quorate_node::{Command, ItemAction, Reply, TransactionCommand, TransactionItem};
use quorate_record::Key;
use quorate_simulator::{CommandResult, Random, World, WorldOptions};

const MS: Duration = Duration::from_millis(1);
const NODES: usize = 3;
const CLIENTS: usize = 30;
const ACCOUNTS: usize = 6;

struct Bank {
    world: World,
    random: Random,
    /// The node of each open request.
    open: BTreeMap<u64, usize>,
}

impl Bank {
    fn open(seed: u64) -> Self {
        let mut world = World::new(WorldOptions { seed, ..WorldOptions::default() });
        world.run_for(2_000 * MS);
        let mut bank = Self { world, random: Random::stream(seed, "bank"), open: BTreeMap::new() };
        (0..CLIENTS).for_each(|client| bank.submit(client % NODES));
        bank
    }

    /// Sends a transfer, or now and then an audit of all accounts.
    fn submit(&mut self, node: usize) {
        let item = |account: usize, action| {
            TransactionItem::new(Key::new(format!("a{}", account % ACCOUNTS)).unwrap(), action)
        };
        let from = self.random.index(ACCOUNTS);
        let to = from + 1 + self.random.index(ACCOUNTS - 1);
        let items = if self.random.chance(0.03) {
            (0..ACCOUNTS).map(|account| item(account, ItemAction::Get)).collect()
        } else {
            vec![item(from, ItemAction::Add(-1)), item(to, ItemAction::Add(1))]
        };
        let request = self.world.submit(node, Command::Transaction(TransactionCommand::new(items)));
        self.open.insert(request, node);
    }

    /// Keeps the clients busy, and checks the replies of the nodes other than `hung`. Returns their number.
    fn run(&mut self, duration: Duration, hung: usize) -> usize {
        let end = self.world.now() + duration;
        let mut committed = 0;
        while self.world.now() < end {
            self.world.run_for(MS);
            for CommandResult { request, reply, .. } in self.world.take_results() {
                let node = self.open.remove(&request).unwrap();
                assert!(node == hung || matches!(reply, Ok(Reply::Committed(_))), "{reply:?}");
                committed += usize::from(node != hung);
                self.submit(node);
            }
        }
        committed
    }
}

#[test]
fn transfers_at_other_nodes_succeed_while_a_node_hangs_and_when_it_continues() {
    for (seed, hang_ms) in (0..12).zip([100, 400, 1_200, 2_500].into_iter().cycle()) {
        let mut bank = Bank::open(seed);
        let hung = bank.random.index(NODES);
        bank.run(400 * MS, hung);
        bank.world.pause(hung, hang_ms * MS);
        bank.run(hang_ms * MS, hung);
        let committed = bank.run(1_500 * MS, hung);
        assert!(committed > 5 * CLIENTS, "seed {seed}: only {committed} have committed");
        assert_eq!(bank.world.broken(), [""; 0], "seed {seed}");
    }
}
