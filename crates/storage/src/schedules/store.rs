//! The store: writes and removals during reads, purges, compaction, snapshots and backups.

mod scene;

use self::scene::Scene;
use super::random::{at_random_times, below, one_in, one_of};
use crate::sync::thread;

/// Runs everything at once, or a few operations on the same record, which then overlap in many more ways.
///
/// Shuttle's timeouts never expire, so a thread of the scenario stands in for the store's compaction thread.
pub(super) fn scenario() {
    let scene = Scene::open();
    match below(10) {
        0..=1 => mixed_workload(&scene),
        2..=5 => removal_during_compaction(&scene),
        6..=7 => purge_during_snapshot(&scene),
        _ => compaction_during_backup(&scene),
    }
    scene.finish();
}

/// Runs only the backup part of [`scenario`], in which a race has a window of a few steps.
pub(super) fn backup_scenario() {
    let scene = Scene::open();
    compaction_during_backup(&scene);
    scene.finish();
}

fn mixed_workload(scene: &Scene) {
    scene.populate(7);
    thread::scope(|scope| {
        scope.spawn(|| at_random_times(5, || change(scene, one_of(&[0, 2, 4, 6]))));
        scope.spawn(|| at_random_times(5, || change(scene, one_of(&[1, 3, 5]))));
        scope.spawn(|| at_random_times(6, || scene.read()));
        scope.spawn(|| at_random_times(3, || scene.purge()));
        scope.spawn(|| at_random_times(2, || scene.snapshot()));
        scope.spawn(|| at_random_times(8, || scene.compact(4)));
        scope.spawn(|| at_random_times(2, || scene.fail_power()));
        scope.spawn(|| at_random_times(1, || scene.backup()));
    });
    release_segments(scene);
}

fn change(scene: &Scene, key: usize) {
    match below(8) {
        0 => scene.forget(key),
        1..=3 => scene.put(key),
        4 => scene.delete(key),
        _ => delete_and_purge(scene, key),
    }
}

fn removal_during_compaction(scene: &Scene) {
    scene.populate(1);
    scene.fill_segment();
    scene.compact(1); // selects the segment
    thread::scope(|scope| {
        scope.spawn(|| scene.compact(one_of(&[1, 1, 6])));
        scope.spawn(|| {
            if one_in(8) {
                scene.forget(0);
            } else {
                delete_and_purge(scene, 0);
                scene.snapshot();
                scene.fail_power();
            }
        });
    });
}

fn purge_during_snapshot(scene: &Scene) {
    scene.populate(3);
    thread::scope(|scope| {
        scope.spawn(|| at_random_times(2, || scene.snapshot()));
        scope.spawn(|| (0..3).for_each(|key| delete_and_purge(scene, key)));
    });
    release_segments(scene);
}

fn compaction_during_backup(scene: &Scene) {
    scene.populate(1);
    scene.snapshot();
    delete_and_purge(scene, 0);
    scene.fill_segment();
    thread::scope(|scope| {
        scope.spawn(|| {
            scene.wait_for_backup_to_begin();
            scene.compact(16);
        });
        scope.spawn(|| scene.backup());
    });
}

fn delete_and_purge(scene: &Scene, key: usize) {
    scene.delete(key);
    scene.purge();
}

/// Compacts everything written so far, because a missing pin shows only when its segment is gone.
fn release_segments(scene: &Scene) {
    scene.fill_segment();
    scene.compact(16);
    scene.fail_power();
}
