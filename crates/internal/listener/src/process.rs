//! Several nodes in one process (`docs/design/hosts.md`). The runtime hands commands over between them, and this module moves connections.
//!
//! A connection moves if it keeps using the keys of other nodes. Those of peers, probes and clients that route to owners never move.
//! A moved connection still gets the status pages of the node whose port it addressed, and counts toward that node's `max_connections`.

mod loads;
mod placement;
mod socket;
mod task;
mod threads;

use std::{
    any::{Any, TypeId},
    sync::{Arc, Mutex, PoisonError},
};

use quorate_record::NodeId;
use quorate_runtime::internal::ProcessMember;

use self::threads::Offers;
pub use self::{
    placement::Placement,
    socket::MovableSocket,
    threads::{Threads, serve_moved},
};

/// One node's connection to the other nodes of its process.
#[derive(Clone)]
pub struct SharedProcess {
    pub member: ProcessMember,
    offers: Arc<Offers>,
    values: Arc<Mutex<Vec<Box<dyn Any + Send>>>>,
}

impl SharedProcess {
    /// Returns one for each of the nodes, in order. Each node must run on a single thread.
    #[must_use]
    pub fn for_nodes(ids: &[NodeId]) -> Vec<Self> {
        let (offers, values) = Default::default();
        let of_member =
            |member| Self { member, offers: Arc::clone(&offers), values: Arc::clone(&values) };
        ProcessMember::for_nodes(ids).into_iter().map(of_member).collect()
    }

    /// The threads that serve the connections of the service `S`.
    pub fn threads<S: Any>(&self) -> Threads {
        Threads {
            member: self.member.clone(),
            offers: Arc::clone(&self.offers),
            service: TypeId::of::<S>(),
        }
    }

    /// Returns the process's only value of type `T`. The first node to ask creates it.
    pub fn shared<T: Any + Clone + Send>(&self, create: impl FnOnce() -> T) -> T {
        let mut values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        values.iter().find_map(|it| it.downcast_ref().cloned()).unwrap_or_else(|| {
            let value = create();
            values.push(Box::new(value.clone()));
            value
        })
    }

    /// The number of connections that have been assigned to this node's thread.
    pub fn spread_connections(&self) -> usize {
        self.offers.connections_of(self.member.index())
    }
}
