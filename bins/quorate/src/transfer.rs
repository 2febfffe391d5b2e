//! `export` and `import`, and the parts that `backup --all` shares with them.

mod decode;
mod export;
mod import;
mod input;
mod members;
mod output;
mod progress;
#[cfg(feature = "redis")]
mod redis;

pub(crate) use export::{export, write_values};
pub(crate) use import::import;
pub(crate) use output::Output;

/// The argument as a URL, if it names a Redis server.
fn redis_url(argument: &std::path::Path) -> anyhow::Result<Option<&str>> {
    let is_redis = |text: &&str| {
        matches!(
            text.split_once("://"),
            Some(("redis" | "rediss" | "redis+unix" | "valkey" | "valkeys", _))
        )
    };
    let url = argument.to_str().filter(is_redis);
    anyhow::ensure!(
        url.is_none() || cfg!(feature = "redis"),
        "this binary was built without the Cargo feature `redis`"
    );
    Ok(url)
}
