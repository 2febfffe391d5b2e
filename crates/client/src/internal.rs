//! Items for the other crates of Quorate. They may change in any release.
//!
//! Most are the bodies of admin responses, which the server writes and the commands read. Their JSON is stable. Readers may be
//! older or newer than the node, so unknown fields and states are accepted, and a missing field gets its default.

mod cluster;
mod layout;
mod repair;
mod status;
mod top;

use std::hash::{BuildHasher, RandomState};

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

pub use self::{cluster::*, layout::*, repair::*, status::*, top::*};
use crate::{Client, ClientError, ClientOptions, Quorums, Replicas, members::Members};
pub use crate::{
    batch::{ItemOperation, ItemParts},
    collections::{batch_of_stored, hold_tree, stage_part},
    lock::LockQueues,
    transaction::{TransactionSource, transact},
};

/// The header for the client token of a request that also needs an operator's.
pub const CLIENT_TOKEN_HEADER: &str = "quorate-client-token";

/// The first format of archives that can have journals, roots and pages above 8 MiB.
pub const LARGE_RECORDS_FORMAT: u32 = 4;

/// The latest format of archives.
pub const ARCHIVE_FORMAT: u32 = LARGE_RECORDS_FORMAT;

/// The header with the latest archive format that a follower knows. Releases before 0.1.5 do not send it.
pub const ARCHIVE_FORMAT_HEADER: &str = "quorate-archive-format";

/// In `If-Match`, this and a version require that the key has no value, and has not changed after that version.
pub const ABSENT_SINCE: &str = "absent-since:";

/// Like [`Client::create`], with the condition [`ABSENT_SINCE`].
pub async fn create_if_absent_since(
    client: &Client,
    key: &[u8],
    since: quorate_record::Version,
    content: crate::Content,
    options: &crate::PutOptions,
) -> Result<crate::Conditional, ClientError> {
    let tag = format!("{ABSENT_SINCE}{since}").try_into().expect("a version is ASCII");
    client.write_if(hyper::Method::PUT, key, content, options, (hyper::header::IF_MATCH, tag)).await
}

/// A client for plain requests that wait for majorities. It shares the nodes and connections of `client`.
#[must_use]
pub fn with_plain_majorities(client: &Client) -> Client {
    let majority = Some(Replicas::Quorum);
    let quorums = Quorums { r: majority, w: majority, plain: true, ..Quorums::default() };
    client.share().with_quorums(quorums)
}

/// The index of the address that accepts a connection first, if the attempts are staggered as in a call. Nothing is sent.
pub async fn first_to_accept(addrs: Vec<String>) -> Option<usize> {
    let known = Members::new(addrs, &ClientOptions::default(), false).ok()?.known();
    known.dial(0, &[]).await.ok().map(|(at, _)| at)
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

/// Like [`Client::finish_upgrade`], and also returns the code of an error.
pub async fn finish_upgrade(
    client: &Client,
    addr: &str,
) -> Result<(), (ClientError, Option<ErrorCode>)> {
    let path = "/admin/upgrade/finish";
    let timeout = client.timeout().max(crate::client::UPGRADE_TIMEOUT);
    let response = client.ask(addr, hyper::Method::POST, path, bytes::Bytes::new(), timeout).await;
    response.map(drop).map_err(|failure| (failure.error, failure.code))
}

/// The second that a follower reports while it has no base. Any real one is later, and takes precedence.
pub const NO_BASE_S: u64 = 1;

/// The state of a follower's bases, as it reports it to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BaseState {
    /// Its chain has no base yet, so the archive cannot restore the changes that it is adding.
    Missing,
    /// Its last export has failed, or a base is long overdue.
    Failing,
    /// Neither.
    #[default]
    #[serde(other)]
    Ok,
}

/// A follower's report to the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FollowerReport {
    /// Distinguishes the followers of a cluster.
    pub follower: u64,
    /// The second up to which its archive is complete, or [`NO_BASE_S`].
    pub complete_s: u64,
    /// The state of its bases.
    pub base: BaseState,
}

/// The maximum length of the name by which a cluster knows an archive.
pub const MAX_ARCHIVE_NAME_BYTES: usize = 512;

/// Ends the warnings about the named archive, or about all, at the node at `addr`.
pub async fn retire_archive(
    client: &Client,
    addr: &str,
    archive: Option<&str>,
) -> Result<(), ClientError> {
    let archive = archive.map(archive_parameter).unwrap_or_default();
    post_report(client, addr, format!("complete_s=none{archive}")).await
}

/// Sends a follower's report about the named archive to the node at `addr`.
pub async fn report_archive(
    client: &Client,
    addr: &str,
    archive: &str,
    report: FollowerReport,
) -> Result<(), ClientError> {
    let FollowerReport { follower, complete_s, base } = report;
    let base = match base {
        BaseState::Missing => "missing",
        BaseState::Failing => "failing",
        BaseState::Ok => "ok",
    };
    let mut parameters = vec![
        format!("complete_s={complete_s}"),
        format!("&base={base}&follower={follower}"),
        archive_parameter(archive),
    ];
    loop {
        match post_report(client, addr, parameters.concat()).await {
            // Releases 0.1.4 and 0.1.3 reject the later parameters.
            Err(ClientError::BadRequest { status: 400, .. }) if parameters.len() > 1 => {
                parameters.pop()
            }
            outcome => return outcome,
        };
    }
}

fn archive_parameter(name: &str) -> String {
    format!("&archive={}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

async fn post_report(client: &Client, addr: &str, query: String) -> Result<(), ClientError> {
    let path = format!("/admin/last-backup?{query}");
    let timeout = std::time::Duration::from_secs(5);
    client.page(addr, hyper::Method::POST, &path, timeout).await.map(drop)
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

/// Returns 128 random bits in hexadecimal, for an idempotency key or the holder of a lock.
#[must_use]
pub fn unique_id() -> String {
    // Each `RandomState` has its own keys, which the operating system seeds. The process id and the time separate processes that
    // inherit that seed through a fork.
    let half = || RandomState::new().hash_one((std::process::id(), tokio::time::Instant::now()));
    format!("{:016x}{:016x}", half(), half())
}

fn invalid(error: serde_json::Error) -> ClientError {
    ClientError::BadAnswer { detail: error.to_string() }
}

/// The cause of an error, as in the field `reason` of an error response. Commands recognize the errors of a node by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// `upgrade finish` has failed before any node was asked to raise its level.
    UpgradeRejected,
    /// `upgrade finish` has failed, but may take effect.
    UpgradeUnconfirmed,
    /// Two nodes belong to different clusters.
    OtherCluster,
    /// Any other code.
    #[serde(other)]
    Unknown,
}
