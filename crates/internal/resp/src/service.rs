//! The state that the connections of a node share.

use std::{
    num::NonZeroU16,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use prometheus_client::metrics::counter::Counter;
use quorate_config::{ClusterConfig, LiveAccess, MemoryPlan};
use quorate_listener::{
    ClientContext, CommandLabels, Events, Limit, ListenerSettings, RedisStatus, Threads, Traffic,
};
use quorate_node::internal::Quota;
use quorate_record::NodeId;
use quorate_redis::{CommandSpec, Family, Reply, ScriptHistory};
use quorate_runtime::{Handle, now};

use crate::{
    availability::Availability, census::Census, connection_limit::ConnectionLimit,
    cursors::Cursors, registry::Registry, scripts::ScriptCache, slots::PipelineLimits,
    slow_log::SlowLog, statistics::Statistics, store::Store,
};

const OUTCOMES: [&str; 4] = ["ok", "error", "unavailable", "indeterminate"];

/// The state that all connections share.
pub struct Service {
    pub(crate) store: Store,
    pub(crate) scripts: Arc<ScriptCache>,
    pub(crate) script_history: Arc<ScriptHistory>,
    pub(crate) access: LiveAccess,
    pub(crate) limits: ListenerSettings,
    /// The default timeout of a request.
    pub(crate) timeout: Duration,
    /// How long an incoming request may wait for buffer memory before it is rejected.
    pub(crate) max_memory_wait: Duration,
    pub(crate) pipeline_slots: PipelineLimits,
    /// Clients keep watched keys for as long as they like, so those are outside the ledger, where requests would wait for them.
    pub(crate) watch_memory: Limit,
    pub(crate) connection_limit: ConnectionLimit,
    pub(crate) memory: MemoryPlan,
    pub(crate) nodes_per_process: NonZeroU16,
    /// `None` if the node is alone in its process.
    pub(crate) threads: Option<Threads>,
    pub(crate) statistics: Statistics,
    pub(crate) census: Census,
    pub(crate) cursors: Cursors,
    pub(crate) registry: Registry,
    pub(crate) slow_log: Mutex<SlowLog>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) events: Arc<Events>,
    pub(crate) status: Arc<RedisStatus>,
    /// The counters of each family, in the order of [`OUTCOMES`]. `None` stands for unknown commands.
    pub(crate) counters: Vec<(Option<Family>, [Counter; 4])>,
    pub(crate) node: NodeId,
    pub(crate) started: Instant,
    pub(crate) availability: Mutex<Availability>,
    pub(crate) orders_pipelines: bool,
    pub(crate) allows_flush: bool,
    pub(crate) allows_scripts: bool,
}

impl Service {
    pub fn new(
        handle: Handle,
        config: &ClusterConfig,
        limits: ListenerSettings,
        clients: &ClientContext,
        status: Arc<RedisStatus>,
    ) -> Self {
        let mut families: Vec<_> = CommandSpec::all().iter().map(|it| Some(it.family())).collect();
        families.dedup();
        let counters = families.into_iter().chain([None]).map(|of| {
            let family = of.map_or("unknown", Family::name);
            let counter =
                |outcome| status.commands.get_or_create_owned(&CommandLabels { family, outcome });
            (of, OUTCOMES.map(counter))
        });
        let memory = &clients.memory;
        let store = Store::new(handle, Arc::clone(&clients.times));
        Self {
            node: store.handle.inspect(|node| node.writer().node),
            scripts: ScriptCache::new(store.clone(), memory.script_copy_bytes),
            script_history: Arc::default(),
            store,
            access: clients.access.clone(),
            timeout: config.timeout,
            max_memory_wait: config.timeout * 3 / 4,
            pipeline_slots: PipelineLimits::new(memory),
            connection_limit: ConnectionLimit::new(
                limits.max_connections,
                config,
                clients.process.as_ref(),
            ),
            watch_memory: Limit::new(Quota::within(memory.watched_key_bytes)),
            memory: memory.clone(),
            nodes_per_process: config.nodes_per_process,
            threads: clients.process.as_ref().map(|it| it.threads::<Self>()),
            statistics: Statistics::new(),
            census: Census::default(),
            cursors: Cursors::default(),
            registry: Registry::default(),
            slow_log: Mutex::default(),
            traffic: Arc::clone(&clients.traffic),
            events: Arc::clone(&clients.events),
            counters: counters.collect(),
            status,
            limits,
            started: now().instant,
            availability: Mutex::default(),
            orders_pipelines: config.redis_ordered_pipelines,
            allows_flush: config.redis_allow_flush,
            allows_scripts: config.redis_allow_scripts,
        }
    }

    pub(crate) fn count(&self, family: Option<Family>, reply: &Reply) {
        let outcome = match reply {
            Reply::Error(_) if reply.has_code("INDETERMINATE") => 3,
            Reply::Error(_) if reply.is_retryable() => 2,
            Reply::Error(_) => 1,
            _ => 0,
        };
        if let Some((_, counters)) = self.counters.iter().find(|(of, _)| *of == family) {
            counters[outcome].inc();
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
