// The README links these names to source files. In rustdoc, the first definition wins.
//! [`Node`]: Node
//! [`NodeConfig`]: NodeConfig
//! [`Input`]: Input
//! [`Output`]: Output
//! [`Command`]: Command
//! [`Reply`]: Reply
//! [`StoreOp`]: StoreOp
//!
#![doc = include_str!("../README.md")]

mod admission;
mod api;
mod cluster;
mod context;
mod coordinator;
mod direct;
mod jobs;
mod lists;
mod logs;
mod node;
mod pubsub;
mod repair;
mod replica;
mod request;
mod rounds;
#[cfg(test)]
mod testing;
mod timing;
mod transactions;
mod trees;
mod waiting;

pub use admission::rules::RequestRules;
pub use api::{
    cluster_id::ClusterId,
    counters::{Counters, PendingWriteStatus, RoundCounters},
    facts::{Claim, Facts, Instance, Process, Verdict},
    level::{Level, Levels, UpgradeError},
    lists::{KeyList, KeyListEntry, ListRequest, MAX_LISTED},
    node_options::NodeOptions,
    notes::{Notes, NotesError},
    operation::{Forward, KeyAction, KeyOperation, OperationOutcome, OperationResult},
    outcome::{PutOutcome, Refusal},
    peer::{
        MAX_BATCH_BYTES, MAX_BUCKETS, MAX_CELLS, MAX_GROUPS, MAX_ITEMS, MAX_SPANS, PeerMessage,
        PeerRequest, PeerResponse, Standing, WireFormat,
    },
    promises::{OpenPromise, PromiseTable},
    siblings::{SiblingCounts, SiblingOverflow, SiblingWrite},
    store::{StoreOp, StoreResult},
    trace::TraceId,
    usage::{Activity, Fullness, NoSpace, Shortage, Usage},
    watch::{ChangeBatch, KeyChange, LogChanges, LogCursor, LogPage, LogRead, LogStart},
    watch_position::WatchPosition,
    *,
};
pub use cluster::{incarnation::RecoveryStatus, layout::LayoutStatus};
pub use context::{
    clock::ClockStatus,
    ids::{IdHasher, IdMap},
    quorums::Resize,
    ranges::OwnedRange,
};
pub use jobs::{Evaluated, EvaluationJob};
pub use node::{Node, NotReady, PeerStatus, Reader};
pub use quorate_antientropy::{Cell, GroupSketch, Overview, Sketch, Symbol};
pub use quorate_quorum::Condition;
pub use repair::{anti_entropy::Comparison, purge::HorizonStatus};
pub use request::Operation;

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use quorate_redis::TokenId;

    pub use crate::{
        api::{
            absent_deletes::{Archival, SKIPPED_DELETES_KEY},
            delegation::{
                Body as TransactionBody, CommitProposal, Delegation, DelegationEnd,
                DelegationOutcome, TransactionResult,
            },
            facts::{EraReport, HealthReport},
            history::{
                BACKUP_LOG_HOLD, HistoryCursor, HistoryRecords, HistoryRequest, HistoryResponse,
                HistoryStart, LogHold, LogStatus, MAX_LOG_HOLD, MemberRole, Members, OpenWork,
                RecordPage, RecordsRequest, put_history_record,
            },
            idempotency::{
                DEFAULT_IDEMPOTENCY_TTL, IDEMPOTENCY_OPTION, IDEMPOTENCY_TTLS, IdempotencyKey,
                IdempotentCommand, MARKER_PREFIX, is_marker,
            },
            memory::{Buffer, BufferChange, NodeMemory, Pressure, Sender, token_id},
            operation::{AttemptResult, KeepResult},
            oversized::{OversizedTransaction, OversizedTransactions},
            peer::{Prepare, PutDelta, ScriptChange},
            permits::{Denied, Holder, Holdings, Lane, Permits, Quota, Waiter},
            pubsub::{
                Delivery, MAX_SUBSCRIBER_STALL, RelayAck, RelayBatch, RelayEvent,
                SUBSCRIBER_PROGRESS_BYTES,
            },
            read_batch::{
                Lookup, LookupResult, LookupResults, MAX_BATCHED_READS, MAX_BATCHED_RECORD_BYTES,
                Wanted,
            },
            roots::{RootRead, TreeSettings, is_part_of_tree, may_be_root, root_of, root_value},
            staging::{Append, STAGING_PREFIX, STAGING_TTL, staging_key},
            step::{
                JournalState, LockedWrite, Step, StepResult, decode_journal, encode_journal,
                journal_of,
            },
            tree_keys::{HOLD_TTL, Home, TREE_PREFIX, TreeKey, serves_trees},
        },
        cluster::{founding::FOUNDER_REDIAL, shared_scripts::SharedScripts},
        context::memory::RecordSizes,
        node::ReadyFor,
        repair::purge::PurgeDelay,
    };
}
