use quorate_planted::planted;

use crate::{Timestamp, Version, Writer};

/// How far ahead of the current time the clock sets its ceiling, the persisted upper bound on its
/// timestamps. After a restart, the clock may be this far ahead of the wall clock.
const LEASE_MS: u64 = 1_000;

/// A hybrid logical clock (Kulkarni et al. 2014) that issues the versions of one writer.
///
/// The clock follows the wall-clock time passed to its methods, advances past every timestamp that
/// it observes, and never goes backward.
///
/// To stay monotonic across restarts, it issues timestamps only up to a *ceiling* that the caller
/// has persisted. Call [`reservation_due`](Self::reservation_due), persist the ceiling that it
/// returns, and then call [`reserved`](Self::reserved). After a restart, the clock resumes from the
/// persisted ceiling.
///
/// If the wall clock is set back, only the logical counter advances until the wall clock catches
/// up. To keep timestamps advancing in the meantime, the caller can pass a time derived from its
/// monotonic clock instead.
#[derive(Clone, Debug)]
pub struct HybridClock {
    writer: Writer,
    last: Timestamp,
    ceiling: Timestamp,
    max_skew_ms: u64,
}

/// The reason why a [`HybridClock`] could not issue or observe a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClockError {
    /// The next timestamp would exceed the clock's ceiling, the persisted upper bound on its
    /// timestamps. Persist a higher ceiling and retry.
    #[error("the clock has reached its persisted ceiling")]
    CeilingReached,
    /// An observed timestamp is ahead of the wall clock by more than the maximum clock skew.
    #[error("a timestamp is {ahead_ms} ms ahead of this node's clock, the limit is {limit_ms} ms")]
    TooFarAhead {
        /// How far the timestamp is ahead of the wall clock, in milliseconds.
        ahead_ms: u64,
        /// The maximum clock skew, in milliseconds.
        limit_ms: u64,
    },
}

impl HybridClock {
    /// Creates a clock that issues only timestamps greater than `ceiling`. Pass the highest ceiling
    /// ever persisted for this node, or [`Timestamp::ZERO`] for a new node.
    #[must_use]
    pub fn new(writer: Writer, mut ceiling: Timestamp, max_skew_ms: u64) -> Self {
        planted!(ClockForgetsCeiling, ceiling = Timestamp::ZERO);
        Self { writer, last: ceiling, ceiling, max_skew_ms }
    }

    /// The writer that this clock issues versions for.
    #[must_use]
    pub fn writer(&self) -> Writer {
        self.writer
    }

    /// The greatest timestamp issued or observed.
    #[must_use]
    pub fn last(&self) -> Timestamp {
        self.last
    }

    /// Issues a version that is greater than every version issued or observed so far.
    ///
    /// # Errors
    /// [`ClockError::CeilingReached`] if the version would exceed the persisted ceiling. The clock
    /// is then unchanged. The error becomes permanent in the year 10889, when timestamps run out.
    pub fn issue(&mut self, wall_ms: u64) -> Result<Version, ClockError> {
        let timestamp = self.last.next().max(Timestamp::from_wall_ms(wall_ms));
        if timestamp > self.ceiling || timestamp == self.last {
            return Err(ClockError::CeilingReached);
        }
        planted!(VersionReused, return Ok(Version { timestamp, writer: self.writer }));
        self.last = timestamp;
        Ok(Version { timestamp, writer: self.writer })
    }

    /// Advances the clock past a timestamp issued by another node.
    ///
    /// # Errors
    /// [`ClockError::TooFarAhead`] if `seen` is more than `max_skew_ms` ahead of `wall_ms`. The
    /// clock is then unchanged. This keeps one node with a wrong clock from pushing all other
    /// clocks forward.
    pub fn observe(&mut self, seen: Timestamp, wall_ms: u64) -> Result<(), ClockError> {
        let mut ahead_ms = seen.wall_ms().saturating_sub(wall_ms);
        planted!(SkewNotRefused, ahead_ms = 0);
        if ahead_ms > self.max_skew_ms {
            return Err(ClockError::TooFarAhead { ahead_ms, limit_ms: self.max_skew_ms });
        }
        self.last = self.last.max(seen);
        Ok(())
    }

    /// Checks whether the clock is about to reach its ceiling, the persisted upper bound on the
    /// timestamps that it may issue.
    ///
    /// If the ceiling is less than half a second ahead of the clock, returns a new ceiling, one
    /// second ahead, for the caller to persist. Otherwise returns `None`.
    #[must_use]
    pub fn reservation_due(&self, wall_ms: u64) -> Option<Timestamp> {
        let head = self.last.max(Timestamp::from_wall_ms(wall_ms));
        let ahead = |ms| Timestamp::from_bits(head.bits().saturating_add(ms << 16));
        (self.ceiling < ahead(LEASE_MS / 2)).then(|| ahead(LEASE_MS))
    }

    /// Reports that the caller has persisted `ceiling` as the upper bound on the clock's
    /// timestamps, which allows the clock to issue versions up to that bound. A ceiling below the
    /// current one is ignored.
    pub fn reserved(&mut self, ceiling: Timestamp) {
        self.ceiling = self.ceiling.max(ceiling);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::NodeId;

    const MAX_SKEW_MS: u64 = 100;

    fn clock(ceiling: Timestamp) -> HybridClock {
        let writer = Writer { node: NodeId::new("n1").expect("a good id"), incarnation: 1 };
        HybridClock::new(writer, ceiling, MAX_SKEW_MS)
    }

    #[test]
    fn nothing_is_issued_above_what_was_persisted() {
        let mut clock = clock(Timestamp::ZERO);
        assert_eq!(clock.issue(50), Err(ClockError::CeilingReached));
        let ceiling = clock.reservation_due(50).unwrap();
        assert_eq!(ceiling.wall_ms(), 1_050);
        clock.reserved(ceiling);
        assert_eq!(clock.issue(50).unwrap().timestamp, Timestamp::from_wall_ms(50));
        assert_eq!(clock.reservation_due(50), None);
        assert!(clock.reservation_due(551).is_some());
        assert_eq!(clock.issue(1_051), Err(ClockError::CeilingReached));
    }

    #[test]
    fn versions_seen_move_it_unless_they_are_too_far_ahead() {
        let mut clock = clock(Timestamp::ZERO);
        clock.reserved(Timestamp::from_wall_ms(1_000));
        clock.observe(Timestamp::from_wall_ms(150), 50).unwrap();
        assert_eq!(clock.issue(50).unwrap().timestamp, Timestamp::from_wall_ms(150).next());
        let too_far = ClockError::TooFarAhead { ahead_ms: 101, limit_ms: 100 };
        assert_eq!(clock.observe(Timestamp::from_wall_ms(151), 50), Err(too_far));
        assert_eq!(clock.issue(50).unwrap().timestamp.wall_ms(), 150);
    }

    #[test]
    fn the_last_timestamp_of_all_is_not_issued_twice() {
        let mut clock = clock(Timestamp::from_bits(u64::MAX - 1));
        clock.reserved(Timestamp::from_bits(u64::MAX));
        assert!(clock.issue(0).is_ok());
        assert_eq!(clock.issue(u64::MAX), Err(ClockError::CeilingReached));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Issue { wall_ms: u64 },
        Observe { timestamp: u64, wall_ms: u64 },
        Reserve { wall_ms: u64 },
        PersistedButNotTold { wall_ms: u64 },
        Restart,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let wall_ms = || 0u64..5_000; // independent samples, so time also goes backward
        let step = prop_oneof![
            4 => wall_ms().prop_map(|wall_ms| Step::Issue { wall_ms }),
            2 => (0u64..(5_000 << 16), wall_ms())
                .prop_map(|(timestamp, wall_ms)| Step::Observe { timestamp, wall_ms }),
            2 => wall_ms().prop_map(|wall_ms| Step::Reserve { wall_ms }),
            1 => wall_ms().prop_map(|wall_ms| Step::PersistedButNotTold { wall_ms }),
            1 => Just(Step::Restart),
        ];
        prop::collection::vec(step, 0..100)
    }

    proptest! {
        #[test]
        fn it_never_repeats_nor_goes_back(steps in steps()) {
            let mut persisted = Timestamp::ZERO;
            let mut clock = clock(persisted);
            let mut greatest = Timestamp::ZERO;
            for step in steps {
                match step {
                    Step::Issue { wall_ms } => if let Ok(version) = clock.issue(wall_ms) {
                        prop_assert!(version.timestamp > greatest);
                        greatest = version.timestamp;
                    },
                    Step::Observe { timestamp, wall_ms } => {
                        let seen = Timestamp::from_bits(timestamp);
                        match clock.observe(seen, wall_ms) {
                            Ok(()) => prop_assert!(clock.last() >= seen),
                            Err(_) => prop_assert!(seen.wall_ms() > wall_ms + MAX_SKEW_MS),
                        }
                    }
                    Step::Reserve { wall_ms } => if let Some(ceiling) = clock.reservation_due(wall_ms) {
                        persisted = persisted.max(ceiling);
                        clock.reserved(ceiling);
                    },
                    Step::PersistedButNotTold { wall_ms } => {
                        persisted = persisted.max(clock.reservation_due(wall_ms).unwrap_or(persisted));
                    }
                    Step::Restart => clock = self::clock(persisted),
                }
            }
        }

        #[test]
        fn a_reservation_always_lets_the_next_version_through(last in 0u64..1 << 40, wall_ms in 0u64..1 << 30) {
            let mut clock = clock(Timestamp::from_bits(last));
            if let Some(ceiling) = clock.reservation_due(wall_ms) {
                clock.reserved(ceiling);
            }
            prop_assert!(clock.issue(wall_ms).is_ok());
        }
    }
}
