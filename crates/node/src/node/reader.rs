//! Who gets the record of a store read, so that a driver can bound the memory of large values.

use super::Node;
use crate::{
    context::{
        routing::Origin,
        waiters::{ReplicaStore, StoreWaiter},
    },
    coordinator::fast::is_fast,
};

/// The receiver of a record that the store reads for a client's request.
///
/// The request tolerates [`Refusal::Overloaded`](crate::Refusal::Overloaded) in place of the record: it asks another
/// replica, or fails.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// This node as the coordinator. It keeps the value until the request ends.
    Coordinator,
    /// A peer. The value is dropped as soon as the response is queued.
    Peer {
        /// The connection over which the response is sent.
        via: u64,
    },
}

impl Node {
    /// The receiver of the pending [`StoreOp::Get`](crate::StoreOp::Get) or
    /// [`StoreOp::FindHint`](crate::StoreOp::FindHint) with this id. `None` if the node only inspects the record
    /// and drops it at once.
    #[must_use]
    pub fn reader_of(&self, id: u64) -> Option<Reader> {
        if is_fast(id) {
            return Some(Reader::Coordinator);
        }
        let StoreWaiter::Replica(waiter) = self.environment.routing.store_waiter(id)? else {
            return None;
        };
        match waiter {
            ReplicaStore::Get { origin, .. } | ReplicaStore::Response(origin) => match *origin {
                Origin::Own { .. } => Some(Reader::Coordinator),
                Origin::Peer { via, .. } => Some(Reader::Peer { via }),
                Origin::Outside { .. } => None,
            },
            // The response to a peer's conditional write may not need the value, so its size decides nothing.
            ReplicaStore::Condition { request } | ReplicaStore::Promised { request } => {
                matches!(request.origin, Origin::Own { .. }).then_some(Reader::Coordinator)
            }
            _ => None,
        }
    }
}
