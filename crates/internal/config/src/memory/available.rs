//! Finds out how much memory Linux lets this process use.

use std::{
    fmt, fs,
    num::NonZeroU16,
    path::{Path, PathBuf},
};

/// cgroup v1 shows a group without a limit as a number just below 2^63.
const UNLIMITED_FROM_BYTES: u64 = 1 << 62;

/// Where to find the limits in one version of cgroups.
struct Hierarchy {
    mount: &'static str,
    /// Each file, and the label before the number in it.
    files: [(&'static str, &'static str); 2],
}

/// `memory.stat` includes the limits of ancestors that a container cannot see.
const CGROUP_V1: Hierarchy = Hierarchy {
    mount: "sys/fs/cgroup/memory",
    files: [("memory.limit_in_bytes", ""), ("memory.stat", "hierarchical_memory_limit ")],
};

/// Above `memory.high`, the kernel throttles a process until it is of no use. No limit reads as `max`.
const CGROUP_V2: Hierarchy =
    Hierarchy { mount: "sys/fs/cgroup", files: [("memory.max", ""), ("memory.high", "")] };

/// An amount of memory, and the file that states it.
#[derive(Debug)]
pub(super) struct Available {
    pub(super) bytes: u64,
    source: PathBuf,
    /// The number of nodes among which the amount in the file was divided.
    shares: NonZeroU16,
}

impl Available {
    const fn new(bytes: u64, source: PathBuf) -> Self {
        Self { bytes, source, shares: NonZeroU16::MIN }
    }

    /// One of `shares` equal parts; `None` if there is no limit.
    fn share(self, shares: NonZeroU16) -> Option<Self> {
        let is_limit = (1..UNLIMITED_FROM_BYTES).contains(&self.bytes);
        is_limit.then(|| Self { bytes: self.bytes / u64::from(shares.get()), shares, ..self })
    }
}

/// Shows the source.
impl fmt::Display for Available {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.shares.get() {
            1 => write!(f, "{}", self.source.display()),
            nodes => write!(f, "{} divided among {nodes} nodes", self.source.display()),
        }
    }
}

/// The lowest of the machine's memory and the limits of the process's cgroup and its ancestors; `None` except on Linux. `root` is
/// the root of the file system. The machine's `nodes` share all of these, except for a cgroup like that of one systemd service,
/// which only the nodes `in_process` share.
pub(super) fn available(
    root: &Path,
    nodes: NonZeroU16,
    in_process: NonZeroU16,
) -> Option<Available> {
    let machine = machine(root).and_then(|it| it.share(nodes));
    machine.into_iter().chain(cgroup_limits(root, nodes, in_process)).min_by_key(|it| it.bytes)
}

pub(super) fn machine(root: &Path) -> Option<Available> {
    let total = |path: &Path| number_after("MemTotal:", path)?.checked_mul(1024);
    let source = root.join("proc/meminfo");
    if let Some(bytes) = total(&source) {
        return Some(Available::new(bytes, source));
    }
    // systemd's `ProcSubset=pid` hides that file, but not those of the NUMA nodes.
    let source = root.join("sys/devices/system/node");
    let nodes = fs::read_dir(&source).ok()?.flatten();
    let bytes = nodes.filter_map(|node| total(&node.path().join("meminfo"))).sum();
    Some(Available::new(bytes, source))
}

fn cgroup_limits(root: &Path, nodes: NonZeroU16, in_process: NonZeroU16) -> Vec<Available> {
    let memberships = fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let mut limits = Vec::new();
    for (hierarchy, group) in memberships.lines().filter_map(memory_group) {
        // A container may have its own group mounted as the root, which is the last ancestor.
        for ancestor in group.ancestors() {
            let is_own = ancestor == group && ancestor.parent().is_some();
            let shares = if is_own { in_process } else { nodes };
            limits.extend(hierarchy.files.iter().filter_map(|(file, label)| {
                let source = root.join(hierarchy.mount).join(ancestor).join(file);
                Available::new(number_after(label, &source)?, source).share(shares)
            }));
        }
    }
    limits
}

/// Parses a line of `/proc/self/cgroup`. Returns `None` if its hierarchy cannot limit memory.
fn memory_group(line: &str) -> Option<(Hierarchy, &Path)> {
    let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
    let hierarchy = match controllers {
        "" => CGROUP_V2,
        _ if controllers.split(',').any(|it| it == "memory") => CGROUP_V1,
        _ => return None,
    };
    Some((hierarchy, Path::new(group)))
}

pub(super) fn number_after(label: &str, file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds the files one by one, and checks the limit after each.
    fn assert_limits(files: &[(&str, &str, Option<u64>)]) {
        assert_shares(1, 1, files);
    }

    fn assert_shares(nodes: u16, in_process: u16, files: &[(&str, &str, Option<u64>)]) {
        let root = tempfile::tempdir().unwrap();
        for (name, text, expected) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            assert_eq!(
                available(root.path(), nodes.try_into().unwrap(), in_process.try_into().unwrap())
                    .map(|it| it.bytes),
                *expected,
                "{name}"
            );
        }
    }

    #[test]
    fn the_lowest_limit_of_the_machine_the_cgroup_and_its_ancestors_applies() {
        assert_limits(&[
            ("proc/self/cgroup", "0::/a.slice/b.service\n", None),
            ("proc/meminfo", "MemTotal:       8 kB\nMemFree: 1 kB\n", Some(8_192)),
            ("sys/fs/cgroup/a.slice/b.service/memory.max", "max\n", Some(8_192)),
            ("sys/fs/cgroup/a.slice/memory.max", "5000\n", Some(5_000)),
            ("sys/fs/cgroup/a.slice/b.service/memory.high", "4000\n", Some(4_000)),
            ("sys/fs/cgroup/memory.high", "3000\n", Some(3_000)),
        ]);
    }

    #[test]
    fn nodes_share_every_limit_but_that_of_their_own_service() {
        assert_shares(
            4,
            1,
            &[
                ("proc/self/cgroup", "0::/a.slice/b.service\n", None),
                ("sys/fs/cgroup/memory.high", "9223372036854771712\n", None),
                ("proc/meminfo", "MemTotal:       8 kB\n", Some(2_048)),
                ("sys/fs/cgroup/a.slice/b.service/memory.max", "2000\n", Some(2_000)),
                ("sys/fs/cgroup/a.slice/memory.max", "6000\n", Some(1_500)),
                ("sys/fs/cgroup/memory.max", "4000\n", Some(1_000)),
                ("proc/self/cgroup", "0::/\n", Some(1_000)),
            ],
        );
    }

    #[test]
    fn the_nodes_of_a_process_share_the_limit_of_its_service() {
        assert_shares(
            4,
            2,
            &[
                ("proc/self/cgroup", "0::/b.service\n", None),
                ("proc/meminfo", "MemTotal:       8 kB\n", Some(2_048)),
                ("sys/fs/cgroup/b.service/memory.max", "2000\n", Some(1_000)),
            ],
        );
    }

    #[test]
    fn a_container_with_cgroup_v1_finds_the_limit_of_a_hidden_ancestor() {
        let stat = "cache 7\nhierarchical_memory_limit 2000\nhierarchical_memsw_limit 9\n";
        assert_limits(&[
            ("proc/self/cgroup", "5:cpu:/other\n4:memory:/docker/1\n", None),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n", None),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n", Some(3_000)),
            ("sys/fs/cgroup/memory/memory.stat", stat, Some(2_000)),
        ]);
    }

    #[test]
    fn the_numa_nodes_stand_in_for_a_hidden_meminfo() {
        assert_limits(&[
            ("sys/devices/system/node/online", "0-1\n", None),
            ("sys/devices/system/node/node0/meminfo", "Node 0 MemTotal:   2 kB\n", Some(2_048)),
            ("sys/devices/system/node/node1/meminfo", "Node 1 MemTotal:   1 kB\n", Some(3_072)),
        ]);
    }
}
