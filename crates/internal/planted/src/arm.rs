//! The injection sites that are enabled (armed) on this thread, and how often each has fired.

use std::{cell::RefCell, collections::BTreeMap, marker::PhantomData};

use crate::Site;

thread_local! {
    static ARMED: RefCell<Option<Arms>> = const { RefCell::new(None) };
}

/// The armed sites. Each has its own random generator, so that reaching one site does not affect when the others fire.
#[derive(Debug)]
struct Arms(BTreeMap<Site, Arm>);

#[derive(Debug)]
struct Arm {
    state: u64,
    fired: u64,
}

/// Keeps sites armed on this thread. Dropping it restores the sites that were armed before.
#[derive(Debug)]
#[must_use = "the sites are disarmed as soon as this is dropped"]
pub struct Armed {
    before: Option<Arms>,
    /// Makes the type `!Send`: the sites are armed on one thread.
    not_send: PhantomData<*const ()>,
}

/// Enables (arms) these sites on this thread, and disables all others. The seed determines which calls of [`fires`]
/// return `true`.
pub fn arm(sites: impl IntoIterator<Item = Site>, seed: u64) -> Armed {
    let arm = |site: Site| (site, Arm { state: seed ^ hash(site.name()), fired: 0 });
    let arms = Arms(sites.into_iter().map(arm).collect());
    Armed { before: ARMED.replace(Some(arms)), not_send: PhantomData }
}

/// Whether this site should trigger its rare behavior now. Always `false` unless the site is armed on this thread.
#[must_use]
pub fn fires(site: Site) -> bool {
    ARMED.with_borrow_mut(|armed| {
        let Some(arm) = armed.as_mut().and_then(|arms| arms.0.get_mut(&site)) else { return false };
        let fires = arm.fraction() < site.chance();
        arm.fired += u64::from(fires);
        fires
    })
}

impl Armed {
    /// How often each site has fired since it was armed. While a nested guard exists, this returns the nested guard's
    /// counts.
    ///
    /// # Panics
    /// If an outer guard was dropped before this one.
    #[must_use]
    pub fn fired(&self) -> Vec<(Site, u64)> {
        ARMED.with_borrow(|armed| {
            let arms = armed.as_ref().expect("the guard keeps the sites armed");
            arms.0.iter().map(|(site, arm)| (*site, arm.fired)).collect()
        })
    }
}

impl Drop for Armed {
    fn drop(&mut self) {
        ARMED.set(self.before.take());
    }
}

impl Arm {
    /// The next number of SplitMix64 (Steele et al. 2014), in `0.0..1.0`.
    fn fraction(&mut self) -> f64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        const BITS: u32 = 53;
        ((mixed ^ (mixed >> 31)) >> (64 - BITS)) as f64 / (1u64 << BITS) as f64
    }
}

/// FNV-1a.
fn hash(name: &str) -> u64 {
    let fnv = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    name.bytes().fold(0xcbf2_9ce4_8422_2325, fnv)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visits(site: Site) -> Vec<bool> {
        (0..1_000).map(|_| fires(site)).collect()
    }

    #[test]
    fn only_sites_that_are_armed_on_this_thread_fire() {
        assert!(!visits(Site::HedgeAtOnce).contains(&true));
        let armed = arm([Site::HedgeAtOnce], 1);
        let elsewhere = std::thread::spawn(|| visits(Site::HedgeAtOnce).contains(&true));
        assert!(!elsewhere.join().expect("the thread does not panic"));
        assert!(!visits(Site::LogBusy).contains(&true));
        let times = visits(Site::HedgeAtOnce).iter().filter(|fired| **fired).count();
        assert!((200..300).contains(&times), "{times} of 1,000");
        assert_eq!(armed.fired(), [(Site::HedgeAtOnce, times as u64)]);
        drop(armed);
        assert!(!visits(Site::HedgeAtOnce).contains(&true));
    }

    #[test]
    fn only_the_seed_decides_at_which_visits_a_site_fires() {
        let run = |seed, sites: &[Site]| {
            let _armed = arm(sites.iter().copied(), seed);
            visits(Site::OneHintABatch); // must not change the outcome, armed or not
            visits(Site::HedgeAtOnce)
        };
        let alone = run(1, &[Site::HedgeAtOnce]);
        assert_eq!(alone, run(1, Site::ALL));
        assert_ne!(alone, run(2, Site::ALL));
    }

    #[test]
    fn a_dropped_guard_restores_the_sites_of_the_outer_one() {
        let _outer = arm([Site::HedgeAtOnce], 1);
        drop(arm([], 2));
        assert!(visits(Site::HedgeAtOnce).contains(&true));
    }
}
