use std::time::Duration;

use quorate_record::KeyError;

/// Why a call failed. The outcome is known except after [`Indeterminate`](Self::Indeterminate).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The write may have happened, or may still happen. Read the key before you write it again.
    #[error("the write may have happened: {detail}")]
    Indeterminate {
        /// What went wrong.
        detail: String,
        /// How many of the required replicas answered.
        acks: Option<Acks>,
    },
    /// The write succeeded, but these owners had not confirmed it before the timeout.
    #[error("the write is acknowledged, but not held by {}", lacking.join(", "))]
    Lacking {
        /// The ids of the owners, at least one.
        lacking: Vec<String>,
    },
    /// The write has not happened and will not happen.
    #[error("the write was rejected: {detail}")]
    Rejected {
        /// What went wrong.
        detail: String,
        /// How many of the required replicas answered.
        acks: Option<Acks>,
    },
    /// No node could be reached, or too few replicas answered a read. Nothing has changed.
    #[error("unavailable: {detail}")]
    Unavailable {
        /// What went wrong.
        detail: String,
        /// How many of the required replicas answered.
        acks: Option<Acks>,
    },
    /// There was no answer within the timeout. Nothing has changed.
    #[error("no answer within {after:?}")]
    TimedOut {
        /// The timeout of the call.
        after: Duration,
    },
    /// The value is longer than the cluster accepts.
    #[error("the value is too large: {detail}")]
    TooLarge {
        /// The node's description of the problem.
        detail: String,
        /// The greatest length of a value, if the node stated it.
        limit_bytes: Option<u64>,
    },
    /// The key is empty or too long.
    #[error(transparent)]
    BadKey(#[from] KeyError),
    /// The node refused the request. A retry will fail too.
    #[error("the node answered {status}: {detail}")]
    BadRequest {
        /// The status of its answer.
        status: u16,
        /// The node's description of the problem.
        detail: String,
    },
    /// The answer is not that of a Quorate node, or comes from a much newer one.
    #[error("not an answer of a Quorate node: {detail}")]
    BadAnswer {
        /// What is missing or wrong.
        detail: String,
    },
}

/// How many replicas answered, and how many had to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acks {
    /// The size of the quorum.
    pub needed: u64,
    /// The number of answers.
    pub acked: u64,
}

/// Why a text is not the address of a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The list of addresses is empty.
    #[error("a client needs the address of a node")]
    None,
    /// The text is not a host and a port, or its scheme does not agree with the TLS option.
    #[error(
        "{text:?} is not an address like 127.0.0.1:9001 or http://127.0.0.1:9001 (https:// with TLS)"
    )]
    Malformed {
        /// The text.
        text: String,
    },
}
