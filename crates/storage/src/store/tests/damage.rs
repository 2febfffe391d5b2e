//! Tests that damage is detected, reported, and repaired by a copy from another replica.

use std::assert_matches;

use super::*;

#[test]
fn a_damaged_record_is_never_absent_and_an_equal_one_mends_it() {
    let (fs, store) = store();
    (1..6).for_each(|number| put(&store, number, number));
    let digest = store.digest(0..=u64::MAX);
    damage(&fs, &store, 3);
    assert_eq!(store.digest(0..=u64::MAX), digest, "it is not found before it is read");
    assert_eq!(store.intact_version(&key(3)).unwrap(), Some(version(3)));
    assert_matches!(store.get(&key(3)), Err(ReadError::Damaged));
    assert_matches!(store.intact_version(&key(3)), Err(ReadError::Damaged));
    assert_eq!((store.stats().damaged, store.digest(0..=u64::MAX).count), (1, 4));
    assert_eq!(store.list(&[0..=u64::MAX], 9).0.len(), 4);
    let scanned = store.scan(None, 9).unwrap();
    assert_eq!((scanned.records.len(), scanned.damaged), (4, 1));
    let token = store.token(&key(3));
    let fetched = store.records_at(&[token], 1000).unwrap();
    assert_eq!((fetched.records.len(), fetched.damaged), (0, 1));
    // The damaged record's version still takes part in comparisons.
    store.apply(1, key(3), record(2)).unwrap();
    assert_eq!(completions(&store), [(1, Some(Applied::Superseded(version(3))))]);
    put(&store, 3, 3);
    assert_eq!(get(&store, 3), Some(record(3)));
    assert_eq!((store.stats().damaged, store.digest(0..=u64::MAX)), (0, digest));
    let store = open(&fs.crash(Crash::Nothing)).0;
    assert_eq!(get(&store, 3), Some(record(3)));
}

#[test]
fn scrubbing_finds_damage_in_bounded_steps() {
    let (fs, store) = store();
    (1..40).for_each(|number| put(&store, number, number));
    [5, 30].iter().for_each(|&number| damage(&fs, &store, number));
    let mut from = None;
    let mut steps = 0;
    let mut found = (0, 0);
    loop {
        let scrubbed = store.scrub(from, 1000).unwrap();
        assert!(scrubbed.bytes < 1300);
        found = (found.0 + scrubbed.records, found.1 + scrubbed.damaged);
        steps += 1;
        from = scrubbed.next;
        if from.is_none() {
            break;
        }
    }
    assert!(steps > 5, "{steps}");
    assert_eq!((found, store.stats().damaged), ((37, 2), 2));
    assert_eq!(store.digest(0..=u64::MAX).count, 37);
}

#[test]
fn what_is_damaged_can_be_asked_for_by_token_and_is_counted_once_it_is_whole_again() {
    let (fs, store) = store();
    (1..40).for_each(|number| put(&store, number, number));
    assert_eq!(store.damaged_tokens(None, 10), []);
    [5, 17, 30].iter().for_each(|&number| damage(&fs, &store, number));
    store.scrub(None, u64::MAX).unwrap();
    let mut tokens = [5, 17, 30].map(|number| store.token(&key(number)));
    tokens.sort_unstable();
    assert_eq!(store.damaged_tokens(None, 10), tokens);
    assert_eq!(store.damaged_tokens(None, 2), tokens[..2]);
    assert_eq!(store.damaged_tokens(Some(tokens[1]), 10), tokens[2..]);
    assert_eq!(store.damaged_tokens(Some(u64::MAX), 10), []);
    put(&store, 5, 5);
    put(&store, 17, 99);
    assert_eq!((store.stats().damaged, store.stats().healed), (1, 2));
    assert_eq!(store.damaged_tokens(None, 10), [store.token(&key(30))]);
}

#[test]
fn a_scrub_goes_on_from_a_token_that_was_noted() {
    let (_fs, store) = store();
    (1..40).for_each(|number| put(&store, number, number));
    let first = store.scrub(None, 1000).unwrap();
    let noted = first.next.expect("there is more").token();
    let rest = store.scrub(Some(ScrubPosition::at(noted)), u64::MAX).unwrap();
    assert_eq!((rest.next, first.records + rest.records), (None, 39 + 1), "one is read twice");
}

#[test]
fn a_segment_that_is_gone_is_reported_and_its_records_are_damaged() {
    let (fs, before) = with_snapshot();
    fs.remove(&segments(&fs)[1]).unwrap();
    let (store, recovered) = open(&fs);
    assert!(recovered.corrupt_frames() > 0);
    let lost = before.keys().filter(|key| store.get(key).is_err()).count() as u64;
    assert!(recovered.lost_records > 0 && recovered.lost_records <= lost);
    let found = store.scan(None, usize::MAX).unwrap().records;
    assert!(found.iter().all(|(key, record)| record <= &before[key]));
}

#[test]
fn a_log_that_is_gone_is_reported_and_numbers_are_not_used_twice() {
    let (fs, _) = with_snapshot();
    let dir = Path::new(DIR).join("log");
    for name in fs.list(&dir).unwrap() {
        fs.remove(&dir.join(name)).unwrap();
    }
    let (store, recovered) = open(&fs);
    let snapshot = recovered.snapshot.clone().unwrap();
    assert!(recovered.corrupt_frames() > 0);
    assert_eq!(recovered.lost_records, 40);
    put(&store, 3, 5000);
    assert!(store.core.shards.account().applied_seq > snapshot.seq);
    store.snapshot().unwrap();
    let fs = fs.crash(Crash::Nothing);
    fs.tamper(&snapshots(&fs).pop().unwrap(), |bytes| bytes[50] ^= 1).unwrap();
    assert_eq!(get(&open(&fs).0, 3), Some(record(5000)));
}

#[test]
fn damage_in_the_log_is_counted_and_everything_else_is_served() {
    let (fs, store) = store();
    (1..60).for_each(|timestamp| put(&store, timestamp, timestamp));
    let fs = fs.crash(Crash::Nothing);
    let dir = Path::new(DIR).join("log");
    let first =
        dir.join(fs.list(&dir).unwrap().into_iter().find(|name| name.ends_with(".qlog")).unwrap());
    fs.tamper(&first, |bytes| bytes[800] ^= 1).unwrap();
    let (store, recovered) = open(&fs);
    assert_eq!((recovered.corrupt_frames(), recovered.damages.len()), (1, 1));
    assert_eq!((contents(&store).len(), recovered.records), (58, 58));
    assert_eq!(store.stats().corrupt_frames, 1);
}

#[test]
fn a_snapshot_shows_that_a_bad_frame_of_the_last_batch_is_no_torn_tail() {
    let (fs, store) = store();
    (1..=5).for_each(|number| store.apply(0, key(number), record(number)).unwrap());
    turn(&store);
    store.snapshot().unwrap();
    damage(&fs, &store, 1);
    let (store, recovered) = open(&fs.crash(Crash::Nothing));
    assert_eq!((recovered.truncated_bytes, recovered.corrupt_frames()), (0, 1));
    assert!(store.get(&key(1)).is_err());
    assert!((2..=5).all(|number| get(&store, number) == Some(record(number))));
}

#[test]
fn a_frame_of_an_unknown_kind_is_counted() {
    let fs = FaultFs::new();
    let dir = Path::new(DIR).join("log");
    let (log, _) = Log::open(Arc::new(fs.clone()), &dir, &options().log, |_| {}, |_| {}).unwrap();
    log.append(9, b"?").unwrap();
    log.append(KIND_RECORD, b"?").unwrap();
    drop(log);
    let (_, recovered) = open(&fs);
    assert_eq!((recovered.unknown_frames, recovered.corrupt_frames()), (2, 2));
}

/// Creates a store whose last frame is invalid, so that recovery truncates it.
fn torn() -> FaultFs {
    let (fs, store) = store();
    (1..=5).for_each(|number| put(&store, number, number));
    drop(store);
    let (segment, frame) = (1..)
        .map_while(|number| {
            let path = crate::log::segment::segment_path(&Path::new(DIR).join("log"), number);
            fs.contents(&path).ok().map(|bytes| (number, path, bytes))
        })
        .filter_map(|(number, path, bytes)| last_frame(&bytes, number).map(|frame| (path, frame)))
        .last()
        .expect("something was written");
    fs.tamper(&segment, |contents| contents[frame.start] ^= 1).unwrap();
    fs
}

/// If opening fails at any operation, it has either already reported the damage or left it for the next attempt to
/// find.
#[test]
fn damage_is_reported_before_an_opening_removes_its_traces() {
    for fs in [torn(), only_an_older_snapshot(1_000)] {
        for at in fs.operations().. {
            let fs = fs.fork();
            fs.set_fault(Some(Fault { at, kind: FaultKind::Io, sticky: true, seed: at }));
            let mut reported = false;
            let opened = Store::open_guarded(
                Arc::new(fs.clone()),
                DIR.as_ref(),
                &options(),
                Box::new(|| {}),
                &mut || {
                    reported = true;
                    Ok(())
                },
            );
            for crash in [Crash::Nothing, Crash::Everything, Crash::Random(at)] {
                let (_, found) = open(&fs.crash(crash));
                let is_seen = found.is_doubtful || found.truncated_bytes > 0;
                assert!(reported || is_seen, "it ended at {at}, {crash:?}");
            }
            if opened.is_ok() {
                assert!(reported);
                break;
            }
        }
    }
}

#[test]
fn an_opening_fails_if_damage_cannot_be_reported() {
    let fs = torn();
    for _ in 0..2 {
        let opened = Store::open_guarded(
            Arc::new(fs.clone()),
            DIR.as_ref(),
            &options(),
            Box::new(|| {}),
            &mut || Err(io::Error::other("the note cannot be written")),
        );
        assert!(opened.is_err(), "and the next one finds the damage again");
    }
}
