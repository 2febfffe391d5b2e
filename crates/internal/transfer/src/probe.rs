//! Finds out, before an import writes, what time it is in the cluster .

use std::time::Duration;

use quorate_client::{Client, Consistency, Content};
use quorate_record::{Key, Timestamp};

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
}

/// Returns an internal key for test writes, in which no client has stored a value.
pub(crate) async fn probe_key(
    client: &Client,
    namespace: &Namespace,
) -> Result<Key, TransferError> {
    let key = Location::Usual.probe_key(namespace);
    let options = strict_get();
    let found = patiently(|| client.get(key.as_bytes(), &options)).await;
    let is_taken = found.map_err(|source| failed("read", &key, source))?.is_some();
    Ok(if is_taken { Location::Alternate.probe_key(namespace) } else { key })
}

impl Probe {
    /// Writes a value that expires at once. Its version is the cluster's time.
    pub(crate) async fn run(client: &Client, namespace: &Namespace) -> Result<Self, TransferError> {
        let key = probe_key(client, namespace).await?;
        let options = write_options(Consistency::Quorum);
        let content = Content::new("").with_ttl(Duration::from_millis(1));
        let written = patiently(|| client.put(key.as_bytes(), content.clone(), &options)).await;
        let written = written.map_err(|source| failed("write", &key, source))?;
        Ok(Self { started: written.version.timestamp })
    }
}
