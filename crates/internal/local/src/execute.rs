//! Executes operations on the store and on the hint queue.

use std::io::ErrorKind;

use quorate_node::{
    GroupSketch, KeyListEntry, OpenPromise, PeerResponse, PromiseTable, PutOutcome, Refusal,
    StoreOp, StoreResult, internal::may_be_root,
};
use quorate_planted::planted;
use quorate_record::{Hint, Key, Timestamp};
use quorate_storage::{
    Applied, Bounds, Completion, LogError, ReadError, Store, StoreCapacity, StoredKey,
    internal::PromiseReview,
};

use crate::{Local, changes::read_log, read_batch::read_batch};

/// A full promise table is reviewed in this many steps.
const REVIEW_STEPS: usize = 16;
/// Smaller steps would not shorten a pause noticeably, and a small table could fill up before its review has ended.
const MIN_REVIEW_STEP: usize = 256;

impl Local {
    /// Executes an operation on the store or the hint queue, and ignores any other. Returns `None`
    /// if the result arrives later as a [completion](Self::completions), or if the operation has no
    /// result.
    pub(crate) fn execute(&self, id: u64, op: StoreOp) -> Option<StoreResult> {
        let Self { store, hints } = self;
        let queued = match op {
            StoreOp::Write { key, record, floor, horizon } => {
                store.write(Bounds { floor, horizon }, id, &key, &record)
            }
            StoreOp::Merge { key, record, horizon } => {
                store.apply_within(Bounds { horizon, ..Bounds::default() }, id, key, record)
            }
            StoreOp::WriteBack { key, record, floor, horizon } => {
                store.write_back(Bounds { floor, horizon }, id, &key, &record)
            }
            StoreOp::Repair { key, record } => store.repair(id, &key, &record),
            StoreOp::Promise { key, version, floor } => store.promise(id, &key, &version, floor),
            StoreOp::AdoptPromise { key, version } => store.adopt_promise(id, &key, &version),
            StoreOp::PromiseAhead { key, record, next } => {
                store.promise_ahead(id, &key, &record, next)
            }
            StoreOp::ReserveClock { ceiling } => store.reserve_clock(id, ceiling),
            StoreOp::SaveNotes { notes } => store.keep_notes(id, notes.horizon, &notes.encode()),
            StoreOp::PersistHint { hint } => hints.add(id, &hint),
            op => return self.execute_now(op),
        };
        rejection(queued)
    }

    /// Executes an operation whose result does not wait for a log write.
    fn execute_now(&self, op: StoreOp) -> Option<StoreResult> {
        let Self { store, hints } = self;
        Some(match op {
            StoreOp::Get { key, known: Some(stamp) } if store.holds(&key, &stamp) => {
                StoreResult::Read(PeerResponse::Version(Some(stamp.version)))
            }
            StoreOp::Get { key, .. } => read(store.get(&key).map(PeerResponse::Found)),
            StoreOp::Version { key } => version(store, &key),
            StoreOp::ReadBatch(lookups) => read_batch(store, &lookups),
            StoreOp::Sync(records) => sync(store, &records),
            StoreOp::FindHint { key } => read(hints.find(&key).map(PeerResponse::Found)),
            StoreOp::Digests { sets } => {
                StoreResult::Read(PeerResponse::Digests(store.digests(&sets)))
            }
            StoreOp::Buckets { ranges } => {
                StoreResult::Read(PeerResponse::Digests(store.bucket_digests(&ranges)))
            }
            StoreOp::Sketches { sets, cells } => {
                let sketches = store.sketches(&sets, cells).into_iter();
                let digests = store.digests(&sets).into_iter();
                let group = |(digest, sketch)| GroupSketch { digest, sketch };
                StoreResult::Read(PeerResponse::Sketches(
                    digests.zip(sketches).map(group).collect(),
                ))
            }
            StoreOp::ListStamps { ranges, limit } => {
                let (items, complete) = store.list(&ranges, limit);
                StoreResult::Read(PeerResponse::Stamps { items, complete })
            }
            StoreOp::ListUnfinished => StoreResult::Read(PeerResponse::Stamps {
                items: store.unfinished(),
                complete: true,
            }),
            // Damaged records are no longer listed, so peers do not request them again.
            StoreOp::Fetch { tokens, max_bytes } => read(
                store.records_at(&tokens, max_bytes).map(|it| PeerResponse::Fetched(it.records)),
            ),
            StoreOp::ListKeys { prefix, after, limit } => {
                let after = after.as_ref().map(|key| key.as_bytes());
                let entry = |it: StoredKey| {
                    let mut entry = KeyListEntry::new(it.key, it.version, it.name, it.expiry_ms);
                    entry.is_locked = it.is_locked;
                    entry.may_be_root = may_be_root(it.format);
                    entry
                };
                StoreResult::Keys(match store.list_keys(&prefix, after, limit) {
                    Ok((keys, has_more)) => Ok((keys.into_iter().map(entry).collect(), has_more)),
                    Err(error) => {
                        tracing::warn!(%error, "cannot list keys");
                        Err(Refusal::Damaged)
                    }
                })
            }
            StoreOp::ReadLog { prefix, start, since, limit } => {
                StoreResult::Log(read_log(store, &prefix, start, since, limit))
            }
            StoreOp::ListPromises { after, limit } => {
                StoreResult::Promises(store.list_promises(after, limit))
            }
            StoreOp::ReviewPromises { floor, from } => {
                let count = store.max_promises().div_ceil(REVIEW_STEPS).max(MIN_REVIEW_STEP);
                review_promises(store, floor, from, count)
            }
            StoreOp::CountPurgeable { at_ms } => {
                let expired = u64::from(store.has_expired(at_ms));
                StoreResult::Counted(store.tombstones() + store.promises() as u64 + expired)
            }
            StoreOp::Purge { from, at_ms } => {
                let limit = store.capacities().get(StoreCapacity::PurgeBatch);
                let (_, next) = store.purge(from, limit, at_ms);
                StoreResult::Purged { next }
            }
            StoreOp::LastSequence => StoreResult::Counted(store.last_seq()),
            StoreOp::LookUpHint { target, key } => found_hint(hints.get(target, &key)),
            StoreOp::ReadHints { target, after, max_hints, max_bytes } => {
                let found = hints.next(target, after, max_hints, max_bytes);
                StoreResult::Hints(found.map_err(hint_read_error))
            }
            StoreOp::ReadBestEffortHints { after, added_until_ms, max_hints } => {
                let found = hints.best_effort(after, added_until_ms, max_hints);
                StoreResult::Hints(found.map_err(hint_read_error))
            }
            StoreOp::ReleasePromises { promises } => {
                promises.iter().for_each(|(key, version)| store.release_promise(key, version));
                return None;
            }
            StoreOp::StripExpired { at_ms } => {
                store.strip_expired(at_ms);
                return None;
            }
            StoreOp::ForgetHint { target, key, version } => {
                hints.remove(target, &key, version);
                return None;
            }
            _ => return None,
        })
    }

    /// The ids and outcomes of the writes that have completed since the last call. `on_failure` gets the errors of the record log.
    pub(crate) fn completions(
        &self,
        on_failure: &dyn Fn(&LogError),
    ) -> impl Iterator<Item = (u64, PutOutcome)> + use<> {
        let mut records = Vec::new();
        let mut hints = Vec::new();
        self.store.take_completions(&mut records);
        self.hints.take_completions(&mut hints);
        records.iter().filter_map(|it| it.outcome.as_ref().err()).for_each(on_failure);
        let hints = hints.into_iter().map(|Completion { id, outcome }| {
            (id, outcome.map_err(|error| refusal(&error)).into())
        });
        records.into_iter().map(|it| (it.id, put_outcome(it.outcome))).chain(hints)
    }
}

/// The result of a write that the log has not accepted; `None` if a completion follows.
pub(crate) fn rejection(queued: Result<(), LogError>) -> Option<StoreResult> {
    queued.err().map(|error| StoreResult::Written(PutOutcome::Refused(refusal(&error))))
}

fn put_outcome(outcome: Result<Applied, LogError>) -> PutOutcome {
    match outcome {
        Ok(Applied::Stored) => PutOutcome::Stored,
        Ok(Applied::Superseded(version)) => PutOutcome::Superseded(version),
        Ok(Applied::Below(least)) => PutOutcome::Below(least),
        Err(error) => {
            planted!(FailedWriteAcked, return PutOutcome::Stored);
            PutOutcome::Refused(refusal(&error))
        }
    }
}

fn review_promises(store: &Store, floor: Timestamp, from: u64, count: usize) -> StoreResult {
    let PromiseReview { survey, in_the_way, next } = store.review_promises(floor, from, count);
    let open =
        survey.open.into_iter().map(|it| OpenPromise::new(it.key, it.version, it.held_bytes));
    let mut table = PromiseTable::default();
    table.limit = Some(store.max_promises());
    table.fulfilled = survey.fulfilled;
    table.open = open.collect();
    table.blocking = in_the_way;
    table.next = next;
    StoreResult::PromiseTable(Box::new(table))
}

/// Turns a read error into a rejection, so that an unreadable record is never reported as absent.
pub(crate) fn read(response: Result<PeerResponse, ReadError>) -> StoreResult {
    StoreResult::Read(response.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read a record");
        PeerResponse::Refused(Refusal::Damaged)
    }))
}

pub(crate) fn version(store: &Store, key: &Key) -> StoreResult {
    match store.key_status(key) {
        Ok(it) if it.has_promise || it.is_unfinished => {
            StoreResult::VersionInRounds { version: it.version, is_locked: it.is_unfinished }
        }
        status => read(status.map(|it| match it.version {
            Some(_) => PeerResponse::Version(it.version),
            None => PeerResponse::Found(None),
        })),
    }
}

/// Looks the records up first, so that the sync covers those that it finds.
fn sync(store: &Store, records: &[(Key, quorate_record::Version)]) -> StoreResult {
    // A tombstone may have been purged.
    let holds = |(key, version): &(Key, quorate_record::Version)| match store.version(key) {
        Some(own) => own >= *version,
        None => version.timestamp <= store.horizon(),
    };
    let held = records.iter().map(holds).collect();
    let was_needed = !store.syncs_each_write();
    StoreResult::Read(match was_needed.then(|| store.sync()) {
        Some(Err(error)) => PeerResponse::Refused(refusal(&error)),
        _ => PeerResponse::Synced { held, was_needed },
    })
}

pub(crate) fn found_hint(found: Result<Option<Hint>, ReadError>) -> StoreResult {
    StoreResult::Hint(found.map(|hint| hint.map(Box::new)).map_err(hint_read_error))
}

fn hint_read_error(error: ReadError) -> Refusal {
    tracing::warn!(%error, "cannot read hints");
    Refusal::Damaged
}

fn refusal(error: &LogError) -> Refusal {
    match error {
        LogError::NoSpace => Refusal::DiskFull,
        LogError::Exhausted { cause } if cause.kind() == ErrorKind::InvalidData => Refusal::Damaged,
        LogError::Busy { .. } | LogError::Exhausted { .. } => Refusal::Overloaded,
        LogError::TooLarge { .. } => Refusal::Malformed,
        LogError::Poisoned { .. } | LogError::Closed => Refusal::LogFailed,
    }
}
