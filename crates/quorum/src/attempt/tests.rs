use proptest::{prelude::*, sample::Index};

use super::{AttemptAction::*, AttemptEvent::*, *};

type TestAttempt = Attempt<char, u32, u32>;

fn actions(attempt: &mut TestAttempt) -> Vec<AttemptAction<char, u32>> {
    std::iter::from_fn(|| attempt.poll_action()).collect()
}

const fn found(lock: Option<u32>, state: u32) -> AttemptEvent<u32, u32> {
    AttemptEvent::Read(Observation { lock, state, has_plain_write: false, is_busy: lock.is_some() })
}

/// An attempt that has lock 1 on `a` and has seen state 5 of `b`, at the start of its pass.
fn in_pass() -> TestAttempt {
    let mut attempt = Attempt::start([('a', true), ('b', false)], true);
    assert_eq!(actions(&mut attempt), [Lock('a'), AttemptAction::Read('b')]);
    attempt.handle(&'a', Locked(1));
    attempt.handle(&'b', found(None, 5));
    assert_eq!(actions(&mut attempt), ['a', 'b'].map(AttemptAction::Read));
    attempt
}

#[test]
fn a_run_counts_only_if_the_pass_finds_the_same_lock_and_no_change() {
    for (a, b, verdict) in [
        (found(Some(1), 0), found(None, 5), RunVerdict::Valid),
        (found(Some(2), 0), found(None, 5), RunVerdict::Again),
        (found(None, 0), found(None, 5), RunVerdict::Again),
        (found(Some(1), 0), found(None, 6), RunVerdict::Again),
        (found(Some(1), 0), found(Some(9), 5), RunVerdict::Again),
    ] {
        let mut attempt = in_pass();
        attempt.handle(&'a', a);
        attempt.handle(&'b', b);
        assert_eq!(actions(&mut attempt), [Run]);
        assert_eq!(attempt.ran([('a', true), ('b', false)]), verdict);
    }
}

#[test]
fn keys_that_a_run_discovers_are_locked_or_read_before_the_next_pass() {
    let mut attempt = in_pass();
    attempt.handle(&'a', found(Some(1), 0));
    attempt.handle(&'b', found(None, 5));
    assert_eq!(attempt.ran([('b', true), ('c', false)]), RunVerdict::Again);
    assert_eq!(actions(&mut attempt), [Run, Lock('b'), AttemptAction::Read('c')]);
}

#[test]
fn a_reader_asks_for_locks_after_two_unconfirmed_passes() {
    let mut attempt = TestAttempt::start([('a', false)], false);
    attempt.handle(&'a', found(None, 1));
    for (state, verdict) in [(2, RunVerdict::Again), (3, RunVerdict::NeedsLocks)] {
        attempt.handle(&'a', found(None, state));
        assert_eq!(attempt.ran([('a', false)]), verdict);
    }
}

#[test]
fn a_quiet_key_is_locked_last_unless_the_changes_are_scattered() {
    assert_eq!(locked_after_changes_of("aabc"), ["", "ar", "abr", "abcopqru"]);
    assert_eq!(locked_after_changes_of("ab"), ["", "abcopqru"]);
}

#[test]
fn plain_writes_cause_no_lock_and_delay_only_two_passes() {
    assert_eq!(locked_after_changes_of("POU"), ["", "", "valid"]);
    assert_eq!(locked_after_changes_of("PPaa"), ["", "", "", "ar"]);
}

#[test]
fn a_reader_stops_locking_a_key_once_a_plain_write_has_erased_the_lock() {
    assert_eq!(locked_after_changes_of("aaAAA"), ["", "ar", "r", "r", "valid"]);
}

/// The keys to lock after each pass, in which one key changes: by a plain write if its letter is a capital. At first, `o` and `p`
/// have plain writes, and a transaction has just written `r`.
fn locked_after_changes_of(changes: &str) -> Vec<String> {
    let mut records: BTreeMap<_, _> =
        "abcopqru".chars().map(|it| (it, (0, matches!(it, 'o' | 'p')))).collect();
    let mut attempt = TestAttempt::start(records.keys().map(|it| (*it, false)), true);
    let mut locked = Vec::new();
    for changed in changes.chars() {
        while let Some(action) = attempt.poll_action().filter(|it| *it != Run) {
            let (Lock(key) | AttemptAction::Read(key)) = action else { unreachable!() };
            let record = records.get_mut(&key).unwrap();
            if key == changed.to_ascii_lowercase() && attempt.phase == Phase::Reading {
                *record = (record.0 + 1, changed.is_uppercase());
            }
            let (state, is_plain) = *record;
            let is_erased = key != changed && key == changed.to_ascii_lowercase();
            let lock = attempt.lock(&key).filter(|_| !is_erased);
            let has_plain_write = is_plain && lock.is_none();
            let is_busy = key == 'r';
            let found = Observation { lock, state, has_plain_write, is_busy };
            attempt.handle(
                &key,
                if action == Lock(key) { Locked(1) } else { AttemptEvent::Read(found) },
            );
        }
        locked.push(match attempt.ran([]) {
            RunVerdict::Valid => "valid".to_owned(),
            _ => attempt.keys_to_lock().collect(),
        });
    }
    locked
}

#[test]
fn an_erased_lock_is_requested_again_and_no_other_key_is_locked() {
    let mut attempt = in_pass();
    for round in 1..=6 {
        attempt.handle(&'a', found(None, round));
        attempt.handle(&'b', found(None, 5));

        assert_eq!(attempt.ran([('a', true), ('b', false)]), RunVerdict::Again);
        assert!(actions(&mut attempt).ends_with(&[Run, Lock('a')]));
        attempt.handle(&'a', Locked(round + 1));
    }
}

#[test]
fn a_lock_is_yielded_only_while_the_attempt_waits_and_is_requested_again_afterward() {
    let mut attempt = TestAttempt::start([('a', true), ('b', true)], true);
    attempt.handle(&'a', OlderWaits(1));
    attempt.handle(&'a', Locked(1));
    attempt.handle(&'b', Locked(2));
    assert_eq!(actions(&mut attempt), [Lock('a'), Lock('b'), Yield('a', 1)]);
    attempt.handle(&'a', Yielded);
    assert_eq!(actions(&mut attempt), [Lock('a')]);

    let mut attempt = in_pass();
    attempt.handle(&'a', OlderWaits(1));
    assert_eq!((actions(&mut attempt), attempt.lock(&'a')), (Vec::new(), Some(1)));
}

#[test]
fn a_key_that_is_not_needed_delays_nothing() {
    let mut attempt = TestAttempt::start([('a', true), ('b', true)], true);
    attempt.handle(&'a', Locked(1));
    actions(&mut attempt);
    attempt.retain(|key| (*key == 'a').then_some(true));
    attempt.handle(&'b', Locked(2));
    assert_eq!(actions(&mut attempt), [AttemptAction::Read('a')]);
    assert_eq!(attempt.locks().collect::<Vec<_>>(), [(&'a', 1), (&'b', 2)]);
}

/// A key as the steps see it. Its state changes with every write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Register {
    lock: Option<u32>,
    state: u32,
}

proptest! {
    /// Steps take effect in any order, between writes that erase locks and demands of older attempts.
    #[test]
    fn a_valid_run_has_seen_the_state_at_the_start_of_its_pass(
        wants in any::<[bool; 3]>(),
        schedule in prop::collection::vec((0..8_u8, any::<Index>()), 0..80),
    ) {
        let keys = ['a', 'b', 'c'];
        let mut attempt = TestAttempt::start(keys.into_iter().zip(wants), true);
        let mut registers: BTreeMap<char, Register> = keys.map(|it| (it, Register::default())).into();
        let mut at_pass = registers.clone();
        let mut seen = registers.clone();
        let mut open = Vec::new();
        let mut granted = 0;
        // The schedule ends without interference, so the attempt must finish.
        let mut schedule = schedule.into_iter().map(Some).chain([None; 100]);
        loop {
            let new = actions(&mut attempt);
            if new.contains(&Run) {
                if attempt.ran(keys.into_iter().zip(wants)) == RunVerdict::Valid {
                    break;
                }
                continue;
            }
            if attempt.phase == Phase::Reading && !new.is_empty() {
                at_pass = registers.clone();
            }
            open.extend(new);
            let choice = schedule.next().expect("the attempt ends");
            if let Some((kind @ (0 | 1), index)) = choice {
                let key = *index.get(&keys);
                let register = registers.get_mut(&key).expect("it is a key");
                match register.lock.filter(|_| kind == 1) {
                    Some(lock) => attempt.handle(&key, OlderWaits(lock)),
                    None => *register = Register { lock: None, state: register.state + 1 },
                }
                continue;
            }
            let step = open.remove(choice.map_or(0, |(_, index)| index.index(open.len())));
            let (Lock(key) | AttemptAction::Read(key) | Yield(key, _)) = step else { unreachable!() };
            let register = registers.get_mut(&key).expect("it is a key");
            granted += 1;
            attempt.handle(&key, match step {
                Lock(_) => Locked(*register.lock.get_or_insert(granted)),
                Yield(_, lock) => {
                    register.lock.take_if(|it| *it == lock);
                    Yielded
                }
                _ => {
                    seen.insert(key, *register);
                    found(register.lock, register.state)
                }
            });
        }
        prop_assert_eq!(&seen, &at_pass);
        for (key, is_written) in keys.into_iter().zip(wants) {
            prop_assert_eq!(attempt.lock(&key), at_pass[&key].lock);
            prop_assert!(attempt.lock(&key).is_some() || !is_written);
        }
    }
}
