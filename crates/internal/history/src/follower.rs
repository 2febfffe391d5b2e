//! The follower: reads the log of every member once per pass, and collects their records into the files of an archive.

mod batch;
mod pass;

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_protocol::{
    HistoryCursor, HistoryRequest, HistoryResponse, HistoryStart, LogStatus, MAX_LOG_HOLD,
    RecordPage, RecordsRequest,
};
use quorate_record::{NodeId, Timestamp};

pub use self::batch::{BaseBounds, Batch};
use self::{batch::Collector, pass::Pass};
use crate::chain::{Chain, ChainEnd};

/// The operator is notified after this many consecutive passes that read enough logs, but do not raise `complete`.
const MAX_PASSES_WITHOUT_PROGRESS: u32 = 20;

/// The identity, intervals and limits of a [`Follower`].
#[derive(Clone, Copy, Debug)]
pub struct FollowerOptions {
    /// Identifies the follower to the nodes. It must stay the same after a restart.
    pub id: u64,
    /// The time from one pass to the next.
    pub pass_interval: Duration,
    /// A file is saved after this long, or at `file_bytes`.
    pub file_interval: Duration,
    /// The size of records at which a file is saved. It bounds the memory of a follower that catches up.
    pub file_bytes: usize,
    /// The time from one base to the next.
    pub base_interval: Duration,
    /// The pause after an export has failed.
    pub export_retry: Duration,
    /// How long the nodes keep their logs after the last request.
    pub hold: Duration,
}

impl FollowerOptions {
    /// The options of `quorate backup --follow`.
    #[must_use]
    pub const fn new(id: u64) -> Self {
        Self {
            id,
            pass_interval: Duration::from_secs(1),
            file_interval: Duration::from_secs(5),
            file_bytes: 16 << 20,
            base_interval: Duration::from_hours(24),
            export_retry: Duration::from_secs(15),
            hold: MAX_LOG_HOLD,
        }
    }
}

/// Something the driver must do. It must finish a [`Save`](Self::Save) before it begins any later action.
#[derive(Debug)]
pub enum Action {
    /// Send a request to a node, or to any member, and then call [`Follower::responded`].
    Request {
        /// Identifies the request.
        id: u64,
        /// The node.
        node: Option<NodeId>,
        /// The request.
        request: HistoryRequest,
    },
    /// Export all values, and then call [`Follower::exported`]. This replaces any earlier export.
    Export {
        /// Identifies the export.
        id: u64,
    },
    /// Add a file to the archive, durably.
    Save(Box<Batch>),
    /// Inform the operator.
    Notify(Notice),
}

/// An event that an operator should know of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The chain has ended, and a new one begins. The times until its first base cannot be restored.
    ChainEnded(ChainEnd),
    /// A pass has not read enough logs. Lists the members that were not read; empty if the request for the members failed.
    Unread(Vec<NodeId>),
    /// Enough logs are read, but their bounds have not risen for a while.
    HeldBack,
}

/// The progress of the next base. `since` and `start` are the chain's `since` and `newest` when the base became due.
#[derive(Clone, Copy, Debug)]
enum NextBase {
    /// The base becomes due when [`Chain::newest`] reaches this timestamp.
    Due(Timestamp),
    /// Waits until the chain is complete beyond `start`, so that the export sees every write below `since`.
    Waiting { since: Timestamp, start: Timestamp },
    /// The export with this id is running.
    Exporting { id: u64, since: Timestamp, start: Timestamp },
    /// Waits for a pass that begins after the export has ended, so that `newest` covers every exported value.
    Exported { after_pass: u64, since: Timestamp, start: Timestamp },
}

/// A request that waits for its response.
#[derive(Debug)]
struct PendingRequest {
    node: Option<NodeId>,
    /// The pass in which the read of this log began.
    pass: u64,
    /// The node's status, once its records are being read.
    status: Option<LogStatus>,
}

/// The state machine that archives the changes of a cluster. Its driver performs the [`Action`]s.
#[derive(Debug)]
pub struct Follower {
    options: FollowerOptions,
    /// `None` until a node has responded.
    chain: Option<Chain>,
    /// The cursors in the last saved file, up to which nodes may compact their logs; `None` if the chain has no file yet.
    saved: Option<BTreeMap<NodeId, HistoryCursor>>,
    collector: Collector,
    pass: Option<Pass>,
    /// The number of the latest pass.
    passes: u64,
    passes_without_progress: u32,
    /// The bounds from the previous pass. Each takes effect only if the current pass reads that node's log too; see
    /// [`Pass::bounds`].
    previous: BTreeMap<NodeId, Timestamp>,
    /// Whether the next pass first asks any node for the members, because none of the known ones has responded.
    needs_members: bool,
    pending: BTreeMap<u64, PendingRequest>,
    last_id: u64,
    base: NextBase,
    /// The [`end`](BaseBounds::end) of the chain's latest base.
    base_end: Option<Timestamp>,
    /// Whether an export has failed since the last base.
    has_failed_export: bool,
    /// No base becomes due while [`Chain::since`] is below this; see [`renew_base`](Self::renew_base).
    min_base_since: Timestamp,
    next_pass: Instant,
    next_file: Instant,
    actions: VecDeque<Action>,
}

impl Follower {
    /// Starts a follower, which continues `chain` if there is one. `base_end` is the [`end`](BaseBounds::end) of that
    /// chain's latest usable base. Without one, a base is due at once.
    #[must_use]
    pub fn new(
        options: FollowerOptions,
        chain: Option<Chain>,
        base_end: Option<Timestamp>,
        now: Instant,
    ) -> Self {
        // The last file may have been saved when gaps ended the chain. Such a chain cannot be resumed.
        let chain = chain.filter(|chain| chain.check_gaps().is_ok());
        let base_end = base_end.filter(|_| chain.is_some());
        let due = base_end.map_or(Timestamp::ZERO, |end| after(end, options.base_interval));
        Self {
            options,
            saved: chain.as_ref().map(cursors),
            needs_members: chain.is_none(),
            chain,
            collector: Collector::default(),
            pass: None,
            passes: 0,
            passes_without_progress: 0,
            previous: BTreeMap::new(),
            pending: BTreeMap::new(),
            last_id: 0,
            base: NextBase::Due(due),
            base_end,
            has_failed_export: false,
            min_base_since: Timestamp::ZERO,
            next_pass: now,
            next_file: now,
            actions: VecDeque::new(),
        }
    }

    /// The current state, which may not have been saved yet.
    #[must_use]
    pub fn chain(&self) -> Option<&Chain> {
        self.chain.as_ref().filter(|chain| chain.has_begun())
    }

    /// Whether the chain has a base. Without one, its changes cannot be restored.
    #[must_use]
    pub const fn has_base(&self) -> bool {
        self.base_end.is_some()
    }

    /// Whether an export has failed since the last base, or a whole interval has passed without the base that was due. The
    /// latter also covers an export that never ends, and a follower that crashes during each one.
    #[must_use]
    pub fn is_base_failing(&self) -> bool {
        let overdue = self.base_end.map(|end| after(end, 2 * self.options.base_interval));
        self.has_failed_export || self.chain().zip(overdue).is_some_and(|(it, at)| it.newest >= at)
    }

    /// The next thing to do; `None` until another event has been handled.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// When to call [`tick`](Self::tick); `None` while the follower only waits for responses.
    #[must_use]
    pub fn next_wake(&self) -> Option<Instant> {
        let is_waiting = match &self.pass {
            Some(_) => !self.can_end_pass(),
            None => self.pending.values().any(|sent| sent.node.is_none()),
        };
        (!is_waiting).then_some(self.next_pass)
    }

    /// Ends the current pass and starts the next one, if that is due. A pass waits for slow nodes only while it has not
    /// read enough logs.
    pub fn tick(&mut self, now: Instant) {
        if self.next_wake().is_none_or(|at| now < at) {
            return;
        }
        self.end_pass(now);
        self.next_pass = now + self.options.pass_interval;
        if self.needs_members {
            let sent = PendingRequest { node: None, pass: 0, status: None };
            self.send(sent, HistoryRequest::Status { raises_floor: false });
        } else {
            self.begin_pass();
        }
    }

    /// Handles the response to a [`Request`](Action::Request); `None` if that has failed.
    pub fn responded(&mut self, id: u64, response: Option<HistoryResponse>, now: Instant) {
        let Some(sent) = self.pending.remove(&id) else { return };
        let outcome = match (sent.node, response) {
            (None, None) => return self.notify_unread(),
            (None, Some(HistoryResponse::Status(status))) => {
                let outcome = self.note_members(&status);
                outcome.unwrap_or_else(|why| self.end_chain(why));
                self.chain.get_or_insert_with(|| Chain::new(&status.members));
                self.needs_members = false;
                return self.begin_pass();
            }
            (Some(node), Some(HistoryResponse::Status(status))) => {
                self.status_read(node, sent, status)
            }
            (Some(node), Some(HistoryResponse::Records(page))) => self.page_read(node, sent, &page),
            _ => Ok(()),
        };
        outcome.unwrap_or_else(|why| self.end_chain(why));
        if self.collector.len_bytes() >= self.options.file_bytes {
            self.save(None);
        }
        if self.pending_in_pass() == 0 {
            self.end_pass(now);
        }
    }

    /// Handles the end of an [`Export`](Action::Export).
    pub fn exported(&mut self, id: u64, is_complete: bool) {
        let (NextBase::Exporting { id: running, since, start }, Some(chain)) =
            (self.base, &self.chain)
        else {
            return;
        };
        if id == running {
            self.has_failed_export |= !is_complete;
            self.base = if is_complete {
                NextBase::Exported { after_pass: self.passes, since, start }
            } else {
                NextBase::Due(after(chain.newest, self.options.export_retry))
            };
        }
    }

    /// Takes a base as soon as it needs none of the files so far, because one is damaged or has other keys. The chain continues.
    pub fn renew_base(&mut self) {
        if let Some(chain) = &self.chain {
            self.base = NextBase::Due(Timestamp::ZERO);
            self.min_base_since = chain.newest.next();
        }
    }

    /// Saves what has been read, before the follower stops.
    pub fn flush(&mut self) {
        self.save(None);
    }

    fn begin_pass(&mut self) {
        let Some(chain) = &self.chain else { return };
        self.passes += 1;
        self.pass = Some(Pass::default());
        let is_idle = |node: &NodeId| self.pending.values().all(|sent| sent.node != Some(*node));
        for node in chain.logs.keys().copied().filter(is_idle).collect::<Vec<_>>() {
            let sent = PendingRequest { node: Some(node), pass: self.passes, status: None };
            self.send(sent, HistoryRequest::Status { raises_floor: true });
        }
    }

    /// Adopts the epoch in `status` if it is a later one. That discards the current pass, which read the earlier members.
    fn note_members(&mut self, status: &LogStatus) -> Result<(), ChainEnd> {
        let (members, Some(chain)) = (&status.members, &mut self.chain) else { return Ok(()) };
        if members.cluster != chain.cluster {
            return Err(ChainEnd::OtherCluster);
        }
        if members.epoch == chain.epoch {
            // An earlier release may have saved the chain without them.
            chain.adopt_domains(members);
        }
        if members.epoch <= chain.epoch {
            return Ok(());
        }
        self.pass = None;
        self.previous.clear();
        if chain.has_begun() {
            return chain.adopt(members);
        }
        *chain = Chain::new(members);
        self.pending.clear();
        Ok(())
    }

    fn status_read(
        &mut self,
        node: NodeId,
        sent: PendingRequest,
        status: LogStatus,
    ) -> Result<(), ChainEnd> {
        // One node may have been started as a new cluster by mistake. The chain ends only if no other member responds.
        if self.chain.as_ref().is_none_or(|chain| chain.cluster != status.members.cluster) {
            return Ok(());
        }
        self.note_members(&status)?;
        self.request_records(node, PendingRequest { status: Some(status), ..sent });
        Ok(())
    }

    fn request_records(&mut self, node: NodeId, sent: PendingRequest) {
        let Some(chain) = &self.chain else { return };
        let Some(log) = chain.logs.get(&node) else { return };
        let start = match log.cursor {
            _ if !chain.has_begun() => HistoryStart::End,
            Some(cursor) => HistoryStart::After(cursor),
            None if log.is_new => HistoryStart::Beginning,
            None => HistoryStart::Since,
        };
        let request = RecordsRequest {
            start,
            since: chain.since,
            follower: self.options.id,
            saved: self.saved.as_ref().and_then(|saved| saved.get(&node).copied()),
            hold: self.options.hold,
        };
        self.send(sent, HistoryRequest::Records(request));
    }

    fn page_read(
        &mut self,
        node: NodeId,
        sent: PendingRequest,
        page: &RecordPage,
    ) -> Result<(), ChainEnd> {
        let Some(chain) = self.chain.as_mut().filter(|it| it.cluster == page.cluster) else {
            return Ok(());
        };
        let Some(log) = chain.logs.get_mut(&node) else { return Ok(()) };
        if !self.collector.add(&page.records) {
            return Ok(());
        }
        log.cursor = Some(page.next);
        chain.newest = chain.newest.max(page.newest).max(self.collector.highest_commit());
        if page.has_gap {
            chain.note_gap(node);
            chain.check_gaps()?;
        }
        if !page.is_end {
            self.request_records(node, sent);
        } else if let Some(status) = sent.status.filter(|it| it.members.epoch == chain.epoch) {
            chain.note_read(node);
            if let Some(pass) = self.pass.as_mut().filter(|_| sent.pass == self.passes) {
                pass.add(node, status);
            }
        }
        Ok(())
    }

    fn pending_in_pass(&self) -> usize {
        self.pending.values().filter(|sent| sent.pass == self.passes).count()
    }

    /// Whether the pass has read enough logs, or cannot read any more.
    fn can_end_pass(&self) -> bool {
        self.has_enough_logs() || self.pending_in_pass() == 0
    }

    /// Whether the pass has read at least one copy of every acknowledged write.
    fn has_enough_logs(&self) -> bool {
        let both = self.chain.as_ref().zip(self.pass.as_ref());
        both.is_some_and(|(chain, pass)| !chain.may_have_all_copies(pass.unread(chain)))
    }

    /// Whether the unread logs and the gaps together may have all copies of a write, so that `complete` cannot rise.
    fn waits_for_gaps(&self) -> bool {
        let both = self.chain.as_ref().zip(self.pass.as_ref());
        both.is_some_and(|(chain, pass)| chain.is_blocked_without(pass.unread(chain)))
    }

    fn end_pass(&mut self, now: Instant) {
        let has_enough_logs = self.has_enough_logs();
        if self.pass.is_some() && (!has_enough_logs || self.waits_for_gaps()) {
            self.notify_unread();
        }
        let (Some(pass), Some(chain)) = (self.pass.take(), &mut self.chain) else { return };
        self.needs_members = pass.is_empty();
        let bounds = pass.bounds(chain);
        let mut counted = std::mem::replace(&mut self.previous, bounds);
        planted!(FollowerSkipsSecondPass, counted = self.previous.clone());
        if !has_enough_logs {
            return;
        }
        chain.note_offset(pass.ahead_ms());
        if !chain.has_begun() {
            // Drop the outstanding requests. A late response would set a cursor to the end of its log, and skip records
            // above `since`.
            self.pending.clear();
            return chain.begin(|node| pass.has_read(node));
        }
        for (node, bound) in &mut counted {
            if chain.logs.contains_key(node) && !pass.has_read(*node) {
                *bound = Timestamp::ZERO;
            }
        }
        let before = chain.complete;
        chain.advance(&counted);
        let has_advanced = chain.complete > before;
        self.note_progress(has_advanced);
        let base = self.continue_base();
        if base.is_some()
            || (now >= self.next_file && (has_advanced || self.collector.len_bytes() > 0))
        {
            // Subtract half a pass, so that jitter does not delay the next file by a whole one.
            self.next_file =
                now + self.options.file_interval.saturating_sub(self.options.pass_interval / 2);
            self.save(base);
        }
    }

    fn note_progress(&mut self, has_advanced: bool) {
        self.passes_without_progress =
            if has_advanced { 0 } else { self.passes_without_progress + 1 };
        if self.passes_without_progress == MAX_PASSES_WITHOUT_PROGRESS {
            self.passes_without_progress = 0;
            self.actions.push_back(Action::Notify(Notice::HeldBack));
        }
    }

    /// Advances the next base at the end of a pass. Returns its bounds once it can be saved.
    fn continue_base(&mut self) -> Option<BaseBounds> {
        let Chain { since, complete, newest, .. } = *self.chain.as_ref()?;
        if matches!(self.base, NextBase::Due(due) if due <= newest) && since >= self.min_base_since
        {
            self.base = NextBase::Waiting { since, start: newest };
        }
        match self.base {
            NextBase::Waiting { since, start } => {
                let mut is_ready = complete > start;
                planted!(BaseTakenAtOnce, is_ready = true);
                if is_ready {
                    let id = self.fresh_id();
                    self.base = NextBase::Exporting { id, since, start };
                    self.actions.push_back(Action::Export { id });
                }
                None
            }
            NextBase::Exported { after_pass, since, start } if self.passes > after_pass => {
                self.base = NextBase::Due(after(newest, self.options.base_interval));
                let mut end = newest.max(start);
                planted!(BaseServesItsStart, end = start);
                self.base_end = Some(end);
                self.has_failed_export = false;
                Some(BaseBounds { since, end })
            }
            _ => None,
        }
    }

    fn save(&mut self, base: Option<BaseBounds>) {
        let Some(chain) = self.chain().cloned() else { return };
        let is_first = self.saved.replace(cursors(&chain)).is_none();
        self.actions.push_back(Action::Save(Box::new(self.collector.take(chain, is_first, base))));
    }

    /// Saves the records so far, which may complete further seconds, and starts a new chain.
    fn end_chain(&mut self, why: ChainEnd) {
        if self.saved.is_some() {
            self.save(None);
            self.actions.push_back(Action::Notify(Notice::ChainEnded(why)));
        }
        self.chain = None;
        self.saved = None;
        self.pass = None;
        self.needs_members = true;
        self.collector = Collector::default();
        self.base = NextBase::Due(Timestamp::ZERO);
        self.base_end = None;
        self.min_base_since = Timestamp::ZERO;
        self.previous.clear();
        self.pending.clear();
    }

    fn notify_unread(&mut self) {
        let both = self.chain.as_ref().zip(self.pass.as_ref());
        let unread = both.into_iter().flat_map(|(chain, pass)| pass.unread(chain));
        self.actions.push_back(Action::Notify(Notice::Unread(unread.collect())));
    }

    fn send(&mut self, sent: PendingRequest, request: HistoryRequest) {
        let id = self.fresh_id();
        self.actions.push_back(Action::Request { id, node: sent.node, request });
        self.pending.insert(id, sent);
    }

    const fn fresh_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

fn cursors(chain: &Chain) -> BTreeMap<NodeId, HistoryCursor> {
    chain.logs.iter().filter_map(|(node, log)| Some((*node, log.cursor?))).collect()
}

fn after(version: Timestamp, interval: Duration) -> Timestamp {
    let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
    Timestamp::from_wall_ms(version.wall_ms().saturating_add(interval_ms))
}
