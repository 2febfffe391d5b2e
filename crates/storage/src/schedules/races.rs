//! Shows that the scenarios find each known race from its effect on the data, without the product's assertions.

use super::{
    log,
    runner::{DEFAULT_SEEDS, first_violation},
    store,
};
use crate::race::{PLANTED, Race};

fn assert_found(race: Race, scenario: fn()) {
    PLANTED.set(Some(race));
    let violation = first_violation(scenario, DEFAULT_SEEDS);
    PLANTED.set(None);
    println!("{race:?}: {}", violation.expect("no default seed finds the race"));
}

#[test]
fn zeros_over_a_bulk_write_are_found() {
    assert_found(Race::ZerosOverBulkWrite, log::scenario);
}

#[test]
fn a_cleared_pin_is_found() {
    assert_found(Race::RenewedPinCleared, store::scenario);
}

#[test]
fn a_copy_after_a_newer_write_is_found() {
    assert_found(Race::CopyAfterNewerWrite, store::scenario);
}

#[test]
fn a_copy_of_a_forgotten_record_is_found() {
    assert_found(Race::CopyAfterForget, store::scenario);
}

#[test]
fn a_release_during_a_backup_is_found() {
    assert_found(Race::ReleaseDuringBackup, store::backup_scenario);
}
