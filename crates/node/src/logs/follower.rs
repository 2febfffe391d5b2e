//! Serves a follower, which copies the log of every node into an archive (`docs/design/archives.md`).

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_layout::Epoch;
use quorate_quorum::Quorum;
use quorate_record::{NodeId, Timestamp};

use crate::{
    LogCursor, LogPage, LogStart, Output, PeerRequest, PeerResponse, Refusal, StoreOp,
    api::history::{
        HistoryCursor, HistoryRequest, HistoryResponse, HistoryStart, LogHold, LogStatus,
        MAX_LOG_HOLD, MemberRole, Members, OpenWork, RecordPage, RecordsRequest,
    },
    cluster::inspection,
    context::{
        Context,
        ids::IdMap,
        routing::Origin,
        waiters::{ClusterCall, LogsStore},
    },
};

/// How long a node waits for a peer whose log a follower has asked it for.
const RELAY_TIMEOUT: Duration = Duration::from_secs(10);
/// Each follower has one open request. The limit matters when the disk hangs, and they keep retrying.
const MAX_OPEN: usize = 64;
/// For this long after a follower has read the whole log, it is expected to return.
const FOLLOWER_RETURNS_WITHIN: Duration = Duration::from_secs(5);

/// The requests of followers that wait for this node's store.
#[derive(Debug, Default)]
pub(crate) struct HistoryReads {
    statuses: IdMap<(Origin, LogStatus)>,
    pages: IdMap<PendingPage>,
    /// The epoch in the latest status.
    reported_epoch: u64,
    /// For each recent follower, the epoch that it knew when it last reached the end of the log, and the time of that.
    full_reads: BTreeMap<u64, (u64, Instant)>,
    /// An earlier incarnation whose cursors are still valid.
    continues_log_of: Option<u64>,
}

/// A request for records that the store is reading.
#[derive(Debug)]
struct PendingPage {
    origin: Origin,
    follower: u64,
    cluster: u64,
    /// Whether the request has no cursor in this log, so that the read may skip frames.
    has_gap: bool,
}

/// Sends a follower's request to `node`, and replies with the response.
pub(crate) fn relay(request: u64, node: NodeId, body: HistoryRequest, cx: &mut Context<'_>) {
    if !inspection::is_reachable(node, cx) {
        return inspection::finish(request, None, cx);
    }
    let body = PeerRequest::History(Box::new(body));
    cx.call_within(RELAY_TIMEOUT, node, body, ClusterCall::Inspection { request });
}

/// Ends the expired log holds of followers, so that compaction can remove their frames. This runs with every sweep, once a second.
pub(crate) fn expire_holds(cx: &mut Context<'_>) {
    let op = StoreOp::ExpireLogHolds { wall_ms: cx.now.wall_ms };
    cx.output(Output::Store { id: 0, op });
}

/// The members as a follower sees them. Without an `epoch`, the layout is fixed.
pub(crate) fn members(cluster: u64, epoch: Option<&Epoch>, cx: &Context<'_>) -> Members {
    let copies_of = |n, w: usize| w.min(Quorum::majority(n));
    let after = epoch.and_then(|epoch| epoch.after.as_ref());
    let layouts = epoch.map(|epoch| &epoch.before).into_iter().chain(after);
    let copies = layouts
        .map(|layout| copies_of(layout.n(), layout.w()))
        .fold(copies_of(cx.requests.quorum.n(), cx.requests.quorum.w()), usize::min);
    let fixed = || cx.ring.nodes().iter().map(|node| node.id).collect();
    let role = |node| match after {
        _ if cx.is_suspended(node) => MemberRole::Suspended,
        Some(after) if !after.has(node) => MemberRole::Leaving,
        _ => MemberRole::Active,
    };
    let nodes = epoch.map_or_else(fixed, Epoch::members).into_iter().map(|it| (it, role(it)));
    Members {
        cluster,
        epoch: cx.epoch.number,
        copies,
        nodes: nodes.collect(),
        domains: domains(cx),
    }
}

/// The shared failure domains. During a change, a node is in one only if all layouts that have the node agree.
fn domains(cx: &Context<'_>) -> BTreeMap<NodeId, String> {
    let mut domains = BTreeMap::new();
    for ring in cx.rings() {
        for node in ring.nodes() {
            let domain = ring.domain_of(&node.id);
            domains.entry(node.id).or_insert(domain).take_if(|it| Some(*it) != domain);
        }
    }
    domains.into_iter().filter_map(|(node, it)| Some((node, it?.to_owned()))).collect()
}

impl HistoryReads {
    pub(crate) fn new(continues_log_of: Option<u64>) -> Self {
        Self { continues_log_of, ..Self::default() }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.statuses.len() + self.pages.len() >= MAX_OPEN
    }

    /// Whether a follower is about to read the log in `epoch` for the first time. A node that left before that would cause a gap.
    pub(crate) fn expects_follower(&self, epoch: u64, now: Instant) -> bool {
        self.full_reads.values().any(|(it, at)| *it < epoch && now < *at + FOLLOWER_RETURNS_WITHIN)
    }

    fn note_full_read(&mut self, follower: u64, now: Instant) {
        self.full_reads
            .retain(|it, (_, at)| *it != follower && now < *at + FOLLOWER_RETURNS_WITHIN);
        if self.full_reads.len() < MAX_OPEN {
            self.full_reads.insert(follower, (self.reported_epoch, now));
        }
    }

    /// Starts a status. Returns its id, for [`floor_persisted`](Self::floor_persisted).
    pub(crate) fn begin_status(
        &mut self,
        origin: Origin,
        members: Members,
        cx: &mut Context<'_>,
    ) -> u64 {
        let id = cx.fresh_id();
        let floor = Timestamp::ZERO;
        let newest = Timestamp::ZERO;
        let oldest_hints = Vec::new();
        let status =
            LogStatus { members, floor, oldest_lock: None, oldest_hints, newest, ahead_ms: 0 };
        self.statuses.insert(id, (origin, status));
        id
    }

    /// Continues a status once all writes below `floor` have completed. `pending_hints` may not be in the hint queue
    /// yet. They are noted before the queue is read, so that a hint that is being written appears in at least one of the two lists.
    pub(crate) fn floor_persisted(
        &mut self,
        id: u64,
        floor: Timestamp,
        pending_hints: Vec<(NodeId, Timestamp)>,
        cx: &mut Context<'_>,
    ) {
        if let Some((_, status)) = self.statuses.get_mut(&id) {
            status.floor = floor;
            status.oldest_hints = pending_hints;
            cx.store(StoreOp::ListOpenWork, LogsStore::History { id });
        }
    }

    pub(crate) fn open_work_listed(
        &mut self,
        id: u64,
        work: Result<OpenWork, Refusal>,
        cx: &mut Context<'_>,
    ) {
        let Some((origin, mut status)) = self.statuses.remove(&id) else { return };
        let response = work.map(|OpenWork { locks, oldest_hints }| {
            // No unlock reaches a former owner. The new ones have its lock, or what has replaced it.
            let owned = locks.into_iter().filter(|(token, _)| cx.owns_token(cx.id, *token));
            let oldest_lock = owned.map(|(_, version)| version).min();
            self.reported_epoch = status.members.epoch;
            let clock = cx.clock();
            status.oldest_hints.extend(oldest_hints);
            // A pending write is no copy: its delivery has a new version in the logs.
            status.oldest_hints.retain(|(target, _)| *target != NodeId::of_pending_writes());
            status.oldest_lock = oldest_lock;
            status.newest = newest(cx);
            status.ahead_ms =
                clock.now_ms(cx.now).wrapping_sub(clock.unix_ms(cx.now)).cast_signed();
            HistoryResponse::Status(status)
        });
        respond(origin, response, cx);
    }

    pub(crate) fn read_records(
        &mut self,
        origin: Origin,
        cluster: u64,
        request: &RecordsRequest,
        cx: &mut Context<'_>,
    ) {
        let own = cx.clock().writer().incarnation;
        // The store still rejects a cursor whose frame was truncated.
        let is_in_log = |it: &HistoryCursor| {
            it.incarnation == own || Some(it.incarnation) == self.continues_log_of
        };
        let (start, has_gap) = match request.start {
            HistoryStart::End => (LogStart::End, false),
            HistoryStart::Beginning => (LogStart::After(LogCursor::default()), false),
            HistoryStart::After(it) if is_in_log(&it) => (LogStart::After(it.mark), false),
            HistoryStart::Since | HistoryStart::After(_) => (LogStart::Since, true),
        };
        let hold_ms = request.hold.min(MAX_LOG_HOLD).as_secs() * 1_000;
        let hold = LogHold {
            follower: request.follower,
            saved_seq: request.saved.filter(is_in_log).map(|it| it.mark.seq),
            until_ms: cx.now.wall_ms.saturating_add(hold_ms),
        };
        let id = cx.fresh_id();
        self.pages.insert(id, PendingPage { origin, follower: request.follower, cluster, has_gap });
        let op = StoreOp::ReadHistory { start, since: request.since, hold };
        cx.store(op, LogsStore::History { id });
    }

    pub(crate) fn records_read(
        &mut self,
        id: u64,
        found: Result<(LogPage, Bytes), Refusal>,
        cx: &mut Context<'_>,
    ) {
        let Some(PendingPage { origin, follower, cluster, has_gap }) = self.pages.remove(&id)
        else {
            return;
        };
        let response = found.map(|(page, records)| {
            if page.is_end {
                self.note_full_read(follower, cx.now.instant);
            }
            HistoryResponse::Records(RecordPage {
                cluster,
                records,
                next: HistoryCursor {
                    incarnation: cx.clock().writer().incarnation,
                    mark: page.next,
                },
                is_end: page.is_end,
                has_gap: has_gap || page.has_skipped || page.has_lost,
                newest: newest(cx),
            })
        });
        respond(origin, response, cx);
    }
}

/// The value for [`LogStatus::newest`]. The follower waits for this time, so it is capped at the allowed skew: otherwise one fast
/// clock would delay the follower. No majority stores a version beyond that cap.
fn newest(cx: &Context<'_>) -> Timestamp {
    let clock = cx.clock();
    let at = Timestamp::from_wall_ms;
    let accepted = at(clock.now_ms(cx.now).saturating_add(clock.max_skew_ms() + 1));
    clock.greatest_version().timestamp.min(accepted).max(at(clock.agreed_ms(cx.now)))
}

fn respond(origin: Origin, response: Result<HistoryResponse, Refusal>, cx: &mut Context<'_>) {
    let response = response.map(Box::new).map_or_else(PeerResponse::Refused, PeerResponse::History);
    cx.respond(origin, response);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Surroundings;

    /// Serves one pass of a follower in `epoch`.
    fn serve_pass(
        reads: &mut HistoryReads,
        follower: u64,
        epoch: u64,
        is_end: bool,
        cx: &mut Context<'_>,
    ) {
        let origin = Origin::Outside { request: 1 };
        let id = reads.begin_status(origin, Members { epoch, ..members(1, None, cx) }, cx);
        reads.open_work_listed(id, Ok(OpenWork::default()), cx);
        reads.pages.insert(id, PendingPage { origin, follower, cluster: 1, has_gap: false });
        reads.records_read(id, Ok((LogPage { is_end, ..LogPage::default() }, Bytes::new())), cx);
    }

    #[test]
    fn a_follower_is_expected_in_a_new_epoch_until_it_has_read_the_whole_log_or_is_overdue() {
        let mut surroundings = Surroundings::new(3);
        let mut reads = HistoryReads::default();
        let now = surroundings.now.instant;
        let cx = &mut surroundings.context();
        assert!(!reads.expects_follower(1, now));
        serve_pass(&mut reads, 7, 0, true, cx);
        serve_pass(&mut reads, 7, 1, false, cx);
        serve_pass(&mut reads, 8, 1, true, cx);
        assert!(reads.expects_follower(1, now));
        assert!(!reads.expects_follower(1, now + FOLLOWER_RETURNS_WITHIN));
        serve_pass(&mut reads, 7, 1, true, cx);
        assert!(!reads.expects_follower(1, now));
    }
}
