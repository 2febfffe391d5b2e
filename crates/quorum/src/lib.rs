// The README links these names to source files. In rustdoc, the first definition wins.
//! [`Quorum`]: Quorum
//! [`Put`]: Put
//! [`Get`]: Get
//! [`Swap`]: Swap
//!
#![doc = include_str!("../README.md")]

mod attempt;
mod doubts;
mod error;
mod get;
mod journal;
mod owners;
mod put;
mod quorum;
mod receipt;
mod results;
mod swap;
mod ticket;

pub use error::{GetError, Outcome, PutError};
pub use get::{Get, GetAction, GetEvent, ReadOptions, Repair};
pub use owners::Owners;
pub use put::{Failure, Put, PutAction, PutEvent, Round};
pub use quorum::{Quorum, QuorumError};
pub use receipt::{GetReceipt, Holder, PutReceipt};
pub use swap::{
    Condition, Goal, ReplicaRecord, Swap, SwapAction, SwapError, SwapEvent, SwapOutcome,
    SwapReceipt, SwapRecord,
};

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        attempt::{Attempt, AttemptAction, AttemptEvent, Observation, RunVerdict},
        doubts::Doubts,
        journal::{CommitOutcome, Journal},
        results::{ResultList, StoredResult, Verdict},
        ticket::{AtomicWrite, OperationId, Ticket, Tickets},
    };
}
