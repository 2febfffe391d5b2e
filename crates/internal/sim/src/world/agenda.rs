//! The queue of future events.

use bytes::Bytes;
use quorate_local::DiskRead;
use quorate_node::{EvaluationJob, StoreOp, StoreResult};

use super::commands::Submission;
use crate::{network::Way, process::Which};

/// A scheduled event. Events with the same time keep the order in which they were scheduled.
pub(super) struct Planned {
    pub(super) at_us: u64,
    pub(super) number: u64,
    pub(super) what: Happening,
}

/// An event.
pub(super) enum Happening {
    Command { node: usize, submission: Box<Submission> },
    Cancel { node: usize, request: u64 },
    Abandon { node: usize, request: u64 },
    AttemptStarted { node: usize, request: u64 },
    EndWait { node: usize, request: u64 },
    Arrive { connection: u64, way: Way, frame: Bytes, corrupted: bool, replayed: bool },
    Wake { node: usize, life: u64 },
    Turn { node: usize, life: u64, which: Which },
    Scan { node: usize, life: u64, id: u64, op: Box<StoreOp> },
    Stored { node: usize, life: u64, id: u64, result: Box<StoreResult> },
    RunRead { node: usize, life: u64, id: u64, read: Box<DiskRead> },
    FinishRead { node: usize, life: u64, id: u64, read: Box<DiskRead>, result: Box<StoreResult> },
    Evaluate { node: usize, life: u64, job: Box<EvaluationJob> },
    ReplyRead { node: usize, life: u64, request: u64 },
    Dial { from: usize, life: u64, to: usize },
    Broken { connection: u64 },
}

impl PartialEq for Planned {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Planned {}

impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Planned {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at_us, self.number).cmp(&(other.at_us, other.number))
    }
}
