//! Measures and probes the disk off the event loop, and reports its usage and its faults to the node (`docs/design/hints-and-repair.md`).

use std::{sync::Arc, time::Duration};

use quorate_local::DataDir;
use quorate_storage::internal::probe_disk;
use tokio::{sync::Notify, task::spawn_blocking, time::sleep};

use crate::{driver::Driver, hang::watch_for_hang};

const TICK: Duration = Duration::from_secs(1);
const MAX_CHECK_S: usize = 5;
const PROBE_EVERY: Duration = Duration::from_secs(2);

/// Blocks to measure the disk before the first write, and returns the task that does all later checks.
pub(crate) fn start(driver: Arc<Driver>) -> impl Future<Output = ()> {
    driver.data_dir.identify_disk();
    let usage = driver.data_dir.usage();
    let requested = Arc::new(Notify::new());
    let request = Arc::clone(&requested);
    driver.data_dir.measure_in_background(move || request.notify_one());
    async move {
        driver.report_usage(usage);
        tokio::join!(
            check_regularly(&driver),
            measure_on_request(&driver, &requested),
            probe_while_idle(&driver),
        );
    }
}

async fn check_regularly(driver: &Arc<Driver>) {
    loop {
        run_check(driver, driver.blocking(DataDir::check_disk)).await;
        driver.report_usage(driver.data_dir.last_usage());
        sleep(TICK).await;
    }
}

async fn measure_on_request(driver: &Arc<Driver>, requested: &Notify) {
    loop {
        requested.notified().await;
        driver.blocking(DataDir::measure_unlocked).await;
        if let Some(usage) = driver.data_dir.changed_usage() {
            driver.report_usage(usage);
        }
    }
}

/// The node notices a hung or rejecting disk only by its own operations.
async fn probe_while_idle(driver: &Driver) {
    let mut earlier_seq = None;
    loop {
        let seq = driver.data_dir.store().last_seq();
        if earlier_seq.replace(seq).is_none_or(|earlier| earlier == seq) {
            let dir = driver.data_dir.path().to_owned();
            let probe = async {
                if let Ok(outcome) = spawn_blocking(move || probe_disk(&dir)).await {
                    driver.data_dir.note_probe(&outcome);
                }
            };
            run_check(driver, probe).await;
        }
        sleep(PROBE_EVERY).await;
    }
}

/// Waits for a check, and tells the node whether the disk has a fault. It has one while the check is overdue.
async fn run_check(driver: &Driver, check: impl Future) {
    let set_hangs = |hangs| {
        driver.data_dir.note_hung_check(hangs);
        driver.report_disk_fault();
    };
    watch_for_hang(check, MAX_CHECK_S, set_hangs).await;
    driver.report_disk_fault();
}
