//! Watching a prefix: `GET /watch`.

mod event;
mod http;
mod sse;
mod versions;
mod watcher;

use std::{
    fmt,
    future::{Future, poll_fn},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use futures_core::Stream;
use quorate_record::{Key, Version};

pub use self::event::{Position, PositionError, WatchError, WatchEvent};
use self::watcher::Watcher;
use crate::{Client, KeyPage, PageSource};

/// A [`Stream`] of the changes to the keys that start with a prefix. Created by [`Client::watch`],
/// [`Client::watch_after`] and [`Client::list_and_watch`].
///
/// The last change of every key is reported, but earlier ones may be skipped, and there is no order
/// between keys. Events carry no values. Expiry sends no event: see [`WatchEvent::Put`].
///
/// # Failures
/// If the connection ends, or is silent for 15 seconds, the stream resumes on another node. It
/// retries for as long as it is polled, with a backoff of up to 2 seconds, and reports failed
/// attempts as [`WatchEvent::Retrying`]. It ends only after an error that a retry cannot fix.
///
/// # Order and memory
/// Nodes may send a change twice, or after a newer change of the same key. The stream drops such
/// events. To do so, it remembers the versions of the 50,000 to 100,000 most recently changed keys,
/// and with [`Client::list_and_watch`] also those of all keys that exist. A late event of any other
/// key is delivered, even if it is outdated. A new stream remembers nothing, so an application that
/// resumes from a saved position should compare versions itself.
///
/// The type parameter lets the embedded node of `quorate-kv` return the same stream with its own
/// error type.
pub struct WatchStream<'a, S: WatchSource = Client> {
    /// Owns the watcher while it waits for an event. `None` once the stream has ended.
    step: Option<Step<'a, S>>,
    position: Option<Position>,
}

type Outcome<S> = Result<WatchEvent, WatchError<<S as PageSource>::Error>>;
type Step<'a, S> = Pin<Box<dyn Future<Output = (Box<Watcher<'a, S>>, Outcome<S>)> + Send + 'a>>;

/// Provides the events of a [`WatchStream`]. It is public only for `quorate-kv`, and may change.
#[doc(hidden)]
pub trait WatchSource: PageSource<Error: fmt::Display + Send> + Sync {
    /// One subscription to changes. Dropping it cancels the subscription.
    type Feed: Send;

    /// Subscribes to the changes after `after`, or from now on. Completes once the first position
    /// is known.
    fn open_feed(
        &self,
        prefix: Bytes,
        after: Option<Position>,
    ) -> impl Future<Output = Result<(Self::Feed, Position), WatchError<Self::Error>>> + Send;

    /// Waits for the next item. Returns `None` if the feed has ended and should be opened again.
    fn read_feed(
        &self,
        feed: &mut Self::Feed,
    ) -> impl Future<Output = Result<Option<FeedItem>, WatchError<Self::Error>>> + Send;

    /// Whether a retry may succeed after this error.
    fn is_transient(error: &Self::Error) -> bool;

    /// Fetches a page for a listing that must be complete. An incomplete page is fetched again.
    fn complete_page(
        &self,
        prefix: Bytes,
        after: Option<Key>,
    ) -> impl Future<Output = Result<KeyPage, Self::Error>> + Send {
        self.page_of_keys(prefix, after, false)
    }
}

/// One item from a [`WatchSource`]: a change, a new position, or both.
#[doc(hidden)]
pub struct FeedItem {
    pub change: Option<FeedChange>,
    /// The position after `change`.
    pub position: Option<Position>,
}

/// A change from a [`WatchSource`], which may be a duplicate or outdated.
#[doc(hidden)]
pub struct FeedChange {
    pub key: Key,
    pub version: Version,
    /// Orders the changes of the key. It is later than `version` if the value was stored again.
    pub order: Version,
    pub is_deleted: bool,
    pub expires_ms: Option<u64>,
}

/// Where a [`WatchStream`] starts.
#[doc(hidden)]
pub enum WatchStart {
    Now,
    After(Position),
    Listing,
}

impl Client {
    /// Watches the keys that start with `prefix`. An empty prefix watches all keys. The stream
    /// covers every write that starts after this call has returned.
    ///
    /// ```no_run
    /// use quorate_client::{Client, ClientOptions, WatchEvent};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = Client::new(["127.0.0.1:9001"], ClientOptions::default())?;
    /// let mut events = client.watch(b"user/").await?;
    /// while let Some(event) = events.next().await {
    ///     match event? {
    ///         WatchEvent::Put { key, version, .. } => println!("{key} has version {version}"),
    ///         WatchEvent::Deleted { key, .. } => println!("{key} was deleted"),
    ///         _ => {}
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`WatchError::Failed`] if no node starts the stream. Each known node is tried once, for 5
    /// seconds or the client's timeout, whichever is longer. If all nodes run a version without
    /// watches, the cause is [`BadRequest`](crate::ClientError::BadRequest) with status 501.
    pub async fn watch(&self, prefix: &[u8]) -> Result<WatchStream<'_>, WatchError> {
        WatchStream::open(self, prefix, WatchStart::Now).await
    }

    /// Resumes a watch of the same `prefix` from its [`position`](WatchStream::position).
    ///
    /// # Errors
    /// [`WatchError::Gone`] if the position is too old. Otherwise as for [`watch`](Self::watch).
    pub async fn watch_after(
        &self,
        prefix: &[u8],
        position: &Position,
    ) -> Result<WatchStream<'_>, WatchError> {
        WatchStream::open(self, prefix, WatchStart::After(position.clone())).await
    }

    /// Reports every key that starts with `prefix` as a [`Put`](WatchEvent::Put), then
    /// [`Synced`](WatchEvent::Synced), and then the changes since the listing began. Use this to
    /// maintain a cache or an index.
    ///
    /// The stream never fails with [`WatchError::Gone`]. It lists the keys again instead, and
    /// reports the differences, followed by another `Synced`. Keys that have vanished are reported
    /// as [`Deleted`](WatchEvent::Deleted). A listing overrides earlier events, so a key can go
    /// back to an older version, as it does when a cluster is restored from a backup. If too few
    /// replicas respond for a complete listing, the stream waits for them.
    ///
    /// The stream keeps every existing key with the prefix in memory, without its value.
    ///
    /// # Errors
    /// [`WatchError::Failed`], as for [`watch`](Self::watch).
    pub async fn list_and_watch(&self, prefix: &[u8]) -> Result<WatchStream<'_>, WatchError> {
        WatchStream::open(self, prefix, WatchStart::Listing).await
    }
}

impl<'a, S: WatchSource> WatchStream<'a, S> {
    /// Watches the keys of `source` that start with `prefix`.
    #[doc(hidden)]
    pub async fn open(
        source: &'a S,
        prefix: &[u8],
        start: WatchStart,
    ) -> Result<Self, WatchError<S::Error>> {
        let watcher = Watcher::open(source, Bytes::copy_from_slice(prefix), start).await?;
        Ok(Self { position: watcher.position(), step: Some(step(Box::new(watcher))) })
    }

    /// Waits for the next event. Returns `None` only after an error. If this future is dropped, no
    /// event is lost.
    pub async fn next(&mut self) -> Option<Result<WatchEvent, WatchError<S::Error>>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// The position after the events returned so far. Save it once they are processed, and pass it
    /// to [`Client::watch_after`] to resume.
    ///
    /// It is `None` during a listing, which cannot be resumed, and after [`WatchError::Gone`].
    #[must_use]
    pub const fn position(&self) -> Option<&Position> {
        self.position.as_ref()
    }
}

fn step<'a, S: WatchSource>(mut watcher: Box<Watcher<'a, S>>) -> Step<'a, S> {
    Box::pin(async move {
        let outcome = watcher.next().await;
        (watcher, outcome)
    })
}

impl<S: WatchSource> Stream for WatchStream<'_, S> {
    type Item = Result<WatchEvent, WatchError<S::Error>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(pending) = &mut self.step else { return Poll::Ready(None) };
        let (watcher, outcome) = ready!(pending.as_mut().poll(cx));
        self.position = watcher.position();
        self.step = outcome.is_ok().then(|| step(watcher));
        Poll::Ready(Some(outcome))
    }
}

impl<S: WatchSource> fmt::Debug for WatchStream<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchStream").field("position", &self.position).finish_non_exhaustive()
    }
}
