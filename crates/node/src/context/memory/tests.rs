use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

use proptest::prelude::*;

use super::*;
use crate::api::memory::Sender;

const CAPACITY: usize = 640;

fn reserve(account: &mut Account, id: u64, bytes: usize) -> bool {
    account.claim(Claim::of_work(id, bytes))
}

fn granted(account: &mut Account) -> Vec<u64> {
    iter::from_fn(|| account.may_grant().then(|| account.grant_next())?).collect()
}

#[test]
fn the_shares_add_up_to_the_capacity() {
    let ledger = Ledger::new(1_600);
    let total_bytes: usize = Share::ALL.map(|it| ledger.capacity_bytes(it)).iter().sum();
    // The share for pages comes out of the margin.
    assert_eq!((total_bytes, ledger.capacity_bytes(Share::Pages)), (1_600 + 100, 100));
}

#[test]
fn large_work_waits_in_order_and_may_exceed_the_share() {
    let account = &mut Account::new(Share::Values, CAPACITY);
    let started = [1, 2, 3, 4].map(|id| reserve(account, id, 3 * CAPACITY));
    assert_eq!((started, granted(account)), ([true, false, false, false], vec![]));
    account.release(2);
    account.release(1);
    assert_eq!(granted(account), [3]);
}

#[test]
fn small_work_passes_large_work_until_its_reserve_is_used_up() {
    let account = &mut Account::new(Share::Values, CAPACITY);
    assert!(reserve(account, 1, CAPACITY) && !reserve(account, 2, CAPACITY));
    assert_eq!((10..27).filter(|id| reserve(account, *id, 10)).count(), 16);
    account.release(10);
    assert_eq!(granted(account), [26]);
}

#[test]
fn a_reservation_grows_only_if_new_work_could_start() {
    let account = &mut Account::new(Share::Values, CAPACITY);
    assert!(reserve(account, 1, 20) && reserve(account, 2, 20));
    let resized = [(1, 2 * CAPACITY), (2, 21), (2, 19)]
        .map(|(id, bytes)| account.try_resize(Claim::of_work(id, bytes)));
    assert_eq!((resized, account.used_bytes()), ([true, false, true], 2 * CAPACITY + 19));
}

#[test]
fn a_token_that_holds_everything_does_not_make_another_wait() {
    let account = &mut Account::new(Share::Values, CAPACITY);
    let [greedy, modest] = [b"a", b"b"].map(|it| Sender::with_token(it));
    assert_eq!((0..100).filter(|it| reserve(account, greedy.id(*it), 160)).count(), 4);
    (0..2).for_each(|it| _ = reserve(account, modest.id(it), 160));
    assert_eq!(granted(account), [modest.id(0)]);
    (0..2).for_each(|it| account.release(greedy.id(it)));
    assert_eq!(granted(account), [modest.id(1)], "it passes 96 earlier claims");
}

#[test]
fn one_request_beyond_the_limit_does_not_shut_another_token_out() {
    let account = &mut Account::new(Share::Writes, CAPACITY);
    let [greedy, modest] = [b"a", b"b"].map(|it| Sender::with_token(it));
    reserve(account, greedy.id(0), 3 * CAPACITY);
    reserve(account, modest.id(0), CAPACITY / 4);
    assert_eq!(granted(account), [modest.id(0)]);
}

#[test]
fn tokens_take_turns_if_each_request_needs_the_whole_share() {
    let account = &mut Account::new(Share::Writes, CAPACITY);
    let [a, b] = [b"a", b"b"].map(|it| Sender::with_token(it));
    for id in [a.id(0), a.id(1), a.id(2), b.id(3), b.id(4)] {
        reserve(account, id, 2 * CAPACITY);
    }
    let order = iter::successors(Some(a.id(0)), |id| {
        account.release(*id);
        granted(account).pop()
    });
    assert_eq!(order.collect::<Vec<_>>(), [a.id(0), a.id(1), b.id(3), a.id(2), b.id(4)]);
}

#[test]
fn a_slow_upload_holds_only_its_own_size_of_the_overdraft() {
    let account = &mut Account::new(Share::Requests, CAPACITY);
    assert!(account.claim(Claim::of_buffer(1, 450, 500)));
    assert!(
        !account.claim(Claim::of_buffer(2, 1, 100))
            && !account.claim(Claim::of_buffer(1, 460, 500))
    );
    assert_eq!((granted(account), account.used_bytes()), (vec![2, 1], 600));
}

#[test]
fn only_the_larger_backlogs_are_blamed_for_an_excess() {
    let account = &mut Account::new(Share::Messages, CAPACITY);
    account.set(Claim::of_buffer(1, 10, 10));
    let pressures = [100, 500, 700].map(|bytes| {
        account.set(Claim::of_buffer(2, bytes, bytes));
        [1, 2].map(|id| account.pressure(id))
    });
    assert_eq!(
        pressures,
        [[Pressure::Low; 2], [Pressure::High; 2], [Pressure::Full, Pressure::Exceeded]]
    );
}

proptest! {
    #[test]
    fn memory_stays_bounded_and_all_work_gets_its_turn(
        steps in prop::collection::vec((0..40_u8, prop_oneof![0..=10_usize, 0..=CAPACITY]), 0..200),
    ) {
        let account = &mut Account::new(Share::Values, CAPACITY);
        let mut open = BTreeSet::new();
        for (number, bytes) in steps {
            let id = Sender::with_token(&[number % 3]).id(number.into());
            if open.remove(&id) {
                account.release(id);
            } else {
                open.insert(id);
                reserve(account, id, bytes);
            }
            granted(account);
            account.verify(|id| open.contains(&id));
            prop_assert!(account.used_bytes() <= CAPACITY * 11 / 4 + 10);
        }
        while let Some(id) = open.iter().copied().find(|id| account.held_bytes(*id).is_some()) {
            open.remove(&id);
            account.release(id);
            granted(account);
        }
        prop_assert!(open.is_empty());
    }

    /// Uploads and the replies of connections both grow in steps, and free nothing until they are complete.
    #[test]
    fn buffers_that_grow_in_steps_all_finish_in_bounded_memory(
        is_upload: bool,
        totals in prop::collection::vec(1..=CAPACITY, 1..40),
        order in prop::collection::vec(any::<prop::sample::Index>(), 1..50),
    ) {
        const STEP: usize = 50;
        let share = if is_upload { Share::Requests } else { Share::Values };
        let account = &mut Account::new(share, CAPACITY);
        let ids = (0..).map(|number| Sender::ANONYMOUS.on_connection(number).id(0));
        let mut totals: BTreeMap<u64, usize> = ids.zip(totals).collect();
        let mut ready: Vec<u64> = totals.keys().copied().collect();
        for choice in order.iter().cycle() {
            if ready.is_empty() {
                break;
            }
            let id = ready.swap_remove(choice.index(ready.len()));
            let held = account.held_bytes(id).unwrap_or(0);
            let total = totals[&id];
            let next = total.min(held + STEP);
            if held == total {
                account.release(id);
                totals.remove(&id);
            } else if account.claim(Claim::of_buffer(id, next, if is_upload { total } else { next })) {
                ready.push(id);
            }
            ready.extend(granted(account));
            account.verify(|_| false);
            prop_assert!(account.used_bytes() <= CAPACITY * 13 / 4);
        }
        prop_assert!(totals.is_empty(), "{totals:?} wait for each other");
    }
}
