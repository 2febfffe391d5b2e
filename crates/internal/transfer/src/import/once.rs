//! The marker with which a cluster remembers a named import, so that it runs at most once.

use std::hash::{BuildHasher, RandomState};

use quorate_client::{Client, ClientError, Conditional, Consistency};

use crate::{
    ledger::{Namespace, ONCE_PREFIX},
    patience::{patiently, read_options, write_options},
};

const FINISHED: &str = "finished";

/// One process's view of the marker.
#[derive(Clone)]
pub struct OnceMarker {
    key: Vec<u8>,
    /// The value while this process runs the import. It is random, so that a retried write recognizes its first attempt.
    claim: String,
    source: Option<String>,
}

/// The progress of a named import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnceState {
    /// No process has written any entry.
    New,
    /// This process runs the import.
    Claimed,
    /// Another process runs the import, or has failed.
    Unfinished,
    /// The import has succeeded.
    Finished,
}

impl OnceMarker {
    /// The marker of the import with this name. `source` describes its input, unless that is a pipe.
    #[must_use]
    pub fn new(namespace: &Namespace, name: &str, source: Option<String>) -> Self {
        let claim = format!("started {:016x}", RandomState::new().hash_one(0));
        let prefix = if namespace.is_of_team() {
            namespace.key("once/").as_bytes().to_vec()
        } else {
            ONCE_PREFIX.to_vec()
        };
        Self { key: [&prefix[..], name.as_bytes()].concat(), claim, source }
    }

    /// Reads the marker.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails.
    pub async fn state(&self, client: &Client) -> Result<OnceState, ClientError> {
        Ok(match client.get(&self.key, &read_options(Consistency::Atomic)).await? {
            None => OnceState::New,
            Some(found) if found.value == FINISHED => OnceState::Finished,
            Some(found) if found.value == self.claim => OnceState::Claimed,
            Some(_) => OnceState::Unfinished,
        })
    }

    /// The source of the finished import, if both it and that of this one are known, and they differ.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails.
    pub async fn other_source(&self, client: &Client) -> Result<Option<String>, ClientError> {
        let Some(source) = &self.source else { return Ok(None) };
        let key = self.source_key();
        let options = read_options(Consistency::Atomic);
        let found = patiently(|| client.get(&key, &options)).await?;
        Ok(found
            .map(|it| String::from_utf8_lossy(&it.value).into_owned())
            .filter(|it| it != source))
    }

    /// The source has its own key, because earlier releases compare the whole value of the marker.
    fn source_key(&self) -> Vec<u8> {
        [&self.key[..], b"\0"].concat()
    }

    /// Creates the marker. Returns `false` if another process has done so.
    ///
    /// # Errors
    /// [`ClientError`] if a request fails.
    pub async fn claim(&self, client: &Client) -> Result<bool, ClientError> {
        let options = write_options(Consistency::Atomic);
        let created = patiently(|| client.create(&self.key, self.claim.clone(), &options)).await?;
        Ok(matches!(created, Conditional::Written(_))
            || patiently(|| self.state(client)).await? == OnceState::Claimed)
    }

    /// Records that the import has succeeded.
    ///
    /// # Errors
    /// [`ClientError`] if the request fails.
    pub async fn finish(&self, client: &Client) -> Result<(), ClientError> {
        let options = write_options(Consistency::Atomic);
        if let Some(source) = &self.source {
            let key = self.source_key();
            patiently(|| client.put(&key, source.clone(), &options)).await?;
        }
        patiently(|| client.put(&self.key, FINISHED, &options)).await.map(drop)
    }
}
