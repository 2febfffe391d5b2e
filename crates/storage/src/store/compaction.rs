//! Compaction reclaims disk space: it copies a segment's live frames to the head of the log, and then removes the
//! segment.
//!
//! This never reverts a key to an older version. The index points to one frame per key, and only that frame is
//! copied, unless a newer record is in flight. The records of a key are therefore in the log from oldest to newest.
//! If recovery finds both copies, it keeps the later one. A segment is removed only after all
//! frames that replace its contents are durable. Tombstones, the clock ceiling and the notes are copied like records.
//! A segment with an unreadable live frame is kept.

use std::{io, sync::atomic::Ordering};

use quorate_planted::{buggify, planted};
use quorate_record::{Key, Record, RecordView, decode_record_view, encode_record};

use super::{
    Core, KIND_RECORD, StoreOptions,
    read::len,
    reclaim::{DiskPressure, Reclaim},
    shards::encode_promise,
    usage::Named,
};
use crate::{
    log::{
        frame::frame_bytes,
        queue::{LogAddress, LogError},
        read::ReadError,
        segment::DATA_OFFSET,
        segments::SegmentInfo,
    },
    store::index::{Position, SHARDS},
};

/// The result of one compaction step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// There is nothing to compact.
    Idle,
    /// Compaction cannot continue until queued writes have become durable.
    Waiting,
    /// Part of a segment was scanned, and its live frames were copied.
    Moved {
        /// The total size of the copied frames.
        bytes: u64,
    },
    /// All readable frames of a segment have been copied. The segment is kept until its damaged
    /// records have been replaced with intact copies, because after a crash it is the only evidence
    /// that they are missing.
    Kept {
        /// The segment number.
        segment: u64,
    },
    /// A segment was removed.
    Released {
        /// The segment number.
        segment: u64,
    },
}

/// An error from a compaction step. No data is lost, and a later step retries.
#[derive(Debug, thiserror::Error)]
pub enum CompactError {
    /// Live records could not be copied or synced.
    #[error("cannot copy live records")]
    Log(#[from] LogError),
    /// A segment could not be read or removed.
    #[error("cannot read or release a segment")]
    Io(#[from] io::Error),
}

/// The maximum bytes that compaction may have in the log's queue. It also uses at most a quarter of the queue, which
/// leaves the rest for client writes.
const MAX_IN_FLIGHT_BYTES: u64 = 1 << 20;

/// The amount of dead data that triggers compaction. Both limits must be exceeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Threshold {
    /// Dead bytes as a percentage of live bytes.
    percent: u64,
    bytes: u64,
}

impl Threshold {
    /// Returns the threshold for an explicit call to `compact`.
    pub(crate) fn of(options: &StoreOptions) -> Self {
        Self { percent: options.compact_at_percent, bytes: 0 }
    }

    /// Returns the threshold for background compaction, which is lower while there are no writes.
    ///
    /// It also requires a full segment's worth of dead bytes, because less frees no file. Without that, a store
    /// smaller than one segment would copy nearly all of its records each time a segment fills up.
    pub(crate) fn in_background(options: &StoreOptions, is_quiet: bool) -> Self {
        let percent = options.compact_at_percent / if is_quiet { 6 } else { 1 };
        Self { percent, bytes: options.log.segment_bytes }
    }
}

/// The state of compaction between steps.
#[derive(Debug, Default)]
pub(crate) struct Compaction {
    victim: Option<Victim>,
}

/// The segment that is being compacted.
#[derive(Clone, Copy, Debug)]
struct Victim {
    segment: u64,
    /// The offset at which to continue, or `None` once the whole segment has been scanned.
    next_offset: Option<u64>,
}

impl Compaction {
    /// Runs one step, copying about `max_bytes`. A new segment is selected if it has no live bytes, or if the log's
    /// total dead bytes exceed `threshold`.
    pub(crate) fn step(
        &mut self,
        core: &Core,
        max_bytes: u64,
        threshold: Threshold,
    ) -> Result<Step, CompactError> {
        if let Some(error) = core.shards.moves.take_failure() {
            self.victim = None;
            return Err(error.into());
        }
        self.victim.take_if(|victim| is_spared(core, victim.segment));
        let Some(victim) = &mut self.victim else {
            core.count_strippable();
            let pressure = core.reclaim().pressure;
            let Some(victim) = Waste::of(core).victim(threshold, pressure) else {
                return Ok(Step::Idle);
            };
            self.victim = Some(victim);
            return Ok(Step::Moved { bytes: 0 });
        };
        let in_flight = core.shards.moves.in_flight_bytes();
        if let Some(offset) = victim.next_offset {
            if in_flight >= MAX_IN_FLIGHT_BYTES.min(core.options.log.queue_bytes / 4) {
                return Ok(Step::Waiting);
            }
            let (next_offset, bytes) = move_frames(core, victim.segment, offset, max_bytes)?;
            victim.next_offset = next_offset;
            // No progress means that the log's queue is full.
            let is_held_up = next_offset == Some(offset);
            return Ok(if is_held_up { Step::Waiting } else { Step::Moved { bytes } });
        }
        let segment = victim.segment;
        planted!(MovesNotAwaited, return self.release(core, segment));
        if in_flight > 0 {
            return Ok(Step::Waiting);
        }
        if core.shards.account().usage.of(segment).live_bytes > 0 {
            // The scan skips records that are being overwritten. Let those writes finish before searching the index.
            core.log.drain()?;
        }
        let left = left_behind(core, segment);
        if !left.is_empty() {
            return Ok(Step::Moved { bytes: move_one_by_one(core, &left)? });
        }
        if core.shards.account().usage.of(segment).damaged > 0 {
            self.victim = None;
            return Ok(Step::Kept { segment });
        }
        let submit_ceiling = |ceiling, tag| core.submit_ceiling(ceiling, tag);
        let submit_notes = |notes: &_, tag| core.submit_notes(notes, tag);
        let submit_promise = |key: &_, version: &_, tag| {
            core.submit_promise(key, version, tag)?;
            let mut payload = Vec::new();
            encode_promise(Key::as_bytes(key), version, &mut payload);
            Ok(frame_bytes(payload.len() as u64))
        };
        if core.shards.move_latest(segment, submit_ceiling, submit_notes)?
            || core.shards.move_promises(segment, submit_promise)?
        {
            return Ok(Step::Waiting);
        }
        if core.shards.account().pins.is_pinned(segment) {
            core.snapshot().map_err(io::Error::other)?;
        } else if core.lock_snapshots().newest.is_none() {
            // Without a snapshot, recovery would mistake the removed segment for a lost one as soon as there is a purge
            // horizon. Accept that if the snapshot fails on a full disk: removing this segment may be what frees space.
            let _ = core.snapshot();
        }
        // Unless the policy is `Always`, the copies may not be durable yet.
        core.log.sync()?;
        planted!(TombstonesNotMoved | PlaceNotUpdated, return self.release(core, segment));
        debug_assert!(
            !is_needed(core, segment),
            "a released segment has no indexed record and no pin"
        );
        self.release(core, segment)
    }

    /// Removes a segment whose live frames all have durable copies.
    fn release(&mut self, core: &Core, segment: u64) -> Result<Step, CompactError> {
        core.log.release(segment)?;
        core.shards.account().usage.give_up(segment);
        self.victim = None;
        core.compacted.fetch_add(1, Ordering::Relaxed);
        Ok(Step::Released { segment })
    }
}

/// Whether the index or a recovery from the newest snapshot needs a record in `segment`.
fn is_needed(core: &Core, segment: u64) -> bool {
    let account = core.shards.account();
    account.usage.of(segment) != Named::default() || account.pins.is_pinned(segment)
}

/// Whether a follower has asked for a segment since it was selected.
fn is_spared(core: &Core, segment: u64) -> bool {
    let next = core
        .log
        .segments
        .with(|slots| slots.iter().find(|slot| slot.number > segment).map(|slot| slot.first_seq));
    next.is_some_and(|end_seq| core.reclaim().spares_before(end_seq))
}

/// A summary of the dead bytes in the sealed segments.
pub(crate) struct Waste {
    /// The total size of the frames that are no longer needed.
    pub(crate) dead_bytes: u64,
    /// The total size of the live frames in all segments.
    pub(crate) live_bytes: u64,
    /// A segment with no live bytes, if there is one.
    empty: Option<u64>,
    /// The segment with the largest share of dead bytes: its number, dead bytes and total bytes.
    worst: Option<(u64, u64, u64)>,
}

impl Waste {
    pub(crate) fn of(core: &Core) -> Self {
        let segments = core.log.segments();
        let ceiling = core.shards.durable_ceiling().map(|(_, place)| place.segment);
        let notes = core.shards.durable_notes().map(|(_, place)| place.segment);
        let reclaim = core.reclaim();
        let account = core.shards.account();
        let live_bytes = account.usage.live_bytes();
        let mut waste = Self { dead_bytes: 0, live_bytes, empty: None, worst: None };
        for pair in segments.windows(2) {
            let SegmentInfo { number, used_bytes, .. } = pair[0];
            let next = pair[1];
            // Frames that are written but not yet indexed would wrongly look dead.
            if next.first_seq > account.applied_seq + 1 {
                break;
            }
            if reclaim.spares_before(next.first_seq) {
                break;
            }
            let Named { live_bytes: live, damaged } = account.usage.of(number);
            // Keep this segment: it is the only evidence that its damaged records are missing.
            if damaged > 0 {
                continue;
            }
            if live == 0 && ![ceiling, notes].contains(&Some(number)) {
                waste.empty = Some(number);
            }
            let used = used_bytes.saturating_sub(DATA_OFFSET);
            let strippable = reclaim.strippable.get(&number).map_or(0, |bytes| live.min(*bytes));
            let dead = used.saturating_sub(live - strippable);
            waste.live_bytes -= strippable;
            waste.dead_bytes += dead;
            // Compare the two fractions by cross-multiplying.
            let is_worse = waste.worst.is_none_or(|(_, its_dead, its_used)| {
                u128::from(dead) * u128::from(its_used) > u128::from(its_dead) * u128::from(used)
            });
            if dead > 0 && is_worse {
                waste.worst = Some((number, dead, used));
            }
        }
        waste
    }

    /// Returns the dead bytes as a percentage of the live bytes.
    pub(crate) fn percent(&self) -> u64 {
        self.dead_bytes.saturating_mul(100).checked_div(self.live_bytes).unwrap_or(0)
    }

    /// Returns the segment to compact, if compaction is due.
    fn victim(&self, threshold: Threshold, pressure: DiskPressure) -> Option<Victim> {
        if let Some(segment) = self.empty {
            return Some(Victim { segment, next_offset: None });
        }
        let is_exceeded = self.percent() > threshold.percent && self.dead_bytes > threshold.bytes;
        let is_due = is_exceeded || buggify!(CompactEarly);
        let (segment, ..) = self.worst.filter(|&(_, dead, used)| match pressure {
            DiskPressure::None => is_due,
            DiskPressure::Low => is_due || dead > used / 4,
            DiskPressure::Full => is_due || dead > used / 64,
        })?;
        Some(Victim { segment, next_offset: Some(DATA_OFFSET) })
    }
}

/// Copies the live frames from `offset` on to the head of the log. Returns the offset at which to continue, and the
/// bytes submitted.
fn move_frames(
    core: &Core,
    segment: u64,
    offset: u64,
    max_bytes: u64,
) -> Result<(Option<u64>, u64), CompactError> {
    // Buffer the records so that their index lookups can be prefetched together, which is worth the copy.
    let mut found = Vec::new();
    let mut payloads = Vec::new();
    let Reclaim { expired_ms, expired_seq, .. } = *core.reclaim();
    let walked = core.log.walk(segment, offset, max_bytes, &mut |frame| {
        // Only records are copied here. The latest ceiling and notes are copied separately, and older ones are dead.
        if frame.kind == KIND_RECORD
            && let Ok(record) = decode_record_view(frame.payload)
        {
            let start = payloads.len();
            let is_stripped = frame.seq <= expired_seq
                && encode_stripped(&record, expired_ms, &mut payloads).is_some();
            if !is_stripped {
                payloads.extend_from_slice(frame.payload);
            }
            found.push((
                core.position(record.key),
                frame.place,
                start..payloads.len(),
                is_stripped,
            ));
        }
    })?;
    core.shards.prefetch(found.iter().map(|(position, ..)| position.token));
    let mut bytes = 0;
    for (position, place, payload, is_stripped) in found {
        let payload = &payloads[payload];
        let size = frame_bytes(payload.len() as u64);
        let submit =
            |tag| core.log.submit_with(KIND_RECORD, tag, |to| to.extend_from_slice(payload));
        match core.shards.move_record(position, place, is_stripped.then_some(size), submit) {
            Ok(true) => bytes += size,
            Ok(false) => {}
            // The log's queue is full. The next step resumes at this frame.
            Err(LogError::Busy { .. }) => return Ok((Some(place.offset), bytes)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok((walked.next_offset, bytes))
}

/// Appends the stripped form of a record to `out`. Returns `None` unless it has one and has expired by `at_ms`.
fn encode_stripped(view: &RecordView<'_>, at_ms: u64, out: &mut Vec<u8>) -> Option<()> {
    view.expiry_ms().filter(|ms| (1..=at_ms).contains(ms) && !view.version.is_dot())?;
    let value = view.value.map(|value| value.to_vec().into());
    let mut record = Record { version: view.version, expires_ms: view.expires_ms, value };
    record.strip_if_expired(at_ms);
    encode_record(&Key::new(view.key.to_vec()).ok()?, &record, out);
    Some(())
}

/// Returns the records that the index still locates in `segment` after the scan has copied all frames that it found.
fn left_behind(core: &Core, segment: u64) -> Vec<(Position, LogAddress, u64)> {
    if core.shards.account().usage.of(segment).live_bytes == 0 {
        return Vec::new();
    }
    let mut left = Vec::new();
    for number in 0..SHARDS {
        let part = core.shards.part(number);
        let named = part.index.range(..).filter(|entry| {
            planted!(TombstonesNotMoved, {
                if entry.is_tombstone() {
                    return false;
                }
            });
            entry.place().segment == segment && !entry.is_damaged()
        });
        left.extend(named.map(|entry| (entry.position(), entry.place(), entry.bytes())));
    }
    left
}

/// Copies records that the scan missed because an earlier frame is damaged, or skipped for a write that then failed.
/// Records that cannot be read by address are marked as damaged.
fn move_one_by_one(core: &Core, left: &[(Position, LogAddress, u64)]) -> Result<u64, CompactError> {
    let mut buf = Vec::new();
    let mut moved = 0;
    for &(position, place, bytes) in left {
        match core.log.read(place, len(bytes), &mut buf) {
            Ok((kind, payload)) => {
                let submit =
                    |tag| core.log.submit_with(kind, tag, |to| to.extend_from_slice(&buf[payload]));
                match core.shards.move_record(position, place, None, submit) {
                    Ok(needed) => moved += if needed { bytes } else { 0 },
                    Err(LogError::Busy { .. }) => return Ok(moved),
                    Err(error) => return Err(error.into()),
                }
            }
            Err(ReadError::Damaged | ReadError::Gone) => core.shards.mark_damaged(position, place),
            Err(ReadError::Io(error)) => return Err(error.into()),
        }
    }
    Ok(moved)
}
