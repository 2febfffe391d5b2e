//! How many records of 100 bytes per second can one thread append to the log?
//!
//! The benchmark `log_peers` adds concurrent writers, and compares the log with the disk and with other logs.

use std::sync::Arc;
use std::time::Duration;

use criterion::{Criterion, Throughput};
use quorate_storage::{Log, LogOptions, RealFs, SyncPolicy};

const RECORD: [u8; 100] = [0x5a; 100];

fn main() {
    let mut criterion = Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .sample_size(10)
        .configure_from_args();
    let mut group = criterion.benchmark_group("log");
    group.throughput(Throughput::Elements(1));
    for (name, sync) in [("append_synced", SyncPolicy::Always), ("append_unsynced", SyncPolicy::Os)]
    {
        // The system's temporary directory may be in memory.
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let options = LogOptions { sync, ..LogOptions::default() };
        let (log, _) =
            Log::open(Arc::new(RealFs), dir.path(), &options, |_| {}, |_| {}).expect("open");
        group.bench_function(name, |b| b.iter(|| log.append(1, &RECORD).expect("append")));
    }
    group.finish();
    criterion.final_summary();
}
