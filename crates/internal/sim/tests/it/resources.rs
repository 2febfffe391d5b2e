//! The invariants `cost` and `bounded`.

use quorate_simulator::{RECORDED_COSTS, cost_table, run_steady_traffic};

#[test]
fn requests_cost_what_the_table_records() {
    let table = cost_table();
    assert!(table == RECORDED_COSTS, "if this change is intended, run `just costs`:\n{table}");
}

#[test]
fn steady_traffic_levels_off() {
    for seed in 0..16 {
        assert_eq!(run_steady_traffic(seed).broken(), [""; 0], "seed {seed}");
    }
}
