//! Notices when files with credentials have been replaced.
//!
//! It polls their contents. Notifications and modification times are unreliable with the swapped symbolic links of a mounted
//! Secret, and on network file systems.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    time::Duration,
};

/// The interval at which to call [`FileWatch::poll`].
pub const POLL_EVERY: Duration = Duration::from_secs(1);
/// The number of polls for which a file that has become empty must stay so. `COMMAND > FILE` empties it while the command runs.
const EMPTY_POLLS: u32 = 10;
/// The number of polls between two attempts to load the same files. A certificate may become valid, or a mode be corrected.
const RETRY_POLLS: u32 = 5;

/// A set of files that are loaded together.
#[derive(Default)]
pub struct FileWatch {
    paths: Vec<PathBuf>,
    /// The contents at the last attempt to load the files.
    loaded: Vec<Content>,
    /// The contents at the last poll.
    seen: Vec<Content>,
    unchanged_polls: u32,
    /// Whether the last attempt has failed. The caller sets this.
    pub has_failed: bool,
}

/// The reason to load the files now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trigger {
    /// The contents have changed.
    Change,
    /// The same contents have failed before, so another failure needs no log line.
    Retry,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    Unreadable,
    Empty,
    Hash(u64),
}

impl FileWatch {
    /// Call this before loading the files, so that no change is missed. A set with a pipe is not watched, because it cannot be
    /// loaded twice.
    pub fn new(paths: Vec<PathBuf>) -> Self {
        if paths.iter().any(|path| path.exists() && !path.is_file()) {
            return Self::default();
        }
        let seen: Vec<_> = paths.iter().map(|path| Content::of(path)).collect();
        Self { paths, loaded: seen.clone(), seen, unchanged_polls: 0, has_failed: false }
    }

    /// Reads the files. A change counts only once two polls agree, because the files may be written one after the other.
    pub fn poll(&mut self) -> Option<Trigger> {
        let current: Vec<_> = self.paths.iter().map(|path| Content::of(path)).collect();
        if current != self.seen || current.is_empty() {
            self.seen = current;
            self.unchanged_polls = 0;
            return None;
        }
        self.unchanged_polls = self.unchanged_polls.saturating_add(1);
        let is_emptied =
            current.iter().zip(&self.loaded).any(|(new, old)| new != old && *new == Content::Empty);
        let (trigger, polls) = match current == self.loaded {
            true if self.has_failed => (Trigger::Retry, RETRY_POLLS),
            true => return None,
            false if is_emptied => (Trigger::Change, EMPTY_POLLS),
            false => (Trigger::Change, 1),
        };
        if self.unchanged_polls < polls {
            return None;
        }
        self.loaded = current;
        self.unchanged_polls = 0;
        Some(trigger)
    }
}

impl Content {
    fn of(path: &Path) -> Self {
        match path.is_file().then(|| fs::read(path)) {
            None | Some(Err(_)) => Self::Unreadable,
            Some(Ok(bytes)) if bytes.is_empty() => Self::Empty,
            Some(Ok(bytes)) => {
                let mut hasher = DefaultHasher::new();
                bytes.hash(&mut hasher);
                Self::Hash(hasher.finish())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next trigger, and the number of polls before it.
    fn next(watch: &mut FileWatch) -> Option<(Trigger, u32)> {
        (0..100).find_map(|polls| Some((watch.poll()?, polls)))
    }

    #[test]
    fn files_are_loaded_once_they_have_settled_and_again_after_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let [cert, key] = ["cert", "key"].map(|name| directory.path().join(name));
        let mut watch = FileWatch::new(vec![cert.clone(), key.clone()]);
        assert_eq!(next(&mut watch), None);

        fs::write(&cert, "new").unwrap();
        assert_eq!(watch.poll(), None);
        fs::write(&key, "new").unwrap();
        assert_eq!(next(&mut watch), Some((Trigger::Change, 1)));
        watch.has_failed = true;
        assert_eq!(next(&mut watch), Some((Trigger::Retry, RETRY_POLLS - 1)));
        watch.has_failed = false;
        assert_eq!(next(&mut watch), None);

        fs::write(&key, "").unwrap();
        assert_eq!(next(&mut watch), Some((Trigger::Change, EMPTY_POLLS)));
    }
}
