//! Keeps the deletes that the archive lacked when an undo began (`docs/design/archives.md`).
//!
//! A restore requires that its key has been absent since the end of the archive. Once the cluster has purged later tombstones, that
//! condition fails, and only a later end of the archive can satisfy it. The deletes until then come from the archive.
//!
//! A delete that a node has skipped appears in neither the archive nor a tombstone. After one, no absent key is safe to restore.
//!
//! If the operator accepts unconfirmed keys, a restore requires only that the key is absent. The deletes that the archive
//! shows afterward are repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use quorate_client::{BatchItem, BatchResult, Client, ClientError, Consistency, TransactionError};
use quorate_history::{Conflict, KeyChange, LaterDeletes, UndoOutcome};
use quorate_protocol::SKIPPED_DELETES_KEY;
use quorate_record::{Key, Timestamp, Version};

use super::{STEP_KEYS, UndoneKey};
use crate::{
    TransferError,
    archive::{Archive, ArchiveError, Selection, versions::each_version},
    error::failed,
    key_write::{Expected, KeyWrite},
    patience::{batch_read, patiently, write_options},
};

/// The absent keys that an undo restores. Clones share them.
#[derive(Clone)]
pub(super) struct AbsentKeys {
    deletes: LaterDeletes,
    state: Arc<Mutex<State>>,
}

struct State {
    /// A restored key must not have changed from this timestamp on.
    known_until: Timestamp,
    /// The keys that may need such a restore, and that the archive shows no change of after the window.
    untouched: BTreeSet<Key>,
    /// The keys that have left `untouched`, because a change of theirs was archived after the undo began.
    changed: BTreeSet<Key>,
    /// The restores without a condition on the time.
    restored: BTreeMap<Key, Restore>,
    accepts_unconfirmed: bool,
    has_skipped_delete: bool,
}

/// The write that has restored an absent key.
pub(super) struct Restore {
    /// `None` if the response was lost. The key's value may then be a client's.
    pub(super) version: Option<Version>,
    pub(super) group: Option<u64>,
}

impl AbsentKeys {
    pub(super) fn new(window_end: Timestamp, known_until: Timestamp) -> Self {
        let state = State {
            known_until,
            untouched: BTreeSet::new(),
            changed: BTreeSet::new(),
            restored: BTreeMap::new(),
            accepts_unconfirmed: false,
            has_skipped_delete: false,
        };
        Self { deletes: LaterDeletes::new(window_end), state: Arc::new(state.into()) }
    }

    /// Notes a key of the undo, so that [`catch_up`](Self::catch_up) looks for its changes if it may be restored while it is absent.
    pub(super) fn track(&self, change: &KeyChange) {
        if !change.before.is_empty() && change.after.iter().all(|it| it.expires_ms.is_some()) {
            self.lock().untouched.insert(change.key.detached());
        }
    }

    /// The version after which a restored key must not have changed.
    pub(super) fn since(&self) -> Version {
        Version::buried(self.lock().known_until)
    }

    /// From now on, a restore is repeated without the condition on the time if purging has made that fail.
    pub(super) fn accept_unconfirmed(&self) {
        self.lock().accepts_unconfirmed = true;
    }

    pub(super) fn accepts_unconfirmed(&self) -> bool {
        self.lock().accepts_unconfirmed
    }

    /// Reads whether a node has skipped a delete after the window.
    pub(super) async fn look_for_skipped_delete(
        &self,
        client: &Client,
    ) -> Result<(), TransferError> {
        let key = Key::new(SKIPPED_DELETES_KEY).expect("it is short");
        // Only a batch lets a token with a prefix read this key.
        let read = || async {
            let read = batch_read(client, std::slice::from_ref(&key)).await.pop().flatten();
            read.ok_or_else(|| ClientError::Unavailable {
                detail: "the read has failed".into(),
                acks: None,
            })
        };
        let report = patiently(read).await.map_err(|source| failed("read", &key, source))?;
        self.lock().has_skipped_delete |=
            report.version.is_some_and(|it| self.deletes.may_be_skipped(it));
        Ok(())
    }

    /// Whether a client may have deleted any absent key without a trace.
    pub(super) fn has_skipped_delete(&self) -> bool {
        self.lock().has_skipped_delete
    }

    /// Whether a restore of these absent keys would be unconfirmed. Also `false` if the cluster does not tell, because a dry run must
    /// work with a token that can only read.
    pub(super) async fn would_leave(&self, client: &Client, keys: &[&Key]) -> bool {
        if self.accepts_unconfirmed() {
            return false;
        }
        let since = self.since();
        let options = write_options(Consistency::Atomic);
        for keys in keys.chunks(STEP_KEYS) {
            let check = |key: &&Key| BatchItem::check(key.as_bytes()).if_absent_since(since);
            let checks: Vec<_> = keys.iter().map(check).collect();
            let has_failed = patiently(|| async {
                match client.transaction(checks.clone(), &options).await {
                    Err(TransactionError::Failed(error)) => Err(error),
                    result => Ok(result.is_err()),
                }
            });
            if matches!(has_failed.await, Ok(true)) {
                return true;
            }
        }
        false
    }

    /// Whether the archive or the tombstone in a read shows that a client has changed the key after the window.
    pub(super) fn is_changed_again(&self, key: &Key, read: Option<&BatchResult>) -> bool {
        let tombstone = read.filter(|it| it.status == 404).and_then(|it| it.version);
        tombstone.is_some_and(|it| self.deletes.contains(it)) || self.lock().changed.contains(key)
    }

    /// Reads the changes from the second `since_s` on.
    pub(super) fn catch_up(
        &self,
        archive: &mut Archive,
        selection: &Selection,
        since_s: u64,
    ) -> Result<(), ArchiveError> {
        let mut state = self.lock();
        each_version(archive, selection, &(since_s..=u64::MAX), &mut drop, |change| {
            let is_later = if change.values.is_empty() {
                self.deletes.contains(change.version)
            } else {
                self.deletes.follows_window(change.version)
            };
            if is_later && let Some(key) = state.untouched.take(&change.key) {
                state.changed.insert(key);
            }
            true
        })
    }

    /// Moves the condition of restores forward. [`catch_up`](Self::catch_up) must have read all changes in between.
    pub(super) fn advance(&self, by_ms: u64) {
        let mut state = self.lock();
        state.known_until = Timestamp::from_wall_ms(state.known_until.wall_ms() + by_ms);
    }

    pub(super) fn add(&self, key: &Key, restore: Restore) {
        self.lock().restored.insert(key.detached(), restore);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().restored.is_empty()
    }

    /// Forgets all restores, and returns those that have overwritten a delete from the second `since_s` on.
    pub(super) fn take_mistaken(
        &self,
        archive: &mut Archive,
        selection: &Selection,
        since_s: u64,
    ) -> Result<Vec<(Key, Restore)>, ArchiveError> {
        let mut restored = mem::take(&mut self.lock().restored);
        let mut mistaken = Vec::new();
        each_version(archive, selection, &(since_s..=u64::MAX), &mut drop, |change| {
            let overwrites = |it: &Restore| it.version.is_none_or(|own| change.version < own);
            // An earlier value proves nothing: it can be a failed attempt of the restore itself.
            if change.values.is_empty()
                && self.deletes.contains(change.version)
                && restored.get(&change.key).is_some_and(overwrites)
            {
                mistaken.extend(restored.remove_entry(&change.key));
            }
            true
        })?;
        Ok(mistaken)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Restore {
    /// Deletes the key if it still has the version of this restore.
    pub(super) async fn take_back(
        self,
        key: Key,
        client: Arc<Client>,
    ) -> Result<UndoneKey, TransferError> {
        let mut conflict = Conflict::UnknownOutcome;
        if let Some(expected) = self.version.map(Expected::Version) {
            let delete = KeyWrite { key: &key, content: None, collection: None, expected };
            let deleted = delete.send(&client).await?;
            if deleted.map_err(|error| failed("delete", &key, error))?.is_some() {
                conflict = Conflict::DeletedMeanwhile;
            }
        }
        Ok(UndoneKey { key, group: self.group, outcome: UndoOutcome::Conflict(conflict) })
    }
}
