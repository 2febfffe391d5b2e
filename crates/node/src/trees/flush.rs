//! Moves the edits of a root into pages: it seals them, claims the tree's home, writes and syncs the pages, and publishes them.
//!
//! The node whose round leaves a root with many edits flushes it. A flush needs no lock. Any node may replace one that takes too long,
//! and the publication of the replaced one then has no effect.
//!
//! A flush is replaced after `timeout_ms`, or sooner while writes wait. The next one gets twice the time, so that a slow flush
//! eventually finishes. A seal names the flush that it replaces, so simultaneous seals and late copies do not cancel a running one.
//!
//! With 16 commands per round, a push of 500 bytes writes under 3 KB and a tenth of a page per replica, whether the list has ten
//! elements or a million.

mod build;
mod patience;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Instant,
};

use bytes::Bytes;
use quorate_record::Key;
use quorate_tree::{PageId, Root, TreeId};

use self::{
    build::{Build, Ending},
    patience::{Patience, timeout_for_root},
};
use super::{
    deletion::Garbage,
    io::{Completion, Io},
};
use crate::{
    Capacity,
    api::{
        step::{Step, StepResult},
        tree_keys::TreeKey,
    },
    context::{
        Context,
        ids::IdMap,
        trees::{Job, RootState},
    },
};

/// A flush holds its root, the decoded edits, and the pages that it makes of them.
const ROOT_COPIES: usize = 3;

#[derive(Debug)]
pub(super) struct Flushes {
    /// The keys that need a flush, or have a running one.
    keys: BTreeMap<Key, Wanted>,
    /// The key of each timer and each running flush.
    jobs: IdMap<(Key, Option<Running>)>,
    ready: VecDeque<Key>,
    running: usize,
    root_bytes: usize,
    salt: u64,
    /// The era in which this process has made sure that [`TreeKey::Marker`] exists. No seal precedes that, or a rename could write
    /// a home that no survey finds.
    marker_era: Option<u32>,
}

#[derive(Debug)]
struct Wanted {
    /// The state after this node's latest round or step.
    root: RootState,
    patience: Patience,
    place: Place,
    /// The top page of the root whose last flush has missed a page.
    broken_top: Option<PageId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Waiting { timer: u64, until: Instant },
    Ready,
    Running,
}

#[derive(Debug)]
struct Running {
    root_bytes: usize,
    /// `None` until the seal.
    build: Option<Box<Build>>,
}

/// The pages that a flush leaves to a sweep.
pub(super) enum Leftover {
    /// Its publication has replaced these.
    Replaced(Garbage),
    /// It has written these, and the key no longer has its seal. An earlier try of its publication may have succeeded.
    Unpublished(TreeId, BTreeSet<PageId>),
}

impl Flushes {
    pub(super) fn new(salt: u64) -> Self {
        let (keys, jobs, ready) = Default::default();
        Self { keys, jobs, ready, running: 0, root_bytes: 0, salt, marker_era: None }
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        ROOT_COPIES * self.root_bytes
    }

    /// Notes the root that a round has left; `None` if there is none that can be flushed.
    pub(super) fn note(&mut self, key: Key, root: Option<RootState>, cx: &mut Context<'_>) {
        let Some(root) = root else { return };
        let len = self.keys.len();
        match self.keys.get_mut(&key) {
            Some(wanted) => {
                let earlier = std::mem::replace(&mut wanted.root, root);
                let Place::Waiting { timer, until } = wanted.place else { return };
                let has_changed = (earlier.open_flush, earlier.top) != (root.open_flush, root.top);
                if earlier.top != root.top || (has_changed && earlier.open_flush.is_none()) {
                    wanted.patience = Patience::new(cx.now.instant);
                } else if has_changed {
                    wanted.patience.note_replaced(cx.now.instant);
                }
                if has_changed || (root.is_awaited && !earlier.is_awaited) {
                    cx.clear_timer(until, Job::Flush(timer).timer());
                    self.jobs.remove(&timer);
                    self.schedule(key, !has_changed, cx);
                }
            }
            None if root.needs_flush && !cx.is_full(Capacity::WantedFlushes, len) => {
                let patience = Patience::new(cx.now.instant);
                let wanted = Wanted { root, patience, place: Place::Ready, broken_top: None };
                self.keys.insert(key.clone(), wanted);
                self.schedule(key, false, cx);
            }
            None => {}
        }
    }

    /// Like [`note`](Self::note), for a root that nobody may be writing. Its open flush is finished even if it has few edits.
    pub(super) fn note_abandoned(&mut self, key: Key, root: RootState, cx: &mut Context<'_>) {
        if !self.keys.contains_key(&key) {
            let needs_flush = root.needs_flush || root.open_flush.is_some();
            self.note(key, Some(RootState { needs_flush, ..root }), cx);
        }
    }

    /// Moves the elements of a collection into pages, even if it is flat or has few edits.
    pub(super) fn page_out(&mut self, key: Key, cx: &mut Context<'_>) {
        if self.keys.contains_key(&key) {
            return;
        }
        let bytes = cx.expected_bytes(&key);
        let root = RootState { needs_flush: true, bytes, ..RootState::default() };
        self.note(key.clone(), Some(root), cx);
        if self.keys.contains_key(&key) {
            cx.pages.paging_out.insert(key);
        }
    }

    /// Decides the next step for a key that has neither a timer nor a running flush.
    fn schedule(&mut self, key: Key, has_failed: bool, cx: &mut Context<'_>) {
        let wanted = self.keys.get_mut(&key).expect("it is wanted");
        if !wanted.root.needs_flush {
            cx.pages.paging_out.remove(&key);
            self.keys.remove(&key);
        } else if wanted.root.open_flush.is_some() || has_failed {
            let timeout = timeout_for_root(wanted.root.bytes, cx.requests.timeout);
            let until = wanted.patience.until(wanted.root.is_awaited, timeout);
            let timer = cx.fresh_id();
            cx.set_timer(until, Job::Flush(timer).timer());
            wanted.place = Place::Waiting { timer, until };
            self.jobs.insert(timer, (key, None));
        } else {
            wanted.place = Place::Ready;
            self.ready.push_back(key);
        }
    }

    pub(super) fn start_ready(&mut self, io: &mut Io, cx: &mut Context<'_>) {
        while !self.ready.is_empty()
            && !cx.is_full(Capacity::RunningFlushes, self.running)
            && (self.running == 0 || self.memory_bytes() < cx.page_cache_bytes() / 2)
        {
            let id = cx.fresh_id();
            let key = self.ready.pop_front().expect("there is one");
            let wanted = self.keys.get_mut(&key).expect("it is wanted");
            let root_bytes = wanted.root.bytes;
            // Writes that still wait report that again.
            wanted.place = Place::Running;
            wanted.root.needs_flush = false;
            wanted.root.is_awaited = false;
            wanted.patience.note_started(cx.now.instant);
            self.running += 1;
            self.root_bytes += root_bytes;
            if self.marker_era == Some(cx.pages.era) {
                self.seal(id, &key, io, cx)
            } else {
                io.replace(Job::Flush(id), (TreeKey::Marker.key(), None), Some(Bytes::new()), cx)
            }
            self.jobs.insert(id, (key, Some(Running { root_bytes, build: None })));
        }
    }

    fn seal(&self, id: u64, key: &Key, io: &mut Io, cx: &mut Context<'_>) {
        let replaces = self.keys[key].root.open_flush;
        let salt = self.salt ^ quorate_ring::token(key.as_bytes());
        let page_out_bytes = cx.page_out_bytes().filter(|_| cx.pages.paging_out.contains(key));
        let seal = Step::Seal { replaces, salt, era: cx.pages.era, page_out_bytes };
        io.step(Job::Flush(id), key.clone(), seal, cx);
    }

    pub(super) fn complete(
        &mut self,
        id: u64,
        completion: Completion,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Option<Leftover> {
        let (key, running) = self.jobs.remove(&id)?;
        let Some(mut running) = running else {
            self.keys.get_mut(&key).expect("it is wanted").place = Place::Ready;
            self.ready.push_back(key);
            return None;
        };
        let ending = match (&mut running.build, completion) {
            (_, Completion::Applied(StepResult::OtherFlush(open))) => {
                Some(Ending::Unpublished(open))
            }
            (
                None,
                Completion::Written(marker, version) | Completion::Kept(marker, Some(version)),
            ) => {
                io.sync(Job::Flush(id), vec![(marker, version)], cx);
                None
            }
            (None, Completion::Synced { .. }) => {
                self.marker_era = Some(cx.pages.era);
                self.seal(id, &key, io, cx);
                None
            }
            (None, Completion::Applied(StepResult::Sealed(root))) => {
                let build = |root| Build::new(id, key.clone(), &root, cx);
                running.build = Root::decode(root).ok().and_then(build);
                // If the top page is still the same, the missing page is lost, and not replaced.
                if let Some(build) = &running.build
                    && let Some(top) =
                        self.keys[&key].broken_top.filter(|it| build.top == Some(*it))
                {
                    cx.note_broken_root(build.tree, top);
                }
                let started = running.build.as_mut().map(|it| it.resume(io, cx));
                started.unwrap_or(Some(Ending::Unpublished(None)))
            }
            (None, _) => return self.end(id, key, running, None, io, cx),
            (Some(build), completion) => build.complete(completion, io, cx),
        };
        if ending.is_some() {
            return self.end(id, key, running, ending, io, cx);
        }
        self.jobs.insert(id, (key, Some(running)));
        None
    }

    /// `ending` is `None` if the outcome of the seal is unknown.
    fn end(
        &mut self,
        id: u64,
        key: Key,
        running: Running,
        ending: Option<Ending>,
        io: &mut Io,
        cx: &mut Context<'_>,
    ) -> Option<Leftover> {
        io.release(id, cx);
        self.running -= 1;
        self.root_bytes -= running.root_bytes;
        let wanted = self.keys.get_mut(&key).expect("it is wanted");
        wanted.broken_top = running.build.as_ref().filter(|it| it.lacks_page).and_then(|it| it.top);
        let own = running.build.as_ref().map(|it| it.id);
        let root = &mut wanted.root;
        let is_closed = matches!(ending, Some(Ending::Unpublished(open)) if open != own);
        let unpublished = running.build.filter(|it| is_closed && it.pages_written > 0).map(|it| {
            let pages = (0..it.pages_written).map(|number| PageId { flush: it.id, number });
            Leftover::Unpublished(it.tree, pages.collect())
        });
        let (garbage, has_failed) = match ending {
            Some(Ending::Published(garbage)) => {
                cx.pages.counters.flushes += 1;
                root.open_flush.take_if(|it| Some(*it) == own);
                wanted.patience = Patience::new(cx.now.instant);
                (garbage, false)
            }
            // The key has lost its root, or another flush has been published.
            Some(Ending::Unpublished(None)) => {
                root.open_flush = None;
                wanted.patience = Patience::new(cx.now.instant);
                (None, false)
            }
            Some(Ending::Unpublished(open)) => {
                root.open_flush = open;
                root.needs_flush = true;
                if open == own {
                    wanted.patience.note_failed(cx.now.instant)
                } else {
                    wanted.patience.note_replaced(cx.now.instant)
                }
                (None, true)
            }
            None => {
                root.needs_flush = true;
                wanted.patience.note_failed(cx.now.instant);
                (None, true)
            }
        };
        cx.pages.counters.failed_flushes += u64::from(has_failed);
        if !has_failed {
            cx.pages.paging_out.remove(&key);
        }
        // A node that has left the cluster runs no requests.
        wanted.root.needs_flush &= cx.epoch.is_member;
        self.schedule(key, has_failed, cx);
        garbage.map(Leftover::Replaced).or(unpublished)
    }
}
