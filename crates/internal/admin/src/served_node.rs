//! Implements the HTTP service's [`NodeApi`] for a running node.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use hyper::{Method, Request, StatusCode, body::Incoming};
use prometheus_client::registry::Registry;
use quorate_client::internal as wire;
use quorate_config::{ClusterConfig, resident_share};
use quorate_http::{
    Answer, DebugPage, Elsewhere, HttpSettings, KeysPage, NoBackup, NodeApi, NodeChanges,
    bare_socket,
};
use quorate_layout::LayoutChange;
use quorate_listener::{ClientContext, Contention, RedisStatus, Report, SAMPLE_EVERY, merge_tops};
use quorate_membership::PeerState;
use quorate_node::{Command, Node, Refusal, Rejection, Reply, RequestRules, internal::ReadyFor};
use quorate_record::{Key, NodeId};
use quorate_runtime::{Access, Handle, PendingReply, Principal, Stopped, now};
use quorate_storage::BackupError;
use quorate_transport::{Acceptor, Address, Tls};
use serde_json::{Value, json};
use tokio::sync::{Mutex, Semaphore, oneshot};

use super::{
    EmptyStart, LastBackup, addresses,
    cluster_id::await_cluster_id,
    host::Host,
    last_backup::is_in_future,
    layouts, metrics,
    overview::{Figures, MemoryUse, Observed, SetupReport},
    pages::{View, millis},
    trees::{self, KeyCount},
    warnings,
};

/// The approximate limit on log bytes read for one page of keys. The scan blocks other requests.
const MAX_SCANNED_BYTES: u64 = 1 << 20;

/// The pause between two collections of the peers' setup, for each node. The rate of requests then does not grow with the cluster.
const SETUP_PAUSE_PER_NODE: Duration = Duration::from_secs(1);

/// Even a slow count of the keys is repeated after this time.
const MAX_COUNT_AGE: Duration = Duration::from_secs(60);

/// Information about the node's process, for the status pages.
pub struct Environment {
    /// The address at which other machines reach the node.
    pub addr: Address,
    /// The configuration with the cluster's initial nodes.
    pub founding: ClusterConfig,
    /// What the node would do if it started with an empty directory.
    pub empty_start: EmptyStart,
    /// When the process has started.
    pub started: Instant,
    /// `None` without TLS.
    pub tls: Option<Tls>,
    /// The times of the latest backups.
    pub last_backup: LastBackup,
    /// `None` if the node has no Redis listener.
    pub redis: Option<Arc<RedisStatus>>,
    /// The limits and statistics of client connections.
    pub clients: ClientContext,
}

/// A running node as the HTTP service sees it.
pub struct ServedNode {
    handle: Handle,
    acceptor: Acceptor,
    config: ClusterConfig,
    settings: HttpSettings,
    environment: Environment,
    observed: Observed,
    /// Locked during a collection, so that concurrent requests share it.
    figures: Mutex<Figures>,
    /// Allows only one snapshot and one backup at a time, so that repeated requests do not use up
    /// the threads.
    snapshots: Arc<Semaphore>,
    backups: Arc<Semaphore>,
    is_stopping: AtomicBool,
}

impl ServedNode {
    /// Makes the node report that it is not ready, so that load balancers stop using it. Long polls stay open.
    pub fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Wraps a node for the HTTP service.
    pub fn new(
        handle: Handle,
        acceptor: Acceptor,
        config: ClusterConfig,
        settings: HttpSettings,
        environment: Environment,
    ) -> Self {
        let [snapshots, backups] = [(); 2].map(|()| Arc::new(Semaphore::new(1)));
        let observed = Observed::new(Arc::clone(&environment.clients.times));
        let is_stopping = AtomicBool::new(false);
        Self {
            handle,
            acceptor,
            config,
            settings,
            environment,
            observed,
            figures: Mutex::default(),
            snapshots,
            backups,
            is_stopping,
        }
    }

    /// Whether the node can serve Redis commands, which need a majority whatever R and W are. A stopping node serves until its delay
    /// has passed.
    pub fn can_serve(&self) -> bool {
        self.view(|view| view.ready(ReadyFor::AtomicRequests)).is_ok()
    }

    /// Keeps the statistics and the warnings up to date.
    pub async fn monitor(self: Arc<Self>) {
        tokio::join!(
            self.keep_history(),
            self.collect_setups(),
            self.count_keys(),
            self.find_damaged_keys()
        );
    }

    async fn count_keys(&self) {
        let mut counted = (0, 0);
        loop {
            tokio::time::sleep(SAMPLE_EVERY).await;
            let stats = self.handle.data_dir().store().stats();
            if std::mem::replace(&mut counted, (stats.keys, stats.tombstones)) != counted {
                let handle = self.handle.clone();
                let count =
                    tokio::task::spawn_blocking(move || KeyCount::take(handle.data_dir().store()));
                let (count, valid_for) = count.await.unwrap_or_default();
                self.observed.set_key_count(count);
                tokio::time::sleep(valid_for.min(MAX_COUNT_AGE)).await;
            }
        }
    }

    async fn find_damaged_keys(&self) {
        loop {
            tokio::time::sleep(SAMPLE_EVERY).await;
            self.observed.set_damaged_keys(trees::damaged_keys(&self.handle).await);
        }
    }

    async fn collect_setups(&self) {
        loop {
            let nodes = self.handle.inspect(|node| node.peers().count() + 1);
            tokio::time::sleep(SETUP_PAUSE_PER_NODE.mul_f64(nodes as f64)).await;
            let setups = SetupReport::collect(&self.handle).await;
            let last_backup = &self.environment.last_backup;
            let now_ms = self.unix_ms();
            for setup in setups.values() {
                last_backup.raise(setup.last_backup_s, now_ms);
                last_backup.merge_archive(setup.archive);
                last_backup.merge_archives(&setup.archives);
            }
            self.observed.set_setups(setups);
        }
    }

    /// Samples the history that the web page shows.
    async fn keep_history(&self) {
        wire::Top::default().publish(&self.handle);
        let mut contention = Contention::default();
        let mut disk_fault = None;
        loop {
            disk_fault = self.log_disk_change(disk_fault.as_deref());
            let memory = self.memory();
            self.view(|view| view.setup_report(memory))
                .with_tokens(&self.environment.clients.access.current())
                .publish(&self.handle);
            self.report_activity();
            tokio::time::sleep(SAMPLE_EVERY).await;
            self.view(|view| view.sample());
            let store = self.handle.data_dir().store();
            let mut top =
                self.environment.clients.traffic.end_period(|key| trees::stored_bytes(store, key));
            let (waits, keys): (_, Vec<_>) = self.handle.inspect(|node| {
                (
                    node.transaction_counters().lock_waits,
                    node.recent_lock_waits().cloned().collect(),
                )
            });
            top.contended_keys = contention.end_period(waits, &keys);
            top.publish(&self.handle);
        }
    }

    /// Returns the disk's current fault.
    fn log_disk_change(&self, logged: Option<&str>) -> Option<String> {
        let fault = self.view(|view| view.disk_warning()).map(|it| it.text);
        match fault.as_deref() {
            same if same == logged => {}
            Some(text) => tracing::error!("{text}"),
            None => tracing::info!("the disk works again"),
        }
        fault
    }

    /// Gives the node the statistics that its peers may request. This sends no message.
    fn report_activity(&self) {
        let mut activity = self.observed.activity();
        let now = now();
        let store = self.handle.data_dir().store().stats();
        KeyCount { keys: activity.keys, tombstones: activity.tombstones } =
            self.observed.key_count(&store);
        activity.hints = self.handle.inspect(|node| super::held_hints::count(node, now.wall_ms));
        activity.uptime_ms =
            millis(now.instant.saturating_duration_since(self.environment.started));
        let release = [
            env!("CARGO_PKG_VERSION_MAJOR"),
            env!("CARGO_PKG_VERSION_MINOR"),
            env!("CARGO_PKG_VERSION_PATCH"),
        ];
        activity.release = release.map(|part| part.parse().unwrap_or_default());
        self.handle.report_activity(activity);
    }

    fn memory(&self) -> MemoryUse {
        MemoryUse {
            resident_bytes: resident_share(self.config.nodes_per_process),
            max_bytes: self.environment.clients.memory.limit_bytes,
        }
    }

    fn unix_ms(&self) -> u64 {
        self.handle.inspect(|node| node.unix_ms(now()))
    }

    fn view<T>(&self, render: impl FnOnce(&View<'_>) -> T) -> T {
        let scrub = self.handle.scrub_status();
        self.handle.inspect(|node| {
            render(&View {
                node,
                data_dir: self.handle.data_dir(),
                links: self.handle.links(),
                handle: &self.handle,
                scrub,
                config: &self.config,
                environment: &self.environment,
                observed: &self.observed,
                now: now(),
            })
        })
    }

    /// Validates a layout change. Returns its plan, and the change to submit to the node.
    pub fn plan(&self, changes: &NodeChanges) -> Result<(wire::LayoutPlan, LayoutChange), String> {
        let (status, usages) = self.handle.inspect(|node| (node.layout(), node.usages(now())));
        let status = status.ok_or("the node does not know its cluster yet")?;
        // Such a node still counts as ready to join for a few seconds after `upgrade finish`.
        let outdated = self
            .handle
            .inspect(|node| node.outdated_peers().find(|peer| changes.add.contains(peer)));
        if let Some(id) = outdated {
            return Err(format!(
                "the release of {id} does not support the cluster's level; install the current release there"
            ));
        }
        let after = layouts::changed(changes, &status)?;
        let after = addresses::with_current(&after, &self.handle);
        let (mut plan, moves) = layouts::plan(&status.epoch, &after, &changes.lost, &usages);
        let peers = self.handle.inspect(|node| node.peers().map(|it| (it.id, it.state)).collect());
        plan.warnings = warnings::of_change(&status.epoch, &after, &changes.lost, &peers);
        // The only member that is not a peer is this node.
        let responds = |node| peers.get(&node).is_none_or(|state| *state == PeerState::Up);
        layouts::check_lost(changes, responds)?;
        plan.warnings.extend(warnings::lost_groups(&status.epoch.before, &after, changes));
        if self.config.is_sloppy_by_default() {
            plan.warnings
                .extend(crate::overview::sloppy_with_fewer_zones(&status.epoch.before, &after));
        }
        if !changes.is_forced {
            moves.check_room(&usages)?;
        }
        let on_epoch = changes.on_epoch.unwrap_or(status.epoch.number);
        Ok((plan, LayoutChange::new(on_epoch, after).without(changes.lost.clone())))
    }

    async fn run_layout_command(&self, command: Command) -> Result<(), String> {
        match self.handle.execute(&Principal::operator(), command).await {
            Ok(Reply::Layout(outcome)) => outcome.map_err(|error| error.to_string()),
            _ => Err(Stopped.to_string()),
        }
    }
}

impl NodeApi for ServedNode {
    fn execute(&self, principal: &Principal, command: Box<Command>) -> PendingReply {
        self.handle.execute(principal, command)
    }

    fn check(&self, command: &Command) -> Result<(), Rejection> {
        self.handle.inspect(|node| node.check(command, now()))
    }

    fn rules(&self) -> RequestRules {
        self.handle.inspect(Node::rules)
    }

    fn unfinished_records(&self) -> usize {
        self.handle.data_dir().store().unfinished().len()
    }

    fn keys(&self, after: Option<Key>, limit: usize) -> Result<KeysPage, Refusal> {
        match self.handle.data_dir().store().scan_keys(after.as_ref(), limit, MAX_SCANNED_BYTES) {
            Ok((scanned, may_go_on)) if scanned.damaged == 0 => {
                Ok(KeysPage { records: scanned.records, may_go_on })
            }
            // A list without the damaged records would claim that they do not exist.
            Ok(_) | Err(_) => Err(Refusal::Damaged),
        }
    }

    fn debug(&self, page: DebugPage) -> Value {
        self.view(|view| view.page(&page))
    }

    fn cluster(&self, key: Option<&Key>, max_arcs: usize) -> Value {
        json!(self.view(|view| view.cluster(key, max_arcs)))
    }

    fn overview(&self) -> BoxFuture<'_, Value> {
        Box::pin(async move {
            let mut figures = self.figures.lock().await;
            if !figures.is_fresh(now().instant) {
                self.report_activity();
                // A peer that does not respond keeps its previous figures.
                let _ = self.handle.execute(&Principal::operator(), Command::CollectUsage).await;
                figures.update(&self.view(|view| view.snapshot()), now().instant);
            }
            let mut page = figures.page();
            self.observed.add_history(&mut page);
            self.observed.add_memory(&mut page, self.memory());
            page
        })
    }

    fn clients(&self) -> Option<&ClientContext> {
        Some(&self.environment.clients)
    }

    fn handle(&self) -> Option<&Handle> {
        Some(&self.handle)
    }

    fn top(&self) -> BoxFuture<'_, wire::Top> {
        Box::pin(async {
            let (nodes, reports): (Vec<_>, Vec<_>) =
                wire::Top::collect(&self.handle).await.into_iter().unzip();
            let missing_nodes = self.handle.inspect(|node| {
                node.peers()
                    .filter(|it| !nodes.contains(&it.id))
                    .map(|it| it.id.to_string())
                    .collect()
            });
            wire::Top {
                nodes: nodes.iter().map(NodeId::to_string).collect(),
                missing_nodes,
                ..merge_tops(&reports)
            }
        })
    }

    fn note_cluster_backup(&self) {
        let now_ms = self.unix_ms();
        self.environment.last_backup.raise(now_ms / 1000, now_ms);
    }

    fn note_archive(
        &self,
        name: Option<&str>,
        report: Option<wire::FollowerReport>,
    ) -> Result<(), String> {
        let now_ms = self.unix_ms();
        if report.is_some_and(|it| is_in_future(it.complete_s, now_ms)) {
            return Err(format!("is in the future; the time here is {}", now_ms / 1000));
        }
        self.environment.last_backup.note_archive(name, report, now_ms);
        Ok(())
    }

    fn layout(&self) -> Value {
        json!(self.view(|view| view.layout()))
    }

    fn join_info(&self) -> Value {
        self.view(|view| view.join_info())
    }

    fn description(&self, caller: Option<NodeId>) -> Value {
        self.view(|view| view.description(caller))
    }

    fn metrics(&self) -> Registry {
        let host = Host::look(self.handle.data_dir().disk_space());
        self.view(|view| metrics::collect(view, &host))
    }

    fn ready(&self, requests: ReadyFor) -> Result<(), String> {
        self.view(|view| view.ready(requests))?;
        match &self.environment.redis {
            Some(redis)
                if !redis.is_listening.load(Ordering::Relaxed)
                    && (requests == ReadyFor::AllKeys || self.can_serve()) =>
            {
                Err("the Redis listener is not open yet".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn elsewhere(&self) -> Option<Elsewhere> {
        self.view(|view| view.elsewhere())
    }

    fn is_changing_layout(&self) -> bool {
        self.handle.inspect(Node::is_changing_layout)
    }

    fn has_node(&self, node: NodeId) -> bool {
        self.settings.nodes.contains(&node)
            || self.handle.inspect(|it| it.peers().any(|peer| peer.id == node))
    }

    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>> {
        let handle = self.handle.clone();
        let busy = "a snapshot is already being written";
        exclusively(&self.snapshots, Err(busy.to_owned()), async move {
            let info = handle.snapshot().await.map_err(|error| with_causes(&error))?;
            Ok(json!({ "path": info.path, "bytes": info.bytes, "records": info.records }))
        })
    }

    fn backup(&self, name: String) -> oneshot::Receiver<Result<Value, NoBackup>> {
        let handle = self.handle.clone();
        let busy = "a backup is already being written";
        exclusively(&self.backups, Err(NoBackup::Failed(busy.to_owned())), async move {
            await_cluster_id(&handle).await;
            match handle.backup(name).await {
                Ok(info) => {
                    let path = info.path.display().to_string();
                    let has_pages = trees::has_pages(&handle).await;
                    Ok(json!(wire::BackupReport {
                        path,
                        files: info.files,
                        bytes: info.bytes,
                        has_pages
                    }))
                }
                Err(BackupError::NotEmpty(path)) => {
                    Err(NoBackup::Exists(format!("{} is there already", path.display())))
                }
                Err(error) => Err(NoBackup::Failed(with_causes(&error))),
            }
        })
    }

    fn change_layout<'a>(
        &'a self,
        changes: &'a NodeChanges,
    ) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move {
            let (plan, change) = self.plan(changes)?;
            if !changes.is_plan {
                let start =
                    if changes.is_forced { Command::ForceLayout } else { Command::ChangeLayout };
                self.run_layout_command(start(Box::new(change))).await?;
            }
            Ok(json!(plan))
        })
    }

    fn abort_layout_change(&self, on_epoch: u64) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(self.run_layout_command(Command::AbortLayoutChange { on_epoch }))
    }

    fn accept_stream(&self, mut request: Request<Incoming>) -> Answer {
        let own = self.handle.introduction();
        let (answer, accepting) = self.acceptor.accept_as(&mut request, own.as_ref());
        if let Some(accepting) = accepting {
            tokio::spawn(self.handle.serve_peer(accepting.unwrapped_by(bare_socket)));
        }
        answer
    }

    fn answered(&self, method: &Method, status: StatusCode, took: Duration) {
        self.observed.answered(method, status, took);
    }

    fn settings(&self) -> &HttpSettings {
        &self.settings
    }

    fn access(&self) -> Arc<Access> {
        self.environment.clients.access.current()
    }

    fn access_replaced(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.environment.clients.access.replaced())
    }

    fn announce_stop(&self) {
        self.set_stopping();
        self.handle.announce_stop();
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

/// Runs `work` to completion, even if the caller stops waiting. If no permit is available, the
/// result is `busy` instead.
fn exclusively<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    busy: T,
    work: impl Future<Output = T> + Send + 'static,
) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let permit = Arc::clone(permits).try_acquire_owned();
    tokio::spawn(async move {
        let outcome = if permit.is_ok() { work.await } else { busy };
        drop(permit); // before the caller can send its next request
        let _ = sender.send(outcome); // the caller may have gone
    });
    receiver
}

/// The message of an error, followed by those of its causes.
fn with_causes(error: &(dyn Error + 'static)) -> String {
    let chain = std::iter::successors(Some(error), |error| (*error).source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
