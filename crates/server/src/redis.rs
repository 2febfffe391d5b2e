//! The Redis protocol listener. It moves bytes between sockets and `quorate-redis`, and executes commands on the node.

mod census;
mod client;
mod connection;
mod connection_limit;
mod cursors;
mod input;
mod keyspace;
mod listener;
mod output;
mod pubsub;
mod random_key;
mod registry;
mod rename;
mod scripts;
mod slots;
mod slow_log;
mod statistics;
mod stop;
mod store;

use std::{
    num::NonZeroU16,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use prometheus_client::metrics::counter::Counter;
use quorate_record::NodeId;
use quorate_redis::{CommandSpec, Family, Reply, internal::ScriptHistory};
use quorate_runtime::{Budget, Handle, now};
use quorate_transport::Tls;

use self::{
    census::Census, connection_limit::ConnectionLimit, cursors::Cursors, registry::Registry,
    scripts::ScriptCache, slow_log::SlowLog, statistics::Statistics, store::Store,
};
pub(crate) use self::{connection_limit::ConnectionPool, listener::serve};
use crate::{
    LiveAccess,
    admin::{CommandLabels, Environment, Events, RedisStatus, traffic::Traffic},
    config::ClusterConfig,
    http::{HttpLimits, HttpSettings},
    memory::MemoryLimit,
    process::Threads,
};

/// The memory for the watched keys of all connections, unless the node has little.
const WATCH_MEMORY_BYTES: usize = 128 << 20;

const OUTCOMES: [&str; 4] = ["ok", "error", "unavailable", "indeterminate"];

/// The state that all connections share.
pub(crate) struct Service {
    store: Store,
    scripts: Arc<ScriptCache>,
    script_history: Arc<ScriptHistory>,
    access: LiveAccess,
    tls: Option<Tls>,
    limits: HttpLimits,
    /// The default timeout of a request.
    timeout: Duration,
    /// How long an incoming request may wait for buffer memory before it is rejected.
    max_memory_wait: Duration,
    pipeline_slots: slots::SharedSlots,
    /// Clients keep watched keys for as long as they like, so those are outside the ledger, where requests would wait for them.
    watch_memory: Arc<Budget>,
    connection_limit: ConnectionLimit,
    memory_limit: MemoryLimit,
    nodes_per_process: NonZeroU16,
    /// `None` if the node is alone in its process.
    threads: Option<Threads<Self>>,
    statistics: Statistics,
    census: Census,
    cursors: Cursors,
    registry: Registry,
    slow_log: Mutex<SlowLog>,
    traffic: Arc<Traffic>,
    events: Arc<Events>,
    status: Arc<RedisStatus>,
    /// The counters of each family, in the order of [`OUTCOMES`]. `None` stands for unknown commands.
    counters: Vec<(Option<Family>, [Counter; 4])>,
    node: NodeId,
    started: Instant,
    orders_pipelines: bool,
    allows_flush: bool,
    allows_scripts: bool,
    splits_transactions: bool,
}

impl Service {
    /// The listener has the certificates, timeouts and connection limit of the HTTP listener.
    pub(crate) fn new(
        handle: Handle,
        config: &ClusterConfig,
        http: &HttpSettings,
        environment: &Environment,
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
        let memory_limit = MemoryLimit::of(config);
        let store = Store::new(handle, Arc::clone(&environment.times));
        Self {
            node: store.handle.inspect(|node| node.writer().node),
            scripts: ScriptCache::new(store.clone()),
            script_history: Arc::default(),
            store,
            access: environment.access.clone(),
            tls: http.tls.clone(),
            limits: http.limits.clone(),
            timeout: config.timeout,
            max_memory_wait: config.timeout * 3 / 4,
            pipeline_slots: slots::SharedSlots::new(memory_limit),
            connection_limit: ConnectionLimit::new(
                http.max_connections,
                config,
                environment.process.as_ref(),
            ),
            watch_memory: Arc::new(Budget::new(memory_limit.buffer(WATCH_MEMORY_BYTES, 1))),
            memory_limit,
            nodes_per_process: config.nodes_per_process,
            threads: environment.process.as_ref().map(|it| it.redis.clone()),
            statistics: Statistics::new(),
            census: Census::default(),
            cursors: Cursors::default(),
            registry: Registry::default(),
            slow_log: Mutex::default(),
            traffic: Arc::clone(&environment.traffic),
            events: Arc::clone(&environment.events),
            counters: counters.collect(),
            status,
            started: now().instant,
            orders_pipelines: config.redis_ordered_pipelines,
            allows_flush: config.redis_allow_flush,
            allows_scripts: config.redis_allow_scripts,
            splits_transactions: config.redis_split_transactions,
        }
    }

    fn count(&self, family: Option<Family>, reply: &Reply) {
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
