//! Finds out whether the cluster accepts an entry, without touching the entry's key. Every kind of
//! import uses these checks, so a dry run that can write rejects the same entries as the real one.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{Client, ClientError, Consistency, Content};
use quorate_record::{MAX_EXPIRY_MS, MAX_VALUE_BYTES, Version};

use crate::{
    Entry, TransferError,
    collection::Collection,
    entry::{content, is_distant},
    error::failed,
    ledger::Namespace,
    patience::{patiently, write_options},
    probe::probe_key,
};

/// The smallest size that is tested. For most inputs, one test is then enough.
const MIN_TESTED_BYTES: usize = 4096;

/// Whether the cluster accepts a write, and otherwise its response.
pub(crate) type Verdict = Result<(), ClientError>;

/// The limits of a cluster, as far as test writes have shown them.
pub(crate) struct Limits {
    client: Arc<Client>,
    namespace: Namespace,
    /// The largest size of a value that is known to be accepted.
    value_bytes: usize,
    /// The response to a larger value, once `value_bytes` is the exact limit.
    too_large: Option<ClientError>,
    distant_expiries: Option<Verdict>,
}

impl Limits {
    pub(crate) const fn new(client: Arc<Client>, namespace: Namespace) -> Self {
        Self { client, namespace, value_bytes: 0, too_large: None, distant_expiries: None }
    }

    /// Checks the size and the expiry of an entry.
    pub(crate) async fn check(&mut self, entry: &Entry) -> Result<Verdict, TransferError> {
        let mut verdict = self.check_size(entry.value_bytes()).await?;
        if entry.collection.is_some() {
            verdict = self.check_staging();
        } else if verdict.is_err()
            && entry.older.is_empty()
            && Collection::of_flat(&entry.content()).is_some()
        {
            verdict = self.check_staging().or(verdict);
        }
        if let Some(ms) = entry.latest_expiry_ms().filter(|ms| is_distant(*ms)) {
            verdict = verdict.and(self.check_distant_expiry(ms).await?);
        }
        Ok(verdict)
    }

    pub(crate) async fn check_size(&mut self, bytes: usize) -> Result<Verdict, TransferError> {
        if bytes > self.value_bytes && self.too_large.is_none() {
            // Rounding up keeps the number of tests small if the values of an input keep growing.
            let tested = bytes.next_power_of_two().clamp(MIN_TESTED_BYTES, MAX_VALUE_BYTES);
            let mut verdict = self.test(zeros(tested)).await?.map(|()| tested);
            // A proxy does not report its limit, and siblings can add up to more than any value.
            if matches!(verdict, Err(ClientError::TooLarge { limit_bytes: None, .. }))
                || verdict.as_ref().is_ok_and(|tested| *tested < bytes)
            {
                verdict = self.test(zeros(bytes)).await?.map(|()| bytes);
            }
            match verdict {
                Ok(accepted) => self.value_bytes = accepted,
                Err(error @ ClientError::TooLarge { limit_bytes: Some(limit), .. }) => {
                    self.value_bytes = usize::try_from(limit).unwrap_or(usize::MAX);
                    self.too_large = Some(error);
                }
                Err(error) => return Ok(Err(error)),
            }
        }
        Ok(self
            .too_large
            .as_ref()
            .filter(|_| bytes > self.value_bytes)
            .cloned()
            .map_or(Ok(()), Err))
    }

    fn check_staging(&self) -> Verdict {
        if self.namespace.is_of_team() {
            let detail = "a collection of more than 1 MiB needs a token for all keys".into();
            return Err(ClientError::Rejected { detail, acks: None });
        }
        Ok(())
    }

    async fn check_distant_expiry(&mut self, ms: u64) -> Result<Verdict, TransferError> {
        let content = content(Bytes::new(), None, Some(ms));
        match &self.distant_expiries {
            _ if ms > MAX_EXPIRY_MS => self.test(content).await,
            Some(verdict) => Ok(verdict.clone()),
            None => {
                let verdict = self.test(content).await?;
                Ok(self.distant_expiries.insert(verdict).clone())
            }
        }
    }

    /// Sends a write whose condition is false, so that it leaves no value.
    async fn test(&self, content: Content) -> Result<Verdict, TransferError> {
        let key = probe_key(&self.client, &self.namespace).await?;
        let never: Version = "0000000000000001-none.1".parse().expect("it is a version");
        let options = write_options(Consistency::Atomic);
        let write = || self.client.replace(key.as_bytes(), &never, content.clone(), &options);
        match patiently(write).await {
            Err(error) if !is_rejection(&error) => Err(failed("write", &key, error)),
            verdict => Ok(verdict.map(drop)),
        }
    }
}

fn zeros(bytes: usize) -> Content {
    Content::new(vec![0; bytes])
}

/// Whether a write has failed because of its content, so that other writes can still succeed.
pub(crate) const fn is_rejection(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::TooLarge { .. } | ClientError::BadRequest { status: 400 | 409, .. }
    )
}
