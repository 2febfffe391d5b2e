//! Lists an archive and reads its headers, while a follower may be adding, packing and deleting files.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    iter::from_fn,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use super::{ArchiveError, Place, Problem, problem_of};
use crate::{
    archive::{
        files::Name,
        pack::{Entry, drop_repeated_headers, read_index},
    },
    store::{LOCK_FILE, Store},
};

/// The number of whole headers that are in memory at once.
const HEADERS_PER_BATCH: usize = 2_048;

/// The files that have been found so far.
#[derive(Default)]
pub(super) struct Scan {
    /// The size of each file in the latest listing.
    pub(super) sizes: BTreeMap<Name, u64>,
    pub(super) ages: BTreeMap<Name, Duration>,
    pub(super) has_lock: bool,
    /// The change files by number. Those that are no longer listed remain: the listing may have missed their new pack.
    pub(super) entries: BTreeMap<u64, (Place, Entry)>,
    /// What is wrong with each damaged file.
    pub(super) problems: BTreeMap<Name, Problem>,
    indexed: BTreeSet<Name>,
    /// The number of the newest change file in the latest listing.
    last_number: Option<u64>,
    /// The files that have timed out during the current refresh.
    timeouts: Vec<(Name, io::Error)>,
}

impl Scan {
    /// Lists the store, and reads the headers and the indexes that are new.
    pub(super) fn refresh(&mut self, store: &dyn Store) -> Result<(), ArchiveError> {
        self.list(store).map_err(ArchiveError::at(store.location()))?;
        self.last_number = self.sizes.keys().filter_map(|it| it.last_file()).max();
        self.problems.retain(|name, _| self.sizes.contains_key(name));
        let is_new =
            |name: &Name| !self.indexed.contains(name) && !self.problems.contains_key(name);
        let packs =
            self.sizes.iter().filter(|(name, _)| matches!(name, Name::Pack(..)) && is_new(name));
        let packs: Vec<_> = packs.map(|(name, bytes)| (*name, *bytes)).collect();
        for (&(name, _), index) in
            in_parallel(store, &packs, |&(name, bytes)| read_index(store, name, bytes))
        {
            let entries = self.unless_damaged(store, name, index)?.unwrap_or_default();
            for (place, entry) in Place::in_pack(name, &entries).into_iter().zip(entries) {
                self.entries.insert(entry.summary.number, (place, entry));
            }
            self.indexed.insert(name);
        }
        let unread = self.sizes.iter().filter_map(|(name, bytes)| match name {
            Name::Changes(number) if !self.problems.contains_key(name) => Some((*number, *bytes)),
            _ => None,
        });
        let unread: Vec<_> =
            unread.filter(|(number, _)| !self.entries.contains_key(number)).collect();
        for batch in unread.chunks(HEADERS_PER_BATCH) {
            let mut entries = Vec::new();
            for (&(number, _), entry) in
                in_parallel(store, batch, |&(number, bytes)| Entry::read(store, number, bytes))
            {
                entries.extend(self.unless_damaged(store, Name::Changes(number), entry)?);
            }
            drop_repeated_headers(&mut entries);
            self.entries
                .extend(entries.into_iter().map(|it| (it.summary.number, (Place::alone(&it), it))));
        }
        // An outage must not end the chain, so only files before the latest base count as damaged.
        let last = self.entries.values().rev().find_map(|(_, entry)| entry.header.as_deref());
        let first_needed = last.and_then(|it| it.header.base).map(|it| it.first_file);
        match self.timeouts.drain(..).rfind(|(name, _)| name.last_file() >= first_needed) {
            Some((name, error)) => Err(ArchiveError::at(&store.path(&name.to_string()))(error)),
            None => Ok(()),
        }
    }

    /// The last unreadable change file that is not in the chain of the next readable one.
    pub(super) fn last_unidentified(&self) -> Option<u64> {
        let unreadable =
            self.problems.iter().filter(|(_, it)| matches!(it, Problem::Unreadable(_)));
        let unidentified = |name: &Name| {
            let last = name.last_file()?;
            let first = if let Name::Pack(first, _) = *name { first } else { last };
            let (_, (_, next)) = self.entries.range(last..).next()?;
            (first < next.summary.chain_start).then_some(last)
        };
        unreadable.filter_map(|(name, _)| unidentified(name)).max()
    }

    fn list(&mut self, store: &dyn Store) -> io::Result<()> {
        self.sizes.clear();
        for object in store.list()? {
            self.has_lock |= object.name == LOCK_FILE;
            if let Some(name) = Name::parse(&object.name) {
                self.sizes.insert(name, object.bytes);
                self.ages.extend(object.age.map(|age| (name, age)));
            }
        }
        // A listing can lack a file that was added while it ran, and still have a later one.
        let next = |name: &Name| match name {
            Name::Changes(number) => number.checked_add(1),
            _ => None,
        };
        let unlisted = self
            .sizes
            .keys()
            .filter_map(next)
            .filter(|it| !self.sizes.contains_key(&Name::Changes(*it)));
        for first in unlisted.collect::<Vec<_>>() {
            for name in (first..u64::MAX).map(Name::Changes) {
                match store.size(&name.to_string())? {
                    Some(bytes) if self.sizes.insert(name, bytes).is_none() => {}
                    _ => break,
                }
            }
        }
        Ok(())
    }

    fn unless_damaged<T>(
        &mut self,
        store: &dyn Store,
        name: Name,
        read: io::Result<T>,
    ) -> Result<Option<T>, ArchiveError> {
        match read {
            Ok(contents) => return Ok(Some(contents)),
            // It was packed or retired since the listing.
            Err(error) if error.kind() == ErrorKind::NotFound => _ = self.sizes.remove(&name),
            // An old file may be in cold storage, or have a revoked KMS key. Wrong credentials also fail on the newest one.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                if name.last_file() == self.last_number {
                    return Err(ArchiveError::at(&store.path(&name.to_string()))(error));
                }
                self.problems.insert(name, Problem::Unreadable(error.to_string()));
            }
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                self.problems.insert(name, Problem::Unreadable(error.to_string()));
                self.timeouts.push((name, error));
            }
            Err(error) => _ = self.problems.insert(name, problem_of(store, name, error)?),
        }
        Ok(None)
    }
}

/// Pairs each item with its result, in order. It reads the last item first. After a timeout, earlier ones fail unread.
fn in_parallel<'a, T: Sync, R: Send>(
    store: &dyn Store,
    items: &'a [T],
    read: impl Fn(&T) -> io::Result<R> + Sync,
) -> Vec<(&'a T, io::Result<R>)> {
    let threads = if store.is_remote() { 32 } else { 4 };
    let next = AtomicUsize::new(0);
    let timed_out = AtomicUsize::new(0);
    let step = || {
        let index = items.len().checked_sub(next.fetch_add(1, Ordering::Relaxed) + 1)?;
        let result = if index < timed_out.load(Ordering::Relaxed) {
            Err(io::Error::new(ErrorKind::TimedOut, "a later file has timed out"))
        } else {
            read(&items[index])
        };
        if result.as_ref().is_err_and(|it| it.kind() == ErrorKind::TimedOut) {
            timed_out.fetch_max(index, Ordering::Relaxed);
        }
        Some((index, result))
    };
    let mut results: Vec<_> = thread::scope(|scope| {
        let spawn = |_| scope.spawn(|| from_fn(&step).collect::<Vec<_>>());
        let threads: Vec<_> = (0..items.len().min(threads)).map(spawn).collect();
        threads.into_iter().flat_map(|it| it.join().expect("reading does not panic")).collect()
    });
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(index, result)| (&items[index], result)).collect()
}
