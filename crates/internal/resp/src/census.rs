//! Estimates how many keys each database has.
//!
//! A store keeps its keys in the order of their hashes, so its first ones are a random sample, as are the keys that one node owns.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
    stream::{self, StreamExt, TryStreamExt},
};
use quorate_node::MAX_LISTED;
use quorate_redis::{Command, Database, Reply};
use quorate_runtime::{Handle, now};
use tokio::{
    task::spawn_blocking,
    time::{Instant, timeout},
};

use super::{keyspace::visit, store::Store};

const SAMPLE_KEYS: usize = 8192;
const SAMPLE_BYTES: u64 = 64 << 20;
/// A sample is reused for this many times as long as it took, which bounds the cost of frequent requests.
const REUSE_FACTOR: u32 = 50;
/// Clients send `INFO` when they connect, so it reports the previous sample if the disk is slow.
const MAX_WAIT: Duration = Duration::from_millis(100);
/// The number of databases that are listed at a time. More would only wait in the node's queue, and use up their timeouts.
const AT_ONCE: usize = 4;
/// The ledger of imports, which Redis clients do not see.
pub(super) const LEDGER_PREFIX: &[u8] = b"quorate-import/";

#[derive(Clone, Copy, Default)]
pub(super) struct KeyCount {
    pub(super) keys: usize,
    pub(super) expiring: usize,
    pub(super) mean_ttl_ms: u64,
}

type Counts = [KeyCount; Database::COUNT as usize];

#[derive(Clone, Default)]
pub(super) struct Census {
    state: Arc<Mutex<State>>,
    /// It is locked while the databases are listed, so that the clients who arrive meanwhile share the next listing.
    listing: Arc<tokio::sync::Mutex<Option<Listing>>>,
}

/// The result of [`first_page`] for every database.
struct Listing {
    began: Instant,
    pages: Result<Vec<(usize, bool)>, Reply>,
}

#[derive(Default)]
struct State {
    counts: Counts,
    valid_until: Option<Instant>,
    running: Option<Shared<BoxFuture<'static, ()>>>,
}

impl Census {
    pub(super) fn latest(&self) -> Counts {
        self.state().counts
    }

    /// Updates the counts for an `INFO` command. If that names the section, no database is missed, because copy tools rely on it.
    pub(super) async fn prepare(&self, info: &Command, store: &Store) -> Result<(), Reply> {
        if !info.args().iter().any(|it| it.eq_ignore_ascii_case(b"keyspace")) {
            let _ = timeout(MAX_WAIT, self.refresh(&store.handle)).await;
            return Ok(());
        }
        let pages = self.first_pages(store).await?;
        // In this order, no sample is under way that would replace the exact counts.
        self.refresh(&store.handle).await;
        for (count, (listed, has_more)) in self.state().counts.iter_mut().zip(pages) {
            count.keys = if has_more { count.keys.max(listed).max(1) } else { listed };
            count.expiring = count.expiring.min(count.keys);
        }
        Ok(())
    }

    /// The pages of a listing that has begun after this call.
    async fn first_pages(&self, store: &Store) -> Result<Vec<(usize, bool)>, Reply> {
        let arrived = Instant::now();
        let mut latest = self.listing.lock().await;
        if let Some(listing) = latest.as_ref().filter(|it| it.began > arrived) {
            return listing.pages.clone();
        }
        let began = Instant::now();
        let pages: Vec<_> = Database::all().map(|database| first_page(database, store)).collect();
        let pages = stream::iter(pages).buffered(AT_ONCE).try_collect().await;
        latest.insert(Listing { began, pages }).pages.clone()
    }

    /// Takes a new sample, unless the last one is recent.
    pub(super) async fn refresh(&self, handle: &Handle) {
        let start = || {
            let census = self.clone();
            let handle = handle.clone();
            let began = Instant::now();
            let job = spawn_blocking(move || {
                let counts = sample(&handle);
                let mut state = census.state();
                *state = State {
                    counts: counts.unwrap_or(state.counts),
                    valid_until: Some(began + began.elapsed() * REUSE_FACTOR),
                    running: None,
                };
            });
            job.map(drop).boxed().shared()
        };
        let running = match &mut *self.state() {
            state if state.valid_until > Some(Instant::now()) => return,
            state => state.running.get_or_insert_with(start).clone(),
        };
        running.await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts the first keys of a database in the whole cluster, and returns whether there may be more.
async fn first_page(database: Database, store: &Store) -> Result<(usize, bool), Reply> {
    let count = visit(database, b"", MAX_LISTED, store, |_| Ok(())).await?;
    Ok((count, count > MAX_LISTED))
}

#[expect(clippy::cast_possible_truncation, reason = "the counts are estimates")]
fn sample(handle: &Handle) -> Option<Counts> {
    let (share, now_ms) =
        handle.inspect(|node| (node.ring().ownership(&node.writer().node), node.unix_ms(now())));
    let store = handle.data_dir().store();
    let (scanned, has_more) =
        store.scan_keys(None, SAMPLE_KEYS, SAMPLE_BYTES).ok().filter(|_| share > 0.0)?;
    let mut counts = Counts::default();
    let mut ttls_ms = [0; Database::COUNT as usize];
    for (key, record) in scanned
        .records
        .iter()
        .filter(|(_, it)| !it.is_absent() && it.visible_expiry_ms().is_none_or(|ms| ms > now_ms))
    {
        let Some((database, _)) =
            Database::of_stored(key).filter(|_| !key.as_bytes().starts_with(LEDGER_PREFIX))
        else {
            continue;
        };
        let count = &mut counts[database.index()];
        count.keys += 1;
        count.expiring += usize::from(record.visible_expiry_ms().is_some());
        ttls_ms[database.index()] +=
            record.visible_expiry_ms().map_or(0, |ms| ms.saturating_sub(now_ms));
    }
    let per_sampled = if has_more {
        store.stats().keys as f64 / scanned.records.len().max(1) as f64
    } else {
        1.0
    };
    for (count, ttls_ms) in counts.iter_mut().zip(ttls_ms) {
        count.mean_ttl_ms = ttls_ms / count.expiring.max(1) as u64;
        [count.keys, count.expiring] = [count.keys, count.expiring]
            .map(|it| (it as f64 * per_sampled / share).round() as usize);
    }
    Some(counts)
}
