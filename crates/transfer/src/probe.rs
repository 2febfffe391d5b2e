//! Finds out, before an import writes, what time it is in the cluster and what the cluster accepts.

use std::time::Duration;

use quorate_client::{Client, ClientError, Consistency, Content};
use quorate_record::{CausalContext, Key, Timestamp, Version};

use crate::{
    Entry, TransferError,
    error::failed,
    ledger,
    patience::{needs_upgrade, patiently, write_options},
};

/// The state of the cluster at the start of an import.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    pub(crate) started: Timestamp,
    /// Whether the cluster supports conditional writes, expiry and content types.
    pub(crate) is_upgraded: bool,
}

/// An internal key that never keeps a value.
fn probe_key() -> String {
    format!("{}probe", ledger::PREFIX)
}

impl Probe {
    /// Writes a value that expires at once. Only an upgraded cluster accepts that, and the version
    /// is the cluster's time.
    pub(crate) async fn run(client: &Client) -> Result<Self, TransferError> {
        let (key, options) = (probe_key(), write_options(Consistency::Quorum));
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

/// Checks that the siblings of the entry `key` may have this many bytes, with a value that is
/// deleted again. A rejection during the import would leave the key with only some of them.
async fn check_sibling_bytes(
    client: &Client,
    key: &Key,
    bytes: usize,
) -> Result<(), TransferError> {
    let (target, options) = (probe_key(), write_options(Consistency::Quorum));
    let (target, none, value) =
        (target.as_bytes(), CausalContext::default(), Content::new(vec![0; bytes]));
    let written = patiently(|| async {
        client.delete(target, &options).await?;
        client.put_with_context(target, &none, value.clone(), &options).await?;
        client.delete(target, &options).await
    });
    written.await.map(drop).map_err(|source| rejection(key, source))
}

/// The error for a write that has tested whether the cluster accepts the entry `key`.
fn rejection(key: &Key, source: ClientError) -> TransferError {
    match source {
        ClientError::TooLarge { .. } | ClientError::BadRequest { .. } => {
            TransferError::Unacceptable { key: key.to_string(), source }
        }
        _ => failed("validate", key, source),
    }
}

/// Checks that the cluster accepts writes with a context. `key` is an entry that needs them.
pub(crate) async fn require_siblings(client: &Client, key: &Key) -> Result<(), TransferError> {
    let (target, options) = (probe_key(), write_options(Consistency::Quorum));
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

/// The entries of an input that a cluster is most likely to reject.
#[derive(Debug, Default)]
pub(crate) struct Extremes {
    largest: Option<(usize, Key)>,
    latest: Option<(u64, Key)>,
    /// A key with an expiry or a content type.
    with_attributes: Option<Key>,
    /// The key whose siblings have the most bytes.
    with_siblings: Option<(usize, Key)>,
}

impl Extremes {
    pub(crate) fn include(&mut self, entry: &Entry) {
        if self.largest.as_ref().is_none_or(|(bytes, _)| entry.value_bytes() > *bytes) {
            self.largest = Some((entry.value_bytes(), entry.key.clone()));
        }
        if entry.expires_ms > self.latest.as_ref().map(|(ms, _)| *ms) {
            self.latest = entry.expires_ms.map(|ms| (ms, entry.key.clone()));
        }
        if !entry.older.is_empty() {
            let values = entry.older.iter().map(|it| &it.value).chain(&entry.value);
            let bytes = values.map(|value| value.len()).sum();
            self.with_siblings = self.with_siblings.take().max(Some((bytes, entry.key.clone())));
        }
        if entry.has_attributes() {
            self.with_attributes.get_or_insert_with(|| entry.key.clone());
        }
    }

    /// Checks that the cluster would accept these entries, with writes whose condition is false.
    pub(crate) async fn check(&self, client: &Client, probe: Probe) -> Result<(), TransferError> {
        if let Some((bytes, key)) = &self.with_siblings {
            require_siblings(client, key).await?;
            check_sibling_bytes(client, key, *bytes).await?;
        }
        if !probe.is_upgraded {
            let key = self.with_attributes.as_ref();
            return key.map_or(Ok(()), |key| Err(TransferError::NeedsUpgrade(key.to_string())));
        }
        let largest = self.largest.iter().map(|(bytes, key)| (key, Content::new(vec![0; *bytes])));
        let latest = self.latest.iter().map(|(ms, key)| (key, Content::new("").expiring_at(*ms)));
        let never: Version = "0000000000000001-none.1".parse().expect("it is a version");
        let (target, options) = (probe_key(), write_options(Consistency::Atomic));
        for (key, content) in largest.chain(latest) {
            let write = || client.replace(target.as_bytes(), &never, content.clone(), &options);
            patiently(write).await.map_err(|source| rejection(key, source))?;
        }
        Ok(())
    }
}
