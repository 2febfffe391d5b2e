//! HTTP requests to a member, from a node that has no peer connection to it yet.

use std::{error::Error, path::Path};

use quorate_client::{Client, ClientError, ClientOptions, Token};
use quorate_config::ClusterConfig;
use quorate_record::NodeId;
use quorate_transport::Address;
use serde_json::Value;

use super::JoinInfo;

type Cause = Box<dyn Error + Send + Sync>;

/// Why [`JoinInfo::fetch`] failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The member's address or this node's certificates are invalid.
    #[error(transparent)]
    Settings(Cause),
    /// The member is unreachable, or has rejected the request.
    #[error("cannot get the layout from {member}")]
    Request {
        /// The member's address.
        member: String,
        /// The cause.
        source: Cause,
    },
    /// The address serves only clients, or the member's release does not support joining.
    #[error(
        "{0} does not support joining: it runs an earlier version, or serves only clients at this address; use its \
         peer_addr or admin_addr, or upgrade the cluster first"
    )]
    Unsupported(String),
}

/// A member's description of itself, from `GET /internal/node`. It is not authenticated unless TLS is used.
pub struct Description {
    /// The id of the node.
    pub node: NodeId,
    /// The address at which peers reach it.
    pub peer_addr: Address,
    /// The cluster's fingerprint, if the layout has changed and this node is a member.
    pub fingerprint: Option<u64>,
}

impl JoinInfo {
    /// Returns the cluster description that a joining node needs at startup. This is the copy
    /// [saved](Self::kept) in the data directory `dir` if there is one, and is otherwise
    /// [fetched](Self::fetch) from `member`.
    ///
    /// Returns `None` if the request to `member` fails but `dir` already contains the cluster's
    /// layout, as it does after a restore.
    ///
    /// # Errors
    /// [`JoinError`] if the description is needed and cannot be fetched.
    pub async fn for_start(
        dir: &Path,
        member: &str,
        id: NodeId,
        config: &ClusterConfig,
    ) -> Result<Option<Self>, JoinError> {
        if let Some(kept) = Self::kept(dir) {
            return Ok(Some(kept));
        }
        match Self::fetch(member, id, config).await {
            Err(error @ JoinError::Request { .. }) if dir.join("layout").exists() => {
                let error = &error as &dyn Error;
                tracing::warn!(error, "starting with the layout in the data directory");
                Ok(None)
            }
            fetched => fetched.map(Some),
        }
    }

    /// Fetches the cluster's description from the member whose peer or operator address is `member`. The request is
    /// authenticated with the secret, operator token or certificate that `config` has for node `id`.
    ///
    /// # Errors
    /// [`JoinError`] if the settings are invalid, the request fails, or the member does not support
    /// joining.
    pub async fn fetch(
        member: &str,
        id: NodeId,
        config: &ClusterConfig,
    ) -> Result<Self, JoinError> {
        let client = client(member, id, config, credential(config))?;
        let json = match get(&client, member, "/admin/layout").await? {
            Some(mut page) => Some(page["join"].take()),
            None => get(&client, member, "/internal/join").await?,
        };
        let info = json.as_ref().and_then(Self::from_json);
        info.ok_or_else(|| JoinError::Unsupported(member.to_owned()))
    }
}

/// Asks the node at `member` to describe itself. No token is sent, because the address may have been reassigned.
pub async fn describe(
    member: &str,
    id: NodeId,
    config: &ClusterConfig,
) -> Result<Description, JoinError> {
    let path = format!("/internal/node?caller={id}");
    let page = get(&client(member, id, config, None)?, member, &path).await?;
    let parse = |page: Value| {
        Some(Description {
            node: page["node"].as_str()?.parse().ok()?,
            peer_addr: page["peer_addr"].as_str()?.parse().ok()?,
            fingerprint: super::parse_fingerprint(&page["fingerprint"]),
        })
    };
    page.and_then(parse).ok_or_else(|| JoinError::Unsupported(member.to_owned()))
}

/// Returns `None` if the path is not served at this address.
async fn get(client: &Client, member: &str, path: &str) -> Result<Option<Value>, JoinError> {
    let failed = |source| JoinError::Request { member: member.to_owned(), source };
    match client.get_text(member, path).await {
        Ok(text) => serde_json::from_str(&text).map(Some).map_err(|error| failed(error.into())),
        Err(ClientError::BadRequest { status: 404, .. }) => Ok(None),
        Err(error) => Err(failed(error.into())),
    }
}

/// The cluster secret, or else an operator token.
pub(super) fn credential(config: &ClusterConfig) -> Option<Token> {
    Token::new(config.access.cluster_secrets.first().or(config.access.operators.first())?)
}

pub(super) fn client(
    member: &str,
    id: NodeId,
    config: &ClusterConfig,
    operator_token: Option<Token>,
) -> Result<Client, JoinError> {
    let options = tls_options(id, config).map_err(JoinError::Settings)?;
    let client = Client::fixed([member], ClientOptions { operator_token, ..options });
    client.map_err(|error| JoinError::Settings(error.into()))
}

/// If TLS is configured, presents the certificate of node `id`. The certificate of a configured node must match its id, and
/// that of any other node its address.
#[cfg(feature = "tls")]
fn tls_options(id: NodeId, config: &ClusterConfig) -> Result<ClientOptions, Cause> {
    let Some(files) = config.required_tls().map(|files| files.of(id)) else {
        return Ok(ClientOptions::default());
    };
    let read =
        |path: &Path| std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()));
    let ca = read(&files.ca)?;
    let cert = read(&files.cert)?;
    let key = read(&files.key)?;
    let mut tls = quorate_client::ClientTls::with_certificate(&ca, &cert, &key)?;
    for node in config.nodes.iter().filter(|node| node.id != id) {
        for addr in [&node.addr, node.dialled(), node.operated_at()] {
            tls = tls.name(&addr.to_string(), node.id.as_str())?;
        }
    }
    Ok(ClientOptions { tls: Some(tls), ..ClientOptions::default() })
}

#[cfg(not(feature = "tls"))]
fn tls_options(_: NodeId, config: &ClusterConfig) -> Result<ClientOptions, Cause> {
    match config.tls {
        Some(_) => Err("the settings need TLS, but the feature `tls` is not enabled".into()),
        None => Ok(ClientOptions::default()),
    }
}
