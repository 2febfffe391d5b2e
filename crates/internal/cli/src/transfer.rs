//! `export` and `import`, and the parts that `backup --all` shares with them.

mod confirmation;
mod export;
mod import;
mod members;
mod once;
mod progress;
#[cfg(feature = "redis")]
mod redis;

use std::{ffi::OsStr, path::PathBuf};

pub(crate) use export::{export, interrupted, interruptible};
pub(crate) use import::import;
pub(crate) use members::Cluster;
pub(crate) use progress::Progress;

use crate::database::Database;

/// The name under which the cluster lists an unfinished import or undo.
pub(crate) fn task_name(
    command: &str,
    sources: &[PathBuf],
    db: Option<Database>,
    prefix: &OsStr,
) -> String {
    let named = sources.iter().filter(|it| it.as_os_str() != "-");
    let files = named.map(|it| matches!(redis_url(it), Ok(None)).then_some(it.as_path()));
    quorate_transfer::task_name(command, files, db.map(|it| it.0), prefix.as_encoded_bytes())
}

/// The argument as a URL, if it names a Redis server.
fn redis_url(argument: &std::path::Path) -> anyhow::Result<Option<&str>> {
    let url = argument.to_str().map(str::trim_start);
    #[cfg(feature = "redis")]
    let url = url.filter(|text| quorate_transfer::RedisUrl::has_scheme(text));
    #[cfg(not(feature = "redis"))]
    let url = url.filter(|text| {
        text.contains("://") && (text.starts_with("redis") || text.starts_with("valkey"))
    });
    anyhow::ensure!(
        url.is_none() || cfg!(feature = "redis"),
        "this binary was built without the Cargo feature `redis`"
    );
    Ok(url)
}
