//! Schedules with distant zones.

use std::time::Duration;

use quorate_node::{NodeOptions, Operation};

use super::{Acks, Scripted, moves_records, plain_keys};

impl Scripted {
    fn submit_locally(&mut self, node: usize, operation: &Operation) {
        for key in plain_keys().take(8) {
            self.actors.plain.submit(&mut self.world, node, key, operation.clone(), Acks::Local);
        }
        self.wait_ms(60);
    }
}

/// Two of a zone's three owners acknowledge writes while they are cut off. One loses its disk, and reaches all but the other.
pub(crate) fn local_writes_outlast_a_disk(cluster: &mut Scripted) {
    cluster.configure(&NodeOptions {
        hint_max_bytes: 0,
        write_quorum: 4,
        ..NodeOptions::default()
    });
    cluster.world.found_in_zones(6, 6, 2, Duration::from_millis(10));
    cluster.wait_ms(4_000);
    cluster.part(&[0, 2], &[1, 3, 4, 5]);
    cluster.wait_ms(5_000);
    cluster.submit_locally(0, &Operation::Put("value".into()));
    cluster.holds_back().base =
        |from, to, request| (from == 2 || to == 2) && moves_records(request);
    cluster.lose_disk(0);
    cluster.world.join_all();
    cluster.part(&[2], &[0, 4]);
    cluster.wait_ms(6_000);
    cluster.submit_locally(4, &Operation::Get);
}

/// One of three regions that are 200 ms apart is cut off. It serves local requests, and the others share a counter.
#[cfg(test)]
pub(crate) fn region_is_cut_off(cluster: &mut Scripted) {
    cluster.world.found_in_zones(6, 6, 3, Duration::from_millis(100));
    cluster.wait_ms(8_000);
    cluster.part(&[0, 3], &[1, 2, 4, 5]);
    for _ in 0..2 {
        cluster.submit_locally(0, &Operation::Put("value".into()));
        cluster.submit_locally(3, &Operation::Get);
        assert!(cluster.actors.plain.are_answered() && cluster.actors.plain.told.failed == 0);
        cluster.wait_ms(5_000);
    }
    // An update can take four round trips: one to the coordinator, one for the running round, and two for its own round.
    assert_eq!(failed_updates(cluster, Duration::from_millis(1_200)), 0);
    // With a timeout of exactly four, a few fail. The nodes must not start to compete with the coordinator because of that.
    let failed = failed_updates(cluster, Duration::from_millis(800));
    assert!(failed <= 4, "{failed} updates have failed");
}

/// Sends 200 updates of one counter to the nodes of two regions, and counts those that fail.
#[cfg(test)]
fn failed_updates(cluster: &mut Scripted, timeout: Duration) -> usize {
    use quorate_node::{Command, Reply, UpdateCommand};

    let counter = quorate_record::Key::new("counter").expect("a short key");
    let mut requests = Vec::new();
    for node in [1, 2, 4, 5].into_iter().cycle().take(200) {
        let mut add = UpdateCommand::add(counter.clone(), 1);
        add.options.timeout = Some(timeout);
        requests.push(cluster.world.submit(node, Command::Update(add)));
        cluster.world.run_for(Duration::from_millis(25));
    }
    let replies = requests.into_iter().map(|request| cluster.reply_to(request));
    replies.filter(|reply| !matches!(reply, Some(Reply::Updated(_)))).count()
}
