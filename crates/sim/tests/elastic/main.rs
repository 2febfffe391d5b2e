//! Clusters whose layout changes keep what they promise.

use quorate_simulator::run_elastic;

/// Two seeds of each mix; `quorate-sim layouts` runs more.
#[test]
fn nodes_join_leave_and_are_replaced_while_clients_are_served() {
    let (mut epochs, mut succeeded, mut lost_disks) = (0, 0, 0);
    for seed in 0..16 {
        let (report, _) = run_elastic(seed, false);
        assert_eq!(report.violations, [""; 0], "seed {seed}");
        epochs += report.epochs;
        succeeded += report.requests.0;
        lost_disks += report.lost_disks;
    }
    assert!(epochs > 50 && succeeded > 500 && lost_disks > 5, "{epochs} {succeeded} {lost_disks}");
}
