//! Starts a node from its configuration, serves it, and stops it.

use std::{
    io,
    net::SocketAddr,
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use futures_util::{FutureExt, future::BoxFuture};
use quorate_admin::{EmptyStart, Environment, LastBackup, ServedNode};
use quorate_config::{
    ClusterConfig, ConfigErrors, LiveAccess, MemoryPlan, ReadRepair, RequiredAuth, SyncPolicy,
    ValueError, founding_layout, plan_memory, ring_without_groups,
};
use quorate_http::{ConnectionSources, HttpLimits, HttpSettings, serve_node};
use quorate_layout::Layout;
use quorate_listener::{Bound, ClientContext, ListenError};
use quorate_local::{LocalOptions, StartConfig, awaits_migration};
use quorate_node::{NodeOptions, RequestSettings};
use quorate_quorum::{Quorum, Repair};
use quorate_record::NodeId;
use quorate_runtime::{Handle, Runtime, RuntimeConfig, now, this_process};
use quorate_storage::{RealFs, SyncPolicy as LogSync};
use quorate_transport::{Acceptor, Address, StreamOptions, Tls, Trust};
use tokio::sync::mpsc;

use crate::{
    ServeConfig, discovery::Discovery, embed::Running, old_members, open_files::FileBudget,
    own_addresses,
};

/// Why a node failed to start or to shut down cleanly.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration has no such node.
    #[error("the configuration has no node {0}")]
    UnknownNode(NodeId),
    /// The configuration is unsafe: the node would listen on a non-loopback address without a
    /// secret or without client tokens, or would not require authentication where the rest of its cluster does.
    #[error(transparent)]
    Exposed(#[from] ValueError),
    /// The TLS certificates are missing or invalid.
    #[error(transparent)]
    Certificates(#[from] ConfigErrors),
    /// The configured nodes do not form a valid ring.
    #[error("the configured nodes do not form a valid ring")]
    Ring(#[from] quorate_ring::RingError),
    /// The data directory is locked by another process, belongs to another node or cluster, or
    /// cannot be read.
    #[error("cannot use the data folder {dir}")]
    Data {
        /// The path of the directory.
        dir: PathBuf,
        /// The underlying error.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The data directory is one of release 0.1, and these members still run that release. Nothing has been changed.
    #[error(
        "Quorate 0.1 still runs on {}. This upgrade is not a rolling one: stop all nodes, and then start them with the new binary \
         (docs/upgrade.md). The data directory is unchanged, so you can also start the old binary again",
        .0.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
    )]
    OldMembers(Vec<NodeId>),
    /// The node cannot bind a listening address.
    #[error(
        "cannot listen on {addr}; if another process uses it, stop that or choose another port"
    )]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// The error from the operating system.
        #[source]
        source: io::Error,
    },
    /// The runtime could not be started.
    #[error("cannot start the runtime")]
    Runtime(#[source] io::Error),
}

fn cannot_listen(ListenError { addr, source }: ListenError) -> ServeError {
    ServeError::Listen { addr, source }
}

/// The reason why [`run`] returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The `shutdown` future completed.
    Stopped,
    /// The node has lost recent writes that its peers know it once had, for example because its
    /// data directory was replaced with an old copy. The string describes the evidence.
    ///
    /// Run the node again. It then starts with a new incarnation number, and does not count toward
    /// quorums until it has been rebuilt from its peers.
    ToBeginAnew(String),
}

/// Runs a node until `shutdown` completes, then drains the requests in progress and stops. Blocks
/// the calling thread.
///
/// # Errors
/// [`ServeError`] if it cannot start.
///
/// # Panics
/// If one of the node's essential tasks panics. A panic in a request handler only closes that
/// request's connection.
pub fn run(
    options: impl Into<ServeConfig>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<Ended, ServeError> {
    run_with_handle(options.into(), Box::pin(shutdown), &drop)
}

/// Like [`run`], and passes the running node to `on_started` as soon as the node accepts requests.
///
/// It is not generic, so that the server is compiled once, in this crate, instead of in every application.
pub(crate) fn run_with_handle(
    options: ServeConfig,
    shutdown: BoxFuture<'static, ()>,
    on_started: &dyn Fn(Running),
) -> Result<Ended, ServeError> {
    let mut builder = match options.threads {
        0 | 1 => tokio::runtime::Builder::new_current_thread(),
        threads => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(threads);
            builder
        }
    };
    if options.process.is_some() {
        builder.thread_name(format!("work-{}", options.id)); // log lines show it
    }
    let runtime = builder.enable_all().build().map_err(ServeError::Runtime)?;
    runtime.block_on(serve(options, shutdown, on_started))
}

async fn serve(
    mut options: ServeConfig,
    shutdown: BoxFuture<'static, ()>,
    on_started: &dyn Fn(Running),
) -> Result<Ended, ServeError> {
    let serves_clients = options.serves_clients;
    if !serves_clients {
        // This also obliges joining nodes to require tokens.
        options.config.access.clients = Some(Vec::new());
    }
    if let Some(process) = &options.process {
        options.config.set_nodes_per_process(process.member.ids().len());
    }
    let empty_start = EmptyStart {
        joins: options.member.is_some() || options.join.is_some(),
        lists_peers: options.config.nodes.iter().any(|node| node.id != options.id),
        keeps_new_cluster: options.ignores_new_cluster,
    };
    let founding = complete_config(&mut options)?;
    let ServeConfig { config, id, data_dir, listen, tls, access, resolver, .. } = options;
    let hurry = options.hurry;
    let on_listening = options.on_listening;
    let place = config.node(id).ok_or(ServeError::UnknownNode(id))?;
    let addr = listen.unwrap_or_else(|| place.listen_addr());
    let access = access.unwrap_or_else(|| LiveAccess::new(config.access.clone()));
    access.replace_proxies(&config);
    let tls = match tls {
        None => config.load_tls(id, Path::new("nodes.json"))?,
        loaded => loaded,
    };
    let reported_auth = options.required_auth.or_else(|| options.join.as_ref()?.required_auth());
    let required = reported_auth.or_else(|| RequiredAuth::stored(&data_dir));
    required.unwrap_or_default().check(&access.current(), tls.is_some())?;
    ring_without_groups(&founding)?;

    if serves_clients {
        let redis = place.redis_addr.as_ref().map(|own| place.listen_beside(own, listen));
        for addr in redis.into_iter().chain([addr]) {
            // The advice about the secret comes first, because tokens alone would not be enough.
            config.check_addr(&addr.into())?;
            config.check_client_addr(&addr.into(), &access.current())?;
        }
    }

    // Bind the ports first, so that a duplicate process fails before it touches the files.
    let bind = |addr: SocketAddr| {
        config.check_addr(&addr.into())?;
        Bound::new(addr).map_err(cannot_listen)
    };
    let bind_beside = |own: &Option<Address>| {
        own.as_ref().map(|own| bind(place.listen_beside(own, listen))).transpose()
    };
    let needs_main = serves_clients || (place.peer_addr.is_none() && !options.is_standalone);
    let main = needs_main.then(|| bind(addr)).transpose()?;
    let peers = bind_beside(&place.peer_addr)?;
    let operators = bind_beside(&place.admin_addr)?;
    let main_addr = main.as_ref().map(|main| main.addr);
    let addr = main_addr.unwrap_or(addr);
    let redis = if serves_clients { bind_beside(&place.redis_addr)? } else { None };
    if let Some(Bound { addr, .. }) = redis.as_ref().filter(|_| !cfg!(feature = "redis")) {
        let reason = "redis_addr needs a binary that was built with the Cargo feature `redis`";
        return Err(ServeError::Listen {
            addr: *addr,
            source: io::Error::new(io::ErrorKind::Unsupported, reason),
        });
    }
    let others = [&peers, &operators, &redis].into_iter().flatten().count();
    let memory = plan_memory(&config, usize::from(serves_clients) + usize::from(redis.is_some()));
    let max_connections = memory.connections;
    let files = FileBudget::of_process(&config, max_connections, 1 + others);

    let failed = |source| ServeError::Data { dir: data_dir.clone(), source };
    let layout = founding_layout(&founding).map_err(|error| failed(error.into()))?;
    let mut node = start_config(&config, id, layout.clone(), addr, files, &memory);
    node.addr = Some(place.dialled().to_string());
    node.reported_epoch = options.join.as_ref().map(|join| join.epoch.clone());
    node.fingerprint = options.join.as_ref().map(|join| join.fingerprint);

    let trust = trust(&config, &access, tls.clone());
    if let Some(meta) =
        awaits_migration(&RealFs, &data_dir).map_err(|error| failed(error.into()))?
    {
        let old = old_members::find(meta, &data_dir, &config, &trust, &*resolver).await;
        if !old.is_empty() {
            return Err(ServeError::OldMembers(old));
        }
    }
    let mut runtime = RuntimeConfig::new(&data_dir, node);
    runtime.addresses = config.nodes.iter().map(|node| (node.id, node.into())).collect();
    runtime.trust = trust.clone();
    runtime.resolver = resolver;
    runtime.cluster_name = config.cluster.clone();
    runtime.snapshot_interval = config.snapshot_interval;
    runtime.process = options.process.as_ref().map(|it| it.member.clone());
    runtime.scrub_interval = config.scrub_interval;
    runtime.memory = memory.node;
    runtime.max_scripts = memory.scripts;
    runtime.max_disk_reads = memory.disk_reads;
    runtime.script_heap_bytes = memory.script_heap_bytes.clone();
    #[cfg(feature = "scripting")]
    if config.redis_allow_scripts {
        let limits = quorate_lua::ScriptLimits {
            time: config.redis_script_time_limit,
            memory_bytes: *memory.script_heap_bytes.end(),
            ..quorate_lua::ScriptLimits::default()
        };
        runtime.scripts = Some(Arc::new(quorate_lua::Luau::new(limits)));
    }
    let mut runtime = Runtime::start(runtime).map_err(|error| failed(error.into()))?;
    // Stored before the join file, which lets the node restart while no member is up.
    if let Some(required) = reported_auth {
        required.store(&data_dir).map_err(|error| failed(error.into()))?;
    }
    if let Some(join) = &options.join {
        join.keep(&data_dir).map_err(|error| failed(error.into()))?;
    }

    if options.join.is_none() {
        warn_if_outdated(runtime.handle(), &layout);
    }

    let start_listening = |bound: Bound| bound.listen(max_connections).map_err(cannot_listen);
    let (pipes, in_process) = mpsc::unbounded_channel();
    let listeners = ConnectionSources {
        main: main.map(start_listening).transpose()?,
        peers: peers.map(start_listening).transpose()?,
        operators: operators.map(start_listening).transpose()?,
        in_process,
        is_exclusive: true,
    };
    let peers = config.nodes.iter().map(|node| node.id).filter(|peer| *peer != id);
    let mut streams = StreamOptions::default();
    // One large response must not keep out the small ones.
    streams.queue_bytes = streams.queue_bytes.min(2 * memory.peer_bytes);
    let acceptor = Acceptor::new(runtime.identity(), peers, trust, streams).taking_others();
    // Other machines cannot dial 0.0.0.0.
    let reached = if addr.ip().is_unspecified() { place.addr.clone() } else { addr.into() };
    let redis_status = redis.is_some().then(Arc::default);
    let environment = Environment {
        addr: reached,
        founding,
        empty_start,
        started: now().instant,
        tls: tls.clone(),
        last_backup: LastBackup::load(&data_dir),
        redis: redis_status,
        clients: ClientContext::new(access, memory, serves_clients, options.process),
    };
    let settings = HttpSettings { tls, ..http_settings(&config, id, files) };
    let handle = runtime.handle().clone();
    let shutdown_delay = config.shutdown_delay;
    let discovery = Discovery { handle: handle.clone(), id, config: config.clone() };
    #[cfg(feature = "redis")]
    let redis = redis.zip(environment.redis.clone()).map(|(bound, status)| {
        (
            bound,
            quorate_resp::Service::new(
                handle.clone(),
                &config,
                settings.listener(),
                &environment.clients,
                status,
            ),
        )
    });
    let node = Arc::new(ServedNode::new(handle.clone(), acceptor, config, settings, environment));
    let history = tokio::spawn(Arc::clone(&node).monitor());
    on_listening(addr);
    on_started(Running::new(main_addr, &handle, &node, pipes));

    let announced = async {
        shutdown.await;
        node.set_stopping();
        let _ = tokio::time::timeout(shutdown_delay, hurry).await;
    };
    let discovered = async {
        match &options.member {
            Some(member) => discovery.find_member(member).await,
            None => return discovery.find_other_fingerprint().await,
        }
        std::future::pending().await
    };
    let other_fingerprint = OnceLock::new();
    let end = async {
        tokio::select! {
            found = discovered => other_fingerprint.set(found).expect("it is set only here"),
            () = announced => {}
            () = handle.restart_needed() => {}
        }
    };
    let end = end.shared();
    let served = serve_node(listeners, Arc::clone(&node) as _, end.clone());
    #[cfg(feature = "redis")]
    let served = async {
        let redis =
            redis.map(|(bound, it)| quorate_resp::serve(bound, it, || node.can_serve(), end));
        tokio::join!(served, futures_util::future::OptionFuture::from(redis));
    };
    tokio::select! {
        () = served => {}
        panic = runtime.panicked() => {
            tracing::error!("stopping the node: an essential task has panicked");
            resume_unwind(panic);
        }
    }
    history.abort();
    let restart = runtime.stop().await.map_err(|error| failed(error.into()))?;
    if let Some(&fingerprint) = other_fingerprint.get() {
        let assigned = handle.data_dir().assign_to_cluster(fingerprint, layout);
        assigned.map_err(|error| failed(error.into()))?;
        return Ok(Ended::ToBeginAnew(
            "the configured nodes are the members of an existing cluster".into(),
        ));
    }
    Ok(restart.map_or(Ended::Stopped, Ended::ToBeginAnew))
}

/// Adds the nodes that a member has reported, and this node itself, to the configuration. Returns the configuration that
/// describes the cluster's initial layout, unless the data directory has a later one.
fn complete_config(options: &mut ServeConfig) -> Result<ClusterConfig, ServeError> {
    let mut founding = options.config.clone();
    if let Some(join) = &options.join {
        join.complete(&mut founding);
    }
    // The node's own entry comes from a member only if neither its file nor its options have one.
    if options.join_as.is_none() && options.config.node(options.id).is_none() {
        options.config.nodes.extend(founding.node(options.id).cloned());
    }
    let own = own_addresses::resolve(options)?;
    if founding.nodes.is_empty() {
        // The member is down, so the data directory must have the layout.
        founding.nodes = vec![own.clone()];
        founding.n = 1;
        founding.r = 1;
        founding.w = 1;
    }
    let listed = std::mem::replace(&mut options.config, founding.clone()).nodes;
    let nodes = &mut options.config.nodes;
    nodes.extend(listed.into_iter().filter(|node| founding.node(node.id).is_none()));
    nodes.retain(|node| node.id != own.id);
    nodes.push(own);
    Ok(founding)
}

/// Logs a warning if the configured layout is neither the cluster's initial layout nor its current one.
fn warn_if_outdated(handle: &Handle, configured: &Layout) {
    // A node that is being rebuilt may have an outdated layout itself.
    let status = handle.inspect(|node| node.layout().filter(|_| node.is_settled()));
    let Some(epoch) = status.map(|status| status.epoch) else { return };
    let is_known = configured.nodes().len() == 1
        || configured.ring().fingerprint() == handle.fingerprint()
        || [&epoch.before].into_iter().chain(&epoch.after).any(|it| it.places_like(configured));
    if !is_known {
        tracing::warn!(
            "the configuration describes neither the initial nor the current layout, so only its addresses are used; \
             `quorate layout --print-config` prints the current one"
        );
    }
}

fn start_config(
    config: &ClusterConfig,
    id: NodeId,
    founding: Layout,
    addr: SocketAddr,
    files: FileBudget,
    memory: &MemoryPlan,
) -> StartConfig {
    let mut local = LocalOptions::default();
    for log in [&mut local.store.log, &mut local.hints.log] {
        log.sync = log_sync(config.sync);
        log.max_open_files = files.segments;
    }
    local.store.cache_bytes = memory.cache_bytes as u64;
    local.store.log.queue_bytes = memory.log_queue_bytes as u64;
    local.hints.log.queue_bytes = memory.hint_queue_bytes as u64;
    let mut start = StartConfig::new(id, founding, this_process(Some(addr)), local);
    start.options = node_options(config);
    start.max_promises = config.max_promises;
    start.suspend_after = config.suspend_after;
    start.max_key_memory_bytes = memory.key_bytes;
    let limits = &mut start.limits;
    limits.request_bytes = memory.max_request_bytes;
    limits.deferred_bytes = memory.deferred_bytes;
    limits.waiter_bytes = memory.waiter_bytes();
    limits.delta_base_bytes = memory.delta_base_bytes;
    limits.page_cache_bytes = memory.page_cache_bytes;
    // The large values in these queues have reserved their memory, here or at the peer that has forwarded them.
    for bytes in
        [&mut limits.queued_bytes, &mut limits.queued_operation_bytes, &mut limits.sibling_bytes]
    {
        *bytes = limits.request_bytes / 4;
    }
    start.options.max_peer_bytes = memory.peer_bytes;
    start.requests = RequestSettings::new(default_quorum(config));
    start.requests.timeout = config.timeout;
    start.requests.timeout_follows_distance = config.timeout == quorate_config::DEFAULT_TIMEOUT;
    start.requests.script_time_limit = config.redis_script_time_limit;
    start.requests.collection_record_bytes = config.redis_collection_record_bytes;
    start.requests.is_plain_by_default = config.is_plain_by_default;
    start.requests.is_atomic_by_default = config.is_atomic_by_default;
    start.requests.max_value_bytes = config.max_value_bytes;
    start.requests.max_transaction_bytes = memory.max_transaction_bytes;
    start.requests.idempotency_ttl = config.idempotency_ttl;
    start
}

fn http_limits(config: &ClusterConfig, max_refusals: usize) -> HttpLimits {
    HttpLimits { idle_timeout: config.idle_timeout, max_refusals, ..HttpLimits::default() }
}

fn default_quorum(config: &ClusterConfig) -> Quorum {
    Quorum::new(config.n, config.r, config.w, config.sloppy).expect("the configuration was checked")
}

fn node_options(config: &ClusterConfig) -> NodeOptions {
    NodeOptions {
        max_clock_skew_ms: config.max_clock_skew_ms,
        write_quorum: config.w,
        write_grace: config.write_grace(),
        read_repair: match config.read_repair {
            ReadRepair::Async => Repair::Async,
            ReadRepair::Blocking => Repair::Blocking,
        },
        hint_ttl: config.hint_ttl,
        hint_max_bytes: config.hint_max_bytes,
        anti_entropy_interval: config.anti_entropy.then_some(config.anti_entropy_interval),
        anti_entropy_max_per_tick: config.anti_entropy_max_per_tick,
        // A request can stay open after its response, waiting for a slow replica, so this limit is
        // higher than `max_in_flight`.
        max_requests: 4 * config.max_in_flight,
        max_in_flight: config.max_in_flight,
        // Leave most of the timeout for the network and the replicas.
        target_latency: config.timeout / 4,
        ..NodeOptions::default()
    }
}

fn http_settings(config: &ClusterConfig, id: NodeId, files: FileBudget) -> HttpSettings {
    let addresses = config.nodes.iter().flat_map(|node| {
        let others = [&node.peer_addr, &node.admin_addr, &node.client_addr].into_iter().flatten();
        others.chain([&node.addr]).map(ToString::to_string)
    });
    HttpSettings {
        nodes: config.nodes.iter().map(|node| node.id).collect(),
        timeout: config.timeout,
        max_value_bytes: config.max_value_bytes,
        max_in_flight: config.max_in_flight,
        max_connections: files.connections,
        allowed_hosts: addresses.chain(config.allowed_hosts.iter().cloned()).collect(),
        limits: http_limits(config, files.spare_connections),
        ..HttpSettings::new(id, default_quorum(config))
    }
}

fn trust(config: &ClusterConfig, access: &LiveAccess, tls: Option<Tls>) -> Trust {
    match (tls, access.peer_secrets()) {
        (Some(tls), secrets) => Trust::Tls { tls, secrets },
        (None, Some(secrets)) => Trust::Secrets(secrets),
        (None, None) if config.insecure => Trust::Anyone,
        (None, None) => Trust::Loopback,
    }
}

fn log_sync(policy: SyncPolicy) -> LogSync {
    match policy {
        SyncPolicy::Always => LogSync::Always,
        SyncPolicy::Interval(interval) => LogSync::Interval(interval),
        SyncPolicy::Os => LogSync::Os,
    }
}
