#![doc = include_str!("../README.md")]

mod admission;
mod anti_entropy;
mod api;
mod by_node;
mod clock;
mod cluster_id;
mod compat;
mod context;
mod coordinator;
mod counters;
mod evaluation;
mod fast;
mod founding;
mod handoff;
mod ids;
mod incarnation;
mod inspection;
mod instances;
mod issuer;
mod layout;
mod level;
mod lists;
mod node;
mod notes;
mod operation;
mod options;
mod outcome;
mod peer;
mod promises;
mod purge;
mod quorums;
mod ranges;
mod reachability;
mod redis;
mod repair;
mod replica;
mod request;
mod routing;
mod store;
#[cfg(test)]
mod testing;
mod trace;
mod usage;
mod waits;
mod watch;

pub use anti_entropy::Comparison;
pub use api::*;
pub use clock::ClockStatus;
pub use cluster_id::ClusterId;
pub use compat::*;
pub use counters::{Counters, RoundCounters};
pub use evaluation::{Evaluated, EvaluationJob};
pub use ids::{IdHasher, IdMap};
#[expect(deprecated, reason = "the former name is exported too")]
pub use incarnation::Recovery;
pub use incarnation::RecoveryStatus;
pub use instances::{Claim, Facts, Instance, Process, Verdict};
pub use issuer::{SiblingCounts, SiblingOverflow, SiblingWrite};
pub use layout::LayoutStatus;
pub use level::{Level, Levels, UpgradeError};
pub use lists::{KeyList, KeyListEntry, ListRequest, MAX_LISTED};
pub use node::{Node, NotReady, PeerStatus, Reader};
pub use notes::{Notes, NotesError};
pub use operation::{Forward, KeyAction, KeyOperation, OperationOutcome, OperationResult};
pub use options::NodeOptions;
pub use outcome::{PutOutcome, Refusal};
pub use peer::{
    MAX_BATCH_BYTES, MAX_BUCKETS, MAX_CELLS, MAX_GROUPS, MAX_ITEMS, MAX_SPANS, PeerMessage,
    PeerRequest, PeerResponse, Standing, WireFormat,
};
pub use promises::{OpenPromise, PromiseTable};
pub use purge::HorizonStatus;
pub use quorate_antientropy::{Cell, GroupSketch, Overview, Sketch, Symbol};
pub use quorate_quorum::Condition;
pub use quorums::Resize;
pub use ranges::OwnedRange;
pub use redis::RedisCall;
pub use request::{Operation, RequestRules};
pub use store::{StoreOp, StoreResult};
pub use trace::TraceId;
pub use usage::{Activity, Usage};
pub use watch::{
    ChangeBatch, KeyChange, LogChanges, LogCursor, LogPage, LogRead, LogStart, WatchPosition,
};

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{founding::FOUNDER_REDIAL, node::ReadyFor};
}
