//! The invariant `pages`: every page that a current root reaches is on the replicas, and no other page remains in the end.
//!
//! It uses only the records that stores hold. The newest record that any replica has had counts as current: it is the key's value,
//! or a later round may adopt it.
//!
//! By `held_pages`, the pages of a root that was read under a hold stay until the hold expires. By `garbage`, no page or home
//! remains that no root needs, both before and after all collections are deleted.
//!
//! A restore from node backups or a forced recovery may lose pages, but no later sweep may delete one that is in use. With a
//! relaxed `sync`, a power failure may lose a renamed collection, and histories are not checked. After each of these events,
//! attempts may repeat their numbers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_node::internal::{Home, TreeKey, root_value};
use quorate_quorum::Quorum;
use quorate_record::{Key, Record, Version};
use quorate_tree::{Page, PageAddress, PageError, PageId, Root, TreeId, Walk};

use super::{World, name};
use crate::{actors::collections, describe::describe_key};

#[derive(Debug, Default)]
pub(super) struct Pages {
    is_checked: bool,
    /// Every page that a replica has stored.
    contents: BTreeMap<PageAddress, Arc<Page>>,
    /// The records that were given to a store, and that the invariant has not read back yet, by node and id of the operation.
    submitted: BTreeMap<(usize, u64), Record>,
    /// The pages whose tombstone a replica has stored, with the versions of those deletes.
    deleted: BTreeMap<PageAddress, BTreeSet<Version>>,
    /// The deletes from before a disaster. They were right for roots that may be lost.
    earlier_deletes: BTreeSet<(PageAddress, Version)>,
    current: BTreeMap<Key, Current>,
    /// The pages that holds keep, each until a time in milliseconds since the Unix epoch.
    held: BTreeMap<PageAddress, u64>,
    /// The trees whose homes a transaction has written.
    moved: BTreeSet<TreeId>,
    /// Whether keys may have gone back in time, and not all members have shown since what they hold.
    is_uncertain: bool,
    /// Whether the cluster was restored from node backups or recovered by force, which can lose any page.
    has_had_disaster: bool,
    /// Whether a power failure may have undone writes that were acknowledged without a sync.
    has_lost_unsynced_writes: bool,
}

/// The newest record of a key.
#[derive(Debug)]
struct Current {
    version: Version,
    /// A transaction may already have moved or deleted a locked root.
    is_locked: bool,
    expires_ms: Option<u64>,
    top: Option<(TreeId, PageId)>,
    reached: BTreeSet<PageAddress>,
}

impl Pages {
    /// The pages that a root reaches. The error is one that no replica has ever stored.
    fn reached_by(&self, root: &Root) -> Result<BTreeSet<PageAddress>, PageError> {
        let mut walk = Walk::new(root);
        std::iter::from_fn(|| walk.poll(&self.contents).transpose()).collect()
    }

    /// A power failure can undo a part of a `RENAME`, which then loses the value (`docs/design/collections.md`).
    fn is_exempt(&self, tree: TreeId) -> bool {
        self.has_lost_unsynced_writes && self.moved.contains(&tree)
    }
}

/// Events.
impl World {
    pub(crate) const fn check_pages(&mut self) {
        self.pages.is_checked = true;
    }

    /// Keeps the record of a root or a page, because a disk can fail between storing it and reading it back.
    pub(super) fn note_submitted(&mut self, node: usize, id: u64, key: &Key, record: &Record) {
        if self.pages.is_checked && collections::is_key(key) {
            self.pages.submitted.insert((node, id), record.clone());
        }
    }

    /// Checks the record that a store has after a write.
    pub(super) fn note_stored(&mut self, node: usize, id: u64) {
        let written = self.machines[node].applying.get(&id).filter(|_| self.pages.is_checked);
        let Some(key) = written.map(|it| it.0.clone()).filter(collections::is_key) else { return };
        let submitted = self.pages.submitted.remove(&(node, id));
        let unreadable = submitted.filter(|it| self.version(node, &key) == Some(it.version));
        if let Some(record) = self.record(node, &key).or(unreadable) {
            self.note_record_of_tree(&key, &record);
        }
    }

    /// Checks all records of a node. It may have stored some just before it ended.
    pub(super) fn note_all_stored(&mut self, node: usize) {
        let records = if self.pages.is_checked { self.records(node) } else { Vec::new() };
        let is_owned = |key: &Key| {
            self.owners_in(self.latest_epoch(), key).any(|(_, mut it)| it.any(|it| it == node))
        };
        let mut records = Vec::from_iter(
            records.into_iter().filter(|it| collections::is_key(&it.0) && is_owned(&it.0)),
        );
        records.sort_by_key(|(key, _)| TreeKey::parse(key).is_none());
        records.iter().for_each(|(key, record)| self.note_record_of_tree(key, record));
    }

    /// Notes a restore from node backups, or the loss of a majority. From now on only new deletes count.
    pub(crate) fn note_disaster(&mut self) {
        let pages = &mut self.pages;
        let deleted = std::mem::take(&mut pages.deleted).into_iter();
        let deletes = deleted.flat_map(|(page, all)| all.into_iter().map(move |it| (page, it)));
        pages.earlier_deletes.extend(deletes);
        pages.has_had_disaster = true;
        pages.is_uncertain = true;
        pages.current.clear();
        pages.held.clear();
    }

    pub(super) fn note_unsynced_writes_lost(&mut self) {
        self.pages.has_lost_unsynced_writes = true;
        self.pages.is_uncertain = true;
        self.pages.current.clear();
        self.retain_acknowledged(|_| false);
    }

    /// Requires the pages of a root to stay until its hold expires.
    pub(crate) fn require_held_pages(&mut self, root: &Root, expires_ms: u64) {
        self.coverage.count("state: tree held");
        for page in self.pages.reached_by(root).unwrap_or_default() {
            self.pages.held.insert(page, expires_ms);
            self.check_not_deleted(page);
        }
    }

    /// Whether the invariant has found the roots that a disaster has left. It checks none before.
    pub(crate) const fn knows_current_roots(&self) -> bool {
        !self.pages.is_uncertain
    }

    /// Whether keys, and so journals, may have gone back in time.
    pub(super) const fn may_have_lost_writes(&self) -> bool {
        self.pages.has_had_disaster || self.pages.has_lost_unsynced_writes
    }

    /// Whether a request for a collection may fail for a lost page.
    pub(crate) const fn may_have_lost_pages(&self, may_have_moved: bool) -> bool {
        self.pages.has_had_disaster || (self.pages.has_lost_unsynced_writes && may_have_moved)
    }

    fn note_record_of_tree(&mut self, key: &Key, record: &Record) {
        match TreeKey::parse(key) {
            None if !self.pages.is_uncertain => self.note_root(key, record),
            Some(TreeKey::Home(tree)) if record.is_locked() => _ = self.pages.moved.insert(tree),
            Some(TreeKey::Page(page)) => match record.clone().as_written().value {
                Some(value) => {
                    let decode = || Page::decode(value).expect("a flush has encoded it").into();
                    self.pages.contents.entry(page).or_insert_with(decode);
                }
                // If a disaster has lost a page, repair or a round can write a tombstone for it with a synthetic name.
                // That is not a delete: a sweep's tombstone has a version that a node has issued.
                None if self.pages.has_had_disaster && record.name().is_buried() => {}
                None if self.pages.earlier_deletes.contains(&(page, record.name())) => {}
                None => {
                    if self.pages.deleted.entry(page).or_default().insert(record.name()) {
                        self.check_not_deleted(page);
                    }
                }
            },
            _ => {}
        }
    }

    fn note_root(&mut self, key: &Key, record: &Record) {
        if self.pages.current.get(key).is_some_and(|it| it.version >= record.version) {
            return;
        }
        let value = root_value(record);
        let root = value.as_ref().and_then(|it| it.root());
        let top = root.as_ref().and_then(|it| it.tree().zip(it.top()));
        let earlier = self.pages.current.remove(key).filter(|it| it.top == top);
        let (is_new, reached) = match (earlier, &root) {
            (Some(earlier), _) => (false, Ok(earlier.reached)),
            (None, Some(root)) => (true, self.pages.reached_by(root)),
            (None, None) => (true, Ok(BTreeSet::new())),
        };
        let reached = reached.unwrap_or_else(|error| {
            self.lacks_page(key, &format!("was never stored: {error}"));
            BTreeSet::new()
        });
        let version = record.version;
        let is_locked = record.is_locked();
        let expires_ms = value.and_then(|it| it.expires_ms);
        let current = Current { version, is_locked, expires_ms, top, reached };
        let deleted = self.required_by(&current).find(|it| self.pages.deleted.contains_key(it));
        self.pages.current.insert(key.clone(), current);
        deleted.inspect(|page| self.lacks_page(key, &format!("is deleted: {page}")));
        if is_new {
            self.check_copies(key);
        }
    }
}

/// Checks.
impl World {
    /// Checks that no quorum can miss a page that is in use, and that no node reports a lost one.
    pub(crate) fn audit_pages(&mut self) {
        let members = self.members();
        if self.pages.is_uncertain && members.iter().all(|it| self.votes_in_latest_epoch(*it)) {
            self.find_current_roots(&members);
        }
        for key in Vec::from_iter(self.pages.current.keys().cloned()) {
            self.check_copies(&key);
        }
        for node in members.into_iter().filter(|_| !self.pages.has_had_disaster).collect::<Vec<_>>()
        {
            let reported =
                self.node(node).into_iter().flat_map(|it| it.damaged_trees(self.now_at(node)));
            if let Some(tree) = reported.filter(|it| !self.pages.is_exempt(*it)).last() {
                self.breaks(format!("[pages] {} reports a lost page of {tree}", name(node)));
            }
        }
    }

    /// Describes a page or a home that no root needs, if a member has one.
    pub(crate) fn unused_tree_key(&self) -> Option<String> {
        let newest = self.newest_records();
        let mut needed = BTreeSet::new();
        let mut spared = BTreeSet::new();
        let has_value = |key: &Key| newest.get(key).is_some_and(|it| !it.is_absent());
        for root in newest.values().filter_map(|it| root_value(it)?.root()) {
            let pages = self.pages.reached_by(&root).unwrap_or_default();
            let pages = Vec::from_iter(pages.into_iter().map(|it| TreeKey::Page(it).key()));
            // A sweep needs a complete walk.
            spared.extend(root.tree().filter(|_| !pages.iter().all(has_value)));
            needed.extend(pages.into_iter().chain(root.tree().map(|it| TreeKey::Home(it).key())));
        }
        // Reads of a sibling set are not linearizable, so they cannot show that a root is gone.
        let has_siblings = |tree: TreeId| {
            let home =
                newest.get(&TreeKey::Home(tree).key()).and_then(|it| it.clone().as_written().value);
            let keys = Home::of(tree, home.as_deref()).keys.into_iter();
            keys.filter_map(|it| newest.get(&it)).any(Record::is_sibling_set)
        };
        let is_unused = |key: &&Key| match TreeKey::parse(key) {
            Some(TreeKey::Home(tree) | TreeKey::Page(PageAddress { tree, .. })) => {
                has_value(key)
                    && !needed.contains(*key)
                    && !spared.contains(&tree)
                    && !has_siblings(tree)
            }
            _ => false,
        };
        let key = newest.keys().find(is_unused)?;
        Some(format!("[garbage] no root needs {}, and it stays", describe_key(key)))
    }

    /// The keys of collections that have a value.
    pub(crate) fn collection_keys(&self) -> Vec<Key> {
        let has_value =
            |(key, record): &(Key, Record)| TreeKey::parse(key).is_none() && !record.is_absent();
        self.newest_records().into_iter().filter(has_value).map(|it| it.0).collect()
    }

    /// The newest record that an owner has for each key of a collection or a tree.
    fn newest_records(&self) -> BTreeMap<Key, Record> {
        let mut newest = BTreeMap::<Key, Record>::new();
        for node in self.members() {
            let is_wanted = |(key, _): &(Key, Record)| {
                collections::is_key(key) && self.owners_of(key).contains(&node)
            };
            for (key, record) in self.records(node).into_iter().filter(is_wanted) {
                if newest.get(&key).is_none_or(|it| it.version < record.version) {
                    newest.insert(key, record);
                }
            }
        }
        newest
    }

    fn find_current_roots(&mut self, members: &[usize]) {
        if members.iter().any(|it| self.machines[*it].has_broken_disk) {
            return;
        }
        self.pages.is_uncertain = false;
        for (key, record) in self.newest_records() {
            self.note_record_of_tree(&key, &record);
        }
    }

    /// The pages that must exist because of a record.
    fn required_by<'a>(&'a self, current: &'a Current) -> impl Iterator<Item = PageAddress> + 'a {
        let is_required = !current.is_locked
            && current.expires_ms.is_none_or(|it| !self.may_have_passed(it))
            && current.top.is_some_and(|(tree, _)| !self.pages.is_exempt(tree));
        is_required.then_some(&current.reached).into_iter().flatten().copied()
    }

    fn may_have_passed(&self, unix_ms: u64) -> bool {
        (0..self.nodes()).any(|node| self.wall_ms(node) >= unix_ms)
    }

    fn check_not_deleted(&mut self, page: PageAddress) {
        if !self.pages.deleted.contains_key(&page) {
            return;
        }
        if self.pages.held.get(&page).is_some_and(|it| !self.may_have_passed(*it)) {
            self.breaks(format!("[held_pages] {page} is deleted although its tree has a hold"));
        }
        let needs = |(_, it): &(&Key, &Current)| {
            it.reached.contains(&page) && self.required_by(it).next().is_some()
        };
        if let Some(key) = self.pages.current.iter().find(needs).map(|it| it.0.clone()) {
            self.lacks_page(&key, &format!("is deleted: {page}"));
        }
    }

    /// Checks that the voting owners without a page of a root are no majority.
    fn check_copies(&mut self, key: &Key) {
        let votes = Vec::from_iter((0..self.nodes()).map(|it| self.votes_in_latest_epoch(it)));
        let may_be_missed = |page: &PageAddress| {
            let key = TreeKey::Page(*page).key();
            self.owners_in(self.latest_epoch(), &key).all(|(layout, owners)| {
                let without = owners.filter(|it| votes[*it] && self.version(*it, &key).is_none());
                without.count() >= Quorum::majority(layout.n())
            })
        };
        let missed = self.required_by(&self.pages.current[key]).find(may_be_missed);
        if let Some(page) = missed.filter(|_| !self.pages.has_had_disaster) {
            self.lacks_page(key, &format!("a majority lacks: {page}"));
        }
    }

    fn lacks_page(&mut self, key: &Key, what: &str) {
        // Each later version of the root would repeat it.
        if self.broken().is_empty() {
            self.breaks(format!(
                "[pages] the root of {} reaches a page that {what}",
                describe_key(key)
            ));
        }
    }
}
