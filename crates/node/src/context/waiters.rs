//! The *continuations*: the state that a part leaves with a timer, a call or a store operation, and gets back with the event.
//!
//! A part with several continuations of a kind has its own enum, in the module of its name. Each enum is handled by one exhaustive
//! match, so a new variant does not compile until it has a handler:
//!
//! | kind | matches |
//! |---|---|
//! | [`Timer`] | `node/timers.rs`, `coordinator/dispatch.rs` |
//! | [`Waiter`] | `node/responses.rs`, `coordinator/dispatch.rs` |
//! | [`StoreWaiter`] | `node/completions.rs` |

mod admission;
mod cluster;
mod coordinator;
mod direct;
mod lists;
mod logs;
mod repair;
mod replica;
mod rounds;
mod transactions;
mod waiting;

use quorate_record::Timestamp;

pub(crate) use self::{
    admission::AdmissionTimer,
    cluster::{ClusterCall, ClusterStore, SavedFor},
    coordinator::CoordinatorTimer,
    direct::{DirectCall, DirectTimer},
    lists::ListsCall,
    logs::{LogsStore, LogsTimer},
    repair::{HintWaiter, Question, RepairCall, RepairStore},
    replica::{PromiseRequest, ReplicaStore},
    rounds::{RoundsCall, RoundsTimer},
    transactions::{TransactionsCall, TransactionsTimer},
    waiting::WaitingTimer,
};
use super::{routing::Origin, trees::Job};

/// The part that waits for a timer. Timers for the same instant fire in the order of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Direct(DirectTimer),
    Coordinator(CoordinatorTimer),
    Rounds(RoundsTimer),
    Transactions(TransactionsTimer),
    Admission(AdmissionTimer),
    Waiting(WaitingTimer),
    Logs(LogsTimer),
    DeltaBases,
    List(u64),
    Load(u64),
    Tree(Job),
    Call(u64),
    Disk,
}

/// The part that waits for the response to a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    Direct(DirectCall),
    Rounds(RoundsCall),
    Transactions(TransactionsCall),
    Repair(RepairCall),
    Cluster(ClusterCall),
    Lists(ListsCall),
    Promises,
    Wait { id: u64 },
    Log { stream: u64 },
    Tree { id: u64 },
    Relay,
    Nothing,
}

/// The part that waits for the result of a store operation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StoreWaiter {
    Replica(ReplicaStore),
    Repair(RepairStore),
    Cluster(ClusterStore),
    Logs(LogsStore),
    Ceiling {
        ceiling: Timestamp,
    },
    /// The list of the locked records and the journals with writes, or one of them.
    Sweep,
    /// The read at the start of a watch.
    Watch {
        id: u64,
    },
    /// A page of keys for a coordinator.
    Keys {
        origin: Origin,
    },
}

/// The kind of command that runs reads, writes or watches as its steps, and waits for their replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepWaiter {
    Poll,
    /// A write that waits for a read of its key, because space is short.
    HeldWrite,
    /// A request of a flush, a sweep or a fetch.
    Tree,
    /// The write that reports skipped deletes.
    SkippedDeletes,
    /// A line of blocking commands. Each of its steps has an id of its own.
    Line,
    /// A write of one key with an idempotency key. Its only step is a transaction.
    Idempotent(SingleWrite),
}

/// The kind of a write of one key, which decides the form of its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SingleWrite {
    Blind,
    Conditional,
    Update,
}

/// Lets a part pass its own enum where the `Context` takes the outer one.
macro_rules! convert {
    ($outer:ident: $($part:ident($inner:ident)),+) => {
        $(impl From<$inner> for $outer {
            fn from(inner: $inner) -> Self {
                Self::$part(inner)
            }
        })+
    };
}

convert! {
    Timer: Direct(DirectTimer), Coordinator(CoordinatorTimer), Rounds(RoundsTimer), Transactions(TransactionsTimer),
        Admission(AdmissionTimer), Waiting(WaitingTimer), Logs(LogsTimer)
}
convert! {
    Waiter: Direct(DirectCall), Rounds(RoundsCall), Transactions(TransactionsCall), Repair(RepairCall), Cluster(ClusterCall), Lists(ListsCall)
}
convert! {
    StoreWaiter: Replica(ReplicaStore), Repair(RepairStore), Cluster(ClusterStore), Logs(LogsStore)
}

/// The kind of work that waits for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// A usual phase of a read, a write or a round.
    Phase,
    /// Any other call of the coordinator that a client may depend on.
    Support,
    /// The coordinator's cleanup after its requests.
    Cleanup,
    /// A client's listing of keys.
    Listing,
    /// The work on the pages of a collection, for which clients may wait.
    Tree,
    /// The work of any other part.
    Other,
}

impl Waiter {
    const fn work(self) -> Work {
        match self {
            Self::Direct(call) => call.work(),
            Self::Rounds(call) => call.work(),
            Self::Transactions(call) => call.work(),
            Self::Tree { .. } => Work::Tree,
            Self::Lists(_) => Work::Listing,
            Self::Repair(_)
            | Self::Cluster(_)
            | Self::Promises
            | Self::Wait { .. }
            | Self::Log { .. }
            | Self::Relay
            | Self::Nothing => Work::Other,
        }
    }

    /// Whether the response concerns one client request, so that the other parts need not run after it.
    pub(crate) fn concerns_one_request(self) -> bool {
        matches!(self.work(), Work::Phase | Work::Tree)
    }

    /// Whether the call fails as soon as its peer is marked down, because the client's request can finish without that peer,
    /// or depends on it alone.
    /// Calls that may be needed for a quorum keep waiting: the peer may only be slow.
    pub(crate) fn fails_when_peer_is_down(self) -> bool {
        matches!(
            self,
            Self::Lists(_)
                | Self::Tree { .. }
                | Self::Direct(DirectCall::ReadRepair { .. })
                | Self::Rounds(RoundsCall::Forward { .. })
                | Self::Transactions(TransactionsCall::Delegation { .. })
        ) || self.is_watch()
    }

    /// Whether a client may depend on the call. It then waits if its peer has too many requests, whereas background work tries again later.
    pub(super) fn is_for_client(self) -> bool {
        matches!(self.work(), Work::Phase | Work::Support | Work::Listing | Work::Tree)
    }

    /// Whether the peer delays its response until something changes.
    pub(crate) fn is_watch(self) -> bool {
        matches!(self, Self::Wait { .. } | Self::Log { .. })
    }
}
