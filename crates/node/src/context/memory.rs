//! The ledger of the memory that transactions and rounds use for the values that they read and build (decision 63).
//!
//! Work reserves before it acts. It may start while its share is not used up, whatever its size, so large work cannot starve and
//! the oldest always proceeds. A share is exceeded by at most one reservation, and by the reserve for small ones.
//!
//! Nothing waits for memory while it holds some of the same share, and each kind of work has its own share. A transaction can
//! therefore wait for the rounds of its steps without a deadlock.

use std::collections::{BTreeMap, VecDeque};

use super::Context;
use crate::Capacity;

/// A reservation is small up to this fraction of its share.
const SMALL_DIVISOR: usize = 64;
/// Small reservations have this fraction of a share to themselves, so that they do not wait behind large ones.
const RESERVE_DIVISOR: usize = 4;

/// A part of [`Limits::request_bytes`](crate::Limits::request_bytes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Share {
    /// For transactions without locks, by the id of their request.
    Readers,
    /// For attempts with locks, by their id.
    Attempts,
    /// For the rounds of large values, by the id of their swap. They also serve the clients of peers.
    Rounds,
}

/// The work that a reservation belongs to.
pub(crate) type Holder = (Share, u64);

/// Who holds how many bytes, and who waits.
#[derive(Debug)]
pub(crate) struct Ledger {
    accounts: [Account; 3],
    /// The number of holders that wait, in all shares.
    waiting: usize,
}

#[derive(Debug, Default)]
struct Account {
    capacity_bytes: usize,
    held: BTreeMap<u64, usize>,
    used_bytes: usize,
    /// The part of `used_bytes` that small reservations hold.
    small_bytes: usize,
    /// In the order of arrival.
    waiting: VecDeque<(u64, usize)>,
}

impl Share {
    const ALL: [Self; 3] = [Self::Readers, Self::Attempts, Self::Rounds];

    const fn of(self, capacity_bytes: usize) -> usize {
        match self {
            Self::Readers => capacity_bytes / 2,
            Self::Attempts | Self::Rounds => capacity_bytes / 4,
        }
    }
}

impl Ledger {
    pub(crate) fn new(capacity_bytes: usize) -> Self {
        let account = |share: Share| Account {
            capacity_bytes: share.of(capacity_bytes).max(1),
            ..Account::default()
        };
        Self { accounts: Share::ALL.map(account), waiting: 0 }
    }

    pub(crate) const fn capacity_bytes(&self, share: Share) -> usize {
        self.accounts[share as usize].capacity_bytes
    }

    pub(crate) fn holds(&self, (share, id): Holder) -> bool {
        self.accounts[share as usize].held.contains_key(&id)
    }

    /// Whether new work of this size may start now.
    pub(crate) fn has_room(&self, share: Share, bytes: usize) -> bool {
        let account = &self.accounts[share as usize];
        (account.waiting.is_empty() && account.used_bytes < account.capacity_bytes)
            || account.fits_reserve(bytes)
    }

    /// Sets a reservation whether or not there is room, for work that must not wait.
    pub(crate) fn set(&mut self, (share, id): Holder, bytes: usize) {
        let account = &mut self.accounts[share as usize];
        account.remove(id);
        account.insert(id, bytes);
    }

    /// Changes a reservation, unless it grows and there is no room. Returns whether it has changed.
    pub(crate) fn try_resize(&mut self, (share, id): Holder, bytes: usize) -> bool {
        let held = self.accounts[share as usize].remove(id);
        let fits = Some(bytes) <= held || self.has_room(share, bytes);
        if let Some(bytes) = if fits { Some(bytes) } else { held } {
            self.accounts[share as usize].insert(id, bytes);
        }
        fits
    }

    /// Reserves memory for work that holds none. Returns `false` if it has to wait for [`poll_granted`](Self::poll_granted).
    fn reserve(&mut self, (share, id): Holder, bytes: usize) -> bool {
        let has_room = self.has_room(share, bytes);
        let account = &mut self.accounts[share as usize];
        if has_room {
            account.insert(id, bytes);
        } else {
            account.waiting.push_back((id, bytes));
            self.waiting += 1;
        }
        has_room
    }

    /// Ends a reservation, or the wait for one.
    pub(crate) fn release(&mut self, (share, id): Holder) {
        let account = &mut self.accounts[share as usize];
        if account.remove(id).is_none()
            && let Some(place) = account.waiting.iter().position(|it| it.0 == id)
        {
            account.waiting.remove(place);
            self.waiting -= 1;
        }
    }

    /// Makes the reservation of the next holder that has waited and may start now.
    #[inline]
    pub(crate) fn poll_granted(&mut self) -> Option<Holder> {
        if self.waiting == 0 {
            return None;
        }
        Share::ALL.into_iter().find_map(|share| {
            let account = &mut self.accounts[share as usize];
            let (id, bytes) = account.waiting.remove(account.next_place()?)?;
            account.insert(id, bytes);
            self.waiting -= 1;
            Some((share, id))
        })
    }

    /// Checks the sums, that nobody waits in vain, and that all holders are still `is_open`.
    pub(crate) fn verify(&self, is_open: impl Fn(Holder) -> bool) {
        for (share, account) in Share::ALL.into_iter().zip(&self.accounts) {
            assert_eq!(
                account.held.values().sum::<usize>(),
                account.used_bytes,
                "the ledger does not add up"
            );
            assert_eq!(account.next_place(), None, "work waits although {share:?} has room");
            let mut ids = account.held.keys().chain(account.waiting.iter().map(|(id, _)| id));
            assert!(
                ids.all(|id| is_open((share, *id))),
                "a reservation of {share:?} has outlasted its work"
            );
        }
    }
}

impl Account {
    const fn is_small(&self, bytes: usize) -> bool {
        bytes <= self.capacity_bytes / SMALL_DIVISOR
    }

    const fn has_reserve(&self) -> bool {
        self.small_bytes < self.capacity_bytes / RESERVE_DIVISOR
    }

    const fn fits_reserve(&self, bytes: usize) -> bool {
        self.is_small(bytes) && self.has_reserve()
    }

    /// The place in the queue of a holder that may start.
    fn next_place(&self) -> Option<usize> {
        match self.used_bytes < self.capacity_bytes {
            true => (!self.waiting.is_empty()).then_some(0),
            false if self.has_reserve() => self.waiting.iter().position(|it| self.is_small(it.1)),
            false => None,
        }
    }

    fn insert(&mut self, id: u64, bytes: usize) {
        let earlier = self.held.insert(id, bytes);
        debug_assert_eq!(earlier, None, "a holder has one reservation");
        self.used_bytes += bytes;
        self.small_bytes += if self.is_small(bytes) { bytes } else { 0 };
    }

    fn remove(&mut self, id: u64) -> Option<usize> {
        let bytes = self.held.remove(&id)?;
        self.used_bytes -= bytes;
        self.small_bytes -= if self.is_small(bytes) { bytes } else { 0 };
        Some(bytes)
    }
}

impl Context<'_> {
    /// Reserves memory for work that holds none. Returns `false` if it has to wait until the ledger [grants](Ledger::poll_granted) it.
    pub(crate) fn reserve_memory(&mut self, holder: Holder, bytes: usize) -> bool {
        let has_room = self.memory.reserve(holder, bytes);
        if !has_room {
            self.note_full(Capacity::RequestBytes);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The capacity of [`Share::Readers`].
    const SHARE: usize = 640;

    const fn reader(id: u64) -> Holder {
        (Share::Readers, id)
    }

    #[test]
    fn large_work_waits_in_order_and_may_exceed_the_share() {
        let mut ledger = Ledger::new(2 * SHARE);
        let started = [1, 2, 3, 4].map(|id| ledger.reserve(reader(id), 3 * SHARE));
        assert_eq!((started, ledger.poll_granted()), ([true, false, false, false], None));
        assert!(ledger.reserve((Share::Rounds, 1), SHARE), "another share is independent");
        ledger.release(reader(2));
        ledger.release(reader(1));
        assert_eq!([ledger.poll_granted(), ledger.poll_granted()], [Some(reader(3)), None]);
    }

    #[test]
    fn small_work_passes_large_work_until_its_reserve_is_used_up() {
        let mut ledger = Ledger::new(2 * SHARE);
        assert!(ledger.reserve(reader(1), SHARE) && !ledger.reserve(reader(2), SHARE));
        assert_eq!((10..27).filter(|id| ledger.reserve(reader(*id), 10)).count(), 16);
        ledger.release(reader(10));
        assert_eq!([ledger.poll_granted(), ledger.poll_granted()], [Some(reader(26)), None]);
    }

    #[test]
    fn a_reservation_grows_only_if_new_work_could_start() {
        let mut ledger = Ledger::new(2 * SHARE);
        assert!(ledger.reserve(reader(1), 20) && ledger.reserve(reader(2), 20));
        assert!(ledger.try_resize(reader(1), 2 * SHARE));
        assert!(!ledger.try_resize(reader(2), 21) && ledger.try_resize(reader(2), 19));
        assert_eq!(ledger.accounts[0].used_bytes, 2 * SHARE + 19);
    }

    proptest! {
        #[test]
        fn memory_stays_bounded_and_all_work_gets_its_turn(
            steps in prop::collection::vec((0..40_u64, prop_oneof![0..=10_usize, 0..=SHARE]), 0..200),
        ) {
            let (mut ledger, mut open) = (Ledger::new(2 * SHARE), std::collections::BTreeSet::new());
            for (id, bytes) in steps {
                if open.remove(&id) {
                    ledger.release(reader(id));
                    while ledger.poll_granted().is_some() {}
                } else {
                    open.insert(id);
                    ledger.reserve(reader(id), bytes);
                }
                ledger.verify(|(_, id)| open.contains(&id));
                prop_assert!(ledger.accounts[0].used_bytes <= 2 * SHARE + SHARE / 4 + 10);
            }
            while let Some(id) = open.iter().copied().find(|id| ledger.holds(reader(*id))) {
                open.remove(&id);
                ledger.release(reader(id));
                while ledger.poll_granted().is_some() {}
            }
            prop_assert!(open.is_empty());
        }
    }
}
