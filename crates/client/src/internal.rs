//! Items for the other crates of Quorate. They may change in any release.
//!
//! Most are the bodies of admin responses, which the server writes and the commands read. Their JSON is stable. Readers may be
//! older or newer than the node, so unknown fields and states are accepted, and a missing field gets its default.

mod cluster;
mod layout;
mod older_nodes;
mod repair;
mod status;
mod top;

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::{cluster::*, layout::*, repair::*, status::*, top::*};
use crate::{Client, ClientError, Quorums, Replicas};
pub use crate::{
    answer::needs_upgrade,
    batch::{ItemOperation, ItemParts},
    lock::LockQueues,
    transaction::{TransactionSource, transact},
};

/// The header of a rejection that lasts until an upgrade is finished. Its value is the feature level that the request needs.
pub const REQUIRED_LEVEL_HEADER: &str = "quorate-required-level";

/// The header for the client token of a request that also needs an operator's.
pub const CLIENT_TOKEN_HEADER: &str = "quorate-client-token";

/// A client for plain requests that wait for majorities. It shares the nodes and connections of `client`.
#[must_use]
pub fn with_plain_majorities(client: &Client) -> Client {
    let majority = Some(Replicas::Quorum);
    let quorums = Quorums { r: majority, w: majority, plain: true, ..Quorums::default() };
    client.share().with_quorums(quorums)
}

/// Requests `path` from the node at `addr`, without retries, and parses the response.
pub async fn get_json<T: DeserializeOwned>(
    client: &Client,
    addr: &str,
    path: &str,
) -> Result<T, ClientError> {
    serde_json::from_str(&client.get_text(addr, path).await?).map_err(invalid)
}

/// Reports to the node at `addr` that a backup of the whole cluster has been completed.
pub async fn report_backup(client: &Client, addr: &str) -> Result<(), ClientError> {
    client
        .page(addr, hyper::Method::POST, "/admin/last-backup", std::time::Duration::from_secs(5))
        .await
        .map(drop)
}

/// The second that a follower reports while it is failing before its first base. Any real one is later, and takes precedence.
pub const NO_BASE_S: u64 = 1;

/// Reports to the node at `addr` the second up to which the archive is complete, or `None` if its follower has been retired.
pub async fn report_archive(
    client: &Client,
    addr: &str,
    complete_s: Option<u64>,
) -> Result<(), ClientError> {
    let value = complete_s.map_or("none".to_owned(), |second| second.to_string());
    let path = format!("/admin/last-backup?complete_s={value}");
    client.page(addr, hyper::Method::POST, &path, std::time::Duration::from_secs(5)).await.map(drop)
}

/// Sends the encoded request of a follower to `node` through the node at `addr`, without retries. Returns the encoded response.
pub async fn read_log(
    client: &Client,
    addr: &str,
    node: Option<quorate_record::NodeId>,
    request: &[u8],
) -> Result<bytes::Bytes, ClientError> {
    use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};

    let node = node.map(|node| format!("&node={node}")).unwrap_or_default();
    let path = format!("/admin/log?request={}{node}", URL_SAFE_NO_PAD.encode(request));
    let timeout = std::time::Duration::from_secs(12);
    Ok(client.page(addr, hyper::Method::POST, &path, timeout).await?.body)
}

/// The time of a node, in whole seconds, from the `Date` header of a response.
pub async fn response_date(client: &Client) -> Result<std::time::SystemTime, ClientError> {
    let call = client.client_call(hyper::Method::GET, "/health".into(), bytes::Bytes::new());
    let response = client.call(&call, crate::answer::CallKind::Read, None).await?;
    let date = response.headers.get(hyper::header::DATE).and_then(|it| it.to_str().ok());
    date.and_then(|text| httpdate::parse_http_date(text).ok())
        .ok_or_else(|| ClientError::BadAnswer { detail: "expected a Date header".into() })
}

/// Parses a response that a method of [`Client`] has returned as JSON.
pub fn from_json<'a, T: Deserialize<'a>>(response: &'a Value) -> Result<T, ClientError> {
    T::deserialize(response).map_err(invalid)
}

/// The Redis database of a stored key, and the name that its clients use. `None` for a key of the store's own tables.
#[must_use]
pub fn split_database(key: &[u8]) -> Option<(u8, &[u8])> {
    let Some(rest) = key.strip_prefix(quorate_record::RESERVED_PREFIX) else {
        return Some((0, key));
    };
    let mut parts = rest.strip_prefix(b"db")?.splitn(2, |byte| *byte == b'/');
    Some((str::from_utf8(parts.next()?).ok()?.parse().ok()?, parts.next()?))
}

fn invalid(error: serde_json::Error) -> ClientError {
    ClientError::BadAnswer { detail: error.to_string() }
}
