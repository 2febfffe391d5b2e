//! Reconnecting, resuming and listing, for any source of changes.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use quorate_backoff::Backoff;
use quorate_record::Key;
use tokio::time::{Instant, sleep};

use super::{Position, WatchError, WatchEvent, WatchSource, WatchStart, versions::Versions};

const BACKOFF: Backoff = Backoff::from_zero(Duration::from_millis(50), Duration::from_secs(2));
/// A feed that lasts this long resets the backoff. One that ends sooner counts as a failed attempt,
/// so that a node that accepts and ends every stream does not cause a busy loop.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// The state of a watch.
pub(super) struct Watcher<'a, S: WatchSource> {
    source: &'a S,
    prefix: Bytes,
    /// The open feed, and when it was opened.
    feed: Option<(S::Feed, Instant)>,
    /// `None` from the loss of a position until a new feed is open.
    position: Option<Position>,
    /// Whether a lost position leads to a new listing instead of an error.
    may_list: bool,
    listing: Option<Listing>,
    /// The events of a listing that have not been returned yet.
    listed: VecDeque<WatchEvent>,
    versions: Versions,
    backoff: Backoff,
}

/// A listing in progress.
#[derive(Default)]
struct Listing {
    after: Option<Key>,
    has_failed: bool,
}

impl<'a, S: WatchSource> Watcher<'a, S> {
    /// Opens the first feed. Unlike later ones it is not retried, so that a wrong address is an
    /// error.
    pub(super) async fn open(
        source: &'a S,
        prefix: Bytes,
        start: WatchStart,
    ) -> Result<Self, WatchError<S::Error>> {
        let may_list = matches!(start, WatchStart::Listing);
        let after = if let WatchStart::After(position) = start { Some(position) } else { None };
        let (feed, position) = source.open_feed(prefix.clone(), after).await?;
        Ok(Self {
            source,
            prefix,
            feed: Some((feed, Instant::now())),
            position: Some(position),
            may_list,
            listing: may_list.then(Listing::default),
            listed: VecDeque::new(),
            versions: Versions::new(may_list),
            backoff: BACKOFF,
        })
    }

    /// The position after the events returned so far, unless resuming from it would skip a part of
    /// a listing.
    pub(super) fn position(&self) -> Option<Position> {
        self.position.clone().filter(|_| self.listing.is_none() && self.listed.is_empty())
    }

    pub(super) async fn next(&mut self) -> Result<WatchEvent, WatchError<S::Error>> {
        loop {
            if let Some(event) = self.listed.pop_front() {
                return Ok(event);
            }
            // A listing starts only after its feed is open, so the feed covers whatever it misses.
            let outcome = match (&self.feed, &self.listing) {
                (None, _) => self.reopen().await,
                (Some(_), Some(_)) => self.list().await,
                (Some(_), None) => self.read().await,
            };
            match outcome {
                Ok(Some(event)) => return Ok(event),
                Ok(None) => {}
                Err(WatchError::Gone) => {
                    self.position = None;
                    if !self.may_list {
                        return Err(WatchError::Gone);
                    }
                    self.listing = Some(Listing::default());
                }
                Err(WatchError::Failed(error)) if S::is_transient(&error) => {
                    return Ok(WatchEvent::Retrying { detail: error.to_string() });
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn reopen(&mut self) -> Result<Option<WatchEvent>, WatchError<S::Error>> {
        sleep(self.backoff.next_jittered()).await;
        let opening = self.source.open_feed(self.prefix.clone(), self.position.clone());
        let (feed, position) = opening.await?;
        self.feed = Some((feed, Instant::now()));
        self.position = Some(position);
        Ok(self.listing.is_none().then_some(WatchEvent::Progress))
    }

    async fn read(&mut self) -> Result<Option<WatchEvent>, WatchError<S::Error>> {
        let (feed, opened) = self.feed.as_mut().expect("a feed is open");
        let item = match self.source.read_feed(feed).await {
            Ok(Some(item)) => item,
            ended => {
                if opened.elapsed() >= STABLE_AFTER {
                    self.backoff = BACKOFF;
                }
                self.feed = None;
                return ended.map(|_| None);
            }
        };
        self.position = item.position.or(self.position.take());
        Ok(match item.change {
            Some(change) => self.versions.changed(change),
            None => Some(WatchEvent::Progress),
        })
    }

    /// Fetches the next page of the listing, and queues its events.
    async fn list(&mut self) -> Result<Option<WatchEvent>, WatchError<S::Error>> {
        let listing = self.listing.as_mut().expect("a listing is in progress");
        if listing.has_failed {
            sleep(self.backoff.next_jittered()).await;
        }
        let page = self.source.complete_page(self.prefix.clone(), listing.after.clone()).await;
        listing.has_failed = !page.as_ref().is_ok_and(|page| page.is_complete);
        let page = page?;
        // An incomplete page may omit keys, which would then be reported as deleted.
        if !page.is_complete {
            let nodes = page.unreached.join(", ");
            let detail = format!("too few replicas for a complete listing; unreached: {nodes}");
            return Ok(Some(WatchEvent::Retrying { detail }));
        }
        self.listed.extend(self.versions.listed(listing.after.as_ref(), &page));
        listing.after = page.next;
        if listing.after.is_none() {
            self.listing = None;
            self.listed.push_back(WatchEvent::Synced);
        }
        Ok(None)
    }
}
