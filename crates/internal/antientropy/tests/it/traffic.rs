//! The traffic of exchanges by lists is proportional to the differences.

use quorate_antientropy::{ExchangeOutcome, Limits, Ranges};

use crate::replica::{Replica, run};

/// A replica with tokens that are distributed like hashes.
fn full(records: u64) -> Replica {
    let mut replica = Replica::default();
    for i in 1..=records {
        replica.merge((i.wrapping_mul(0x9e37_79b9_7f4a_7c15), 0), i);
    }
    replica
}

#[test]
fn one_record_among_many_is_found_by_a_few_digests_and_one_list() {
    let mut local = full(20_000);
    let mut remote = local.clone();
    remote.merge((12_345, 0), 99_999);
    let ranges = Ranges::new([0..=u64::MAX]);
    let (summary, traffic) = run((&mut local, &mut remote), &ranges, Limits::default(), 0, None);
    assert_eq!(
        (summary.outcome, summary.pulled, summary.pushed),
        (ExchangeOutcome::Complete, 1, 0)
    );
    assert_eq!((traffic.digest_messages, traffic.digests), (3, 33));
    assert!(traffic.listed <= 512, "{} records listed", traffic.listed);
    assert_eq!(local, remote);
}

#[test]
fn an_empty_replica_is_filled_by_a_series_of_limited_exchanges() {
    let mut remote = full(3000);
    let mut local = Replica::default();
    let ranges = Ranges::new([0..=u64::MAX]);
    let mut resume_at = 0;
    for exchange in 1..=15 {
        let (summary, traffic) =
            run((&mut local, &mut remote), &ranges, Limits::default(), resume_at, None);
        assert_eq!(summary.pulled, 200);
        assert!(traffic.listed <= 3 * 512, "exchange {exchange} listed {}", traffic.listed);
        resume_at = summary.resume_at;
    }
    assert_eq!(local, remote);
}

#[test]
fn after_an_unreadable_record_the_next_exchange_continues_behind_it() {
    let mut remote = full(3000);
    let mut local = Replica::default();
    let ranges = Ranges::new([0..=u64::MAX]);
    // The answer with index 3 is the first pull, after two digests and a list.
    let (aborted, _) = run((&mut local, &mut remote), &ranges, Limits::default(), 0, Some(3));
    assert_eq!((aborted.outcome, aborted.pulled), (ExchangeOutcome::Aborted, 0));
    let limits = Limits::default();
    let (next, _) = run((&mut local, &mut remote), &ranges, limits, aborted.resume_at, None);
    assert_eq!(next.pulled, 200);
    assert!(local.0.keys().all(|&(token, _)| token >= aborted.resume_at));
}

#[test]
fn an_empty_replica_is_rebuilt_with_few_digests_and_lists_each_record_once() {
    let mut local = Replica::default();
    let mut remote = full(10_000);
    let limits = Limits { leaf_records: 512, max_records: usize::MAX };
    let (summary, traffic) =
        run((&mut local, &mut remote), &Ranges::new([0..=u64::MAX]), limits, 0, None);
    assert_eq!((summary.pulled, traffic.listed), (10_000, 10_000));
    // Each digest but the first is that of a list.
    assert_eq!(traffic.digests, 1 + 14);
}
