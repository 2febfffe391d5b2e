//! Disk, memory, CPU and file descriptor usage of this process.

use std::{fs, num::NonZeroU16, path::Path, time::Duration};

use rustix::{
    fs::{StatVfs, statvfs},
    param::page_size,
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
    /// Samples this process and the file system that contains `dir`.
    pub(crate) fn look(dir: &Path) -> Self {
        let disk = statvfs(dir).ok();
        let open_files = fs::read_dir("/proc/self/fd").ok();
        Self {
            disk_free_bytes: disk.as_ref().map(free),
            disk_size_bytes: disk.as_ref().map(|disk| disk.f_blocks.saturating_mul(disk.f_frsize)),
            // Exclude the descriptor used to list the directory.
            open_files: open_files.map(|files| (files.count() as u64).saturating_sub(1)),
            max_open_files: getrlimit(Resource::Nofile).current,
            cpu_seconds: cpu_time().as_secs_f64(),
            resident_bytes: resident_bytes(),
        }
    }
}

const fn free(disk: &StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The resident memory of one of the process's `nodes`. They share an allocator, so each is assumed to use an equal part.
pub(crate) fn resident_share(nodes: NonZeroU16) -> Option<u64> {
    Some(resident_bytes()? / u64::from(nodes.get()))
}

/// Reads the resident set size, which is the second field of `statm`, in pages (proc(5)).
fn resident_bytes() -> Option<u64> {
    let sizes = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_says_what_is_left() {
        let folder = tempfile::tempdir().unwrap();
        let host = Host::look(folder.path());
        assert!(host.disk_free_bytes.unwrap() <= host.disk_size_bytes.unwrap());
        if cfg!(target_os = "linux") {
            assert!((1..host.max_open_files.unwrap()).contains(&host.open_files.unwrap()));
            assert!(host.resident_bytes.unwrap() > 100_000);
        }
        assert!(host.cpu_seconds > 0.0);
        assert!(Host::look("/there/is/no/such/folder".as_ref()).disk_free_bytes.is_none());
    }
}
