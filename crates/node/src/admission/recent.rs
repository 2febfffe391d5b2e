//! Estimates each token's share of the open requests that hold no admission slot.
//!
//! A request stays open after its reply until a slow replica has responded, and a transaction opens an operation per key. Neither
//! knows its token. So they are attributed to the holders of the latest requests, in proportion.

use crate::api::permits::{Holder, Holdings};

/// The holders of the latest requests that were admitted.
#[derive(Debug, Default)]
pub(super) struct RecentRequests {
    current: Holdings,
    previous: Holdings,
}

impl RecentRequests {
    /// Records `count` admitted requests of `holder`. The history covers at least the last `kept` requests.
    #[inline]
    pub(super) fn add(&mut self, holder: Holder, count: usize, kept: usize) {
        if self.current.total() >= kept {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.add(holder, count);
    }

    /// Estimates how many of `open` requests belong to `holder`.
    pub(super) fn share_of(&self, holder: Holder, open: usize) -> usize {
        let own = self.current.of(holder) + self.previous.of(holder);
        let total = self.current.total() + self.previous.total();
        (open * own).checked_div(total).unwrap_or(0)
    }
}
