//! The expiry times of a shard's entries.

use super::Shard;
use crate::store::index::{Entry, Expiry, Position, UNFINISHED};

impl Shard {
    /// The number of entries that have an expiry time.
    pub(crate) fn expiring(&self) -> u64 {
        self.expiring
    }

    /// Whether any entry has an expiry time, or the mark [`UNFINISHED`].
    pub(crate) fn has_expiries(&self) -> bool {
        self.expiring > 0 || !self.unfinished.is_empty()
    }

    /// The entries with the mark [`UNFINISHED`].
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = &Entry> {
        self.unfinished.iter().filter_map(|position| self.get(*position))
    }

    pub(crate) fn is_unfinished(&self, position: Position) -> bool {
        self.unfinished.contains(&position)
    }

    pub(crate) fn expiry_of(&self, position: Position) -> Option<u64> {
        if self.is_unfinished(position) {
            return Some(UNFINISHED);
        }
        let (leaf, found) = self.find(position);
        self.leaves[leaf].expiry(found.ok()?)
    }

    /// Sets the expiry time of an entry, unless another record has taken its place.
    pub(crate) fn set_expiry(&mut self, entry: &Entry, at_ms: u64) {
        if let (leaf, Ok(at)) = self.find(entry.position())
            && self.leaves[leaf].entry(at).content() == entry.content()
        {
            self.set_expiry_at(leaf, at, Some(at_ms));
        }
    }

    /// Sets an expiry time from a snapshot. It can match several entries: clients can construct keys with the same token.
    pub(crate) fn restore_expiry(&mut self, expiry: Expiry) {
        let of_token = self
            .entries_of(&(expiry.token..=expiry.token))
            .filter(|it| it.content() == expiry.content)
            .copied()
            .collect::<Vec<_>>();
        of_token.iter().for_each(|entry| self.set_expiry(entry, expiry.at_ms));
    }

    /// The entries that have expired by `at_ms`, with their expiry times. Only leaves that have one are scanned.
    pub(crate) fn expired(&mut self, at_ms: u64) -> impl Iterator<Item = (&Entry, u64)> {
        let leaves = if self.expiring > 0 { &mut self.leaves[..] } else { &mut [] };
        leaves.iter_mut().flat_map(move |leaf| leaf.expired(at_ms))
    }

    pub(super) fn set_expiry_at(&mut self, leaf: usize, at: usize, ms: Option<u64>) {
        let leaf = &mut self.leaves[leaf];
        if ms == Some(UNFINISHED) {
            self.unfinished.insert(leaf.entry(at).position());
            return;
        }
        if !self.unfinished.is_empty() {
            self.unfinished.remove(&leaf.entry(at).position());
        }
        self.expiring -= u64::from(leaf.set_expiry(at, ms).is_some());
        self.expiring += u64::from(leaf.expiry(at).is_some());
    }
}
