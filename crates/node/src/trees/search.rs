//! Reads all keys to find the roots of trees whose homes are from another era, and writes those homes.
//!
//! A restore from node backups or a forced recovery can leave a home and its root from different times, or a root under both of its
//! names from before and after a rename. So the search does not end at the first root.
//!
//! A rename during the search can move a root to a key that was already read. It adds that key to the home, so the search's own write
//! fails. The search then writes the home once more, with the keys of both.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_planted::planted;
use quorate_record::{Key, RESERVED_PREFIX, Record, Version};
use quorate_tree::internal::TreeId;

use super::io::{Completion, Io, Job, value_of};
use crate::{
    KeyList,
    api::{
        roots::{root_value, tree_of},
        tree_keys::{Home, TreeKey},
    },
    context::Context,
};

/// The number of keys that are read at a time.
const OPEN_READS: usize = 8;

#[derive(Debug)]
pub(super) struct Search {
    /// The trees whose homes were not written yet, with the versions of those, and the keys that have their roots.
    wanted: BTreeMap<TreeId, (Option<Version>, Vec<Key>)>,
    era: u32,
    /// The prefixes that remain, with the key after which their list continues. A list without a prefix hides internal keys.
    lists: Vec<(Bytes, Option<Key>)>,
    /// The keys of the current page that were not read yet.
    page: Option<KeyList>,
    /// The tree whose home is being written for the first time, with the keys that were found.
    writing: Option<(TreeId, Vec<Key>)>,
    open: usize,
    has_failed: bool,
}

impl Search {
    pub(super) fn new(homes: BTreeMap<TreeId, Option<Version>>, cx: &Context<'_>) -> Self {
        let wanted = homes.into_iter().map(|(tree, home)| (tree, (home, Vec::new()))).collect();
        let lists = [RESERVED_PREFIX, b""].map(|it| (Bytes::from_static(it), None)).into();
        let era = cx.pages.era;
        Self { wanted, era, lists, page: None, writing: None, open: 0, has_failed: false }
    }

    /// Whether it waits for a request. Otherwise it is [over](Self::is_over), or a request has failed.
    pub(super) const fn is_running(&self) -> bool {
        self.open > 0
    }

    pub(super) fn is_over(&self, cx: &Context<'_>) -> bool {
        self.wanted.is_empty() || self.era != cx.pages.era
    }

    /// Starts the search, or repeats the page of keys in which it has failed.
    pub(super) fn start(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        (self.page, self.has_failed) = (None, false);
        self.resume(io, cx);
    }

    pub(super) fn complete(&mut self, completion: Completion, io: &mut Io, cx: &mut Context<'_>) {
        self.open -= 1;
        match (completion, self.writing.take()) {
            (Completion::Listed(mut page), _) if page.is_complete => {
                page.keys.retain(|it| TreeKey::parse(&it.0).is_none());
                self.page = Some(page);
            }
            (Completion::Kept(home, _), Some(writing)) => {
                io.read(Job::Survey, home, cx);
                (self.writing, self.open) = (Some(writing), self.open + 1);
            }
            (Completion::Read(_, home), Some((tree, found))) => {
                self.merge(tree, found, home, io, cx)
            }
            (Completion::Read(key, record), None) => {
                let tree = record.as_ref().and_then(root_value).as_ref().and_then(tree_of);
                if let Some((_, keys)) = tree.and_then(|it| self.wanted.get_mut(&it)) {
                    planted!(SearchKeepsOneKey, keys.clear());
                    keys.extend((!keys.contains(&key)).then_some(key));
                }
            }
            (Completion::Written(..) | Completion::Kept(..), _) => {}
            _ => self.has_failed = true,
        }
        self.resume(io, cx);
    }

    /// Writes a home that has changed during the search, unless another search has done that.
    fn merge(
        &mut self,
        tree: TreeId,
        mut keys: Vec<Key>,
        home: Option<Record>,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        let (version, value) = value_of(home).unzip();
        let home = Home::of(tree, value.as_deref());
        if home.era != self.era && self.era == cx.pages.era {
            keys.retain(|it| !home.keys.contains(it));
            keys.extend(home.keys);
            self.write_home(tree, version, keys, io, cx);
            self.open += 1;
        }
    }

    fn write_home(
        &self,
        tree: TreeId,
        expected: Option<Version>,
        keys: Vec<Key>,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) {
        let home = Home { era: self.era, keys }.encode();
        io.replace(Job::Survey, (TreeKey::Home(tree).key(), expected), Some(home), cx);
    }

    fn resume(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        while !self.has_failed && !self.is_over(cx) && self.open < OPEN_READS {
            if let Some((key, _)) = self.page.as_mut().and_then(|it| it.keys.pop()) {
                io.read(Job::Survey, key, cx);
            } else if self.open > 0 {
                break;
            } else if let Some(page) = self.page.take() {
                let (prefix, _) = self.lists.pop().expect("it was listed");
                self.lists.extend(page.next.map(|next| (prefix, Some(next))));
                continue;
            } else if let Some((prefix, after)) = self.lists.last().cloned() {
                io.list(Job::Survey, prefix, after, cx);
            } else if let Some((tree, (version, keys))) = self.wanted.pop_first() {
                self.writing = Some((tree, keys.clone()));
                self.write_home(tree, version, keys, io, cx);
            }
            self.open += 1;
        }
    }
}
