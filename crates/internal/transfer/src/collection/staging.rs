//! Writes a collection under a hidden key, from which a transaction moves it to its own.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    sync::Arc,
};

use bytes::Bytes;
use quorate_client::{
    BatchItem, Client, ClientError, Consistency, Content, Expires,
    internal::{ItemOperation, stage_part},
};
use quorate_protocol::{STAGING_TTL, staging_key};
use tokio::{task::JoinSet, time::sleep};

use super::Collection;
use crate::patience::{CALL_TIMEOUT, patiently, write_options};

/// A collection in a cluster that no client sees yet. Once this is dropped, it expires unless it has been moved.
pub(crate) struct Staged {
    client: Arc<Client>,
    id: u128,
    /// The number of its elements.
    len: usize,
    _renewal: JoinSet<()>,
}

impl Staged {
    /// Writes all parts. The outer error is that of their temporary file.
    pub(crate) async fn write(
        client: &Arc<Client>,
        collection: &Collection,
    ) -> io::Result<Result<Self, ClientError>> {
        let mut staged = Self::new(client);
        let mut last = None;
        for part in collection.parts() {
            let (encoded, mut part) = part?;
            if let Err(error) = staged.append(encoded, part.len()).await {
                staged.discard().await;
                return Ok(Err(error));
            }
            _ = part.take();
            last = Some(part);
        }
        // An empty part waits for the last flush, which the move would interrupt.
        if let Some(empty) = last {
            _ = staged.append(empty.encode(), 0).await;
        }
        Ok(Ok(staged))
    }

    fn new(client: &Arc<Client>) -> Self {
        let random = || u128::from(RandomState::new().hash_one(0));
        let id = random() << 64 | random();
        let mut renewal = JoinSet::new();
        let shared = Arc::clone(client);
        // It may have to wait for the other collections of its transaction.
        renewal.spawn(async move {
            let key = staging_key(id);
            let options = write_options(Consistency::Atomic);
            loop {
                sleep(STAGING_TTL / 6).await;
                _ = shared.expire(key.as_bytes(), Expires::After(STAGING_TTL), &options).await;
            }
        });
        Self { client: Arc::clone(client), id, len: 0, _renewal: renewal }
    }

    async fn append(&mut self, part: Bytes, len: usize) -> Result<(), ClientError> {
        let append = || stage_part(&self.client, self.id, self.len, part.clone(), CALL_TIMEOUT);
        match patiently(append).await {
            Ok(()) => self.len += len,
            Err(ClientError::BadRequest { status: 412, .. }) => return Err(Self::expired()),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The two items of a transaction that move the collection to `key`, with the expiry of `content`. The condition of the first fails
    /// if the collection has been moved or has expired.
    pub(crate) fn items(&self, key: &[u8], content: Content) -> [BatchItem; 2] {
        [
            BatchItem::new(ItemOperation::TakeStaged(self.len), staging_key(self.id).as_bytes()),
            BatchItem::new(ItemOperation::PutStaged(content), key),
        ]
    }

    /// The error if the staging key has lost its collection.
    pub(crate) fn expired() -> ClientError {
        let detail = "the collection has expired before all of it was written".into();
        ClientError::Rejected { detail, acks: None }
    }

    /// Frees the space of a collection that will not be moved.
    pub(crate) async fn discard(self) {
        if self.len > 0 {
            let options = write_options(Consistency::Atomic);
            _ = self.client.delete(staging_key(self.id).as_bytes(), &options).await;
        }
    }
}
