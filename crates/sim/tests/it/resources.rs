//! The invariants `cost` and `bounded`.

use quorate_simulator::{
    Coverage,
    internal::{RECORDED_COSTS, cost_table, run_steady_traffic},
};

#[test]
fn requests_cost_what_the_table_records() {
    let table = cost_table();
    assert!(table == RECORDED_COSTS, "if this change is intended, run `just costs`:\n{table}");
}

#[test]
fn steady_traffic_levels_off_apart_from_the_known_exceptions() {
    let mut coverage = Coverage::default();
    for seed in 0..8 {
        let mut world = run_steady_traffic(seed);
        assert_eq!(world.broken(), [""; 0], "seed {seed}");
        coverage.merge(world.coverage());
    }
    for name in [
        "exception: expired values repaired",
        "exception: purged tombstones sent",
        "exception: no purge while a node is down",
    ] {
        assert!(coverage.of(name) > 0, "`{name}` no longer occurs, so remove it");
    }
}
