//! Reverts the changes between two seconds, and keeps all later ones. Each write is conditional on the version that the
//! key had at the later second.

use std::{io, sync::Arc};

use quorate_client::{
    BatchResult, Client, ClientError, Conditional, Consistency, internal::split_database,
};
use quorate_record::{Key, Record, Sibling, Timestamp, Version, encode_record};

use super::{
    Archive, ArchiveError, ReadProgress, Selection,
    replay::{KeyValues, Replay, is_live, scratch, to_record, to_sibling},
    sorter::decode,
    tape::{Items, Tape},
    versions::each_version,
};
use crate::{
    TransferError,
    entry::{content, sibling_digest},
    error::failed,
    expiry_clock::ExpiryClock,
    patience::{at_once, batch_read, patiently, read_values, write_options},
};

/// The keys are read and written in steps of at most this many, or this size.
const STEP_KEYS: usize = 128;
const STEP_BYTES: usize = 8 << 20;
/// The mark of a key that got a value after the period. One that was only deleted is marked with the time of that.
const WRITTEN: u64 = 0;

/// What an undo does, or would do, to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UndoOutcome {
    /// It gets its earlier value.
    Restored,
    /// It is deleted, because it had no value before, or that has expired.
    Deleted,
    /// It already has its earlier state.
    Unchanged,
    /// A conflict: it was changed again after the period that is undone.
    ChangedAgain,
    /// A conflict: it has or had siblings, which no condition can compare.
    Siblings,
    /// A conflict: the cluster no longer accepts a value of its earlier size.
    TooLarge,
}

/// The keys that differ between two seconds.
pub struct Undo {
    /// The id of the cluster whose changes these are.
    pub cluster: u64,
    /// The number of keys.
    pub keys: u64,
    /// The keys that are left, in the format of [`Change::write`].
    items: Items,
    clock: ExpiryClock,
}

/// A key with its values before and after the period that is undone.
struct Change {
    key: Key,
    before: Vec<Sibling>,
    after: Vec<Sibling>,
    /// Whether the archive has a client's write or delete of the key after that period. If the key is absent now, only
    /// this shows that its value has not simply expired.
    was_rewritten: bool,
}

impl Undo {
    /// Finds the selected keys that have other values at `to_s` than at `from_s`.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn load(
        archive: &mut Archive,
        client: &Client,
        (from_s, to_s): (u64, u64),
        selection: &Selection,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<Self, ArchiveError> {
        let clock = ExpiryClock::read(client).await;
        let (mut replay, plan) = Replay::load(archive, &[from_s, to_s], selection, progress)?;
        let (directory, mut listed) = (replay.directory.clone(), Ok(()));
        each_version(archive, selection, &(to_s..=u64::MAX), progress, |later| {
            if later.version.timestamp >= plan.cuts[1] {
                let at_ms = if later.values.is_empty() { later.at_ms } else { WRITTEN };
                listed = replay.mark(&later.key, at_ms);
            }
            listed.is_ok()
        })?;
        listed.map_err(scratch(&directory))?;
        let (mut states, mut tape, mut keys) = (replay.finish()?, Tape::new(&directory), 0);
        while let Some(KeyValues { key, mut at, marked_ms }) = states.next()? {
            let (after, before) = (at.remove(1), at.remove(0));
            // Values that have expired since count too, because a client may have renewed them.
            let differs_at = |at_ms| digests(&before, at_ms) != digests(&after, at_ms);
            if split_database(key.as_bytes()).is_some()
                && differs_at(clock.now_ms().min(to_s * 1_000))
            {
                let was_rewritten = marked_ms.is_some_and(|it| is_client_change(it, &after));
                Change { key, before, after, was_rewritten }
                    .write(&mut tape)
                    .map_err(scratch(&directory))?;
                keys += 1;
            }
        }
        let items = tape.finish().map_err(scratch(&directory))?.items();
        Ok(Self { cluster: plan.cluster, keys, items, clock })
    }

    /// Undoes the next keys, or only reads them in a dry run. The result is empty once all are done. After a failure, it
    /// is safe to repeat the whole undo.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn step(
        &mut self,
        client: &Arc<Client>,
        is_dry_run: bool,
    ) -> Result<Vec<(Key, UndoOutcome)>, ArchiveError> {
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while changes.len() < STEP_KEYS
            && bytes < STEP_BYTES
            && let Some(change) =
                Change::read(&mut self.items).map_err(scratch(&std::env::temp_dir()))?
        {
            bytes += change.before.iter().map(|it| it.value.len()).sum::<usize>();
            changes.push(change);
        }
        let reads =
            batch_read(client, &changes.iter().map(|it| it.key.clone()).collect::<Vec<_>>()).await;
        let outcomes = at_once(changes.into_iter().zip(reads), |(change, read)| {
            let (client, clock) = (Arc::clone(client), self.clock);
            async move { Ok((change.key.clone(), change.undo(&client, clock, read, is_dry_run).await?)) }
        });
        let mut outcomes = outcomes.await?;
        outcomes.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(outcomes)
    }
}

impl Change {
    async fn undo(
        &self,
        client: &Client,
        clock: ExpiryClock,
        read: Option<BatchResult>,
        is_dry_run: bool,
    ) -> Result<UndoOutcome, TransferError> {
        let current = read_values(client, &self.key, read, Consistency::Quorum).await?;
        let outcome = self.decide(&current, clock.now_ms());
        if is_dry_run || !matches!(outcome, UndoOutcome::Restored | UndoOutcome::Deleted) {
            return Ok(outcome);
        }
        let (key, options) = (self.key.as_bytes(), write_options(Consistency::Atomic));
        let earlier = self.before.first().filter(|_| outcome == UndoOutcome::Restored);
        let earlier =
            earlier.map(|it| content(it.value.clone(), it.media_type.as_ref(), it.expires_ms));
        let written = patiently(|| async {
            match (earlier.clone(), current.first()) {
                (Some(value), Some(it)) => client.replace(key, &it.version, value, &options).await,
                (Some(value), None) => client.create(key, value, &options).await,
                (None, Some(it)) => client.delete_if(key, &it.version, &options).await,
                (None, None) => unreachable!("the key has its earlier state"),
            }
        });
        match written.await {
            Ok(Conditional::Written(_)) => return Ok(outcome),
            Ok(_) => {}
            Err(ClientError::TooLarge { .. }) => return Ok(UndoOutcome::TooLarge),
            Err(error) => return Err(failed("write", &self.key, error)),
        }
        // The condition of a retry also fails if the first attempt has succeeded, so check the key's state.
        let current = read_values(client, &self.key, None, Consistency::Atomic).await?;
        Ok(match self.decide(&current, clock.now_ms()) {
            UndoOutcome::Unchanged => outcome,
            _ => UndoOutcome::ChangedAgain,
        })
    }

    fn decide(&self, current: &[Sibling], now_ms: u64) -> UndoOutcome {
        let versions = |values: &[Sibling]| -> Vec<Version> {
            values.iter().filter(|it| is_live(it, now_ms)).map(|it| it.version).collect()
        };
        let earlier = digests(&self.before, now_ms);
        if digests(current, now_ms) == earlier {
            UndoOutcome::Unchanged
        } else if [&self.before[..], &self.after, current].iter().any(|values| values.len() > 1) {
            UndoOutcome::Siblings
        } else if versions(current) != versions(&self.after)
            || (self.was_rewritten && current.is_empty())
        {
            UndoOutcome::ChangedAgain
        } else if earlier.is_empty() {
            UndoOutcome::Deleted
        } else {
            UndoOutcome::Restored
        }
    }

    /// Appends `was_rewritten`, and then the values of `before` and `after`, each list followed by a tombstone. Only the
    /// versions and expiry times of `after` are needed, so its contents are dropped.
    fn write(self, tape: &mut Tape) -> io::Result<()> {
        let Self { key, before, mut after, was_rewritten } = self;
        after.iter_mut().for_each(|it| it.value.clear());
        let mut encoded = Vec::new();
        tape.push(&[was_rewritten.into()])?;
        for values in [before, after] {
            let end = Record::tombstone(Version::buried(Timestamp::ZERO));
            for record in values.into_iter().map(to_record).chain([end]) {
                encoded.clear();
                encode_record(&key, &record, &mut encoded);
                tape.push(&encoded)?;
            }
        }
        Ok(())
    }

    fn read(items: &mut Items) -> io::Result<Option<Self>> {
        let was_rewritten = items.next()?.is_some_and(|flag| flag[..] == [1]);
        let mut read_values = || -> io::Result<Option<(Key, Vec<Sibling>)>> {
            let mut values = Vec::new();
            while let Some(encoded) = items.next()? {
                let (key, record) = decode(&encoded)?;
                let Some(value) = to_sibling(record) else { return Ok(Some((key, values))) };
                values.push(value);
            }
            Ok(None)
        };
        let both = read_values()?.zip(read_values()?);
        Ok(both.map(|((key, before), (_, after))| Self { key, before, after, was_rewritten }))
    }
}

/// Whether a client has caused a mark. A read also writes a tombstone, but only once the value has expired.
fn is_client_change(marked_ms: u64, after: &[Sibling]) -> bool {
    marked_ms == WRITTEN || after.iter().any(|it| is_live(it, marked_ms))
}

/// The sorted digests of the values that have not expired, for comparing states regardless of their versions.
fn digests(values: &[Sibling], now_ms: u64) -> Vec<u64> {
    let mut digests: Vec<_> =
        values.iter().filter(|it| is_live(it, now_ms)).map(sibling_digest).collect();
    digests.sort_unstable();
    digests
}

#[cfg(test)]
mod tests {
    use UndoOutcome::{ChangedAgain, Deleted, Restored, Siblings, Unchanged};

    use super::*;

    fn value(time: u64, text: &'static str, expires_ms: Option<u64>) -> Sibling {
        let mut value = Sibling::new(format!("{time:016x}-n1.1").parse().unwrap(), text.into());
        value.expires_ms = expires_ms;
        value
    }

    #[test]
    fn a_later_delete_is_a_conflict_if_it_precedes_the_expiry() {
        let after = [value(2, "bad", Some(9))];
        assert_eq!([WRITTEN, 8, 9].map(|it| is_client_change(it, &after)), [true, true, false]);
        assert_eq!([WRITTEN, 8].map(|it| is_client_change(it, &[])), [true, false]);
    }

    #[test]
    fn only_a_key_that_still_has_its_later_state_is_undone() {
        let (good, bad) = (|| value(1, "good", None), || value(2, "bad", None));
        for (before, after, current, expected) in [
            (vec![good()], vec![bad()], vec![bad()], Restored),
            (vec![good()], vec![], vec![], Restored),
            (vec![good()], vec![value(2, "bad", Some(9))], vec![], Restored),
            (vec![], vec![bad()], vec![bad()], Deleted),
            (vec![value(1, "good", Some(9))], vec![bad()], vec![bad()], Deleted),
            (vec![good()], vec![bad()], vec![value(3, "good", None)], Unchanged),
            (vec![], vec![bad()], vec![], Unchanged),
            (vec![good()], vec![bad()], vec![value(3, "bad", None)], ChangedAgain),
            (vec![good()], vec![bad()], vec![], ChangedAgain),
            (vec![good()], vec![], vec![value(3, "new", None)], ChangedAgain),
            (vec![good()], vec![bad(), good()], vec![bad(), good()], Siblings),
        ] {
            let mut tape = Tape::new(&std::env::temp_dir());
            Change { key: Key::new("k").unwrap(), before, after, was_rewritten: false }
                .write(&mut tape)
                .unwrap();
            let change = Change::read(&mut tape.finish().unwrap().items()).unwrap().unwrap();
            assert_eq!(change.decide(&current, 10), expected, "{current:?}");
        }
    }
}
