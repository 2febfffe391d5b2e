//! Disk, memory, CPU and file descriptor usage of this process.

use std::{fs, time::Duration};

use quorate_config::resident_bytes;
use quorate_storage::fs::DiskSpace;
use rustix::{
    process::{Resource, getrlimit},
    time::{ClockId, clock_gettime},
};

/// A sample of resource usage. A field is `None` if the operating system does not report it.
#[derive(Debug, Default)]
pub(crate) struct Host {
    /// The free space available to this process on the data directory's file system.
    pub(crate) disk_free_bytes: Option<u64>,
    pub(crate) disk_size_bytes: Option<u64>,
    pub(crate) open_files: Option<u64>,
    pub(crate) max_open_files: Option<u64>,
    /// The CPU time used by all threads of this process.
    pub(crate) cpu_seconds: f64,
    pub(crate) resident_bytes: Option<u64>,
}

impl Host {
    /// Samples this process. It takes the last measurement of the disk, because a new one could block.
    pub(crate) fn look(disk: Option<DiskSpace>) -> Self {
        let open_files = fs::read_dir("/proc/self/fd").ok();
        Self {
            disk_free_bytes: disk.as_ref().map(|disk| disk.free_bytes),
            disk_size_bytes: disk.as_ref().map(|disk| disk.total_bytes),
            // Exclude the descriptor used to list the directory.
            open_files: open_files.map(|files| (files.count() as u64).saturating_sub(1)),
            max_open_files: getrlimit(Resource::Nofile).current,
            cpu_seconds: cpu_time().as_secs_f64(),
            resident_bytes: resident_bytes(),
        }
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_says_what_is_left() {
        let host = Host::look(Some(DiskSpace { total_bytes: 5, free_bytes: 2 }));
        assert_eq!((host.disk_free_bytes, host.disk_size_bytes), (Some(2), Some(5)));
        if cfg!(target_os = "linux") {
            assert!((1..host.max_open_files.unwrap()).contains(&host.open_files.unwrap()));
            assert!(host.resident_bytes.unwrap() > 100_000);
        }
        assert!(host.cpu_seconds > 0.0);
        assert!(Host::look(None).disk_free_bytes.is_none());
    }
}
