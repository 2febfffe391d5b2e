//! Permits for tasks. The node's pure [`Permits`] decide who gets one (`docs/design/memory.md`).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_node::internal::{Denied, Holder, Permits, Quota, Waiter};
use tokio::sync::oneshot;

/// A capacity that tokens share fairly. Its users either all [wait](Self::take), or are all [rejected](Self::try_take).
#[derive(Clone)]
pub struct Limit(Arc<Mutex<State>>);

struct State {
    quota: Quota,
    permits: Permits<oneshot::Sender<()>>,
    last_id: u64,
}

/// A part of a [`Limit`], which is released when this is dropped.
pub struct Permit {
    limit: Limit,
    holder: Holder,
    amount: usize,
    /// Its id in the queue, until its task has seen the grant.
    waiter: Option<u64>,
}

impl Limit {
    #[must_use]
    pub fn new(quota: Quota) -> Self {
        Self(Arc::new(Mutex::new(State { quota, permits: Permits::default(), last_id: 0 })))
    }

    /// A permit for nothing, which can [grow](Permit::resize).
    #[must_use]
    pub fn empty(&self) -> Permit {
        self.permit(Holder::SOLE, 0, None)
    }

    /// Takes `amount` without waiting.
    ///
    /// # Errors
    /// [`Denied`].
    #[inline]
    pub fn try_take(&self, holder: Holder, amount: usize) -> Result<Permit, Denied> {
        let state = &mut *self.lock();
        state.permits.held.check(state.quota, holder, amount)?;
        state.permits.held.add(holder, amount);
        Ok(self.permit(holder, amount, None))
    }

    /// Waits for `amount`, or for all that one holder can have if that is less. Dropping the future leaves the queue.
    pub async fn take(&self, holder: Holder, amount: usize) -> Permit {
        let (value, granted) = oneshot::channel();
        let mut permit = {
            let state = &mut *self.lock();
            let amount = amount.min(state.quota.total - state.quota.reserve);
            state.last_id += 1;
            state.permits.push(Waiter { id: state.last_id, holder, amount, value });
            state.grant();
            self.permit(holder, amount, Some(state.last_id))
        };
        granted.await.expect("only a grant or the permit removes its waiter");
        permit.waiter = None;
        permit
    }

    /// The sum of all permits.
    #[must_use]
    pub fn used(&self) -> usize {
        self.lock().permits.held.total()
    }

    #[must_use]
    pub fn is_full(&self) -> bool {
        let state = self.lock();
        state.permits.held.total() >= state.quota.total
    }

    #[inline]
    fn permit(&self, holder: Holder, amount: usize, waiter: Option<u64>) -> Permit {
        Permit { limit: self.clone(), holder, amount, waiter }
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    #[inline]
    fn grant(&mut self) {
        while self.permits.waiting() > 0
            && let Some(waiter) = self.permits.grant(self.quota)
        {
            let _ = waiter.value.send(()); // if its task has gone, the permit releases the amount
        }
    }
}

impl Permit {
    #[must_use]
    pub const fn amount(&self) -> usize {
        self.amount
    }

    /// Releases all but `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        self.resize(self.holder, amount.min(self.amount));
    }

    /// Changes the amount without waiting, and then counts it for `holder`. Returns `false` if the permit may not grow.
    #[inline]
    pub fn resize(&mut self, holder: Holder, amount: usize) -> bool {
        amount == self.amount || self.replace(holder, amount)
    }

    fn replace(&mut self, holder: Holder, amount: usize) -> bool {
        let state = &mut *self.limit.lock();
        let held = &mut state.permits.held;
        held.release(self.holder, self.amount);
        let fits = amount < self.amount || held.check(state.quota, holder, amount).is_ok();
        if fits {
            self.holder = holder;
            self.amount = amount;
        }
        held.add(self.holder, self.amount);
        state.grant();
        fits
    }
}

impl Drop for Permit {
    #[inline]
    fn drop(&mut self) {
        let state = &mut *self.limit.lock();
        if self.waiter.and_then(|id| state.permits.remove(id)).is_none() {
            state.permits.held.release(self.holder, self.amount);
        }
        state.grant();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use quorate_node::internal::Lane;

    use super::*;

    const A: Holder = Holder::new(1, Lane::Ordinary);
    const B: Holder = Holder::new(2, Lane::Ordinary);

    #[test]
    fn a_permit_grows_only_within_the_share_of_its_holder() {
        let limit = Limit::new(Quota::within(16));
        let mut permit = limit.empty();
        assert!(permit.resize(A, 14) && !permit.resize(A, 15));
        assert_eq!(limit.try_take(A, 1).err(), Some(Denied::ShareUsed));
        assert_eq!(limit.try_take(B, 3).err(), Some(Denied::Full));
        assert!(limit.try_take(B, 1).is_ok());
        drop(permit);
        assert_eq!(limit.used(), 0);
    }

    #[test]
    fn the_smallest_holder_is_next_and_a_canceled_wait_keeps_nothing() {
        let limit = Limit::new(Quota::within(4));
        let mut first = limit.take(A, 9).now_or_never().unwrap();
        let mut waiting = [A, A, B].map(|it| Box::pin(limit.take(it, 2)));
        assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
        let [granted_unseen, queued, other] = waiting;
        first.shrink_to(2);
        assert!(other.now_or_never().is_some());
        drop(queued);
        assert_eq!(limit.used(), 4);
        drop(granted_unseen);
        assert_eq!(limit.used(), 2);
    }
}
