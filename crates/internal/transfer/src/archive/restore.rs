//! Produces the entries that an import writes to restore one second of an archive.

use quorate_client::Client;
use quorate_record::Timestamp;

use super::{
    Archive, ArchiveError, ReadProgress, Selection,
    replay::{KeyValues, Replay, States, is_live, scratch},
    trees::Resolved,
};
use crate::{
    Entry,
    expiry_clock::ExpiryClock,
    export::{KeyPages, Listed},
    ledger::is_user_key,
};

/// The state of the selected keys at one second, for an [`Import`](crate::Import).
pub struct Restore {
    states: States,
    at: Timestamp,
    clock: ExpiryClock,
    replaces: bool,
    /// The number of keys so far that got no entry with a value, because all their values have expired by now.
    pub expired: u64,
    /// The number of keys so far that exist in the cluster, but not in the restored state. Always 0 if the restore deletes them.
    pub left_over: u64,
}

impl Restore {
    /// Reads and checks all files that are needed. With `replaces`, the entries also delete the selected keys that the
    /// cluster has now, and that have no value to restore.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn load(
        archive: &mut Archive,
        at_s: u64,
        selection: &Selection,
        client: &Client,
        replaces: bool,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<Self, ArchiveError> {
        let (mut replay, plan) = Replay::load(archive, &[at_s * 1_000], selection, progress)?;
        let mut pages = KeyPages::new(&selection.prefix);
        // Without `replaces`, the cluster's keys are only counted, so a listing that fails is no error.
        while let Some(Listed { keys, unreached, is_complete, .. }) = pages
            .next(client)
            .await
            .or_else(|error| if replaces { Err(error) } else { Ok(None) })?
        {
            if replaces && !is_complete {
                return Err(ArchiveError::Source(format!(
                    "cannot list all keys, because these nodes do not respond: {}",
                    unreached.join(", ")
                )));
            }
            // Internal keys and the ledger of imports are not user data, so a restore must not delete them.
            for key in keys.iter().filter(|key| selection.contains(key) && is_user_key(key)) {
                replay.mark(key, 0).map_err(scratch(&replay.directory))?;
            }
        }
        let mut states = replay.finish()?;
        let clock = ExpiryClock::read(client).await;
        let now_ms = clock.now_ms();
        states.load_pages(archive, &plan, progress, |it| Vec::from_iter(it.first_alive(now_ms)))?;
        Ok(Self { states, at: plan.cuts[0], clock, replaces, expired: 0, left_over: 0 })
    }

    /// The next entry, mostly in token order.
    ///
    /// # Errors
    /// [`ArchiveError::Scratch`].
    pub fn next_entry(&mut self) -> Result<Option<Entry>, ArchiveError> {
        while let Some(KeyValues { key, mut at, marked_ms }) = self.states.next()? {
            let mut values = at.remove(0);
            let now_ms = self.clock.now_ms();
            // Otherwise the import needs the expired entry, to remove an older value.
            if self.replaces || values.iter().any(|it| is_live(it, now_ms)) {
                let had_values = !values.is_empty();
                values.retain(|it| is_live(it, now_ms));
                self.expired += u64::from(had_values && values.is_empty());
            }
            let Resolved { large, is_partial } = match values.first() {
                Some(newest) if is_live(newest, now_ms) => {
                    self.states.trees.resolve(&mut values)?
                }
                _ => Resolved::default(),
            };
            match Entry::of_siblings(key.clone(), values) {
                Some((entry, _)) if entry.older.is_empty() || is_partial => {
                    return Ok(Some(Entry {
                        collection: large.map(Box::new),
                        is_partial,
                        ..entry
                    }));
                }
                None if is_partial => {
                    return Ok(Some(Entry { is_partial, ..Entry::new(key, None, self.at) }));
                }
                // The round trip through a line drops duplicate siblings, as the import of a backup file does.
                Some((entry, version)) => {
                    return Ok(Some(Entry::from_line(&entry.to_line(&version)).unwrap_or(entry)));
                }
                None if marked_ms.is_none() => {}
                None if self.replaces => return Ok(Some(Entry::new(key, None, self.at))),
                None => self.left_over += 1,
            }
        }
        Ok(None)
    }
}
