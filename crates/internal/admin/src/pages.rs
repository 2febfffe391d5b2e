//! The pages that show a node's state, as JSON.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_client::internal as wire;
use quorate_config::{ClusterConfig, RequiredAuth};
use quorate_http::{DebugPage, ShownKey};
use quorate_layout::RestoreWait;
use quorate_local::{DataDir, HINTS_DIR};
use quorate_membership::PeerState;
use quorate_node::{
    ClusterId, Comparison, Level, Node, NotReady, Now, PeerStatus, RecoveryStatus,
    internal::ReadyFor,
};
use quorate_record::{Key, NodeId};
use quorate_runtime::Handle;
use quorate_runtime::ScrubStatus;
use quorate_storage::SyncPolicy;
use quorate_transport::PeerLinks;
use serde_json::{Value, json};

use crate::{Environment, held_hints, overview::Observed};

/// A read-only view of the state from which status pages are rendered.
pub(crate) struct View<'a> {
    pub(crate) node: &'a Node,
    pub(crate) data_dir: &'a DataDir,
    pub(crate) links: &'a PeerLinks,
    /// The node is already locked, so calling a method that locks it would deadlock.
    pub(crate) handle: &'a Handle,
    pub(crate) scrub: ScrubStatus,
    pub(crate) config: &'a ClusterConfig,
    pub(crate) environment: &'a Environment,
    pub(crate) observed: &'a Observed,
    pub(crate) now: Now,
}

impl View<'_> {
    pub(crate) fn page(&self, page: &DebugPage) -> Value {
        match page {
            DebugPage::Hints => json!(self.hints()),
            DebugPage::AntiEntropy => self.anti_entropy(),
            DebugPage::Persist => self.persist(),
            DebugPage::Ring { key: Some(key) } => self.preference(key),
            DebugPage::Ring { key: None } => self.ring(),
            DebugPage::Peers => json!(self.peers()),
            DebugPage::Status => json!(self.status()),
            DebugPage::Convergence => json!(self.convergence()),
        }
    }

    fn hints(&self) -> wire::Hints {
        let book = self.node.hints();
        let all = book.stats(self.now.wall_ms);
        let targets: Vec<_> =
            book.targets(self.now.wall_ms).filter(|it| held_hints::is_node(it.target)).collect();
        let pending = self.node.pending_writes(self.now);
        let owing = targets.iter().filter(|target| target.count > 0);
        let per_target = targets
            .iter()
            .map(|target| {
                let page = wire::TargetHints {
                    count: target.count,
                    bytes: target.bytes,
                    oldest_age_ms: target.oldest_age_ms,
                    state: target.state.to_string(),
                    window: target.window,
                    last_error: target.last_error.as_ref().map(ToString::to_string),
                };
                (target.target.to_string(), page)
            })
            .collect();
        wire::Hints {
            count: held_hints::count(self.node, self.now.wall_ms),
            bytes: all.bytes,
            oldest_age_ms: all.oldest_age_ms,
            targets: owing.map(|target| target.target.to_string()).collect(),
            per_target,
            pending_writes: wire::PendingWrites {
                count: pending.count,
                oldest_age_ms: pending.oldest_age_ms,
                restored: pending.restored,
                unprotected: pending.unprotected,
            },
            delivered: all.delivered,
            dead: all.dead,
            damaged: all.damaged,
            expired: all.expired,
            evicted: all.evicted,
            refused: all.refused,
            max_bytes: self.config.hint_max_bytes,
            wal: self.data_dir.path().join(HINTS_DIR).display().to_string(),
        }
    }

    fn anti_entropy(&self) -> Value {
        let stats = self.node.anti_entropy();
        let last = |value: fn(&Stats) -> u64| stats.map_or(0, value);
        json!({
            "enabled": stats.is_some(),
            "interval_ms": millis(self.config.anti_entropy_interval),
            "max_per_tick": self.config.anti_entropy_max_per_tick,
            "rounds": last(|stats| stats.exchanges),
            "last_peer": stats.and_then(|stats| stats.last_peer).map(|peer| peer.to_string()),
            "last_run_unix": last(|stats| stats.last_run_ms.unwrap_or(0) / 1_000),
            "last_dur_ms": stats.map_or(0, |stats| millis(stats.last_took)),
            "last_compared": last(|stats| stats.last_compared),
            "last_pulled": last(|stats| stats.last_pulled),
            "last_pushed": last(|stats| stats.last_pushed),
            "total_compared": last(|stats| stats.total_compared),
            "total_pulled": last(|stats| stats.total_pulled),
            "total_pushed": last(|stats| stats.total_pushed),
            "total_bytes_sent": last(|stats| stats.total_bytes_sent),
            "total_bytes_received": last(|stats| stats.total_bytes_received),
            "total_unexplained": last(|stats| stats.total_unexplained),
            "total_errors": last(|stats| stats.total_errors),
            "last_error": stats.and_then(|stats| stats.last_error.clone()),
        })
    }

    fn persist(&self) -> Value {
        let stats = self.data_dir.store().stats();
        let sync = match stats.sync {
            SyncPolicy::Always => "always".to_owned(),
            SyncPolicy::Interval(interval) => format!("{}ms", millis(interval)),
            SyncPolicy::Os => "os".to_owned(),
        };
        json!({
            "kv_wal": stats.log_dir,
            "kv_snapshot": stats.snapshot.as_ref().map(|info| &info.path),
            "snapshot_dir": stats.snapshot_dir,
            "wal_ops": stats.wal_ops,
            "wal_bytes": stats.wal_bytes,
            "snapshot_tick": self.config.snapshot_interval.map_or(0, |every| every.as_secs()),
            "snapshots": stats.snapshots,
            "sync_policy": sync,
            "segments": stats.segments,
            "live_bytes": stats.live_bytes,
            "dead_bytes": stats.dead_bytes,
            "tombstones": stats.tombstones,
            "unfinished_records": self.data_dir.store().unfinished().len(),
            "damaged": stats.damaged,
            "healed_records": stats.healed,
            "damaged_segments": self.node.damaged_segments(),
            "refilled_segments": self.node.refilled_segments(),
            "healing": self.node.healing(),
            "scrub": self.scrub_page(),
            "compacted_segments": stats.compacted_segments,
            "compacted_bytes": stats.compacted_bytes,
            "queued_bytes": stats.queued_bytes,
            "keys": stats.keys,
            "recovered_records": stats.recovered_records,
            "truncated_bytes": stats.truncated_bytes,
            "corrupt_frames": stats.corrupt_frames,
            "failed": self.data_dir.store().poisoned().map(|why| why.to_string()),
        })
    }

    fn scrub_page(&self) -> Value {
        let ScrubStatus { interval, began_ms, progress, passes, records, bytes, damaged, .. } =
            self.scrub;
        json!({
            "interval_s": interval.map_or(0, |interval| interval.as_secs()),
            "running": progress.is_some(),
            "progress": progress,
            "last_began_unix_ms": began_ms,
            "passes": passes,
            "records": records,
            "bytes": bytes,
            "damaged": damaged,
        })
    }

    fn ring(&self) -> Value {
        let ring = self.node.ring();
        let nodes: BTreeMap<&str, Value> = ring
            .nodes()
            .iter()
            .map(|node| {
                let page = json!({
                    "share": ring.share(&node.id),
                    "ownership": ring.ownership(&node.id),
                    "vnodes": ring.vnodes_of(&node.id),
                    "zone": node.zone,
                    "weight": node.weight,
                });
                (node.id.as_str(), page)
            })
            .collect();
        json!({
            "nodes": nodes,
            "n": ring.owners(),
            "vnodes": ring.vnodes(),
            "fingerprint": format!("{:016x}", ring.fingerprint()),
        })
    }

    fn preference(&self, key: &Key) -> Value {
        let ring = self.node.ring();
        let token = quorate_ring::token(key.as_bytes());
        let preference: Vec<&str> = ring.preference(token).map(NodeId::as_str).collect();
        let mut page = json!(ShownKey::new(key));
        page["token"] = format!("{token:016x}").into();
        page["preference"] = preference.into();
        page["n"] = ring.owners().into();
        page
    }

    fn peers(&self) -> BTreeMap<String, wire::PeerView> {
        self.node.peers().map(|peer| (peer.id.to_string(), self.peer(&peer))).collect()
    }

    fn peer(&self, peer: &PeerStatus) -> wire::PeerView {
        let link = self.links.get(peer.id);
        let connected = link.is_some_and(|link| link.is_connected());
        let evidence = self.node.evidence(peer.id, self.now);
        let ago = |at: Option<Instant>| {
            at.map(|at| millis(self.now.instant.saturating_duration_since(at)))
        };
        let rtt_ms = |rtt: Option<Duration>| rtt.map(|rtt| rtt.as_secs_f64() * 1_000.0);
        wire::PeerView {
            addr: self.addr_of(peer.id),
            admin_addr: self.operated_at(peer.id),
            state: match peer.state {
                PeerState::Up => wire::Liveness::Up,
                PeerState::Suspect => wire::Liveness::Suspect,
                PeerState::Down => wire::Liveness::Down,
            },
            connected,
            incarnation: peer.incarnation,
            instance: self.node.process_of(peer.id).map(|it| it.instance().to_string()),
            disputed: self.node.is_disputed(peer.id),
            reason: evidence.map(|evidence| evidence.reason.to_string()),
            phi: evidence.and_then(|evidence| evidence.phi),
            rtt_ms: rtt_ms(peer.rtt),
            usual_rtt_ms: rtt_ms(evidence.and_then(|evidence| evidence.usual_rtt)),
            last_seen_ms: ago(evidence.and_then(|evidence| evidence.last_answered)),
            last_spoke_ms: ago(evidence.and_then(|evidence| evidence.last_spoke)),
            recovering: peer.is_recovering,
            progress: peer.progress,
            in_flight: peer.in_flight,
            queued_bytes: link.map_or(0, |link| link.queued_bytes()),
            clock_offset_ms: peer.clock_offset_ms,
            last_error: link.filter(|_| !connected).and_then(|link| link.last_error()),
            last_error_code: link
                .filter(|link| link.is_other_cluster())
                .map(|_| wire::ErrorCode::OtherCluster),
        }
    }

    fn status(&self) -> wire::NodeStatus {
        let writer = self.node.writer();
        let hints = self.node.hints().stats(self.now.wall_ms);
        let store = self.data_dir.store().stats();
        let counters = self.node.counters();
        let ready = self.ready(ReadyFor::Requests);
        let auth = self.required_auth();
        let process_nodes = self.environment.clients.process.iter().flat_map(|it| it.member.ids());
        wire::NodeStatus {
            node: writer.node.to_string(),
            incarnation: writer.incarnation,
            instance: self.node.process().map(|process| process.instance().to_string()),
            cluster_id: self.node.cluster_id().map(|id| format!("{:016x}", id.number())),
            process_nodes: process_nodes.map(|id| id.to_string()).collect(),
            cluster_id_confirmed: self.node.cluster_id().map(ClusterId::is_confirmed),
            addr: self.environment.addr.to_string(),
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            level: self.node.level().number(),
            epoch: self.node.epoch(),
            member: self.node.layout().is_none_or(|layout| layout.is_member),
            newest_level: Level::NEWEST.number(),
            state: if ready.is_ok() { wire::Readiness::Ready } else { wire::Readiness::NotReady },
            reason: ready.err(),
            summary: self.summary(),
            uptime_ms: Some(millis(
                self.now.instant.saturating_duration_since(self.environment.started),
            )),
            quorum: self.sizes(),
            sloppy: self.config.sloppy,
            authenticated: !self.environment.clients.access.current().cluster_secrets.is_empty()
                || self.config.tls.is_some(),
            tls: self.config.tls.is_some(),
            atomic_by_default: self.config.is_atomic_by_default,
            plain_by_default: self.config.is_plain_by_default,
            insecure: self.config.insecure,
            open_to_clients: self
                .config
                .is_open_to_clients(&self.environment.clients.access.current()),
            required_auth: Some(wire::AuthStatus {
                clients: Some(auth.clients),
                operators: Some(auth.operators),
            }),
            keys: self.observed.key_count(&store).keys,
            bytes: store.live_bytes,
            hints: held_hints::count(self.node, self.now.wall_ms),
            pending_writes: self.node.pending_writes(self.now).count,
            hint_bytes: hints.bytes,
            differs: self.differs(),
            compared_ms: self.compared().map(|(_, ago)| millis(ago)),
            change: self.change(),
            clock: self.clock(),
            peers_behind: self.node.peers_behind().map(|id| id.to_string()).collect(),
            open_requests: self.node.open_requests(),
            writes: counters.writes,
            reads: counters.reads,
            second_rounds: counters.second_rounds,
            buried: counters.buried,
            below: counters.below,
            standing: self.standing(),
            peers: self.peers(),
        }
    }

    pub(crate) fn required_auth(&self) -> RequiredAuth {
        RequiredAuth::of(&self.environment.clients.access.current(), self.config.tls.is_some())
    }

    /// Whether the node votes in quorums, and up to when tombstones have been purged.
    fn standing(&self) -> wire::Standing {
        let names = |nodes: Vec<NodeId>| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>();
        let recovery = self.node.recovery().map(|recovery| wire::Recovery {
            done: names(recovery.done),
            waiting: names(recovery.waiting),
            away: names(recovery.away),
        });
        let horizon = self.node.horizon();
        wire::Standing {
            state: if recovery.is_some() {
                wire::Voting::Recovering
            } else {
                wire::Voting::Counted
            },
            recovery,
            horizon_unix_ms: horizon.horizon.wall_ms(),
            floor_unix_ms: horizon.floor.wall_ms(),
            rounds: horizon.rounds,
            held_back_by: names(horizon.held_back_by),
            purge_obstacle: self.purge_obstacle().map(|it| it.text),
        }
    }

    /// The time that the node uses, and its offset from the wall clock.
    fn clock(&self) -> wire::ClockStatus {
        let clock = self.node.clock(self.now);
        wire::ClockStatus {
            time_unix_ms: clock.time_ms,
            wall_unix_ms: clock.wall_ms,
            version_unix_ms: clock.version_ms,
            expiry_unix_ms: clock.expiry_ms,
            ahead_of_wall_ms: clock.time_ms.wrapping_sub(clock.wall_ms).cast_signed(),
        }
    }

    /// Explains why clock skew makes writes fail, and how to fix it.
    fn refused_versions(&self) -> String {
        let clock = self.node.clock(self.now);
        let ahead_s = clock.version_ms.saturating_sub(clock.wall_ms) / 1_000;
        let behind: Vec<NodeId> = self.node.peers_behind().collect();
        let refused = if behind.is_empty() {
            "it rejects those of its peers".to_owned()
        } else {
            format!("they are rejected by {}", listed(behind))
        };
        format!(
            "clocks are or were wrong: versions of this node are {ahead_s} s ahead of its wall clock, and {refused}; \
             correct the clocks that are wrong, and if this stays, POST /admin/clock?unix_ms={} to every node (see \
             \"Clocks\" in docs/operations/troubleshooting.md)",
            clock.version_ms,
        )
    }

    /// The total number of keys that differed in the latest comparison with each peer, or `None` if
    /// some peer has not been compared yet.
    fn differs(&self) -> Option<u64> {
        self.node.comparisons().map(|(_, it)| it.map(|it| it.differing)).sum()
    }

    /// The result of the latest comparison with each peer, and the ranges that this node shares
    /// with its peers.
    fn convergence(&self) -> wire::Convergence {
        let peers = self
            .node
            .comparisons()
            .map(|(peer, comparison)| (peer.to_string(), comparison_page(comparison)))
            .collect();
        let ranges = self.node.owned_ranges().into_iter().map(|range| wire::SharedRange {
            first: format!("{:016x}", range.tokens.start()),
            last: format!("{:016x}", range.tokens.end()),
            peers: range.peers.iter().map(NodeId::to_string).collect(),
        });
        wire::Convergence {
            node: self.node.writer().node.to_string(),
            // This includes pending writes, because delivering one can change the replicas.
            hints: self.node.hints().stats(self.now.wall_ms).count,
            peers,
            ranges: ranges.collect(),
        }
    }

    /// Whether this node is ready for these requests, or else the reason for operators.
    pub(crate) fn ready(&self, requests: ReadyFor) -> Result<(), String> {
        self.disk_readiness()?;
        self.node.readiness_for(requests, self.now).map_err(|reason| match reason {
            NotReady::NotAMember => {
                let Some(members) = self.elsewhere().map(|it| it.members.join(", ")) else {
                    return "this node is saving the layout that adds it to the cluster".to_owned();
                };
                let summary = self.node.layout().map(|layout| self.layout_summary(&layout).text);
                format!("{}; the members are at {members}", summary.unwrap_or_default())
            }
            NotReady::SecondProcess { seen_by, process } => {
                let id = self.node.writer().node;
                format!("another process runs as node {id} at {process}, according to {seen_by}; stop one of the two")
            }
            NotReady::Recovering(RecoveryStatus { done, away, waiting }) => {
                let remedy = self.restore_wait().or_else(|| self.suspension_wait(&away));
                let [done, away, waiting] = [done, away, waiting].map(listed);
                format!(
                    "waiting for the other replicas before serving reads; compared with: {done}; not yet with: {waiting}; not up: {away}{}",
                    remedy.unwrap_or_default()
                )
            }
            NotReady::NotReachedBy(peers) => format!(
                "waiting for {} to connect to this node at {}; if that address is a host name, DNS may still have its old IP address",
                listed(peers),
                self.dialed_at(self.node.writer().node).unwrap_or_default()
            ),
            NotReady::Founding => "checking whether this node belongs to an existing cluster".to_owned(),
            NotReady::DiskHangs => "the disk hangs: an operation has taken more than 5 s".to_owned(),
            NotReady::ClockSkew => self.refused_versions(),
            NotReady::TooFewReplicas { needed } => self.too_few_replicas(needed),
            other => format!("{other:?}"),
        })
    }

    /// Explains why a rebuild waits for a suspended member among those that are `away`.
    fn suspension_wait(&self, away: &[NodeId]) -> Option<String> {
        let node = away.iter().find(|node| self.node.suspended().contains(node))?;
        Some(format!(
            ". {node} is suspended, but keeps its vote on the layout, which this node needs to recover its own. Start {node}, or if it \
             is permanently lost, run `quorate gone {node}` against this node"
        ))
    }

    /// Explains what a node waits for if the whole cluster is being restored.
    fn restore_wait(&self) -> Option<String> {
        Some(match self.node.layout()?.restore_wait? {
            RestoreWait::Unreported(nodes) => format!(
                ". This node was restored from a backup. If the whole cluster is being restored, restore and start {} too; \
                 for a node without a backup, run `quorate gone ID` against every restored node",
                listed(nodes.into_iter().collect())
            ),
            RestoreWait::Outdated(nodes) => format!(
                ". The backups of {} are from before a layout change, and lack keys that these nodes own now. Restore them \
                 from later backups, or accept the loss with `quorate gone ID` against every node",
                listed(nodes.into_iter().collect())
            ),
            RestoreWait::OtherHistory => ". This node's backup has a layout that the cluster abandoned when it was restored from \
                older backups. Start the node with an empty data directory"
                .to_owned(),
        })
    }

    fn too_few_replicas(&self, r: usize) -> String {
        let peers = |which: fn(&PeerStatus) -> bool| {
            listed(self.node.peers().filter(which).map(|peer| peer.id).collect())
        };
        let filled = peers(|peer| peer.is_recovering);
        let away = peers(|peer| peer.state != PeerState::Up);
        let disputed =
            self.node.peers().map(|peer| peer.id).filter(|id| self.node.is_disputed(*id));
        let disputed = match listed(disputed.collect()).as_str() {
            "none" => String::new(),
            nodes => format!("; run by two processes: {nodes}"),
        };
        format!(
            "some keys have fewer than {r} voting replicas; recovering: {filled}; not up: {away}{disputed}"
        )
    }
}

/// Formats node ids as a comma-separated list, or `none`.
fn listed(nodes: Vec<NodeId>) -> String {
    let names: Vec<_> = nodes.iter().map(NodeId::as_str).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

type Stats = quorate_antientropy::RoundsStats<NodeId>;

fn comparison_page(comparison: Option<Comparison>) -> wire::PeerComparison {
    let result = comparison.map(|Comparison { as_of_ms, since_ms, equal, differing, complete }| {
        wire::ComparisonResult {
            equal,
            differing,
            complete,
            as_of_unix_ms: as_of_ms,
            since_unix_ms: since_ms,
        }
    });
    wire::PeerComparison { compared: result.is_some(), result }
}

pub(crate) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
