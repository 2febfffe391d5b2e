//! The differences that the invariant `restored` accepts, and the ends of chains that `followed` accepts.

use quorate_record::{Timestamp, Version};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveException {
    /// The archive has a write whose only copy the cluster has lost.
    LostOnlyCopy,
    /// An unacknowledged write from before the chain has taken effect after its first base.
    FailedWriteBeforeChain,
    /// A newer hint has replaced a sloppy write, or that precedes the chain, whose base does not read hints.
    ///
    /// A fallback keeps only the newest hint of a key, and a base does not read hints.
    UnarchivedHint,
    /// A cut has an outbid attempt of an update, and the reply shows only what the last attempt has read.
    OutbidUpdate,
    /// Logs that were unread at a follower's start have gaps, and a node saves its first hold only with the second pass.
    ///
    /// Nodes keep their logs only once they know of the follower.
    NoFirstBase,
    /// A torn write looks like a corrupt one, so a power failure can start a new incarnation (`docs/design/hints-and-repair.md`).
    ///
    /// The node then accepts the cursors of only its previous incarnation, and none with a relaxed `sync`.
    TornWrites,
}

impl ArchiveException {
    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::LostOnlyCopy => "exception in restored: the only copy of a write was lost",
            Self::FailedWriteBeforeChain => {
                "exception in restored: a failed write precedes the chain"
            }
            Self::UnarchivedHint => {
                "exception in restored: a hint was replaced, or precedes the chain"
            }
            Self::OutbidUpdate => {
                "exception in restored: the reads of an outbid update are unknown"
            }
            Self::NoFirstBase => "exception in followed: a chain ends before its first base",
            Self::TornWrites => "exception in followed: torn writes end a chain",
        }
    }
}

/// A key whose last archived state differs from an export.
#[derive(Debug, Default)]
pub(crate) struct DifferingKey {
    /// Whether the run has faults that destroy copies.
    pub(crate) may_lose_copies: bool,
    /// Whether the archive has a write that no member has.
    pub(crate) has_lost_write: bool,
    /// The versions that only the export has.
    pub(crate) missing: Vec<Version>,
    pub(crate) last_acknowledged: Option<Version>,
    pub(crate) chain_since: Timestamp,
}

impl DifferingKey {
    pub(crate) fn exception(&self) -> Option<ArchiveException> {
        let precedes_chain =
            |it: &Version| it.timestamp < self.chain_since && self.last_acknowledged < Some(*it);
        if self.may_lose_copies && self.has_lost_write {
            Some(ArchiveException::LostOnlyCopy)
        } else {
            (!self.missing.is_empty() && self.missing.iter().all(precedes_chain))
                .then_some(ArchiveException::FailedWriteBeforeChain)
        }
    }
}

/// An acknowledged write that a restored second lacks.
#[derive(Debug)]
pub(crate) struct MissingWrite {
    pub(crate) is_sloppy: bool,
    pub(crate) is_replaced: bool,
    pub(crate) precedes_chain: bool,
}

impl MissingWrite {
    pub(crate) fn exception(&self) -> Option<ArchiveException> {
        (self.is_sloppy && (self.is_replaced || self.precedes_chain))
            .then_some(ArchiveException::UnarchivedHint)
    }
}

/// A request that is restored without a write that it has read.
#[derive(Debug)]
pub(crate) struct MissingRead {
    /// The timestamp in its reply, if it is an update of one key.
    pub(crate) update: Option<Timestamp>,
    pub(crate) cut: Timestamp,
}

impl MissingRead {
    pub(crate) fn exception(&self) -> Option<ArchiveException> {
        (self.update? >= self.cut).then_some(ArchiveException::OutbidUpdate)
    }
}

/// A chain that has ended in a run that loses no logs.
#[derive(Debug)]
pub(crate) struct EndedChain {
    /// Whether the run is calm enough that the follower must keep up.
    pub(crate) is_calm: bool,
    pub(crate) has_base: bool,
    /// Whether it ended because of gaps, and only at nodes that have begun a new incarnation.
    pub(crate) has_only_torn_logs: bool,
}

impl EndedChain {
    pub(crate) const fn exception(&self) -> Option<ArchiveException> {
        match self {
            Self { is_calm: false, has_base: false, .. } => Some(ArchiveException::NoFirstBase),
            Self { has_only_torn_logs: true, .. } => Some(ArchiveException::TornWrites),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ArchiveException::*, *};

    fn version(ms: u64) -> Version {
        Version::buried(Timestamp::from_wall_ms(ms))
    }

    /// The chain begins at 100 ms.
    fn lacking(missing_ms: &[u64], acknowledged_ms: Option<u64>) -> DifferingKey {
        DifferingKey {
            missing: missing_ms.iter().copied().map(version).collect(),
            last_acknowledged: acknowledged_ms.map(version),
            chain_since: Timestamp::from_wall_ms(100),
            ..DifferingKey::default()
        }
    }

    #[test]
    fn an_extra_write_needs_a_run_that_loses_copies() {
        let exception = |may_lose_copies, has_lost_write| {
            DifferingKey { may_lose_copies, has_lost_write, ..lacking(&[], None) }.exception()
        };
        assert_eq!(exception(true, true), Some(LostOnlyCopy));
        assert_eq!([exception(true, false), exception(false, true)], [None; 2]);
    }

    #[test]
    fn the_start_of_a_chain_excuses_neither_acknowledged_nor_later_writes() {
        assert_eq!(lacking(&[90], Some(80)).exception(), Some(FailedWriteBeforeChain));
        assert_eq!(lacking(&[90], Some(90)).exception(), None);
        assert_eq!(lacking(&[90, 100], None).exception(), None);
    }

    #[test]
    fn strict_writes_and_the_last_sloppy_write_of_a_chain_must_be_restored() {
        let exception = |is_sloppy, is_replaced, precedes_chain| {
            MissingWrite { is_sloppy, is_replaced, precedes_chain }.exception()
        };
        assert_eq!(
            [exception(true, true, false), exception(true, false, true)],
            [Some(UnarchivedHint); 2]
        );
        assert_eq!([exception(false, true, true), exception(true, false, false)], [None; 2]);
    }

    #[test]
    fn a_transaction_and_the_last_attempt_of_an_update_need_their_reads() {
        let exception = |ms: Option<u64>| {
            MissingRead {
                update: ms.map(Timestamp::from_wall_ms),
                cut: Timestamp::from_wall_ms(100),
            }
            .exception()
        };
        assert_eq!([Some(100), Some(99), None].map(exception), [Some(OutbidUpdate), None, None]);
    }

    #[test]
    fn only_torn_writes_end_a_chain_that_is_calm_or_has_a_base() {
        let exception = |is_calm, has_base, has_only_torn_logs| {
            EndedChain { is_calm, has_base, has_only_torn_logs }.exception()
        };
        assert_eq!(exception(false, false, false), Some(NoFirstBase));
        assert_eq!(exception(false, true, true), Some(TornWrites));
        assert_eq!([exception(true, false, false), exception(false, true, false)], [None; 2]);
    }
}
