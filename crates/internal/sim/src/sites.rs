//! Lets the checks see when an injection site fires.

use std::{
    cell::RefCell,
    rc::{Rc, Weak},
};

use quorate_planted::{Armed, Site};

thread_local! {
    /// Sites are armed per thread, and a [`World`](crate::World) can move between threads, so it cannot hold their guard.
    static ARMED: RefCell<Weak<Armed>> = const { RefCell::new(Weak::new()) };
}

/// Enables these sites on this thread until the guard is dropped.
pub(crate) fn arm(sites: impl IntoIterator<Item = Site>, seed: u64) -> Rc<Armed> {
    let armed = Rc::new(quorate_planted::arm(sites, seed));
    ARMED.set(Rc::downgrade(&armed));
    armed
}

/// Runs `work`, and returns the sites that have fired meanwhile.
pub(crate) fn fired_during(work: impl FnOnce()) -> Vec<Site> {
    let fired = || ARMED.with_borrow(Weak::upgrade).map(|it| it.fired()).unwrap_or_default();
    let before = fired();
    work();
    let after = fired().into_iter().zip(before);
    after.filter(|(after, before)| after != before).map(|((site, _), _)| site).collect()
}
