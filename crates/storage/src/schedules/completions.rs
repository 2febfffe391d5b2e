//! Lets several threads wait for their writes. A missing progress notification becomes a deadlock.

use std::sync::Arc;

use crate::{
    Completion,
    sync::{Condvar, Mutex},
};

pub(super) struct Completions<T> {
    unclaimed: Mutex<Vec<Completion<T>>>,
    progress: Condvar,
}

impl<T: Send + 'static> Completions<T> {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self { unclaimed: Mutex::default(), progress: Condvar::new() })
    }

    /// Returns the callback with which to open a store or a hint log.
    pub(super) fn on_progress(self: &Arc<Self>) -> Box<dyn Fn() + Send + Sync> {
        let this = self.clone();
        Box::new(move || {
            let _unclaimed = this.unclaimed.lock().unwrap();
            this.progress.notify_all();
        })
    }

    /// Waits until the write with this `id` has succeeded. `take` collects new completions.
    pub(super) fn wait(&self, id: u64, take: impl Fn(&mut Vec<Completion<T>>)) -> T {
        let mut unclaimed = self.unclaimed.lock().unwrap();
        loop {
            take(&mut unclaimed);
            if let Some(at) = unclaimed.iter().position(|completion| completion.id == id) {
                return unclaimed.swap_remove(at).outcome.unwrap();
            }
            unclaimed = self.progress.wait(unclaimed).unwrap();
        }
    }
}
