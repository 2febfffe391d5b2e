//! Starts a node with its background tasks, and stops it.

use std::{
    any::Any, collections::BTreeMap, ops::RangeInclusive, path::PathBuf, sync::Arc, time::Duration,
};

use quorate_local::{
    DataDir, DiskFault, Local, OpenError, StartConfig, StartError, renew_if_replaced,
};
use quorate_node::internal::NodeMemory;
use quorate_record::{NodeId, Writer};
use quorate_redis::ScriptEngine;
use quorate_storage::{RealFs, lock_dir};
use quorate_transport::{Dialer, Identity, Protocol, Resolver, SystemResolver, Trust};
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinError, JoinSet},
};

use crate::{
    Handle, NodeAddresses,
    addresses::{self, AddressBook},
    backups,
    clock::now,
    disk_checks,
    driver::{Driver, Renewal, Settings, random},
    housekeeping,
    process::ProcessMember,
    scrub::{self, Scrub},
};

/// The settings of a [`Runtime`].
#[non_exhaustive]
pub struct RuntimeConfig {
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// The settings of the node.
    pub node: StartConfig,
    /// The configured addresses of this node and of its peers. They take precedence over those in the layout. This node
    /// announces its own entry to its peers.
    pub addresses: BTreeMap<NodeId, NodeAddresses>,
    /// How peers are authenticated.
    pub trust: Trust,
    /// Looks up the host names of peers.
    pub resolver: Arc<dyn Resolver>,
    /// The name of the cluster. Peers with another name are rejected.
    pub cluster_name: Option<String>,
    /// How often to write a snapshot. One is also written whenever the log has grown large enough.
    pub snapshot_interval: Option<Duration>,
    /// How often to read all records in order to find damage; `None` for never.
    pub scrub_interval: Option<Duration>,
    /// The interpreter for the scripts of Redis clients.
    pub scripts: Option<Arc<dyn ScriptEngine>>,
    /// Lowers the number of scripts that run at a time.
    #[doc(hidden)]
    pub max_scripts: usize,
    /// The heap that a script always gets, and the one up to which it borrows from the ledger.
    #[doc(hidden)]
    pub script_heap_bytes: RangeInclusive<usize>,
    /// Lowers the number of threads that read from the disk.
    #[doc(hidden)]
    pub max_disk_reads: usize,
    /// The capacities from a memory plan that [`StartConfig`] does not have.
    #[doc(hidden)]
    pub memory: NodeMemory,
    /// The memory for the large values that the node holds for reads, in bytes. It is a quarter of
    /// [`Limits::request_bytes`](quorate_node::Limits::request_bytes), which any other value than the default replaces.
    pub max_read_bytes: usize,
    /// The queues to the other nodes of the process, if it has several.
    #[doc(hidden)]
    pub process: Option<ProcessMember>,
}

/// A running node. Dropping it stops the node without a final snapshot.
pub struct Runtime {
    handle: Handle,
    identity: Identity,
    tasks: JoinSet<()>,
    /// The maintenance tasks, which are stopped first so that they do not compete with the final
    /// snapshot.
    maintenance: [AbortHandle; 3],
}

/// Why a node cannot start, or cannot prepare its restart.
#[non_exhaustive]
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    /// The data directory cannot be locked, usually because another process uses it.
    #[error(transparent)]
    Lock(Box<dyn std::error::Error + Send + Sync>),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The new incarnation cannot be persisted.
    #[error(transparent)]
    Renew(#[from] OpenError),
}

fn default_read_bytes() -> usize {
    quorate_node::Limits::default().request_bytes / 4
}

impl RuntimeConfig {
    /// Returns the default settings: peers are accepted only on loopback addresses, and scrubbing
    /// is off.
    pub fn new(data_dir: impl Into<PathBuf>, node: StartConfig) -> Self {
        Self {
            data_dir: data_dir.into(),
            node,
            addresses: BTreeMap::new(),
            trust: Trust::Loopback,
            resolver: Arc::new(SystemResolver),
            cluster_name: None,
            snapshot_interval: None,
            scrub_interval: None,
            scripts: None,
            max_scripts: usize::MAX,
            max_disk_reads: usize::MAX,
            script_heap_bytes: usize::MAX..=usize::MAX,
            memory: NodeMemory::FULL,
            max_read_bytes: default_read_bytes(),
            process: None,
        }
    }
}

impl Runtime {
    /// Locks and recovers the data directory, and then spawns the node's tasks. Blocks during
    /// recovery.
    ///
    /// # Errors
    /// [`RuntimeError::Lock`] or [`RuntimeError::Start`].
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(config: RuntimeConfig) -> Result<Self, RuntimeError> {
        let RuntimeConfig { data_dir: dir, node: mut settings, cluster_name, .. } = config;
        let lock = lock_dir(&dir).map_err(|error| RuntimeError::Lock(error.into()))?;
        backups::remove_unfinished(&dir); // first, because they may have filled the disk
        renew_if_replaced(&dir, settings.id, now().wall_ms)?;
        let book = AddressBook::open(&dir, settings.id, config.addresses);
        if !dir.join("meta").exists() {
            // A directory with `meta` and without this file is taken for one of an earlier release.
            addresses::save(&dir, &book.text(|_| false)).map_err(StartError::Io)?;
        }
        if config.max_read_bytes != default_read_bytes() {
            settings.limits.request_bytes = config.max_read_bytes.saturating_mul(4);
        }
        settings.proposed_cluster_id = random();
        settings.sleep = Some(std::thread::sleep);
        settings.requests.runs_scripts = config.scripts.is_some();
        // A link holds the values that are outstanding, those of requests that have timed out, and the messages for subscribers.
        let link_bytes = settings
            .options
            .max_peer_bytes
            .saturating_mul(2)
            .saturating_add(config.memory.relay_bytes);
        let stored = Arc::new(Notify::new());
        let notified = Arc::clone(&stored);
        let on_progress = move || notified.notify_one();
        let mut started = quorate_local::start(Arc::new(RealFs), &dir, settings, now, on_progress)?;
        started.node.plan_memory(config.memory);
        started.data_dir.store().expect_lists();
        started.data_dir.check_replacement(); // the first check learns which files are open

        let Writer { node: id, incarnation } = started.node.writer();
        let fingerprint = started.fingerprint;
        let identity = Identity { node: id, incarnation, fingerprint, newest: Protocol::NEWEST };
        let scrub = Scrub::new(config.scrub_interval, &dir);
        let mut tasks = JoinSet::new();
        let kept = Settings {
            cluster_name,
            scripts: config.scripts,
            max_scripts: config.max_scripts,
            max_disk_reads: config.max_disk_reads,
            heap_bytes: config.script_heap_bytes,
        };
        let driver = Driver::start(started, lock, scrub, kept, book, stored, &mut tasks);
        // The version of a move must be durable before it is announced. If this fails, `follow_members` retries.
        let text = driver.known_addresses();
        let saved = addresses::save(&dir, &text).map(|()| text).unwrap_or_default();

        let mut dialer = Dialer::new(identity, config.trust, Arc::clone(&driver) as _);
        dialer.resolver = config.resolver;
        dialer.options.stream.queue_bytes = dialer.options.stream.queue_bytes.min(link_bytes);
        driver.connect(&dialer);
        tasks.spawn(Arc::clone(&driver).follow_members(dialer, saved));
        if let Some(member) = config.process {
            driver.start_handover(member, &mut tasks);
        }
        let maintenance = [
            tasks.spawn(disk_checks::start(Arc::clone(&driver))),
            tasks.spawn(scrub::run(Arc::clone(&driver))),
            tasks.spawn(housekeeping::run(Arc::clone(&driver), config.snapshot_interval)),
        ];
        Ok(Self { handle: Handle(driver), identity, tasks, maintenance })
    }

    /// The handle for front ends.
    #[must_use]
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// The identity that a front end must present when it accepts peer streams.
    #[must_use]
    pub const fn identity(&self) -> Identity {
        self.identity
    }

    /// Completes with the panic payload if one of the node's tasks panics. The node cannot continue
    /// after that.
    pub async fn panicked(&mut self) -> Box<dyn Any + Send> {
        first_panic(&mut self.tasks).await
    }

    /// Stops the node. Commands still in progress get no reply. Operations that peers have
    /// forwarded get up to a second to finish.
    ///
    /// If the node [needs a restart](Handle::restart_needed), returns the reason. Its next start
    /// then begins a new incarnation.
    ///
    /// # Errors
    /// [`RuntimeError::Renew`].
    pub async fn stop(self) -> Result<Option<String>, RuntimeError> {
        self.maintenance.iter().for_each(AbortHandle::abort);
        self.finish_forwarded_operations().await;
        let driver = &self.handle.0;
        driver.close_inbound();
        driver.blocking(DataDir::check_replacement).await;
        if let Some(Renewal { above, why }) = driver.renewal.get() {
            Local::renew(&RealFs, driver.data_dir.path(), *above, now().wall_ms)?;
            return Ok(Some(why.clone()));
        }
        // A directory that has replaced this node's must not get the index of another log.
        if driver.data_dir.disk_fault(false) != Some(DiskFault::Deleted)
            && let Err(error) = self.handle.snapshot().await
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "cannot write a final snapshot; the next start will take longer");
        }
        Ok(None)
    }

    async fn finish_forwarded_operations(&self) {
        const FOR_PEERS: Duration = Duration::from_secs(1);
        /// The commands of neighbors cannot be retried elsewhere. They normally end long before this, at their timeouts.
        const FOR_NEIGHBORS: Duration = Duration::from_secs(10);
        const CHECK_EVERY: Duration = Duration::from_millis(10);
        self.handle.announce_stop();
        let began = now().instant;
        let is_within = |limit| now().instant < began + limit;
        while (is_within(FOR_PEERS)
            && self.handle.inspect(|node| node.coordinates_for_peers(now())))
            || (is_within(FOR_NEIGHBORS) && self.handle.0.coordinates_for_neighbors())
        {
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        self.handle.0.shut_down();
    }
}

async fn first_panic(tasks: &mut JoinSet<()>) -> Box<dyn Any + Send> {
    while let Some(ended) = tasks.join_next().await {
        if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
            return panic;
        }
    }
    std::future::pending().await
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
