//! Lists of keys by their prefix.
//!
//! No node has all keys. The coordinator asks each for the next ones that it holds, deleted ones included, and merges what
//! the owners of a key say, as a read does. A list says whether enough owners have answered for every key that there may be.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{Key, NodeId, Timestamp, Version};

use crate::{
    ExtensionAction, ExtensionRequest, ExtensionResponse, ExtensionStoreRequest, Refusal,
    context::Context,
    ids::IdMap,
    quorums::Resize,
    routing::{Origin, StoreWaiter, Waiter},
};

/// The most keys of a page.
pub const MAX_LISTED: usize = 1_000;

/// So many pages are looked for at once for all coordinators. Each may read the heads of many records.
const MAX_SERVED: usize = 8;

/// Which keys a client wants listed.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// What all keys begin with.
    pub prefix: Bytes,
    /// Keys up to this one are left out.
    pub after: Option<Key>,
    /// The most keys, 1 to [`MAX_LISTED`].
    pub limit: usize,
    /// How many owners of each key have to answer.
    pub replicas: usize,
    /// The client's deadline, from now.
    pub timeout: Duration,
}

/// A page of keys.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyList {
    /// The keys that have a value, in the order of their bytes, with the versions that clients know the values by.
    pub keys: Vec<(Key, Version)>,
    /// Where to go on; `None` at the end.
    pub next: Option<Key>,
    /// Whether enough owners of every key have answered. Otherwise some keys may be missing, or have been deleted.
    pub is_complete: bool,
    /// Nodes that have not answered.
    pub unreached: Vec<NodeId>,
}

/// What a node holds of a key, without the value.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyListEntry {
    /// The key.
    pub key: Key,
    /// The version that orders the record.
    pub version: Version,
    /// The version that clients know the value by; `None` if the key was deleted.
    pub name: Option<Version>,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expiry_ms: Option<u64>,
}

impl ListRequest {
    /// A list of all keys that begin with `prefix`.
    #[must_use]
    pub fn new(prefix: Bytes, replicas: usize, timeout: Duration) -> Self {
        Self { prefix, after: None, limit: MAX_LISTED, replicas, timeout }
    }
}

impl KeyListEntry {
    /// What a node holds of a key.
    #[must_use]
    pub const fn new(
        key: Key,
        version: Version,
        name: Option<Version>,
        expiry_ms: Option<u64>,
    ) -> Self {
        Self { key, version, name, expiry_ms }
    }
}

/// The lists that this node puts together, and those to which it contributes.
#[derive(Debug, Default)]
pub(crate) struct Lists {
    open: IdMap<List>,
    served: usize,
}

#[derive(Debug)]
struct List {
    request: u64,
    asked: ListRequest,
    deadline: Instant,
    waiting: BTreeSet<NodeId>,
    pages: BTreeMap<NodeId, Page>,
}

/// What one node holds.
#[derive(Debug)]
struct Page {
    keys: Vec<KeyListEntry>,
    has_more: bool,
    horizon: Timestamp,
}

impl Lists {
    /// Asks all nodes that may be up.
    pub(crate) fn start(&mut self, request: u64, asked: ListRequest, cx: &mut Context<'_>) {
        let id = cx.fresh_id();
        let members = cx.peers.iter().map(|(peer, _)| peer).chain([cx.id]);
        let waiting: BTreeSet<NodeId> = members.filter(|node| !cx.is_down(*node)).collect();
        let nodes = waiting.clone();
        let ListRequest { prefix, after, limit, timeout, .. } = asked.clone();
        let deadline = cx.now.instant + timeout;
        self.open.insert(id, List { request, asked, deadline, waiting, pages: BTreeMap::new() });
        for node in nodes {
            let (prefix, after) = (prefix.clone(), after.clone());
            let body = ExtensionRequest::ListKeys { prefix, after, limit };
            cx.call_extension_within(timeout, node, body, Waiter::List { id });
        }
    }

    /// The layout has changed. Open lists begin again, within their deadlines.
    pub(crate) fn relocate(&mut self, resize: Resize, cx: &mut Context<'_>) {
        let open: BTreeMap<u64, List> = self.open.drain().collect();
        for List { request, mut asked, deadline, .. } in open.into_values() {
            asked.replicas = resize.r(asked.replicas);
            asked.timeout = deadline.saturating_duration_since(cx.now.instant);
            self.start(request, asked, cx);
        }
    }

    /// A node has answered, or will not.
    pub(crate) fn answered(
        &mut self,
        id: u64,
        from: NodeId,
        outcome: Result<ExtensionResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(list) = self.open.get_mut(&id) else { return };
        list.waiting.remove(&from);
        if let Ok(ExtensionResponse::Keys { keys, has_more, horizon }) = outcome {
            list.pages.insert(from, Page { keys, has_more, horizon });
        }
        if list.waiting.is_empty()
            && let Some(list) = self.open.remove(&id)
        {
            let (request, list) = (list.request, list.merge(cx));
            cx.act_extension(ExtensionAction::Listed { request, list });
        }
    }

    /// A coordinator asks for the keys that this node holds.
    pub(crate) fn serve(
        &mut self,
        origin: Origin,
        (prefix, after, limit): (Bytes, Option<Key>, usize),
        cx: &mut Context<'_>,
    ) {
        // One that is being filled may lack any key.
        if !cx.is_voting || self.served >= MAX_SERVED {
            return cx.respond_extension(origin, ExtensionResponse::Refused(Refusal::Overloaded));
        }
        self.served += 1;
        let limit = limit.clamp(1, MAX_LISTED);
        let request = ExtensionStoreRequest::ListKeys { prefix, after, limit };
        cx.store_extension(request, StoreWaiter::Keys { origin });
    }

    /// The store has listed keys.
    pub(crate) fn found(
        &mut self,
        origin: Origin,
        found: Result<(Vec<KeyListEntry>, bool), Refusal>,
        horizon: Timestamp,
        cx: &mut Context<'_>,
    ) {
        self.served -= 1;
        let horizon = if cx.is_filled() { horizon } else { Timestamp::ZERO };
        let response = match found {
            Ok((keys, has_more)) => ExtensionResponse::Keys { keys, has_more, horizon },
            Err(why) => ExtensionResponse::Refused(why),
        };
        cx.respond_extension(origin, response);
    }
}

impl List {
    fn merge(self, cx: &Context<'_>) -> KeyList {
        let Self { asked, pages, .. } = self;
        // Behind the last key of a page, its node may hold others.
        let ends = pages.values().filter(|page| page.has_more && !planted!(PageEndIgnored));
        let end = ends.filter_map(|page| page.keys.last()).map(|last| &last.key).min().cloned();
        let mut held: BTreeMap<&Key, BTreeMap<&NodeId, &KeyListEntry>> = BTreeMap::new();
        for (node, page) in &pages {
            let within =
                page.keys.iter().take_while(|it| end.as_ref().is_none_or(|end| it.key <= *end));
            within.for_each(|it| _ = held.entry(&it.key).or_default().insert(node, it));
        }
        let mut keys = Vec::with_capacity(held.len().min(asked.limit));
        let mut next = end.clone();
        for (key, by_node) in held {
            let Some(version) = present(key, &by_node, &pages, cx) else { continue };
            if keys.len() == asked.limit {
                next = keys.last().map(|(key, _): &(Key, Version)| key.clone());
                break;
            }
            keys.push((key.clone(), version));
        }
        let members = cx.peers.iter().map(|(peer, _)| peer).chain([cx.id]);
        let mut unreached: Vec<NodeId> = members.filter(|it| !pages.contains_key(it)).collect();
        unreached.sort_unstable();
        let is_complete = unreached.is_empty() || covers(&pages, asked.replicas, cx);
        KeyList { keys, next, is_complete, unreached }
    }
}

/// The version of the value of a key, if a read of the owners that have answered would find one.
fn present(
    key: &Key,
    by_node: &BTreeMap<&NodeId, &KeyListEntry>,
    pages: &BTreeMap<NodeId, Page>,
    cx: &Context<'_>,
) -> Option<Version> {
    let owners = cx.owners(quorate_ring::token(key.as_bytes()));
    let answered = owners.iter().filter_map(|owner| Some((owner, pages.get(owner)?)));
    // An owner that holds nothing has deleted what is below its horizon.
    let deleted = answered.filter(|(owner, _)| !by_node.contains_key(owner));
    let deleted = deleted.map(|(_, page)| Version::buried(page.horizon)).max();
    let held = owners.iter().filter_map(|owner| by_node.get(owner).copied());
    let greatest = held.max_by_key(|it| it.version)?;
    let is_gone = deleted > Some(greatest.version)
        || greatest.expiry_ms.is_some_and(|expiry_ms| expiry_ms <= cx.now.wall_ms);
    greatest.name.filter(|_| !is_gone)
}

/// Whether so many owners of every key have answered, in both layouts while they change.
fn covers(pages: &BTreeMap<NodeId, Page>, replicas: usize, cx: &Context<'_>) -> bool {
    let change = cx.epoch.change.as_ref();
    let after = change.and_then(|it| Some((it.placement.after()?, it.resize.r(replicas))));
    let covers = |(ring, replicas): (&quorate_ring::Ring<NodeId>, usize)| {
        let needed = replicas.min(ring.owners());
        ring.arcs().all(|(_, owners)| owners.filter(|it| pages.contains_key(it)).count() >= needed)
    };
    covers((cx.ring, replicas)) && after.is_none_or(covers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{START_MS, Surroundings, id, key, version};

    fn listed(name: &str, at: u64) -> KeyListEntry {
        KeyListEntry::new(key(name), version(at), Some(version(at)), None)
    }

    fn page(keys: Vec<KeyListEntry>, has_more: bool) -> Result<ExtensionResponse, Failure> {
        Ok(ExtensionResponse::Keys { keys, has_more, horizon: Timestamp::ZERO })
    }

    /// What comes of a list of up to two keys when n1, n2 and n3 answer like this.
    fn list(answers: [Result<ExtensionResponse, Failure>; 3]) -> KeyList {
        let mut surroundings = Surroundings::new(3);
        let mut lists = Lists::default();
        let mut asked = ListRequest::new(Bytes::new(), 2, Duration::from_secs(1));
        asked.limit = 2;
        lists.start(7, asked, &mut surroundings.context());
        let list = *lists.open.keys().next().unwrap();
        for (node, answer) in ["n1", "n2", "n3"].into_iter().zip(answers) {
            lists.answered(list, id(node), answer, &mut surroundings.context());
        }
        match surroundings.extensions().pop() {
            Some(ExtensionAction::Listed { request: 7, list }) => list,
            other => panic!("{other:?}"),
        }
    }

    fn names(list: &KeyList) -> Vec<String> {
        list.keys.iter().map(|(key, _)| key.to_string()).collect()
    }

    #[test]
    fn the_greatest_record_of_each_key_decides() {
        let mut deleted = listed("a", 5);
        deleted.name = None;
        let mut expired = listed("c", 5);
        expired.expiry_ms = Some(START_MS);
        let found = list([
            page(vec![listed("a", 1), listed("b", 1)], false),
            page(vec![deleted, listed("b", 3)], false),
            page(vec![listed("a", 1), expired], false),
        ]);
        assert_eq!(found.keys, [(key("b"), version(3))]);
        assert!(found.is_complete && found.next.is_none());
    }

    #[test]
    fn what_an_owner_has_purged_is_not_listed() {
        let horizon = version(5).timestamp;
        let purged = Ok(ExtensionResponse::Keys { keys: vec![], has_more: false, horizon });
        let old = || page(vec![listed("a", 1), listed("b", 9)], false);
        assert_eq!(names(&list([old(), purged, old()])), ["b"]);
    }

    #[test]
    fn a_page_ends_where_a_node_may_have_more() {
        let found = list([
            page(vec![listed("a", 1), listed("b", 1)], true),
            page(vec![listed("c", 1), listed("d", 1)], true),
            page(vec![listed("c", 1)], false),
        ]);
        assert_eq!((names(&found), found.next), (vec!["a".into(), "b".into()], Some(key("b"))));
        let found = list([
            page(vec![listed("a", 1), listed("d", 1)], false),
            page(vec![listed("b", 1)], false),
            page(vec![], false),
        ]);
        assert_eq!((names(&found), found.next), (vec!["a".into(), "b".into()], Some(key("b"))));
    }

    #[test]
    fn a_list_says_what_it_may_lack() {
        let silent = || Err(Failure::Unknown);
        let found = list([page(vec![], false), page(vec![], false), silent()]);
        assert_eq!((found.is_complete, found.unreached), (true, vec![id("n3")]));
        let found = list([page(vec![], false), silent(), silent()]);
        assert_eq!((found.is_complete, found.unreached.len()), (false, 2));
    }
}
