//! Stores records that must be merged with the stored one, because one of the two is a sibling set.
//!
//! A merge starts from the durable record. While a write of the key is in flight, later records wait, and are then
//! merged into one write. A record that fails therefore leaves no trace in another one.

use std::{
    collections::BTreeMap,
    io, mem,
    sync::{Arc, atomic::Ordering},
};

use quorate_planted::planted;
use quorate_record::{Key, Record, SiblingSet, Stamp, Timestamp, Version};

use super::{
    Arrival, Shards, lock,
    part::{Cause, Part, Verdict},
};
use crate::{
    log::{
        completion::Completion,
        queue::{LogError, Ticket},
        read::ReadError,
    },
    store::{
        Applied, Bounds,
        index::{Entry, Position, indexed_expiry, shard_of},
        too_many_writers,
    },
    sync::MutexGuard,
};

/// A record that has to be merged.
pub(crate) struct Incoming {
    pub(crate) id: u64,
    pub(crate) key: Key,
    pub(crate) record: Record,
    pub(crate) entry: Entry,
    pub(crate) bounds: Bounds,
    pub(crate) arrival: Arrival,
}

/// The content of a key while records are merged into it.
enum Content {
    Absent,
    Intact(Record),
    Damaged(Stamp),
}

impl Shards {
    /// Takes the records that have waited for a write, grouped by key.
    pub(crate) fn take_waiting(&self) -> impl Iterator<Item = Vec<Incoming>> + use<> {
        let mut by_key: BTreeMap<Key, Vec<Incoming>> = BTreeMap::new();
        if self.has_waiting.load(Ordering::Acquire) {
            let mut waiting = lock(&self.waiting);
            self.has_waiting.store(false, Ordering::Release);
            for incoming in mem::take(&mut *waiting) {
                by_key.entry(incoming.key.clone()).or_default().push(incoming);
            }
        }
        by_key.into_values()
    }

    /// Merges records of one key into its durable record, which `read` returns, and calls `submit` with the result
    /// and a tag to write it. Each record gets a completion.
    pub(crate) fn merge_siblings(
        &self,
        batch: Vec<Incoming>,
        read: impl Fn(&Key) -> Result<Option<Record>, ReadError>,
        submit: impl FnOnce(&Key, &Record, u64) -> Result<Ticket, LogError>,
    ) {
        let Some(Incoming { key, entry, .. }) = batch.first() else { return };
        let key = key.clone();
        let position = entry.position();
        let (mut part, content) = self.lock_content(position, || read(&key));
        let mut content = match content {
            Some(Ok(content)) => content,
            Some(Err(error)) => {
                drop(part);
                let error = LogError::Exhausted { cause: Arc::new(io::Error::other(error)) };
                return self.complete_all(batch.iter().map(|it| (it.id, Err(error.clone()))));
            }
            None => {
                // The shard is still locked, so the write that these records wait for completes after this.
                lock(&self.waiting).extend(batch);
                return self.has_waiting.store(true, Ordering::Release);
            }
        };
        let mut done = Vec::new();
        let mut accepted = Vec::new();
        let mut is_changed = false;
        for incoming in batch {
            match self.merge_one(&mut part, &content, &incoming) {
                Ok(merged) => {
                    is_changed |= merged.is_some();
                    content = merged.map_or(content, Content::Intact);
                    accepted.push(incoming);
                }
                Err(outcome) => done.push((incoming.id, outcome)),
            }
        }
        if let Content::Intact(merged) = &content {
            let answers = accepted.iter().map(|it| (it.id, answer(merged, &it.record)));
            let write = is_changed.then(|| {
                let entry = self.entry_at(position, &merged.stamp(), merged.is_tombstone())?;
                submit(&key, merged, shard_of(position.token) as u64)?;
                let expiry_ms = indexed_expiry(merged.expiry_ms(), merged.is_unfinished());
                Ok(part.record_submitted(Cause::Merged, key.as_bytes(), entry, expiry_ms))
            });
            match write {
                Some(Ok(write)) => answers.for_each(|(id, answer)| part.wait(write, id, answer)),
                Some(Err(error)) => {
                    done.extend(answers.map(|(id, _)| (id, Err(LogError::clone(&error)))))
                }
                None => done.extend(answers.map(|(id, answer)| (id, Ok(answer)))),
            }
        }
        drop(part);
        self.complete_all(done);
    }

    /// Locks the shard of a key, and returns the key's content at that moment, or `None` if a write of the key is in
    /// flight. The record is read without the lock.
    fn lock_content(
        &self,
        position: Position,
        read: impl Fn() -> Result<Option<Record>, ReadError>,
    ) -> (MutexGuard<'_, Part>, Option<Result<Content, ReadError>>) {
        let mut last_read = None;
        loop {
            let part = self.part(shard_of(position.token));
            if part.is_writing(position) {
                return (part, None);
            }
            let content = match (part.index.get(position).copied(), last_read.take()) {
                (None, _) => Ok(Content::Absent),
                (Some(known), _) if known.is_damaged() => {
                    Ok(Content::Damaged(known.stamp(&self.writers)))
                }
                (Some(known), Some((entry, record))) if entry == known => {
                    Result::map(record, |it: Option<Record>| {
                        it.map_or(Content::Absent, Content::Intact)
                    })
                }
                (Some(known), _) => {
                    drop(part);
                    last_read = Some((known, read()));
                    continue;
                }
            };
            return (part, Some(content));
        }
    }

    /// Returns the record that replaces `content`, or `None` if that already includes the incoming record. The error
    /// is the outcome of a record that is rejected.
    fn merge_one(
        &self,
        part: &mut Part,
        content: &Content,
        incoming: &Incoming,
    ) -> Result<Option<Record>, Result<Applied, LogError>> {
        let Incoming { record, bounds, arrival, .. } = incoming;
        let mut merged = match content {
            Content::Absent => without_purged(record, bounds.horizon),
            Content::Intact(held) => held.clone().merge(record.clone()),
            Content::Damaged(held) => replacement(*held, incoming).map_err(Err)?,
        };
        let verdict = match content {
            Content::Intact(held) => {
                planted!(StoreKeepsGreaterSet, merged = held.max(record).clone());
                if *held == merged {
                    Verdict::Answer(answer(held, record))
                } else {
                    Verdict::Write { is_absent: false }
                }
            }
            _ => Verdict::Write { is_absent: matches!(content, Content::Absent) },
        };
        planted!(CoveredByBaseIsAck, {
            if matches!(verdict, Verdict::Answer(_)) {
                return Ok(None);
            }
        });
        // A write is judged by its own version. A copy from another replica only has to leave a record that is not
        // below the promise, because no later write would replace its values.
        let mut entry = incoming.entry;
        if matches!(arrival, Arrival::Merge | Arrival::Repair) {
            let stamp = Stamp { version: merged.version, content: 0 };
            entry = self.entry_at(entry.position(), &stamp, false).map_err(Err)?;
        }
        if let Some(refusal) = self.refusal(part, &entry, &verdict, *bounds, *arrival) {
            return Err(refusal);
        }
        let Verdict::Write { is_absent } = verdict else { return Ok(None) };
        if let Some(below) = bounds.for_arrival(*arrival).rejection(entry.timestamp(), is_absent) {
            return Err(Ok(below));
        }
        if !quorate_record::internal::is_storable(&incoming.key, &merged) {
            let bytes = merged.value.map_or(0, |value| value.len() as u64);
            let limit_bytes = quorate_record::MAX_VALUE_BYTES as u64;
            return Err(Err(LogError::TooLarge { bytes, limit_bytes }));
        }
        Ok(Some(merged))
    }

    fn entry_at(
        &self,
        position: Position,
        stamp: &Stamp,
        is_tombstone: bool,
    ) -> Result<Entry, LogError> {
        let writer = self.writers.intern(&stamp.version.writer).map_err(too_many_writers)?;
        Ok(Entry::new(position, stamp.version.timestamp, writer, stamp.content, is_tombstone))
    }

    fn complete_all(&self, done: impl IntoIterator<Item = (u64, Result<Applied, LogError>)>) {
        let mut done = done.into_iter().map(|(id, outcome)| Completion { id, outcome }).peekable();
        if done.peek().is_some() {
            self.ready().extend(done);
            (self.on_progress)();
        }
    }
}

/// The result for `record`, once the store holds `merged`.
fn answer(merged: &Record, record: &Record) -> Applied {
    if merged == record { Applied::Stored } else { Applied::Superseded(merged.version) }
}

/// Removes the values below the purge horizon from a set whose key is absent: they were deleted. A record that is below
/// the horizon as a whole stays as it is, to be rejected.
fn without_purged(record: &Record, horizon: Timestamp) -> Record {
    if record.oldest_timestamp() < horizon && horizon <= record.version.timestamp {
        record.clone().merge(Record::buried(horizon))
    } else {
        record.clone()
    }
}

/// The record that replaces a damaged one. Any other set could lack some of the values that were acknowledged here.
fn replacement(damaged: Stamp, incoming: &Incoming) -> Result<Record, LogError> {
    let Incoming { record, arrival, .. } = incoming;
    let replaces_all = |version: Version| !version.is_dot() && version > damaged.version;
    if replaces_all(record.version) || record.stamp() == damaged {
        return Ok(record.clone());
    }
    if *arrival != Arrival::Repair {
        let cause = io::Error::new(io::ErrorKind::InvalidData, ReadError::Damaged);
        return Err(LogError::Exhausted { cause: Arc::new(cause) });
    }
    // The index never accepts a lower version.
    let mut set = SiblingSet::from(record);
    set.raise_version(damaged.version);
    Ok(set.to_record())
}
