//! Watches of single keys, on which [long polls](crate::PollCommand) are built.
//!
//! The coordinator asks all owners to respond when they store a record of the key, and the first response ends the wait. It does
//! not tell what has changed, or whether reads already return it.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_planted::planted;
use quorate_record::{Key, Version};

use crate::{
    Capacity, PeerRequest, PeerResponse, Refusal, Reply, StoreOp,
    context::{
        Context,
        ids::IdMap,
        routing::Origin,
        waiters::{StoreWaiter, Waiter, WaitingTimer},
    },
};

/// The watches that this node has requested as a coordinator, and those that it keeps as an owner.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// The calls to the owners, by request id.
    open: IdMap<Vec<u64>>,
    watches: IdMap<Watch>,
    by_key: BTreeMap<Key, Vec<u64>>,
}

#[derive(Debug)]
struct Watch {
    origin: Origin,
    key: Key,
    above: Option<Version>,
    until: Instant,
}

impl Waits {
    /// Watches a key on all owners that are not down. Ends in [`Reply::Done`], also after the timeout.
    pub(crate) fn start(
        &mut self,
        request: u64,
        key: &Key,
        above: Option<Version>,
        timeout: Duration,
        cx: &mut Context<'_>,
    ) {
        let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
        owners.retain(|owner| !cx.is_down(*owner));
        if owners.is_empty() {
            return cx.reply(request, Reply::Done);
        }
        let watch = |owner| {
            let body = PeerRequest::Watch { key: key.clone(), above, timeout };
            let call = cx.call(timeout, owner, body, Waiter::Wait { id: request });
            cx.limit_call(call, timeout);
            call
        };
        self.open.insert(request, owners.into_iter().map(watch).collect());
    }

    /// Ends the wait of a request, if it has one: an owner has responded or failed, or the client has gone.
    pub(crate) fn finish(&mut self, request: u64, cx: &mut Context<'_>) {
        if let Some(calls) = self.open.remove(&request) {
            calls.into_iter().for_each(|call| cx.drop_call(call));
            cx.reply(request, Reply::Done);
        }
    }

    /// Starts a watch for a coordinator. It ends when this node stores a record of the key.
    pub(crate) fn watch(
        &mut self,
        origin: Origin,
        key: Key,
        above: Option<Version>,
        timeout: Duration,
        cx: &mut Context<'_>,
    ) {
        if cx.is_full(Capacity::Watches, self.watches.len()) {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        let id = cx.fresh_id();
        let until = cx.now.instant + timeout;
        cx.set_timer(until, WaitingTimer::Watch(id));
        self.by_key.entry(key.clone()).or_default().push(id);
        // A write that is durable is found by this read. One that is still being synced ends the watch when it completes.
        let look = StoreOp::Get { key: key.clone(), known: None };
        self.watches.insert(id, Watch { origin, key, above, until });
        cx.store(look, StoreWaiter::Watch { id });
    }

    /// Ends a new watch if the store already holds a newer record.
    pub(crate) fn first_read(&mut self, id: u64, held: &PeerResponse, cx: &mut Context<'_>) {
        planted!(WatchIgnoresNewer, return);
        let Some(watch) = self.watches.get(&id) else { return };
        let is_greater = match held {
            PeerResponse::Found(held) => held.as_ref().map(|record| record.version) > watch.above,
            // The record was not read and may be newer, so the coordinator has to check.
            PeerResponse::Refused(Refusal::Overloaded) => true,
            _ => false,
        };
        if is_greater {
            self.end(id, cx);
        }
    }

    /// Whether a coordinator waits for a change of this key.
    pub(crate) fn is_watched(&self, key: &Key) -> bool {
        self.by_key.contains_key(key)
    }

    /// Ends the watches of a key that the store may have changed.
    pub(crate) fn stored(&mut self, key: &Key, cx: &mut Context<'_>) {
        planted!(WriteWakesNoWatch, return);
        for id in self.by_key.get(key).cloned().unwrap_or_default() {
            self.end(id, cx);
        }
    }

    /// Responds to a watch, after a change or its timeout.
    pub(crate) fn end(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(Watch { origin, key, until, .. }) = self.watches.remove(&id) else { return };
        cx.clear_timer(until, WaitingTimer::Watch(id));
        if let Some(ids) = self.by_key.get_mut(&key) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_key.remove(&key);
            }
        }
        cx.respond(origin, PeerResponse::Changed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, Surroundings, id, key, record, version};

    fn watching(surroundings: &mut Surroundings, above: u64) -> (Waits, u64) {
        let mut waits = Waits::default();
        let origin =
            Origin::Peer { node: id("n2"), via: 1, id: 2, format: crate::WireFormat::Base };
        waits.watch(
            origin,
            key("cat"),
            Some(version(above)),
            MS * 1_000,
            &mut surroundings.context(),
        );
        let watch = *waits.watches.keys().next().unwrap();
        (waits, watch)
    }

    #[test]
    fn an_owner_answers_at_once_if_it_holds_something_greater_and_else_when_it_stores_something() {
        for (above, is_over) in [(4, true), (5, false)] {
            let mut surroundings = Surroundings::new(3);
            let (mut waits, watch) = watching(&mut surroundings, above);
            let held = PeerResponse::Found(Some(record(5)));
            waits.first_read(watch, &held, &mut surroundings.context());
            assert_eq!(waits.watches.is_empty(), is_over);
            waits.stored(&key("dog"), &mut surroundings.context());
            assert_eq!(waits.watches.is_empty(), is_over, "another key");
            waits.stored(&key("cat"), &mut surroundings.context());
            assert!(waits.watches.is_empty() && waits.by_key.is_empty());
            assert_eq!(surroundings.responses().len(), 1, "it is answered once");
        }
    }

    #[test]
    fn a_watch_ends_if_the_store_is_too_busy_for_its_first_read() {
        let mut surroundings = Surroundings::new(3);
        let (mut waits, watch) = watching(&mut surroundings, 5);
        let busy = PeerResponse::Refused(Refusal::Overloaded);
        waits.first_read(watch, &busy, &mut surroundings.context());
        assert_eq!(surroundings.responses(), [PeerResponse::Changed]);
    }

    #[test]
    fn a_watch_beyond_the_limit_is_rejected() {
        let mut surroundings = Surroundings::new(3);
        surroundings.limits().watches = 0;
        let mut waits = Waits::default();
        let origin =
            Origin::Peer { node: id("n2"), via: 1, id: 2, format: crate::WireFormat::Tagged };
        waits.watch(origin, key("cat"), None, MS * 1_000, &mut surroundings.context());
        assert_eq!(surroundings.responses(), [PeerResponse::Refused(Refusal::Overloaded)]);
        assert!(!waits.is_watched(&key("cat")));
        assert_eq!(surroundings.times_full(Capacity::Watches), 1);
    }

    #[test]
    fn the_first_answer_ends_a_wait() {
        let mut surroundings = Surroundings::new(3);
        let mut waits = Waits::default();
        waits.start(7, &key("cat"), None, MS * 1_000, &mut surroundings.context());
        waits.finish(7, &mut surroundings.context());
        waits.finish(7, &mut surroundings.context());
        assert_eq!(surroundings.replies(), [(7, Reply::Done)]);
    }
}
