//! Several nodes in one process (decision 68). The runtime hands commands over between them, and this module moves connections.

mod placement;
mod socket;
mod task;
mod threads;

use std::sync::Arc;

use quorate_record::NodeId;
use quorate_runtime::internal::ProcessMember;

pub(crate) use self::{placement::Placement, socket::MovableSocket, threads::Threads};

/// One node's connection to the other nodes of its process.
#[derive(Clone)]
pub struct SharedProcess {
    pub(crate) member: ProcessMember,
    pub(crate) http: Threads<crate::http::Service>,
    #[cfg(feature = "redis")]
    pub(crate) redis: Threads<crate::redis::Service>,
    #[cfg(feature = "redis")]
    pub(crate) redis_pool: Arc<std::sync::OnceLock<crate::redis::ConnectionPool>>,
}

impl SharedProcess {
    /// Returns one for each of the nodes, in order. Each node must run on a single thread.
    #[must_use]
    pub fn for_nodes(ids: &[NodeId]) -> Vec<Self> {
        let http = Arc::default();
        #[cfg(feature = "redis")]
        let (redis, redis_pool) = (Arc::default(), Arc::default());
        let of_member = |member: ProcessMember| Self {
            http: Threads::new(&member, &http),
            #[cfg(feature = "redis")]
            redis: Threads::new(&member, &redis),
            #[cfg(feature = "redis")]
            redis_pool: Arc::clone(&redis_pool),
            member,
        };
        ProcessMember::for_nodes(ids).into_iter().map(of_member).collect()
    }

    /// The number of connections that have been assigned to this node's thread.
    pub(crate) fn spread_connections(&self) -> usize {
        let counts = [
            self.http.own_connections(),
            #[cfg(feature = "redis")]
            self.redis.own_connections(),
        ];
        counts.iter().sum()
    }
}
