//! Lists keys by prefix.
//!
//! No node has all keys. The coordinator requests a page from every node, including deleted keys, and merges the entries from the
//! owners of each key as a read does. The result says whether enough owners of every possible key have responded.
//!
//! The coordinator also hides internal keys, so peers of any release can serve its pages. If a page ends among them, it
//! requests the rest from the end of their range. That bounds the cost at one more round for each hidden prefix.
//!
//! Some entries need a read of their key. `locks` finds the committed state of locked keys, and `siblings` merges sibling sets that
//! differ. `roots` selects the keys for a search for the roots of trees.
//!
//! # Invariants
//!
//! - Tombstones take part in the merge, so that a stale owner does not bring a deleted key back.
//! - A listing is not a snapshot: it may or may not include concurrent writes.
//!
//! See `docs/design/ring-and-quorums.md` for the quorum reads that this builds on.

mod locks;
mod roots;
mod siblings;

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Instant,
};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::Failure;
use quorate_record::{Key, NodeId, Timestamp, Version};

pub(crate) use self::locks::LockedKeys;
use self::siblings::DisputedKey;
use crate::{
    Capacity, PeerRequest, PeerResponse, Refusal, Reply, StoreOp,
    api::{
        lists::{KeyList, KeyListEntry, ListRequest, MAX_LISTED},
        permits,
        permits::{Holder, Permits, Quota},
    },
    context::{
        Context,
        ids::IdMap,
        quorums::Resize,
        routing::Origin,
        waiters::{ListsCall, StoreWaiter, Timer},
    },
};

/// The lists that this node coordinates, and the pages that it serves to other coordinators.
#[derive(Debug, Default)]
pub(crate) struct Lists {
    open: IdMap<List>,
    /// The permits of the open lists, and the queue of waiting lists.
    slots: Permits<PendingList>,
    served: usize,
    /// The locked keys that the node has yet to read.
    locked_reads: Vec<LockedKeys>,
}

/// A list whose next round of requests has not started yet.
#[derive(Debug)]
struct PendingList {
    request: u64,
    query: ListRequest,
    deadline: Instant,
    /// The result of the earlier rounds, if they ended among hidden keys.
    earlier: Option<KeyList>,
}

#[derive(Debug)]
struct List {
    request: u64,
    query: ListRequest,
    deadline: Instant,
    earlier: Option<KeyList>,
    waiting: BTreeSet<NodeId>,
    pages: BTreeMap<NodeId, Page>,
    /// Whether a healthy node rejected the request or missed the deadline.
    has_busy_node: bool,
    /// The keys that are read once all pages have arrived, and the number of pending reads.
    disputed: Vec<DisputedKey>,
    reads_due: usize,
    /// The number of locked keys whose committed state is not known.
    unresolved_locks: usize,
    awaits_locked_keys: bool,
}

/// One node's response.
#[derive(Debug)]
struct Page {
    keys: Vec<KeyListEntry>,
    has_more: bool,
    horizon: Timestamp,
}

impl Lists {
    /// Starts a list, queues it if too many are running, or rejects it if the queue is full.
    pub(crate) fn start(&mut self, request: u64, query: ListRequest, cx: &mut Context<'_>) {
        let deadline = cx.now.instant + query.timeout;
        let pending = PendingList { request, query, deadline, earlier: None };
        let holder = Holder::of_request(request);
        let queued = self.slots.waiting();
        let own = self.slots.waiting_of(holder);
        if !cx.is_full(Capacity::RunningLists, self.open.len()) {
            self.slots.held.add(holder, 1);
            self.run(pending, cx);
        } else if !cx.is_full(Capacity::QueuedLists, queued)
            || Quota::above(cx.limits.queued_lists).check(queued + 1, own + 1).is_ok()
        {
            let id = cx.fresh_id();
            cx.set_timer(deadline, Timer::List(id));
            self.slots.push(permits::Waiter { id, holder, amount: 1, value: pending });
        } else {
            reject(request, cx);
        }
    }

    /// Requests a page from each node that is not down.
    fn run(&mut self, pending: PendingList, cx: &mut Context<'_>) {
        let PendingList { request, mut query, deadline, earlier } = pending;
        query.skip_hidden();
        let id = cx.fresh_id();
        let members = cx.active_members();
        let waiting: BTreeSet<NodeId> = members.filter(|node| !cx.is_down(*node)).collect();
        let time_left = deadline.saturating_duration_since(cx.now.instant);
        for &node in &waiting {
            let prefix = query.prefix.clone();
            let after = query.after.clone();
            let body = PeerRequest::ListKeys { prefix, after, limit: query.limit };
            cx.call_within(time_left, node, body, ListsCall::Page { id });
        }
        let pages = BTreeMap::new();
        let has_busy_node = false;
        let list = List {
            request,
            query,
            deadline,
            earlier,
            waiting,
            pages,
            has_busy_node,
            disputed: Vec::new(),
            reads_due: 0,
            unresolved_locks: 0,
            awaits_locked_keys: false,
        };
        if list.waiting.is_empty() {
            self.finish(list, cx)
        } else {
            self.open.insert(id, list);
        }
    }

    /// Starts queued lists while there is room. The token with the fewest open ones goes first.
    fn run_queued(&mut self, cx: &mut Context<'_>) {
        let quota = Quota { total: cx.limits.running_lists, reserve: 0 };
        while let Some(permits::Waiter { id, holder, value: pending, .. }) = self.slots.grant(quota)
        {
            cx.clear_timer(pending.deadline, Timer::List(id));
            // A list that times out frees its place while the stores still work on its pages. If every list started that
            // late, none would finish.
            if pending.deadline > cx.now.instant + pending.query.timeout / 2 {
                self.run(pending, cx)
            } else {
                self.slots.held.release(holder, 1);
                reject(pending.request, cx);
            }
        }
    }

    /// Rejects a list that is still queued at its deadline, or finishes one that waits for its locked keys.
    pub(crate) fn waited_too_long(&mut self, id: u64, cx: &mut Context<'_>) {
        if let Some(waiter) = self.slots.remove(id) {
            reject(waiter.value.request, cx);
        }
        self.locked_keys_read(id, Vec::new(), cx);
    }

    /// Restarts the open lists after a layout change. Deadlines do not change.
    pub(crate) fn relocate(&mut self, resize: Resize, cx: &mut Context<'_>) {
        for PendingList { query, .. } in self.slots.values_mut() {
            query.replicas = resize.r(query.replicas);
        }
        let open: BTreeMap<u64, List> = self.open.drain().collect();
        for List { request, mut query, deadline, earlier, .. } in open.into_values() {
            query.replicas = resize.r(query.replicas);
            self.run(PendingList { request, query, deadline, earlier }, cx);
        }
        self.run_queued(cx);
    }

    /// The call to `from` has ended. `is_voting` is false if that node is being rebuilt.
    pub(crate) fn answered(
        &mut self,
        id: u64,
        from: NodeId,
        is_voting: bool,
        outcome: Result<PeerResponse, Failure>,
        cx: &mut Context<'_>,
    ) {
        let Some(list) = self.open.get_mut(&id) else { return };
        list.waiting.remove(&from);
        match outcome {
            Ok(PeerResponse::Keys { keys, has_more, horizon }) => {
                list.pages.insert(from, Page { keys, has_more, horizon });
            }
            Ok(PeerResponse::Refused(Refusal::Overloaded | Refusal::TooLate)) | Err(_) => {
                list.has_busy_node |= is_voting && !cx.is_marked_down(from);
            }
            Ok(_) => {}
        }
        if list.waiting.is_empty() {
            list.read_disputed(id, cx);
            self.read_locked_keys(id, cx);
            self.finish_if_complete(id, cx);
        }
    }

    /// A read of the disputed key with this index has ended.
    pub(crate) fn key_read(
        &mut self,
        id: u64,
        key: usize,
        from: NodeId,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        let Some(list) = self.open.get_mut(&id) else { return };
        list.disputed[key].responded(from, response);
        list.reads_due -= 1;
        self.finish_if_complete(id, cx);
    }

    fn finish_if_complete(&mut self, id: u64, cx: &mut Context<'_>) {
        if self.open.get(&id).is_some_and(|list| list.reads_due == 0 && !list.awaits_locked_keys)
            && let Some(list) = self.open.remove(&id)
        {
            self.finish(list, cx);
            self.run_queued(cx);
        }
    }

    /// Ends a round. Replies, or starts another round if the page has room and ends among hidden keys.
    fn finish(&mut self, mut list: List, cx: &mut Context<'_>) {
        let request = list.request;
        let deadline = list.deadline;
        let earlier = list.earlier.take();
        let mut query = list.query.clone();
        let mut page = list.merge(cx);
        query.limit -= page.keys.len();
        if let Some(earlier) = earlier {
            page = earlier.followed_by(page);
        }
        if page.next.as_ref().is_some_and(|next| query.hidden_prefix(next).is_some()) {
            // Without enough time for another round, the client gets the hidden key as its cursor. The next request
            // skips the range.
            let has_time = deadline > cx.now.instant + query.timeout / 4;
            if query.limit == 0 {
                page.next = page.keys.last().map(|(key, _)| key.clone());
            } else if has_time && !page.is_overloaded {
                query.after = page.next.take();
                return self.run(PendingList { request, query, deadline, earlier: Some(page) }, cx);
            }
        }
        self.slots.held.release(Holder::of_request(request), 1);
        cx.reply(request, Reply::Listed(page));
    }

    /// Handles a coordinator's request for a page of this node's keys.
    pub(crate) fn serve(
        &mut self,
        origin: Origin,
        (prefix, after, limit): (Bytes, Option<Key>, usize),
        cx: &mut Context<'_>,
    ) {
        // A node that is being rebuilt may lack any key.
        if !cx.is_voting || cx.is_full(Capacity::ServedLists, self.served) {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        self.served += 1;
        let limit = limit.clamp(1, MAX_LISTED);
        let request = StoreOp::ListKeys { prefix, after, limit };
        cx.store(request, StoreWaiter::Keys { origin });
    }

    /// Sends the page that the store has read.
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
            Ok((keys, has_more)) => PeerResponse::Keys { keys, has_more, horizon },
            Err(why) => PeerResponse::Refused(why),
        };
        cx.respond(origin, response);
    }
}

/// Rejects a list that has not started, because too many others are running.
fn reject(request: u64, cx: &mut Context<'_>) {
    let list = KeyList { is_overloaded: true, ..KeyList::default() };
    cx.reply(request, Reply::Listed(list));
}

/// The entries of each key, by node.
type Held<'a> = BTreeMap<&'a Key, BTreeMap<&'a NodeId, &'a KeyListEntry>>;

impl List {
    /// Returns the last key that the pages cover, unless they cover all, and their entries up to there.
    fn held(&self) -> (Option<Key>, Held<'_>) {
        // A node with more keys may hold any key after the last one of its page, so the result ends there.
        let ends = self.pages.values().filter(|page| page.has_more);
        let mut end = ends.filter_map(|page| page.keys.last()).map(|last| &last.key).min().cloned();
        planted!(PageEndIgnored, end = None);
        let mut held = Held::new();
        for (node, page) in &self.pages {
            let within =
                page.keys.iter().take_while(|it| end.as_ref().is_none_or(|end| it.key <= *end));
            within.for_each(|it| _ = held.entry(&it.key).or_default().insert(node, it));
        }
        held.retain(|key, _| self.query.hidden_prefix(key).is_none());
        (end, held)
    }

    fn read_disputed(&mut self, id: u64, cx: &mut Context<'_>) {
        if !self.pages.values().flat_map(|page| &page.keys).any(|it| it.version.is_dot()) {
            return;
        }
        let mut held = self.held().1;
        held.iter_mut().for_each(|(key, by_node)| by_node.retain(|node, _| cx.owns(**node, key)));
        self.disputed = siblings::disputed(held);
        let time_left = self.deadline.saturating_duration_since(cx.now.instant);
        for (key, disputed) in self.disputed.iter().enumerate() {
            for &owner in &disputed.owners {
                let body =
                    PeerRequest::Get { key: disputed.key.clone(), from_hints: false, known: None };
                cx.call_within(time_left, owner, body, ListsCall::Key { id, key });
                self.reads_due += 1;
            }
        }
    }

    fn merge(mut self, cx: &Context<'_>) -> KeyList {
        let mut has_read_all = true;
        let mut failed = BTreeSet::<NodeId>::new();
        for disputed in mem::take(&mut self.disputed) {
            failed.extend(&disputed.failed);
            has_read_all &= disputed.correct(&mut self.pages);
        }
        // A node whose read has failed counts like one that has sent no page.
        let has_responded = |node: &NodeId| self.pages.contains_key(node) && !failed.contains(node);
        has_read_all &= failed.is_empty() || covers(has_responded, self.query.replicas, cx);
        let (end, held) = self.held();
        let query = &self.query;
        let pages = &self.pages;
        let mut keys = Vec::with_capacity(held.len().min(query.limit));
        let mut next = end;
        for (key, by_node) in held {
            let listed = if query.wants_roots {
                roots::possible_root(key, &by_node, pages, cx)
            } else {
                present(key, &by_node, pages, cx)
            };
            let Some(version) = listed else { continue };
            if keys.len() == query.limit {
                next = keys.last().map(|(key, _): &(Key, Version)| key.clone());
                break;
            }
            keys.push((key.clone(), version));
        }
        let members = cx.active_members();
        let mut unreached: Vec<NodeId> = members.filter(|it| !pages.contains_key(it)).collect();
        unreached.sort_unstable();
        let mut is_complete = has_read_all
            && (unreached.is_empty() || covers(|it| pages.contains_key(it), query.replicas, cx));
        planted!(ListNeedsAllNodes, is_complete &= unreached.is_empty());
        let is_overloaded = !has_read_all || (self.has_busy_node && !is_complete);
        KeyList {
            keys,
            next,
            is_complete,
            unreached,
            is_overloaded,
            unresolved_locks: self.unresolved_locks,
        }
    }
}

/// The version of a key's value, if a read from the owners that have responded would find a value.
fn present(
    key: &Key,
    by_node: &BTreeMap<&NodeId, &KeyListEntry>,
    pages: &BTreeMap<NodeId, Page>,
    cx: &Context<'_>,
) -> Option<Version> {
    let owners = cx.owners(quorate_ring::token(key.as_bytes()));
    let answered = owners.iter().filter_map(|owner| Some((owner, pages.get(owner)?)));
    // If an owner lacks the key, all versions below its purge horizon were deleted.
    let deleted = answered.filter(|(owner, _)| !by_node.contains_key(owner));
    let deleted = deleted.map(|(_, page)| Version::buried(page.horizon)).max();
    let held = owners.iter().filter_map(|owner| by_node.get(owner).copied());
    let greatest = held.max_by_key(|it| it.version)?;
    let has_expired = cx.unix_time(1).has_expired(greatest.expiry_ms) == Some(true);
    let is_gone = deleted > Some(greatest.version) || has_expired;
    greatest.name.filter(|_| !is_gone)
}

/// Whether `replicas` owners of every key have responded. During a change, that must hold in both layouts.
fn covers(has_responded: impl Fn(&NodeId) -> bool, replicas: usize, cx: &Context<'_>) -> bool {
    let change = cx.epoch.change.as_ref();
    let after = change.and_then(|it| Some((it.placement.after()?, it.resize.r(replicas))));
    let covers = |(ring, replicas): (&quorate_ring::Ring<NodeId>, usize)| {
        let needed = replicas.min(ring.owners());
        ring.arcs().all(|(_, owners)| owners.filter(|it| has_responded(it)).count() >= needed)
    };
    covers((cx.ring, replicas)) && after.is_none_or(covers)
}

/// Replaces the entries that the pages have for the key of `entry`.
fn replace_entry(pages: &mut BTreeMap<NodeId, Page>, entry: &KeyListEntry) {
    for page in pages.values_mut() {
        if let Ok(at) = page.keys.binary_search_by(|it| it.key.cmp(&entry.key)) {
            page.keys[at] = entry.clone();
        }
    }
}

#[cfg(test)]
mod tests;
