//! Measures the memory that this process uses.

use std::{fs, num::NonZeroU16, path::Path};

use rustix::param::page_size;

use super::available::{machine, number_after};

/// The resident memory of one of the process's `nodes`. They share an allocator, so each is assumed to use an equal part.
pub fn resident_share(nodes: NonZeroU16) -> Option<u64> {
    Some(resident_bytes()? / u64::from(nodes.get()))
}

/// The highest [`resident_share`] so far. The kernel updates it lazily, so it can be lower than the current one.
pub fn peak_resident_share(nodes: NonZeroU16) -> Option<u64> {
    Some(number_after("VmHWM:", Path::new("/proc/self/status"))? * 1024 / u64::from(nodes.get()))
}

/// The memory of the machine.
pub fn machine_bytes() -> Option<u64> {
    Some(machine(Path::new("/"))?.bytes)
}

/// Reads the resident set size, which is the second field of `statm`, in pages (proc(5)).
pub fn resident_bytes() -> Option<u64> {
    let sizes = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * page_size() as u64)
}
