//! Divides a node's memory between its keys and its buffers (decision 53).

use std::{fs, path::Path};

use quorate_record::MAX_VALUE_BYTES;

use crate::config::ClusterConfig;

/// From this limit on, the buffers have their full sizes, and half of it is set aside for them.
const FULL_BUFFERS_FROM_BYTES: u64 = 2 << 30;

/// The memory that a node may use, in bytes; `None` for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit(Option<u64>);

impl MemoryLimit {
    /// The configured limit, or else that of the process's cgroup or of the machine.
    pub(crate) fn of(config: &ClusterConfig) -> Self {
        Self(
            config
                .max_memory_bytes
                .or_else(|| available_bytes(Path::new("/")))
                .filter(|bytes| *bytes > 0),
        )
    }

    #[cfg(feature = "redis")]
    pub(crate) const fn bytes(self) -> Option<u64> {
        self.0
    }

    /// The part for the index. Repair and a restart can add a quarter to it.
    pub(crate) fn for_keys(self) -> Option<u64> {
        self.0.map(|bytes| (bytes - bytes.min(FULL_BUFFERS_FROM_BYTES) / 2).min(bytes / 10 * 7))
    }

    /// Scales a buffer down to this limit. It keeps room for `values` of the largest size.
    pub(crate) fn buffer(self, full_bytes: usize, values: usize) -> usize {
        let bytes = self.0.unwrap_or(u64::MAX).min(FULL_BUFFERS_FROM_BYTES);
        let scaled = usize::try_from(full_bytes as u64 * bytes / FULL_BUFFERS_FROM_BYTES)
            .unwrap_or(full_bytes);
        scaled.max(values * (MAX_VALUE_BYTES + (128 << 10))).min(full_bytes)
    }
}

/// The lowest of the machine's memory and the limits of the process's cgroup and its ancestors; `None` except on Linux.
fn available_bytes(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).unwrap_or_default();
    let machine = read("proc/meminfo".as_ref()).lines().find_map(|line| {
        line.strip_prefix("MemTotal:")?
            .trim()
            .strip_suffix(" kB")?
            .parse::<u64>()
            .ok()?
            .checked_mul(1024)
    });
    let cgroups = read("proc/self/cgroup".as_ref());
    let limits = cgroups.lines().filter_map(|line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, file) = match controllers {
            "" => ("sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => {
                ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        // A container may have its own group mounted as the root. No limit reads as `max`.
        let limit = |group| read(&Path::new(mount).join(group).join(file)).trim().parse().ok();
        Path::new(group).ancestors().filter_map(limit).min()
    });
    limits.chain(machine).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_cgroups_applies() {
        let root = tempfile::tempdir().unwrap();
        let limit_with = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            available_bytes(root.path())
        };
        assert_eq!(
            limit_with("proc/self/cgroup", "4:memory:/docker/1\n0::/a.slice/b.service\n"),
            None
        );
        assert_eq!(limit_with("proc/meminfo", "MemTotal:       8 kB\n"), Some(8_192));
        assert_eq!(limit_with("sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"), Some(8_192));
        assert_eq!(limit_with("sys/fs/cgroup/a.slice/memory.max", "5000\n"), Some(5_000));
        assert_eq!(limit_with("sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"), Some(3_000));
    }

    #[test]
    fn a_small_limit_shrinks_the_buffers() {
        let [small, large] = [256 << 20, 10 << 30].map(|bytes| MemoryLimit(Some(bytes)));
        assert_eq!((small.for_keys(), small.buffer(256 << 20, 1)), (Some(128 << 20), 32 << 20));
        assert_eq!((large.for_keys(), large.buffer(256 << 20, 1)), (Some(7 << 30), 256 << 20));
        assert!(small.buffer(64 << 20, 2) > 2 * MAX_VALUE_BYTES);
    }
}
