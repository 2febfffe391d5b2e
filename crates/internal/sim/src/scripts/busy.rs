//! Recoveries of a cluster that is in use, while a second node stays down.
//!
//! A coordinator that fails leaves the promises for its next rounds behind. They reject the current records of their keys.

use std::time::Duration;

use quorate_node::{Command, Expiry, ReadCommand, Reply, UpdateCommand, WriteCommand};
use quorate_record::{Key, parse_integer};

use super::Scripted;
use crate::{Loss, cost::atomic};

const KEYS: usize = 12;
const ADDS: i64 = 3;

/// With four owners, two are enough to rebuild a third, but are not a majority.
#[cfg(test)]
pub(crate) fn owner_is_rebuilt_beside_a_down_one(cluster: &mut Scripted) {
    cluster.configure(&quorate_node::NodeOptions { write_quorum: 3, ..Default::default() });
    cluster.world.change_layouts(4, 4);
    cluster.wait_ms(2_000);
    cluster.fail_while_counting(1);
    cluster.lose_disk(3);
    cluster.expect_counters(3);
    cluster.world.start_all([1]);
}

/// The same with five owners, of which one is suspended. The sixth member lets the rebuilt node recover its vote.
#[cfg(test)]
pub(crate) fn owner_is_rebuilt_beside_a_down_and_a_suspended_one(cluster: &mut Scripted) {
    cluster.world.change_layouts(6, 5);
    cluster.wait_ms(2_000);
    cluster.suspend();
    cluster.fail_while_counting(1);
    cluster.lose_disk(3);
    cluster.expect_counters(3);
    cluster.world.start_all([1, super::suspensions::ABSENT]);
}

impl Scripted {
    /// Lets a node coordinate updates and writes of expiring values, and kills it.
    pub(super) fn fail_while_counting(&mut self, node: usize) {
        for number in 0..KEYS {
            let key = Key::new(format!("expiring{number}")).expect("a short key");
            let mut write = WriteCommand::new(key.clone(), Some("0".into()));
            write.expiry = Some(Expiry::AfterMs(300 * (1 + number as u64)));
            self.execute(node, atomic(Command::Write(write)));
            for key in [key, counter(number)] {
                for _ in 0..ADDS {
                    self.execute(node, Command::Update(UpdateCommand::add(key.clone(), 1)));
                }
            }
        }
        self.world.end(node, Loss::Process);
    }

    /// Waits until a node is rebuilt, and checks that it serves the counters.
    pub(super) fn expect_counters(&mut self, node: usize) {
        let until = self.world.now() + Duration::from_secs(20);
        while self.world.is_suspended(node) || !self.world.counts(node) {
            if self.world.now() > until {
                return self.world.breaks("[available] a promise blocks a rebuild".to_owned());
            }
            self.wait_ms(100);
        }
        self.wait_ms(1_000);
        for key in (0..KEYS).map(counter) {
            let reply = self.execute(node, atomic(Command::Read(ReadCommand::new(key))));
            let sum = match &reply {
                Some(Reply::Read(read)) => read.receipt.found.as_ref(),
                _ => None,
            };
            if sum.and_then(|it| parse_integer(it.value.as_ref()?)) != Some(ADDS) {
                return self.world.breaks(format!("[updates] a counter is {reply:?}"));
            }
        }
    }
}

fn counter(number: usize) -> Key {
    Key::new(format!("counted{number}")).expect("a short key")
}
