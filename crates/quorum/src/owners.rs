//! The owners of a key, in one cluster layout or in both layouts of a membership change.

use crate::quorum::{Layouts, Quorum, Quorums, are_distinct};

/// The nodes that take part in a request, and the quorums that it needs among them.
///
/// During a membership change, a cluster has two layouts (assignments of keys to nodes), and each
/// request needs a quorum in both. Its quorums then overlap with those of requests that use only
/// the old layout or only the new one.
#[derive(Clone, Debug)]
pub struct Owners<I> {
    pub(crate) owners: Vec<(I, Layouts)>,
    pub(crate) fallbacks: Vec<I>,
    pub(crate) barred: Barred<I>,
    pub(crate) quorums: Quorums,
}

/// Pairs of a fallback and an owner for which it must not store a write.
pub(crate) type Barred<I> = Vec<(I, I)>;

impl<I: Clone + Ord> Owners<I> {
    /// Creates the set of nodes for a request when no membership change is in progress. The first
    /// `quorum.n()` entries of the preference list `nodes` are the key's owners, and the rest are
    /// fallbacks.
    #[must_use]
    pub fn of_one(nodes: &[I], quorum: Quorum) -> Self {
        let (owners, fallbacks) = nodes.split_at(quorum.n().min(nodes.len()));
        let owners = owners.iter().map(|owner| (owner.clone(), Layouts::FIRST)).collect();
        Self {
            owners,
            fallbacks: fallbacks.to_vec(),
            barred: Vec::new(),
            quorums: Quorums::one(quorum),
        }
    }

    /// Creates the set of nodes for a request during a membership change. `before` and `after` give
    /// the owners and the quorum in the old and the new layout. `fallbacks` are nodes that own the
    /// key in neither.
    ///
    /// An owner list may be shorter than its quorum's `n` if some owners have been lost.
    #[must_use]
    pub fn of_two(
        before: (&[I], Quorum),
        after: (&[I], Quorum),
        fallbacks: impl IntoIterator<Item = I>,
    ) -> Self {
        let stays = |owner: &I| after.0.contains(owner);
        let earlier = before.0.iter().map(|owner| {
            let layouts = if stays(owner) { Layouts::BOTH } else { Layouts::FIRST };
            (owner.clone(), layouts)
        });
        let new = after.0.iter().filter(|owner| !before.0.contains(owner));
        let later = new.map(|owner| (owner.clone(), Layouts::SECOND));
        let owners = earlier.chain(later).collect();
        let quorums = Quorums::two(before.1, after.1);
        Self { owners, fallbacks: fallbacks.into_iter().collect(), barred: Vec::new(), quorums }
    }

    /// Iterates over the owners. Unless they have been sorted, those of the old layout come first.
    pub fn iter(&self) -> impl Iterator<Item = &I> {
        self.owners.iter().map(|(owner, _)| owner)
    }

    /// Removes owners that are permanently lost. The quorums stay the same.
    #[doc(hidden)]
    #[must_use]
    pub fn without(mut self, lost: &[I]) -> Self {
        self.owners.retain(|(owner, _)| !lost.contains(owner));
        self
    }

    /// Adds further owners, which get a write but do not count toward its quorums.
    #[doc(hidden)]
    #[must_use]
    pub fn with_uncounted(mut self, others: impl IntoIterator<Item = I>) -> Self {
        for other in others {
            if !self.iter().any(|owner| *owner == other) {
                self.owners.push((other, Layouts::NEITHER));
            }
        }
        self
    }

    /// Lets a fallback store a write for an owner only if `may_stand_in(fallback, owner)`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_stand_ins(self, may_stand_in: impl Fn(&I, &I) -> bool) -> Self {
        let pairs = self.fallbacks.iter().flat_map(|it| self.iter().map(move |owner| (it, owner)));
        let barred = pairs.filter(|(it, owner)| !may_stand_in(it, owner));
        let barred = barred.map(|(it, owner)| (it.clone(), owner.clone())).collect();
        Self { barred, ..self }
    }

    /// The `w` and `n` that a receipt reports: those of the old layout during a change.
    #[doc(hidden)]
    #[must_use]
    pub fn write_quorum(&self) -> (usize, usize) {
        (self.quorums.first().w(), self.quorums.first().n())
    }

    /// Whether the owners that `counts` selects are a write quorum in every layout.
    #[doc(hidden)]
    pub fn has_write_quorum(&self, counts: impl Fn(&I) -> bool) -> bool {
        self.quorums.iter().all(|(layout, quorum)| {
            let owners =
                self.owners.iter().filter(|(it, layouts)| layouts.has(layout) && counts(it));
            owners.count() >= quorum.w()
        })
    }

    /// The nodes that can stand in for owners.
    #[doc(hidden)]
    #[must_use]
    pub fn fallbacks(&self) -> &[I] {
        &self.fallbacks
    }

    pub(crate) fn are_distinct(&self) -> bool {
        are_distinct(&self.iter().chain(&self.fallbacks).collect::<Vec<_>>())
    }

    /// Sorts the owners by `key`, keeping the order of equal elements. Reads contact the owners in
    /// this order.
    #[must_use]
    pub fn sorted_by_key<K: Ord>(mut self, key: impl Fn(&I) -> K) -> Self {
        self.owners.sort_by_cached_key(|(owner, _)| key(owner));
        self
    }
}
