//! Keeps a follower from deleting the files that a restore reads. The lease does that only within one cluster (`docs/design/archives.md`).
//!
//! A restore keeps an empty object in the archive. Objects never change, so it replaces that object to show that it is still running.

use std::{
    collections::VecDeque,
    hash::{BuildHasher, RandomState},
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError, Sender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use bytes::Bytes;

use super::Archive;
use crate::store::Store;

const PREFIX: &str = ".quorate-restore-";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// An object of this age belongs to a restore that was killed. This allows for the clock of a file server.
const ABANDONED_AFTER: Duration = Duration::from_mins(15);

/// Postpones the pruning of an archive until it is dropped.
pub struct FileHold(Option<(Sender<()>, JoinHandle<()>)>);

impl FileHold {
    /// Only warns if the archive is read-only, because a recovery must still work. A restore fails before it writes if a file that it
    /// needs disappears.
    #[must_use]
    pub fn take(archive: &Archive) -> Self {
        Self::renewed_at(&archive.store, RENEWAL_INTERVAL).unwrap_or_else(|error| {
            if archive.may_have_follower() {
                tracing::warn!(
                    "cannot mark the archive as in use, so this restore fails if the --keep of its follower deletes a file that it needs: {error}"
                );
            }
            Self(None)
        })
    }

    fn renewed_at(store: &Arc<dyn Store>, interval: Duration) -> io::Result<Self> {
        let store = Arc::clone(store);
        let id = RandomState::new().hash_one(0);
        let name = move |number: u64| format!("{PREFIX}{id:016x}-{number:010}");
        store.put(&name(0), &Bytes::new())?;
        let (sender, stopped) = mpsc::channel();
        let renew = move || {
            // The follower deletes what remains.
            let delete = |number| drop(store.delete(&name(number)));
            // The previous object stays for one more interval, because a listing can miss one that is just being added.
            let mut numbers = VecDeque::from([0]);
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let next = numbers[numbers.len() - 1] + 1;
                if store.put(&name(next), &Bytes::new()).is_ok() {
                    numbers.push_back(next);
                    numbers.drain(..numbers.len() - 2).for_each(delete);
                }
            }
            numbers.into_iter().for_each(delete);
        };
        Ok(Self(Some((sender, thread::Builder::new().spawn(renew)?))))
    }
}

impl Drop for FileHold {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            drop(sender);
            drop(thread.join());
        }
    }
}

/// Whether a restore is reading the archive. Deletes the objects of killed ones.
pub(super) fn is_held(store: &dyn Store) -> io::Result<bool> {
    let mut holds = store.list()?;
    holds.retain(|it| it.name.starts_with(PREFIX));
    for abandoned in holds.extract_if(.., |it| it.age > Some(ABANDONED_AFTER)) {
        drop(store.delete(&abandoned.name));
    }
    Ok(!holds.is_empty())
}

#[cfg(test)]
mod tests {
    use std::{fs::File, time::UNIX_EPOCH};

    use super::*;
    use crate::store::open_store;

    #[test]
    fn a_hold_is_renewed_until_it_is_dropped_and_an_abandoned_one_is_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let store = open_store(directory.path()).unwrap();
        let abandoned = directory.path().join(format!("{PREFIX}killed"));
        File::create(&abandoned).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert!(!is_held(&*store).unwrap() && !abandoned.exists());

        let hold = FileHold::renewed_at(&store, Duration::from_millis(1)).unwrap();
        let is_renewed = |name: &str| name.starts_with(PREFIX) && !name.ends_with("-0000000000");
        while !store.list().unwrap().iter().any(|it| is_renewed(&it.name)) {
            thread::yield_now();
        }
        drop(hold);
        assert_eq!(store.list().unwrap(), []);
    }
}
