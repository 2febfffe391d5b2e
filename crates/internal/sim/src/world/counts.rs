//! Counts the states that a run reaches.

use quorate_node::{PeerMessage, PeerResponse, PutOutcome, Refusal, Rejection, Reply, StoreResult};
use quorate_quorum::{Outcome, Round};

use super::World;

impl World {
    /// Adds a node's counters to the coverage. Call it once, when its process or the run ends.
    pub(crate) fn count_what_it_did(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else { return };
        crate::limits::count_full(process, &mut self.coverage);
        let counters = process.node.counters();
        let hints = process.node.hints().stats(0);
        let rounds = process.node.round_counters();
        let transactions = process.node.transaction_counters();
        let trees = process.node.tree_counters();
        let exchanged = process.node.anti_entropy();
        let moved = exchanged.map_or(0, |stats| stats.total_pulled + stats.total_pushed);
        let aborted = exchanged.map_or(0, |stats| stats.total_errors);
        for (what, times) in [
            ("state: write in a second round", counters.second_rounds),
            ("state: second round superseded by a concurrent write", counters.superseded_again),
            ("state: tombstone sent by read repair", counters.tombstone_repairs),
            ("state: hint for a node that holds newer", counters.hints_superseded),
            ("state: request refused for load", counters.refused_overloaded),
            ("state: write refused for the clock", counters.refused_clock_ahead),
            ("state: read hedged", counters.hedges),
            ("state: version too far ahead refused", counters.refused_too_far_ahead),
            ("state: operation forwarded", rounds.forwarded),
            ("state: operation shared a round", rounds.operations - rounds.rounds),
            ("state: hint delivered", hints.delivered),
            ("state: hint expired", hints.expired),
            ("state: hint dropped for space", hints.evicted),
            ("state: hint refused for space", hints.refused),
            ("state: record moved by anti-entropy", moved),
            ("state: exchange aborted", aborted),
            ("state: damaged record asked of other owners", counters.heals),
            ("state: transaction committed", transactions.committed),
            ("state: transaction failed by an item", transactions.item_failed),
            ("state: transaction ended in an error", transactions.failed),
            ("state: attempt aborted by another node", transactions.aborted),
            ("state: transaction delegated", transactions.delegated),
            ("state: lock given up for an older attempt", transactions.yields),
            ("state: operation waited for a lock", transactions.lock_waits),
            ("state: lock released for its holder", transactions.resolved_locks),
            ("state: flush published", trees.flushes),
            ("state: flush failed or replaced", trees.failed_flushes),
            ("state: page fetched", trees.pages_fetched),
            ("state: page deleted", trees.pages_deleted),
        ] {
            self.coverage.add(what, times);
        }
    }

    /// Counts a variant of `Input` or `Command`, once per run.
    pub(super) fn count_variant(&mut self, variant: &'static str) {
        if !self.variants.contains(&variant) {
            self.variants.push(variant);
            self.coverage.count(variant);
        }
    }

    pub(super) fn count_message(&mut self, message: &PeerMessage) {
        let PeerMessage::Response { body, .. } = message else { return };
        self.coverage.count(match body {
            PeerResponse::Put(PutOutcome::Superseded(_)) => "state: write superseded at a replica",
            PeerResponse::BaseMissing => "state: base of a delta missing",
            PeerResponse::ReadBatch(batch) if batch.results.len() > 1 => {
                "state: several keys read in one message"
            }
            PeerResponse::Declined => "state: forwarded write declined",
            PeerResponse::Contended => "state: contention reported to a node that is no owner",
            _ => return,
        });
    }

    pub(super) fn count_store_result(&mut self, node: usize, result: &StoreResult) {
        // The disk is full or has failed, or a limit of the store is reached.
        if let StoreResult::Written(PutOutcome::Refused(_))
        | StoreResult::Read(PeerResponse::Refused(_)) = result
        {
            self.note_node_fault(node, self.now_us);
        }
        match result {
            StoreResult::Written(PutOutcome::Refused(Refusal::DiskFull)) => {
                self.coverage.count("state: write refused by a full disk");
            }
            StoreResult::PromiseTable(table) => self.count_promises(node, table),
            _ => {}
        }
    }

    pub(super) fn count_reply(&mut self, reply: &Reply) {
        match reply {
            Reply::Written(written) => {
                if written.receipt.sloppy {
                    self.coverage.count("state: fallback counted for a write");
                }
                if written.receipt.round == Round::Second {
                    self.coverage.count("state: write acknowledged in its second round");
                }
            }
            Reply::Read(read) if read.receipt.sloppy => {
                self.coverage.count("state: fallback counted for a read");
            }
            Reply::WriteFailed { failure, .. } if failure.error.outcome() == Outcome::Rejected => {
                self.coverage.count("state: write rejected");
            }
            Reply::Rejected(Rejection::NoSpace(_)) => {
                self.coverage.count("state: write rejected for a shortage");
            }
            _ => {}
        }
    }
}
