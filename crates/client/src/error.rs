use std::time::Duration;

use quorate_record::KeyError;

/// The reason why a call failed. Only [`Indeterminate`](Self::Indeterminate) leaves it unknown
/// whether a write took effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The write may have taken effect, or may still do so. Read the key before writing it again.
    #[error("the write may have happened: {detail}")]
    Indeterminate {
        /// A description of the failure.
        detail: String,
        /// The number of acknowledgements that the write received and needed, or `None` if the node
        /// did not report them.
        acks: Option<Acks>,
    },
    /// The write succeeded, but it asked to [wait for all
    /// owners](crate::PutOptions::wait_for_owners) and some did not confirm it before the timeout.
    #[error("the write is acknowledged, but not held by {}", lacking.join(", "))]
    Lacking {
        /// The ids of the owners that did not confirm the write. Never empty.
        lacking: Vec<String>,
    },
    /// The write has not taken effect and never will.
    #[error("the write was rejected: {detail}")]
    Rejected {
        /// A description of the failure.
        detail: String,
        /// The number of acknowledgements that the write received and needed, or `None` if the node
        /// did not report them.
        acks: Option<Acks>,
    },
    /// No node could be reached, or too few replicas responded to a read. No data was changed.
    #[error("unavailable: {detail}")]
    Unavailable {
        /// A description of the failure.
        detail: String,
        /// The number of responses that the read received and needed, or `None` if the node did not
        /// report them.
        acks: Option<Acks>,
    },
    /// No response arrived within the timeout. No data was changed: a write that times out after it
    /// was sent is reported as [`Indeterminate`](Self::Indeterminate).
    #[error("no answer within {after:?}")]
    TimedOut {
        /// The timeout of the call.
        after: Duration,
    },
    /// The value exceeds the cluster's size limit.
    #[error("the value is too large: {detail}")]
    TooLarge {
        /// The node's description of the problem.
        detail: String,
        /// The maximum size of a value in bytes, if the node reported it.
        limit_bytes: Option<u64>,
    },
    /// The key is empty or too long.
    #[error(transparent)]
    BadKey(#[from] KeyError),
    /// The node rejected the request as invalid, unauthorized or unsupported. Retrying it will not
    /// help.
    #[error("the node answered {status}: {detail}")]
    BadRequest {
        /// The HTTP status code of the response.
        status: u16,
        /// The node's description of the problem.
        detail: String,
    },
    /// The response could not be understood. The server is not a Quorate node, or it runs a much
    /// newer version.
    #[error("not a valid Quorate response: {detail}")]
    BadAnswer {
        /// A description of what is missing or malformed.
        detail: String,
    },
}

/// How many replicas responded to a failed request, and how many were required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acks {
    /// The size of the quorum.
    pub needed: u64,
    /// The number of replicas that responded.
    pub acked: u64,
}

/// The error for an invalid node address or an empty address list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The list of addresses is empty.
    #[error("a client needs the address of a node")]
    None,
    /// An address is not of the form `host:port`, or its scheme does not match the TLS option.
    #[error(
        "{text:?} is not an address like 127.0.0.1:9001 or http://127.0.0.1:9001 (https:// with TLS)"
    )]
    Malformed {
        /// The invalid address.
        text: String,
    },
}
