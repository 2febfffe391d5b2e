//! Chooses the number of nodes for `--nodes-per-host auto`.

use std::{fs, thread};

use anyhow::{Context, Result};

use crate::args::init::{MAX_NODES_PER_HOST, NodesPerHost};

/// A node's disk threads and the kernel's network processing need CPU time beside its event loop.
const CORES_PER_NODE: usize = 2;
const MEMORY_PER_NODE_GIB: usize = 2;

/// Returns the number, and a paragraph with what was assumed. `init` never contacts the hosts, so it can measure only this machine.
pub(super) fn resolve(option: Option<NodesPerHost>) -> Result<(Option<usize>, String)> {
    match option {
        None => Ok((None, String::new())),
        Some(NodesPerHost::Count(count)) => Ok((Some(count), String::new())),
        Some(NodesPerHost::Auto) => {
            let cores = thread::available_parallelism()
                .context("cannot count this machine's cores; pass a number to --nodes-per-host")?;
            let memory_gib = fs::read_to_string("/proc/meminfo").ok().and_then(|it| total_gib(&it));
            let count = fitting(cores.get(), memory_gib);
            let memory = memory_gib.map_or("unknown".to_owned(), |it| format!("{it} GiB"));
            let assumption = format!(
                "Chose --nodes-per-host {count}, assuming that the hosts are like this machine (cores: {cores}, memory: {memory}).\n\
                 For other hosts, pass a number instead: one node per {CORES_PER_NODE} cores, with at least {MEMORY_PER_NODE_GIB} GiB each.\n\n"
            );
            Ok((Some(count), assumption))
        }
    }
}

fn fitting(cores: usize, memory_gib: Option<usize>) -> usize {
    let by_memory = memory_gib.map_or(usize::MAX, |it| it / MEMORY_PER_NODE_GIB);
    (cores / CORES_PER_NODE).min(by_memory).clamp(1, MAX_NODES_PER_HOST)
}

/// Rounds up, because the kernel does not report the memory that it reserves.
fn total_gib(meminfo: &str) -> Option<usize> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    Some(line.split_whitespace().next()?.parse::<usize>().ok()?.div_ceil(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcer_of_cores_and_memory_decides() {
        assert_eq!(fitting(32, Some(128)), 16);
        assert_eq!(fitting(32, total_gib("MemTotal:   16303428 kB\nMemFree: 1 kB\n")), 8);
        assert_eq!([1, 7, 512].map(|cores| fitting(cores, None)), [1, 3, 64]);
    }
}
