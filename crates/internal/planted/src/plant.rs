//! The bug that is planted on this thread.

use std::{cell::Cell, marker::PhantomData};

use crate::Bug;

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

/// Keeps a bug planted on this thread. Dropping it restores the bug that was planted before.
#[derive(Debug)]
#[must_use = "the bug is removed as soon as this is dropped"]
pub struct Planted {
    before: Option<Bug>,
    /// Makes the type `!Send`: the bug is planted on one thread.
    not_send: PhantomData<*const ()>,
}

/// Enables `bug` on this thread until the guard is dropped, replacing the current one. `None` disables all bugs.
pub fn plant(bug: Option<Bug>) -> Planted {
    Planted { before: PLANTED.replace(bug), not_send: PhantomData }
}

/// Whether this bug is planted on this thread.
#[inline]
#[must_use]
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

impl Drop for Planted {
    fn drop(&mut self) {
        PLANTED.set(self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_planted_on_one_thread_until_its_guard_is_dropped() {
        let [one, other] = [Bug::SyncRetried, Bug::TimerLost];
        let outer = plant(Some(one));
        {
            let _inner = plant(Some(other));
            assert!(is_planted(other) && !is_planted(one));
            let elsewhere = std::thread::spawn(move || is_planted(other));
            assert!(!elsewhere.join().expect("the thread does not panic"));
            let _none = plant(None);
            assert!(!is_planted(other));
        }
        assert!(is_planted(one));
        drop(outer);
        assert!(!is_planted(one));
    }
}
