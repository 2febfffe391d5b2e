//! Tracks the reads of each node's log, and the data that the log has lost, for the invariant `told`.

use quorate_node::LogPage;

use super::World;

/// What the watches have found in the log of one machine.
#[derive(Debug, Default)]
pub(crate) struct LogReads {
    /// The node's incarnation at the latest read.
    incarnation: Option<u64>,
    /// The process that has served the latest read, and the time of its first one.
    first_read: Option<(u64, u64)>,
    /// When a read has last met a new incarnation, or frames that a fault has made unreadable.
    last_loss_us: Option<u64>,
}

impl World {
    pub(super) fn note_log_read(&mut self, node: usize, page: &LogPage) {
        let incarnation = self.node(node).map(|it| it.writer().incarnation);
        let machine = &mut self.machines[node];
        let reads = &mut machine.log_reads;
        let is_replaced = reads.incarnation.is_some() && reads.incarnation != incarnation;
        if is_replaced || page.has_lost && (machine.damaged || machine.has_broken_disk) {
            reads.last_loss_us = Some(self.now_us);
        }
        reads.incarnation = incarnation;
        if reads.first_read.is_none_or(|(process, _)| process != machine.life) {
            reads.first_read = Some((machine.life, self.now_us));
        }
    }

    /// Whether the logs of all owners of some key, in an epoch from `first_epoch` on, have lost data since `since_us`.
    pub(crate) fn have_all_owners_lost_data(&self, first_epoch: u64, since_us: u64) -> bool {
        let has_lost = |node: usize| self.machines[node].log_reads.last_loss_us >= Some(since_us);
        self.epochs_from(first_epoch).any(|epoch| {
            let ring = self.epoch(epoch).before.ring();
            let mut arcs = ring.arcs();
            arcs.any(|(_, mut owners)| owners.all(|id| self.number_of(*id).is_some_and(has_lost)))
        })
    }

    /// Whether some node's log was read before `at_us`, and its process has been running since.
    pub(crate) fn is_watched_since(&self, at_us: u64) -> bool {
        self.machines.iter().any(|machine| {
            let first_read = machine.log_reads.first_read;
            first_read.is_some_and(|(process, read_us)| process == machine.life && read_us < at_us)
        })
    }
}
