//! Identifies the free space that a directory shares with others (`docs/design/hosts.md`).
//!
//! A disk is identified by the kernel's boot id and the device, because addresses do not show which nodes share one.

use std::{
    fs::{self, File},
    num::NonZeroU32,
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::Path,
};

/// Combines the pool or the device with the random id of the running kernel. Containers share both, while machines from one image
/// share the UUIDs of their file systems.
pub(crate) fn disk_id_of(dir: &Path) -> Option<NonZeroU32> {
    let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let disk = match mount_of(dir).as_deref().and_then(pool_of) {
        Some(pool) => u32::try_from(quorate_ring::token(pool.as_bytes()) >> 32).ok()?,
        None => u32::try_from(dir.metadata().ok()?.dev()).ok()?,
    };
    NonZeroU32::new(u32::from_str_radix(boot_id.get(..8)?, 16).ok()? ^ disk)
}

/// The line of a directory's mount, in the format of `proc_pid_mountinfo(5)`.
fn mount_of(dir: &Path) -> Option<String> {
    let dir = File::open(dir).ok()?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd())).ok()?;
    let id = info.lines().find_map(|it| it.strip_prefix("mnt_id:"))?.trim();
    let mounts = fs::read("/proc/self/mountinfo").ok()?;
    String::from_utf8_lossy(&mounts)
        .lines()
        .find(|it| it.split(' ').next() == Some(id))
        .map(str::to_owned)
}

/// Names the pool of a ZFS dataset or a btrfs subvolume, for each of which `stat` reports another device.
fn pool_of(mount: &str) -> Option<&str> {
    let (kind, source) = mount.split_once(" - ")?.1.split_once(' ')?;
    match kind {
        "zfs" => source.split([' ', '/']).next(),
        "btrfs" => mount.split(' ').nth(2), // the device of the superblock
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datasets_and_subvolumes_belong_to_their_pool() {
        for (mount, pool) in [
            ("90 1 0:51 / /tank rw shared:4 - zfs tank rw,xattr", Some("tank")),
            ("91 1 0:52 / /n1 rw - zfs tank/quorate/n1 rw,xattr", Some("tank")),
            ("92 1 0:33 /@n1 /n1 rw - btrfs /dev/sda2 rw,subvol=/@n1", Some("0:33")),
            ("93 1 8:1 / / rw - ext4 /dev/sda1 rw", None),
        ] {
            assert_eq!(pool_of(mount), pool);
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_mount_of_a_directory_is_found() {
        assert!(mount_of(Path::new("/proc/self")).unwrap().contains(" - proc "));
    }
}
