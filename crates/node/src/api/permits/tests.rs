use proptest::{collection::vec, prelude::*};

use super::*;

const fn holder(token: TokenId) -> Holder {
    Holder::new(token, Lane::Ordinary)
}

fn take_all(held: &mut Holdings, quota: Quota, holder: Holder) -> usize {
    while held.check(quota, holder, 1).is_ok() {
        held.add(holder, 1);
    }
    held.of(holder)
}

#[test]
fn each_holder_that_takes_all_it_can_leaves_some_for_the_next() {
    let mut held = Holdings::default();
    let taken = [3, 1, 4, 0, 5, 2].map(|it| take_all(&mut held, Quota::within(64), holder(it)));
    assert_eq!(taken, [56, 4, 2, 1, 1, 0]);
}

proptest! {
    #[test]
    fn a_limit_that_has_dropped_admits_only_the_shares_of_others(limit in 0..99_usize, excess in 0..99_usize) {
        let mut held = Holdings::default();
        held.add(holder(0), limit + excess);
        for it in [0, 1].map(holder) {
            while held.check(held.soft_quota(limit, it), it, 1).is_ok() {
                held.add(it, 1);
            }
        }
        prop_assert_eq!([0, 1].map(|it| held.of(holder(it))), [limit + excess, limit / 8]);
    }

    #[test]
    fn a_holder_that_is_alone_gets_exactly_the_limit(limit in 0..300_usize) {
        for (quota, holder) in [(Quota::above(limit), holder(1)), (Quota::within(limit), Holder::SOLE)] {
            prop_assert_eq!(take_all(&mut Holdings::default(), quota, holder), limit);
        }
    }

    #[test]
    fn no_backlog_delays_another_holder(limit in 16..100_usize, amounts in vec(1..9_usize, 0..100)) {
        let quota = Quota::above(limit);
        let mut permits = Permits::default();
        for (id, amount) in (0..).zip(amounts) {
            permits.push(Waiter { id, holder: holder(1), amount, value: () });
            permits.grant(quota);
        }
        permits.push(Waiter { id: 100, holder: holder(2), amount: 1, value: () });
        prop_assert_eq!(permits.grant(quota).map(|it| it.id), Some(100));
    }

    #[test]
    fn grants_are_fair_and_within_the_capacity_and_none_is_lost(
        total in 10..40_usize,
        steps in vec((0..4_u8, 0..4_u32, 1..9_usize), 0..200),
    ) {
        let quota = Quota::within(total);
        let mut permits = Permits::default();
        let mut waiting = Vec::new();
        let mut granted = Vec::<Waiter<()>>::new();
        let releases = vec![(0, 0, 0); steps.len()];
        for (id, (kind, token, amount)) in (0..).zip(steps.into_iter().chain(releases)) {
            match kind {
                0 if !granted.is_empty() => {
                    let ended = granted.remove(amount % granted.len());
                    permits.held.release(ended.holder, ended.amount);
                }
                1 if !waiting.is_empty() => {
                    let (id, _) = waiting.remove(amount % waiting.len());
                    prop_assert_eq!(permits.remove(id).map(|it| it.id), Some(id));
                }
                0 | 1 => {}
                _ => {
                    permits.push(Waiter { id, holder: holder(token), amount, value: () });
                    waiting.push((id, holder(token)));
                }
            }
            while let Some(next) = permits.grant(quota) {
                let held = |holder| -> usize {
                    granted.iter().filter(|it| it.holder == holder).map(|it| it.amount).sum()
                };
                waiting.retain(|(id, _)| *id != next.id);
                prop_assert!(waiting.iter().all(|&(id, it)| (held(it), id) > (held(next.holder), next.id)));
                granted.push(next);
            }
            let used: usize = granted.iter().map(|it| it.amount).sum();
            prop_assert!(used <= total);
            prop_assert_eq!((permits.held.total(), permits.waiting()), (used, waiting.len()));
        }
        prop_assert!(waiting.is_empty() && granted.is_empty());
    }
}
