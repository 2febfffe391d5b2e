//! Everything that the invariant `available` lets pass although the nodes were healthy.
//!
//! A run counts each case in its coverage instead of failing, and [`Tally`] limits the sums. "Why a request can fail" in docs/reference/http.md
//! states the same cases for users, and each [`Exception`] says why the design needs it. Do not widen one to silence a seed.

mod tally;
#[cfg(test)]
mod tests;

pub(crate) mod archive;
pub(crate) mod stores;
pub(crate) mod streams;

use quorate_node::{NotReady, Refusal};

pub use self::tally::Tally;

/// The name under which [`Coverage`](crate::Coverage) counts the requests whose failure would need an [`Exception`].
pub(crate) const CHECKED: &str = "available: requests checked";

/// Why a request with a healthy quorum is not checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Skip {
    /// Its timeout is below the default, by which messages and syncs are judged.
    ShortTimeout,
    /// An injection site has made one of its replicas look faulty.
    InjectedFault,
    /// It was cancelled, needs more space, would leave too many siblings or a root among them, or has reached a node that is leaving the
    /// cluster. Or it needs fallbacks, and has asked to be rejected until its node has seen a quorum of owners.
    NotExecuted,
}

impl Skip {
    pub(crate) const PREFIX: &str = "skipped: ";

    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::ShortTimeout => "skipped: short timeout",
            Self::InjectedFault => "skipped: a site has touched the request",
            Self::NotExecuted => "skipped: request cancelled or not allowed",
        }
    }
}

/// Why a checked request may fail, or a healthy node may not be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exception {
    /// A node fails during an operation, while an atomic write overwrites a key that has had no recent update (P13).
    ///
    /// An unconditional write of an idle key takes no promise, which saves a sync on every `SET`. It can therefore overwrite the result
    /// that a retry looks for.
    FailureBesideWrite,
    /// A coordinator fails with an operation whose node has versions too far ahead for it, and so could give it no lower bound (P13).
    ///
    /// A retry needs a lower bound for the first attempt's version. A preferred coordinator whose clock is far behind cannot accept one.
    FailureBehindClock,
    /// An atomic write is retried during a failure or a layout change, and overwritten before it learns its version (P13).
    ///
    /// An unconditional write stores no result, so its version is gone once it is overwritten.
    OverwrittenWrite,
    /// An atomic request races with a plain write (P13).
    ///
    /// A plain write reads nothing, and so cannot carry the results of others along.
    PlainWrite,
    /// A conditional or atomic request outbids a write with a context, which only its issuer could give another version.
    ///
    /// The first dot may be stored. A second one would add the value twice, so the client decides whether to retry.
    OutbidContext,
    /// An owner responds after a write with a context has arrived, gets that write, and then has a fault (P12).
    ///
    /// The first dot may be stored. A second one would add the value twice, so the client decides whether to retry.
    IssuerFailsAfterResponse,
    /// A peer that has not reached a restarted node yet still reports its previous process, so the node is disputed
    /// (`docs/design/membership.md`).
    ///
    /// Across a cut link, a restart looks like a duplicate process unless the peer reports when the previous one last responded.
    DisputedAfterRestart,
    /// A node is saving an epoch that changes its role.
    ///
    /// A node that knows that it is leaving must not attract requests while it saves that.
    ChangingRole,
    /// A node waits for the first call of a faulty peer.
    ///
    /// A rolling restart must not continue while a peer still dials an old address.
    NotReachedByFaultyPeer,

    // Stated limits, which many runs set far below those of a server.
    /// Versions are more than `max_clock_skew_ms` ahead of the client's node, or of a node that the quorum needs (P4).
    ///
    /// Such a version would hide later writes until the clocks reach it.
    VersionAhead,
    /// A node cannot judge an expiry: it reaches no majority whose clocks agree, or its own clock has just been set (P3).
    ///
    /// One wrong clock must not expire a lock.
    UnknownTime,
    /// A node that reaches no majority of the cluster cannot judge an expiry while it waits for the clock of a peer (P3).
    ///
    /// One wrong clock must not expire a lock.
    NoPeerClock,
    /// The quorum needs a new owner that cannot get the promises of the earlier ones (`docs/design/membership.md`).
    ///
    /// A new owner would break promises that it does not know.
    NewOwnerCutOff,
    /// A write floor has overtaken a version of the key, because the grace period is shorter than a server would derive it.
    ///
    /// Purging needs a bound on late writes. Most runs set it far below that of a server, to provoke these races.
    WriteFloor,
    /// A purge horizon has overtaken an attempt whose outcome was unknown: for the same reason, or because a crowded promise table has
    /// raised the floors (P13).
    ///
    /// Purging needs a bound on late writes. Most runs set it far below that of a server, to provoke these races.
    PurgedResult,
    /// Scripts of the request's key have run for more than half of its timeout.
    ///
    /// The scripts of a key run in sequence. A wait that an injection site has caused does not count.
    SlowScript,
    /// An owner has reached `max_promises`.
    FullPromiseTable,
    /// An owner that is cut off from the others rejects promises at half of `max_promises` (`docs/design/rounds.md`).
    ///
    /// Promises that cannot be freed must leave room for keys that have a majority.
    CrowdedPromiseTable,
    /// A fallback that the quorum needs has no room for hints (P9).
    NoHintRoom,
    /// A queue for requests is full (P8).
    FullQueue,

    /// An injection site has made the request's node act as if it were overloaded.
    InjectedOverload,
    /// An injection site has made an owner overlook a round, so that an atomic write overwrites its record.
    InjectedForgottenRound,
    /// An injection site has made the request's node compete with a healthy coordinator.
    InjectedTakeBack,
    /// An injection site has kept the request's node from forwarding, and its clock is behind that of an owner.
    InjectedRaceBehindClock,
    /// An injection site has made a batch of published messages fail.
    InjectedBatchFailure,
}

impl Exception {
    pub(crate) const PREFIX: &str = "exception: ";

    /// The name under which [`Coverage`](crate::Coverage) counts it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::FailureBesideWrite => "exception: coordinator fails beside an atomic write",
            Self::FailureBehindClock => "exception: coordinator fails with a clock that is behind",
            Self::InjectedForgottenRound => "exception: injected write over a round",
            Self::OverwrittenWrite => "exception: retried write is overwritten",
            Self::PlainWrite => "exception: race with a plain write",
            Self::OutbidContext => "exception: a round outbids a write with a context",
            Self::IssuerFailsAfterResponse => "exception: issuer fails after it has responded",
            Self::DisputedAfterRestart => "exception: previous process is still reported",
            Self::ChangingRole => "exception: not ready while saving an epoch",
            Self::NotReachedByFaultyPeer => "exception: not ready before a faulty peer has called",
            Self::VersionAhead => "exception: versions too far ahead",
            Self::UnknownTime => "exception: no majority of clocks agrees",
            Self::NoPeerClock => "exception: no clock of a peer",
            Self::NewOwnerCutOff => "exception: new owner without promises",
            Self::WriteFloor => "exception: write floor within a short grace period",
            Self::PurgedResult => "exception: purge horizon above an open attempt",
            Self::SlowScript => "exception: slow script",
            Self::FullPromiseTable => "exception: full promise table",
            Self::CrowdedPromiseTable => "exception: crowded promise table of a cut-off owner",
            Self::NoHintRoom => "exception: no room for hints",
            Self::FullQueue => "exception: full queue of requests",
            Self::InjectedTakeBack => "exception: injected race with the coordinator",
            Self::InjectedRaceBehindClock => "exception: injected race with a faster clock",
            Self::InjectedOverload => "exception: injected overload",
            Self::InjectedBatchFailure => "exception: injected failure of published messages",
        }
    }
}

/// How a request has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Refused(Refusal),
    /// It has lost races until it ran out of attempts or of time, or a write floor has rejected it.
    Contended,
    /// A concurrent write has erased its result, so its outcome is unknown.
    ResultErased,
    /// It has been applied, but its version is unknown.
    VersionErased,
    /// It names a shortage that no node has had, or a journal that has had a majority.
    Impossible,
    /// The reply names no cause.
    Unnamed,
}

/// The circumstances of a request that has failed although it had a healthy quorum. Its *nodes* are its own and the key's owners.
#[derive(Debug)]
pub(crate) struct FailedRequest {
    pub(crate) cause: Cause,
    pub(crate) has_timed_out: bool,
    pub(crate) is_atomic: bool,
    pub(crate) has_context: bool,
    pub(crate) races: Races,
    pub(crate) faults: Faults,
    pub(crate) clocks: Clocks,
    pub(crate) limits: ReachedLimits,
}

/// The other requests for the key of a [`FailedRequest`].
#[derive(Debug, Default)]
pub(crate) struct Races {
    /// Whether another request was open at the same time, and an owner has ever made a promise for the key.
    pub(crate) has_raced_with_rounds: bool,
    /// Whether an owner has received a write outside a round since the request's round began.
    pub(crate) is_beside_write: bool,
    /// Whether no update had been acknowledged shortly before such a write.
    pub(crate) is_beside_write_of_idle_key: bool,
    /// Whether such a write has followed a round that a site has made an owner overlook.
    pub(crate) is_beside_forgotten_round: bool,
    /// Whether a write that is not atomic has been open since its round began.
    pub(crate) is_beside_plain_write: bool,
}

/// The faults outside the healthy quorum of a [`FailedRequest`].
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// Whether one of its nodes, or a link between them, has had a fault since shortly before it began.
    pub(crate) has_faulty_node: bool,
    /// Whether that fault has lasted into the request, and the node was not down long before. A site can simulate this.
    pub(crate) has_failing_node: bool,
    pub(crate) has_layout_change: bool,
    /// Whether it was sent to an issuer that had responded since it began, and that issuer or its link has had a fault since.
    pub(crate) has_lost_issuer: bool,
    /// Whether a site has made its node give up on a peer at once.
    pub(crate) has_injected_take_back: bool,
    /// Whether a site has kept its node from forwarding, and an owner's clock is well ahead of that node's.
    pub(crate) competes_behind_clock: bool,
    /// Whether its quorum needs a new owner that has never served the key, and reaches too few of the earlier owners.
    pub(crate) needs_cut_off_new_owner: bool,
    /// Whether its own node, or one that its quorum needs, is disputed and has not been connected to all running nodes.
    pub(crate) needs_disputed_node: bool,
}

/// The clocks during a [`FailedRequest`], and during the time that nodes need to notice a change.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    /// Whether versions were too far ahead for its own node, or for one that its quorum needs.
    pub(crate) are_versions_ahead: bool,
    /// Whether they were too far ahead for any of its nodes.
    pub(crate) is_any_node_behind: bool,
    /// Whether they were too far ahead for another node, which may have been its fallback.
    pub(crate) is_fallback_behind: bool,
    /// Whether its key has had an expiry or a Redis command.
    pub(crate) needs_unix_time: bool,
    /// Whether wall clocks have been wrong, and its node has reached no majority that agrees or has had its own clock set.
    pub(crate) is_time_disputed: bool,
    /// Whether its node has had no healthy peer, or no majority and a connection to a faulty peer, whose clock it may wait for.
    pub(crate) awaits_clock: bool,
}

/// The limits that the nodes of a [`FailedRequest`] have reached.
#[derive(Debug, Default)]
pub(crate) struct ReachedLimits {
    /// Whether the grace period is short, and an owner has received a version of the key below its write floor.
    pub(crate) is_below_floor: bool,
    /// Whether the grace period is short or a promise table crowded, and a purge horizon has passed the lowest version that the request may have. Its result may have been purged.
    pub(crate) is_below_horizon: bool,
    /// Whether scripts of its key were running for more than half of its time, apart from that for which a site has kept it queued.
    pub(crate) has_waited_for_scripts: bool,
    pub(crate) has_full_table: bool,
    pub(crate) has_crowded_table: bool,
    /// Whether its quorum needs a fallback that has rejected a hint.
    pub(crate) needs_full_fallback: bool,
    pub(crate) has_full_queue: bool,
    /// Whether a site has rejected or queued a request at its node while it, or one that was open when it began, was open.
    pub(crate) has_injected_overload: bool,
}

impl ReachedLimits {
    pub(crate) const fn is_overloaded(&self) -> bool {
        self.has_waited_for_scripts
            || self.has_full_table
            || self.has_crowded_table
            || self.has_full_queue
            || self.has_injected_overload
    }
}

impl FailedRequest {
    pub(crate) fn exception(&self) -> Option<Exception> {
        use Cause::{Contended, Refused, ResultErased, VersionErased};
        use Exception as E;
        use Refusal::{ClockAhead, Overloaded, TooFarAhead};

        let &Self { ref cause, is_atomic, .. } = self;
        let has_timed_out = self.has_timed_out && *cause != Cause::Impossible;
        let Self { races, faults, clocks, limits, .. } = self;
        let is_outbid = matches!(cause, Contended | ResultErased | VersionErased);
        // Only its issuer could give such a write another version, so it waits for the remaining owner.
        let is_left_to_faulty_owner = self.has_context && has_timed_out && faults.has_faulty_node;
        let is_erased = matches!(cause, ResultErased | VersionErased);
        let is_overloaded = *cause == Refused(Overloaded);
        // A reply names only the last refusal.
        let needs_other_owner =
            is_overloaded || (*cause == Refused(TooFarAhead) && clocks.is_any_node_behind);
        let needs_other_node =
            needs_other_owner || (*cause == Refused(TooFarAhead) && clocks.is_fallback_behind);
        let lacks_time = *cause == Refused(ClockAhead) && clocks.needs_unix_time;
        let is_about_clocks = matches!(cause, Refused(ClockAhead | TooFarAhead));
        let lacks_replicas = matches!(cause, Cause::Unnamed | Refused(_)) && !is_about_clocks;
        let cases = [
            (E::VersionAhead, is_about_clocks && clocks.are_versions_ahead),
            (E::UnknownTime, lacks_time && clocks.is_time_disputed),
            (E::NoPeerClock, lacks_time && clocks.awaits_clock),
            (E::WriteFloor, (is_outbid || is_left_to_faulty_owner) && limits.is_below_floor),
            (E::SlowScript, has_timed_out && is_atomic && limits.has_waited_for_scripts),
            (E::FullPromiseTable, needs_other_owner && is_atomic && limits.has_full_table),
            (E::CrowdedPromiseTable, is_overloaded && is_atomic && limits.has_crowded_table),
            (E::InjectedOverload, is_overloaded && limits.has_injected_overload),
            (E::FullQueue, (is_overloaded || has_timed_out) && limits.has_full_queue),
            (E::NoHintRoom, (lacks_replicas || needs_other_node) && limits.needs_full_fallback),
            (E::DisputedAfterRestart, *cause == Cause::Unnamed && faults.needs_disputed_node),
            (
                E::NewOwnerCutOff,
                (lacks_replicas || *cause == Contended) && faults.needs_cut_off_new_owner,
            ),
            (E::IssuerFailsAfterResponse, lacks_replicas && faults.has_lost_issuer),
            (
                E::FailureBesideWrite,
                *cause == ResultErased
                    && races.is_beside_write_of_idle_key
                    && faults.has_failing_node,
            ),
            (
                E::OverwrittenWrite,
                *cause == VersionErased
                    && races.is_beside_write
                    && (faults.has_faulty_node || faults.has_layout_change),
            ),
            (
                E::FailureBehindClock,
                *cause == ResultErased && clocks.are_versions_ahead && faults.has_failing_node,
            ),
            (E::InjectedForgottenRound, is_erased && races.is_beside_forgotten_round),
            (E::PlainWrite, is_erased && races.is_beside_plain_write),
            (E::PurgedResult, *cause == ResultErased && limits.is_below_horizon),
            (
                E::InjectedTakeBack,
                has_timed_out && races.has_raced_with_rounds && faults.has_injected_take_back,
            ),
            (
                E::InjectedRaceBehindClock,
                has_timed_out && races.has_raced_with_rounds && faults.competes_behind_clock,
            ),
            (
                E::OutbidContext,
                *cause == Contended && self.has_context && races.has_raced_with_rounds,
            ),
        ];
        cases.into_iter().find_map(|(exception, applies)| applies.then_some(exception))
    }
}

/// The circumstances of a healthy node that is not ready.
#[derive(Debug, Default)]
pub(crate) struct UnreadyNode {
    /// Whether its recent versions are too far ahead for some node.
    pub(crate) has_rejected_versions: bool,
    /// Whether it waits for the first call of a peer to which it is connected.
    pub(crate) awaits_healthy_peer: bool,
    pub(crate) is_saving_epoch: bool,
}

impl UnreadyNode {
    pub(crate) const fn exception(&self, why: &NotReady) -> Option<Exception> {
        match why {
            NotReady::ClockSkew if self.has_rejected_versions => Some(Exception::VersionAhead),
            NotReady::NotReachedBy(_) if !self.awaits_healthy_peer => {
                Some(Exception::NotReachedByFaultyPeer)
            }
            NotReady::NotAMember | NotReady::Recovering(_) if self.is_saving_epoch => {
                Some(Exception::ChangingRole)
            }
            _ => None,
        }
    }
}
