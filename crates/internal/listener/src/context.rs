//! The state that a node's front ends share with each other and with its status pages.

use std::sync::Arc;

use quorate_config::{LiveAccess, MemoryPlan};

use crate::{events::Events, process::SharedProcess, timing::RequestTimes, traffic::Traffic};

/// The credentials of a node's clients, the memory for them, and the counters of their requests.
pub struct ClientContext {
    pub access: LiveAccess,
    pub memory: MemoryPlan,
    pub traffic: Arc<Traffic>,
    pub events: Arc<Events>,
    pub times: Arc<RequestTimes>,
    /// Whether the node serves clients over the network. An embedded one may not.
    pub are_served: bool,
    /// `None` if the node is alone in its process.
    pub process: Option<SharedProcess>,
}

impl ClientContext {
    pub fn new(
        access: LiveAccess,
        memory: MemoryPlan,
        are_served: bool,
        process: Option<SharedProcess>,
    ) -> Self {
        let (traffic, events, times) = Default::default();
        Self { access, memory, traffic, events, times, are_served, process }
    }
}
