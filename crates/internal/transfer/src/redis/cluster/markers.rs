//! Reads and writes the markers in the cluster.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use quorate_client::{BatchItem, Client, Consistency, Content};
use quorate_record::{Key, MAX_EXPIRY_MS, Sibling, Timestamp};
use quorate_redis::Database;

use super::{
    Listing, SINGLES_AT_ONCE,
    earlier::Earlier,
    marker::{self, Claim, Marker},
    state,
};
use crate::{
    TransferError,
    entry::content,
    error::failed,
    ledger::{Namespace, is_user_key},
    patience::{at_most, at_once, batch, groups, patiently, write_options},
    redis::scope::Selection,
};

/// A marker outlives its value by this long, so that no read finds the value without it.
const GRACE_MS: u64 = 60_000;
const MAX_DOUBTED: usize = 100_000;

pub(in crate::redis) struct Markers {
    client: Arc<Client>,
    namespace: Namespace,
    earlier: Earlier,
    /// The databases that have been emptied since the ledger was written.
    emptied: Vec<Database>,
    /// When the first import into each database began, if that was an earlier one.
    first_starts: Vec<(Database, Timestamp)>,
    /// The latest markers of the keys for which a write has failed. A node that was stalled may still carry that write
    /// out, and replace a newer marker.
    doubted: Mutex<BTreeMap<Key, Option<Marker>>>,
}

impl Markers {
    pub(in crate::redis) async fn open(
        client: &Arc<Client>,
        namespace: &Namespace,
    ) -> Result<Self, TransferError> {
        let (emptied, doubted) = Default::default();
        Ok(Self {
            client: Arc::clone(client),
            namespace: namespace.clone(),
            earlier: Earlier::read(client, namespace).await?,
            emptied,
            first_starts: read_first_starts(client, namespace).await?,
            doubted,
        })
    }

    /// Forgets the imports into `selection` if none of their keys is left, as after `FLUSHALL`. The keys would otherwise
    /// count as deleted by clients, and never be imported again. If the database is empty, this applies to all of it:
    /// once `selection` is imported, the flush can no longer be detected.
    pub(in crate::redis) async fn forget_if_emptied(
        &mut self,
        selection: &Selection,
        is_dry_run: bool,
    ) -> Result<(), TransferError> {
        let database = Selection { local: selection.local, prefix: Bytes::new() };
        // A team cannot list the whole database.
        let is_widened = !selection.prefix.is_empty()
            && !self.namespace.is_of_team()
            && self.is_empty(&database).await?;
        let selection = if is_widened { &database } else { selection };
        let mut markers = Listing::of_prefix(marker::prefix_of(
            &self.namespace,
            selection.local,
            &selection.prefix,
        ));
        let mut page = markers.next(&self.client).await?;
        if page.is_none() && self.earlier.is_empty() || self.has_imported_key(selection).await? {
            return Ok(());
        }
        self.emptied.push(selection.local);
        if selection.prefix.is_empty() {
            // The caller then records the start of this import instead.
            self.first_starts.retain(|(database, _)| *database != selection.local);
        }
        while let Some(keys) = page.filter(|_| !is_dry_run) {
            let deleted = at_once(groups(keys), |keys| {
                let client = Arc::clone(&self.client);
                async move { store(&client, keys.into_iter().map(|key| (key, None)).collect()).await }
            });
            deleted.await?;
            page = markers.next(&self.client).await?;
        }
        Ok(())
    }

    /// Records `started` for those of the databases that have had no import, or have been emptied since.
    pub(in crate::redis) async fn record_start(
        &self,
        databases: impl Iterator<Item = Database>,
        started: Timestamp,
    ) -> Result<(), TransferError> {
        let value = content(marker::start_to_bytes(started), None, None);
        let writes = databases
            .filter(|database| self.first_starts.iter().all(|(it, _)| it != database))
            .map(|database| (marker::start_key(&self.namespace, database), Some(value.clone())));
        store(&self.client, writes.collect()).await.map(drop)
    }

    /// When the first import into the database of `key` began; `None` if this is the first.
    pub(super) fn first_start(&self, key: &Key) -> Option<Timestamp> {
        let (database, _) = Database::of_stored(key)?;
        self.first_starts.iter().find(|(it, _)| *it == database).map(|(_, started)| *started)
    }

    /// Whether the imports into the database of `key` have been forgotten, or would be outside a dry run.
    pub(super) fn is_emptied(&self, key: &Key) -> bool {
        Database::of_stored(key).is_some_and(|(database, _)| self.emptied.contains(&database))
    }

    /// Whether the database has only hidden keys.
    async fn is_empty(&self, database: &Selection) -> Result<bool, TransferError> {
        let is_visible = |key: &Key| {
            Database::of_stored(key).is_some_and(|(it, _)| it == database.local) && is_user_key(key)
        };
        let mut listing = Listing::of([database]);
        while let Some(keys) = listing.next(&self.client).await? {
            if keys.iter().any(is_visible) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn has_imported_key(&self, selection: &Selection) -> Result<bool, TransferError> {
        let mut listing = Listing::of([selection]);
        while let Some(keys) = listing.next(&self.client).await? {
            for keys in groups(keys) {
                if self.read(&keys).await?.iter().any(Option::is_some) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Reads the markers of a group of keys.
    pub(super) async fn read(&self, keys: &[Key]) -> Result<Vec<Option<Marker>>, TransferError> {
        let marker_keys: Vec<_> =
            keys.iter().map(|key| marker::key_of(&self.namespace, key)).collect();
        let stored =
            state::read(&self.client, &marker_keys, Consistency::Quorum, |key, values, _| {
                let parse = |it: &Sibling| {
                    Marker::from_bytes(&it.value)
                        .ok_or_else(|| TransferError::Ledger(key.to_string()))
                };
                values.first().map(parse).transpose()
            });
        let stored = stored.await?;
        let doubted = self.doubted();
        let markers =
            keys.iter().zip(&marker_keys).zip(stored).map(|((key, marker_key), stored)| {
                let earlier = || self.earlier.marker(key).filter(|_| !self.is_emptied(key));
                doubted.get(marker_key).cloned().unwrap_or(stored).or_else(earlier)
            });
        Ok(markers.collect())
    }

    /// Stores or removes the markers of a group of keys.
    pub(super) async fn write(
        &self,
        changes: Vec<(Key, Option<Marker>)>,
    ) -> Result<(), TransferError> {
        let mut writes = Vec::new();
        let mut markers = Vec::new();
        for (key, marker) in changes {
            // The ledger's record is outdated from now on, and must stay hidden.
            let is_permanent = self.earlier.marker(&key).is_some();
            let marker =
                marker.or_else(|| is_permanent.then(|| Marker::new(0, Claim::Absent, None)));
            let content = marker.as_ref().map(|marker| {
                let expires_ms =
                    marker.expires_ms.filter(|_| marker.pending.is_empty() && !is_permanent);
                content(
                    marker.to_bytes(),
                    None,
                    expires_ms.map(|ms| (ms + GRACE_MS).min(MAX_EXPIRY_MS)),
                )
            });
            let key = marker::key_of(&self.namespace, &key);
            markers.push((key.clone(), marker));
            writes.push((key, content));
        }
        let retried = store(&self.client, writes).await;
        let mut doubted = self.doubted();
        for (key, marker) in markers {
            let has_failed = retried.as_ref().map_or(true, |keys| keys.contains(&key));
            if doubted.contains_key(&key) || has_failed && doubted.len() < MAX_DOUBTED {
                doubted.insert(key, marker);
            }
        }
        retried.map(drop)
    }

    fn doubted(&self) -> MutexGuard<'_, BTreeMap<Key, Option<Marker>>> {
        self.doubted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn read_first_starts(
    client: &Client,
    namespace: &Namespace,
) -> Result<Vec<(Database, Timestamp)>, TransferError> {
    let keys: Vec<_> = Database::all().map(|it| marker::start_key(namespace, it)).collect();
    let starts = state::read(client, &keys, Consistency::Quorum, |_, values, _| {
        Ok(values.first().and_then(|it| marker::start_from_bytes(&it.value)))
    });
    let starts = Database::all().zip(starts.await?);
    Ok(starts.filter_map(|(database, started)| Some((database, started?))).collect())
}

/// Writes or deletes keys in one batch, and individually where that fails. Returns the keys of the latter.
async fn store(
    client: &Arc<Client>,
    writes: Vec<(Key, Option<Content>)>,
) -> Result<Vec<Key>, TransferError> {
    let item = |(key, content): &(Key, Option<Content>)| match content {
        Some(content) => BatchItem::put(key.as_bytes(), content.clone()),
        None => BatchItem::delete(key.as_bytes()),
    };
    let results = batch(client, writes.iter().map(item).collect(), Consistency::Quorum).await;
    let failures = writes.into_iter().zip(results).filter(|(_, result)| result.is_none());
    at_most(
        SINGLES_AT_ONCE,
        failures.map(|(write, _)| write).collect::<Vec<_>>(),
        |(key, content)| {
            let client = Arc::clone(client);
            let options = write_options(Consistency::Quorum);
            async move {
                let written = match content {
                    Some(content) => {
                        patiently(|| client.put(key.as_bytes(), content.clone(), &options)).await
                    }
                    None => patiently(|| client.delete(key.as_bytes(), &options)).await,
                };
                written.map_err(|source| failed("write", &key, source))?;
                Ok(key)
            }
        },
    )
    .await
}
