//! Rare schedules of faults of one machine.

use std::time::Duration;

use quorate_node::{NodeOptions, Operation};
use quorate_storage::fault::{Crash, Fault, FaultKind};

use super::{Acks, Scripted, plain_keys};
use crate::{FileOptions, Loss, name};

/// A second process of the third node starts on a copy of its disk, while the original process is still responsive.
pub(crate) fn second_process_starts(cluster: &mut Scripted) {
    cluster.begin(3, 0);
    let world = &mut cluster.world;
    let first = world.node(2).and_then(|node| node.process());
    world.start_extra(2, world.copy_disk(2));
    for _ in 0..100 {
        cluster.wait_ms(25);
        if cluster.world.node(0).and_then(|node| node.process_of(name(2))) != first {
            cluster.world.breaks("[processes] n1 replaces a process that responds".to_owned());
            break;
        }
    }
    cluster.world.end_extra();
}

/// One file operation of the third node fails during a few writes, and then the node loses power. This is repeated with
/// each operation as the failing one.
pub(crate) fn error_precedes_a_power_failure(cluster: &mut Scripted) {
    let files = FileOptions {
        segment_bytes: 64 << 10,
        max_payload_bytes: 8 << 10,
        ..FileOptions::default()
    };
    cluster.world.reconfigure(2, files, NodeOptions::default());
    cluster.begin(3, 0);
    for operation in 0..40 {
        // Write more than one segment, so that the active segment is one that this process created.
        write_large_values(cluster, 12);
        let files = cluster.world.files(2);
        let at = files.operations() + operation;
        files.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: false, seed: at }));
        write_large_values(cluster, 6);
        cluster.world.end(2, Loss::Power(Crash::Nothing));
        cluster.world.start_all([2]);
        if !cluster.world.broken().is_empty() {
            return;
        }
        cluster.world.run_for(Duration::from_secs(4)); // it reconnects
    }
}

fn write_large_values(cluster: &mut Scripted, count: usize) {
    for key in plain_keys().take(count) {
        let put = Operation::Put(vec![7; 6 << 10].into());
        cluster.actors.plain.submit(&mut cluster.world, 0, key, put, Acks::Strict);
        cluster.wait_ms(25);
    }
}
