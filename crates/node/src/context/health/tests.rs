use quorate_record::Timestamp;

use super::*;
use crate::{
    StoreOp,
    testing::{MS, Surroundings, id},
};

/// Runs syncs that take these numbers of ticks, each followed by `idle` ticks. Returns whether the disk hangs, once for each change.
fn hangs(syncs: &[u32], idle: u32) -> Vec<bool> {
    let mut disk = DiskWatch::default();
    let mut states = Vec::new();
    for (id, ticks) in (1..).zip(syncs) {
        disk.started(id, &StoreOp::ReserveClock { ceiling: Timestamp::ZERO });
        for _ in 0..*ticks {
            assert!(disk.tick());
            states.push(disk.hangs());
        }
        disk.completed(id);
        for _ in 0..idle {
            disk.tick();
            states.push(disk.hangs());
        }
    }
    states.dedup();
    states
}

#[test]
fn a_slow_disk_does_not_hang_and_a_hung_one_does_not_flap() {
    assert_eq!(hangs(&[16; 10], 0), [false]);
    assert_eq!(hangs(&[24, 8, 24, 24], 0), [false, true]);
    assert_eq!(hangs(&[24, 1, 1, 1, 1, 1, 1], 0), [false, true, false]);
}

#[test]
fn idle_time_between_slow_syncs_counts_as_a_recovery_only_once() {
    assert_eq!(hangs(&[24; 8], 12), [false, true, false, true]);
    assert_eq!(hangs(&[24, 24, 1], 12), [false, true, false, true, false]);
}

#[test]
fn a_link_is_faulty_only_if_another_node_keeps_reaching_its_other_end() {
    let mut surroundings = Surroundings::new(3);
    surroundings.mark_down(id("n2"));
    let cx = surroundings.context();
    let mut health = Health::new(id("n1"));
    let reports =
        [(0, true), (500, false), (2_000, true), (3_500, true), (4_000, false), (14_000, false)];
    let is_healthy = reports.map(|(ms, reaches_n2)| {
        let unreachable = if reaches_n2 { vec![] } else { vec![id("n2")] };
        let report = HealthReport { unreachable, ..HealthReport::default() };
        health.reported(id("n3"), report, cx.peers, cx.now.instant + MS * ms);
        health.is_healthy(id("n1"))
    });
    assert_eq!(is_healthy, [true, true, true, false, false, true]);
}

#[test]
fn a_node_and_its_peers_avoid_its_disk_while_that_has_a_fault() {
    let mut surroundings = Surroundings::new(3);
    let cx = surroundings.context();
    let [mut peer, mut faulty] = ["n1", "n3"].map(|it| Health::new(id(it)));
    for has_fault in [true, false] {
        faulty.disk.has_fault = has_fault;
        peer.reported(id("n3"), faulty.report(cx.peers), cx.peers, cx.now.instant);
        assert_eq!([&peer, &faulty].map(|it| it.is_stalled(id("n3"))), [has_fault; 2]);
    }
}
