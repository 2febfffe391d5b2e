//! Decides which pages of a tree may be deleted.

use std::collections::BTreeSet;

use quorate_planted::planted;

use crate::{
    address::PageId,
    root::Root,
    source::{PageError, PageSource},
    walk::Walk,
};

/// Removes the pages that are in use from a list of a tree's pages.
#[derive(Clone, Debug)]
pub struct Sweep {
    candidates: BTreeSet<PageId>,
    walk: Walk,
}

impl Sweep {
    /// Starts a sweep. The list may be incomplete, but **it must be older than the root.** Otherwise it could have the pages of
    /// a later flush.
    #[must_use]
    pub fn new(listed: BTreeSet<PageId>, root: &Root) -> Self {
        let mut sweep = Self { candidates: listed, walk: Walk::default() };
        sweep.restart(root);
        sweep
    }

    /// Continues with another root of the same tree, whose pages are in use too.
    pub fn restart(&mut self, root: &Root) {
        self.walk.restart(root);
        planted!(SweepTakesOpenFlush, return);
        self.candidates.retain(|page| Some(page.flush) != root.open_flush());
    }

    /// Continues the walk. Only a complete walk has a result: the pages that no current or future root needs.
    ///
    /// # Errors
    /// [`PageError`] if it cannot continue with these pages. Another call continues at the same place.
    pub fn poll(&mut self, source: &dyn PageSource) -> Result<BTreeSet<PageId>, PageError> {
        while let Some(reached) = self.walk.poll(source)? {
            self.candidates.remove(&reached.id);
        }
        Ok(self.candidates.clone())
    }
}
