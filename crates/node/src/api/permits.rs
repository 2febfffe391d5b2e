//! The rule by which tokens share a limited capacity (`docs/design/memory.md`).
//!
//! A reserve goes only to those that hold little, and among those that wait, the one that holds the least goes first.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use quorate_planted::planted;
use quorate_redis::TokenId;

use super::memory::Sender;

/// The usual reserve is the capacity divided by this number.
const RESERVE_PARTS: usize = 8;

/// A capacity, and the part of it that one holder leaves to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quota {
    /// The capacity, including the reserve.
    pub total: usize,
    /// At most `total`.
    pub reserve: usize,
}

/// Why a permit is not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denied {
    /// Too little of the capacity is free.
    Full,
    /// The remaining capacity is for other holders.
    ShareUsed,
}

impl Quota {
    /// The reserve is a part of `total`.
    #[must_use]
    pub const fn within(total: usize) -> Self {
        Self { total, reserve: total / RESERVE_PARTS }
    }

    /// One holder can take all of `limit`, and the reserve is added to it.
    #[must_use]
    pub const fn above(limit: usize) -> Self {
        let reserve = limit / RESERVE_PARTS;
        Self { total: limit.saturating_add(reserve), reserve }
    }

    /// Checks the state after a grant: all holders have `used`, of which the one that asks has `held`.
    ///
    /// # Errors
    /// [`Denied`]. The reserve goes only to those that hold no more than was free, so each of them leaves some for the next.
    #[inline]
    pub const fn check(self, used: usize, held: usize) -> Result<(), Denied> {
        match self.total.checked_sub(used) {
            None => Err(Denied::Full),
            Some(free) if free >= self.reserve || held <= free + 1 => Ok(()),
            Some(_) => Err(Denied::ShareUsed),
        }
    }
}

/// A kind of work. A token has a share for each, so that its short requests do not wait behind its long ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Anything else.
    Ordinary,
    /// The items of batches.
    Batch,
    /// Requests with a script.
    Script,
}

/// A token and a [`Lane`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder(u64);

impl Holder {
    /// The only holder that a limit can have. It leaves no reserve.
    pub const SOLE: Self = Self(u64::MAX);

    /// The holder for one kind of work of a token.
    #[must_use]
    pub const fn new(token: TokenId, lane: Lane) -> Self {
        Self((lane as u64) << 32 | token as u64)
    }

    /// The holder for a request's token, under a limit that has only one lane.
    pub(crate) const fn of_request(request: u64) -> Self {
        Self::new(Sender::of(request).token(), Lane::Ordinary)
    }
}

/// The amount that each holder has.
#[derive(Debug, Default)]
pub struct Holdings {
    total: usize,
    /// Sorted. An empty entry stays until another holder is added, because its holder usually returns.
    amounts: Vec<(Holder, usize)>,
}

impl Holdings {
    /// The sum over all holders.
    #[must_use]
    pub const fn total(&self) -> usize {
        self.total
    }

    /// The amount that `holder` has.
    #[inline]
    #[must_use]
    pub fn of(&self, holder: Holder) -> usize {
        self.index_of(holder).map_or(0, |index| self.amounts[index].1)
    }

    /// Checks whether `holder` may have `amount` more.
    ///
    /// # Errors
    /// [`Denied`].
    #[inline]
    pub fn check(&self, quota: Quota, holder: Holder, amount: usize) -> Result<(), Denied> {
        let used = self.total + amount;
        if used <= quota.total - quota.reserve || amount == 0 {
            return Ok(());
        }
        quota.check(used, if holder == Holder::SOLE { 0 } else { self.of(holder) + amount })
    }

    /// The amount that `holder` may have even if `limit` is used up: the usual reserve, or an equal share if that is less.
    #[must_use]
    pub fn assured(&self, limit: usize, holder: Holder) -> usize {
        let others = self.amounts.iter().filter(|it| it.0 != holder && it.1 > 0).count();
        limit / (others + 1).max(RESERVE_PARTS)
    }

    /// The quota for one more permit of `holder`, under a limit that can drop below what is held. That would use up a fixed reserve.
    #[inline]
    pub(crate) fn soft_quota(&self, limit: usize, holder: Holder) -> Quota {
        let may_exceed = self.total >= limit && self.of(holder) < self.assured(limit, holder);
        Quota { total: if may_exceed { usize::MAX } else { limit }, reserve: 0 }
    }

    /// Counts `amount` for `holder`, without a check.
    #[inline]
    pub fn add(&mut self, holder: Holder, amount: usize) {
        self.total += amount;
        match self.index_of(holder) {
            Some(index) => self.amounts[index].1 += amount,
            None => self.insert(holder, amount),
        }
    }

    /// Releases `amount`, or all that `holder` has if that is less.
    #[inline]
    pub fn release(&mut self, holder: Holder, amount: usize) {
        if let Some(index) = self.index_of(holder) {
            let held = &mut self.amounts[index].1;
            let amount = amount.min(*held);
            *held -= amount;
            self.total -= amount;
        }
    }

    #[cold]
    fn insert(&mut self, holder: Holder, amount: usize) {
        self.amounts.retain(|(_, held)| *held > 0);
        let index = self.amounts.partition_point(|(other, _)| *other < holder);
        self.amounts.insert(index, (holder, amount));
    }

    #[inline]
    fn index_of(&self, holder: Holder) -> Option<usize> {
        self.amounts.binary_search_by_key(&holder, |(it, _)| *it).ok()
    }
}

/// The permits of one limit, and the requests that wait for one.
#[derive(Debug)]
pub struct Permits<T> {
    /// The permits that have been granted.
    pub held: Holdings,
    /// Each is in the order of arrival, and not empty.
    queues: BTreeMap<Holder, VecDeque<Waiter<T>>>,
    waiting: usize,
}

/// A request for a permit. It gets its whole amount or nothing.
#[derive(Debug)]
pub struct Waiter<T> {
    /// Greater than that of any earlier waiter.
    pub id: u64,
    /// Whose share it uses.
    pub holder: Holder,
    /// The size of the permit.
    pub amount: usize,
    /// The request, or a way to wake it.
    pub value: T,
}

impl<T> Default for Permits<T> {
    fn default() -> Self {
        Self { held: Holdings::default(), queues: BTreeMap::new(), waiting: 0 }
    }
}

impl<T> Permits<T> {
    /// The number of waiters.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.waiting
    }

    /// Adds a waiter to the end of its holder's queue.
    pub fn push(&mut self, waiter: Waiter<T>) {
        self.waiting += 1;
        self.queues.entry(waiter.holder).or_default().push_back(waiter);
    }

    /// Removes a waiter without granting its permit.
    pub fn remove(&mut self, id: u64) -> Option<Waiter<T>> {
        let (holder, index) = self.queues.iter().find_map(|(holder, queue)| {
            Some((*holder, queue.binary_search_by_key(&id, |it| it.id).ok()?))
        })?;
        self.remove_at(holder, index)
    }

    /// Grants the permit of the next waiter, if it fits. No other one overtakes it, so a large amount cannot starve.
    pub fn grant(&mut self, quota: Quota) -> Option<Waiter<T>> {
        let &Waiter { holder, amount, .. } = self.next()?;
        self.held.check(quota, holder, amount).ok()?;
        self.held.add(holder, amount);
        self.remove_at(holder, 0)
    }

    /// The oldest waiter among those whose holders have the least.
    #[inline]
    pub(crate) fn next(&self) -> Option<&Waiter<T>> {
        if self.waiting == 0 {
            return None;
        }
        let oldest = self.queues.values().filter_map(VecDeque::front);
        planted!(PermitsIgnoreTokens, return oldest.min_by_key(|it| it.id));
        oldest.min_by_key(|it| (self.held.of(it.holder), it.id))
    }

    pub(crate) fn oldest_of(&self, holder: Holder) -> Option<&T> {
        Some(&self.queues.get(&holder)?.front()?.value)
    }

    pub(crate) fn waiting_of(&self, holder: Holder) -> usize {
        self.queues.get(&holder).map_or(0, VecDeque::len)
    }

    /// The number of waiters that would go before a new one of `holder`, if the holders took turns.
    pub(crate) fn ahead_of(&self, holder: Holder) -> usize {
        let own = self.waiting_of(holder);
        self.queues.values().map(|queue| queue.len().min(own)).sum()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.queues.values_mut().flatten().map(|it| &mut it.value)
    }

    fn remove_at(&mut self, holder: Holder, index: usize) -> Option<Waiter<T>> {
        let queue = self.queues.get_mut(&holder)?;
        let waiter = queue.remove(index)?;
        if queue.is_empty() {
            self.queues.remove(&holder);
        }
        self.waiting -= 1;
        Some(waiter)
    }
}
