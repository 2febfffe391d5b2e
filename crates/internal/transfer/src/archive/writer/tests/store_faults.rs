use std::assert_matches;

use super::*;
use crate::archive::{FileHold, files::ChangeFile, inventory::Reader, pack::NewPack};

/// An archive with two bases, and the name of the second.
fn with_two_bases() -> (Fixture, Name) {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    save_base(&mut writer, 100);
    save_base(&mut writer, 200);
    save(&mut writer, 201..203);
    let newest = fixture.files().into_keys().next_back().unwrap();
    (fixture, newest)
}

#[test]
fn a_follower_saves_during_a_listing_and_then_notices_a_missing_file() {
    let (fixture, _) = with_two_bases();
    let mut writer = fixture.writer(0);
    let lost = writer.archive.path(Name::Changes(writer.next_number(false) - 2));
    fs::remove_file(&lost).unwrap();
    writer.lock = None;
    // A listing needs this lock.
    let listing = fixture.store.unlisted.lock().unwrap();
    save(&mut writer, 203..205);
    drop(listing);
    while !writer.presence.as_ref().unwrap().is_finished() {
        thread::yield_now();
    }
    assert_matches!(writer.save(&batch(205)), Err(SaveError::Changed(path)) if path == lost);
}

#[test]
fn a_follower_keeps_saving_but_reports_no_progress_while_its_files_are_hidden() {
    let (fixture, _) = with_two_bases();
    let mut writer = fixture.writer(0);
    writer.lock = None;
    let mut check_at = |second, unlisted: Vec<String>| {
        *fixture.store.unlisted.lock().unwrap() = unlisted;
        writer.checked_ms = 0;
        writer.missing_object().unwrap();
        while !writer.presence.as_ref().unwrap().is_finished() {
            thread::yield_now();
        }
        save(&mut writer, second..second + 1);
        (writer.restorable_s(), writer.warnings.drain(..).any(|it| it.contains("MinIO")))
    };
    let all = fixture.store.list().unwrap().into_iter().map(|it| it.name).collect();
    assert_eq!(check_at(203, all), (None, true));
    assert_eq!(check_at(204, Vec::new()), (Some(204), false));
    assert_eq!(spans(&fixture.open()).last().unwrap().1, 204);
}

#[test]
fn a_full_store_is_pruned_without_a_write() {
    let (fixture, _) = with_two_bases();
    let mut writer = fixture.writer(1);
    fixture.store.is_full.store(true, Ordering::Relaxed);
    assert_matches!(writer.save(&batch(203)), Err(SaveError::Failed(_)));
    settle(&mut writer);
    assert_eq!(fixture.count("base"), 1);
    fixture.store.is_full.store(false, Ordering::Relaxed);
    save(&mut writer, 203..205);
    let archive = fixture.open();
    assert_eq!((spans(&archive), damages(&archive)), (vec![(200, 204)], String::new()));
}

#[test]
fn a_base_is_kept_if_its_replacement_cannot_be_read_back() {
    let (fixture, newest) = with_two_bases();
    let mut writer = fixture.writer(1);
    let path = &fixture.files()[&newest];
    fs::write(path, vec![0; fs::read(path).unwrap().len()]).unwrap();
    save(&mut writer, 203..204);
    assert!(settle(&mut writer));
    assert_eq!(keys(&mut fixture.open(), 203), 5);
}

#[test]
fn an_unreadable_old_file_does_not_block_a_later_second() {
    let (fixture, _) = with_two_bases();
    let names: Vec<_> = fixture.files().keys().map(Name::to_string).collect();
    *fixture.store.cold.lock().unwrap() = vec![names[0].clone()];
    let mut archive = fixture.open();
    assert!(!archive.is_cut_short() && damages(&archive).contains(&names[0]));
    assert_eq!(keys(&mut archive, 202), 3);
    *fixture.store.cold.lock().unwrap() = names;
    assert!(archive.reopen().is_err());
}

fn fail_reads(fixture: &Fixture, name: Name, kind: ErrorKind) {
    fixture.store.failing.lock().unwrap().insert(name.to_string(), kind);
}

#[test]
fn a_timeout_blocks_opening_only_if_the_latest_base_needs_the_file() {
    let (fixture, _) = with_two_bases();
    let names: Vec<_> = fixture.files().into_keys().collect();
    let old_base = names.iter().find(|it| it.base_number().is_some()).unwrap();
    for name in [*old_base, names[0]] {
        fail_reads(&fixture, name, ErrorKind::TimedOut);
        let writer = fixture.writer(0);
        assert!(writer.has_base && writer.warnings.concat().contains(&name.to_string()));
    }
    let mut archive = fixture.open();
    assert!(!archive.is_cut_short());
    assert_eq!(keys(&mut archive, 202), 3);
    fail_reads(&fixture, names[2], ErrorKind::TimedOut);
    assert!(archive.reopen().is_err());
}

#[test]
fn unreadable_files_are_pruned_only_if_they_are_known_to_be_of_the_same_cluster() {
    for is_other_chain in [false, true] {
        let fixture = Fixture::new();
        let mut writer = fixture.writer(0);
        save_base(&mut writer, 100);
        let old = fixture.files();
        writer.save(&Batch { is_first: is_other_chain, ..batch(150) }).unwrap();
        [200, 300].into_iter().for_each(|it| save_base(&mut writer, it));
        drop(writer);
        *fixture.store.cold.lock().unwrap() = old.keys().map(Name::to_string).collect();
        let mut writer = fixture.writer(1);
        save(&mut writer, 200_000..200_002);
        settle(&mut writer);
        assert!(old.values().all(|it| it.exists() == is_other_chain), "{is_other_chain}");
        assert_eq!(fixture.count("base"), 1 + usize::from(is_other_chain));
    }
}

#[test]
fn pruning_waits_for_a_recovery() {
    let (fixture, _) = with_two_bases();
    let mut writer = fixture.writer(1);
    let store = Arc::clone(&fixture.store);
    // The recovery begins while the new base is being read back.
    let answers = Arc::new(Mutex::new(vec![false, false, true, true, false]));
    let left = Arc::clone(&answers);
    let old_base = fixture.files().into_keys().nth_back(1).unwrap();
    writer.upkeep = Upkeep::new(Arc::new(move || {
        let exists = store.size(&old_base.to_string()).unwrap().is_some();
        exists && left.lock().unwrap().pop().unwrap_or(false)
    }));
    save(&mut writer, 203..204);
    settle(&mut writer);
    assert_eq!((answers.lock().unwrap().len(), fixture.count("base")), (0, 1));
}

#[test]
fn pruning_waits_for_a_restore_into_another_cluster() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(1);
    save_base(&mut writer, 100);
    let mut archive = fixture.open();
    let hold = FileHold::take(&archive);
    save_base(&mut writer, 200);
    save(&mut writer, 201..203);
    writer.continue_upkeep();
    writer.upkeep.finish_job(&mut writer.archive);
    assert_eq!((keys(&mut archive, 100), fixture.count("base")), (1, 2));
    drop(hold);
    settle(&mut writer);
    assert_eq!(fixture.count("base"), 1);
}

#[test]
fn a_restore_without_a_hold_fails_if_its_files_are_pruned() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(1);
    save_base(&mut writer, 100);
    let mut archive = fixture.open();
    save_base(&mut writer, 200);
    save(&mut writer, 201..203);
    settle(&mut writer);
    assert_eq!(fixture.count("base"), 1);
    assert!(rehearse(&mut archive, 100, &mut drop).is_err());
}

#[test]
fn nothing_is_pruned_while_a_restore_cannot_be_ruled_out() {
    let (fixture, _) = with_two_bases();
    let mut writer = fixture.writer(1);
    fixture.store.refuses_listings.store(true, Ordering::Relaxed);
    save(&mut writer, 203..204);
    settle(&mut writer);
    assert_eq!(fixture.count("base"), 2);
    assert!(writer.warnings.iter().any(|it| it.contains("until the archive can be listed")));
}

#[test]
fn files_that_are_pruned_during_a_check_are_not_damage() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(1);
    save_base(&mut writer, 100);
    let mut verified = fixture.open();
    let mut rehearsed = fixture.open();
    save_base(&mut writer, 200);
    save(&mut writer, 201..203);
    settle(&mut writer);
    verified.verify(&mut drop).unwrap();
    assert_eq!(rehearse_ends(&mut rehearsed, &mut drop).unwrap()[0].at_s, 202);
    assert_eq!(damages(&verified) + &damages(&rehearsed), "");
}

#[test]
fn a_base_that_is_listed_but_lost_is_damage() {
    let (fixture, newest) = with_two_bases();
    fail_reads(&fixture, newest, ErrorKind::NotFound);
    let mut archive = fixture.open();
    archive.verify(&mut drop).unwrap();
    assert!(damages(&archive).contains(&format!("{newest} is missing")));
}

#[test]
fn a_hidden_archive_is_not_reported_as_absent() {
    let (fixture, _) = with_two_bases();
    let archive = fixture.open();
    let objects = fixture.store.list().unwrap();
    *fixture.store.unlisted.lock().unwrap() = objects.into_iter().map(|it| it.name).collect();
    fixture.store.is_remote.store(true, Ordering::Relaxed);
    assert!(archive.reopen().unwrap_err().with_cause().contains("MinIO"));
}

#[test]
fn a_small_pack_is_read_backward_with_two_requests() {
    let (fixture, _) = with_two_bases();
    let mut archive = fixture.open();
    let numbers = Vec::from_iter(archive.catalog.files());
    let name = Name::Pack(numbers[0], numbers[3]);
    let mut pack = NewPack::create(&*fixture.store, name).unwrap();
    for number in &numbers {
        let bytes = Bytes::from(fs::read(archive.path(Name::Changes(*number))).unwrap());
        pack.add(ChangeFile::parse(&bytes).unwrap(), &bytes).unwrap();
    }
    let (bytes, entries) = pack.commit().unwrap();
    archive.add_pack(name, bytes, &entries);

    let mut progress = drop;
    let mut reader = Reader::new(&mut archive, std::iter::empty(), &mut progress);
    for (index, number) in numbers.into_iter().rev().enumerate() {
        if index == 2 {
            fixture.store.failing.lock().unwrap().insert(name.to_string(), ErrorKind::TimedOut);
        }
        reader.read_changes(number, |_, _, _| Ok(())).unwrap();
    }
}
