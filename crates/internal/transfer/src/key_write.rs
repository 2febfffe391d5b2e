//! The request with which an import or an undo changes one key.

mod collection;

use std::sync::Arc;

use quorate_client::{
    BatchItem, Client, ClientError, Conditional, Consistency, Content,
    internal::create_if_absent_since,
};
use quorate_record::{Key, Version};

use crate::{
    TransferError,
    collection::Collection,
    patience::{patiently, write_options},
};

/// Larger values are written individually, so that a batch of the others fits in one request.
pub(crate) const MAX_GROUPED_BYTES: usize = 64 << 10;

/// A put or a delete, which can be sent individually or in a batch.
pub(crate) struct KeyWrite<'a> {
    pub(crate) key: &'a Key,
    /// `None` deletes the key.
    pub(crate) content: Option<Content>,
    /// The elements, if the value of `content` is only their summary.
    pub(crate) collection: Option<Collection>,
    pub(crate) expected: Expected,
}

/// The version of a write, or `None` if its key was not as expected.
pub(crate) type Sent = Result<Option<Version>, ClientError>;

/// The state that a key must have for a write to take effect.
#[derive(Clone, Copy)]
pub(crate) enum Expected {
    Any,
    Absent,
    /// Absent, and not changed after this version.
    AbsentSince(Version),
    Version(Version),
}

impl Expected {
    fn apply_to(self, item: BatchItem) -> BatchItem {
        match self {
            Self::Any => item,
            Self::Absent => item.if_absent(),
            Self::AbsentSince(since) => item.if_absent_since(since),
            Self::Version(version) => item.if_match(&version),
        }
    }
}

impl KeyWrite<'_> {
    /// A large collection cannot be part of a batch.
    pub(crate) fn into_item(self) -> BatchItem {
        self.expected.apply_to(match self.content {
            Some(content) => BatchItem::put(self.key.as_bytes(), content),
            None => BatchItem::delete(self.key.as_bytes()),
        })
    }

    /// Sends the write as an atomic one, with retries. The outer error is that of a temporary file.
    pub(crate) async fn send(&self, client: &Arc<Client>) -> Result<Sent, TransferError> {
        self.send_with(client, patiently(|| self.send_value(client))).await
    }

    /// Like [`send`](Self::send), but a value is sent only once.
    #[cfg(feature = "redis")]
    pub(crate) async fn send_once(&self, client: &Arc<Client>) -> Result<Sent, TransferError> {
        self.send_with(client, self.send_value(client)).await
    }

    async fn send_with(
        &self,
        client: &Arc<Client>,
        as_value: impl Future<Output = Sent>,
    ) -> Result<Sent, TransferError> {
        if let Some(collection) = &self.collection {
            return self.send_collection(client, collection).await;
        }
        let sent = as_value.await;
        // `max_value_bytes` does not limit a collection that is stored in pages.
        if let Err(ClientError::TooLarge { .. }) = sent
            && let Some(collection) = self.content.as_ref().and_then(Collection::of_flat)
        {
            return self.send_collection(client, &collection).await;
        }
        Ok(sent)
    }

    async fn send_value(&self, client: &Client) -> Sent {
        let key = self.key.as_bytes();
        let options = &write_options(Consistency::Atomic);
        let outcome = match (self.expected, self.content.clone()) {
            (Expected::Any, Some(content)) => {
                Conditional::Written(client.put(key, content, options).await?)
            }
            (Expected::Any, None) => Conditional::Written(client.delete(key, options).await?),
            (Expected::Version(version), Some(content)) => {
                client.replace(key, &version, content, options).await?
            }
            (Expected::Version(version), None) => client.delete_if(key, &version, options).await?,
            (Expected::Absent, Some(content)) => client.create(key, content, options).await?,
            (Expected::AbsentSince(since), Some(content)) => {
                create_if_absent_since(client, key, since, content, options).await?
            }
            (Expected::Absent | Expected::AbsentSince(_), None) => {
                unreachable!("a key without a value needs no delete")
            }
        };
        Ok(match outcome {
            Conditional::Written(written) => Some(written.version),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_item_has_the_operation_and_the_condition_of_its_write() {
        let key = Key::new("key").unwrap();
        let content = Content::new(vec![7]);
        let version: Version = "0000000000000001-n1.1".parse().unwrap();
        let put = || BatchItem::put(key.as_bytes(), content.clone());
        let delete = || BatchItem::delete(key.as_bytes());
        for (content, expected, item) in [
            (Some(&content), Expected::Any, put()),
            (Some(&content), Expected::Absent, put().if_absent()),
            (Some(&content), Expected::Version(version), put().if_match(&version)),
            (None, Expected::Any, delete()),
            (None, Expected::Version(version), delete().if_match(&version)),
        ] {
            let write =
                KeyWrite { key: &key, content: content.cloned(), collection: None, expected };
            assert_eq!(write.into_item(), item);
        }
    }
}
