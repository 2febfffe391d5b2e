//! The parts of the log that compaction spares for followers. They are saved with the node's notes, so they outlast a restart.

use quorate_node::{
    NotesError,
    internal::{Archival, BACKUP_LOG_HOLD, LogHold, MAX_LOG_HOLD},
};

/// The first byte of notes that start with holds.
const FORMAT: u8 = 3;
const HOLD_BYTES: usize = 24;
/// Beyond this, the hold that would end first is dropped.
const MAX_HOLDS: usize = 32;
/// A follower keeps up while it has reached the end of the log within this time.
const KEEPS_UP_MS: u64 = 5_000;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct LogHolds {
    holds: Vec<Hold>,
    /// Whether there has ever been a hold. A follower can continue its chain after its hold has expired.
    pub(crate) was_followed: bool,
    /// The time of the last call of [`expire`](Self::expire).
    checked_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Hold {
    follower: u64,
    /// The frames after this one are kept.
    seq: u64,
    until_ms: u64,
    /// Set while the follower keeps up. It is not saved.
    end: Option<ReachedEnd>,
}

/// The last time that a follower read the log to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReachedEnd {
    /// The last frame that it read.
    seq: u64,
    /// The time of the next call of [`LogHolds::expire`], because reads have no clock.
    noticed_ms: Option<u64>,
}

impl LogHolds {
    /// Renews the hold of a follower that is reading after the frame `read_seq`. Until the follower has saved a position, the hold
    /// stays where its earliest read started.
    pub(crate) fn renew(
        &mut self,
        LogHold { follower, saved_seq, until_ms }: LogHold,
        read_seq: u64,
    ) {
        let earlier = self.holds.iter().position(|it| it.follower == follower);
        let earlier = earlier.map(|place| self.holds.remove(place));
        let seq = saved_seq.unwrap_or_else(|| earlier.map_or(read_seq, |it| it.seq.min(read_seq)));
        self.holds.push(Hold { follower, seq, until_ms, end: earlier.and_then(|it| it.end) });
        self.holds.sort_by_key(|it| std::cmp::Reverse(it.until_ms));
        self.holds.truncate(MAX_HOLDS);
        self.was_followed = true;
    }

    /// Notes that a follower has read the log to its end, at `seq`.
    pub(crate) fn note_end(&mut self, follower: u64, seq: u64) {
        self.holds
            .iter_mut()
            .filter(|it| it.follower == follower)
            .for_each(|it| it.end = Some(ReachedEnd { seq, noticed_ms: None }));
    }

    pub(crate) fn expire(&mut self, wall_ms: u64) {
        self.checked_ms = wall_ms;
        self.holds.retain(|it| wall_ms < it.until_ms);
        for hold in &mut self.holds {
            // The clock may have been ahead when the hold was renewed.
            hold.until_ms =
                hold.until_ms.min(wall_ms.saturating_add(1_000 * MAX_LOG_HOLD.as_secs()));
            hold.end.take_if(|end| {
                end.noticed_ms.get_or_insert(wall_ms).abs_diff(wall_ms) >= KEEPS_UP_MS
            });
        }
    }

    pub(crate) fn archival(&self) -> Archival {
        // The factor leaves room for the age of `checked_ms`.
        let backups_end_ms = self.checked_ms + 2 * 1_000 * BACKUP_LOG_HOLD.as_secs();
        if self.holds.iter().any(|it| it.until_ms > backups_end_ms) {
            Archival::Active
        } else if self.was_followed {
            Archival::Lapsed
        } else {
            Archival::Never
        }
    }

    /// The last frame read by all followers that keep up. They will read the later ones soon, so those are kept even if the disk is full.
    pub(crate) fn always_spared_after(&self) -> Option<u64> {
        self.holds.iter().filter_map(|it| Some(it.end?.seq)).min()
    }

    /// The last frame that no follower needs.
    pub(crate) fn spared_after(&self) -> Option<u64> {
        self.holds.iter().map(|it| it.seq).min()
    }

    /// The bytes that precede the other notes. There are none if the log was never followed.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Some(count) = u8::try_from(self.holds.len()).ok().filter(|_| self.was_followed) else {
            return Vec::new();
        };
        let fields = self.holds.iter().flat_map(|it| [it.follower, it.seq, it.until_ms]);
        [FORMAT, count].into_iter().chain(fields.flat_map(u64::to_le_bytes)).collect()
    }

    /// Returns the holds at the start of a store's notes, and the rest.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Self, &[u8]), NotesError> {
        let [FORMAT, count, rest @ ..] = bytes else { return Ok((Self::default(), bytes)) };
        let (holds, rest) =
            rest.split_at_checked(HOLD_BYTES * usize::from(*count)).ok_or(NotesError)?;
        let holds = holds.as_chunks().0.as_chunks().0.iter().map(|fields: &[[u8; 8]; 3]| {
            let [follower, seq, until_ms] = fields.map(u64::from_le_bytes);
            Hold { follower, seq, until_ms, end: None }
        });
        Ok((Self { holds: holds.collect(), was_followed: true, checked_ms: 0 }, rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn hold(follower: u64, saved_seq: Option<u64>, until_ms: u64) -> LogHold {
        LogHold { follower, saved_seq, until_ms }
    }

    #[test]
    fn the_log_is_kept_from_the_earliest_saved_position_until_its_hold_expires() {
        let mut holds = LogHolds::default();
        holds.renew(hold(1, None, 100), 5);
        holds.renew(hold(1, None, 100), 9);
        holds.renew(hold(2, Some(7), 200), 9);
        assert_eq!(holds.spared_after(), Some(5));
        holds.renew(hold(1, Some(6), 100), 9);
        assert_eq!(holds.spared_after(), Some(6));
        holds.expire(100);
        assert_eq!(holds.spared_after(), Some(7));
        holds.expire(200);
        assert_eq!(holds.spared_after(), None);
    }

    #[test]
    fn only_a_follower_that_keeps_up_is_spared_under_pressure() {
        let mut holds = LogHolds::default();
        holds.renew(hold(1, Some(2), u64::MAX), 5);
        assert_eq!(holds.always_spared_after(), None);
        holds.note_end(1, 9);
        holds.renew(hold(1, Some(2), u64::MAX), 9);
        for (wall_ms, expected) in
            [(100, Some(9)), (99 + KEEPS_UP_MS, Some(9)), (100 + KEEPS_UP_MS, None)]
        {
            holds.expire(wall_ms);
            assert_eq!((holds.spared_after(), holds.always_spared_after()), (Some(2), expected));
        }
        holds.expire(100 + 1_000 * MAX_LOG_HOLD.as_secs());
        assert_eq!(holds.spared_after(), None);
    }

    #[test]
    fn the_notes_show_an_earlier_follower_after_its_hold_has_expired() {
        let mut holds = LogHolds::default();
        holds.renew(hold(1, Some(2), 3), 0);
        holds.expire(3);
        assert_eq!(holds.encode(), [3, 0]);
        let (holds, rest) = LogHolds::decode(&[3, 0, 9]).unwrap();
        assert_eq!((holds.was_followed, holds.spared_after(), rest), (true, None, &[9][..]));
    }

    #[test]
    fn holds_have_fixed_bytes_and_leave_other_notes_as_they_are() {
        let mut holds = LogHolds::default();
        assert_eq!(holds.encode(), b"");
        assert_eq!(LogHolds::decode(&[1, 9]), Ok((LogHolds::default(), &[1, 9][..])));
        holds.renew(hold(1, Some(2), 3), 0);
        let bytes = [&[3, 1][..], &[1, 2, 3].map(u64::to_le_bytes).concat(), &[9]].concat();
        assert_eq!(holds.encode(), bytes[..26]);
        assert_eq!(LogHolds::decode(&bytes), Ok((holds, &[9][..])));
        assert_eq!(LogHolds::decode(&bytes[..25]), Err(NotesError));
    }
}
