//! Imports an entry that has siblings, or whose key has siblings in the cluster.
//!
//! A condition never matches several values, so these writes use a context instead. All writes of
//! an entry use the context of one read. They replace the values that the import has decided to
//! replace, and neither each other nor a value that a client writes in the meantime.

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_client::{ClientError, Consistency, Content};
use quorate_record::{CausalContext, Timestamp};

use super::{Handled, Pending, Writer, Writes};
use crate::{
    TransferError,
    decision::{Action, Current},
    entry::{content, digest, sibling_digest},
    error::failed,
    ledger::State,
    patience::{patiently, read_options, write_options},
};

impl Writer {
    pub(super) fn involves_siblings(&self, Pending { job, current, .. }: &Pending) -> bool {
        let has_siblings = current.is_some_and(|current| current.has_siblings);
        !job.entry.older.is_empty() || (has_siblings && self.writes == Writes::Conditional)
    }

    pub(super) async fn write_siblings(&self, pending: Pending) -> Result<Handled, TransferError> {
        let written = self.try_write_siblings(&pending).await;
        written.map_err(|source| failed("import", &pending.job.entry.key, source))
    }

    async fn try_write_siblings(&self, pending: &Pending) -> Result<Handled, ClientError> {
        let (client, job, entry) = (&self.client, &pending.job, &pending.job.entry);
        let (key, get) = (entry.key.as_bytes(), read_options(Consistency::Quorum));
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
            let write = SiblingWrite {
                key,
                context: &before.context,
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
        let (get, put) = (read_options(Consistency::Quorum), write_options(Consistency::Quorum));
        let is_retry = AtomicBool::new(false);
        patiently(|| async {
            if is_retry.swap(true, Ordering::Relaxed) {
                let values = self.client.get_siblings(key, &get).await?.values;
                let mut newer = values.iter().filter(|it| Some(it.version.timestamp) > *replaced);
                if let Some(written) = newer.find(|it| sibling_digest(it) == *digest) {
                    return Ok(written.version.timestamp);
                }
            }
            let written = match content.expires_ms() {
                // A write with a context cannot have an expiry. Only the oldest value has one.
                Some(_) => self.client.put(key, content.clone(), &put).await?,
                None => self.client.put_with_context(key, context, content.clone(), &put).await?,
            };
            Ok(written.version.timestamp)
        })
        .await
    }
}

/// The write of one of an entry's values.
struct SiblingWrite<'a> {
    key: &'a [u8],
    context: &'a CausalContext,
    content: Content,
    digest: u64,
    /// The timestamp of the newest value that `context` has seen.
    replaced: Option<Timestamp>,
}
