//! A [`KeyWrite`] of a large collection.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use quorate_client::{Client, ClientError, Consistency, Content, TransactionError};

use super::{Expected, KeyWrite, Sent};
use crate::{
    TransferError,
    collection::{Collection, staging::Staged},
    entry::content,
    patience::{patiently, read_options, write_options},
};

impl KeyWrite<'_> {
    /// Stages the collection, and moves it to the key. Each request is retried.
    pub(super) async fn send_collection(
        &self,
        client: &Arc<Client>,
        collection: &Collection,
    ) -> Result<Sent, TransferError> {
        let staged = match Staged::write(client, collection).await.map_err(TransferError::Spool)? {
            Ok(staged) => staged,
            Err(error) => return Ok(Err(error)),
        };
        let sent = self.move_staged(client, &staged).await;
        if !matches!(sent, Ok(Some(_))) {
            staged.discard().await;
        }
        Ok(sent)
    }

    async fn move_staged(&self, client: &Client, staged: &Staged) -> Sent {
        let options = write_options(Consistency::Atomic);
        let may_have_moved = AtomicBool::new(false);
        let mut expected = self.expected;
        let mut had_siblings = false;
        loop {
            let content = self.content.clone().expect("a collection has its attributes there");
            let [take, put] = staged.items(self.key.as_bytes(), content);
            let items = [take, expected.apply_to(put)];
            let transaction = || async {
                match client.transaction(items.clone(), &options).await {
                    Err(TransactionError::Failed(error)) => {
                        may_have_moved
                            .fetch_or(matches!(error, ClientError::Indeterminate { .. }), Relaxed);
                        Err(error)
                    }
                    result => Ok(result),
                }
            };
            match patiently(transaction).await? {
                Ok(results) => return Ok(results[1].version),
                Err(TransactionError::ConditionFailed { index: 0, .. })
                    if !may_have_moved.load(Relaxed) =>
                {
                    return Err(Staged::expired());
                }
                Err(TransactionError::ItemFailed { detail, .. }) if had_siblings => {
                    return Err(ClientError::BadRequest { status: 409, detail });
                }
                Err(TransactionError::ItemFailed { .. }) => had_siblings = true,
                Err(_) => return Ok(None),
            }
            match self.end_siblings(client).await? {
                Some(now) => expected = now,
                None => return Ok(None),
            }
        }
    }

    /// No transaction can use a key that was last written with a context, so this writes its newest value again without one. Returns the
    /// new state of the key, or `None` if that was not as expected.
    async fn end_siblings(&self, client: &Client) -> Result<Option<Expected>, ClientError> {
        let key = self.key.as_bytes();
        let options = &write_options(Consistency::Atomic);
        let get = read_options(Consistency::Quorum);
        let held = match (patiently(|| client.get_siblings(key, &get)).await, self.expected) {
            (Err(error), Expected::Any) if error.is_large_collection() => {
                return patiently(|| client.delete(key, options))
                    .await
                    .map(|_| Some(Expected::Any));
            }
            (held, _) => held?,
        };
        let newest = held.values.first();
        let again =
            newest.map(|it| content(it.value.clone(), it.media_type.as_ref(), it.expires_ms));
        let rewrite = |expected| KeyWrite {
            key: self.key,
            content: again.clone(),
            collection: None,
            expected,
        };
        Ok(match (self.expected, newest) {
            (Expected::Any, _) => {
                rewrite(Expected::Any).send_value(client).await?.and(Some(Expected::Any))
            }
            (Expected::Version(expected), Some(newest)) if expected == newest.version => {
                let mut only = expected;
                // No condition matches several values. A concurrent one stays, and makes the next condition fail.
                if held.values.len() > 1 {
                    let content = content(newest.value.clone(), newest.media_type.as_ref(), None);
                    let options = write_options(Consistency::Quorum);
                    only = client
                        .put_with_context(key, &held.context, content, &options)
                        .await?
                        .version;
                }
                rewrite(Expected::Version(only)).send_value(client).await?.map(Expected::Version)
            }
            (Expected::Absent | Expected::AbsentSince(_), None) => {
                let expiring = Content::new("").with_ttl(std::time::Duration::from_millis(1));
                let created = KeyWrite { content: Some(expiring), ..rewrite(self.expected) };
                let Some(created) = created.send_value(client).await? else { return Ok(None) };
                client.delete_if(key, &created, options).await?;
                Some(Expected::Absent)
            }
            _ => None,
        })
    }
}
