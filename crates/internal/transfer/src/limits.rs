//! Finds out whether the cluster accepts an entry, without touching the entry's key. Every kind of
//! import uses these checks, so a dry run that can write rejects the same entries as the real one.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{Client, ClientError, Consistency, Content, internal::needs_upgrade};
use quorate_record::{CausalContext, Key, MAX_EXPIRY_MS, MAX_SIBLINGS, MAX_VALUE_BYTES, Version};
use quorate_redis::ValueType;

use crate::{
    Entry, TransferError,
    collection::{Collection, staging::Staged},
    entry::{content, is_distant},
    error::failed,
    ledger::Namespace,
    patience::{patiently, write_options},
    probe::{Probe, probe_key},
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
    /// The largest size of siblings that is known to be accepted with an ordinary context.
    sibling_bytes: usize,
    distant_expiries: Option<Verdict>,
    restore_contexts: Option<Verdict>,
    large_collections: Option<Verdict>,
}

/// A write to the probe key that leaves no value.
enum TestWrite {
    /// A write whose condition is false.
    Conditional(Content),
    /// A write that is deleted again.
    Plain(Content),
    /// A write with a context that is deleted again.
    Sibling(Content),
    /// A delete with a context that is marked for a restore.
    RestoreContext,
}

impl Limits {
    pub(crate) const fn new(client: Arc<Client>, namespace: Namespace) -> Self {
        Self {
            client,
            namespace,
            value_bytes: 0,
            too_large: None,
            sibling_bytes: 0,
            distant_expiries: None,
            restore_contexts: None,
            large_collections: None,
        }
    }

    /// Checks an entry whose features the cluster is known to have.
    pub(crate) async fn check(
        &mut self,
        entry: &Entry,
        probe: Probe,
    ) -> Result<Verdict, TransferError> {
        let mut verdict = self.check_size(entry.value_bytes(), probe).await?;
        let is_stream = ValueType::of(entry.media_type.as_ref()) == ValueType::Stream;
        // A team cannot stage a collection, and a small stream needs that only as a test of the cluster's level.
        let tests_stream = is_stream && verdict.is_ok() && !self.namespace.is_of_team();
        if entry.collection.is_some() || tests_stream {
            verdict = self.check_large_collections(entry).await?;
        } else if verdict.is_err()
            && entry.older.is_empty()
            && Collection::of_flat(&entry.content()).is_some()
        {
            verdict = self.check_large_collections(entry).await?.or(verdict);
        }
        if let Some(ms) = entry.latest_expiry_ms().filter(|ms| is_distant(*ms)) {
            verdict = verdict.and(self.check_distant_expiry(ms).await?);
        }
        if verdict.is_ok() && !entry.older.is_empty() {
            verdict = self.check_siblings(entry).await?;
        }
        Ok(verdict)
    }

    pub(crate) async fn check_size(
        &mut self,
        bytes: usize,
        probe: Probe,
    ) -> Result<Verdict, TransferError> {
        if bytes > self.value_bytes && self.too_large.is_none() {
            // Rounding up keeps the number of tests small if the values of an input keep growing.
            let tested = bytes.next_power_of_two().clamp(MIN_TESTED_BYTES, MAX_VALUE_BYTES);
            let write = if probe.is_upgraded { TestWrite::Conditional } else { TestWrite::Plain };
            let mut verdict = self.test(write(zeros(tested))).await?.map(|()| tested);
            // A proxy does not report its limit, and siblings can add up to more than any value.
            if matches!(verdict, Err(ClientError::TooLarge { limit_bytes: None, .. }))
                || verdict.as_ref().is_ok_and(|tested| *tested < bytes)
            {
                verdict = self.test(write(zeros(bytes))).await?.map(|()| bytes);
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

    async fn check_large_collections(&mut self, entry: &Entry) -> Result<Verdict, TransferError> {
        if self.namespace.is_of_team() {
            let detail = "a collection of more than 1 MiB needs a token for all keys".into();
            return Ok(Err(ClientError::Rejected { detail, acks: None }));
        }
        if let Some(verdict) = &self.large_collections {
            return Ok(verdict.clone());
        }
        let detail =
            "a collection of more than 1 MiB needs release 0.1.5 and `quorate upgrade finish`, and so does a stream"
                .into();
        let verdict = match Staged::test(&self.client).await {
            Ok(()) => Ok(()),
            Err(error)
                if matches!(error, ClientError::BadRequest { status: 404, .. })
                    || needs_upgrade(&error) =>
            {
                Err(ClientError::Rejected { detail, acks: None })
            }
            Err(error) => return Err(failed("import", &entry.key, error)),
        };
        Ok(self.large_collections.insert(verdict).clone())
    }

    async fn check_distant_expiry(&mut self, ms: u64) -> Result<Verdict, TransferError> {
        let write = TestWrite::Conditional(content(Bytes::new(), None, Some(ms)));
        match &self.distant_expiries {
            _ if ms > MAX_EXPIRY_MS => self.test(write).await,
            Some(verdict) => Ok(verdict.clone()),
            None => {
                let verdict = self.test(write).await?;
                Ok(self.distant_expiries.insert(verdict).clone())
            }
        }
    }

    async fn check_siblings(&mut self, entry: &Entry) -> Result<Verdict, TransferError> {
        if self.restore_contexts.is_none() {
            self.restore_contexts = Some(self.test(TestWrite::RestoreContext).await?);
        }
        if self.restore_contexts == Some(Ok(())) {
            return Ok(Ok(()));
        }
        // An earlier release applies the limits of ordinary writes.
        if entry.older.len() >= MAX_SIBLINGS {
            let detail = format!("upgrade the nodes to restore more than {MAX_SIBLINGS} siblings");
            return Ok(Err(ClientError::Rejected { detail, acks: None }));
        }
        let bytes = entry.value_bytes();
        if bytes <= self.sibling_bytes {
            return Ok(Ok(()));
        }
        let verdict = self.test(TestWrite::Sibling(zeros(bytes))).await?;
        Ok(verdict.inspect(|()| self.sibling_bytes = bytes))
    }

    async fn test(&self, write: TestWrite) -> Result<Verdict, TransferError> {
        let key = probe_key(&self.client, &self.namespace).await?;
        match patiently(|| write.send(&self.client, &key)).await {
            Err(error) if !is_rejection(&error) => Err(failed("write", &key, error)),
            verdict => Ok(verdict),
        }
    }
}

impl TestWrite {
    async fn send(&self, client: &Client, key: &Key) -> Result<(), ClientError> {
        let (target, options) = (key.as_bytes(), write_options(Consistency::Quorum));
        let none = CausalContext::default();
        match self {
            Self::Conditional(content) => {
                let never: Version = "0000000000000001-none.1".parse().expect("it is a version");
                let options = write_options(Consistency::Atomic);
                client.replace(target, &never, content.clone(), &options).await?;
            }
            Self::Plain(content) => {
                client.put(target, content.clone(), &options).await?;
                client.delete(target, &options).await?;
            }
            Self::Sibling(content) => {
                client.delete(target, &options).await?;
                client.put_with_context(target, &none, content.clone(), &options).await?;
                client.delete(target, &options).await?;
            }
            Self::RestoreContext => {
                client.delete_with_context(target, &none.for_restore(key), &options).await?;
            }
        }
        Ok(())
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
