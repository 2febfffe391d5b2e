use std::{fs::File, io, os::unix::fs::MetadataExt};

/// Whether a file's permissions are strict enough for it to hold a secret. This is true in three
/// cases:
///
/// - Only the file's owner has access.
/// - The file is owned by root and also readable by its group (mode 0440 or 0640). This is how
///   Kubernetes and configuration management tools pass secrets to a service that runs under its
///   own account. `PostgreSQL` applies the same rule to its keys.
/// - The file is owned by root, readable by everyone, and on a read-only tmpfs. By default, Docker
///   and Kubernetes mount secrets this way, visible only inside the container.
///
/// # Errors
/// If the file's metadata cannot be read.
pub fn is_private(file: &File) -> io::Result<bool> {
    const ROOT: u32 = 0;
    let metadata = file.metadata()?;
    let open_to_others = metadata.mode() & 0o077;
    Ok(match open_to_others {
        0 => true,
        0o040 => metadata.uid() == ROOT,
        0o004 | 0o044 => metadata.uid() == ROOT && is_mounted_by_a_container_runtime(file),
        _ => false,
    })
}

/// Whether the file is on a read-only tmpfs, which is how container runtimes mount secrets.
#[cfg(target_os = "linux")]
fn is_mounted_by_a_container_runtime(file: &File) -> bool {
    use rustix::fs::{StatVfsMountFlags, fstatfs, fstatvfs};
    let is_tmpfs = fstatfs(file).is_ok_and(|it| it.f_type == 0x0102_1994); // TMPFS_MAGIC of statfs(2)
    is_tmpfs && fstatvfs(file).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY))
}

#[cfg(not(target_os = "linux"))]
fn is_mounted_by_a_container_runtime(_: &File) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn a_secret_of_root_may_be_readable_by_its_group_and_no_other_is() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let is_roots = file.as_file().metadata().unwrap().uid() == 0;
        if !is_roots {
            eprintln!("the files of root were skipped: this test does not run as root");
        }
        for (mode, expected) in [
            (0o400, true),
            (0o600, true),
            (0o440, is_roots),
            (0o640, is_roots),
            (0o660, false),
            (0o604, false),
            (0o644, false),
        ] {
            fs::set_permissions(file.path(), fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(is_private(file.as_file()).unwrap(), expected, "{mode:o}");
        }
    }
}
