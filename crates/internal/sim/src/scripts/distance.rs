//! Contended transactions with the default timeout, on three nodes that are far apart.

use std::{assert_matches, collections::BTreeMap, time::Duration};

use quorate_node::{Command, ItemAction, Reply, TransactionCommand, TransactionItem};
use quorate_record::Key;

use super::Scripted;
use crate::Loss;

const CLIENTS: usize = 9;

/// Clients of all nodes make transfers between two accounts, with 100 ms between the nodes. Each node fails in turn.
pub(super) fn transfers_between_regions(cluster: &mut Scripted) {
    cluster.world.config.requests.timeout_follows_distance = true;
    cluster.world.found_in_zones(3, 3, 3, Duration::from_millis(50));
    for failing in 0..3 {
        cluster.wait_ms(5_000);
        let submit = |cluster: &mut Scripted, node| (cluster.world.submit(node, transfer()), node);
        let mut open = BTreeMap::from_iter((0..CLIENTS).map(|it| submit(cluster, it % 3)));
        let mut ended = 0;
        while let Some((request, node)) = open.pop_first() {
            let reply = cluster.reply_to(request);
            ended += 1;
            if cluster.world.is_running(node) {
                assert_matches!(reply, Some(Reply::Committed(_)), "transfer {ended}: {reply:?}");
                open.extend((ended < 6 * CLIENTS).then(|| submit(cluster, node)));
            }
            if ended == 3 * CLIENTS {
                cluster.world.end(failing, Loss::Process);
            }
        }
        cluster.world.start_all([failing]);
    }
}

fn transfer() -> Command {
    let add =
        |key, by| TransactionItem::new(Key::new(key).expect("a short key"), ItemAction::Add(by));
    Command::Transaction(TransactionCommand::new(vec![add("from", -1), add("to", 1)]))
}
