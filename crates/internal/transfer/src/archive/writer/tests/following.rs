use std::{
    cell::Cell,
    future::{pending, ready},
    pin::pin,
};

use super::*;
use crate::archive::{
    FollowEvent,
    blocking::Stop,
    follow::{BaseHealth, keep_saving},
    lock::MAX_SILENCE,
    session::RunningExport,
};

/// The events of a follower that saves a batch, and is told to stop meanwhile.
async fn events(writer: Writer, batch: &Batch, bases: &mut BaseHealth) -> Vec<FollowEvent> {
    let signal = pin!(ready(()));
    let mut events = Vec::new();
    let mut notify = |event| events.push(event);
    let export = &mut RunningExport::<()>(None);
    drop(keep_saving(writer, batch, bases, export, &mut Stop::new(signal), &mut notify).await);
    events
}

#[tokio::test]
async fn a_base_that_the_store_rejects_is_failing_until_another_one_is_saved() {
    let fixture = Fixture::new();
    let mut bases = BaseHealth::default();
    let base = Some(BaseBounds { since: at(1), end: at(1) });
    for is_failing in [true, false] {
        let mut writer = fixture.writer(0);
        writer.new_base = Some(writer.begin_base().unwrap().finish(Exported::default()).unwrap());
        if is_failing {
            fixture.store.discard_drafts(&|_| true, Duration::ZERO).unwrap();
        }
        let events = events(writer, &Batch { is_first: true, base, ..batch(9) }, &mut bases).await;
        assert_eq!(events, [FollowEvent::Bases { is_missing: false, is_failing }]);
    }
}

#[tokio::test]
async fn a_follower_that_stops_during_an_outage_warns_of_its_unsaved_changes() {
    let fixture = Fixture::new();
    let mut writer = fixture.writer(0);
    save_base(&mut writer, 100);
    fixture.store.loses_outcome.store(true, Ordering::Relaxed);
    let events = events(writer, &batch(101), &mut BaseHealth::default()).await;
    let [FollowEvent::Stalled(_), FollowEvent::Warning(text)] = &events[..] else {
        panic!("{events:?}")
    };
    assert!(text.contains("without having saved"), "{text}");
}

#[tokio::test]
async fn an_export_continues_during_a_save_and_keeps_its_outcome() {
    let fixture = Fixture::new();
    let has_run = Cell::new(false);
    let mut export = RunningExport(Some(Box::pin(async {
        has_run.set(true);
        Ok(7)
    })));
    let signal = pin!(pending::<()>());
    let batch = Batch { is_first: true, ..batch(9) };
    let bases = &mut BaseHealth::default();
    let stop = &mut Stop::new(signal);
    let saved = keep_saving(fixture.writer(0), &batch, bases, &mut export, stop, &mut drop).await;
    assert!(saved.is_continue() && has_run.get());
    assert_eq!(export.0.unwrap().await.unwrap(), 7);
}

#[test]
fn a_reader_of_a_bucket_allows_for_the_wait_of_a_restarted_follower() {
    let fixture = Fixture::new();
    save_base(&mut fixture.writer(0), 100);
    let file = fs::File::open(fixture.files().values().next().unwrap()).unwrap();
    let written = file.metadata().unwrap().modified().unwrap();
    file.set_modified(written - MAX_SILENCE - Duration::from_secs(1)).unwrap();
    for is_remote in [false, true] {
        fixture.store.is_remote.store(is_remote, Ordering::Relaxed);
        assert_eq!(fixture.open().may_have_follower(), is_remote);
    }
}
