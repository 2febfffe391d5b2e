//! The errors of reads and writes.

/// Why a write failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PutError {
    /// Too few replicas acknowledged the write before the deadline.
    #[error("{}", timed_out(*needed, *acked))]
    TimedOut {
        /// The required number of acks.
        needed: usize,
        /// The number of acks received.
        acked: usize,
        /// Whether the write may still take effect.
        outcome: Outcome,
    },
    /// So many nodes failed that the write quorum cannot be reached.
    #[error("{}", too_few_replicas(*needed, *acked))]
    TooFewReplicas {
        /// The required number of acks.
        needed: usize,
        /// The number of acks received.
        acked: usize,
        /// Whether the write may still take effect.
        outcome: Outcome,
    },
    /// The coordinator cannot issue the version that the write needs. Usually the replicas hold one that is too far in the future.
    #[error(
        "the coordinator cannot issue a newer version; {acked} of {needed} replicas acknowledged"
    )]
    ClockTooFar {
        /// The required number of acks.
        needed: usize,
        /// The number of acks received.
        acked: usize,
        /// Whether the write may still take effect.
        outcome: Outcome,
    },
}

fn timed_out(needed: usize, acked: usize) -> String {
    if acked < needed {
        format!("{acked} of {needed} replicas acknowledged in time")
    } else {
        "enough replicas are up, but the request did not finish in time".into()
    }
}

fn too_few_replicas(needed: usize, acked: usize) -> String {
    if acked < needed {
        format!("{acked} of {needed} replicas acknowledged, and too few others can be reached")
    } else {
        "the replicas responded, but the result was lost with an earlier attempt".into()
    }
}

impl PutError {
    /// Whether the write may still take effect despite the error.
    #[must_use]
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::TimedOut { outcome, .. }
            | Self::TooFewReplicas { outcome, .. }
            | Self::ClockTooFar { outcome, .. } => *outcome,
        }
    }

    /// Returns this error with another outcome, for a caller that knows more about the write.
    #[must_use]
    pub const fn with_outcome(mut self, new: Outcome) -> Self {
        let (Self::TimedOut { outcome, .. }
        | Self::TooFewReplicas { outcome, .. }
        | Self::ClockTooFar { outcome, .. }) = &mut self;
        *outcome = new;
        self
    }
}

/// Whether a failed write may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The write will never take effect: no node has stored the record or will store it, even as a
    /// hint.
    Rejected,
    /// The record may be stored on some nodes. Later reads may or may not return it.
    Indeterminate,
}

/// Why a read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// Too few replicas responded before the deadline.
    #[error("{answered} of {needed} replicas answered in time")]
    TimedOut {
        /// The required number of responses.
        needed: usize,
        /// The number of responses that counted toward the quorum. During blocking read repair,
        /// this is the number of nodes known to hold the value that was read.
        answered: usize,
    },
    /// So many nodes failed that the read quorum cannot be reached.
    #[error("{answered} of {needed} replicas answered, and too few others can be reached")]
    TooFewReplicas {
        /// The required number of responses.
        needed: usize,
        /// The number of responses that counted toward the quorum. During blocking read repair,
        /// this is the number of nodes known to hold the value that was read.
        answered: usize,
    },
}
