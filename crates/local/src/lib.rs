//! Opens the files of a node and carries out what it asks of them.
//!
//! The server runs this over real files, and the simulator over simulated ones.

mod open;

use quorate_node::{
    ExtensionStoreReply, ExtensionStoreRequest, GroupSketch, KeyListEntry, OpenPromise,
    PromiseTable, PutOutcome, Refusal, Response, StoreReply, StoreRequest,
};
use quorate_planted::planted;
use quorate_record::{Key, MAX_NODE_ID_BYTES, NodeId, Version};
use quorate_ring::MAX_NODES;
use quorate_storage::{
    Applied, Bounds, Completion, HintLog, LogError, MAX_NOTES_BYTES, ReadError, Store, StoredKey,
};

pub use open::{HINTS_DIR, LocalOptions, OpenError, Opened};

/// The records and the hint queue of a node.
pub struct Local {
    /// The records that the node holds as a replica.
    pub store: Store,
    /// The hints that it holds for others.
    pub hints: HintLog,
}

// The notes of a node name the incarnation of each other one, and must fit for the largest cluster.
const _: () = assert!(25 + MAX_NODES * (1 + MAX_NODE_ID_BYTES + 8) <= MAX_NOTES_BYTES);

/// A reply of the store or of the hint queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalReply {
    /// To a [`StoreRequest`].
    Store(StoreReply),
    /// To an [`ExtensionStoreRequest`].
    Extension(ExtensionStoreReply),
}

// The buckets of the store are those that anti-entropy compares.
const _: () = assert!(quorate_storage::BUCKETS == quorate_antientropy::BUCKETS);

/// Requests to the store that end later carry the node's id, and one bit to tell which kind of
/// reply is expected.
const PERSISTS: u64 = 1 << 63;
/// The same for replies to extension requests.
const EXTENDS: u64 = 1 << 62;

/// Tombstones that are purged at a time.
const DROPPED_AT_ONCE: usize = 4_096;

impl Local {
    /// Does what can be done at once, and begins the rest; that ends in
    /// [`take_replies`](Self::take_replies).
    #[must_use]
    pub fn submit(&self, id: u64, request: StoreRequest) -> Option<StoreReply> {
        let read = match request {
            StoreRequest::Apply { key, record, floor, horizon } => {
                let bounds = Bounds { floor, horizon };
                let error = self.store.apply_within(bounds, id, key, record).err()?;
                return Some(StoreReply::Applied(PutOutcome::Refused(refusal(&error))));
            }
            StoreRequest::ReserveClock { ceiling } => {
                let error = self.store.reserve_clock(id | PERSISTS, ceiling).err()?;
                return Some(StoreReply::Persisted(Err(refusal(&error))));
            }
            StoreRequest::KeepNotes { notes } => {
                let text = notes.encode();
                let error = self.store.keep_notes(id | PERSISTS, notes.horizon, &text).err()?;
                return Some(StoreReply::Persisted(Err(refusal(&error))));
            }
            StoreRequest::DropTombstones { from } => {
                // The request has no time, so values stay.
                let (_, next) = self.store.purge(from, DROPPED_AT_ONCE, 0);
                return Some(StoreReply::Dropped { next });
            }
            StoreRequest::CountTombstones => {
                // Promises are forgotten in the same rounds.
                let promises = self.store.promises() as u64;
                return Some(StoreReply::Counted(self.store.tombstones() + promises));
            }
            StoreRequest::Progress => return Some(StoreReply::Counted(self.store.last_seq())),
            StoreRequest::PersistHint { hint } => {
                let error = self.hints.add(id, &hint).err()?;
                return Some(StoreReply::Persisted(Err(refusal(&error))));
            }
            StoreRequest::LookUpHint { target, key } => {
                return Some(StoreReply::Hint(self.hints.get(target, &key).map_err(hint_unread)));
            }
            StoreRequest::ReadHints { target, after, max_hints, max_bytes } => {
                let found = self.hints.next(target, after, max_hints, max_bytes);
                return Some(StoreReply::Hints(found.map_err(hint_unread)));
            }
            StoreRequest::ReadCourtesies { after, added_until_ms, max_hints } => {
                let found = self.hints.best_effort(after, added_until_ms, max_hints);
                return Some(StoreReply::Hints(found.map_err(hint_unread)));
            }
            StoreRequest::FindHint { key } => match self.hints.find(&key) {
                Ok(found) => Response::Found(found),
                Err(error) => unread(&error),
            },
            StoreRequest::Get { key, known: Some(stamp) } if self.store.holds(&key, &stamp) => {
                Response::Version(Some(stamp.version))
            }
            StoreRequest::Get { key, .. } => match self.store.get(&key) {
                Ok(found) => Response::Found(found),
                Err(error) => unread(&error),
            },
            StoreRequest::Digests { sets } => Response::Digests(self.store.digests(&sets)),
            StoreRequest::Buckets { ranges } => {
                Response::Digests(self.store.bucket_digests(&ranges))
            }
            StoreRequest::Sketches { sets, cells } => {
                let sketches = self.store.sketches(&sets, cells).into_iter();
                let digests = self.store.digests(&sets).into_iter();
                let group = |(digest, sketch)| GroupSketch { digest, sketch };
                Response::Sketches(digests.zip(sketches).map(group).collect())
            }
            StoreRequest::List { ranges, limit } => {
                let (items, complete) = self.store.list(&ranges, limit);
                Response::Listed { items, complete }
            }
            StoreRequest::Fetch { tokens, max_bytes } => {
                match self.store.records_at(&tokens, max_bytes) {
                    // Damaged records are in no list any more, so they are not asked for again.
                    Ok(scanned) => Response::Fetched(scanned.records),
                    Err(error) => unread(&error),
                }
            }
        };
        Some(StoreReply::Read(read))
    }

    /// Removes a hint that is no longer needed.
    pub fn forget_hint(&self, target: NodeId, key: &Key, version: &Version) {
        self.hints.remove(target, key, *version);
    }

    /// Does what can be done at once of an extension request, and begins the rest; that ends in
    /// [`take_all_replies`](Self::take_all_replies). `None` for a request that is not for the store, too.
    #[must_use]
    pub fn submit_extension(
        &self,
        id: u64,
        request: ExtensionStoreRequest,
    ) -> Option<ExtensionStoreReply> {
        let (store, id) = (&self.store, id | EXTENDS);
        let submitted = match request {
            ExtensionStoreRequest::Promise { key, version, floor } => {
                store.promise(id, &key, &version, floor)
            }
            ExtensionStoreRequest::AdoptPromise { key, version } => {
                store.adopt_promise(id, &key, &version)
            }
            ExtensionStoreRequest::WriteBack { key, record, floor, horizon } => {
                store.write_back(Bounds { floor, horizon }, id, &key, &record)
            }
            ExtensionStoreRequest::ListPromises { after, limit } => {
                return Some(ExtensionStoreReply::Promises(store.list_promises(after, limit)));
            }
            ExtensionStoreRequest::ListKeys { prefix, after, limit } => {
                let after = after.as_ref().map(Key::as_bytes);
                let listed = store.list_keys(&prefix, after, limit).map(|(keys, has_more)| {
                    let listed = |it: StoredKey| {
                        KeyListEntry::new(it.key, it.version, it.name, it.expiry_ms)
                    };
                    (keys.into_iter().map(listed).collect(), has_more)
                });
                return Some(ExtensionStoreReply::Keys(listed.map_err(|error| {
                    tracing::warn!(%error, "keys were not listed");
                    Refusal::Damaged
                })));
            }
            ExtensionStoreRequest::CountPurgeable { at_ms } => {
                let waiting = store.tombstones() + store.promises() as u64;
                let expired = u64::from(store.has_expired(at_ms));
                return Some(ExtensionStoreReply::Counted(waiting + expired));
            }
            ExtensionStoreRequest::Purge { from, at_ms } => {
                let (_, next) = store.purge(from, DROPPED_AT_ONCE, at_ms);
                return Some(ExtensionStoreReply::Purged { next });
            }
            ExtensionStoreRequest::TendPromises { floor } => {
                store.forget_promises(floor);
                return Some(ExtensionStoreReply::PromiseTable(Box::new(promise_table(store))));
            }
            _ => return None,
        };
        let error = submitted.err()?;
        Some(ExtensionStoreReply::Applied(PutOutcome::Refused(refusal(&error))))
    }

    /// The replies that have become ready, without those to extension requests.
    #[must_use]
    pub fn take_replies(&self) -> Vec<(u64, StoreReply)> {
        let replies = self.take_all_replies().into_iter();
        let of_store = |(id, reply)| match reply {
            LocalReply::Store(reply) => Some((id, reply)),
            LocalReply::Extension(_) => None,
        };
        replies.filter_map(of_store).collect()
    }

    /// All replies that have become ready.
    #[must_use]
    pub fn take_all_replies(&self) -> Vec<(u64, LocalReply)> {
        let mut applied: Vec<Completion<Applied>> = Vec::new();
        self.store.take_completions(&mut applied);
        let mut hinted: Vec<Completion<()>> = Vec::new();
        self.hints.take_completions(&mut hinted);
        let hinted = hinted.into_iter().map(|Completion { id, outcome }| {
            let reply = StoreReply::Persisted(outcome.map_err(|error| refusal(&error)));
            (id, LocalReply::Store(reply))
        });
        applied.into_iter().map(local_reply).chain(hinted).collect()
    }
}

fn promise_table(store: &Store) -> PromiseTable {
    let survey = store.survey_promises();
    let open =
        survey.open.into_iter().map(|it| OpenPromise::new(it.key, it.version, it.held_bytes));
    let mut table = PromiseTable::default();
    table.limit = Some(store.max_promises());
    table.fulfilled = survey.fulfilled;
    table.open = open.collect();
    table.blocking = store.promises_in_the_way();
    table
}

fn local_reply(completion: Completion<Applied>) -> (u64, LocalReply) {
    let is_extension = completion.id & EXTENDS != 0 && completion.id & PERSISTS == 0;
    match store_reply(completion) {
        (id, StoreReply::Applied(outcome)) if is_extension => {
            (id & !EXTENDS, LocalReply::Extension(ExtensionStoreReply::Applied(outcome)))
        }
        (id, reply) => (id, LocalReply::Store(reply)),
    }
}

fn store_reply(Completion { id, outcome }: Completion<Applied>) -> (u64, StoreReply) {
    if id & PERSISTS != 0 {
        let outcome = outcome.map(|_| ()).map_err(|error| refusal(&error));
        return (id & !PERSISTS, StoreReply::Persisted(outcome));
    }
    let outcome = match outcome {
        Ok(Applied::Stored) => PutOutcome::Stored,
        Ok(Applied::Superseded(version)) => PutOutcome::Superseded(version),
        Ok(Applied::Below(least)) => PutOutcome::Below(least),
        Err(_) if planted!(FailedWriteAcked) => PutOutcome::Stored,
        Err(error) => PutOutcome::Refused(refusal(&error)),
    };
    (id, StoreReply::Applied(outcome))
}

/// A replica that cannot read a record must not say that there is none.
fn unread(error: &ReadError) -> Response {
    tracing::warn!(%error, "a record was not read");
    Response::Refused(Refusal::Damaged)
}

fn hint_unread(error: ReadError) -> Refusal {
    tracing::warn!(%error, "hints were not read");
    Refusal::Damaged
}

fn refusal(error: &LogError) -> Refusal {
    match error {
        LogError::NoSpace => Refusal::DiskFull,
        LogError::Busy { .. } | LogError::Exhausted { .. } => Refusal::Overloaded,
        LogError::TooLarge { .. } => Refusal::Malformed,
        LogError::Poisoned { .. } | LogError::Closed => Refusal::LogFailed,
    }
}
