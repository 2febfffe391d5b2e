//! The state of one exchange, and its requests to the peer and the store.

use std::{collections::VecDeque, ops::RangeInclusive, sync::Arc, time::Instant};

use quorate_antientropy::{
    Differing, ExchangeAction, ExchangeEvent, Listing, Overview, Ranges, SketchExchange,
};
use quorate_record::{Digest, NodeId, Stamp, Timestamp};

use super::{MAX_WAIT, MAX_WAITS, MIN_WAIT, RESPONSE_TIMEOUT, moving::MergedSets};
use crate::{
    PeerRequest, PeerResponse, StoreOp,
    context::{
        Context,
        waiters::{Question, RepairCall, RepairStore},
    },
};

#[derive(Debug)]
pub(super) struct Running {
    pub(super) id: u64,
    pub(super) peer: NodeId,
    pub(super) exchange: SketchExchange<Stamp>,
    pub(super) step: Step,
    /// The latest request, which is retried if either side is overloaded.
    pub(super) asked: Option<SentRequest>,
    /// The number of consecutive pauses because of overload.
    pub(super) waits: u32,
    pub(super) paused_until: Option<Instant>,
    pub(super) noted: Option<Differing>,
    pub(super) bytes_sent: u64,
    pub(super) bytes_received: u64,
    pub(super) error: Option<String>,
    is_aborted: bool,
    /// The purge horizons of this node and of the peer.
    pub(super) horizons: (Timestamp, Timestamp),
}

/// A request of an exchange, and its receiver.
#[derive(Debug)]
pub(super) struct SentRequest {
    pub(super) to: NodeId,
    pub(super) body: PeerRequest,
    pub(super) question: Question,
}

impl SentRequest {
    /// The number of tokens that it fetches.
    pub(super) fn tokens(&self) -> usize {
        match &self.body {
            PeerRequest::Fetch { tokens } => tokens.len(),
            _ => 0,
        }
    }
}

/// The result that the exchange waits for.
#[derive(Debug)]
pub(super) enum Step {
    Nothing,
    /// The local digest of all shared ranges.
    Whole {
        salt: u64,
    },
    /// The peer's overview, in response to that digest.
    Overview {
        whole: Digest,
    },
    /// The local digests of the buckets.
    Buckets {
        remote: Overview,
    },
    /// The responses of both sides to the same request.
    Both {
        local: Option<PeerResponse>,
        remote: Option<PeerResponse>,
    },
    /// Records that are moving from one side to the other.
    Move {
        direction: Direction,
        tokens: VecDeque<u64>,
        records: usize,
        left: usize,
        /// When the latest batch began.
        began: Instant,
        sets: MergedSets,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Pull,
    Push,
}

impl Running {
    /// Begins an exchange with a peer over the ranges that both own.
    pub(super) fn start(
        id: u64,
        (peer, ranges): (NodeId, &Arc<Ranges>),
        horizons: (Timestamp, Timestamp),
        resume_at: Option<u64>,
        cx: &Context<'_>,
    ) -> Self {
        let ranges = Ranges::clone(ranges);
        // A node that recovers from several peers starts at a different token with each.
        let pair = [cx.id.as_str(), peer.as_str()].join(" ");
        let spread = quorate_ring::token(pair.as_bytes());
        let start_at = resume_at.unwrap_or(spread);
        let seed = spread ^ id.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ cx.now.wall_ms.rotate_left(40);
        let (here, there) = horizons;
        let mut exchange = SketchExchange::start(ranges, start_at, seed);
        exchange.set_purge_horizons(here.bits(), there.bits());
        Self {
            id,
            peer,
            exchange,
            step: Step::Nothing,
            asked: None,
            waits: 0,
            paused_until: None,
            noted: None,
            bytes_sent: 0,
            bytes_received: 0,
            error: None,
            is_aborted: false,
            horizons,
        }
    }

    /// Either side may purge during a long exchange.
    pub(super) fn set_horizons(&mut self, (here, there): (Timestamp, Timestamp)) {
        self.horizons = (here, there);
        self.exchange.set_purge_horizons(here.bits(), there.bits());
    }

    /// Whether the exchange can continue now.
    pub(super) fn can_continue(&self, now: Instant) -> bool {
        match self.paused_until {
            Some(until) => until <= now,
            None => matches!(self.step, Step::Nothing),
        }
    }

    /// The next action of the exchange. After an abort, the actions that were still queued are skipped.
    pub(super) fn next_action(&mut self) -> Option<ExchangeAction> {
        std::iter::from_fn(|| self.exchange.poll_action())
            .find(|action| !self.is_aborted || matches!(action, ExchangeAction::Done(_)))
    }

    /// Sends a request to the peer or to this node, and keeps it for a retry.
    pub(super) fn ask(&mut self, asked: SentRequest, cx: &mut Context<'_>) {
        if asked.to == self.peer {
            self.bytes_sent += super::serving::request_bytes(&asked.body);
        }
        let waiter = RepairCall::Exchange { id: self.id, question: asked.question };
        let to = asked.to;
        let body = asked.body.clone();
        self.asked = Some(asked);
        cx.call_within(RESPONSE_TIMEOUT, to, body, waiter);
    }

    /// Sends the same query to the store and to the peer.
    pub(super) fn ask_both(&mut self, local: StoreOp, remote: PeerRequest, cx: &mut Context<'_>) {
        self.step = Step::Both { local: None, remote: None };
        cx.store(local, RepairStore::Exchange { id: self.id });
        self.ask(SentRequest { to: self.peer, body: remote, question: Question::Remote }, cx);
    }

    /// Pauses before a retry, because one side is overloaded.
    pub(super) fn wait(&mut self, now: Instant) {
        if self.waits >= MAX_WAITS {
            return self.abort("overloaded");
        }
        let wait = (MIN_WAIT * (1 << self.waits.min(8))).min(MAX_WAIT);
        self.waits += 1;
        self.paused_until = Some(now + wait);
    }

    pub(super) fn abort(&mut self, why: &str) {
        self.error = Some(format!("{}: {why}", self.peer));
        self.is_aborted = true;
        self.report(ExchangeEvent::Aborted);
    }

    /// Handles the peer's overview. `ranges` are those that both nodes own.
    pub(super) fn overview_received(
        &mut self,
        remote: Overview,
        ranges: Vec<RangeInclusive<u64>>,
        cx: &mut Context<'_>,
    ) {
        let Step::Overview { whole } = self.step else {
            return self.abort("an answer to something else");
        };
        if remote.short.is_empty() && remote.whole != whole {
            return self.abort("other ranges than these are compared there");
        }
        if remote.short.is_empty() {
            return self.overview_compared(Vec::new(), remote);
        }
        self.step = Step::Buckets { remote };
        cx.store(StoreOp::Buckets { ranges }, RepairStore::Exchange { id: self.id });
    }

    fn overview_compared(&mut self, local: Vec<Digest>, remote: Overview) {
        self.report(ExchangeEvent::Overview { local, remote });
    }

    pub(super) fn local_responded(&mut self, response: PeerResponse, cx: &mut Context<'_>) {
        match (&mut self.step, response) {
            (Step::Whole { salt }, PeerResponse::Digests(digests)) if digests.len() == 1 => {
                let salt = *salt;
                let whole = digests[0];
                self.step = Step::Overview { whole };
                let body = PeerRequest::Overview { salt, whole };
                self.ask(SentRequest { to: self.peer, body, question: Question::Remote }, cx);
            }
            (_, PeerResponse::Refused(why)) => self.abort(&format!("here: {why}")),
            (Step::Buckets { remote }, PeerResponse::Digests(local)) => {
                let remote = remote.clone();
                self.overview_compared(local, remote);
            }
            (Step::Both { local, .. }, response) => {
                *local = Some(response);
                self.compare_when_both_responded();
            }
            _ => self.abort("an answer to something else"),
        }
    }

    pub(super) fn remote_responded(&mut self, response: PeerResponse) {
        if let Step::Both { remote, .. } = &mut self.step {
            *remote = Some(response);
        }
        self.compare_when_both_responded();
    }

    fn compare_when_both_responded(&mut self) {
        let Step::Both { local, remote } = &mut self.step else { return };
        if local.is_none() || remote.is_none() {
            return;
        }
        let (here, there) = self.horizons;
        let event = match (local.take(), remote.take()) {
            (Some(PeerResponse::Digests(local)), Some(PeerResponse::Digests(remote))) => {
                ExchangeEvent::Digests { local, remote }
            }
            (Some(PeerResponse::Sketches(local)), Some(PeerResponse::Sketches(remote))) => {
                ExchangeEvent::Sketches { local, remote }
            }
            (
                Some(PeerResponse::Stamps { items: mut local, complete: all_local }),
                Some(PeerResponse::Stamps { items: mut remote, complete: all_remote }),
            ) => {
                // The first call removes only tokens that `remote` lacks, so it does not affect the second.
                leave_out_purged(&mut local, &remote, |it| {
                    it.is_tombstone() && it.version.timestamp < there
                });
                leave_out_purged(&mut remote, &local, |it| it.version.timestamp < here);
                ExchangeEvent::Listed {
                    local: Listing { items: local, complete: all_local },
                    remote: Listing { items: remote, complete: all_remote },
                }
            }
            _ => return self.abort("an answer to something else"),
        };
        self.report(event);
    }

    /// Passes an event to the exchange's state machine.
    pub(super) fn report(&mut self, event: ExchangeEvent<Stamp>) {
        self.step = Step::Nothing;
        self.asked = None;
        self.paused_until = None;
        self.exchange.handle(event);
    }
}

/// Removes the records that the other side lacks and may have purged. Below its horizon, a missing record is a tombstone.
fn leave_out_purged(
    items: &mut Vec<(u64, Stamp)>,
    others: &[(u64, Stamp)],
    may_be_purged: impl Fn(&Stamp) -> bool,
) {
    items.retain(|(token, stamp)| {
        !may_be_purged(stamp) || others.binary_search_by_key(token, |(token, _)| *token).is_ok()
    });
}
