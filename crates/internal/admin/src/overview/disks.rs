//! Which disks do not store writes, and why. Readiness, the log, the warnings and the summary all use this.

use quorate_client::internal::{Warning, WarningKind};
use quorate_local::DiskFault;
use quorate_node::Fullness;
use quorate_record::NodeId;

use super::{share_with_fewer, warnings::warning};
use crate::pages::View;

impl View<'_> {
    fn disk_fault(&self) -> Option<DiskFault> {
        self.data_dir.disk_fault(self.node.disk_hangs())
    }

    /// The fault of this node's disk, with its remedy.
    pub(crate) fn disk_warning(&self) -> Option<Warning> {
        let own = self.node.writer().node;
        let fault = self.disk_fault()?;
        let kind =
            if fault == DiskFault::Hung { WarningKind::DiskHung } else { WarningKind::DiskFailed };
        let text = match fault {
            DiskFault::LogFailed(cause) => format!(
                "The disk of {own} stores no writes, because a write to the log failed: {cause}. Check or replace the disk, and restart the node."
            ),
            DiskFault::Deleted => format!(
                "The data directory of {own} has been deleted, moved or replaced. Move it back. Or stop the node, empty the directory, and start the node to rebuild it from the other replicas."
            ),
            DiskFault::Hung => format!(
                "The disk of {own} hangs. Check the device and the kernel log, or replace the node."
            ),
            DiskFault::Rejecting(cause) => format!(
                "The disk of {own} rejects writes although it reports free space: {cause}. Check quotas, inodes and the limits of the process."
            ),
            DiskFault::HintLogFailed(cause) => format!(
                "The disk of {own} stores no hints or pending writes, because a write to the hint log failed: {cause}. Check or replace the disk, and restart the node."
            ),
            DiskFault::SegmentDeleted(path) => format!(
                "The log file {} of {own} has been deleted or moved. Put it back. Or restart the node, which then gets its records from the other replicas. If those have lost files too, run `quorate backup --all` first.",
                path.display()
            ),
        };
        Some(warning(kind, own, text))
    }

    /// Writes succeed without inodes until the log needs its next file.
    pub(super) fn inode_warning(&self) -> Option<Warning> {
        let (kind, count) = match self.data_dir.inodes() {
            Fullness::Ample => return None,
            Fullness::Low => (WarningKind::DiskLow, "few"),
            _ => (WarningKind::DiskFull, "no"),
        };
        let own = self.node.writer().node;
        let text = format!(
            "The disk of {own} has {count} free inodes, and the node needs them for new files. Delete other files on it."
        );
        Some(warning(kind, own, text))
    }

    /// Fails if a fault of its disk takes this node out of service.
    pub(crate) fn disk_readiness(&self) -> Result<(), String> {
        let is_out = match self.disk_fault() {
            // The node judges a hung disk itself, because it knows whether its peers are slow too.
            None | Some(DiskFault::Hung) => false,
            Some(DiskFault::HintLogFailed(_) | DiskFault::SegmentDeleted(_)) => false,
            Some(DiskFault::LogFailed(_) | DiskFault::Deleted) => true,
            // Only a write ends this fault, so some nodes must stay in service.
            Some(DiskFault::Rejecting(_)) => {
                let storing = self.storing_nodes();
                share_with_fewer(self.node.ring(), self.sizes().w, |it| storing.contains(it)) <= 0.5
            }
        };
        is_out.then(|| self.disk_warning()).flatten().map_or(Ok(()), |it| Err(it.text))
    }

    /// The reachable nodes whose disks have a fault.
    pub(crate) fn faulty_disks(&self) -> Vec<NodeId> {
        let own = self.node.writer().node;
        let has_own_fault = self.disk_fault().is_some();
        let samples = self.observed.samples();
        let has_fault = |id: &NodeId| {
            if *id == own {
                has_own_fault
            } else {
                samples.setups.get(id).is_some_and(super::SetupReport::has_disk_fault)
            }
        };
        let mut nodes: Vec<_> = self.reachable().filter(has_fault).collect();
        nodes.sort_unstable();
        nodes
    }

    /// The reachable nodes on the disk of `node`, including that one.
    pub(super) fn on_disk_of(&self, node: NodeId) -> Vec<NodeId> {
        let own = self.node.writer().node;
        let own_disk = self.data_dir.disk_id();
        let samples = self.observed.samples();
        let disk_of = |id| if id == own { own_disk } else { samples.setups.get(&id)?.disk_id };
        let disk = disk_of(node);
        let shares = |id: &NodeId| *id == node || (disk.is_some() && disk_of(*id) == disk);
        let mut nodes: Vec<_> = self.reachable().filter(shares).collect();
        nodes.sort_unstable();
        nodes
    }

    /// The reachable nodes whose disks are neither faulty nor full.
    pub(super) fn storing_nodes(&self) -> Vec<NodeId> {
        let faulty = self.faulty_disks();
        self.reachable().filter(|it| !faulty.contains(it) && !self.is_disk_full(*it)).collect()
    }

    pub(super) fn is_disk_full(&self, node: NodeId) -> bool {
        self.node.shortage(node).disk >= Fullness::Full
    }
}
