use quorate_protocol::{MemberRole, Members};

use super::*;
use crate::follower::BaseBounds;

const fn at(seconds: u64) -> Timestamp {
    Timestamp::from_wall_ms(1_000 * seconds)
}

/// The file `number` has the changes up to the second `10 * number`, and is complete up to five seconds before that.
fn batch(number: u64) -> Batch {
    let nodes = vec![("n1".parse().unwrap(), MemberRole::Active)];
    let mut chain =
        Chain::new(&Members { cluster: 7, epoch: 0, copies: 1, nodes, domains: [].into() });
    chain.complete = at(10 * number - 5);
    chain.newest = at(10 * number);
    let lowest = Some(at(10 * number - 10));
    let highest = chain.newest;
    Batch {
        chain,
        is_first: false,
        records: Default::default(),
        count: 0,
        lowest,
        highest,
        base: None,
    }
}

/// Files 1 to 9. A base whose export has ended a second earlier is completed with each of `bases`.
fn catalog(bases: &[u64], keep: Option<usize>, change: impl Fn(u64, &mut Batch)) -> Catalog {
    let keep = keep.map(|bases| Retention { bases, interval: Duration::from_secs(10) });
    let mut catalog = Catalog::default();
    for number in 1..=9 {
        let mut batch = batch(number);
        let bounds = BaseBounds { since: at(10 * number - 9).next(), end: at(10 * number - 1) };
        batch.base = bases.contains(&number).then_some(bounds);
        change(number, &mut batch);
        catalog.add(catalog.header_for(number, &batch, keep));
    }
    catalog
}

fn spans(catalog: &Catalog) -> Vec<(u64, u64)> {
    catalog.spans().iter().map(|it| (it.from_s, it.to_s)).collect()
}

#[test]
fn a_time_is_restored_from_the_latest_base_that_has_ended_before_it() {
    let catalog = catalog(&[2, 6], None, |_, _| {});
    assert_eq!(spans(&catalog), [(20, 85)]);
    let used = |times_s: &[u64]| catalog.plan(times_s).map(|it| (it.base.number, it.files));
    assert_eq!(used(&[59]), Ok((2, vec![2, 3, 4, 5, 6, 7])));
    assert_eq!(used(&[60]), Ok((6, vec![6, 7])));
    assert_eq!(used(&[25, 66]), Ok((2, vec![2, 3, 4, 5, 6, 7, 8])));
    let outside = |at_s, before_s, after_s| Err(NotRestorable::Outside { at_s, before_s, after_s });
    assert_eq!(
        (used(&[19]), used(&[86])),
        (outside(19, None, Some(20)), outside(86, Some(85), None))
    );
}

#[test]
fn a_later_file_is_read_only_if_it_has_an_older_record() {
    let catalog = catalog(&[2], None, |number, batch| {
        batch.lowest = if number == 8 { Some(at(21)) } else { batch.lowest };
    });
    assert_eq!(catalog.plan(&[22]).unwrap().files, [2, 3, 8]);
}

#[test]
fn the_times_from_a_missing_file_to_the_next_base_cannot_be_restored() {
    let mut catalog = catalog(&[2, 7], None, |_, _| {});
    catalog.lose_file(5);
    assert_eq!(spans(&catalog), [(20, 35), (70, 85)]);
    let outside = NotRestorable::Outside { at_s: 50, before_s: Some(35), after_s: Some(70) };
    assert_eq!(catalog.plan(&[50]), Err(outside));
    assert_eq!(catalog.plan(&[30, 80]), Err(NotRestorable::Interrupted));
    assert_eq!(catalog.current_base().map(|it| it.number), Some(7));
    catalog.lose_file(8);
    assert_eq!((catalog.current_base(), catalog.resumable()), (None, None));
}

#[test]
fn an_earlier_base_replaces_one_that_is_lost() {
    let mut catalog = catalog(&[2, 6], None, |_, _| {});
    catalog.lose_base(6);
    assert_eq!(catalog.plan(&[80]).unwrap().base.number, 2);
}

#[test]
fn a_base_serves_only_its_own_chain() {
    let catalog = catalog(&[2, 7], None, |number, batch| batch.is_first = number == 5);
    assert_eq!(spans(&catalog), [(20, 35), (70, 85)]);
}

#[test]
fn retention_keeps_the_files_of_the_newest_bases() {
    assert_eq!(catalog(&[2, 4, 7], None, |_, _| {}).first_needed(), Some(2));
    let mut catalog = catalog(&[2, 4, 7], Some(2), |_, _| {});
    assert_eq!(catalog.first_needed(), Some(4));
    assert_eq!(catalog.take_retired(), Some((0..4, 0..4)));
    assert_eq!(spans(&catalog), [(40, 85)]);
}

#[test]
fn the_base_before_a_break_is_kept_for_one_more_interval() {
    for (new_chain, first_needed) in [(7, 7), (8, 2)] {
        let catalog = catalog(&[2, new_chain], Some(1), |number, batch| {
            batch.is_first = number == new_chain;
        });
        assert_eq!(catalog.first_needed(), Some(first_needed));
    }
}

#[test]
fn the_bases_of_short_chains_do_not_displace_older_ones() {
    let catalog = catalog(&[2, 7, 8], Some(2), |number, batch| batch.is_first = number == 7);
    assert_eq!(catalog.first_needed(), Some(2));
}

#[test]
fn after_the_clocks_were_set_back_a_time_means_its_later_occurrence() {
    let catalog = catalog(&[2], None, |number, batch| {
        batch.chain.ahead_s = if number >= 7 { 20 } else { 0 };
    });
    assert_eq!(spans(&catalog), [(20, 65)]);
    let cut = |at_s| catalog.plan(&[at_s]).unwrap().cuts;
    assert_eq!((cut(35), cut(36)), (vec![at(35)], vec![at(56)]));
}

#[test]
fn a_copy_that_still_has_a_retired_base_restores_its_times() {
    let mut catalog = catalog(&[2, 6], Some(1), |_, _| {});
    assert_eq!((spans(&catalog), catalog.first_needed()), (vec![(20, 85)], Some(6)));
    catalog.take_retired();
    assert_eq!(spans(&catalog), [(60, 85)]);
}

#[test]
fn a_base_of_another_archive_is_not_combined_with_these_changes() {
    for number in [2, 11] {
        let mut catalog = catalog(&[], None, |_, _| {});
        let base = Base { number, first_file: 1, since: at(1), end: at(2) };
        let header = catalog.header_for(11, &batch(11), None);
        catalog.add(Header { base: Some(base), jump: None, ..header });
        assert_eq!(spans(&catalog), []);
    }
}

#[test]
fn retention_counts_only_the_bases_of_this_cluster_that_can_restore_a_second() {
    let mut catalog = catalog(&[2, 4, 6, 9], Some(1), |number, batch| {
        batch.is_first = number == 4;
        batch.chain.cluster = if number < 4 { 7 } else { 8 };
    });
    assert_eq!(catalog.take_retired(), Some((4..6, 4..6)));
    assert_eq!(spans(&catalog), [(20, 25), (60, 85)]);
}

#[test]
fn times_that_the_clocks_have_reached_too_early_cannot_be_restored_until_they_come() {
    let catalog = catalog(&[2], None, |number, batch| {
        batch.chain.ahead_s = if number == 9 { 40 } else { 0 };
    });
    assert_eq!(spans(&catalog), [(20, 45)]);
}

#[test]
fn a_time_that_two_clusters_have_is_rejected() {
    let catalog = catalog(&[2, 6], None, |number, batch| {
        if number >= 6 {
            batch.is_first = number == 6;
            batch.chain.cluster = 8;
            batch.chain.ahead_s = 30;
        }
    });
    assert_eq!(catalog.plan(&[40]), Err(NotRestorable::SeveralClusters));
    assert_eq!([25, 50].map(|at_s| catalog.plan(&[at_s]).unwrap().cluster), [7, 8]);
}

/// Adds the file `number`, with the changes that [`batch`] gives to the file `step`, and returns its header.
fn add(catalog: &mut Catalog, number: u64, step: u64, base: Option<BaseBounds>) -> Header {
    let header = catalog.header_for(number, &Batch { base, ..batch(step) }, None);
    catalog.add(header.clone());
    header
}

#[test]
fn a_chain_continues_across_a_jump_unless_the_file_before_it_is_lost() {
    let mut catalog = catalog(&[2], None, |_, _| {});
    add(&mut catalog, 100, 10, None);
    let header = add(&mut catalog, 101, 11, None);
    assert_eq!((header.jump, spans(&catalog)), (Some(Jump { from: 9, to: 100 }), vec![(20, 105)]));
    assert_eq!(catalog.plan(&[100]).unwrap().files, [2, 3, 4, 5, 6, 7, 8, 9, 100, 101]);
    assert_eq!(catalog.resumable(), Some(&header));
    catalog.lose_file(9);
    assert_eq!((spans(&catalog), catalog.resumable()), (vec![(20, 75)], None));
}

#[test]
fn a_copy_restores_the_files_from_before_and_after_a_rollback_without_mixing_them() {
    let mut copy = catalog(&[2], None, |_, _| {});
    let mut rolled_back = Catalog::default();
    for number in 1..=4 {
        let base = BaseBounds { since: at(11).next(), end: at(19) };
        add(&mut rolled_back, number, number, (number == 2).then_some(base));
    }
    copy.add(add(&mut rolled_back, 100, 5, None));
    assert_eq!(spans(&copy), [(20, 85)]);
    assert_eq!(copy.plan(&[80]).unwrap().files, [2, 3, 4, 5, 6, 7, 8, 9]);

    copy.add(add(&mut rolled_back, 101, 12, None));
    assert_eq!(spans(&copy), [(20, 115)]);
    assert_eq!(copy.plan(&[110]).unwrap().files, [2, 3, 4, 100, 101]);
    let header = add(&mut copy, 102, 13, Some(BaseBounds { since: at(45), end: at(121) }));
    assert_eq!(header.base.unwrap().first_file, 100);
}

#[test]
fn old_files_are_packed_in_full_groups_of_one_cluster() {
    let mut catalog = Catalog::default();
    for number in 1..=600 {
        let mut batch = batch(number);
        batch.is_first = number == 11;
        batch.chain.cluster = if number < 11 { 7 } else { 8 };
        catalog.add(catalog.header_for(number, &batch, None));
    }
    let ends = |is_packed: fn(u64) -> bool| -> Vec<_> {
        catalog.due_packs(is_packed).iter().map(|it| (it[0], it[it.len() - 1])).collect()
    };
    assert_eq!(ends(|_| false), [(1, 10), (11, 266), (267, 522)]);
    assert_eq!(ends(|number| number <= 522), []);
    assert_eq!(catalog.first_recent_file(), 441);
}
