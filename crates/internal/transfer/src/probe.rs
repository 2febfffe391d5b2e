//! Finds out, before an import writes, what time it is in the cluster and which features it has.

use std::time::Duration;

use quorate_client::{Client, ClientError, Consistency, Content, internal::needs_upgrade};
use quorate_record::{CausalContext, Key, Timestamp};

use crate::{
    TransferError,
    error::failed,
    ledger::{Location, Namespace},
    patience::{patiently, strict_get, write_options},
};

/// The state of the cluster at the start of an import.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    pub(crate) started: Timestamp,
    /// Whether the cluster supports conditional writes, expiry and content types.
    pub(crate) is_upgraded: bool,
}

/// Returns an internal key for test writes, in which no client has stored a value.
pub(crate) async fn probe_key(
    client: &Client,
    namespace: &Namespace,
) -> Result<Key, TransferError> {
    let (key, options) = (Location::Usual.probe_key(namespace), strict_get());
    let found = patiently(|| client.get(key.as_bytes(), &options)).await;
    let is_taken = found.map_err(|source| failed("read", &key, source))?.is_some();
    Ok(if is_taken { Location::Alternate.probe_key(namespace) } else { key })
}

impl Probe {
    /// Writes a value that expires at once. Only an upgraded cluster accepts that, and the version
    /// is the cluster's time.
    pub(crate) async fn run(client: &Client, namespace: &Namespace) -> Result<Self, TransferError> {
        let (key, options) =
            (probe_key(client, namespace).await?, write_options(Consistency::Quorum));
        let content = Content::new("").with_ttl(Duration::from_millis(1));
        // The client retries a rejection until the timeout, which covers the moment between a new
        // cluster's nodes becoming ready and enabling their features.
        match patiently(|| client.put(key.as_bytes(), content.clone(), &options)).await {
            Ok(it) => return Ok(Self { started: it.version.timestamp, is_upgraded: true }),
            Err(error) if needs_upgrade(&error) => {}
            // A release without expiry.
            Err(ClientError::BadRequest { status: 400 | 501, .. }) => {}
            Err(source) => return Err(failed("write", &key, source)),
        }
        let deleted = patiently(|| client.delete(key.as_bytes(), &options)).await;
        let deleted = deleted.map_err(|source| failed("write", &key, source))?;
        Ok(Self { started: deleted.version.timestamp, is_upgraded: false })
    }
}

/// Checks that the cluster accepts writes with a context. `key` is an entry that needs them.
pub(crate) async fn require_siblings(
    client: &Client,
    namespace: &Namespace,
    key: &Key,
) -> Result<(), TransferError> {
    let (target, options) =
        (probe_key(client, namespace).await?, write_options(Consistency::Quorum));
    let none = CausalContext::default();
    let needs_siblings = || TransferError::SiblingsNeedUpgrade(key.to_string());
    match patiently(|| client.delete_with_context(target.as_bytes(), &none, &options)).await {
        Ok(_) => Ok(()),
        Err(error) if needs_upgrade(&error) => Err(needs_siblings()),
        // A release without siblings.
        Err(ClientError::BadRequest { status: 400, .. }) => Err(needs_siblings()),
        Err(source) => Err(failed("write", &target, source)),
    }
}
