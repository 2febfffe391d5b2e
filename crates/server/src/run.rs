//! Puts a node together, runs it, and takes it apart.

use std::{
    any::Any,
    fs,
    future::Future,
    io,
    net::SocketAddr,
    panic::resume_unwind,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use quorate_node::{Levels, MAX_CELLS, NodeOptions};
use quorate_quorum::{Quorum, Repair};
use quorate_record::NodeId;
use quorate_ring::Ring;
use quorate_storage::{
    DirLock, HintLogOptions, RealFs, StoreOptions, SyncPolicy as LogSync, fs::Fs as _, lock_dir,
};
use quorate_transport::{
    Acceptor, Address, Identity, LinkHandler, LinkOptions, PeerLinks, Protocol, StreamOptions, Tls,
    Trust,
};
use tokio::{
    net::{TcpListener, TcpSocket},
    sync::Notify,
    task::JoinSet,
};

#[expect(deprecated, reason = "a field of `ServeOptions`")]
use crate::config::Config;
use crate::{
    LiveAccess, RequiredAuth, ServeConfig,
    backend::NodeBackend,
    backups,
    clock::now,
    config::{ClusterConfig, ClusterNode, ConfigErrors, ReadRepair, SyncPolicy, ValueError},
    driver::{Driver, Renewal, identify},
    http::{self, HttpLimits, HttpSettings, Listeners},
    layouts, levels,
    local::{HINTS_DIR, Local, LocalOptions, Opened},
    open_files::FileBudget,
    scrub::Scrub,
};

/// What to run.
#[deprecated = "`ServeConfig` has the same and all later options"]
pub struct ServeOptions {
    /// The cluster, and how its nodes behave.
    #[expect(deprecated, reason = "as old as this type")]
    pub config: Config,
    /// Which of its nodes this is.
    pub id: NodeId,
    /// Where its files are; created if need be.
    pub data_dir: PathBuf,
    /// Where to listen, if not at the address in the configuration.
    pub listen: Option<SocketAddr>,
    /// What [`Config::load_tls`] has read; if not given, it is read once at the start.
    pub tls: Option<Tls>,
    /// Threads that run requests; at least 1.
    pub threads: usize,
    /// Called once, when requests are taken.
    pub on_listening: Box<dyn FnOnce(SocketAddr) + Send>,
}

/// Why a node did not start, or did not stop well.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration has no such node.
    #[error("the configuration has no node {0}")]
    UnknownNode(NodeId),
    /// The node would be too open: to other machines without a secret, or to callers that its cluster authenticates.
    #[error(transparent)]
    Exposed(#[from] ValueError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Certificates(#[from] ConfigErrors),
    /// The nodes make no ring.
    #[error("the nodes make no ring")]
    Ring(#[from] quorate_ring::RingError),
    /// The data folder cannot be used: another process holds it, it belongs to another node or
    /// another cluster, or its files cannot be read.
    #[error("cannot use the data folder {dir}")]
    Data {
        /// The folder.
        dir: PathBuf,
        /// Why.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// The address cannot be listened on.
    #[error(
        "cannot listen on {addr}; if another process uses it, stop that or choose another port"
    )]
    Listen {
        /// The address.
        addr: SocketAddr,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// The runtime could not be started.
    #[error("cannot start the runtime")]
    Runtime(#[source] std::io::Error),
}

/// What is fixed about a running node and shown on its pages.
pub(crate) struct Facts {
    /// Where other machines reach it.
    pub(crate) addr: Address,
    /// The configuration with the nodes with which the cluster began.
    pub(crate) founding: ClusterConfig,
    pub(crate) hints_dir: PathBuf,
    pub(crate) started: Instant,
    pub(crate) scrub: Arc<Scrub>,
    pub(crate) access: LiveAccess,
}

/// Why a node has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was asked to stop.
    Stopped,
    /// Its data is older than what its peers remember, because an old copy was put in its place, for example. Run it
    /// again: it then starts a new incarnation, which does not vote until its peers have filled it. The text says what
    /// was seen.
    ToBeginAnew(String),
}

/// Runs a node until `shutdown` comes, then lets open requests end, and stops.
///
/// # Errors
/// [`ServeError`] if it cannot start.
///
/// # Panics
/// If one of the tasks panics without which the node cannot go on. A panic while a request is served ends only the
/// connection that it came on.
pub fn run(
    options: impl Into<ServeConfig>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<Ended, ServeError> {
    run_driven(options.into(), shutdown, |_, _| ())
}

/// [`run`], with the driver for requests that come from this process: `on_driver` gets it as soon as requests are taken.
pub(crate) fn run_driven(
    options: ServeConfig,
    shutdown: impl Future<Output = ()> + Send + 'static,
    on_driver: impl FnOnce(SocketAddr, &Arc<Driver>),
) -> Result<Ended, ServeError> {
    let mut builder = match options.threads {
        0 | 1 => tokio::runtime::Builder::new_current_thread(),
        threads => {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(threads);
            builder
        }
    };
    let runtime = builder.enable_all().build().map_err(ServeError::Runtime)?;
    runtime.block_on(serve(options, shutdown, on_driver))
}

async fn serve(
    options: ServeConfig,
    shutdown: impl Future<Output = ()> + Send + 'static,
    on_driver: impl FnOnce(SocketAddr, &Arc<Driver>),
) -> Result<Ended, ServeError> {
    let ServeConfig { mut config, id, data_dir, listen, tls, access, resolver, .. } = options;
    let (hurry, on_listening) = (options.hurry, options.on_listening);
    // The nodes with which the cluster began. Whether they are the present ones, the data folder says.
    let founding = config.clone();
    if let (None, Some(addr)) = (config.node(id), options.join_as) {
        if config.nodes.iter().any(|node| node.peer_addr.is_some() || node.admin_addr.is_some()) {
            tracing::warn!(
                "a node that joins has no peer_addr and no admin_addr: it serves peers and operators at {addr}"
            );
        }
        config.nodes.push(ClusterNode::new(id, addr));
    }
    let place = config.node(id).ok_or(ServeError::UnknownNode(id))?;
    let addr = listen.unwrap_or_else(|| place.listen_addr());
    let access = access.unwrap_or_else(|| LiveAccess::new(config.access.clone()));
    let tls = match tls {
        None => config.load_tls(id, Path::new("nodes.json"))?,
        loaded => loaded,
    };
    let reported_auth = options.required_auth.or_else(|| options.join.as_ref()?.required_auth());
    if let Some(required) = reported_auth.or_else(|| RequiredAuth::stored(&data_dir)) {
        required.check(&access.current(), tls.is_some())?;
    }
    let ring = ring(&founding)?;
    let fingerprint = ring.fingerprint();

    // The ports first: a second process on them must not touch the files.
    let bind = |addr: SocketAddr| {
        config.check_addr(&addr.into())?;
        bind(addr, config.max_connections).map_err(|source| ServeError::Listen { addr, source })
    };
    let bind_beside = |own: &Option<Address>| {
        own.as_ref().map(|own| bind(place.listen_beside(own, listen))).transpose()
    };
    let mut listeners = Listeners { is_exclusive: true, ..Listeners::from(bind(addr)?) };
    listeners.peers = bind_beside(&place.peer_addr)?;
    listeners.operators = bind_beside(&place.admin_addr)?;
    let addr = listeners.main.local_addr().unwrap_or(addr);
    let files = FileBudget::of_process(&config, &listeners);

    let stored = Arc::new(Notify::new());
    let failed = |source| ServeError::Data { dir: data_dir.clone(), source };
    let (lock, levels, opened) =
        open_files(&config, id, &ring, &data_dir, files, &stored).map_err(failed)?;
    let layout = layouts::founding(&founding).map_err(|error| failed(error.into()))?;
    // Before `join`, with which the node can restart while no member is up.
    if let Some(required) = reported_auth {
        required.store(&data_dir).map_err(|error| failed(error.into()))?;
    }
    if let Some(join) = &options.join {
        join.keep(&data_dir).map_err(|error| failed(error.into()))?;
    }
    let told = options.join.map(|join| join.epoch);
    let layout = layouts::open(Arc::new(RealFs), &data_dir, id, layout, told);
    let (layout_file, epochs) = layout.map_err(|error| failed(error.into()))?;
    let incarnation = opened.writer.incarnation;
    let (mut node, local) = opened.start(ring, node_options(&config), now());
    node.extend(levels);
    node.follow_layout(epochs, Some(place.dialled().to_string()), now());
    // Only now: a node that is alone in its layout decides on the id of the cluster.
    identify(&mut node, addr, &RealFs, &data_dir);
    if node.has_conditions() {
        local.store.expect_promises();
    }
    local.store.set_max_promises(config.max_promises);
    local.store.expect_lists();
    let mut tasks = JoinSet::new();
    let driver = Driver::start(node, local, lock, layout_file, stored, &mut tasks);

    let identity = Identity { node: id, incarnation, fingerprint, newest: Protocol::NEWEST };
    let trust = trust(&config, &access, tls.clone());
    let peers = config.nodes.iter().filter(|node| node.id != id);
    let peers: Vec<_> = peers.map(|node| (node.id, node.dialled().clone())).collect();
    let streams = StreamOptions::default();
    let acceptor =
        Acceptor::new(identity, peers.iter().map(|(peer, _)| *peer), trust.clone(), streams)
            .taking_others();
    driver.name_cluster(config.cluster.clone());
    let handler: Arc<dyn LinkHandler> = Arc::clone(&driver) as _;
    let links = LinkOptions::default();
    driver.connect(PeerLinks::resolving(peers, identity, &trust, &handler, links, &resolver));
    let dial = move |peer, addr| {
        PeerLinks::resolving([(peer, addr)], identity, &trust, &handler, links, &resolver)
    };
    tasks.spawn(Arc::clone(&driver).follow_members(dial));

    let hints_dir = data_dir.join(HINTS_DIR);
    let scrub = Arc::new(Scrub::new(config.scrub_interval, data_dir.clone()));
    let scrubbing = tasks.spawn(Arc::clone(&scrub).run(Arc::clone(&driver)));
    // Other machines cannot dial 0.0.0.0.
    let reached = if addr.ip().is_unspecified() { place.addr.clone() } else { addr.into() };
    let facts = Facts { addr: reached, founding, hints_dir, started: now().instant, scrub, access };
    let settings = HttpSettings { tls, ..http_settings(&config, id, files) };
    let house =
        tasks.spawn(keep_house(Arc::clone(&driver), config.snapshot_interval, data_dir.clone()));
    let shutdown_delay = config.shutdown_delay;
    let backend =
        Arc::new(NodeBackend::new(Arc::clone(&driver), acceptor, config, settings, facts));

    let history = tokio::spawn(Arc::clone(&backend).keep_history());

    on_listening(addr);
    on_driver(addr, &driver);
    let (renewed, stopping) = (Arc::clone(&driver), Arc::clone(&backend));
    let end = async move {
        let shutdown = async {
            shutdown.await;
            stopping.announce_stop();
            // Fails if the whole delay has passed.
            drop(tokio::time::timeout(shutdown_delay, hurry).await);
        };
        tokio::select! {
            () = shutdown => {}
            () = renewed.renewal() => {}
        }
    };
    tokio::select! {
        () = http::serve(listeners, backend, end) => {}
        panic = first_panic(&mut tasks) => {
            tracing::error!("the node ends, because a task that it needs has panicked");
            resume_unwind(panic);
        }
    }
    house.abort();
    history.abort();
    scrubbing.abort();
    driver.stop();
    if let Some(Renewal { above, why }) = driver.why_renewed() {
        let failed = |source| ServeError::Data { dir: data_dir.clone(), source: Box::new(source) };
        Local::renew(&RealFs, &data_dir, *above, now().wall_ms).map_err(failed)?;
        return Ok(Ended::ToBeginAnew(why.clone()));
    }
    if let Err(error) = driver.snapshot().await {
        tracing::warn!(%error, "no snapshot was made, so the next start takes longer");
    }
    Ok(Ended::Stopped)
}

/// Listens with room for `max_connections` that were not accepted yet. Where the queue is full the system drops
/// connections silently, and they are tried again a second later.
fn bind(addr: SocketAddr, max_connections: usize) -> io::Result<TcpListener> {
    let wanted = max_connections.min(i32::MAX as usize);
    let system = fs::read_to_string("/proc/sys/net/core/somaxconn");
    let most = system.ok().and_then(|text| text.trim().parse::<usize>().ok());
    if let Some(most) = most.filter(|&most| most < wanted) {
        tracing::warn!(
            "up to {most} new connections can wait to be accepted, not {wanted} (max_connections): a burst of more is \
             delayed by a second; raise the limit with `sysctl net.core.somaxconn={wanted}`"
        );
    }
    let socket = if addr.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // A port is free again at once when a node is restarted.
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(u32::try_from(http::listen_backlog(wanted)).unwrap_or(u32::MAX))
}

/// Waits for the first task that panics, and returns the payload of the panic.
async fn first_panic(tasks: &mut JoinSet<()>) -> Box<dyn Any + Send> {
    while let Some(ended) = tasks.join_next().await {
        if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
            return panic;
        }
    }
    std::future::pending().await
}

/// Most bytes that wait for each log. As many again may be in a write that is under way. A disk that has not
/// written four of the largest values is no faster with more.
const LOG_QUEUE_BYTES: u64 = 32 << 20;

/// Opens the files of a node and tells what was found in them.
fn open_files(
    config: &ClusterConfig,
    id: NodeId,
    ring: &Ring<NodeId>,
    dir: &Path,
    files: FileBudget,
    stored: &Arc<Notify>,
) -> Result<(DirLock, Levels, Opened), Box<dyn std::error::Error + Send + Sync>> {
    let lock = lock_dir(dir)?;
    let levels = levels::open(&RealFs, dir)?;
    if layouts::is_lost(Arc::new(RealFs), dir, levels)? {
        tracing::error!(
            "the file `layout` is missing or damaged, and with it the vote of this node on the nodes of the cluster; the other \
             nodes fill it again before it counts"
        );
        Local::renew(&RealFs, dir, 0, now().wall_ms)?;
        let _ = RealFs.remove(&dir.join("layout")); // it may be missing
    }
    backups::tidy(dir);
    let mut options = LocalOptions {
        store: StoreOptions::new(quorate_ring::token),
        hints: HintLogOptions::default(),
    };
    options.store.sketch_cells = MAX_CELLS;
    for log in [&mut options.store.log, &mut options.hints.log] {
        log.sync = log_sync(config.sync);
        log.queue_bytes = LOG_QUEUE_BYTES;
        log.max_open_files = files.segments;
    }
    let stored = Arc::clone(stored);
    let notify = move || stored.notify_one();
    let opened = Local::open(Arc::new(RealFs), dir, id, ring, &options, now().wall_ms, notify)?;

    tracing::info!(
        records = opened.store_found.records,
        hints = opened.local.hints.stats().hints,
        "recovered"
    );
    if opened.notes.counted != opened.writer.incarnation {
        tracing::info!(
            "the data folder is new or incomplete: waiting for the other replicas before serving reads"
        );
    }
    let truncated_bytes = opened.truncated_bytes();
    if truncated_bytes > 0 {
        tracing::warn!(
            truncated_bytes,
            "cut the end of a log: an unfinished write, or damage in its last batch"
        );
    }
    for damage in opened.damages() {
        tracing::error!(?damage, "a log is damaged; what it held must come from the replicas");
    }
    for (path, why) in &opened.store_found.bad_snapshots {
        tracing::error!(path = %path.display(), %why, "a snapshot cannot be read");
    }
    Ok((lock, levels, opened))
}

/// A hash of everything that all nodes of a cluster must agree on. Each data folder stores it.
///
/// # Errors
/// If the nodes make no ring.
pub fn fingerprint(config: &ClusterConfig) -> Result<u64, quorate_ring::RingError> {
    ring(config).map(|ring| ring.fingerprint())
}

fn ring(config: &ClusterConfig) -> Result<Ring<NodeId>, quorate_ring::RingError> {
    let nodes = config.nodes.iter().map(layouts::place);
    Ring::new(nodes.collect(), config.vnodes, config.n)
}

fn node_options(config: &ClusterConfig) -> NodeOptions {
    NodeOptions {
        max_clock_skew_ms: config.max_clock_skew_ms,
        write_quorum: config.w,
        // A write may reach a replica as late as twice its timeout.
        write_grace: 2 * config.timeout + Duration::from_secs(1),
        read_repair: match config.read_repair {
            ReadRepair::Async => Repair::Async,
            ReadRepair::Blocking => Repair::Blocking,
        },
        hint_ttl: config.hint_ttl,
        hint_max_bytes: config.hint_max_bytes,
        anti_entropy_interval: config.anti_entropy.then_some(config.anti_entropy_interval),
        anti_entropy_max_per_tick: config.anti_entropy_max_per_tick,
        // A request that was answered may still wait for a slow replica, so more are open than are
        // waited for.
        max_requests: 4 * config.max_in_flight,
        max_in_flight: config.max_in_flight,
        // Leave most of the time to the network and to replicas.
        target_latency: config.timeout / 4,
        ..NodeOptions::default()
    }
}

fn http_settings(config: &ClusterConfig, id: NodeId, files: FileBudget) -> HttpSettings {
    let quorum = Quorum::new(config.n, config.r, config.w, config.sloppy)
        .expect("the configuration was checked");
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
        limits: HttpLimits {
            idle_timeout: config.idle_timeout,
            max_refusals: files.spare_connections,
            ..HttpLimits::default()
        },
        ..HttpSettings::new(id, quorum)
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

/// Makes a snapshot at every interval, if there is one, and whenever the log has grown so long that
/// a restart would take long; frees the space of hints that were delivered; tells the node what is
/// damaged, and how much room and data it has.
async fn keep_house(driver: Arc<Driver>, interval: Option<Duration>, data_dir: PathBuf) {
    const LOOK_EVERY: Duration = Duration::from_secs(1);
    let mut last = now().instant;
    let mut told_up_to = None;
    loop {
        driver.note_usage(&data_dir);
        tokio::time::sleep(interval.map_or(LOOK_EVERY, |interval| interval.min(LOOK_EVERY))).await;
        let by_time =
            interval.is_some_and(|interval| now().instant.duration_since(last) >= interval);
        if by_time || driver.local.store.snapshot_due() {
            last = now().instant;
            if let Err(error) = driver.snapshot().await {
                tracing::warn!(%error, "no snapshot was made");
            }
        }
        if let Err(error) = driver.maintain_hints().await {
            tracing::warn!(%error, "the space of old hints was not given back");
        }
        told_up_to = driver.report_damage(told_up_to);
        if let Some(link) = driver.links().and_then(|links| links.iter().find(|it| it.has_ended()))
        {
            panic!("the task that keeps the connection to {} has ended", link.peer());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_panics_is_noticed_and_one_that_ends_is_not() {
        let mut tasks = JoinSet::new();
        tasks.spawn(async {});
        tasks.spawn(std::future::pending()).abort();
        tasks.spawn(async { panic!("a bug") });
        let panic = first_panic(&mut tasks).await;
        assert_eq!(panic.downcast_ref(), Some(&"a bug"));
    }
}
