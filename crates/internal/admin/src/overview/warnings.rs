//! The conditions that need an operator before they cause an outage.

use std::time::Duration;

use quorate_client::internal::split_database;
use quorate_client::internal::{Warning, WarningKind};
use quorate_membership::PeerState;
use quorate_node::Fullness;
use quorate_record::{Key, NodeId};
use quorate_runtime::internal::OversizedReport;

use super::share_with_fewer;
use crate::{layouts::listed, pages::View};

/// A forwarded update that meets one conflict takes this many round trips.
const ROUND_TRIPS_PER_TIMEOUT: u32 = 6;
/// How long the warning about an unprotected write lasts.
const UNPROTECTED_WARNING: Duration = Duration::from_mins(15);
/// How long the warning about a request that is too large lasts. Workers and schedulers retry more often.
const OVERSIZED_WARNING: Duration = Duration::from_secs(90);

pub(super) fn warning(kind: WarningKind, node: NodeId, text: String) -> Warning {
    Warning { kind, node: node.to_string(), text, key: None }
}

impl View<'_> {
    /// The warnings about this node and the peers that it reaches, most severe first.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let mut warnings: Vec<Warning> =
            self.reachable().flat_map(|node| self.space_warnings(node)).flatten().collect();
        warnings.extend(self.purge_warning());
        warnings.extend(self.timeout_warning());
        warnings.extend(self.setup_warnings());
        warnings.extend(self.node.suspended().iter().map(|&node| {
            let text = format!("{node} is suspended, so its keys have one copy less. Start it, and it is rebuilt from the other replicas.");
            warning(WarningKind::Suspended, node, text)
        }));
        warnings.sort_by(|one, other| (one.kind, &one.node).cmp(&(other.kind, &other.node)));
        warnings
    }

    /// The writes that are rejected for lack of space, if there are any.
    pub(super) fn space_outage(&self) -> Option<&'static str> {
        let with_disk = self.storing_nodes();
        if self.reachable().any(|it| self.is_disk_full(it))
            && share_with_fewer(self.node.ring(), self.sizes().w, |it| with_disk.contains(it)) > 0.0
        {
            return Some(
                "The disks are full: new data is rejected, while reads, overwrites and deletes continue.",
            );
        }
        let is_full = self.reachable().any(|it| self.node.shortage(it).memory >= Fullness::Full);
        is_full
            .then_some("The memory is full: new keys are rejected, while other requests continue.")
    }

    pub(super) fn reachable(&self) -> impl Iterator<Item = NodeId> {
        let peers = self.node.peers().filter(|peer| peer.state != PeerState::Down);
        peers.map(|peer| peer.id).chain([self.node.writer().node])
    }

    fn space_warnings(&self, node: NodeId) -> [Option<Warning>; 2] {
        let describe = |fullness, [low, full]: [WarningKind; 2], resource: &str, remedy: &str| {
            let (kind, state) = match fullness {
                Fullness::Ample => return None,
                Fullness::Low => (low, "running out"),
                _ => (full, "full"),
            };
            // The nodes of a shared disk get the same text, which `status` and the console show once.
            let nodes =
                if low == WarningKind::DiskLow { self.on_disk_of(node) } else { vec![node] };
            let nodes = listed(nodes);
            Some(warning(
                kind,
                node,
                format!(
                    "The {resource} of {nodes} is {state}. Delete keys, add nodes, or {remedy}."
                ),
            ))
        };
        let shortage = self.node.shortage(node);
        [
            describe(
                shortage.disk,
                [WarningKind::DiskLow, WarningKind::DiskFull],
                "disk",
                "add disk space",
            ),
            describe(
                shortage.memory,
                [WarningKind::MemoryLow, WarningKind::MemoryFull],
                "memory",
                "raise max_memory_bytes",
            ),
        ]
    }

    /// The text of the warning about records that are still damaged after an attempt to repair them.
    pub(super) fn damaged_records(&self) -> Option<String> {
        let store = self.data_dir.store();
        let is_damaged = |token: u64| store.damaged_tokens(token.checked_sub(1), 1) == [token];
        let mut failed = self.node.failed_repairs().peekable();
        failed.peek()?;
        (store.stats().damaged > 0 && failed.any(is_damaged)).then(|| format!(
            "{} has damaged records of which no reachable replica has a good copy. Start the nodes that are down, or write the keys again with consistency=plain.",
            self.node.writer().node,
        ))
    }

    /// The warnings about collections that have lost pages.
    pub(super) fn lost_pages(&self) -> Vec<Warning> {
        let text = "A Redis collection has lost a page, so requests for some of its elements fail. Restore or delete it; `quorate export` saves the rest.";
        let name = |key: &Key| match split_database(key.as_bytes()).unwrap_or((0, key.as_bytes())) {
            (0, name) => format!("'{}'", name.escape_ascii()),
            (database, name) => format!("'{}' in database {database}", name.escape_ascii()),
        };
        let unnamed = warning(WarningKind::LostPage, self.node.writer().node, text.into());
        let keys = &self.observed.samples().damaged_keys;
        keys.iter().map(|key| Warning { key: Some(name(key)), ..unnamed.clone() }).collect()
    }

    /// The warning about a request that was recently rejected for its size. Only those who may see keys get its description.
    pub(super) fn oversized_transaction(&self) -> Option<Warning> {
        let OversizedReport { at, request, advice } = OversizedReport::of(self.node)?;
        if self.now.instant.saturating_duration_since(at) >= OVERSIZED_WARNING {
            return None;
        }
        let own = self.node.writer().node;
        let text = format!(
            "{own} has rejected a Redis request that is too large, which can stop a job queue. {advice}"
        );
        Some(Warning {
            key: Some(request),
            ..warning(WarningKind::OversizedTransaction, own, text)
        })
    }

    /// The text of the warning about locks that this node cannot release. It names no key, because monitoring tokens can read it.
    pub(super) fn stuck_locks(&self) -> Option<String> {
        let locks: Vec<_> = self.node.stuck_locks(self.now).collect();
        let oldest = locks.iter().max_by_key(|it| it.age)?;
        let keys = if locks.len() == 1 { "1 key".into() } else { format!("{} keys", locks.len()) };
        let owners = self.node.ring().owners_of_key(oldest.journal.as_bytes());
        Some(format!(
            "{} cannot release the transaction locks of {keys}, so atomic requests for them fail. The oldest is from {}, and needs a majority of {}. Start the nodes that are down, or free their disks.",
            self.node.writer().node,
            oldest.holder,
            listed(owners.copied()),
        ))
    }

    /// The text of the warning about writes that this node has recently acknowledged without keeping them as pending writes.
    pub(super) fn unprotected_writes(&self) -> Option<String> {
        self.node
            .pending_writes(self.now)
            .since_unprotected
            .filter(|it| *it < UNPROTECTED_WARNING)?;
        Some(format!(
            "{} has acknowledged writes without a majority and could not keep them, so atomic requests can undo them. Unless their keys are damaged, it was too slow or had no room for hints: restore its connection to the other nodes, and raise hint_max_bytes or free its disk.",
            self.node.writer().node,
        ))
    }

    pub(super) fn outdated_peers(&self) -> Option<String> {
        self.node.outdated_peers().next()?;
        Some(format!(
            "{} ignores {}, whose release does not support the cluster's level. Install the current release there.",
            self.node.writer().node,
            listed(self.node.outdated_peers()),
        ))
    }

    fn timeout_warning(&self) -> Option<Warning> {
        let (distance, peer) = self.reachable().map(|it| (self.node.distance(it), it)).max()?;
        let own = self.node.writer().node;
        let needed = distance * ROUND_TRIPS_PER_TIMEOUT;
        let distance_ms = distance.as_millis();
        let needed_ms = needed.as_millis().next_multiple_of(500);
        let text = format!(
            "A round trip from {own} to {peer} takes {distance_ms} ms, so updates may time out. Raise timeout_ms to {needed_ms}."
        );
        (self.node.rules().settings().timeout < needed)
            .then(|| warning(WarningKind::ShortTimeout, own, text))
    }
}
