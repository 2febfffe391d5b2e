//! Imports an entry that has siblings, or whose key has siblings in the cluster.
//!
//! A condition never matches several values, so these writes use a context instead. All writes of
//! an entry use the context of one read. They replace the values that the import has decided to
//! replace, and neither each other nor a value that a client writes in the meantime.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{ClientError, Consistency, Content, Written};
use quorate_record::{CausalContext, Key, Timestamp};

use super::{Handled, Pending, Writer, Writes};
use crate::{
    TransferError,
    entry::{content, digest, sibling_digest},
    import::decision::{Action, Current},
    ledger::State,
    patience::{patiently, read_options, write_options},
};

impl Writer {
    pub(super) fn involves_siblings(&self, Pending { job, current, action, .. }: &Pending) -> bool {
        if job.entry.collection.is_some() && *action == Action::Put {
            return false;
        }
        let has_siblings = current.is_some_and(|current| current.has_siblings);
        !job.entry.older.is_empty() || (has_siblings && self.writes == Writes::Conditional)
    }

    pub(super) async fn write_siblings(
        &self,
        mut pending: Pending,
    ) -> Result<Handled, TransferError> {
        let mut written = self.try_write_siblings(&pending).await;
        // A collection in pages gets no siblings, so one of the values replaces it first.
        if written.as_ref().is_err_and(ClientError::is_large_collection) {
            let first = pending.request(self.writes).send(&self.client).await?;
            let job = &pending.job;
            let current = self.read(&pending.job, Consistency::Atomic).await?;
            written = match first {
                Ok(Some(_)) => {
                    pending.current = current;
                    self.try_write_siblings(&pending).await
                }
                Ok(None) => Ok(self.skipped(job, current, job.facts(current).reason_to_skip())),
                Err(error) => Err(error),
            };
        }
        written.or_else(|error| pending.job.write_failed(error))
    }

    async fn try_write_siblings(&self, pending: &Pending) -> Result<Handled, ClientError> {
        let client = &self.client;
        let job = &pending.job;
        let entry = &pending.job.entry;
        let key = entry.key.as_bytes();
        let get = read_options(Consistency::Quorum);
        let before = patiently(|| client.get_siblings(key, &get)).await?;
        let current = job.compare(&before.values);
        if self.writes == Writes::Conditional && current != pending.current {
            return Ok(self.skipped(job, current, job.facts(current).reason_to_skip()));
        }
        let Some(newest) = entry.value.as_ref().filter(|_| pending.action == Action::Put) else {
            let options = write_options(Consistency::Quorum);
            patiently(|| client.delete_with_context(key, &before.context, &options)).await?;
            return Ok(pending.done(State::Deleted));
        };

        // Write the oldest value first, so that the order of the values stays the same.
        let older = entry.older.iter().rev().map(|it| (&it.value, &it.media_type, it.expires_ms));
        let mut first = None;
        for (value, media_type, expires_ms) in
            older.chain([(newest, &entry.media_type, entry.expires_ms)])
        {
            let media_type = media_type.as_ref();
            // A write with a context cannot have an expiry, which only the oldest value has. And the
            // context of a key with very many writers does not cover all values to overwrite.
            let replaces_all =
                expires_ms.is_some() || (first.is_none() && self.writes == Writes::Unconditional);
            let write = SiblingWrite {
                key: &entry.key,
                context: (!replaces_all).then_some(&before.context),
                content: content(value.clone(), media_type, expires_ms),
                digest: digest(value, media_type, expires_ms),
                replaced: before.values.first().map(|newest| newest.version.timestamp),
            };
            first.get_or_insert(self.write_once(&write).await?);
        }
        let after = patiently(|| client.get_siblings(key, &get)).await?;
        let written = match job.compare(&after.values) {
            Some(Current { equals_entry: true, version, .. }) => version.timestamp,
            // A client has written in the meantime. An imported version that the key does not have
            // shows that to every later import.
            _ => Timestamp::from_bits(first.map_or(0, Timestamp::bits).saturating_sub(1)),
        };
        Ok(pending.done(State::Written(written)))
    }

    /// Writes one value, and returns the timestamp of its version. Before a retry, it checks whether
    /// an earlier attempt has taken effect, because the retry would then add a duplicate.
    async fn write_once(&self, write: &SiblingWrite<'_>) -> Result<Timestamp, ClientError> {
        let SiblingWrite { key, context, content, digest, replaced } = write;
        let get = read_options(Consistency::Quorum);
        let put = write_options(Consistency::Quorum);
        let is_retry = AtomicBool::new(false);
        patiently(|| async {
            if is_retry.swap(true, Ordering::Relaxed) {
                let values = self.client.get_siblings(key.as_bytes(), &get).await?.values;
                let mut newer = values.iter().filter(|it| Some(it.version.timestamp) > *replaced);
                if let Some(written) = newer.find(|it| sibling_digest(it) == *digest) {
                    return Ok(written.version.timestamp);
                }
            }
            let written = match context {
                Some(context) => self.add_sibling(key, context, content).await?,
                None => self.client.put(key.as_bytes(), content.clone(), &put).await?,
            };
            Ok(written.version.timestamp)
        })
        .await
    }

    /// Marks the context for a restore only if that is needed, because earlier releases reject the mark.
    async fn add_sibling(
        &self,
        key: &Key,
        context: &CausalContext,
        content: &Content,
    ) -> Result<Written, ClientError> {
        let client = &self.client;
        let options = write_options(Consistency::Quorum);
        let overflow =
            match client.put_with_context(key.as_bytes(), context, content.clone(), &options).await
            {
                Err(error) if error.is_too_many_siblings() => error,
                outcome => return outcome,
            };
        let context = context.clone().for_restore(key);
        match client.put_with_context(key.as_bytes(), &context, content.clone(), &options).await {
            Err(ClientError::BadRequest { status: 400, .. }) => Err(overflow),
            outcome => outcome,
        }
    }
}

/// The write of one of an entry's values.
struct SiblingWrite<'a> {
    key: &'a Key,
    /// `None` for a write that replaces all values.
    context: Option<&'a CausalContext>,
    content: Content,
    digest: u64,
    /// The timestamp of the newest value that the key had before.
    replaced: Option<Timestamp>,
}
