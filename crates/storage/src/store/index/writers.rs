use std::{
    cmp::Ordering,
    collections::BTreeMap,
    hash::{Hash, Hasher},
    sync::{OnceLock, PoisonError},
};

use quorate_record::Writer;

use crate::sync::{
    Mutex,
    atomic::{self, AtomicU32},
};

/// The maximum number of distinct writers (node id and incarnation) in a store.
const MAX_WRITERS: usize = 1 << 20;

/// The capacity of the first chunk. Each further chunk is twice as large as the previous one.
const FIRST_CHUNK: usize = 64;
const CHUNKS: usize = 15;

const _: () = assert!(FIRST_CHUNK * ((1 << CHUNKS) - 1) >= MAX_WRITERS);

/// The number of slots in the lock-free cache of recently used writers.
const RECENT: usize = 64;

/// Interns writers as 32-bit ids, which are smaller than a writer's name in an index entry. Ids are never reused.
///
/// Resolving an id takes a few memory loads, as does finding the id of a recently used writer.
pub(crate) struct Writers {
    chunks: [OnceLock<Box<[OnceLock<Writer>]>>; CHUNKS],
    /// A cache indexed by writer hash. Each slot holds the id of its most recent writer plus one, or 0 if it is
    /// empty.
    recent: [AtomicU32; RECENT],
    ids: Mutex<BTreeMap<Writer, u32>>,
}

/// The id of a writer. It is valid only for the [`Writers`] that assigned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct WriterId(u32);

/// All writer ids are in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store already has records from {MAX_WRITERS} different writers, which is the limit")]
pub(crate) struct TooManyWriters;

impl Writers {
    pub(crate) fn new() -> Self {
        Self {
            chunks: [const { OnceLock::new() }; CHUNKS],
            recent: [const { AtomicU32::new(0) }; RECENT],
            ids: Mutex::new(BTreeMap::new()),
        }
    }

    /// Returns the id of a writer, assigning one if necessary.
    ///
    /// # Errors
    /// [`TooManyWriters`] if the writer is new and all ids are in use.
    pub(crate) fn intern(&self, writer: &Writer) -> Result<WriterId, TooManyWriters> {
        let slot = &self.recent[slot(writer)];
        if let Some(id) = slot.load(atomic::Ordering::Acquire).checked_sub(1).map(WriterId)
            && self.get(id) == writer
        {
            return Ok(id);
        }
        let mut ids = self.ids.lock().unwrap_or_else(PoisonError::into_inner);
        let id = match ids.get(writer) {
            Some(&id) => id,
            None if ids.len() == MAX_WRITERS => return Err(TooManyWriters),
            None => {
                let id =
                    u32::try_from(ids.len()).expect("the number of writers is below the limit");
                let (chunk, at) = place(id);
                let room = || (0..FIRST_CHUNK << chunk).map(|_| OnceLock::new()).collect();
                let set = self.chunks[chunk].get_or_init(room)[at].set(*writer);
                set.expect("each id is assigned once, under the lock");
                ids.insert(*writer, id);
                id
            }
        };
        slot.store(id + 1, atomic::Ordering::Release);
        Ok(WriterId(id))
    }

    /// Returns the writer with this id.
    ///
    /// # Panics
    /// If the id was not assigned by this table.
    pub(crate) fn get(&self, WriterId(id): WriterId) -> &Writer {
        let (chunk, at) = place(id);
        let writer = self.chunks[chunk].get().and_then(|chunk| chunk[at].get());
        writer.expect("a writer is stored before its id is returned")
    }

    /// Returns all writers, ordered by id. Ids are consecutive and start at 0.
    pub(crate) fn all(&self) -> Vec<Writer> {
        let known = self.ids.lock().unwrap_or_else(PoisonError::into_inner).len();
        (0..u32::MAX).map(WriterId).take(known).map(|id| *self.get(id)).collect()
    }

    /// Returns the number of writers.
    pub(crate) fn len(&self) -> usize {
        self.ids.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Compares the writers with these ids.
    pub(crate) fn order(&self, a: WriterId, b: WriterId) -> Ordering {
        if a == b { Ordering::Equal } else { self.get(a).cmp(self.get(b)) }
    }
}

impl WriterId {
    /// The id of the first writer that is interned.
    pub(crate) const FIRST: Self = Self(0);

    /// Returns the id as an integer.
    pub(crate) fn number(self) -> u32 {
        self.0
    }
}

/// Returns the chunk that holds `id`, and the index within that chunk.
fn place(id: u32) -> (usize, usize) {
    let id = id as usize + FIRST_CHUNK;
    let chunk = id.ilog2() - FIRST_CHUNK.ilog2();
    (chunk as usize, id - (FIRST_CHUNK << chunk))
}

fn slot(writer: &Writer) -> usize {
    let mut fold = Fold(0);
    writer.hash(&mut fold);
    usize::try_from(fold.0 >> (u64::BITS - RECENT.ilog2())).expect("a few bits")
}

/// A cheap hasher that is good enough to spread a few writers over the cache slots.
struct Fold(u64);

impl Hasher for Fold {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        words.iter().for_each(|word| self.write_u64(u64::from_le_bytes(*word)));
        rest.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_usize(&mut self, _: usize) {} // skip the length prefix, which is constant

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::NodeId;

    use super::*;

    fn writer(number: u64) -> Writer {
        Writer { node: NodeId::new(&format!("n{}", number % 7)).unwrap(), incarnation: number / 7 }
    }

    #[test]
    fn a_writer_keeps_its_number_and_no_other_has_it() {
        let writers = Writers::new();
        for number in 0..1_000 {
            let id = writers.intern(&writer(number)).unwrap();
            assert_eq!(u64::from(id.number()), number);
        }
        for number in (0..1_000).rev() {
            let id = writers.intern(&writer(number)).unwrap();
            assert_eq!((u64::from(id.number()), writers.get(id)), (number, &writer(number)));
        }
        assert_eq!(writers.all(), (0..1_000).map(writer).collect::<Vec<_>>());
    }

    #[test]
    fn chunks_have_a_place_for_every_number() {
        assert_eq!([0, 63, 64, 191, 192].map(place), [(0, 0), (0, 63), (1, 0), (1, 127), (2, 0)]);
        let last = u32::try_from(MAX_WRITERS - 1).unwrap();
        assert!(place(last).0 < CHUNKS);
    }

    #[test]
    #[ignore = "slow"]
    fn there_is_a_most_and_those_that_are_known_stay_known() {
        let writers = Writers::new();
        (0..MAX_WRITERS as u64).for_each(|number| {
            writers.intern(&writer(number)).unwrap();
        });
        assert_eq!(writers.intern(&writer(MAX_WRITERS as u64)), Err(TooManyWriters));
        assert_eq!(writers.intern(&writer(5)).map(WriterId::number), Ok(5));
    }

    #[test]
    fn numbers_are_ordered_like_their_writers() {
        let writers = Writers::new();
        let [b, a] = [writer(1), writer(0)].map(|writer| writers.intern(&writer).unwrap());
        assert_eq!(writers.order(a, b), Ordering::Less);
        assert_eq!(writers.order(b, a), Ordering::Greater);
        assert_eq!(writers.order(b, b), Ordering::Equal);
    }

    #[test]
    fn threads_agree_on_the_numbers() {
        let writers = Writers::new();
        let intern = || (0..500).map(|number| writers.intern(&writer(number)).unwrap());
        let [a, b] = std::thread::scope(|scope| {
            [(); 2]
                .map(|()| scope.spawn(|| intern().collect::<Vec<_>>()))
                .map(|thread| thread.join().unwrap())
        });
        assert_eq!(a, b);
        assert_eq!(writers.all().len(), 500);
    }
}
