//! The events that `rounds` waits for.

use super::Work;

/// The purpose of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RoundsTimer {
    /// The timer of the swap with this id.
    Swap(u64),
    /// The deadline of the queued operation with this id.
    Operation(u64),
    /// Starts the next attempt of the paused operation with this id.
    InDoubt(u64),
    /// The deadline of the operation with this id, which waits for room in the window of its key.
    Held(u64),
    /// Takes back the forwarded operations whose coordinator is unresponsive.
    Forwards,
    /// Checks whether this node is cut off from the owners of its running rounds.
    CheckRounds,
    /// Gives up the promises that no further round has used.
    HeldPromises,
    /// Erases the stored replies that no retry needs.
    StoredReplies,
    /// Resumes the keys that have paused for a flush.
    FullRoots,
}

/// The receiver of the response to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundsCall {
    Promise { id: u64, phase: u32 },
    SwapWrite { id: u64, phase: u32 },
    OwnRecord { id: u64 },
    Forward { id: u64 },
    KeepResult { id: u64, phase: u32, member: u64 },
    Probe,
    Erasure { id: u64 },
}

impl RoundsCall {
    pub(super) const fn work(self) -> Work {
        match self {
            Self::Promise { .. }
            | Self::SwapWrite { .. }
            | Self::OwnRecord { .. }
            | Self::KeepResult { .. }
            | Self::Forward { .. } => Work::Phase,
            Self::Probe => Work::Support,
            Self::Erasure { .. } => Work::Cleanup,
        }
    }
}
