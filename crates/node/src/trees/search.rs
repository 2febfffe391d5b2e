//! Searches all keys for the roots of some trees, before a [survey](super::survey) deletes their pages.
//!
//! A home that is stale or missing looks like that of a deleted tree, so only this search shows that no other key has a root.
//! A recovery can leave a root under both of its names from before and after a rename, so the search does not end at the first one.
//!
//! A rename during the search can move a root to a key that was already listed. It adds that key to the home, so the search and
//! a later read of the home together find every root.
//!
//! Space returns only after a complete search, and a loaded cluster rejects many requests. So a search keeps its progress, and repeats
//! each failed request until it succeeds or the era ends.
//!
//! That rename keeps the home's era and its other keys. A search needs a majority of the owners of every key, and reads only the
//! values that replicas mark as possible roots in their listings.

use std::collections::{BTreeMap, BTreeSet};

use quorate_planted::planted;
use quorate_record::{Key, Record};
use quorate_tree::TreeId;

use super::io::{Completion, Io};
use crate::{
    KeyList,
    api::{
        lists::HIDDEN_PREFIXES,
        roots::{root_value, tree_of},
        tree_keys::TREE_PREFIX,
    },
    context::{Context, trees::Job},
};

/// The number of keys that are read at a time.
const OPEN_READS: usize = 8;

/// The result of a search.
#[derive(Debug)]
pub(super) struct Roots {
    /// The era in which it has run. The result is void in any other.
    pub(super) era: u32,
    /// For each wanted tree, the keys that had a root of it.
    pub(super) keys: BTreeMap<TreeId, Vec<Key>>,
}

#[derive(Debug)]
pub(super) struct Search {
    found: Roots,
    /// The prefixes that remain, with the key after which their list continues. A list without a prefix hides internal keys.
    lists: Vec<(&'static [u8], Option<Key>)>,
    /// The listed keys that no read has returned yet.
    unread: BTreeSet<Key>,
    /// Those of them that have not been requested since the last pause.
    queue: Vec<Key>,
    /// The number of requests and timers that it waits for.
    open: usize,
    has_failed: bool,
}

impl Search {
    pub(super) fn start(trees: BTreeSet<TreeId>, io: &mut Io, cx: &mut Context<'_>) -> Self {
        let keys = trees.into_iter().map(|tree| (tree, Vec::new())).collect();
        let hidden = HIDDEN_PREFIXES.into_iter().filter(|it| *it != TREE_PREFIX);
        let mut search = Self {
            found: Roots { era: cx.pages.era, keys },
            lists: hidden.chain([&b""[..]]).map(|prefix| (prefix, None)).collect(),
            unread: BTreeSet::new(),
            queue: Vec::new(),
            open: 0,
            has_failed: false,
        };
        search.resume(io, cx);
        search
    }

    pub(super) const fn is_running(&self) -> bool {
        self.open > 0
    }

    /// The result of a search that has ended; `None` if a new era has cut it short.
    pub(super) fn into_roots(self) -> Option<Roots> {
        (self.lists.is_empty() && self.unread.is_empty()).then_some(self.found)
    }

    pub(super) fn complete(&mut self, completion: Completion, io: &mut Io, cx: &mut Context<'_>) {
        self.open -= 1;
        planted!(SearchSkipsUnreachableKeys, self.unread.retain(|it| self.queue.contains(it)));
        match completion {
            Completion::Listed(page) => self.listed(page),
            Completion::Read(key, record) => self.key_read(&key, record.as_ref()),
            Completion::Timer => self.queue = self.unread.iter().cloned().collect(),
            _ => self.has_failed = true,
        }
        if self.found.era == cx.pages.era {
            self.resume(io, cx);
        }
    }

    fn listed(&mut self, page: KeyList) {
        self.has_failed = !page.is_complete;
        planted!(SearchSkipsUnreachableKeys, self.has_failed = false);
        if !self.has_failed {
            let (prefix, _) = self.lists.pop().expect("it was listed");
            self.lists.extend(page.next.map(|next| (prefix, Some(next))));
            self.queue = page.keys.into_iter().map(|(key, _)| key).collect();
            self.unread = self.queue.iter().cloned().collect();
        }
    }

    fn key_read(&mut self, key: &Key, record: Option<&Record>) {
        self.unread.remove(key);
        let tree = record.and_then(root_value).as_ref().and_then(tree_of);
        let Some(keys) = tree.and_then(|it| self.found.keys.get_mut(&it)) else { return };
        planted!(SearchKeepsOneKey, keys.clear());
        // The key shares its memory with a whole page of the list.
        keys.push(key.detached());
    }

    fn resume(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        while self.open < OPEN_READS
            && let Some(key) = self.queue.pop()
        {
            io.read_root(Job::Survey, key, cx);
            self.open += 1;
        }
        if self.open > 0 {
            return;
        }
        if std::mem::take(&mut self.has_failed) {
            cx.set_timer(cx.now.instant + cx.requests.timeout, Job::Survey.timer());
            self.open += 1;
        } else if let Some((prefix, after)) = self.lists.last().cloned() {
            io.list_roots(Job::Survey, prefix, after, cx);
            self.open += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        testing::{Surroundings, key, version},
        trees::Request,
    };

    /// The keys of the reads that were started, and `*` for each list.
    fn requests(io: &mut Io) -> Vec<String> {
        let describe = |request| match request {
            Request::Key(_, body) => body.key.to_string(),
            _ => "*".to_owned(),
        };
        std::iter::from_fn(|| io.poll_request()).map(describe).collect()
    }

    #[test]
    fn only_failed_requests_are_repeated_and_none_is_skipped() {
        let mut surroundings = Surroundings::new(3);
        let cx = &mut surroundings.context();
        let io = &mut Io::default();
        let mut search = Search::start([TreeId(1)].into(), io, cx);
        assert_eq!(requests(io), ["*"]);
        let page = |names: &[&str], is_complete| {
            let keys = names.iter().map(|name| (key(name), version(1))).collect();
            Completion::Listed(KeyList { keys, is_complete, ..KeyList::default() })
        };
        for (completion, expected) in [
            (page(&["a"], false), &[][..]),
            (Completion::Timer, &["*"]),
            (page(&["a", "b"], true), &["b", "a"]),
            (Completion::Failed, &[]),
            (Completion::Read(key("a"), None), &[]),
            (Completion::Timer, &["b"]),
            (Completion::Read(key("b"), None), &["*"]),
            (page(&[], true), &["*"]),
            (page(&[], true), &[]),
        ] {
            assert!(search.is_running());
            search.complete(completion, io, cx);
            assert_eq!(requests(io), expected);
        }
        assert!(!search.is_running() && search.into_roots().is_some());
    }
}
