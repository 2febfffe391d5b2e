//! Measures how long the disk has left an operation unfinished.
//!
//! One operation of each queue is followed at a time, because tracking all would slow down every request. Its age is counted in
//! ticks of a timer, so that a pause of the process is not taken for a stall.

use std::{mem, time::Duration};

use crate::StoreOp;

/// After this time, a node may have used up the versions that it has reserved.
/// Reserving enough for [`HUNG_AFTER`] would not help an idle node, and every restart would have to wait that long.
const STALLED_AFTER: Duration = Duration::from_millis(500);
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// A disk counts as hung until it has not stalled for this long, so that readiness does not flap with each slow sync.
const RECOVERY: Duration = Duration::from_millis(1_500);
/// The time for a disk that has hung twice without a prompt write in between. It is probably only idle between its slow syncs.
const IDLE_RECOVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct DiskWatch {
    /// One for each [`Queue`].
    samples: [Sample; 3],
    /// The age of the oldest sample at the last tick.
    wait: Duration,
    /// The time that a hung disk still has to work without a stall; zero if it does not hang.
    recovery_left: Duration,
    /// How often it has begun to hang since its last prompt write.
    hangs_in_a_row: u8,
    is_ticking: bool,
    /// Whether the driver has found a fault, such as a failed log.
    pub(crate) has_fault: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    /// The id of the operation; 0 if there is none.
    id: u64,
    ticks: u32,
}

/// Operations that can hang independently of the others.
enum Queue {
    Records,
    Hints,
    Reads,
}

impl DiskWatch {
    pub(crate) const TICK: Duration = Duration::from_millis(250);

    /// Notes the start of an operation. Returns whether the caller must start the timer.
    #[inline]
    pub(crate) const fn started(&mut self, id: u64, op: &StoreOp) -> bool {
        let queue = match op {
            StoreOp::Write { .. }
            | StoreOp::Merge { .. }
            | StoreOp::WriteBack { .. }
            | StoreOp::Promise { .. }
            | StoreOp::ReserveClock { .. }
            | StoreOp::SaveNotes { .. } => Queue::Records,
            StoreOp::PersistHint { .. } => Queue::Hints,
            StoreOp::Get { .. } | StoreOp::ReadBatch(_) => Queue::Reads,
            _ => return false,
        };
        let sample = &mut self.samples[queue as usize];
        if sample.id == 0 {
            *sample = Sample { id, ticks: 0 };
        }
        !mem::replace(&mut self.is_ticking, true)
    }

    #[inline]
    pub(crate) fn completed(&mut self, id: u64) {
        let write = self.samples[Queue::Records as usize];
        if self.hangs_in_a_row > 0 && write.id == id && write.ticks <= 1 {
            self.hangs_in_a_row = 0;
            self.recovery_left = self.recovery_left.min(RECOVERY);
        }
        self.samples.iter_mut().filter(|it| it.id == id).for_each(|it| it.id = 0);
    }

    /// Returns whether the timer must fire again.
    pub(crate) fn tick(&mut self) -> bool {
        let open = self.samples.iter().filter(|it| it.id != 0);
        let oldest = open.map(|it| it.ticks).max();
        self.samples.iter_mut().for_each(|it| it.ticks = it.ticks.saturating_add(1));
        self.wait = Self::TICK * oldest.unwrap_or(0);
        let begins_to_hang = self.wait >= HUNG_AFTER && !self.hangs();
        self.hangs_in_a_row = self.hangs_in_a_row.saturating_add(begins_to_hang.into());
        self.recovery_left = match self.wait >= HUNG_AFTER || (self.hangs() && self.is_stalled()) {
            true if self.hangs_in_a_row > 1 => IDLE_RECOVERY,
            true => RECOVERY,
            false => self.recovery_left.saturating_sub(Self::TICK),
        };
        self.is_ticking = oldest.is_some() || self.hangs();
        self.is_ticking
    }

    /// The age of the oldest unfinished operation, rounded down to ticks.
    pub(crate) const fn wait(&self) -> Duration {
        self.wait
    }

    /// Whether requests should avoid this disk.
    pub(crate) fn is_stalled(&self) -> bool {
        self.wait >= STALLED_AFTER || self.has_fault
    }

    /// The stall that peers are told of; zero unless they should avoid this disk.
    pub(crate) fn reported_stall(&self) -> Duration {
        if self.is_stalled() { self.wait.max(STALLED_AFTER) } else { Duration::ZERO }
    }

    /// Whether operators and load balancers should know.
    pub(crate) const fn hangs(&self) -> bool {
        !self.recovery_left.is_zero()
    }
}
