use std::{
    cmp,
    collections::{HashMap, VecDeque},
    hint::black_box,
};

use quorate_planted::planted;

use super::{Account, moves::Moves, promises::Promises};
use crate::{
    log::{
        completion::Completion,
        queue::{LogAddress, LogError, WrittenFrame},
    },
    race::Race,
    store::{
        Applied,
        cache::Cache,
        index::{BuildPositionHasher, Entry, Merged, Position, Shard, Writers},
    },
};

/// The state of one shard. The fields are ordered by use, so that a lookup finds its data in the same cache line as
/// the lock.
#[repr(C)]
pub(crate) struct Part {
    /// The index, which contains only durable records.
    pub(crate) index: Shard,
    in_flight: VecDeque<Write>,
    /// The concatenated keys of the records in flight. They are copied, because a key may be a slice of a large
    /// buffer.
    keys: VecDeque<u8>,
    /// The number of the oldest write in flight. Writes are numbered in ticket order.
    oldest: u64,
    /// For each key, the number of its newest write in flight. The shard's oldest write may be omitted, because it is
    /// usually the only one.
    greatest: HashMap<Position, u64, BuildPositionHasher>,
    pub(crate) promises: Promises,
    /// The cache of recently read durable records.
    pub(super) cache: Cache,
}

struct Write {
    entry: Entry,
    cause: Cause,
    key_bytes: usize,
    /// The value's expiry time, in milliseconds since the Unix epoch.
    expiry_ms: Option<u64>,
    /// The ids and results of other requests that complete when this write is durable. Boxed, because there rarely
    /// are any.
    #[expect(clippy::box_collection, reason = "there are many writes, and hardly any has waiters")]
    waiters: Option<Box<Vec<(u64, Applied)>>>,
}

#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// A write request with this id.
    Applied(u64),
    /// A merge of sibling sets. Its requests are the waiters of the write.
    Merged,
    /// A compaction copy of the frame at this address.
    Moved(LogAddress),
    /// A conditional write's request for a promise, with this id.
    Promised(u64),
    /// A compaction copy of a promise.
    PromiseMoved,
}

/// A completed submission: its frame, its error if it failed, and the list that receives its completions.
pub(super) struct Settled<'a> {
    pub(super) written: &'a WrittenFrame,
    pub(super) error: Option<&'a LogError>,
    pub(super) done: &'a mut Vec<Completion<Applied>>,
}

impl Settled<'_> {
    pub(super) fn complete(&mut self, id: u64, answer: Applied) {
        let outcome = self.error.map_or(Ok(answer), |error| Err(error.clone()));
        self.done.push(Completion { id, outcome });
    }
}

impl Part {
    pub(super) fn new(index: Shard, cache_bytes: u64) -> Self {
        Self {
            index,
            in_flight: VecDeque::new(),
            keys: VecDeque::new(),
            oldest: 0,
            cache: Cache::new(cache_bytes),
            promises: Promises::default(),

            greatest: HashMap::default(),
        }
    }

    /// Compares a record with the durable one, and then with those in flight. A result that depends on a write in
    /// flight has to wait for it, because that write may fail.
    pub(super) fn judge(&self, entry: &Entry, writers: &Writers) -> Verdict {
        let known = self.index.get(entry.position());
        if let Some(answer) = known.and_then(|known| answer(known, entry, writers)) {
            return Verdict::Answer(answer);
        }
        let is_absent = known.is_none();
        let in_flight = self
            .greatest_in_flight(entry.position())
            .map(|number| (number, answer(&self.write(number).entry, entry, writers)));
        planted!(AnswersByUndurable, {
            if let Some((_, Some(answer))) = in_flight {
                return Verdict::Answer(answer);
            }
        });
        match in_flight {
            Some((number, Some(answer))) => Verdict::Wait(number, answer),
            Some((_, None)) => Verdict::Write { is_absent: false },
            None => Verdict::Write { is_absent },
        }
    }

    /// Returns the newest record at a position, whether it is durable or in flight.
    pub(super) fn greatest(&self, position: Position) -> Option<&Entry> {
        let in_flight = self.greatest_in_flight(position).map(|number| &self.write(number).entry);
        in_flight.or_else(|| self.index.get(position))
    }

    /// Whether the durable record at a position is a sibling set, or the newest one in flight.
    pub(super) fn has_sibling_set(&self, position: Position, writers: &Writers) -> bool {
        let in_flight = self.greatest_in_flight(position).map(|number| &self.write(number).entry);
        in_flight.into_iter().chain(self.index.get(position)).any(|it| it.is_sibling_set(writers))
    }

    /// Whether a new record for a position is in flight.
    pub(super) fn is_writing(&self, position: Position) -> bool {
        self.greatest_in_flight(position).is_some()
    }

    /// Returns the number of the write in flight with the newest record for a position.
    fn greatest_in_flight(&self, position: Position) -> Option<u64> {
        let Write { entry, cause, .. } = self.in_flight.front()?;
        let is_oldest =
            matches!(cause, Cause::Applied(_) | Cause::Merged) && entry.position() == position;
        self.greatest.get(&position).copied().or(is_oldest.then_some(self.oldest))
    }

    pub(super) fn wait(&mut self, number: u64, id: u64, answer: Applied) {
        let at = self.at(number);
        self.in_flight[at].waiters.get_or_insert_default().push((id, answer));
    }

    /// Prefetches the index entries that completing the oldest `count` writes will read.
    pub(super) fn touch(&self, count: usize) {
        self.index.touch(self.in_flight.iter().take(count).map(|write| write.entry.position()));
    }

    /// Prefetches the fields of this struct that a write reads.
    pub(super) fn touch_fields(&self) {
        black_box((
            self.in_flight.len(),
            self.keys.len(),
            self.greatest.len(),
            self.promises.len(),
        ));
    }

    /// Prefetches the totals that completing the oldest write will update, and returns that write's token.
    pub(super) fn touch_oldest(&self) -> Option<u64> {
        let token = self.in_flight.front()?.entry.token();
        self.index.touch_sums(token);
        Some(token)
    }

    pub(super) fn submitted(&mut self, entry: Entry, cause: Cause) {
        self.in_flight.push_back(Write {
            entry,
            cause,
            key_bytes: 0,
            expiry_ms: None,
            waiters: None,
        });
    }

    /// Records that compaction has submitted a copy of the record at `from`. `expiry_ms` is set if the copy has another expiry.
    pub(super) fn move_submitted(
        &mut self,
        entry: Entry,
        from: LogAddress,
        expiry_ms: Option<u64>,
    ) {
        self.in_flight.push_back(Write {
            entry,
            cause: Cause::Moved(from),
            key_bytes: 0,
            expiry_ms,
            waiters: None,
        });
    }

    /// Records that a new record has been submitted to the log, and returns the number of that write.
    pub(super) fn record_submitted(
        &mut self,
        cause: Cause,
        key: &[u8],
        entry: Entry,
        expiry_ms: Option<u64>,
    ) -> u64 {
        let number = self.oldest + self.in_flight.len() as u64;
        if self.in_flight.is_empty() {
            self.in_flight.clear(); // resets to the first slot, which is most likely in the CPU cache
        } else {
            self.greatest.insert(entry.position(), number);
        }
        self.keys.extend(key);
        let key_bytes = key.len();
        self.in_flight.push_back(Write { entry, cause, key_bytes, expiry_ms, waiters: None });
        number
    }

    pub(super) fn settle(
        &mut self,
        mut settled: Settled<'_>,
        writers: &Writers,
        account: &mut Account,
        moves: &Moves,
    ) {
        let Write { entry, cause, key_bytes, expiry_ms, waiters } =
            self.in_flight.pop_front().expect("every submission is recorded");
        let number = self.oldest;
        self.oldest += 1;
        let place = settled.written.place;
        let bytes = u64::from(settled.written.bytes);
        let is_written = settled.error.is_none();
        match cause {
            Cause::Applied(_) | Cause::Merged => {
                if self.greatest.get(&entry.position()) == Some(&number) {
                    self.greatest.remove(&entry.position());
                }
                if is_written {
                    self.merge(entry.at(place, bytes), key_bytes, writers, account);
                    expiry_ms.into_iter().for_each(|at_ms| self.index.set_expiry(&entry, at_ms));
                }
                self.keys.drain(..key_bytes);
                if let Cause::Applied(id) = cause {
                    settled.complete(id, Applied::Stored);
                }
                let waiters = waiters.map(|waiters| *waiters).unwrap_or_default();
                waiters.into_iter().for_each(|(id, answer)| settled.complete(id, answer));
            }
            Cause::Promised(id) => {
                if is_written {
                    self.promises.written(&entry, place, writers);
                }
                settled.complete(id, Applied::Stored);
            }
            Cause::PromiseMoved => {
                if is_written {
                    self.promises.written(&entry, place, writers);
                }
                moves.settle(bytes, settled.error);
            }
            Cause::Moved(from) => {
                if is_written {
                    planted!(MovedThoughOverwritten, {
                        let moved = entry.at(place, bytes);
                        if let Merged::Replaced(old) =
                            self.index.put_unless(moved, writers, |_| false)
                        {
                            account.usage.remove(&old);
                        }
                        account.usage.add(&moved);
                        return moves.settle(bytes, settled.error);
                    });
                    debug_assert!(
                        self.index
                            .get(entry.position())
                            .is_none_or(|held| held.order(&entry, writers).is_eq())
                            || Race::CopyAfterNewerWrite.is_planted(),
                        "a copy never follows a newer record of its key"
                    );
                    self.relocate(&entry, from, place, bytes, account);
                    expiry_ms.into_iter().for_each(|at_ms| self.index.set_expiry(&entry, at_ms));
                }
                moves.settle(bytes, settled.error);
            }
        }
    }

    fn merge(&mut self, entry: Entry, key_bytes: usize, writers: &Writers, account: &mut Account) {
        match self.take_in(entry, writers) {
            Merged::Lost(_) => return,
            Merged::Replaced(old) => {
                account.healed += u64::from(old.is_damaged());
                account.usage.remove(&old);
            }
            Merged::Added => account.added.note(&self.keys.make_contiguous()[..key_bytes]),
        }
        planted!(CachedThoughOverwritten, return account.usage.add(&entry));
        self.cache.remove(entry.position());
        account.usage.add(&entry);
    }

    pub(super) fn take_in(&mut self, entry: Entry, writers: &Writers) -> Merged {
        planted!(StoreOverwritesNewer, return self.index.put_unless(entry, writers, |_| false));
        self.index.merge(entry, writers)
    }

    fn relocate(
        &mut self,
        entry: &Entry,
        from: LogAddress,
        to: LogAddress,
        bytes: u64,
        account: &mut Account,
    ) {
        planted!(PlaceNotUpdated, {
            account.usage.remove(&entry.at(from, bytes));
            return account.usage.add(&entry.at(to, bytes));
        });
        if let Some(old) = self.index.relocate(entry.position(), from, to, bytes) {
            account.usage.remove(&old);
            account.usage.add(&old.at(to, bytes));
        }
    }

    fn write(&self, number: u64) -> &Write {
        &self.in_flight[self.at(number)]
    }

    fn at(&self, number: u64) -> usize {
        usize::try_from(number - self.oldest).expect("an index into memory")
    }
}

/// Returns the result of storing `entry` when the key already has `known`. Returns `None` if `entry` must be written,
/// because it is newer, or is equal and `known` is damaged.
fn answer(known: &Entry, entry: &Entry, writers: &Writers) -> Option<Applied> {
    planted!(StoreOverwritesNewer, return None);
    match known.order(entry, writers) {
        cmp::Ordering::Less => None,
        cmp::Ordering::Equal if known.is_damaged() => None,
        cmp::Ordering::Equal => Some(Applied::Stored),
        cmp::Ordering::Greater => Some(Applied::Superseded(known.version(writers))),
    }
}

/// The decision on how to handle a record that is being stored.
pub(super) enum Verdict {
    /// Write nothing, and complete immediately with this result, which is based on a durable record.
    Answer(Applied),
    /// Write nothing, and complete with this result once the write with this number is durable.
    Wait(u64, Applied),
    /// Write the record, because it is newer than the stored one and all those in flight.
    Write { is_absent: bool },
}
