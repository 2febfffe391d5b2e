//! Detects a URL that names the cluster itself, as `REDIS_URL` does in the profile of `quorate init`.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

use quorate_client::{Client, Consistency, Content};
use redis::Value;

use super::{
    Scope,
    error::{MigrationError, Result},
    server::{Server, command},
};
use crate::{
    ledger::{MARKER_MAGIC, MARKERS},
    patience::write_options,
};

const LIFETIME: Duration = Duration::from_secs(30);

/// Fails if `server` is a node of the cluster. It may be one of another cluster, and only then a hidden key is written.
pub(super) async fn ensure_distinct(
    client: &Client,
    scope: &Scope,
    server: &mut Server,
) -> Result<()> {
    if !server.is_quorate {
        return Ok(());
    }
    let name = format!("{MARKERS}identity/{:016x}", RandomState::new().hash_one(0));
    let key = scope.namespace(client).await?.key(name);
    let content = Content::new(MARKER_MAGIC).with_ttl(LIFETIME);
    // A token that may not write can still compare and export.
    let is_written =
        client.put(key.as_bytes(), content, &write_options(Consistency::Atomic)).await.is_ok();
    if is_written
        && server.request(Some(0), &[command("EXISTS", &[key.as_bytes()])])? == [Value::Int(1)]
    {
        return Err(MigrationError::Refused(
            "the Redis URL names this Quorate cluster itself; use the address of the other server"
                .into(),
        ));
    }
    Ok(())
}
