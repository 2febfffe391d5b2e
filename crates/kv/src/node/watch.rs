//! Watching a prefix.

use std::vec;

use bytes::Bytes;
use quorate_client::{FeedChange, FeedItem, Position, WatchError, WatchSource, WatchStart};
use quorate_node::{
    ChangeBatch, Command, KeyChange, Rejection, Reply, WatchCommand, WatchPosition,
};
use quorate_server::http::{event_id, parse_event_id};

use super::{Node, NodeError};

/// The stream of [`WatchEvent`](crate::WatchEvent)s that [`Node::watch`] returns. It has the methods of
/// [`quorate_client::WatchStream`].
pub type WatchStream<'a> = quorate_client::WatchStream<'a, Node>;

/// An open watch, with the changes of its last batch that have not been returned yet.
#[doc(hidden)]
pub struct Feed {
    command: WatchCommand,
    changes: vec::IntoIter<KeyChange>,
}

impl Node {
    /// Watches the keys that start with `prefix`. An empty prefix watches all keys. The stream reports the last change of
    /// every key that is written after this call has returned.
    ///
    /// # Errors
    /// [`WatchError::Failed`] if too few replicas are available.
    pub async fn watch(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<WatchStream<'_>, WatchError<NodeError>> {
        WatchStream::open(self, prefix.as_ref(), WatchStart::Now).await
    }

    /// Resumes a watch of the same `prefix`. The position may come from any node or client of the cluster.
    ///
    /// # Errors
    /// [`WatchError::Gone`] if the position is too old. Otherwise as for [`watch`](Self::watch).
    pub async fn watch_after(
        &self,
        prefix: impl AsRef<[u8]>,
        position: &Position,
    ) -> Result<WatchStream<'_>, WatchError<NodeError>> {
        WatchStream::open(self, prefix.as_ref(), WatchStart::After(position.clone())).await
    }

    /// Lists the keys that start with `prefix`, and then follows their changes without a gap, like
    /// [`quorate_client::Client::list_and_watch`].
    ///
    /// # Errors
    /// As for [`watch`](Self::watch).
    pub async fn list_and_watch(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<WatchStream<'_>, WatchError<NodeError>> {
        WatchStream::open(self, prefix.as_ref(), WatchStart::Listing).await
    }

    async fn next_batch(&self, feed: &mut Feed) -> Result<(), WatchError<NodeError>> {
        let batch: ChangeBatch = match self.execute(Command::Watch(feed.command.clone())).await? {
            Reply::Changes(batch) => batch,
            Reply::Rejected(Rejection::PositionGone) => return Err(WatchError::Gone),
            other => unreachable!("{other:?} is no reply to a watch"),
        };
        feed.command.continue_after(&batch);
        feed.changes = batch.changes.into_iter();
        Ok(())
    }
}

#[doc(hidden)]
impl WatchSource for Node {
    type Feed = Feed;

    async fn open_feed(
        &self,
        prefix: Bytes,
        after: Option<Position>,
    ) -> Result<(Feed, Position), WatchError<NodeError>> {
        let mut command = WatchCommand::new(prefix);
        if let Some(after) = &after {
            let invalid = || NodeError::BadRequest("not the position of a watch".to_owned());
            command.after = Some(parse_event_id(after.as_str().as_bytes()).ok_or_else(invalid)?);
        }
        let mut feed = Feed { command, changes: Vec::new().into_iter() };
        self.next_batch(&mut feed).await?;
        // The position of the batch is after changes that have not been returned yet.
        let position = after.or_else(|| feed.position()).expect("a new watch has no changes");
        Ok((feed, position))
    }

    async fn read_feed(&self, feed: &mut Feed) -> Result<Option<FeedItem>, WatchError<NodeError>> {
        if feed.changes.len() == 0 {
            self.next_batch(feed).await?;
        }
        let change = feed.changes.next().map(|change| {
            let KeyChange { key, version, order, is_deleted, expires_ms, .. } = change;
            FeedChange { key, version, order, is_deleted, expires_ms }
        });
        Ok(Some(FeedItem { change, position: feed.position() }))
    }

    fn is_transient(error: &NodeError) -> bool {
        matches!(error, NodeError::Unavailable(_))
    }
}

impl Feed {
    /// The position of the last batch, once all of its changes have been returned.
    fn position(&self) -> Option<Position> {
        let after: &WatchPosition = self.command.after.as_ref()?;
        (self.changes.len() == 0).then(|| event_id(after).parse().expect("an id is a position"))
    }
}
