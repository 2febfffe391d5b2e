//! The name by which a cluster knows an archive: its location, and `@` and its host if that is known.

use std::{
    fs,
    path::{self, Component, Path, PathBuf},
};

use quorate_client::internal::MAX_ARCHIVE_NAME_BYTES;
use quorate_transfer::{bucket_endpoint, is_url};

use crate::Usage;

/// The name of the archive at `location`, however that is spelled.
pub(super) fn of(location: &Path) -> String {
    let host = if is_url(location) { endpoint_host() } else { own_host() };
    let name = normalized(location) + &host.map(|it| format!("@{it}")).unwrap_or_default();
    let mut name = name.replace(char::is_control, "?");
    while name.len() > MAX_ARCHIVE_NAME_BYTES {
        name.remove(0);
    }
    name
}

/// Finds the archive that an operator means by a name or a location.
pub(super) fn find<'a>(given: &Path, names: &[&'a str]) -> Result<&'a str, Usage> {
    let own = of(given);
    let on_any_host = normalized(given) + "@";
    let exact = names.iter().find(|it| given.as_os_str() == **it || own == **it);
    // A directory is retired from another host once its own is lost. The same URL in another store is another archive.
    let mut similar = names.iter().filter(|it| !is_url(given) && it.starts_with(&on_any_host));
    exact.or(similar.next().filter(|_| similar.next().is_none())).copied().ok_or_else(|| {
        let known = if names.is_empty() { "none by name".to_owned() } else { names.join(", ") };
        Usage(format!("{} does not name one archive; the cluster knows {known}", given.display()))
    })
}

/// Links are not resolved, so the result does not depend on whether the directory exists.
fn normalized(location: &Path) -> String {
    if is_url(location) {
        return location.to_string_lossy().trim_end_matches('/').to_owned();
    }
    let mut whole = PathBuf::new();
    for part in path::absolute(location).as_deref().unwrap_or(location).components() {
        match part {
            Component::ParentDir => _ = whole.pop(),
            part => whole.push(part),
        }
    }
    whole.display().to_string()
}

fn endpoint_host() -> Option<String> {
    Some(bucket_endpoint()?.split('/').nth(2)?.to_owned())
}

/// `None` without systemd, because a container gets a new host name at each start.
fn own_host() -> Option<String> {
    fs::metadata("/run/systemd/system").ok()?;
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_found_by_any_spelling_unless_several_hosts_have_it() {
        let own = of("archive".as_ref());
        let names = [&*own, "/a@one.test", "/a@two.test", "s3://b/c@store.test"];
        let found = ["./x/../archive/", "/a", "/a@two.test", "s3://b/c@store.test", "s3://b/c"]
            .map(|it| find(it.as_ref(), &names).ok());
        assert_eq!(found, [Some(names[0]), None, Some(names[2]), Some(names[3]), None]);
    }
}
