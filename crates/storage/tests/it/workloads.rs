//! Twelve workloads: the power fails at every change of a file, and again after the restart.
//!
//! Whatever of the unsynced changes is kept, the state afterwards has everything that was promised, and nothing that
//! was never written.

use std::time::Duration;

use quorate_storage::fault::{Crash, FaultFs};
use quorate_storage::{LogOptions, StoreOptions, SyncPolicy};

use crate::session::{Ledger, Promised, Session, check_backups, options};

type Script = fn(&mut Session) -> Option<()>;

/// How many random subsets of what was not synced are kept, one by one. More of them: `QUORATE_CRASH_SUBSETS`.
fn subsets() -> u64 {
    std::env::var("QUORATE_CRASH_SUBSETS").map_or(32, |count| count.parse().expect("a number"))
}

/// What may be on the disk after the power went, each once.
fn crashes(fs: &FaultFs, seed: u64) -> Vec<Crash> {
    let pending = fs.unsynced();
    let mut crashes = vec![Crash::Nothing];
    if pending > 0 {
        let mut prefixes = vec![0, 1, pending / 2, pending - 1];
        prefixes.sort_unstable();
        prefixes.dedup();
        crashes.push(Crash::Everything);
        crashes.extend(prefixes.into_iter().map(Crash::Prefix));
        crashes.extend((0..subsets()).map(|n| Crash::Random((seed << 16) + n)));
    }
    crashes
}

/// Runs the script with the power failing at change 0, 1, … until it gets through.
fn at_every_change(options: &StoreOptions, script: Script) {
    for at in 0.. {
        let fs = FaultFs::new();
        let mut session = Session::new(&fs, at, options, Ledger::default());
        let done = session.open().and_then(|()| script(&mut session)).is_some();
        // Room ahead that cannot be prepared is no failure: the script may end well without power.
        assert!(done || session.is_cut(), "the script ends early");
        let is_whole = !session.is_cut();
        let ledger = session.ledger.clone();
        for crash in crashes(&fs, at) {
            let after = fs.crash(crash);
            let promised = if crash == Crash::Everything { &ledger.acked } else { &ledger.durable };
            let context = format!("change {at}, {crash:?}");
            let _context = Context(&context);
            check_backups(&after.fork(), options, &ledger);
            goes_on(&after, options, &ledger, promised, crash);
        }
        if is_whole {
            assert!(at > 60 && ledger.acked.versions.len() > 4);
            return;
        }
    }
}

/// Restarts after a crash, goes on to the next one, and checks what is left of both.
fn goes_on(
    after: &FaultFs,
    options: &StoreOptions,
    ledger: &Ledger,
    promised: &Promised,
    crash: Crash,
) {
    // The second time the power may go while the store is being opened.
    let (cut_at, second) = match crash {
        Crash::Random(seed) => ((seed.wrapping_mul(0x9e37_79b9) >> 7) % 64, Crash::Random(!seed)),
        _ => (u64::MAX, Crash::Nothing),
    };
    let mut ledger = ledger.clone();
    ledger.durable = promised.clone();
    let mut session = Session::new(after, cut_at, options, ledger);
    if session.open().is_some() {
        session.check(promised);
        let _ = more(&mut session, cut_at);
    }
    let last = session.ledger.clone();
    let after = after.crash(second);
    drop(session);
    let mut session = Session::new(&after, u64::MAX, options, last.clone());
    session.open().expect("there is power");
    session.check(&last.durable);
}

/// A little of everything.
fn more(session: &mut Session, seed: u64) -> Option<()> {
    session.put(seed % 5, 40)?;
    session.reserve_clock()?;
    session.turn()?;
    session.delete(1)?;
    session.put(20, 300)?;
    session.turn()?;
    if seed.is_multiple_of(2) {
        session.put(3, 10)?;
        session.snapshot()?;
    } else {
        for _ in 0..6 {
            session.compact()?;
            session.turn()?;
        }
    }
    session.put_late(2, 3, 40)?;
    session.turn()
}

/// Says what was tried when a check fails.
struct Context<'a>(&'a str);

impl Drop for Context<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("it was {}", self.0);
        }
    }
}

fn with_log(change: impl FnOnce(&mut LogOptions)) -> StoreOptions {
    let mut options = options();
    change(&mut options.log);
    options
}

#[test]
#[ignore = "slow"]
fn puts_are_kept() {
    at_every_change(&options(), |session| {
        (0..60).try_for_each(|number| {
            session.put(number, 20 + to_len(number * 29 % 120))?;
            if number % 3 == 0 { session.turn() } else { Some(()) }
        })?;
        session.turn()
    });
}

#[test]
fn what_was_overwritten_stays_so() {
    at_every_change(&options(), |session| {
        for round in 0..24 {
            session.put(round % 5, 30)?;
            session.put(round % 3, 60)?;
            session.put_late(round % 5, round % 7, 50)?;
            if round % 4 != 1 {
                session.turn()?;
            }
        }
        session.turn()
    });
}

#[test]
#[ignore = "slow"]
fn what_was_deleted_does_not_come_back() {
    at_every_change(&options(), |session| {
        for round in 0..8 {
            (0..4).try_for_each(|number| session.put(number + round, 100))?;
            session.turn()?;
            (0..4).try_for_each(|number| session.delete(number + round))?;
            // Behind a tombstone, in one batch with it.
            session.put_late(round, 2, 100)?;
            session.turn()?;
            if round % 3 == 2 {
                session.compact_all()?;
            }
        }
        session.put(2, 10)?;
        session.turn()
    });
}

#[test]
#[ignore = "slow"]
fn large_values_are_kept_whole() {
    let options = with_log(|log| {
        log.segment_bytes = 16 << 10;
        log.max_payload_bytes = 8 << 10;
        log.prepare_ahead_bytes = 4096;
        log.prepare_chunk_bytes = 4096;
    });
    at_every_change(&options, |session| {
        for round in 0..16 {
            session.put(round % 6, 600 + to_len(round * 1777 % 7000))?;
            if round % 4 == 0 {
                session.put(round + 10, 5)?;
            }
            if round % 3 != 1 {
                session.turn()?;
            }
        }
        session.turn()?;
        session.snapshot()?;
        session.put(1, 7000)?;
        session.turn()
    });
}

#[test]
#[ignore = "slow"]
fn many_segments_are_kept() {
    let options = with_log(|log| {
        log.segment_bytes = 1024;
        log.max_payload_bytes = 400;
        log.prepare_ahead_bytes = 1;
        log.max_open_files = 1;
    });
    at_every_change(&options, |session| {
        for number in 0..30 {
            session.put(number, 150)?;
            session.turn()?;
        }
        assert!(session.stats().segments > 9);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn compaction_moves_and_loses_nothing() {
    at_every_change(&options(), |session| {
        session.put(100, 100)?;
        session.delete(101)?;
        for round in 0..30 {
            session.put(round % 7, 90)?;
            if round % 3 == 1 {
                session.delete(7 + round % 4)?;
            }
            session.turn()?;
            session.compact()?;
            // Written again while it may be on its way.
            session.put(round % 2, 30)?;
            session.compact()?;
        }
        session.turn()?;
        session.compact_all()?;
        assert!(session.stats().compacted_segments > 3);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn snapshots_while_writing_and_compacting_leave_nothing_out() {
    at_every_change(&options(), |session| {
        for round in 0..7 {
            (0..4).try_for_each(|number| session.put((round + number) % 9, 80))?;
            session.turn()?;
            session.compact()?;
            // These are on their way when the snapshot is made.
            session.put(round, 70)?;
            session.delete(round + 1)?;
            session.reserve_clock()?;
            session.snapshot()?;
            session.compact()?;
            session.turn()?;
        }
        assert_eq!(session.stats().snapshots, 7);
        Some(())
    });
}

#[test]
#[ignore = "slow"]
fn files_are_used_again_and_old_records_are_not() {
    at_every_change(&with_log(|log| log.max_spares = 3), |session| {
        for round in 0..12 {
            (0..8).try_for_each(|number| session.put(number, 60 + to_len(round * 7)))?;
            session.turn()?;
            if round % 2 == 1 {
                session.compact_all()?;
            }
        }
        assert!(session.stats().compacted_segments > 5);
        session.reopen()?;
        session.put(1, 20)?;
        session.turn()
    });
}

#[test]
#[ignore = "slow"]
fn a_backup_is_whole_or_none() {
    at_every_change(&options(), |session| {
        for round in 0..3 {
            (0..4).try_for_each(|number| session.put((round + number) % 5, 150))?;
            session.turn()?;
            session.delete(round)?;
            session.reserve_clock()?;
            session.turn()?;
            if round == 1 {
                session.snapshot()?;
                session.compact_all()?;
            }
            // These are on their way when the backup is made.
            session.put(7, 40)?;
            session.put(8, 40)?;
            session.backup()?;
        }
        session.compact_all()
    });
}

#[test]
#[ignore = "slow"]
fn the_ceiling_of_the_clock_never_falls() {
    at_every_change(&options(), |session| {
        for round in 0..5 {
            session.reserve_clock()?;
            session.put(round, 200)?;
            session.turn()?;
            (0..4).try_for_each(|number| session.put(number, 150))?;
            session.turn()?;
            match round % 3 {
                0 => session.close_and_open()?,
                1 => session.reopen()?,
                _ => session.compact_all()?,
            }
        }
        // The ceiling lies in the segment that is given up.
        session.reserve_clock()?;
        for round in 0..10 {
            session.put(round % 2, 300)?;
            session.turn()?;
        }
        session.compact_all()
    });
}

/// A bit of everything, under a policy that acknowledges what is not synced.
fn mixed(session: &mut Session) -> Option<()> {
    for round in 0..16 {
        session.put(round % 6, 100)?;
        session.put(10 + round, 50)?;
        session.turn()?;
        match round % 8 {
            1 => session.delete(round % 6)?,
            3 => session.sync()?,
            4 => session.reserve_clock()?,
            5 => session.snapshot()?,
            6 => session.compact_all()?,
            7 => session.reopen()?,
            _ => {}
        }
        session.compact()?;
    }
    session.turn()
}

#[test]
#[ignore = "slow"]
fn an_interval_loses_only_what_was_not_synced() {
    let policy = SyncPolicy::Interval(Duration::from_millis(3));
    at_every_change(&with_log(|log| log.sync = policy), mixed);
}

#[test]
#[ignore = "slow"]
fn without_syncs_only_what_was_not_synced_is_lost() {
    at_every_change(&with_log(|log| log.sync = SyncPolicy::Os), mixed);
}

fn to_len(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap()
}
