use PeerState::{Down, Suspect, Up};

use super::*;
use crate::testing::{MS, START_MS, id, origin};

const HOUR_MS: u64 = 3_600_000;
const AHEAD_MS: u64 = START_MS + HOUR_MS;
const BEHIND_MS: u64 = START_MS - HOUR_MS;
const RIGHT: UnixTime = UnixTime::exactly(START_MS);

/// The node n1, whose peers are n2, n3 and so on. `max_clock_skew_ms` is 10 s.
struct Observer {
    clock: UnixClock,
    now: Now,
}

fn peer(index: usize) -> NodeId {
    id(&format!("n{}", index + 2))
}

impl Observer {
    fn new(nodes: usize, wall_ms: u64) -> Self {
        let now = Now { instant: origin(), wall_ms };
        Self { clock: UnixClock::new(nodes, 10_000, now.instant), now }
    }

    /// A node whose peers are all up and have reported these wall clocks.
    fn among(wall_ms: u64, peers_ms: &[u64]) -> Self {
        let mut observer = Self::new(peers_ms.len() + 1, wall_ms);
        peers_ms.iter().enumerate().for_each(|(index, ms)| observer.hear(index, *ms));
        observer.compare(&vec![Up; peers_ms.len()]);
        observer
    }

    /// A peer reports its wall clock, and a version time that is far ahead.
    fn hear(&mut self, index: usize, wall_ms: u64) {
        self.clock.announce(peer(index), wall_ms);
        self.clock.hear(peer(index), AHEAD_MS + HOUR_MS, self.now.instant, self.now);
    }

    fn compare(&mut self, states: &[PeerState]) {
        let peers = states.iter().enumerate().map(|(index, state)| (peer(index), *state));
        self.clock.compare(peers, self.now);
    }

    fn time(&self) -> UnixTime {
        self.clock.time(2, self.now)
    }
}

#[test]
fn a_node_uses_its_own_clock_unless_a_majority_contradicts_it() {
    for peers_ms in [[START_MS + 2; 2], [START_MS + 3_000, START_MS], [BEHIND_MS, AHEAD_MS]] {
        assert_eq!(Observer::among(START_MS, &peers_ms).time(), RIGHT, "{peers_ms:?}");
    }
    assert_eq!(Observer::new(1, START_MS).time(), RIGHT);
}

#[test]
fn a_node_that_a_majority_contradicts_uses_their_time() {
    for wall_ms in [
        0,
        BEHIND_MS,
        START_MS - 3_000,
        START_MS + 3,
        START_MS + 3_000,
        START_MS + 5_001,
        AHEAD_MS,
        u64::MAX,
    ] {
        assert_eq!(Observer::among(wall_ms, &[START_MS; 2]).time(), RIGHT, "{wall_ms}");
        assert_eq!(Observer::among(wall_ms, &[START_MS; 3]).time(), RIGHT, "{wall_ms}");
        let two_are_wrong = [START_MS, wall_ms, START_MS, START_MS];
        assert_eq!(Observer::among(wall_ms, &two_are_wrong).time(), RIGHT, "{wall_ms}");
    }
}

#[test]
fn after_a_jump_of_the_own_clock_the_time_is_in_doubt_until_the_peers_report_again() {
    // Either this clock is wrong now, or all clocks were set.
    for peers_ms in [START_MS, AHEAD_MS] {
        let mut observer = Observer::among(START_MS, &[START_MS; 2]);
        observer.now.wall_ms = AHEAD_MS;
        assert_eq!(observer.time(), UnixTime { earliest_ms: START_MS, latest_ms: AHEAD_MS });
        (0..2).for_each(|index| observer.hear(index, peers_ms));
        observer.compare(&[Up, Up]);
        assert_eq!(observer.time().agreed_ms(), Some(peers_ms));
    }
}

#[test]
fn a_clock_that_jumps_forms_no_majority_with_an_older_reading() {
    // The first peer may have been corrected since, so that no two clocks were ever wrong together.
    let mut observer = Observer::among(START_MS, &[AHEAD_MS, START_MS]);
    observer.now.wall_ms = AHEAD_MS;
    assert_eq!(observer.time().agreed_ms(), None);
    assert_eq!(observer.clock.expired_everywhere_ms(observer.now), 0);
}

#[test]
fn the_time_goes_back_when_a_majority_of_clocks_is_corrected() {
    let mut observer = Observer::among(AHEAD_MS, &[AHEAD_MS; 2]);
    assert_eq!(observer.time().agreed_ms(), Some(AHEAD_MS));
    (0..2).for_each(|index| observer.hear(index, START_MS));
    observer.compare(&[Up, Up]);
    assert_eq!(observer.time(), RIGHT);
}

#[test]
fn a_node_that_has_just_started_needs_the_clock_of_a_peer() {
    let mut observer = Observer::new(3, START_MS);
    assert_eq!(observer.clock.time(1, observer.now), UnixTime::UNKNOWN);
    observer.compare(&[Up, Suspect]);
    assert_eq!(observer.time(), UnixTime::UNKNOWN);
    observer.hear(0, START_MS);
    observer.compare(&[Up, Suspect]);
    assert_eq!(observer.time(), RIGHT);
}

#[test]
fn an_isolated_node_keeps_its_own_clock_for_requests_that_it_can_serve_alone() {
    let mut observer = Observer::among(AHEAD_MS, &[START_MS; 2]);
    observer.compare(&[Down, Down]);
    assert_eq!(observer.clock.time(1, observer.now).agreed_ms(), Some(AHEAD_MS));
    assert_eq!(observer.time(), UnixTime::UNKNOWN);
    assert_eq!(observer.clock.expired_everywhere_ms(observer.now), 0);
}

#[test]
fn a_peer_that_is_down_confirms_a_clock_but_overrules_none() {
    let mut right = Observer::among(START_MS, &[AHEAD_MS, START_MS]);
    right.compare(&[Up, Down]);
    assert_eq!(right.time(), RIGHT);

    let mut wrong = Observer::among(AHEAD_MS, &[START_MS; 2]);
    wrong.compare(&[Up, Down]);
    let time = wrong.time();
    assert_eq!(time.agreed_ms(), None);
    let expiries = [Some(START_MS), Some(START_MS + 1), Some(AHEAD_MS + 1), None];
    assert_eq!(
        expiries.map(|ms| time.has_expired(ms)),
        [Some(true), None, Some(false), Some(false)]
    );
}

#[test]
fn a_peer_that_is_down_does_not_confirm_a_clock_by_being_further_ahead() {
    let mut observer = Observer::among(AHEAD_MS, &[START_MS, AHEAD_MS + HOUR_MS]);
    observer.compare(&[Up, Down]);
    assert_eq!(observer.time().has_expired(Some(START_MS + 1)), None);
}

#[test]
fn the_clock_of_a_peer_that_comes_back_does_not_count_until_it_is_read_again() {
    let mut observer = Observer::among(AHEAD_MS, &[AHEAD_MS; 2]);
    observer.compare(&[Down, Down]);
    observer.compare(&[Up, Up]);
    assert_eq!(observer.time(), UnixTime::UNKNOWN);
}

#[test]
fn the_version_time_of_a_peer_is_only_an_upper_bound() {
    let time = |wall_ms, version_ms| {
        let mut observer = Observer::new(3, wall_ms);
        let now = observer.now;
        (0..2).for_each(|index| _ = observer.clock.hear(peer(index), version_ms, now.instant, now));
        observer.compare(&[Up, Up]);
        observer.time()
    };
    assert_eq!(time(START_MS, AHEAD_MS), RIGHT);
    assert_eq!(time(AHEAD_MS, START_MS), RIGHT);
}

#[test]
fn a_slow_response_does_not_look_like_skew() {
    let mut observer = Observer::new(2, START_MS + 30_000);
    let sent = observer.now.instant;
    observer.now.instant += 30_000 * MS;
    observer.clock.announce(peer(0), START_MS);
    observer.clock.hear(peer(0), START_MS, sent, observer.now);
    observer.compare(&[Up]);
    assert_eq!(observer.time().agreed_ms(), Some(START_MS + 30_000));
}

#[test]
fn a_value_may_be_purged_only_when_it_has_expired_for_the_slowest_coordinator() {
    let fast = Observer::among(AHEAD_MS, &[START_MS, START_MS - 5_000]);
    let mut slow = Observer::new(3, START_MS - 5_000);
    slow.hear(1, START_MS);
    slow.compare(&[Down, Up]);
    assert_eq!(fast.clock.expired_everywhere_ms(fast.now), START_MS - 5_000);
    assert_eq!(slow.time().agreed_ms(), Some(START_MS - 5_000));
}

#[test]
fn a_small_jump_of_the_own_clock_does_not_move_the_time() {
    let mut observer = Observer::among(START_MS, &[START_MS; 2]);
    observer.now.wall_ms += 3_000;
    assert_eq!(observer.time(), RIGHT);
}

#[test]
fn a_peer_that_is_down_decides_between_two_clocks_that_are_close() {
    let mut fast = Observer::among(START_MS + 3_000, &[START_MS; 2]);
    let mut right = Observer::among(START_MS, &[START_MS + 3_000, START_MS]);
    for observer in [&mut fast, &mut right] {
        for states in [[Up, Down], [Up, Up], [Down, Down]] {
            observer.compare(&states);
            assert_eq!(observer.time(), RIGHT, "{states:?}");
        }
    }
}

#[test]
fn a_starting_node_awaits_a_third_clock_only_if_two_disagree() {
    for (wall_ms, third, expected) in
        [(START_MS, Up, false), (START_MS + 3_000, Up, true), (START_MS + 3_000, Down, false)]
    {
        let mut observer = Observer::new(3, wall_ms);
        observer.hear(0, START_MS);
        observer.compare(&[Up, third]);
        assert_eq!(observer.clock.awaits_deciding_clock(observer.now), expected);
    }
}
