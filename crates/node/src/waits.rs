//! Waiting for a change of one key.
//!
//! The coordinator asks all owners to say when they store something for the key, and the first answer ends the wait. It does
//! not say what has changed, or whether readers see it already: the client's request is a read before and after.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use quorate_record::{Key, Version};

use crate::{
    ExtensionAction, ExtensionRequest, ExtensionResponse, Refusal, Response, StoreRequest,
    context::Context,
    ids::IdMap,
    routing::{Origin, StoreWaiter, Timer, Waiter},
};

/// So many waits of other coordinators are kept at a time.
const MAX_WATCHES: usize = 16_384;

/// What a client waits for.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitRequest {
    /// The key.
    pub key: Key,
    /// A greater version than this is a change.
    pub above: Option<Version>,
    /// For how long.
    pub timeout: Duration,
}

impl WaitRequest {
    /// Waits until an owner of this key stores something above this version.
    #[must_use]
    pub const fn new(key: Key, above: Option<Version>, timeout: Duration) -> Self {
        Self { key, above, timeout }
    }
}

/// The waits that this node coordinates, and those that it answers as an owner.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// The requests of clients, with the calls that may still be answered.
    open: IdMap<(u64, Vec<u64>)>,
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
    /// Asks all owners that may be up.
    pub(crate) fn start(&mut self, request: u64, asked: &WaitRequest, cx: &mut Context<'_>) {
        let WaitRequest { key, above, timeout } = asked;
        let mut owners = cx.owners(quorate_ring::token(key.as_bytes()));
        owners.retain(|owner| !cx.is_down(*owner));
        if owners.is_empty() {
            return cx.act_extension(ExtensionAction::Woken { request });
        }
        let id = cx.fresh_id();
        let ask = |owner| {
            let (key, above, timeout) = (key.clone(), *above, *timeout);
            let body = ExtensionRequest::Watch { key, above, timeout };
            let call = cx.call_extension(timeout, owner, body, Waiter::Wait { id });
            cx.limit_call(call, timeout);
            call
        };
        let calls = owners.into_iter().map(ask).collect();
        self.open.insert(id, (request, calls));
    }

    /// An owner has answered, or will not.
    pub(crate) fn answered(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some((request, calls)) = self.open.remove(&id) {
            calls.into_iter().for_each(|call| cx.drop_call(call));
            cx.act_extension(ExtensionAction::Woken { request });
        }
    }

    /// A coordinator wants to know when this node stores something for a key.
    pub(crate) fn watch(
        &mut self,
        origin: Origin,
        (key, above, timeout): (Key, Option<Version>, Duration),
        cx: &mut Context<'_>,
    ) {
        if self.watches.len() >= MAX_WATCHES {
            return cx.respond_extension(origin, ExtensionResponse::Refused(Refusal::Overloaded));
        }
        let (id, until) = (cx.fresh_id(), cx.now.instant + timeout);
        cx.set_timer(until, Timer::Watch(id));
        self.by_key.entry(key.clone()).or_default().push(id);
        // A write that is durable is found by this read. One that is still being synced ends the watch when it completes.
        let look = StoreRequest::Get { key: key.clone(), known: None };
        self.watches.insert(id, Watch { origin, key, above, until });
        cx.store(look, StoreWaiter::Watch { id });
    }

    /// The store has told what was held when a watch began.
    pub(crate) fn looked(&mut self, id: u64, held: &Response, cx: &mut Context<'_>) {
        let Some(watch) = self.watches.get(&id) else { return };
        let is_greater = match held {
            Response::Found(held) => held.as_ref().map(|record| record.version) > watch.above,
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

    /// The store has something new for a key.
    pub(crate) fn stored(&mut self, key: &Key, cx: &mut Context<'_>) {
        for id in self.by_key.get(key).cloned().unwrap_or_default() {
            self.end(id, cx);
        }
    }

    /// Answers a watch, whose time may be over.
    pub(crate) fn end(&mut self, id: u64, cx: &mut Context<'_>) {
        let Some(Watch { origin, key, until, .. }) = self.watches.remove(&id) else { return };
        cx.clear_timer(until, Timer::Watch(id));
        if let Some(ids) = self.by_key.get_mut(&key) {
            ids.retain(|other| *other != id);
            if ids.is_empty() {
                self.by_key.remove(&key);
            }
        }
        cx.respond_extension(origin, ExtensionResponse::Stored);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{MS, Surroundings, id, key, record, version};

    fn watching(surroundings: &mut Surroundings, above: u64) -> (Waits, u64) {
        let mut waits = Waits::default();
        let origin = Origin::Peer { node: id("n2"), via: 1, id: 2 };
        let asked = (key("cat"), Some(version(above)), MS * 1_000);
        waits.watch(origin, asked, &mut surroundings.context());
        let watch = *waits.watches.keys().next().unwrap();
        (waits, watch)
    }

    #[test]
    fn an_owner_answers_at_once_if_it_holds_something_greater_and_else_when_it_stores_something() {
        for (above, is_over) in [(4, true), (5, false)] {
            let mut surroundings = Surroundings::new(3);
            let (mut waits, watch) = watching(&mut surroundings, above);
            let held = Response::Found(Some(record(5)));
            waits.looked(watch, &held, &mut surroundings.context());
            assert_eq!(waits.watches.is_empty(), is_over);
            waits.stored(&key("dog"), &mut surroundings.context());
            assert_eq!(waits.watches.is_empty(), is_over, "another key");
            waits.stored(&key("cat"), &mut surroundings.context());
            assert!(waits.watches.is_empty() && waits.by_key.is_empty());
            assert_eq!(surroundings.extensions().len(), 1, "it is answered once");
        }
    }

    #[test]
    fn the_first_answer_ends_a_wait() {
        let mut surroundings = Surroundings::new(3);
        let mut waits = Waits::default();
        let asked = WaitRequest::new(key("cat"), None, MS * 1_000);
        waits.start(7, &asked, &mut surroundings.context());
        let wait = *waits.open.keys().next().unwrap();
        surroundings.extensions();
        waits.answered(wait, &mut surroundings.context());
        waits.answered(wait, &mut surroundings.context());
        assert_eq!(surroundings.extensions(), [ExtensionAction::Woken { request: 7 }]);
    }
}
