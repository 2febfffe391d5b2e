//! Adopting the promises of other owners. A node does this after it has lost its disk, and when it becomes a new owner.
//!
//! The node reads all promises of a peer, page by page, and then requests the peer's write floor. The order matters: a peer
//! may forget promises at any time, and only a floor that it reports after the last page is above all that it has forgotten.
//!
//! A rebuild must make progress while an owner is down, so it may copy a record before it knows the promise that forbids it. The node
//! never votes with that record: it first needs a complete exchange with an owner that has the promise, and no exchange completes while
//! a promise rejects one of its records. This does not hold if an operator declares that owner gone or lost.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{Key, NodeId, Version};

use crate::{
    Capacity, PeerRequest, PeerResponse, PutOutcome, StoreOp,
    context::{
        Context,
        routing::Origin,
        waiters::{ReplicaStore, Waiter},
    },
};

/// Writes wait for an adoption, so a lost request must be noticed soon. For slow peers, the timeout doubles each time
/// that a request gets no response.
const MIN_PAGE_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The adoptions in progress, by the peer whose promises are adopted.
#[derive(Debug, Default)]
pub(crate) struct Adoptions {
    steps: BTreeMap<NodeId, Step>,
    /// The timeout for the peers whose latest adoption has failed without a response.
    timeouts: BTreeMap<NodeId, Duration>,
}

#[derive(Debug)]
enum Step {
    /// A page was requested.
    Reading,
    /// The page with this id is being stored. `left` of its promises are not durable yet.
    Storing { page: u64, left: usize, next: Option<u64> },
    /// All promises were durable at this time.
    AwaitingFloor { since: Instant },
}

/// The state of an adoption after an event.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Running,
    /// All promises are durable. The caller must request the status of the peer, which has its write floor.
    NeedsFloor,
    /// The adoption was abandoned. The caller should start it again after a pause.
    Failed,
}

/// Reads a page of this node's promises for a peer.
pub(crate) fn serve_page(origin: Origin, after: Option<u64>, cx: &mut Context<'_>) {
    let request = StoreOp::ListPromises { after, limit: cx.limits.promises_per_page };
    cx.store(request, ReplicaStore::PromiseList { origin });
}

/// Sends the page that the store has read.
pub(crate) fn page_read(origin: Origin, promises: Vec<(u64, Key, Version)>, cx: &mut Context<'_>) {
    let next = promises.last().filter(|_| cx.is_full(Capacity::PromisesPerPage, promises.len()));
    let next = next.map(|(token, ..)| *token);
    let promises = promises.into_iter().map(|(_, key, version)| (key, version)).collect();
    cx.respond(origin, PeerResponse::Promises { promises, next });
}

impl Adoptions {
    /// Starts to adopt the promises of a peer, unless that is in progress.
    pub(crate) fn start(&mut self, peer: NodeId, cx: &mut Context<'_>) {
        if !self.steps.contains_key(&peer) {
            self.request_page(peer, None, cx);
        }
    }

    /// Abandons all adoptions, because this node owns other keys in the new epoch.
    pub(crate) fn begin_epoch(&mut self) {
        *self = Self::default();
    }

    fn request_page(&mut self, peer: NodeId, after: Option<u64>, cx: &mut Context<'_>) {
        self.steps.insert(peer, Step::Reading);
        let body = PeerRequest::ListPromises { after };
        cx.call_within(self.timeout(peer), peer, body, Waiter::Promises);
    }

    fn timeout(&self, peer: NodeId) -> Duration {
        self.timeouts.get(&peer).copied().unwrap_or(MIN_PAGE_TIMEOUT)
    }

    /// Handles the response to a request for a page.
    pub(crate) fn page_received(
        &mut self,
        from: NodeId,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) -> Progress {
        if matches!(outcome, Err(Failure::Unknown)) {
            self.timeouts.insert(from, MAX_PAGE_TIMEOUT.min(2 * self.timeout(from)));
        }
        let Ok(PeerResponse::Promises { mut promises, next }) = outcome else {
            self.steps.remove(&from);
            return Progress::Failed;
        };
        promises.retain(|(key, _)| cx.owns(cx.id, key));
        planted!(PromisesNotHandedOver, promises.clear());
        if promises.is_empty() {
            return self.page_stored(from, next, cx);
        }
        let page = cx.fresh_id();
        self.steps.insert(from, Step::Storing { page, left: promises.len(), next });
        for (key, version) in promises {
            let request = StoreOp::AdoptPromise { key, version };
            cx.store(request, ReplicaStore::PromiseAdopted { from, page });
        }
        Progress::Running
    }

    /// Handles the store's completion for one promise of a page.
    pub(crate) fn promise_stored(
        &mut self,
        from: NodeId,
        of_page: u64,
        outcome: &PutOutcome,
        cx: &mut Context<'_>,
    ) -> Progress {
        let (left, next) = match self.steps.get_mut(&from) {
            Some(Step::Storing { page, left, next }) if *page == of_page => (left, *next),
            _ => return Progress::Running,
        };
        if matches!(outcome, PutOutcome::Refused(_)) {
            self.steps.remove(&from);
            return Progress::Failed;
        }
        *left -= 1;
        if *left == 0 { self.page_stored(from, next, cx) } else { Progress::Running }
    }

    fn page_stored(&mut self, from: NodeId, next: Option<u64>, cx: &mut Context<'_>) -> Progress {
        if next.is_some() {
            self.request_page(from, next, cx);
            return Progress::Running;
        }
        self.steps.insert(from, Step::AwaitingFloor { since: cx.now.instant });
        Progress::NeedsFloor
    }

    /// Notes the response to a status request that was sent at `sent`. Returns whether it completes the adoption.
    pub(crate) fn status_received(&mut self, from: NodeId, sent: Instant) -> bool {
        let is_complete =
            matches!(self.steps.get(&from), Some(Step::AwaitingFloor { since }) if *since <= sent);
        if is_complete {
            self.steps.remove(&from);
            self.timeouts.remove(&from);
        }
        is_complete
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{
        Refusal,
        context::waiters::StoreWaiter,
        testing::{MS, Surroundings, id, key, version},
    };

    /// Delivers a last page with two promises from n2, and returns its id.
    fn receive_page(adoptions: &mut Adoptions, surroundings: &mut Surroundings) -> u64 {
        let promises = vec![(key("a"), version(1)), (key("b"), version(2))];
        let page = Ok(PeerResponse::Promises { promises, next: None });
        let progress = adoptions.page_received(id("n2"), page, &mut surroundings.context());
        assert_eq!(progress, Progress::Running);
        match surroundings.stores()[..] {
            [_, (_, StoreWaiter::Replica(ReplicaStore::PromiseAdopted { page, .. }))] => page,
            ref other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_floor_that_was_requested_after_the_last_page_completes_an_adoption() {
        let mut adoptions = Adoptions::default();
        let mut surroundings = Surroundings::new(3);
        let peer = id("n2");
        let before = surroundings.now.instant;
        let page = receive_page(&mut adoptions, &mut surroundings);
        assert!(!adoptions.status_received(peer, before));
        surroundings.pass(MS);
        let cx = &mut surroundings.context();
        let progress =
            [(); 2].map(|()| adoptions.promise_stored(peer, page, &PutOutcome::Stored, cx));
        assert_eq!(progress, [Progress::Running, Progress::NeedsFloor]);
        assert!(!adoptions.status_received(peer, before));
        assert!(adoptions.status_received(peer, before + MS));
    }

    #[test]
    fn the_timeout_of_a_page_grows_only_for_a_peer_that_does_not_respond() {
        let mut adoptions = Adoptions::default();
        let mut surroundings = Surroundings::new(3);
        let cx = &mut surroundings.context();
        for seconds in [2, 4, 5, 5] {
            for (peer, failure) in [("n2", Failure::Unknown), ("n3", Failure::Refused)] {
                assert_eq!(adoptions.page_received(id(peer), Err(failure), cx), Progress::Failed);
            }
            assert_eq!(["n2", "n3"].map(|it| adoptions.timeout(id(it)).as_secs()), [seconds, 1]);
        }
    }

    #[test]
    fn only_a_full_page_has_a_successor() {
        let mut surroundings = Surroundings::new(3);
        surroundings.limits().promises_per_page = 2;
        let origin =
            Origin::Peer { node: id("n2"), via: 1, id: 2, format: crate::WireFormat::Tagged };
        for (count, expected) in [(1, None), (2, Some(1))] {
            let page = (0..count).map(|token| (token, key("a"), version(1))).collect();
            page_read(origin, page, &mut surroundings.context());
            let responses = surroundings.responses();
            assert_matches!(responses[..], [PeerResponse::Promises { next, .. }] if next == expected);
        }
        assert_eq!(surroundings.times_full(Capacity::PromisesPerPage), 1);
    }

    #[test]
    fn completions_of_an_abandoned_page_do_not_count_for_the_next() {
        let mut adoptions = Adoptions::default();
        let mut surroundings = Surroundings::new(3);
        let peer = id("n2");
        let full = PutOutcome::Refused(Refusal::DiskFull);
        let first = receive_page(&mut adoptions, &mut surroundings);
        let progress = adoptions.promise_stored(peer, first, &full, &mut surroundings.context());
        assert_eq!(progress, Progress::Failed);
        let second = receive_page(&mut adoptions, &mut surroundings);
        let cx = &mut surroundings.context();
        let progress = [first, second, second]
            .map(|page| adoptions.promise_stored(peer, page, &PutOutcome::Stored, cx));
        assert_eq!(progress, [Progress::Running, Progress::Running, Progress::NeedsFloor]);
    }
}
